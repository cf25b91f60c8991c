//! Keeps a node with an outdated topology from reporting that a keyspace does not exist. Clients treat that error as permanent.

use hansa_consistency::request::{Applied, Reason};

use crate::failure::Failure;
use crate::service::Service;
use crate::settings::Names;

impl Service {
    /// Replaces `UNKNOWN_KEYSPACE` with a temporary error if the cluster may have a newer topology than `names`.
    pub(super) fn confirm_unknown_keyspace(&self, names: &Names, failure: Failure) -> Failure {
        if !failure.has_reason(Reason::UnknownKeyspace) || failure.applied != Applied::No {
            return failure;
        }
        let status = self.driver.status();
        let newest = status.configuration.as_ref();
        let is_behind = newest.is_some_and(|it| it.is_applied() && it.version > names.version());
        // The catalog and the topology are parts of one configuration.
        if !is_behind && !self.is_joining() && self.check_catalog_is_newest().is_ok() {
            return failure;
        }
        let message = format!(
            "{}. This node cannot confirm that it has the cluster's newest topology, so if the name is right, try another node or retry \
             later",
            failure.message
        );
        Failure::rejected(Reason::NotHere, message)
    }
}
