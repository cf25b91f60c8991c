//! Restores rows from a backup by appending them to the node's own log as ordinary entries.
//!
//! Merging is idempotent, so a row can be restored over any existing state, and more than once. The row normally keeps its *stamps* (the
//! versions that order register writes) and its *dots* (the IDs of the log entries that wrote it). The results of another cluster's strong
//! operations get new IDs (`value/chains.rs`). The causal dependencies of the original writes are not restored, because a backup is not a
//! snapshot of one moment.

use crate::clock::Hlc;
use crate::key::{ClusterId, Row, ShardId};
use crate::limits::VALUE_BYTES_MAX;
use crate::record::Record;
use crate::request::{Command, Reason, Refusal};
use crate::value::{Element, State};
use crate::version::{Dot, Tag};

use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// Validates a row from a backup, and advances the clock so that later local writes have higher stamps. Other commands always pass.
    pub(crate) fn admit_merge(&mut self, command: &Command) -> Result<(), Refusal> {
        let Command::Merge(row, _, state) = command else {
            return Ok(());
        };
        let keyspace = self.topology.keyspace(row.shard().keyspace);
        if state.has_expiry() && keyspace.is_some_and(|it| it.ttl.is_none()) {
            let message = "the backup contains a counter or element with a time to live, but the keyspace has none, so the row was \
                not restored; set `ttl` on the keyspace, then run the restore again";
            return Err(Refusal::not_applied(Reason::Invalid, message));
        }
        if state.size() > VALUE_BYTES_MAX {
            let message = format!(
                "the backup contains a value that exceeds the limit of {VALUE_BYTES_MAX} bytes"
            );
            return Err(Refusal::not_applied(Reason::Invalid, message));
        }
        self.clock.adopt(state.written_at()).map_err(|ahead| {
            let message = format!(
                "the backup contains a row with {ahead}; correct this node's clock, or restore the backup after that time \
                 has passed"
            );
            Refusal::not_applied(Reason::ClockOutOfBounds, message)
        })
    }

    /// Whether a row from a backup contains only data that has since been deleted here. If the tombstone has been garbage-collected, the
    /// check uses the shard's `retired` watermark, the time up to which tombstones have been collected. This node has applied all of the
    /// cluster's writes up to that time, except for lost writes. Any other write up to that time that is missing from the row must have
    /// been deleted.
    pub(crate) fn was_deleted(&self, step: &Step<'_>, command: &Command) -> bool {
        let Command::Merge(row, cluster, state) = command else {
            return false;
        };
        let Some(held) = self.shards.get(&row.shard()) else {
            return false;
        };
        let gone = held.watermarks.retired;
        let state = &self.merged_here(*cluster, state);
        let deleted = |it: Record| it.ends().is_some() && !state.beyond(Some(&it.state));
        let record = self.record(step, row).ok().flatten();
        let is_there = record.is_some();
        if record.is_some_and(deleted) {
            return true;
        }
        let lost = |hlc| self.may_be_lost(hlc);
        let known = match state {
            State::Register(register) => {
                let written = register.marker.hlc;
                let unknown = lost(written) || self.is_late(row.shard(), state);
                let was_here = match register.marker.tag {
                    Tag::Entry(dot) => held.applied(dot.origin) >= dot.seq,
                    // A strong write cannot have been lost, because a quorum of regions has stored it.
                    Tag::Strong(..) => !register.marker.is_regional(),
                };
                written <= gone && (was_here || !unknown)
            }
            State::Element(element) => {
                let applied = |dot: Dot| held.applied(dot.origin) >= dot.seq;
                // Removing an element that exists here is a change, so it must be merged.
                let removes = !element.is_live() && (is_there || !element.removed_are(applied));
                !removes && element.adds().all(applied) && element.strong_add_before(gone)
            }
            State::Counter(_) | State::Quota(_) | State::Distinct(_) | State::Siblings(_) => false,
        };
        known && gone > Hlc::ZERO && *cluster == self.topology.cluster
    }

    /// Returns the state to merge for a row from a backup of this cluster.
    ///
    /// - If tombstones have been collected since the backup, the merge must not restore the writes that they deleted.
    /// - An old write that those tombstones did not delete counts as a new write. Its version is above the tombstones,
    ///   and below all newer writes.
    /// - A *late write* is a write that an evicted region acknowledged and that no other region received (`membership/rejoin/stores`). It
    ///   takes the dot of the merging entry, because no replica will ever apply its original entry.
    pub(crate) fn merge_from_same_cluster(
        &self,
        row: &Row,
        record: Option<&Record>,
        state: State,
        dot: Dot,
    ) -> State {
        let shard = row.shard();
        let gone = self.retired_in(shard);
        let is_late = self.is_late(shard, &state);
        match state {
            State::Register(mut register) => {
                let forgotten = record.is_none_or(|it| it.retired);
                let older = register.marker.hlc <= gone && gone > Hlc::ZERO && forgotten;
                // A stamp starts with the *strong version*, the number of strong writes that the writer had seen. A late write's strong
                // version may date from before the row's tombstone was collected. Later writes started again at version 0, and would
                // wrongly lose to it, so lower its version to the row's current one.
                let (was, here) = (
                    register.marker.strong_version,
                    record.map_or(0, |it| it.state.strong_version()),
                );
                if is_late
                    && (forgotten || here < was)
                    && was <= self.watermark_of(shard).strong_version
                {
                    register.marker.strong_version = here;
                }
                if (is_late && !register.marker.is_regional()) || older {
                    register.marker.tag = Tag::Entry(dot);
                }
                if older {
                    register.marker.hlc = Hlc(gone.0 + 1);
                }
                State::Register(register)
            }
            State::Element(element) => self.element_from_same_cluster(shard, record, element, dot),
            state => state,
        }
    }

    fn element_from_same_cluster(
        &self,
        shard: ShardId,
        record: Option<&Record>,
        element: Element,
        dot: Dot,
    ) -> State {
        let held = self.shards.get(&shard);
        let applied = |dot: Dot| held.is_some_and(|held| held.applied(dot.origin) >= dot.seq);
        let late = |dot: Dot| self.is_late_entry(shard, dot);
        let added = element.adds().any(late);
        // An add that was made in an evicted region and never replicated is logged below as a new add by this node. The new add replaces
        // this node's earlier adds, so it takes the later of the restored and the stored expiry times.
        let stored = record.map(|it| &it.state).filter(|it| it.present());
        let expiries = [Some(element.expires_at()), stored.map(State::expires_at)];
        let is_permanent = expiries.contains(&Some(Hlc::ZERO));
        let expiry = expiries
            .into_iter()
            .flatten()
            .max()
            .filter(|_| !is_permanent);
        let known = self.retired_in(shard) > Hlc::ZERO;
        let rest = element.without(|dot| late(dot) || (known && applied(dot)));
        let mut state = State::Element(rest);
        if added {
            state.merge(&State::Element(Element::added(dot).expiring_at(expiry)));
        }
        state
    }

    /// Converts a row's state from `cluster` to its equivalent in this cluster.
    pub(crate) fn merged_here(&self, cluster: ClusterId, state: &State) -> State {
        state.clone().moved(cluster, self.topology.cluster)
    }
}
