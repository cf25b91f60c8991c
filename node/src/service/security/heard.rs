//! The reports that nodes exchange about their access rules, audit logs, configuration versions, stored formats, stores, backups and lost
//! keyspaces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use hansa_consistency::key::NodeId;
use hansa_proto::v1::PeerKnown;

use crate::lock::lock;
use crate::service::Service;
use crate::store::Engine;

/// The number of hexadecimal digits in a SHA-256 hash.
const HASH_DIGITS: usize = 64;

/// The latest report of each peer.
#[derive(Debug, Default)]
pub(crate) struct PeerReports(Mutex<BTreeMap<NodeId, PeerKnown>>);

impl PeerReports {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerKnown>> {
        lock(&self.0)
    }

    /// Resets a peer's report after a handshake, because the peer may now run another version or have other settings.
    pub(crate) fn greeted(&self, peer: NodeId) {
        self.lock()
            .entry(peer)
            .and_modify(|it| (it.closed, it.configuration_version) = (false, 0));
    }

    pub(crate) fn said(&self, peer: NodeId, known: PeerKnown) {
        if known.audit_hash.len() <= HASH_DIGITS {
            self.lock().insert(peer, known);
        }
    }

    pub(crate) fn of(&self, peer: NodeId) -> Option<PeerKnown> {
        self.lock().get(&peer).cloned()
    }

    /// The newest version of the access rules that any peer has reported.
    pub(super) fn newest_rules(&self) -> u64 {
        self.lock()
            .values()
            .map(|it| it.access_version)
            .max()
            .unwrap_or(0)
    }
}

impl Service {
    /// This node's report.
    pub(crate) fn known(&self) -> PeerKnown {
        let head = self
            .security
            .audit
            .as_ref()
            .map(|it| it.head())
            .unwrap_or_default();
        let lost = self.driver.unrecoverable_shards().into_iter();
        let lost: BTreeSet<u32> = lost.map(|it| u32::from(it.keyspace.0)).collect();
        let (backups, keys) = (self.backed_up_keyspaces(), &self.security.safeguards.keys);
        PeerKnown {
            lost_keyspaces: lost.into_iter().collect(),
            access_version: self.security.access.version().unwrap_or(0),
            closed: self.security.safeguards.is_closed,
            audit_line: head.n,
            audit_hash: head.hash,
            configuration_version: self.names().version(),
            encrypts: keys.is_some(),
            writes_plain: keys.as_ref().is_some_and(|it| !it.is_encrypting()),
            uses_sled: self.security.safeguards.engine == Engine::Sled,
            backed_up_keyspaces: backups.keys().copied().collect(),
            backup_keep_days: backups.values().copied().collect(),
            // Version 0.5.0 requires this field before it lets a peer scan values.
            checks_values: true,
            format_version: self.greeting().map_or(0, |it| it.announced_format().into()),
        }
    }
}
