//! A peer's reports of the times up to which it has applied all writes. `sessions/progress.rs` sends them.

use std::collections::BTreeMap;

use crate::clock::Hlc;
use crate::key::KeyspaceId;
use crate::message::Progress;

/// The reports of one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerProgress {
    /// The time in the peer's last heartbeat. `None` if the peer cannot tell, for example because it has lost data.
    pub(crate) everywhere: Option<Hlc>,
    /// The rebalancing stage to which `by_keyspace` refers.
    stage: u64,
    by_keyspace: BTreeMap<KeyspaceId, Hlc>,
    /// The time that the peer had reached when it withdrew its report.
    pub(crate) withdrawn: Hlc,
}

impl PeerProgress {
    pub(crate) fn record_heartbeat(&mut self, applied: Option<Hlc>) {
        if applied.is_none() {
            self.withdrawn = self.everywhere.unwrap_or(self.withdrawn);
        }
        self.everywhere = applied;
        self.by_keyspace
            .retain(|_, time| applied.is_some_and(|it| it < *time));
    }

    pub(crate) fn record_progress(&mut self, progress: Progress) {
        // A delayed message may describe a store that the peer has lost since.
        if self.everywhere.is_none() || progress.stage < self.stage {
            return;
        }
        if std::mem::replace(&mut self.stage, progress.stage) < progress.stage {
            self.by_keyspace.clear();
        }
        for (keyspace, time) in progress.applied {
            let before = self.by_keyspace.entry(keyspace).or_default();
            *before = time.max(*before);
        }
    }

    /// The time up to which the peer has applied all writes to a keyspace in this rebalancing stage, or zero.
    pub(crate) fn of(&self, keyspace: KeyspaceId, stage: u64) -> Hlc {
        let own = self
            .by_keyspace
            .get(&keyspace)
            .filter(|_| self.stage == stage);
        own.copied().max(self.everywhere).unwrap_or_default()
    }
}
