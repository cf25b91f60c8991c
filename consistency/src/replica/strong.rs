//! Operations at level strong: a ballot register for each row, with the quorums of its shard.
//!
//! | file | what |
//! | --- | --- |
//! | `acceptor` | promises and accepted values; shard epochs |
//! | `answer` | the entry, receipt and answer of what was chosen |
//! | `combining` | contended rows: one coordinator proposes what several are asked for |
//! | `coordinator` | writes: groups, ballots, backoff |
//! | `delegation` | writes in one round trip, through one far replica |
//! | `group` | what a coordinator keeps of one row |
//! | `kept` | writes in one round trip, for who wrote the row last |
//! | `reach` | whether and how fast a quorum answers; refusing what it does not |
//! | `read` | reads |
//! | `recovery` | accepted values that nobody finished |

pub(super) mod acceptor;
pub(super) mod answer;
pub(super) mod combining;
pub(super) mod coordinator;
pub(super) mod delegation;
pub(super) mod group;
pub(super) mod kept;
pub(super) mod reach;
pub(super) mod read;
pub(super) mod recovery;

use std::collections::BTreeMap;

use crate::key::{Row, ShardId};
use crate::version::Ballot;

/// The strong operations under way at this node, and what makes the next ones fast.
#[derive(Debug, Default)]
pub(super) struct StrongState {
    coordinators: BTreeMap<Row, group::Coordinator>,
    /// Whose ballots win contended rows.
    owners: combining::Owners,
    /// Ballots promised for the next group of a row.
    kept: kept::KeptBallots,
    /// Which row a round of proposals belongs to.
    proposals: BTreeMap<u64, Row>,
    reads: BTreeMap<u64, read::StrongRead>,
    unsettled: recovery::Unsettled,
    /// Promises that were answered without being written. Only a mutant makes any.
    unwritten: BTreeMap<Row, Ballot>,
}

impl StrongState {
    /// The rows of which a write or a read is under way, some of them twice.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        let reads = self.reads.values().map(read::StrongRead::row);
        self.coordinators.keys().chain(reads)
    }

    /// Whether a write of a row is under way.
    pub(super) fn coordinates(&self, row: &Row) -> bool {
        self.coordinators.contains_key(row)
    }

    /// What was accepted of a row up to this ballot needs no recovery.
    pub(super) fn note_chosen(&mut self, row: &Row, chosen: Ballot) {
        self.unsettled.chosen(row, chosen);
    }

    /// The votes of a shard are gone from the store.
    pub(super) fn forget_accepted(&mut self, shard: ShardId) {
        self.unsettled.forget(shard);
    }

    /// How many rows have an accepted value that is not known to be chosen.
    pub(super) fn unsettled(&self) -> usize {
        self.unsettled.len()
    }
}
