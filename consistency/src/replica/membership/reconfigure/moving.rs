//! One node's part in a *move* (rebalancing): its role for each shard, completing a stage, and deleting the shards that it no longer holds.
//! A move has three *stages*: `learning`, `joint` and `moved` (`reconfigure.rs`). A stage is identified by the number of the configuration
//! version that starts it.
//!
//! A node records each completed stage durably and reports it in heartbeats. A configuration voter that has this report
//! from all nodes proposes the next stage (`chain.rs`).
//!
//! This record also reveals data loss. If a stage has ended and the local store has not completed it, then another store of this node did,
//! so the node has lost data. The exception is a stage that ended while the node was *absent*, which means that the move continued without
//! it (`absence.rs`).
//!
//! A *store* is the content of a node's data directory. To *release* a shard is to stop holding it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::configuration::{Absences, Configuration, Moves, Placement, Stage};
use crate::effect::Note;
use crate::key::{NodeId, RegionId, ShardId};
use crate::layout;
use crate::limits::MOVE_STEP_MS;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::quorum::Voters;
use crate::replica::membership::transfer::history::HistoryCopies;
use crate::replica::membership::transfer::stage::Transfers;
use crate::replica::peer::Peer;
use crate::replica::shard::Shard;
use crate::replica::step::Step;
use crate::replica::stored::{delete_after, read_meta, read_named};
use crate::replica::{Replica, Timer};
use crate::request::{Level, Request};
use crate::task::TaskKind;
use crate::topology::Topology;

/// The column families in which a shard has records, in the order in which they are deleted.
const FAMILIES: [Family; 3] = [Family::Data, Family::Slot, Family::Log];

/// This node's progress in moves.
#[derive(Debug, Default)]
pub(crate) struct MigrationState {
    /// The newest stage that this store has completed.
    done: u64,
    /// The shards whose records are being deleted, each with the family and key that the deletion has reached. The node cannot hold such a
    /// shard again until the deletion ends.
    leaving: BTreeMap<ShardId, (usize, Bytes)>,
    /// When the move timer fires.
    due: Duration,
    /// The bytes that this node has received since startup to fill the shards that the current move adds to it.
    bytes_copied: u64,
    pub(in crate::replica::membership) history: HistoryCopies,
}

/// The status of a move, as seen by one node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MoveStatus {
    /// The nodes that have not reported completing the current stage.
    pub awaited: Vec<NodeId>,
    /// The number of shards for which this node still has data to copy in the current stage.
    pub shards_left: usize,
    /// The bytes that this node has copied for the move since startup.
    pub bytes_copied: u64,
    /// The number of released shards whose records this node is deleting.
    pub shards_deleting: usize,
    /// Whether this node has left the cluster or was force-removed.
    pub is_removed: bool,
}

impl MigrationState {
    pub(crate) fn load(reader: &dyn Reader) -> Result<MigrationState, Damaged> {
        let mut moving = MigrationState {
            done: read_meta(reader, layout::STAGE)?.unwrap_or(0),
            ..MigrationState::default()
        };
        read_named::<u64>(reader, layout::LEAVING, |key, _| {
            let shard = layout::leaving_of(key);
            moving
                .leaving
                .extend(shard.map(|it| (it, (0, Bytes::new()))));
        })?;
        Ok(moving)
    }

    /// The newest stage that this store has completed.
    pub(crate) fn done(&self) -> u64 {
        self.done
    }

    /// Whether the records of a shard are being deleted.
    pub(crate) fn is_deleting(&self, shard: ShardId) -> bool {
        self.leaving.contains_key(&shard)
    }

    /// The shards whose records are being deleted.
    pub(crate) fn deleting(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.leaving.keys().copied()
    }

    /// Counts bytes that were received to fill a shard that is moving to this node.
    pub(in crate::replica::membership) fn count_copied(&mut self, bytes: usize) {
        self.bytes_copied += bytes as u64;
    }

    pub(in crate::replica::membership) fn store_completed_stage(
        &mut self,
        step: &mut Step<'_>,
        stage: u64,
    ) {
        debug_assert!(
            stage == 0 || stage > self.done,
            "the completed stage only increases, until a data loss resets it"
        );
        if std::mem::replace(&mut self.done, stage) != stage {
            step.store(Family::Meta, layout::STAGE.into(), &stage);
        }
    }
}

/// The move state of a configuration, or the empty state if there is no configuration.
pub(crate) fn moves_of(configuration: Option<&Arc<Configuration>>) -> &Moves {
    static NONE: Moves = Moves {
        under_way: None,
        since: 0,
        done: 0,
        losses: BTreeMap::new(),
        generations: BTreeMap::new(),
        absences: Absences {
            absent: BTreeSet::new(),
            missed: BTreeMap::new(),
            known: BTreeSet::new(),
        },
    };
    configuration.map_or(&NONE, |it| &it.moves)
}

/// The topology whose nodes decide versions and agree on the time. During a move, this is the old topology.
pub(crate) fn established<'a>(
    topology: &'a Topology,
    configuration: Option<&'a Arc<Configuration>>,
) -> &'a Topology {
    let under_way = moves_of(configuration).under_way.as_ref();
    under_way.map_or(topology, |it| &it.from)
}

/// The participating nodes: those in the topology, and those that are leaving in the current move.
fn members(topology: &Topology, moves: &Moves) -> BTreeSet<NodeId> {
    let leaving = moves.under_way.iter().flat_map(|it| it.from.nodes());
    topology.nodes().chain(leaving).collect()
}

/// The peers of a node, with their regions. Empty if the node does not participate.
pub(crate) fn peers_of(
    me: NodeId,
    topology: &Topology,
    moves: &Moves,
) -> BTreeMap<NodeId, RegionId> {
    let mut members = members(topology, moves);
    let takes_part = members.remove(&me);
    let others = members.into_iter().filter(|_| takes_part);
    others
        .filter_map(|it| Some((it, topology.region_of(it)?)))
        .collect()
}

/// The shards that a node should hold. Shards with the same replicas share one `Placement`.
pub(crate) fn placed_at(
    me: NodeId,
    topology: &Topology,
    moves: &Moves,
) -> BTreeMap<ShardId, Arc<Placement>> {
    let (mut known, mut placed) = (BTreeSet::<Arc<Placement>>::new(), BTreeMap::new());
    for shard in topology.shards() {
        let placement = Placement::seen_by(me, topology, moves, shard);
        if placement.holders().contains(me) {
            let shared = known.get(&placement).cloned();
            let shared = shared.unwrap_or_else(|| Arc::new(placement));
            known.insert(shared.clone());
            placed.insert(shard, shared);
        }
    }
    placed
}

/// Queries about this node's roles and the progress of the move.
impl Replica {
    pub(crate) fn moves(&self) -> &Moves {
        moves_of(self.membership.configuration.as_ref())
    }

    /// The stage of the current move.
    pub(crate) fn stage(&self) -> Option<Stage> {
        self.moves().under_way.as_ref().map(|it| it.stage)
    }

    /// The topology whose nodes decide versions and agree on the time. During a move, this is the old topology.
    pub(crate) fn established(&self) -> &Topology {
        established(&self.topology, self.membership.configuration.as_ref())
    }

    /// The replicas of a shard, whether or not this node holds it.
    pub(crate) fn placement_of(&self, shard: ShardId) -> Placement {
        Placement::seen_by(self.me.node, &self.topology, self.moves(), shard)
    }

    /// Whether this node serves client writes to a shard.
    pub(crate) fn serves(&self, shard: ShardId) -> bool {
        self.is_among(shard, Placement::servers)
    }

    /// Whether this node serves a request itself instead of forwarding it.
    pub(crate) fn serves_request(&self, request: &Request) -> bool {
        self.is_among(request.command.shard(), self.role_for(request))
    }

    /// Which replicas of its shard may serve a request.
    pub(crate) fn role_for(&self, request: &Request) -> fn(&Placement) -> &Voters {
        match request.level {
            Level::Strong => Placement::coordinators,
            _ if request.command.is_read() => Placement::readers,
            _ => Placement::servers,
        }
    }

    /// Whether this node serves a shard's reads at levels weaker than `strong`.
    pub(crate) fn reads_shard(&self, shard: ShardId) -> bool {
        self.is_among(shard, Placement::readers)
    }

    fn is_among(&self, shard: ShardId, role: fn(&Placement) -> &Voters) -> bool {
        let me = self.me.node;
        self.local_nodes(shard, role).any(|it| it == me) && !self.moves().gives_up(me)
    }

    /// The nodes of this region that have a role in a shard. There are none if this node does not hold the shard.
    pub(crate) fn local_nodes(
        &self,
        shard: ShardId,
        role: fn(&Placement) -> &Voters,
    ) -> impl Iterator<Item = NodeId> {
        let held = self.shards.get(&shard);
        let in_region = held.and_then(|it| role(&it.placement).regions().get(&self.me.region));
        in_region.into_iter().flatten().copied()
    }

    /// Whether this node is a new replica of a shard, and may still lack any of its data.
    pub(crate) fn is_learner(&self, shard: ShardId) -> bool {
        let held = self.shards.get(&shard);
        held.is_some_and(|held| held.placement.is_learner(self.me.node))
    }

    /// Whether this node holds a shard that is not moving, and needs nothing for it except ordinary log entries.
    pub(crate) fn is_at_rest(&self, shard: ShardId) -> bool {
        let held = self.shards.get(&shard);
        let stays = |it: &Shard| it.placement.stage().is_none();
        held.is_some_and(|it| it.copy.is_none() && stays(it)) && !self.lacks_missed(shard)
    }

    /// Whether this node has left the cluster or was force-removed.
    pub(crate) fn is_removed(&self) -> bool {
        let me = self.me.node;
        !(self.topology.has(me) || self.established().has(me)) || self.moves().gives_up(me)
    }

    /// The newest stage that a node, which may be this one, is known to have completed.
    pub(crate) fn stage_done_by(&self, node: NodeId) -> u64 {
        let peer = self.peers.get(&node);
        peer.map_or(self.membership.moving.done, |it| it.stage_done)
    }

    /// The nodes that the current stage waits for.
    pub(crate) fn awaited(&self) -> Vec<NodeId> {
        let moves = self.moves();
        let members = moves
            .under_way
            .iter()
            .flat_map(|_| members(&self.topology, moves));
        members
            .filter(|it| self.stage_done_by(*it) < moves.since && !moves.does_without(*it))
            .collect()
    }

    /// The number of shards for which this node still has data to copy in the current stage.
    fn shards_left(&self) -> usize {
        self.membership.transfers.shards_left() + self.shards_awaiting_history().count()
    }

    pub(crate) fn move_status(&self) -> MoveStatus {
        MoveStatus {
            awaited: self.awaited(),
            shards_left: self.shards_left(),
            bytes_copied: self.membership.moving.bytes_copied,
            shards_deleting: self.membership.moving.leaving.len(),
            is_removed: self.is_removed(),
        }
    }
}

/// Applying role changes, completing stages and deleting released shards.
impl Replica {
    /// Adapts to a configuration whose move state differs from `before`, or that has fewer shards.
    pub(crate) fn follow_moves(&mut self, step: &mut Step<'_>, before: &Moves) {
        let begun = |moves: &Moves| moves.under_way.as_ref().map(|it| it.begun);
        let is_other_move = begun(before) != begun(self.moves());
        if is_other_move {
            self.membership.moving.bytes_copied = 0;
            self.membership.moving.history = HistoryCopies::default();
            self.release_left_by_move(step);
            self.forget_stated_in_move(before);
        }
        let removed = self.update_peers();
        if is_other_move {
            self.keep_rolled_back_peers(before, removed);
        }
        self.select_clocks();
        self.place_shards(step);
        if is_other_move && before.under_way.is_some() && self.keeps_history() {
            // During the move, the store had to keep all log entries of the incoming shards. Report which entries it may delete now.
            self.emit_all_dispensable(step);
        }
        self.notice_skipped_stage(step, before);
        self.forget_former_sets(step);
        self.follow_committers(step);
        self.vote_if_vouched_for(step);
        self.membership.restart_recovery_requests();
        self.maintenance.abandon_collection();
        self.begin_stage(step);
        self.restart_strong(step);
        self.wake_all_sessions(step);
    }

    /// Releases the shards that a finished move has assigned to other nodes, and the shards that a rolled-back move was copying here. This
    /// is needed even if the next move assigns them to this node again, because tombstones may have been collected without this node in
    /// between.
    fn release_left_by_move(&mut self, step: &mut Step<'_>) {
        let me = self.me.node;
        let has_moved_out =
            |it: &Placement| it.stage() == Some(Stage::Moved) && !it.target().contains(me);
        let left = self
            .shards
            .iter()
            .filter(|(_, held)| held.placement.is_learner(me) || has_moved_out(&held.placement));
        for shard in left.map(|(shard, _)| *shard).collect::<Vec<_>>() {
            self.release_shard(step, shard);
        }
    }

    /// Handles the rollback of a move during which a region may have cut uncommitted entries from its logs (`seal.rs`). Log positions that
    /// a peer reported may then no longer exist. After the rollback, the peer may be its region's only replica, and lower positions from
    /// such a replica are ignored. If this node has not reached the reported positions, it therefore discards them, and the peer reports
    /// all its positions again.
    fn forget_stated_in_move(&mut self, before: &Moves) {
        let taken_back = before
            .under_way
            .as_ref()
            .filter(|it| it.stage < Stage::Moved);
        let is_due = |peer: &Peer| {
            taken_back.is_some_and(|it| it.sealing.contains(&peer.region))
                && !peer.behind.is_empty()
        };
        let due = self.peers.iter().filter(|(_, peer)| is_due(peer));
        for node in due.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.forget_stated(node);
        }
    }

    /// Detects stages that ended although this store did not complete them. Either the node was absent, or another of its stores completed
    /// them.
    fn notice_skipped_stage(&mut self, step: &mut Step<'_>, before: &Moves) {
        let me = self.me.node;
        if self.has_missed() {
            self.forget_remote_statements();
        }
        let is_new = !self.established().has(me) && self.stage() == Some(Stage::Learning);
        let skipped = self.moves().done_by(me) > before.done_by(me).max(self.stage_done_by(me));
        if skipped && !is_new && !self.is_removed() {
            // Another store of this node completed the stage, so this store has lost data. Restart any recovery from the beginning: the log
            // positions and data received so far were for other shards, or came from nodes that had missed the same stages.
            self.forget_closed_timestamps(step);
            self.membership.loss = None;
            self.lose_data(step);
        }
    }

    /// Resets every peer's *closed timestamp*, the time up to which this node has all of that peer's entries, until that peer has reported
    /// all its log positions again.
    fn forget_closed_timestamps(&mut self, step: &mut Step<'_>) {
        for node in self.peers.keys().copied().collect::<Vec<_>>() {
            self.forget_stated(node);
            self.set_closed_timestamp(step, node, Hlc::ZERO);
        }
    }

    /// Updates the set of peers, and returns the removed ones.
    fn update_peers(&mut self) -> BTreeMap<NodeId, Peer> {
        let peers = peers_of(self.me.node, &self.topology, self.moves());
        let removed = self
            .peers
            .extract_if(.., |node, _| !peers.contains_key(node))
            .collect();
        for (node, region) in peers {
            self.peers
                .entry(node)
                .or_insert_with(|| Peer::new(region, Vec::new()));
        }
        removed
    }

    /// Updates the shards that this node holds, and its roles in them, to match the configuration.
    pub(crate) fn place_shards(&mut self, step: &mut Step<'_>) {
        let placed = placed_at(self.me.node, &self.topology, self.moves());
        #[cfg(feature = "mutants")]
        let placed = self.mutate_placements(placed);
        let left = self
            .shards
            .keys()
            .copied()
            .filter(|it| !placed.contains_key(it));
        for shard in left.collect::<Vec<_>>() {
            self.release_shard(step, shard);
        }
        let (mut changed, mut added) = (Vec::new(), Vec::new());
        for (shard, placement) in placed {
            match self.shards.get_mut(&shard) {
                Some(held) if held.placement == placement => continue,
                Some(held) => held.place(shard, placement),
                None if self.membership.moving.is_deleting(shard) => {
                    continue;
                }
                None => {
                    self.shards.insert(shard, Shard::new(placement));
                    added.push(shard);
                }
            }
            self.note_regional_placement(step, shard);
            changed.push(shard);
        }
        for (node, peer) in &mut self.peers {
            let shared = self
                .shards
                .iter()
                .filter(|(_, held)| held.holders().contains(*node));
            peer.share(shared.map(|(shard, _)| *shard).collect());
        }
        self.reset_tally(&changed);
        // Send the *rosters* again, which list each region's writers in stored format 1 (`roster.rs`). A peer that has gained a shard may
        // need rosters that it ignored earlier, and this node may be the only one that knows them.
        self.resend_rosters();
        self.keep_rosters_of(&changed);
        self.follow_writers(step, &changed);
        self.hide_added_shards(&added);
    }

    /// Stops holding a shard. A node that has left the cluster keeps the records, because an operator may want data that only this node
    /// had.
    fn release_shard(&mut self, step: &mut Step<'_>, shard: ShardId) {
        self.store_deferred_bookkeeping(step);
        self.forget_deleted(shard);
        for origin in self.logs.origins().to_vec() {
            self.drop_uncommitted(shard, origin, u64::MAX);
        }
        let Some(held) = self.shards.remove(&shard) else {
            return;
        };
        self.strong.forget_accepted(shard);
        self.membership.moving.history.reset(shard);
        self.end_history_recovery(step, shard);
        self.unhide_if_fetched(step, shard);
        if self.is_removed() {
            return;
        }
        for origin in held.logs.keys() {
            step.move_log(shard, *origin);
        }
        self.forget_history(step, shard);
        for key in [
            layout::epoch,
            layout::seals,
            layout::snapshot,
            layout::forgotten,
        ] {
            step.delete(Family::Meta, key(shard));
        }
        if !self.rules.broken(Mutant::DeletionNotResumed) {
            step.store(Family::Meta, layout::leaving(shard), &1u64);
        }
        self.membership
            .moving
            .leaving
            .insert(shard, (0, Bytes::new()));
    }

    /// Plans the data that this node must copy in the current stage, unless it has already completed the stage.
    pub(crate) fn begin_stage(&mut self, step: &Step<'_>) {
        self.membership.transfers = match self.membership.moving.done < self.moves().since {
            true => self.transfers_due(),
            false => Transfers::default(),
        };
        self.schedule_move(step.now.monotonic);
    }

    /// Whether a stage is in progress, or this node must catch up on stages that it missed.
    fn has_stage(&self) -> bool {
        self.stage().is_some() || self.has_missed()
    }

    pub(in crate::replica::membership) fn schedule_move(&mut self, at: Duration) {
        self.timers
            .remove(&(self.membership.moving.due, Timer::Task(TaskKind::Move)));
        if self.has_stage()
            || !self.membership.moving.leaving.is_empty()
            || !self.membership.lost_histories.is_empty()
        {
            self.membership.moving.due = at;
            self.set_timer(at, Timer::Task(TaskKind::Move));
        }
    }

    /// Continues the current stage, the deletion of released shards and the recovery of the change history.
    pub(crate) fn on_move_timer(&mut self, step: &mut Step<'_>) {
        self.delete_next_batch(step);
        self.end_expired_history_recoveries(step);
        let since = self.moves().since;
        if self.has_stage() && self.votes() && !self.is_removed() {
            self.advance_transfers(step);
            self.advance_history_copies(step);
            self.propose_unadopted(step);
            // The calls above may have revealed that this node has lost data.
            if self.votes()
                && self.membership.moving.done < since
                && self.shards_left() == 0
                && !self.awaits_deletion()
                && !self.stage_needs_late_writes()
                && !self.stage_needs_replies(step.now.monotonic)
                && !self.moves_unrecoverable_shard()
                && !self.shards.keys().any(|it| self.stage_needs_seal(*it))
            {
                if self.stage() == Some(Stage::Joint) {
                    self.narrow_closed_timestamps(step);
                }
                if self.has_missed() {
                    step.note(Note::CaughtUp);
                }
                self.membership.moving.store_completed_stage(step, since);
                self.name_store(step);
                self.send_heartbeats_now(step);
            }
            self.watch_silence(step.now.monotonic);
            self.advance_chain(step);
        } else if self.votes() && !self.membership.lost_histories.is_empty() {
            self.advance_history_copies(step);
        }
        self.schedule_move(step.now.monotonic + Duration::from_millis(MOVE_STEP_MS));
    }

    /// Whether this node should hold a shard whose earlier records it is still deleting.
    pub(crate) fn awaits_deletion(&self) -> bool {
        let mut leaving = self.membership.moving.leaving.keys();
        leaving.any(|shard| self.placement_of(*shard).holders().contains(self.me.node))
    }

    /// The key ranges to delete next, each as a column family, a shard and the key after which the deletion starts.
    pub(crate) fn next_deletions(&self) -> impl Iterator<Item = (Family, ShardId, Bytes)> {
        let leaving = self.membership.moving.leaving.iter();
        leaving.flat_map(|(shard, (first, after))| {
            let starts = std::iter::once(after.clone()).chain(std::iter::repeat(Bytes::new()));
            let families = FAMILIES.into_iter().skip(*first).zip(starts);
            families.map(move |(family, after)| (family, *shard, after))
        })
    }

    fn delete_next_batch(&mut self, step: &mut Step<'_>) {
        let (mut room, mut returns) = (self.batches.shard_deletion_records, false);
        while room > 0
            && let Some((shard, (family, after))) = self.membership.moving.leaving.pop_first()
        {
            debug_assert!(
                !self.shards.contains_key(&shard) || self.rules.has_mutant(),
                "a node does not hold a shard while it deletes its records"
            );
            let Some(of) = FAMILIES.get(family) else {
                step.delete(Family::Meta, layout::leaving(shard));
                returns |= self.placement_of(shard).holders().contains(self.me.node);
                continue;
            };
            let has_entries =
                *of == Family::Data && !self.rules.broken(Mutant::MovedShardKeepsEntries);
            let entries = |key: &Bytes, record: &Bytes| match has_entries {
                true => self.indexes.entries_of_stored(key, record),
                false => Vec::new(),
            };
            let next = match delete_after(step, *of, shard, &after, &mut room, &entries) {
                Ok(Some(last)) if !self.rules.broken(Mutant::DeletionEndsAfterBatch) => {
                    (family, last)
                }
                Ok(_) => (family + 1, Bytes::new()),
                Err(damage) if !damage.key.is_empty() => {
                    step.delete(*of, damage.key.clone());
                    self.indexes.sweep_after_damage(step, shard.keyspace);
                    (family, damage.key)
                }
                Err(damage) => {
                    self.handle_damage(step, damage);
                    room = 0;
                    (family, after)
                }
            };
            self.membership.moving.leaving.insert(shard, next);
        }
        if returns {
            self.place_shards(step);
            self.begin_stage(step);
            // This node ignored the log positions that peers reported for a shard during its deletion, so a recovering node makes the peers
            // report them again. A new replica receives them in the next stage anyway, but a node restored from an old disk image may get
            // the shard back after the last stage.
            if self.is_lost() {
                self.forget_closed_timestamps(step);
            }
        }
    }
}
