//! The gRPC service `hansa.v1.Sites`.

use std::sync::Arc;

use hansa_proto::v1;
use hansa_proto::v1::sites_server::Sites;
use tonic::{Request, Response, Status};

use crate::access::credentials_of;
use crate::service::Service;

/// The service `hansa.v1.Sites` of a node.
pub(super) struct NodeSites {
    pub(super) service: Arc<Service>,
}

#[tonic::async_trait]
impl Sites for NodeSites {
    async fn describe(
        &self,
        request: Request<v1::DescribeSiteRequest>,
    ) -> Result<Response<v1::DescribeSiteReply>, Status> {
        let shown = credentials_of(&request);
        self.service
            .answer(self.service.describe_site(&shown).await)
    }

    async fn download(
        &self,
        request: Request<v1::DownloadRequest>,
    ) -> Result<Response<v1::DownloadReply>, Status> {
        let shown = credentials_of(&request);
        self.service
            .answer(self.service.serve_download(&shown, request.get_ref()).await)
    }

    async fn upload(
        &self,
        request: Request<v1::UploadRequest>,
    ) -> Result<Response<v1::UploadReply>, Status> {
        let principal = self.service.principal(&request);
        self.service.answer(
            self.service
                .serve_upload(principal, request.into_inner())
                .await,
        )
    }

    async fn list(
        &self,
        _: Request<v1::ListSitesRequest>,
    ) -> Result<Response<v1::ListSitesReply>, Status> {
        self.service.answer(self.service.list_sites().await)
    }

    async fn reset(
        &self,
        request: Request<v1::ResetSiteRequest>,
    ) -> Result<Response<v1::ResetSiteReply>, Status> {
        let principal = self.service.principal(&request);
        self.service
            .answer(self.service.reset_site(&principal, request.get_ref()).await)
    }
}
