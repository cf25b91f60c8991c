//! Copies a shard's *change history*, the old log entries that are retained for change streams, to a new replica during rebalancing.
//!
//! A copy of the rows does not include the log entries that produced them, so the new replica's history would begin at the time of the
//! copy. After the rows, the new replica therefore requests the older entries from the old replicas, nearest first. Replicas can have
//! histories of different lengths, so it continues with the next replica until its own history is as long as its settings allow.
//!
//! The node copies the rows of all shards before any history, so that the rows get the whole rate limit, and the store receives rows and
//! old entries in separate batches. No copy of rows waits for a history, so this order cannot deadlock.
//!
//! A rebalancing has three *stages*, and a node does not complete a stage while history is missing. The history is therefore in place
//! before the node serves readers, and before the old replicas delete the shard. `logs/history/backfill.rs` reads and stores the entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::configuration::{Placement, Stage};
use crate::key::{NodeId, ShardId};
use crate::limits::TRANSFER_AGAIN_MS;
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::step::Turn;
use crate::unstable::{History, HistoryPage, HistoryRequest, HistoryRun, Message};

/// The progress of the history copies in the current rebalancing. After a restart, the node queries the old replicas again, but
/// requests only the entries that are still missing.
#[derive(Debug, Default)]
pub(crate) struct HistoryCopies {
    finished: BTreeSet<ShardId>,
    /// The replicas that have no older entries of a shard.
    exhausted: BTreeMap<ShardId, BTreeSet<NodeId>>,
    requests: BTreeMap<ShardId, OpenRequest>,
}

#[derive(Debug)]
struct OpenRequest {
    peer: NodeId,
    round: u64,
    retry_at: Duration,
}

impl HistoryCopies {
    /// Discards the progress for a shard whose history was deleted or replaced.
    pub(crate) fn reset(&mut self, shard: ShardId) {
        self.finished.remove(&shard);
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
        self.is_arriving(shard) && !self.membership.moving.history.finished.contains(&shard)
    }

    fn lacks_history(&self, shard: ShardId) -> bool {
        self.keeps_history()
            && self.writes_format_3()
            && self.may_extend_history(shard)
            && !self.rules.broken(Mutant::HistoryNotMoved)
    }

    /// The shards for which this node has fetched everything that the current stage requires, except for the history.
    pub(crate) fn shards_awaiting_history(&self) -> impl Iterator<Item = ShardId> + '_ {
        // The node's status calls this, so a shard that is not moving must be cheap to skip.
        let shards = self.shards.iter();
        let shards = shards.filter_map(|(id, held)| held.placement.stage().map(|_| *id));
        let fetches = &self.membership.transfers.fetches;
        shards.filter(move |it| self.lacks_history(*it) && !fetches.lacks(*it))
    }

    /// Repeats overdue requests and starts on further shards, once this node has the rows of all shards.
    pub(crate) fn advance_history_copies(&mut self, turn: &mut Turn<'_>) {
        if self.awaits_rows() && !self.rules.broken(Mutant::HistoryCopiedBeforeRows) {
            return;
        }
        let (now, requests) = (turn.now.monotonic, &self.membership.moving.history.requests);
        let overdue = requests.iter().filter(|it| now >= it.1.retry_at);
        let waiting = self
            .shards_awaiting_history()
            .filter(|it| !requests.contains_key(it));
        let waiting = self.select_transfers(requests.keys(), waiting);
        let due: Vec<ShardId> = overdue.map(|it| *it.0).chain(waiting).collect();
        for shard in due {
            self.request_history(turn, shard);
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
        if let Some(first) = self.first_to_copy(shard).filter(is_source) {
            return vec![first];
        }
        let holders = held.holders().nodes();
        let old = holders.filter(|it| !is_new_replica(&held.placement, *it));
        old.filter(is_source).collect()
    }

    /// Requests the next page. If no source is available or the rate limit applies, the timer tries again.
    fn request_history(&mut self, turn: &mut Turn<'_>, shard: ShardId) {
        let now = turn.now.monotonic;
        let previous = self.membership.moving.history.requests.remove(&shard);
        let sources = self.history_sources(shard);
        if sources.is_empty() {
            return self.membership.moving.history.finish(shard);
        }
        let rank = |node: NodeId| {
            let peer = self.peers.get(&node).filter(|it| it.is_voting(now))?;
            Some((peer.round_trip(), node))
        };
        let nearest = sources.into_iter().filter_map(rank).min();
        let is_throttled = self.membership.transfers.exceeds_rate(now);
        let Some((_, peer)) = nearest.filter(|_| !is_throttled) else {
            return;
        };
        // Keep the request ID (`round`) when repeating a request to the same peer. On a slow link, the reply to the previous request may
        // still arrive.
        let round = match previous.filter(|it| it.peer == peer) {
            Some(previous) => previous.round,
            None => self.fresh_round(),
        };
        let request = HistoryRequest {
            round,
            since: self.history_cutoff(turn.now, shard),
            logs: self.missing_history(turn.now, shard),
        };
        let open = OpenRequest {
            peer,
            round,
            retry_at: now + Duration::from_millis(TRANSFER_AGAIN_MS),
        };
        self.membership.moving.history.requests.insert(shard, open);
        self.send(
            turn,
            peer,
            Message::History(History::Request(shard, request)),
        );
    }

    pub(crate) fn on_history_page(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        shard: ShardId,
        page: HistoryPage,
    ) {
        let copies = &mut self.membership.moving.history;
        let open = copies.requests.get(&shard).map(|it| (it.peer, it.round));
        if open != Some((from, page.round)) {
            return;
        }
        copies.requests.remove(&shard);
        if page.runs.is_empty() {
            copies.exhausted.entry(shard).or_default().insert(from);
        }
        let under_way = self.moves().under_way.as_ref();
        let limited = under_way.filter(|it| it.stage == Stage::Learning);
        if let Some(rate) = limited.map(|it| it.max_rate) {
            let bytes = page.runs.iter().map(HistoryRun::bytes).sum();
            self.membership.note_copied(turn.now.monotonic, bytes, rate);
        }
        let (cluster, of_shard) = page.horizons;
        self.inherit_horizons(turn, shard, cluster, of_shard);
        self.extend_history(turn, shard, page.runs);
        match self.missing_history(turn.now, shard).is_empty() {
            true => self.membership.moving.history.finish(shard),
            false => self.request_history(turn, shard),
        }
    }
}

/// The old replica's side.
impl Replica {
    /// Replies with a page, unless this node's own history may be incomplete for now. The requester then repeats the request.
    pub(crate) fn on_history_request(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        shard: ShardId,
        request: &HistoryRequest,
    ) {
        let held = self.shards.get(&shard);
        let may_reply = held.is_some_and(|it| it.holders().contains(from))
            && self.votes()
            && !self.lacks_history(shard);
        if !may_reply {
            return;
        }
        let page = HistoryPage {
            round: request.round,
            horizons: self.horizons_of(shard),
            runs: self.read_history(turn, shard, request),
        };
        self.send(turn, from, Message::History(History::Page(shard, page)));
    }
}
