//! Change streams at the `strong` level, which report only the versions that log entries mark as chosen.
//!
//! A value is *chosen* once a quorum has accepted it. A node that answers a strong operation writes the chosen value to its replication
//! log, unless its region already has a log entry for that value. Entries from two regions can arrive in either order, so a version is
//! skipped if the reader has already received a newer version.
//!
//! The entry that publishes a write of a committed transaction also counts as chosen. If the next transaction follows at once, it is the only
//! entry of that version.

use super::ChangeReader;
use crate::clock::Hlc;
use crate::key::RegionId;
use crate::mutants::{Mutant, Rules};
use crate::record::{Change, Entry};
use crate::version::{Ballot, Stamp};

/// The stamp of a register's write and its expiry, which a touch can extend.
pub(super) type Version = (Stamp, Hlc);

/// Whether a change of this entry comes from a strong operation or a transaction.
pub(super) fn is_chosen(change: &Change, entry: &Entry) -> bool {
    change.chosen > Ballot::ZERO || entry.transaction().is_some()
}

/// Returns the version that a change writes, or `None` if the change is not marked as chosen.
pub(super) fn chosen(change: &Change, entry: &Entry, rules: Rules) -> Option<Version> {
    let counts = is_chosen(change, entry) || rules.broken(Mutant::UnchosenTold);
    let stamp = change.state.stamp().filter(|_| counts)?;
    Some((*stamp, change.state.expires_at()))
}

/// Whether the chosen version `reported`, from an entry with the timestamp `logged`, supersedes `version`.
///
/// Versions are ordered first by the row's count of strong writes. That count can restart after the row's tombstone is collected, so a
/// higher version is not always the later one. The timestamps are therefore compared too: a node that logs a later value of a row has
/// advanced its clock past the earlier value. A node that publishes an intent has not seen the eventual writes that the row absorbed after
/// the prepare, so those are not logged as chosen while the intent locks the row.
pub(super) fn supersedes(reported: Version, logged: Hlc, version: &Version, rules: Rules) -> bool {
    if rules.broken(Mutant::OlderChosenTold) {
        return reported == *version;
    }
    reported >= *version && logged >= version.0.hlc
}

impl ChangeReader<'_> {
    /// Reports one change of an entry, if it is chosen and newer than the versions already reported.
    pub(super) fn report_chosen(&mut self, change: &Change, region: RegionId, entry: &Entry) {
        let (row, hlc, rules) = (&change.row, entry.hlc, self.resolved.rules);
        let is_new = |it: &Version| {
            let newest = self.newest.get(row);
            !newest.is_some_and(|(reported, logged)| supersedes(*reported, *logged, it, rules))
        };
        let Some(version) = chosen(change, entry, rules).filter(is_new) else {
            return;
        };
        self.newest.insert(row.clone(), (version, hlc));
        if self.may_be_repeat(&version.0) {
            self.possible_repeats.push((self.changes.len(), version.0));
        }
        let reported = self.version(row, &change.state, Some(region), hlc, self.ended_by);
        self.changes.push(reported);
    }
}
