//! Copies a shard's *change history*, the old log entries that are retained for change streams, to a new replica during rebalancing.
//!
//! A copy of the rows does not include the log entries that produced them, so the new replica's history would begin at the time of the
//! copy. After the rows, the new replica therefore requests the older entries from the old replicas, nearest first. Replicas can have
//! histories of different lengths, so it continues with the next replica until its own history is as long as its settings allow.
//!
//! The node copies the rows of all shards before any history, so that the rows get the whole rate limit, and the store receives rows and
//! old entries in separate batches. No copy of rows waits for a history, so this order cannot deadlock.
//!
//! A rebalancing has the *stages* `learning`, `joint` and `moved`. The entries are copied in `moved`, when the new replica already votes and
//! serves clients. Before that, it requests only the *horizons*, which reveal logs that have disappeared (`logs/history/horizon.rs`).
//!
//! A node that has lost data copies its history in the same way, whether or not a rebalancing is in progress (`lost_history.rs`).
//!
//! # Invariants
//!
//! - A new replica has a shard's horizons before it serves readers.
//! - A new replica does not complete `moved` while history is missing, so the old replicas keep the shard until then.
//! - While history is missing, a cursor that needs it is rejected only temporarily ([`Resolved::awaits_history`](crate::replica::Resolved)).
//!
//! `logs/history/backfill.rs` reads and stores the entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::configuration::{Placement, Stage};
use crate::key::{NodeId, ShardId};
use crate::limits::{COPY_BYTES_PER_SECOND, HISTORY_PAGE_FACTOR, TRANSFER_AGAIN_MS};
use crate::message::{History, HistoryPage, HistoryRequest, HistoryRun, Message};
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::step::Step;

/// The progress of the history copies. After a restart, the node queries the old replicas again, but
/// requests only the entries that are still missing.
#[derive(Debug, Default)]
pub(crate) struct HistoryCopies {
    finished: BTreeSet<ShardId>,
    /// The unfinished shards whose horizons have arrived.
    with_horizons: BTreeSet<ShardId>,
    /// The replicas that have no older entries of a shard.
    exhausted: BTreeMap<ShardId, BTreeSet<NodeId>>,
    requests: BTreeMap<ShardId, OpenRequest>,
}

#[derive(Debug)]
struct OpenRequest {
    peer: NodeId,
    round: u64,
    /// Whether the request is for entries, or only for the horizons.
    wants_entries: bool,
    sent_at: Duration,
}

impl HistoryCopies {
    /// Discards the progress for a shard whose history was deleted or replaced.
    pub(crate) fn reset(&mut self, shard: ShardId) {
        self.finished.remove(&shard);
        self.with_horizons.remove(&shard);
        self.exhausted.remove(&shard);
        self.requests.remove(&shard);
    }

    fn finish(&mut self, shard: ShardId) {
        self.reset(shard);
        self.finished.insert(shard);
    }
}

/// Whether the current rebalancing makes a node a replica of the shard.
fn is_new_replica(placement: &Placement, node: NodeId) -> bool {
    placement.stage().is_some()
        && placement
            .sets_near(node)
            .is_some_and(|sets| sets.old.as_ref().is_none_or(|old| !old.has(node)))
}

/// The new replica's side.
impl Replica {
    /// Whether the current rebalancing brings a shard to this node. Unlike [`Replica::is_learner`], this is true in all three stages.
    pub(crate) fn is_arriving(&self, shard: ShardId) -> bool {
        let held = self.shards.get(&shard);
        held.is_some_and(|it| is_new_replica(&it.placement, self.me.node))
    }

    /// Whether this node may still receive entries that precede its history of a shard.
    pub(crate) fn may_extend_history(&self, shard: ShardId) -> bool {
        self.has_unfinished_copy(shard) || self.membership.lost_histories.contains(shard)
    }

    fn has_unfinished_copy(&self, shard: ShardId) -> bool {
        self.is_arriving(shard) && !self.membership.moving.history.finished.contains(&shard)
    }

    /// Whether the current rebalancing has yet to bring some of a shard's history to this node.
    pub(crate) fn lacks_history(&self, shard: ShardId) -> bool {
        self.keeps_history()
            && self.has_unfinished_copy(shard)
            && !self.rules.broken(Mutant::HistoryNotMoved)
    }

    fn lacks_horizons(&self, shard: ShardId) -> bool {
        let copies = &self.membership.moving.history;
        self.lacks_history(shard) && !copies.with_horizons.contains(&shard)
    }

    /// Whether the current stage copies the entries of the history, and not only its horizons.
    fn stage_copies_entries(&self) -> bool {
        self.stage() == Some(Stage::Moved)
    }

    /// Whether this node lacks a part of a shard's history that the current stage requires.
    fn stage_needs_history(&self, shard: ShardId) -> bool {
        if self.stage_copies_entries() && !self.rules.broken(Mutant::MoveEndsWithoutHistory) {
            return self.lacks_history(shard);
        }
        self.lacks_horizons(shard) && !self.rules.broken(Mutant::ServedWithoutHorizons)
    }

    /// The shards for which this node has fetched everything that the current stage requires, except for its part of the history.
    pub(crate) fn shards_awaiting_history(&self) -> impl Iterator<Item = ShardId> + '_ {
        // The node's status calls this, so a shard that is not moving must be cheap to skip.
        let shards = self.shards.iter();
        let shards = shards.filter_map(|(id, held)| held.placement.stage().map(|_| *id));
        let fetches = &self.membership.transfers.fetches;
        shards.filter(move |it| self.stage_needs_history(*it) && !fetches.lacks(*it))
    }

    /// Repeats overdue requests and starts on further shards, once this node has the rows of all shards.
    pub(crate) fn advance_history_copies(&mut self, step: &mut Step<'_>) {
        self.finish_expired_histories(step);
        if self.awaits_rows() {
            return;
        }
        let (now, requests) = (step.now.monotonic, &self.membership.moving.history.requests);
        let overdue = requests.iter().filter(|(_, it)| {
            let queued = self.bulk_extension(it.peer, it.sent_at);
            now >= it.sent_at + Duration::from_millis(TRANSFER_AGAIN_MS) + queued
        });
        let waiting = self
            .shards_awaiting_history()
            .filter(|it| !requests.contains_key(it));
        let most_with_entries = self
            .batches
            .transferred_shards
            .div_ceil(HISTORY_PAGE_FACTOR);
        let most = match self.stage_copies_entries() {
            true => most_with_entries,
            false => self.batches.transferred_shards,
        };
        let waiting = self.select_transfers(most, requests.keys(), waiting);
        let room = most_with_entries.saturating_sub(requests.len() + waiting.len());
        // A shard whose sources are down must not keep the other shards waiting.
        let can_advance = |shard: &ShardId| {
            let sources = self.history_sources(*shard);
            sources.is_empty() || self.nearest_source(now, sources).is_some()
        };
        let lost = self.membership.lost_histories.shards();
        let lost = lost
            .filter(|it| !requests.contains_key(it) && can_advance(it))
            .take(room);
        let due: Vec<ShardId> = overdue.map(|it| *it.0).chain(waiting).chain(lost).collect();
        for shard in due {
            self.request_history(step, shard);
        }
    }

    /// Finishes the shards whose missing entries have expired. The store may not delete any entries of an unfinished shard, so a stalled
    /// rebalancing would otherwise fill the disk.
    fn finish_expired_histories(&mut self, step: &Step<'_>) {
        let unfinished = self.membership.moving.history.with_horizons.iter().copied();
        let expired = unfinished.filter(|it| self.missing_history(step.now, *it).is_empty());
        for shard in expired.collect::<Vec<_>>() {
            self.membership.moving.history.finish(shard);
        }
    }

    /// The replicas that may still have older entries of a shard.
    fn history_sources(&self, shard: ShardId) -> Vec<NodeId> {
        let Some(held) = self.shards.get(&shard) else {
            return Vec::new();
        };
        let exhausted = self.membership.moving.history.exhausted.get(&shard);
        let is_source = |node: &NodeId| {
            self.peers.contains_key(node)
                && !self.moves().does_without(*node)
                && !self.is_outdated(*node)
                && exhausted.is_none_or(|it| !it.contains(node))
        };
        // In a region that is new to the shard, one replica copies the history from another region, as it does the rows. The region's other
        // replicas copy from that replica.
        if let Some(first) = self.first_in_region(shard).filter(is_source) {
            return vec![first];
        }
        let holders = held.holders().nodes();
        let old = holders.filter(|it| !is_new_replica(&held.placement, *it));
        old.filter(is_source).collect()
    }

    fn nearest_source(&self, now: Duration, sources: Vec<NodeId>) -> Option<NodeId> {
        let rank = |node: NodeId| {
            let peer = self.peers.get(&node).filter(|it| it.is_voting(now))?;
            Some((peer.round_trip(), node))
        };
        sources.into_iter().filter_map(rank).min().map(|it| it.1)
    }

    fn finish_history_copy(&mut self, step: &mut Step<'_>, shard: ShardId) {
        self.end_history_recovery(step, shard);
        self.membership.moving.history.finish(shard);
    }

    /// Requests the next page. If no source is available or the rate limit applies, the timer tries again.
    fn request_history(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let now = step.now.monotonic;
        let previous = self.membership.moving.history.requests.remove(&shard);
        let sources = self.history_sources(shard);
        if sources.is_empty() {
            return self.finish_history_copy(step, shard);
        }
        let nearest = self.nearest_source(now, sources);
        let wants_entries =
            self.stage_copies_entries() || self.membership.lost_histories.contains(shard);
        let is_throttled = wants_entries && self.membership.transfers.exceeds_rate(now);
        let Some(peer) = nearest.filter(|_| !is_throttled) else {
            return;
        };
        // Keep the request ID (`round`) when repeating a request to the same peer. On a slow link, the reply to the previous request may
        // still arrive. A late reply with only the horizons must not count, because it would look like the end of the peer's history.
        let round = match previous.filter(|it| it.peer == peer && it.wants_entries == wants_entries)
        {
            Some(previous) => previous.round,
            None => self.fresh_round(),
        };
        let request = HistoryRequest {
            round,
            since: self.history_cutoff(step.now, shard),
            logs: match wants_entries {
                true => self.missing_history(step.now, shard),
                false => Vec::new(),
            },
        };
        let open = OpenRequest {
            peer,
            round,
            wants_entries,
            sent_at: now,
        };
        self.membership.moving.history.requests.insert(shard, open);
        self.send(
            step,
            peer,
            Message::History(History::Request(shard, request)),
        );
    }

    pub(crate) fn on_history_page(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        page: HistoryPage,
    ) {
        let copies = &mut self.membership.moving.history;
        let open = copies.requests.get(&shard);
        let open = open.filter(|it| it.peer == from && it.round == page.round);
        let Some(wants_entries) = open.map(|it| it.wants_entries) else {
            return;
        };
        copies.requests.remove(&shard);
        copies.with_horizons.insert(shard);
        if wants_entries && page.runs.is_empty() {
            copies.exhausted.entry(shard).or_default().insert(from);
        }
        let under_way = self.moves().under_way.as_ref();
        let rate = under_way.map_or(COPY_BYTES_PER_SECOND, |it| it.max_rate);
        let bytes: usize = page.runs.iter().map(HistoryRun::bytes).sum();
        let now = step.now.monotonic;
        match self.is_arriving(shard) {
            true => self.membership.note_copied(now, bytes, rate),
            false => self
                .membership
                .transfers
                .count_against_rate(now, bytes, rate),
        }
        let (cluster, of_shard) = page.horizons;
        self.inherit_horizons(step, shard, cluster, of_shard);
        self.extend_history(step, shard, page.runs);
        if self.missing_history(step.now, shard).is_empty() {
            self.finish_history_copy(step, shard);
        } else if wants_entries {
            self.request_history(step, shard);
        }
    }
}

/// The old replica's side.
impl Replica {
    /// Replies with a page, unless this node is still copying the requested part of the history. The requester then repeats the request.
    pub(crate) fn on_history_request(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        request: &HistoryRequest,
    ) {
        let is_incomplete = match request.logs.is_empty() {
            true => self.lacks_horizons(shard),
            false => self.lacks_history(shard),
        };
        let held = self.shards.get(&shard);
        let may_reply =
            held.is_some_and(|it| it.holders().contains(from)) && self.votes() && !is_incomplete;
        if !may_reply {
            return;
        }
        let page = HistoryPage {
            round: request.round,
            horizons: self.horizons_of(shard),
            runs: self.read_history(step, shard, request),
        };
        self.send(step, from, Message::History(History::Page(shard, page)));
    }
}
