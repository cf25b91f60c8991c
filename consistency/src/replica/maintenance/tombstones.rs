//! Tombstone collection: removes the markers of deleted rows without allowing the rows to return.
//!
//! A deleted row remains as a *tombstone*, which wins over older writes that arrive late. The tombstone can be removed
//! when no such write can arrive, and neither its age nor a clock can prove that. One replica therefore leads a
//! *collection* of the tombstones that it has found. Each of the three phases needs an answer from every replica of the
//! shard, so an unreachable replica blocks collection.
//!
//! 1. *Agree*: each replica confirms that it has exactly this tombstone, so its later writes to the row will be ordered after the delete.
//!    It also reports the last position that it knows of each log.
//! 2. *Retire*: once a replica has applied the logs up to the reported positions, no older write can reach it. It drops
//!    the row's acceptor state (its *slot*), and raises a [`Watermark`] that rejects all older ballots. It marks the
//!    row as retired. Local writes are still ordered after the tombstone, but any incoming write wins over it, because
//!    other replicas will soon write without knowing of the tombstone.
//! 3. *Forget*: all replicas have retired the row, so each of them removes it.
//!
//! A row that receives a strong write during the collection is skipped. Any phase can be repeated, and a collection can
//! stop at any point: a later collection finds the rows that only some replicas have retired or removed. Two replicas
//! can lead at the same time. A replica retires rows in the order in which their collections began.
//!
//! A row is also skipped while a replica coordinates a strong operation on it, and while a voter's slot has an *intent*, a transaction's
//! lock. The same three phases remove the *empty slots* of absent rows (`empty_slots.rs`). `regional_votes.rs` has the additions for
//! regional keyspaces.
//!
//! A shard's `retired` watermark on a replica is the start time of the newest collection whose retire phase it has run. An interrupted
//! collection can leave the replicas with different watermarks. If no tombstone remains, no later collection aligns them. A replica rejects
//! old rows from a peer with a lower watermark, which would block repair. Repair therefore starts a collection without rows, which only
//! raises the watermark on all replicas.
//!
//! Three more rules keep a removed row from returning:
//!
//! - The log entries that all replicas had applied are truncated, so a node that lost its data cannot replay an old
//!   write without the delete.
//! - Rows copied from another replica (`membership/transfer/rows.rs`) come with the timestamp up to which that replica
//!   has retired rows. An older row that is missing from the copy was deleted.
//! - A replica drops a forwarded batch of strong operations that predates a collection (`strong/late_batches.rs`).
//!
//! The rules for slots follow "GC of tombstones" in the `CASPaxos` paper (Rystsov 2018), with one watermark instead of
//! a number for each proposer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::{NodeId, Row, ShardId};
use crate::layout;
use crate::limits::{COLLECT_AGAIN_MS, COLLECT_LOOK_MS, COLLECT_ROUND_MS, COLLECT_STEP_MS};
use crate::message::Message;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::Record;
use crate::register::{Slot, Watermark};
use crate::task::TaskKind;
use crate::tombstone::{Collect, Collected, Finding, Step as CollectStep, Tombstone};
use crate::version::{Ballot, Origin, Seq};

use crate::replica::maintenance::deleted::{DeletedRows, TombstoneSearch};
use crate::replica::maintenance::empty_slots::EmptySlotSearch;
use crate::replica::maintenance::regional_votes::RegionalBallots;
use crate::replica::shard::{Shard, Watermarks};
use crate::replica::step::Step;
use crate::replica::stored::read_named;
use crate::replica::{Replica, Timer};

/// The digest by which a collection names an empty slot, whose row has no state.
pub(super) const NO_STATE: u128 = 0;

/// The collections that this replica leads, and the searches for more rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collection {
    /// When the collection timer fires.
    due: Duration,
    pub(crate) search: TombstoneSearch,
    pub(super) empty_slots: EmptySlotSearch,
    /// The collections by their round numbers.
    rounds: BTreeMap<u64, CollectionRound>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RoundKind {
    /// The search for tombstones waits for the round, and returns to its rows if their votes had to be fixed.
    Tombstones,
    /// The search continues at once, because transactions create internal rows faster than consecutive rounds can remove them. The next
    /// scan of the shard finds the rows that remain.
    InternalRows,
    /// The search for empty slots waits for the round.
    EmptySlots,
}

#[derive(Clone, Debug)]
struct CollectionRound {
    kind: RoundKind,
    request: Collect,
    /// The replicas that have not responded in this phase.
    awaited: BTreeSet<NodeId>,
    /// For each row, whether all replicas that responded have exactly this tombstone.
    same: Vec<bool>,
    /// Whether the collection only aligns the watermarks.
    began_empty: bool,
    logged: BTreeMap<Origin, Seq>,
    regional: RegionalBallots,
    /// Each replica's start number when the collection began. A restart increases that number. If a replica has restarted since then,
    /// its response no longer counts, because it may have lost its disk.
    starts: Vec<u64>,
    again_at: Duration,
    until: Duration,
}

impl Collection {
    /// Abandons the collections that this replica leads, because the set of replicas that must agree has changed.
    pub(crate) fn abandon(&mut self) {
        self.rounds.clear();
    }

    pub(super) fn has(&self, kind: RoundKind) -> bool {
        self.rounds.values().any(|it| it.kind == kind)
    }

    fn may_search(&self, rounds_max: usize) -> bool {
        !self.has(RoundKind::Tombstones) && self.rounds.len() < rounds_max
    }

    /// Whether a search is in the middle of a shard, and does not wait for a round.
    fn is_searching(&self, rounds_max: usize) -> bool {
        (self.may_search(rounds_max) && self.search.seen.is_some())
            || (self.empty_slots.is_running() && !self.has(RoundKind::EmptySlots))
    }
}

impl CollectionRound {
    fn learn_logged(&mut self, logged: &[(Origin, Seq)]) {
        for (origin, seq) in logged {
            let known = self.logged.entry(*origin).or_default();
            *known = (*known).max(*seq);
        }
    }

    /// Keeps only the rows on which all replicas agree.
    fn narrow(&mut self) {
        let mut same = std::mem::take(&mut self.same).into_iter();
        self.request.rows.retain(|_| same.next() == Some(true));
        self.same = vec![true; self.request.rows.len()];
    }
}

/// The leader's side.
impl Replica {
    /// Continues the collections and the searches.
    pub(crate) fn on_collect_timer(&mut self, step: &mut Step<'_>) {
        if !self.time.is_guess()
            && let Err(damage) = self.advance_collection(step)
        {
            self.handle_damage(step, damage);
        }
        let rounds_max = self.batches.collection_rounds;
        let pause = match self.maintenance.collection.is_searching(rounds_max) {
            true => COLLECT_STEP_MS,
            false => COLLECT_LOOK_MS,
        };
        self.schedule_collection(step.now.monotonic + Duration::from_millis(pause));
    }

    /// The rows of the collection with this round number, or with `None`, of those that the timer can complete.
    pub(crate) fn collected_rows(&self, number: Option<u64>) -> impl Iterator<Item = &Row> {
        let rounds = self.maintenance.collection.rounds.values();
        let rounds = rounds
            .filter(move |it| number.map_or(it.awaited.is_empty(), |n| n == it.request.round));
        rounds.flat_map(|it| &it.request.rows).map(|it| &it.row)
    }

    /// Whether the search for tombstones has nothing to do now or at the timer's next tick, because a round is waiting for replies.
    pub(crate) fn awaits_collection_replies(&self, now: Duration) -> bool {
        let next_tick = now + Duration::from_millis(COLLECT_LOOK_MS);
        let collection = &self.maintenance.collection;
        let mut rounds = collection.rounds.values();
        !collection.may_search(self.batches.collection_rounds)
            && rounds.all(|it| next_tick < it.again_at.min(it.until))
    }

    /// Sets the collection timer.
    pub(crate) fn schedule_collection(&mut self, at: Duration) {
        let before = std::mem::replace(&mut self.maintenance.collection.due, at);
        self.timers
            .remove(&(before, Timer::Task(TaskKind::Collect)));
        self.set_timer(at, Timer::Task(TaskKind::Collect));
    }

    fn advance_collection(&mut self, step: &mut Step<'_>) -> Result<(), Damaged> {
        let now = step.now.monotonic;
        if !self.votes() {
            self.maintenance.collection.abandon();
            return Ok(());
        }
        let collection = &mut self.maintenance.collection;
        collection.rounds.retain(|_, it| now < it.until);
        let may_search = collection.may_search(self.batches.collection_rounds);
        let due = collection.rounds.values().filter(|it| now >= it.again_at);
        for number in due.map(|it| it.request.round).collect::<Vec<_>>() {
            self.send_collect_requests(step, number);
        }
        if may_search {
            self.retry_tombstone_batch();
            if let Some((shard, rows)) = self.find_tombstones(step)? {
                self.begin_collection(step, shard, rows);
            }
        }
        if !self.maintenance.collection.has(RoundKind::EmptySlots) {
            self.collect_empty_slots(step)?;
        }
        Ok(())
    }

    fn begin_collection(&mut self, step: &mut Step<'_>, shard: ShardId, rows: DeletedRows) {
        let mut tombstones = Vec::new();
        let mut promised = Ballot::ZERO;
        let mut unsettled = Vec::new();
        // A read-only replica is not a Paxos acceptor (a *voter*), so it has no slots to compare. It collects only the rows that it has
        // already retired, because the voters may have removed those rows and would not collect them again.
        let serves = self.serves(shard);
        for (row, record) in rows.into_iter().filter(|(_, it)| serves || it.retired) {
            let Ok(slot) = self.load_slot(step, &row) else {
                continue;
            };
            // An empty slot is collected first, in a round of its own.
            let is_empty =
                record.retired && slot.value.as_ref().is_some_and(|it| it.state.is_none());
            if serves && (self.has_locks(&slot) || is_empty) {
                continue;
            }
            if !holds_deletion(&slot, Some(&record)) {
                unsettled.push(row);
                continue;
            }
            promised = promised.max(slot.promised);
            let missing = self.missing_vote(step, &row, &record);
            tombstones.push(Tombstone {
                row,
                state: record.state.digest(),
                accepted: missing.unwrap_or(slot.accepted),
            });
        }
        let search = &self.maintenance.collection.search;
        let kind = match search.is_at_internal_rows(shard) {
            true => RoundKind::InternalRows,
            false => RoundKind::Tombstones,
        };
        self.absorb_deletions(step, kind, unsettled);
        if !tombstones.is_empty() {
            self.begin_round(step, kind, shard, tombstones, promised);
        }
    }

    /// Starts a collection without rows, because a peer's `retired` watermark is lower than this replica's. Nothing happens while a
    /// recent collection may still raise the peer's watermark. The caller tries again as long as the difference lasts.
    pub(crate) fn align_watermarks(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let ends_ms = self.retired_in(shard).ms().saturating_add(COLLECT_ROUND_MS);
        if !self.maintenance.collection.has(RoundKind::Tombstones)
            && self.votes()
            && self.may_collect(step.now, shard)
            && ends_ms < self.clock.moment(step.now).ms()
        {
            self.begin_round(step, RoundKind::Tombstones, shard, Vec::new(), Ballot::ZERO);
        }
    }

    pub(super) fn begin_round(
        &mut self,
        step: &mut Step<'_>,
        kind: RoundKind,
        shard: ShardId,
        tombstones: Vec<Tombstone>,
        promised: Ballot,
    ) {
        let now = step.now.monotonic;
        let number = self.fresh_round();
        // This is the leader's own agree phase. An operation in progress may still log a value from before the deletion, which would win
        // over the retired tombstones of the other replicas.
        let busy: BTreeSet<&Row> = self.strong.rows().collect();
        let is_idle = |it: &Tombstone| !busy.contains(&it.row);
        let same = tombstones.iter().map(is_idle).collect();
        let mut round = CollectionRound {
            kind,
            awaited: self.others_of(shard),
            same,
            began_empty: tombstones.is_empty(),
            logged: BTreeMap::new(),
            regional: RegionalBallots::default(),
            starts: self.starts_in(shard),
            again_at: now,
            until: now + Duration::from_millis(COLLECT_ROUND_MS),
            request: Collect {
                shard,
                round: number,
                step: CollectStep::Agree,
                moment: self.clock.read(step.now),
                rows: tombstones,
                promised,
                without: self.outdated_in(shard),
                logged: self.applied_of(shard),
            },
        };
        round.learn_logged(&self.logged_in(shard));
        self.cover_missing_votes(step, &round.request);
        self.note_agreed(&round.request);
        self.maintenance.collection.rounds.insert(number, round);
        self.send_collect_requests(step, number);
    }

    fn starts_in(&self, shard: ShardId) -> Vec<u64> {
        let others = self.others_of(shard).into_iter();
        let start = |node| self.peers.get(&node).map(|peer| peer.start);
        others.filter_map(start).collect()
    }

    fn others_of(&self, shard: ShardId) -> BTreeSet<NodeId> {
        let held = self.shards.get(&shard).into_iter();
        let nodes = held.flat_map(|held| held.holders().nodes());
        let takes_part = |node: &NodeId| *node != self.me.node && !self.is_outdated(*node);
        nodes.filter(takes_part).collect()
    }

    fn applied_of(&self, shard: ShardId) -> Vec<(Origin, Seq)> {
        let prefixes = self.prefixes(shard).into_iter();
        prefixes.map(|it| (it.origin, it.seq)).collect()
    }

    /// The known end of each log of a shard. Local logs include uncommitted entries. Other logs do not, because those
    /// entries may never be committed.
    pub(crate) fn logged_in(&self, shard: ShardId) -> Vec<(Origin, Seq)> {
        let held = self.shards.get(&shard).into_iter();
        let logs = held.flat_map(|held| &held.logs);
        logs.map(|(origin, log)| match origin.node == self.me.node {
            true => (*origin, log.logged),
            false => (*origin, log.applied),
        })
        .collect()
    }

    /// Runs a Paxos round for rows that were deleted at the `eventual` level. The accepted value in a row's slot must include such a
    /// deletion before the tombstone can be collected.
    fn absorb_deletions(&mut self, step: &mut Step<'_>, kind: RoundKind, rows: Vec<Row>) {
        // The proposal of an empty value is cheap, because it needs no log entry.
        let is_empty = kind == RoundKind::EmptySlots;
        let limit = if is_empty {
            rows.len()
        } else {
            self.batches.absorbed_rows
        };
        for row in rows.into_iter().take(limit) {
            let retired = |record: Record| record.retired;
            let is_retired = !is_empty
                && self
                    .record(step, &row)
                    .is_ok_and(|it| it.is_none_or(retired));
            if !is_retired && !self.strong.coordinates(&row) && self.serves(row.shard()) {
                self.note_votes_fixed(step, kind);
                self.propose_row(step, row);
            }
        }
    }

    /// Records that another round for the same rows may succeed soon.
    fn note_votes_fixed(&mut self, step: &Step<'_>, kind: RoundKind) {
        let collection = &mut self.maintenance.collection;
        match kind {
            RoundKind::Tombstones => collection.search.votes_fixed = true,
            RoundKind::EmptySlots => collection.empty_slots.delay_retry(step.now.monotonic),
            RoundKind::InternalRows => {}
        }
    }

    /// Sends this phase's request to the replicas that have not responded. Advances to the next phase once all have.
    fn send_collect_requests(&mut self, step: &mut Step<'_>, number: u64) {
        let now = step.now.monotonic;
        let Some(round) = self.maintenance.collection.rounds.get_mut(&number) else {
            return;
        };
        round.again_at = now + Duration::from_millis(COLLECT_AGAIN_MS);
        if round.awaited.is_empty() {
            return self.next_step(step, number);
        }
        let (awaited, request) = (round.awaited.clone(), round.request.clone());
        let regional = round.regional.clone();
        for node in awaited {
            let mut request = request.clone();
            if let Some(region) = self.region_apart(request.shard, node) {
                regional.address(&mut request, region);
            }
            self.send(step, node, Message::Collect(request));
        }
    }

    /// Handles a replica's response in the current phase.
    pub(crate) fn on_collected(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        answer: Collected,
        ballots: &[Ballot],
    ) {
        let apart = self.region_apart(answer.shard, from);
        let Some(round) = self.maintenance.collection.rounds.get_mut(&answer.round) else {
            return;
        };
        let expected = (round.request.shard, round.request.round, round.request.step);
        let fits = expected == (answer.shard, answer.round, answer.step)
            && answer.findings.len() == round.request.rows.len();
        if !fits || !round.awaited.remove(&from) {
            return;
        }
        if answer.step == CollectStep::Agree {
            round.learn_logged(&answer.logged);
            round.request.promised = round.request.promised.max(answer.promised);
        }
        let (mut behind, mut ahead) = (Vec::new(), Vec::new());
        for ((row, same), finding) in round
            .request
            .rows
            .iter()
            .zip(&mut round.same)
            .zip(answer.findings)
        {
            *same &= finding == Finding::Same;
            match finding {
                Finding::Same | Finding::Other => {}
                Finding::Behind => behind.push(row.row.clone()),
                Finding::Ahead => ahead.push(row.clone()),
            }
        }
        let (done, kind) = (round.awaited.is_empty(), round.kind);
        if let Some(region) = apart {
            for ((it, same), ballot) in round.request.rows.iter().zip(&mut round.same).zip(ballots)
            {
                *same &= round.regional.agrees(region, &it.row, *ballot);
            }
            // The other region repairs its own votes.
            behind.clear();
            if !std::mem::take(&mut ahead).is_empty() {
                self.note_votes_fixed(step, kind);
            }
        }
        let mut room = self.batches.resent_vote_bytes;
        for row in behind {
            self.send_accepted(step, kind, from, row, &mut room);
        }
        self.propose_again(step, kind, ahead);
        if done {
            self.next_step(step, answer.round);
        }
    }

    /// Starts a new proposal for each row for which a voter has a higher ballot than the leader sent in its request. If the leader
    /// has also accepted a higher ballot since, it only repeats the request. Otherwise, two leaders could answer each other's proposals
    /// with new proposals, and never agree.
    fn propose_again(&mut self, step: &mut Step<'_>, kind: RoundKind, proposed: Vec<Tombstone>) {
        let has_moved = |proposed: &Tombstone| {
            let slot = self.load_slot(step, &proposed.row);
            slot.is_ok_and(|slot| slot.accepted > proposed.accepted)
        };
        let (moved, same): (Vec<_>, Vec<_>) = proposed.into_iter().partition(has_moved);
        if !moved.is_empty() {
            self.note_votes_fixed(step, kind);
        }
        self.absorb_deletions(step, kind, same.into_iter().map(|it| it.row).collect());
    }

    /// Sends a deletion that other voters have accepted to a voter that missed it. This repeats the original proposer's accept request.
    fn send_accepted(
        &mut self,
        step: &mut Step<'_>,
        kind: RoundKind,
        to: NodeId,
        row: Row,
        room: &mut usize,
    ) {
        let Ok(Slot {
            accepted,
            value: Some(value),
            ..
        }) = self.load_slot(step, &row)
        else {
            return;
        };
        if *room == 0 {
            return;
        }
        *room = room.saturating_sub(value.estimated_bytes());
        let accept = Message::Accept {
            vote: self.vote(&row, 0),
            ballot: accepted,
            value,
            next: None,
        };
        self.note_votes_fixed(step, kind);
        self.send(step, to, accept);
    }

    /// Advances to the next phase, after all replicas have responded.
    fn next_step(&mut self, step: &mut Step<'_>, number: u64) {
        let Some(mut round) = self.maintenance.collection.rounds.remove(&number) else {
            return;
        };
        let shard = round.request.shard;
        round.narrow();
        let same =
            self.excludes_same_replicas(&round.request) && round.starts == self.starts_in(shard);
        if (round.request.rows.is_empty() && !round.began_empty) || !same {
            return;
        }
        if round.request.step == CollectStep::Agree {
            round.request.step = CollectStep::Retire;
            if self.rules.broken(Mutant::ForgottenWhenAgreed) {
                round.request.step = CollectStep::Forget;
            }
            round.request.logged = std::mem::take(&mut round.logged).into_iter().collect();
            round.awaited = self.others_of(shard);
            if round.request.step == CollectStep::Retire && !round.awaited.is_empty() {
                self.maintenance.collection.rounds.insert(number, round);
                return self.send_collect_requests(step, number);
            }
        }
        if !self.has_all(&round.request) {
            // All other replicas have responded, but this replica still lacks log entries. Keep the round, so that the timer retries it.
            self.maintenance.collection.rounds.insert(number, round);
            return;
        }
        let Some(findings) = self.inspect_all(step, &round.request) else {
            return;
        };
        round.same = findings.iter().map(|it| it.0 == Finding::Same).collect();
        round.narrow();
        round.request.step = CollectStep::Forget;
        self.retire(step, &round.request);
        self.forget(step, &round.request);
        for node in self.others_of(shard) {
            self.send(step, node, Message::Collect(round.request.clone()));
        }
        // There may be more tombstones, so resume the search soon.
        if round.kind != RoundKind::InternalRows {
            let soon = Duration::from_millis(COLLECT_STEP_MS);
            self.schedule_collection(step.now.monotonic + soon);
        }
    }
}

/// The part of a collection that runs on every replica.
impl Replica {
    /// Loads the stored watermarks at startup.
    pub(crate) fn restore_watermarks(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        read_named::<Watermarks>(reader, layout::FORGOTTEN, |key, watermarks| {
            let held = layout::forgotten_of(key).and_then(|shard| self.shards.get_mut(&shard));
            if let Some(held) = held {
                held.watermarks = watermarks;
            }
        })
    }

    /// Handles a request from the leader of a collection.
    pub(crate) fn on_collect(&mut self, step: &mut Step<'_>, from: NodeId, mut request: Collect) {
        let held = self.shards.get(&request.shard);
        let takes_part =
            |held: &Shard| held.holders().contains(from) && self.is_at_rest(request.shard);
        if !self.votes() || !held.is_some_and(takes_part) {
            return;
        }
        if !self.has_all(&request) || !self.excludes_same_replicas(&request) {
            // Do not respond yet. The leader repeats the request, and this replica may have caught up by then.
            return;
        }
        if request.step == CollectStep::Forget {
            return self.forget(step, &request);
        }
        let (is_apart, rows) = (self.votes_apart(request.shard, from), request.rows.len());
        let ballots = match is_apart {
            true => self.localize_collection(step, &mut request),
            false => Vec::new(),
        };
        if request.step == CollectStep::Agree {
            self.cover_missing_votes(step, &request);
        }
        let Some(findings) = self.inspect_all(step, &request) else {
            return;
        };
        let is_internal = |it: &Tombstone| it.row.is_internal() && it.state != NO_STATE;
        // Another region's leader cannot repair this region's votes. It keeps retrying, so a replica that yielded to it would miss the
        // turns in which it could repair them.
        let needs_own_turn = is_apart && findings.iter().any(|it| it.0 == Finding::Ahead);
        if request.step == CollectStep::Agree
            && request.rows.last().is_some_and(is_internal)
            && !needs_own_turn
        {
            self.yield_collection(step.now.monotonic, from, request.shard);
        }
        let mut found = findings.iter();
        let mut agreed = request.clone();
        agreed
            .rows
            .retain(|_| found.next().is_some_and(|it| it.0 == Finding::Same));
        if request.step == CollectStep::Retire {
            self.retire(step, &agreed);
        } else {
            self.note_agreed(&agreed);
            if !self.serves(request.shard) {
                self.drop_former_votes(step, &agreed);
            }
        }
        if is_apart {
            let rows = self.unabsorbed_deletions(&request, &findings);
            self.absorb_deletions(step, RoundKind::Tombstones, rows);
        }
        let mut answer = Collected {
            shard: request.shard,
            round: request.round,
            step: request.step,
            promised: findings.iter().map(|it| it.1).max().unwrap_or(Ballot::ZERO),
            findings: findings.into_iter().map(|it| it.0).collect(),
            logged: self.logged_in(request.shard),
        };
        // The empty slots of another region do not concern this replica.
        answer.findings.resize(rows, Finding::Same);
        self.send(step, from, Message::Collected(answer, ballots));
    }

    /// Whether a collection began too long ago to drop slots or retire rows here. A peer may have copied the slots or rows since, and would
    /// keep them permanently.
    ///
    /// - The shard's *epoch* is a clock value that changes when a replica recovers lost slots. If the epoch is newer than the collection, a
    ///   peer that lost its data may have copied the slots. The leader would still count the response that the peer gave before the loss.
    /// - If the `retired` watermark has reached the collection's start time, a peer may have copied the rows with that
    ///   watermark. The peer takes it as proof that no collection up to that time will change the rows.
    fn is_overtaken(&self, request: &Collect) -> bool {
        let epoch = self.epoch_of(request.shard).unwrap_or_default();
        request.moment.0 < epoch.n || request.moment <= self.retired_in(request.shard)
    }

    /// Whether the collection excludes exactly the replicas that this replica knows an operator has excluded, by evicting their region or
    /// by force-removing them.
    fn excludes_same_replicas(&self, request: &Collect) -> bool {
        request.without == self.outdated_in(request.shard)
    }

    /// Whether this replica has applied every entry that any replica had logged in the agree phase.
    fn has_all(&self, request: &Collect) -> bool {
        let held = self.shards.get(&request.shard);
        let has = |held: &Shard| {
            request
                .logged
                .iter()
                .all(|(origin, seq)| held.has(*origin, *seq))
        };
        held.is_some_and(has) || self.rules.broken(Mutant::RetiredTooEarly)
    }

    /// The result of comparing each tombstone with the local row, and the ballot that the row's slot has promised. `None` if
    /// a record is damaged.
    fn inspect_all(
        &mut self,
        step: &mut Step<'_>,
        request: &Collect,
    ) -> Option<Vec<(Finding, Ballot)>> {
        let busy: BTreeSet<&Row> = self.strong.rows().collect();
        let is_used =
            |row: &Row| busy.contains(row) || self.has_forwarded_since(row, request.moment);
        let found = request
            .rows
            .iter()
            .map(|tombstone| match is_used(&tombstone.row) {
                true => Ok((Finding::Other, Ballot::ZERO)),
                false => self.inspect(step, request, tombstone),
            });
        match found.collect::<Result<Vec<_>, Damaged>>() {
            Ok(found) => Some(found),
            Err(damage) => {
                self.handle_damage(step, damage);
                None
            }
        }
    }

    fn inspect(
        &self,
        step: &Step<'_>,
        request: &Collect,
        tombstone: &Tombstone,
    ) -> Result<(Finding, Ballot), Damaged> {
        let record = self.record(step, &tombstone.row)?;
        let slot = self.load_slot(step, &tombstone.row)?;
        let moment = self.clock.moment(step.now);
        let has_state = tombstone.state != NO_STATE;
        // A read-only replica may have missed the phase in which the voters retired a tombstone. The voters repeat that phase only after
        // they have collected the row's empty slot, so the tombstone must not block the slot's collection.
        let ignores_tombstone = !self.serves(request.shard);
        let other = |it: &Record| match has_state {
            true => it.state.is_found(moment) || it.state.digest() != tombstone.state,
            false => !it.retired && (it.state.is_found(moment) || !ignores_tombstone),
        };
        // `unlogged` means that the slot has accepted a value whose log entry this replica has not applied. That entry may be in flight, or
        // may have been lost together with the row. The leader then proposes the row again.
        let chosen = record.as_ref().map_or(Ballot::ZERO, |it| it.chosen);
        let unlogged =
            slot.value.as_ref().is_some_and(|it| it.state.is_some()) && chosen < slot.accepted;
        // Dropping the slot would discard the recorded outcomes of requests, so keep a slot that has recent ones.
        let mut remembered = step.now.oldest_kept(self.retention.deleted);
        if tombstone.row.is_internal() {
            remembered = remembered.min(self.request_time_bound(request));
        }
        let young = slot
            .value
            .as_ref()
            .is_some_and(|value| value.watermark(slot.promised).issued >= remembered);
        // A proposer whose ballot was promised after the agree phase may still propose the deleted value, so such a row must
        // not be retired.
        let late = request.step > CollectStep::Agree && slot.promised > request.promised;
        let is_absent = record.as_ref().is_none_or(|it| it.retired) && slot.value.is_none();
        // An empty slot leaves no retired row. A voter without that slot may never have had it, and must accept it to raise its watermark.
        let gone = is_absent && !young && has_state;
        let missing = record
            .as_ref()
            .and_then(|it| self.missing_vote(step, &tombstone.row, it));
        let is_read_only = !self.serves(request.shard);
        let finding = if record.as_ref().is_some_and(other) || (!gone && self.is_overtaken(request))
        {
            Finding::Other
        } else if gone || is_read_only || missing == Some(tombstone.accepted) {
            // The row is already retired, or this replica is read-only or has never voted on the row. In each case, this replica cannot
            // have reported the deleted value to a proposer since the agree phase.
            Finding::Same
        } else if late || young {
            Finding::Other
        } else if slot.accepted < tombstone.accepted && slot.promised <= tombstone.accepted {
            Finding::Behind
        } else if self.has_locks(&slot) {
            Finding::Other
        } else if unlogged
            || slot.accepted != tombstone.accepted
            || !holds_deletion(&slot, record.as_ref())
        {
            Finding::Ahead
        } else {
            Finding::Same
        };
        Ok((finding, slot.promised))
    }

    /// Whether a slot has intents. Their transaction may be committed, and only the slot records that.
    fn has_locks(&self, slot: &Slot) -> bool {
        slot.value.as_ref().is_some_and(|it| it.has_intents())
    }

    /// Drops a read-only replica's slots for these rows, before any voter drops its slots. The read-only replica's slots may hold values
    /// from before the deletion. If they remained, a node that recovers its slots after a data loss would find only those old values.
    fn drop_former_votes(&mut self, step: &mut Step<'_>, request: &Collect) {
        let Some(mut watermarks) = self.shards.get(&request.shard).map(|held| held.watermarks)
        else {
            return;
        };
        for Tombstone { row, .. } in &request.rows {
            if let Ok(slot @ Slot { value: Some(_), .. }) = self.load_slot(step, row) {
                watermarks.slots.raise(&self.drop_slot(step, row, slot));
            }
        }
        self.keep_watermarks(step, request.shard, watermarks);
    }

    /// Deletes a row's slot, and returns the watermark that must replace it.
    fn drop_slot(&mut self, step: &mut Step<'_>, row: &Row, slot: Slot) -> Watermark {
        self.delete_request_ids(step, row);
        for part in [layout::PROMISED, layout::ACCEPTED] {
            let key = layout::slot(row, part);
            if step.get(Family::Slot, &key).is_ok_and(|it| it.is_some()) {
                step.delete(Family::Slot, key);
            }
        }
        self.strong.note_chosen(row, slot.accepted);
        slot.value.unwrap_or_default().watermark(slot.promised)
    }

    /// Replaces the slots of these rows with a watermark, and marks the rows as retired, so that any incoming write wins over them.
    fn retire(&mut self, step: &mut Step<'_>, request: &Collect) {
        let Some(mut watermarks) = self.shards.get(&request.shard).map(|held| held.watermarks)
        else {
            return;
        };
        watermarks.retired = watermarks.retired.max(request.moment);
        let watermark = &mut watermarks.slots;
        watermark.ballot = watermark.ballot.max(request.promised);
        for Tombstone { row, state, .. } in &request.rows {
            let (Ok(slot), Ok(record)) = (self.load_slot(step, row), self.record(step, row)) else {
                continue;
            };
            watermarks.slots.raise(&self.drop_slot(step, row, slot));
            let Some(mut record) = record else {
                continue;
            };
            let version = record.state.strong_version();
            watermarks.slots.strong_version = watermarks.slots.strong_version.max(version);
            // In a collection of empty slots, the replicas have not agreed on a tombstone.
            if !record.retired && *state != NO_STATE {
                record.retired = true;
                let replaced = self.replaced_row(row, Some(&record));
                self.store_row(step, row, replaced, Some(&record));
            }
        }
        if self.rules.broken(Mutant::NoFloor) {
            watermarks.slots = Watermark::default();
        }
        self.keep_watermarks(step, request.shard, watermarks);
    }

    /// Removes retired rows. Also truncates the log entries that all replicas had applied, so that they cannot be replayed without the
    /// deletion.
    fn forget(&mut self, step: &mut Step<'_>, request: &Collect) {
        let any = self.rules.broken(Mutant::ForgottenWhenAgreed);
        for Tombstone { row, state, .. } in &request.rows {
            let Ok(Some(record)) = self.record(step, row) else {
                continue;
            };
            let is_used = self.strong.rows().any(|it| it == row);
            if (record.retired || any) && record.state.digest() == *state && !is_used {
                let mut replaced = self.replaced_row(row, Some(&record));
                if self.rules.broken(Mutant::CollectedRowKeepsEntry) {
                    replaced.indexed = Default::default();
                }
                self.store_row(step, row, replaced, None);
                step.note(Note::DeletionForgotten);
            }
        }
        let Some(held) = self.shards.get(&request.shard) else {
            return;
        };
        let mut watermarks = held.watermarks;
        watermarks.gone = watermarks.gone.max(request.moment);
        let dropped = request.logged.iter().filter_map(|(origin, seq)| {
            let log = held.logs.get(origin)?;
            let upto = (*seq).min(log.applied);
            (upto > log.dropped).then_some((*origin, upto))
        });
        for (origin, upto) in dropped.collect::<Vec<_>>() {
            self.drop_entries(step, request.shard, origin, upto);
        }
        self.keep_watermarks(step, request.shard, watermarks);
    }

    /// The time up to which this replica has retired the deleted rows of a shard.
    pub(crate) fn retired_in(&self, shard: ShardId) -> Hlc {
        let held = self.shards.get(&shard);
        held.map_or(Hlc::ZERO, |held| held.watermarks.retired)
    }

    /// The watermark that replaces the dropped slots of a shard.
    pub(crate) fn watermark_of(&self, shard: ShardId) -> Watermark {
        let held = self.shards.get(&shard);
        held.map_or_else(Watermark::default, |held| held.watermarks.slots)
    }
}

/// Whether a slot is empty or holds only the deletion that the row already has.
fn holds_deletion(slot: &Slot, record: Option<&Record>) -> bool {
    let Some(value) = &slot.value else {
        return true;
    };
    match (&value.state, record) {
        (None, None) => true,
        (None, Some(record)) => record.retired,
        (Some(state), Some(record)) => state.digest() == record.state.digest(),
        (Some(_), None) => false,
    }
}
