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
pub(crate) struct PeerReports(Mutex<BTreeMap<NodeId, PeerReport>>);

#[derive(Debug, Default)]
struct PeerReport {
    /// The start number in the peer's latest handshake.
    start: u64,
    known: Option<PeerKnown>,
}

impl PeerReports {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerReport>> {
        lock(&self.0)
    }

    /// Resets a peer's report if its handshake shows a restart, because the peer may now run another version or have other settings. A
    /// further connection of the same process keeps the report.
    pub(crate) fn greeted(&self, peer: NodeId, start: u64) {
        let mut reports = self.lock();
        let report = reports.entry(peer).or_default();
        if std::mem::replace(&mut report.start, start) != start
            && let Some(known) = &mut report.known
        {
            (known.closed, known.configuration_version) = (false, 0);
        }
    }

    pub(crate) fn said(&self, peer: NodeId, known: PeerKnown) {
        if known.audit_hash.len() <= HASH_DIGITS {
            self.lock().entry(peer).or_default().known = Some(known);
        }
    }

    pub(crate) fn of(&self, peer: NodeId) -> Option<PeerKnown> {
        self.lock().get(&peer)?.known.clone()
    }

    /// The newest version of the access rules that any peer has reported.
    pub(super) fn newest_rules(&self) -> u64 {
        let reports = self.lock();
        let known = reports.values().flat_map(|it| &it.known);
        known.map(|it| it.access_version).max().unwrap_or(0)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_report_survives_a_second_connection_but_not_a_restart() {
        let (reports, peer) = (PeerReports::default(), NodeId(1));
        let known = PeerKnown {
            closed: true,
            configuration_version: 4,
            ..PeerKnown::default()
        };
        reports.greeted(peer, 10);
        assert_eq!(reports.of(peer), None);
        reports.said(peer, known.clone());
        reports.greeted(peer, 10);
        assert_eq!(reports.of(peer), Some(known));
        reports.greeted(peer, 11);
        assert_eq!(reports.of(peer), Some(PeerKnown::default()));
    }
}
