//! Detects that this node receives no further changes because of its disk.
//!
//! A node whose disk is nearly full drops the log entries of its peers, and a node whose disk hangs cannot store them. Such a node keeps
//! its last tip, so it would return empty pages, and its readers would never move to another node. It still delivers the changes that it has.

use std::time::Duration;

use hansa_consistency::changes::Filter;
use hansa_consistency::key::ShardId;
use hansa_consistency::request::Reason;

use crate::failure::Failure;
use crate::service::Service;

/// How often a waiting call checks the disk.
pub(super) const DISK_CHECKED_EVERY: Duration = Duration::from_secs(2);

impl Service {
    /// Fails if other replicas may have new changes that this node cannot store.
    pub(super) fn check_stores_changes(&self, filter: &Filter) -> Result<(), Failure> {
        let trouble = if !self.driver.accepts_proposals() {
            "is full or has failed"
        } else if !self.disk_answers() {
            "is not responding"
        } else {
            return Ok(());
        };
        let names = self.names();
        let has_other_replica = |shard: &ShardId| {
            let mut replicas = names.topology().replicas(*shard).into_values().flatten();
            replicas.any(|it| it != self.node)
        };
        if !filter.shards.iter().any(has_other_replica) {
            return Ok(());
        }
        let why = format!(
            "this node's disk {trouble}, so the node does not receive new changes; resume from \
             the same cursor at another node"
        );
        Err(Failure::rejected(Reason::StoreFailed, why))
    }
}
