//! Checks the gap that a node records when it replaces its store after an eviction.
//!
//! A *gap* is a time range in which a region's only replica may have lost writes. When the node votes again, a violation names one of
//! these properties:
//!
//! - L4: the node has recorded a gap if its old store had one of its own log entries that never reached another node.
//! - L5: the node has not recorded a gap if the other regions were known to have all of its writes.
//!
//! Neither property covers a last write that arrived without a later heartbeat, because the peers cannot tell that it was the last.

use std::collections::BTreeMap;

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Configuration, Placement};
use hansa_consistency::event::Event;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::layout;
use hansa_consistency::message::Message;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Entry;
use hansa_consistency::replica::{Replica, Standing};
use hansa_consistency::version::{Origin, Seq};

use crate::sim::disk::LostEntry;
use crate::sim::node::Node;
use crate::sim::profile::Profile;

/// A position in each log.
type Positions = BTreeMap<(ShardId, Origin), Seq>;

/// The checker of L4 and L5.
#[derive(Debug, Default)]
pub(in crate::sim) struct Renewals {
    /// The timestamp of the newest entry that each node has had in its own logs.
    written: BTreeMap<NodeId, Hlc>,
    /// How far each log has reached any node besides its writer, as entries or as a copy of rows.
    reached: Positions,
    /// The rebalancing stage of each eviction, by the time of the eviction.
    stages: BTreeMap<Hlc, u64>,
    /// The nodes that have not voted since they replaced their stores.
    recovering: BTreeMap<NodeId, Renewal>,
    pub(in crate::sim) violations: Vec<String>,
}

#[derive(Debug)]
struct Renewal {
    /// The end of the node's newest gap before the renewal.
    earlier_gap: Hlc,
    /// The ends of the node's own logs in the stores that it has set aside.
    ends: Positions,
    proof: Proof,
    /// The node's `life` at its first startup with the new store.
    life: Option<u64>,
}

/// The reason why a node must recognize that it has lost no write.
#[derive(Clone, Copy, Debug)]
enum Proof {
    Missing,
    /// The node never wrote.
    NoWrites,
    /// The evicting node knew that it had all of the node's writes. Replicas that take over after this rebalancing stage may not know.
    Replicated(u64),
}

fn raise(positions: &mut Positions, shard: ShardId, origin: Origin, seq: Seq) {
    let known = positions.entry((shard, origin)).or_default();
    *known = seq.max(*known);
}

/// The end of a node's newest gap, or zero.
fn newest_gap(replica: &Replica) -> Hlc {
    let gaps = replica.own_gaps();
    gaps.iter().map(|it| it.to).max().unwrap_or_default()
}

/// Whether a node is its region's only writer of a shard that also has other replicas. Gaps cover only such shards.
fn is_sole_writer(known: &Configuration, node: NodeId, shard: ShardId) -> bool {
    let placement = Placement::of(&known.topology, &known.moves, shard);
    let is_alone = placement.sets().any(|it| it.nodes == [node]);
    let has_others = placement.holders().nodes().any(|it| it != node);
    is_alone && has_others && placement.writers().contains(node)
}

impl Renewals {
    /// Records the evictions in the newest configuration.
    pub(in crate::sim) fn configured(&mut self, known: &Configuration) {
        for eviction in known.evictions.regions.values() {
            self.stages.entry(eviction.at).or_insert(known.moves.since);
        }
    }

    /// Records the log positions of a copy of rows, if this event brings one to a node.
    pub(in crate::sim) fn received(&mut self, node: NodeId, event: &Event) {
        if let Event::Received(envelope) = event
            && let Message::Snapshot(page) = &envelope.message
        {
            for end in &page.ends {
                match end.origin.node == node {
                    true => self.note_own(node, end.hlc),
                    false => raise(&mut self.reached, page.shard, end.origin, end.seq),
                }
            }
        }
    }

    fn note_own(&mut self, node: NodeId, hlc: Hlc) {
        let newest = self.written.entry(node).or_default();
        *newest = hlc.max(*newest);
    }

    /// Records the entries that a node's last step has logged, and checks the node if it votes again.
    pub(in crate::sim) fn observe(&mut self, node: &Node, now_us: u64) {
        for write in &node.logged {
            let Some(((shard, origin, seq), record)) =
                layout::entry_of(&write.key).zip(write.value.as_ref())
            else {
                continue;
            };
            if origin.node != node.id {
                raise(&mut self.reached, shard, origin, seq);
            } else if let Ok(entry) = Entry::from_record(record) {
                self.note_own(node.id, entry.hlc);
            }
        }
        let (Some(renewal), Some(replica)) = (self.recovering.get_mut(&node.id), &node.replica)
        else {
            return;
        };
        renewal.life = renewal.life.or(Some(node.life));
        if !node.renewed {
            // The node was removed, and a new node has its number.
            self.recovering.remove(&node.id);
        } else if replica.status(node.now(now_us)).standing == Standing::Voting
            && let Some(renewal) = self.recovering.remove(&node.id)
        {
            let violation = self.judge(node, replica, &renewal);
            self.violations.extend(violation);
        }
    }

    /// Records that a running node is about to set its store aside.
    pub(in crate::sim) fn begin(&mut self, node: &Node, eviction: &Eviction) {
        // The old store proves nothing if it was itself recovering.
        let is_whole = !node.renewed
            && !node.lost_data
            && matches!(node.disk.get(Family::Meta, layout::LOST), Ok(None));
        let proof = match (self.written.get(&node.id), self.stages.get(&eviction.at)) {
            (None, _) if is_whole => Proof::NoWrites,
            (Some(newest), Some(stage)) if is_whole && *newest <= eviction.known => {
                Proof::Replicated(*stage)
            }
            _ => Proof::Missing,
        };
        let renewal = self.recovering.entry(node.id).or_insert_with(|| Renewal {
            earlier_gap: node.replica.as_ref().map_or(Hlc::ZERO, newest_gap),
            ends: Positions::new(),
            proof,
            life: None,
        });
        renewal.proof = proof;
    }

    /// Records the log entries of the store that a node has set aside.
    pub(in crate::sim) fn set_aside(
        &mut self,
        node: NodeId,
        entries: &[LostEntry],
        profile: &Profile,
    ) {
        // With several replicas per region, an entry may never have been committed.
        let Some(renewal) = self
            .recovering
            .get_mut(&node)
            .filter(|_| profile.replicas == 1)
        else {
            return;
        };
        let positions = entries.iter().filter_map(|it| layout::entry_of(&it.key));
        for (shard, origin, seq) in positions.filter(|it| it.1.node == node) {
            raise(&mut renewal.ends, shard, origin, seq);
        }
    }

    fn judge(&self, node: &Node, replica: &Replica, renewal: &Renewal) -> Option<String> {
        let (known, number) = (replica.configuration()?, node.id.0);
        if newest_gap(replica) <= renewal.earlier_gap {
            let mut logs = renewal.ends.iter();
            let (log, end) = logs.find(|&(log, end)| {
                self.reached.get(log) < Some(end) && is_sole_writer(known, node.id, log.0)
            })?;
            return Some(format!(
                "L4: node {number} votes without a new gap, although only its old store had entry {end} of {log:?}"
            ));
        }
        let is_proven = match renewal.proof {
            Proof::Missing => false,
            Proof::NoWrites => true,
            Proof::Replicated(stage) => stage == known.moves.since,
        };
        // After a restart, the peers report the store sequence of the new store, so the old store looks like an outdated copy.
        (is_proven && renewal.life == Some(node.life)).then(|| {
            format!(
                "L5: node {number} has lost no write ({:?}), but reports the gaps {:?}",
                renewal.proof,
                replica.own_gaps()
            )
        })
    }
}
