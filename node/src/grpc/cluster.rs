//! The gRPC service `hansa.v1.Cluster`.

use std::sync::Arc;

use hansa_proto::v1;
use hansa_proto::v1::cluster_server::Cluster;
use tonic::{Request, Response, Status};

use crate::access::credentials_of;
use crate::service::Service;

/// The service `hansa.v1.Cluster` of a node.
pub(super) struct NodeCluster {
    pub(super) service: Arc<Service>,
}

#[tonic::async_trait]
impl Cluster for NodeCluster {
    async fn apply_topology(
        &self,
        request: Request<v1::ApplyTopologyRequest>,
    ) -> Result<Response<v1::ApplyTopologyReply>, Status> {
        let principal = self.service.principal(&request);
        self.service.answer(
            self.service
                .apply_topology(&principal, request.get_ref())
                .await,
        )
    }

    async fn check(
        &self,
        request: Request<v1::CheckRequest>,
    ) -> Result<Response<v1::CheckReply>, Status> {
        let shown = credentials_of(&request);
        self.service.answer(
            self.service
                .check_reply(&shown.who, *request.get_ref())
                .await,
        )
    }

    async fn join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::TopologyReply>, Status> {
        let heard = self
            .service
            .join(&credentials_of(&request), request.get_ref())
            .await;
        self.service
            .answer(heard.map(|()| self.service.topology_reply()))
    }
}
