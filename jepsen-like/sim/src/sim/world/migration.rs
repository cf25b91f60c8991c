//! The migration from stored format 1, whose regions end a writer's logs with *rosters* instead of seals.
//!
//! The core cannot run format 1, so a run with `Profile::migrates` builds such stores in three steps:
//!
//! 1. All messages about rosters are lost, so that no replica set switches to seals. Towards the end, half of the messages that commit
//!    entries are lost too, so that the replicas hold different uncommitted entries.
//! 2. All nodes stop. Their stores lose the record of their format, and get the votes of a proposal that the stop has interrupted.
//! 3. The nodes start again, some of them late. They crash at random while they decide the last roster, in addition to the run's faults.

use std::collections::BTreeMap;
use std::sync::Arc;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Moves, Placement};
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::layout;
use hansa_consistency::message::Message;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::quorum::{ReplicaSet, majority};
use hansa_consistency::replica::inspection::logged_positions;
use hansa_consistency::roster::{Acceptor, Ends, Roster, longest};
use hansa_consistency::version::{Ballot, Origin};
use hansa_jepsen_check::nemesis::{Action, Data};

use super::{Scheduled, World};

/// How long before the stop the messages that commit entries get lost, in microseconds.
const LOSSY_US: u64 = 500_000;
/// The shortest and the longest time for which a node stays down, in microseconds.
const DOWN_US: (u64, u64) = (50_000, 400_000);
/// The chance that a node stays down for [`ABSENT_US`] after the stop, in permille.
const ABSENT_PERMILLE: u64 = 120;
/// The time for which an absent node stays down, in microseconds. The others migrate without it.
const ABSENT_US: u64 = 3_000_000;
/// The chance that a node crashes soon after it has sent a message about a roster, in permille.
const CRASH_PERMILLE: u64 = 40;

impl World {
    /// The time until which the cluster imitates format 1, in microseconds. It has no configuration until then.
    pub(super) fn format_1_until_us(&self) -> u64 {
        match self.profile.migrates {
            true => self.profile.load_us / 2,
            false => 0,
        }
    }

    /// Whether the run has rosters to migrate. A region with one replica has none.
    pub(super) fn migrates_rosters(&self) -> bool {
        let profile = &self.profile;
        profile.migrates && profile.replicas > 1 && profile.configure_us + profile.move_us == 0
    }

    /// Whether a message between two nodes is lost because of the migration. May also plan a crash of the sender.
    pub(super) fn disturbs_migration(&mut self, from: NodeId, message: &Message) -> bool {
        if !self.migrates_rosters() {
            return false;
        }
        let is_before = self.now_us <= self.format_1_until_us();
        match message {
            Message::Roster(_) if is_before => true,
            Message::Roster(_) => {
                if self.now_us < self.load_until_us && self.random.chance(CRASH_PERMILLE) {
                    let (node, at_us) = (from.0.into(), self.random.below(3000));
                    let back_us = at_us + self.random.between(DOWN_US.0, DOWN_US.1);
                    self.note_drawn(format!("n{} crashes during the migration", from.0));
                    let power_cut = Action::Data(node, Data::DropUnsynced);
                    self.schedule(at_us, Scheduled::Drawn(Action::Kill(node)));
                    self.schedule(at_us, Scheduled::Drawn(power_cut));
                    self.schedule(back_us, Scheduled::Drawn(Action::Start(node)));
                }
                false
            }
            Message::Append(_) | Message::Acknowledge { .. } | Message::Committed { .. } => {
                is_before
                    && self.now_us + LOSSY_US > self.format_1_until_us()
                    && self.random.chance(500)
            }
            _ => false,
        }
    }

    /// Stops all nodes, turns their stores into stores of format 1, and plans their startups.
    pub(super) fn migrate(&mut self) {
        self.note_drawn("all nodes stop, and migrate from stored format 1".to_owned());
        let running = self.nodes.values().filter(|it| it.replica.is_some());
        for id in running.map(|it| it.id).collect::<Vec<_>>() {
            let down_us = match self.random.chance(ABSENT_PERMILLE) {
                true => ABSENT_US,
                false => self.random.between(DOWN_US.0, DOWN_US.1),
            };
            self.do_drawn(Action::Kill(id.0.into()));
            self.schedule(down_us, Scheduled::Drawn(Action::Start(id.0.into())));
        }
        // A store that may have lost data does not vote, and editing a disk would hide the loss of its tail.
        let mut nodes = self.nodes.values();
        if self.drawn.lost_data
            || self.profile.lying_sync
            || nodes.any(|it| it.lost_data || it.renewed || it.disk.is_damaged())
        {
            return;
        }
        for node in self.nodes.values_mut() {
            node.disk.edit(Write {
                family: Family::Meta,
                key: layout::FORMAT.into(),
                value: None,
            });
        }
        let mut sets: BTreeMap<ReplicaSet, Vec<ShardId>> = BTreeMap::new();
        for shard in self.topology.shards() {
            let placement = Placement::of(&self.topology, &Moves::default(), shard);
            for set in placement.sets().filter(|it| it.nodes.len() > 2) {
                sets.entry(set.clone()).or_default().push(shard);
            }
        }
        for (set, shards) in sets {
            self.store_interrupted_proposal(&set, &shards);
        }
    }

    /// Stores the votes on a roster that closes one writer or gives it a new term. A majority has promised it. Any number of those
    /// replicas has accepted it, so it may be chosen.
    fn store_interrupted_proposal(&mut self, set: &ReplicaSet, shards: &[ShardId]) {
        let mut nodes = set.nodes.clone();
        let turn = self.random.below(nodes.len() as u64);
        nodes.rotate_left(turn as usize);
        let closes = self.random.chance(600);
        // A writer proposes its own new term, but takes no part in being closed.
        let promised = &nodes[usize::from(closes)..][..majority(nodes.len())];
        let writer = nodes[0];
        let held_by = |node: &NodeId| {
            #[expect(
                clippy::expect_used,
                reason = "a migrating run damages no disk before the stop"
            )]
            let mut held = logged_positions(&self.nodes[node].disk).expect("an intact disk");
            held.retain(|(shard, origin), _| origin.node == writer && shards.contains(shard));
            held
        };
        let held: Vec<Ends> = promised.iter().map(held_by).collect();
        let (ends, known) = (
            longest(held.iter().flatten().map(|(log, end)| (*log, *end))),
            Roster::first(set.nodes.clone()),
        );
        let roster = Arc::new(match closes {
            true => known.closing(writer, ends.clone()),
            false => known.opening(writer, ends.clone()),
        });
        let origin = Origin {
            node: promised[0],
            incarnation: 1,
        };
        let ballot = Ballot { n: 1, origin };
        for (node, held) in promised.iter().zip(held) {
            let accepts = held == ends && self.random.chance(750);
            let acceptor = Acceptor {
                promised: ballot,
                accepted: accepts.then(|| (ballot, roster.clone())),
                fences: [(writer, 0)].into(),
            };
            if let Some(node) = self.nodes.get_mut(node) {
                node.disk.edit(Write {
                    family: Family::Meta,
                    key: layout::fence_of(set),
                    value: Some(acceptor.to_record()),
                });
            }
        }
    }
}
