//! The gRPC service `hansa.v1.Security`.

use std::sync::Arc;

use hansa_proto::v1;
use hansa_proto::v1::security_server::Security;
use tonic::{Request, Response, Status};

use super::transport_deadline;
use crate::service::Service;

/// The service `hansa.v1.Security` of a node. The middleware in `gate.rs` authorizes its calls.
pub(super) struct NodeSecurity {
    pub(super) service: Arc<Service>,
}

#[tonic::async_trait]
impl Security for NodeSecurity {
    async fn access(
        &self,
        request: Request<v1::AccessRequest>,
    ) -> Result<Response<v1::AccessReply>, Status> {
        self.service
            .answer(self.service.access_rules(request.into_inner()).await)
    }

    async fn set_access(
        &self,
        request: Request<v1::SetAccessRequest>,
    ) -> Result<Response<v1::AccessReply>, Status> {
        let principal = self.service.principal(&request);
        self.service.answer(
            self.service
                .set_access(&principal, request.into_inner())
                .await,
        )
    }

    async fn residency(
        &self,
        request: Request<v1::ResidencyRequest>,
    ) -> Result<Response<v1::ResidencyReply>, Status> {
        self.service
            .answer(self.service.statement(request.get_ref().challenge).await)
    }

    async fn audit(
        &self,
        request: Request<v1::AuditRequest>,
    ) -> Result<Response<v1::AuditReply>, Status> {
        let principal = self.service.principal(&request);
        self.service.answer(
            self.service
                .audit_page(&principal, request.into_inner())
                .await,
        )
    }

    async fn keys(
        &self,
        request: Request<v1::KeysRequest>,
    ) -> Result<Response<v1::KeysReply>, Status> {
        let principal = self.service.principal(&request);
        self.service
            .answer(self.service.data_keys(&principal, request.get_ref()).await)
    }

    async fn erase(
        &self,
        request: Request<v1::EraseRequest>,
    ) -> Result<Response<v1::EraseReply>, Status> {
        let principal = self.service.principal(&request);
        let within = transport_deadline(request.metadata());
        self.service.answer(
            self.service
                .erase(&principal, request.into_inner(), within)
                .await,
        )
    }
}
