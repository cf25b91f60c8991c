//! The administrative calls of `hansa.v1.Sites`.

use hansa_proto::v1;

use super::Admin;
use crate::error::{Applied, Error};

impl Admin {
    /// Returns the edge sites of the node's cluster and, if the node is a site, the state of its link to the hub.
    ///
    /// # Errors
    ///
    /// Fails if the node cannot read the sites' records, or does not respond in time.
    pub async fn sites(&self) -> Result<v1::ListSitesReply, Error> {
        let mut client = self.sites.clone();
        self.bounded(client.list(v1::ListSitesRequest {}), Applied::No)
            .await
    }

    /// Allows one new data directory to replace that of an edge site, and returns the site's status. Call it at the hub.
    ///
    /// The old directory keeps working until a new one connects. The hub then rejects the old directory, so its unsent writes are lost.
    ///
    /// # Errors
    ///
    /// Fails with `INVALID` if no site has this name. Also fails if a majority of regions is unreachable. If the call times out, the
    /// site may have been reset anyway.
    pub async fn reset_site(&self, name: &str) -> Result<v1::SiteStatus, Error> {
        let mut client = self.sites.clone();
        let request = v1::ResetSiteRequest {
            name: name.to_owned(),
        };
        let reply = self.bounded(client.reset(request), Applied::Maybe);
        Ok(reply.await?.site.unwrap_or_default())
    }
}
