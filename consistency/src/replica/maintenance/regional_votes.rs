//! Extends tombstone collection (`tombstones.rs`) to regional keyspaces, in which each region has its own slots for a row.
//!
//! The voters of a region may drop their slots only if all of them have accepted the same ballot. The leader knows that ballot only for
//! its own region. In the agree phase, each replica of another region therefore reports its ballots. The leader keeps the rows on which
//! every region is unanimous, and sends each region its own ballots in the retire phase.
//!
//! A region in which the ballots differ repairs them when one of its replicas has its turn to lead. Empty slots are likewise collected only
//! in the leader's region.

use std::collections::BTreeMap;

use super::tombstones::NO_STATE;
use crate::key::{RegionId, Row};
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::tombstone::{Collect, Finding, Step as CollectStep};
use crate::version::Ballot;

/// Reported in place of a ballot by a replica that has already retired the row. It agrees with every ballot.
const RETIRED: Ballot = Ballot {
    n: u64::MAX,
    ..Ballot::ZERO
};

/// The ballots that the other regions have reported in one collection.
#[derive(Clone, Debug, Default)]
pub(super) struct RegionalBallots(BTreeMap<(RegionId, Row), Ballot>);

impl RegionalBallots {
    /// Records a replica's ballot for a row, and returns whether its region is still unanimous.
    pub(super) fn agrees(&mut self, region: RegionId, row: &Row, ballot: Ballot) -> bool {
        ballot == RETIRED || *self.0.entry((region, row.clone())).or_insert(ballot) == ballot
    }

    /// Replaces the leader's ballots in a request with the ballots of the receiver's region.
    pub(super) fn address(&self, request: &mut Collect, region: RegionId) {
        for tombstone in &mut request.rows {
            let reported = self.0.get(&(region, tombstone.row.clone()));
            tombstone.accepted = reported.copied().unwrap_or(Ballot::ZERO);
        }
    }
}

impl Replica {
    /// Adapts the request of another region's leader to this replica's slots, and returns the ballots to report.
    pub(super) fn localize_collection(
        &self,
        step: &Step<'_>,
        request: &mut Collect,
    ) -> Vec<Ballot> {
        request.rows.retain(|it| it.state != NO_STATE);
        if request.step != CollectStep::Agree {
            return Vec::new();
        }
        let mut ballots = Vec::new();
        for tombstone in &mut request.rows {
            // The inspection that follows reports any damage.
            let row = &tombstone.row;
            let record = self
                .record(step, row)
                .ok()
                .flatten()
                .filter(|it| !it.retired);
            let own = record.map(|record| {
                let accepted = || {
                    self.load_slot(step, row)
                        .map_or(Ballot::ZERO, |it| it.accepted)
                };
                self.missing_vote(step, row, &record)
                    .unwrap_or_else(accepted)
            });
            // If a retired row has a slot again, the inspection finds another ballot than zero, and keeps the row.
            tombstone.accepted = own.unwrap_or(Ballot::ZERO);
            ballots.push(own.unwrap_or(RETIRED));
        }
        ballots
    }

    /// The rows whose deletion this replica should propose for another region's leader, which cannot propose here. Only the last proposer
    /// of a row does so, or the replicas of the region would compete.
    pub(super) fn unabsorbed_deletions(
        &self,
        request: &Collect,
        findings: &[(Finding, Ballot)],
    ) -> Vec<Row> {
        let rows = request.rows.iter().zip(findings);
        let own = rows.filter(|(it, found)| {
            found.0 == Finding::Ahead && it.accepted.origin.node == self.me.node
        });
        own.map(|(it, _)| it.row.clone()).collect()
    }
}
