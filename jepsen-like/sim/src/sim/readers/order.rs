//! R17: a reader gets the eventual and session writes of one node to one register in the order in which the node made them.

use std::collections::BTreeMap;

use hansa_consistency::changes::{Cursor, Kind, Page};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::topology::Topology;
use hansa_consistency::version::Stamp;

use super::{Surroundings, clock_of, stamp, writer_of};

/// A stream need not wait for a region that is this far behind.
const AWAY_MS: u64 = 7000;

/// For each register and writer, the newest write that a reader got while its stream had to wait for the writer's region.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteOrder(BTreeMap<(Row, NodeId), Hlc>);

impl WriteOrder {
    /// Checks the page after a cursor. No clock shows a later time than `latest_ms`. Versions up to `repeats_until` may be duplicates.
    pub(super) fn check(
        &mut self,
        world: &Surroundings<'_>,
        topology: &Topology,
        latest_ms: u64,
        repeats_until: Hlc,
        from: &Cursor,
        page: &Page,
    ) -> Vec<String> {
        if page.again {
            self.0.clear();
        }
        let mut wrong = Vec::new();
        for change in page.changes.iter().filter(|it| it.kind != Kind::Row) {
            let stamp = stamp(&change.etag, (world.is_register)(&change.row));
            let Some(stamp) = stamp.filter(|it| Stamp::of_chosen(it).is_none()) else {
                continue;
            };
            let (writer, written) = (writer_of(&stamp), clock_of(&stamp));
            let key = (change.row.clone(), writer);
            let is_awaited = |region| from.times.lowest(region).ms() + AWAY_MS > latest_ms;
            if self.0.get(&key).is_some_and(|newest| *newest > written) {
                // A strong operation has logged the version again, and the original entry has left the history.
                let may_be_duplicate = change.logged > change.hlc && written <= repeats_until;
                if !may_be_duplicate {
                    wrong.push(format!("R17: {change:?} comes after a later write"));
                }
            } else if topology.region_of(writer).is_some_and(is_awaited) {
                self.0.insert(key, written);
            }
        }
        wrong
    }
}
