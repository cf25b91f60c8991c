//! `Admin.Compact`: requests a compaction of the node's store, and reports the progress.

use std::sync::Arc;

use hansa_proto::v1;

use crate::access::Principal;
use crate::access::grant::{Need, Verb};
use crate::failure::Failure;
use crate::service::Service;

impl Service {
    pub(crate) async fn compact(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::CompactRequest,
    ) -> Result<v1::CompactReply, Failure> {
        let compactions = self.compactions()?;
        if request.start {
            self.require(principal, "compact", Need::to(Verb::Operate))?;
            let begin = async {
                compactions.request();
                Ok(())
            };
            self.recorded(principal, "compact", None, String::new(), begin)
                .await?;
        }
        let (running, last) = compactions.progress();
        Ok(v1::CompactReply {
            node: self.names().node_name(self.node).to_owned(),
            running,
            before_bytes: last.as_ref().map(|it| it.before),
            after_bytes: last.as_ref().map_or(0, |it| it.after),
            error: last.and_then(|it| it.error).unwrap_or_default(),
        })
    }
}
