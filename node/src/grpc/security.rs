//! The gRPC service `hansa.v1.Security`.

use std::sync::Arc;

use hansa_proto::v1;
use hansa_proto::v1::security_server::Security;
use tonic::{Request, Response, Status};

use super::transport_deadline;
use crate::service::Edge;

/// The service `hansa.v1.Security` of a node. The middleware in `gate.rs` authorizes its calls.
pub(super) struct NodeSecurity {
    pub(super) edge: Arc<Edge>,
}

#[tonic::async_trait]
impl Security for NodeSecurity {
    async fn access(
        &self,
        request: Request<v1::AccessRequest>,
    ) -> Result<Response<v1::AccessReply>, Status> {
        self.edge
            .answer(self.edge.access_rules(request.into_inner()).await)
    }

    async fn set_access(
        &self,
        request: Request<v1::SetAccessRequest>,
    ) -> Result<Response<v1::AccessReply>, Status> {
        let principal = self.edge.principal(&request);
        self.edge
            .answer(self.edge.set_access(&principal, request.into_inner()).await)
    }

    async fn residency(
        &self,
        request: Request<v1::ResidencyRequest>,
    ) -> Result<Response<v1::ResidencyReply>, Status> {
        self.edge
            .answer(self.edge.statement(request.get_ref().challenge).await)
    }

    async fn audit(
        &self,
        request: Request<v1::AuditRequest>,
    ) -> Result<Response<v1::AuditReply>, Status> {
        let principal = self.edge.principal(&request);
        self.edge
            .answer(self.edge.audit_page(&principal, request.into_inner()).await)
    }

    async fn keys(
        &self,
        request: Request<v1::KeysRequest>,
    ) -> Result<Response<v1::KeysReply>, Status> {
        let principal = self.edge.principal(&request);
        self.edge
            .answer(self.edge.data_keys(&principal, request.get_ref()).await)
    }

    async fn erase(
        &self,
        request: Request<v1::EraseRequest>,
    ) -> Result<Response<v1::EraseReply>, Status> {
        let principal = self.edge.principal(&request);
        let within = transport_deadline(request.metadata());
        self.edge.answer(
            self.edge
                .erase(&principal, request.into_inner(), within)
                .await,
        )
    }
}
