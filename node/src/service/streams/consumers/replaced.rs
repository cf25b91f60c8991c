//! Warns about a consumer that starts at the present shortly after a restore from another cluster has filled an empty keyspace.
//!
//! Backups do not contain consumers, and workers usually create theirs at startup. Such a consumer skips the changes that the lost one had
//! not delivered. Rejecting it would break those workers, and starting it with the existing rows would repeat work that is done, so the
//! operator must decide.

use hansa_consistency::key::KeyspaceId;

use super::state::Stored;
use crate::limits::CONSUMERS_RETURN_WITHIN;
use crate::service::Service;

fn is_recent(ms: u64, now_ms: u64) -> bool {
    u128::from(now_ms.saturating_sub(ms)) < CONSUMERS_RETURN_WITHIN.as_millis()
}

impl Service {
    /// The cluster time, if a consumer of this keyspace that starts now may replace a lost one.
    pub(super) fn time_if_recently_restored(&self, keyspace: KeyspaceId) -> Option<u64> {
        let (restore, now_ms) = (self.restore_of_rows(keyspace)?, self.hlc().ms());
        // A consumer that starts during the restore misses the rows that are already written.
        let is_new = restore.finished_ms == 0 || is_recent(restore.finished_ms, now_ms);
        (is_new && !restore.is_merge && restore.cluster != self.names().cluster_id())
            .then_some(now_ms)
    }

    /// A warning with advice, if the consumer may have skipped a backlog.
    pub(super) fn backlog_warning(&self, name: &str, stored: &Stored) -> Option<String> {
        is_recent(stored.replaced_lost_ms?, self.hlc().ms()).then(|| {
            format!(
                "consumer {name} was created after the restore of keyspace {}, so it skips the changes that a consumer of the lost \
                 cluster had not delivered; run `hansa consumer rewind {name} --to rows` to deliver the existing rows",
                stored.spec.keyspace
            )
        })
    }
}
