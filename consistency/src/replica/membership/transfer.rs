//! Shard transfer: copies a shard from its other holders to a node that is a new replica or has lost its data.
//!
//! A *holder* is a node that stores the shard, and its *votes* are the values that it has accepted for strong operations. The caller lists
//! the holders to copy from in `Fetches`. A *move* (rebalancing) proceeds in *stages*, and `transfer/stage.rs` makes that list for each
//! stage. After a data loss, `rejoin/lost.rs` makes it. For each shard, the node queries one holder at a time, preferring the nearest:
//!
//! 1. The node sends a `Fetch`. The holder responds with a `Page` of its votes, if votes were requested. This repeats
//!    until the last page, which also reports the holder's position in each log.
//! 2. The node pulls entries up to those positions through ordinary anti-entropy. If the holder has truncated those
//!    entries, it sends its rows instead.
//! 3. When the node has applied everything up to those positions, it continues with the next holder.
//!
//! # Invariants
//!
//! - A shard is either waiting for its turn or has one open request, never both.
//! - A page counts only if its *round*, a request ID, matches the open request.
//! - Copying is idempotent. After a restart, the node queries the holders again.
//!
//! # Reading order
//!
//! 1. This file: the requesting side.
//! 2. `transfer/answer.rs`: the holder's side.
//! 3. `transfer/rows.rs`: copying rows when log entries are no longer available.
//! 4. `transfer/votes.rs`: adopting the holder's accepted values.
//! 5. `transfer/stage.rs`: the holders that each stage of a move needs, and the rate limit.
//! 6. `transfer/history.rs`: copying the change history after the rows.
//! 7. `transfer/lost_history.rs`: the shards whose history a node copies after a data loss.

mod answer;
pub(super) mod history;
pub(super) mod lost_history;
mod rows;
pub(super) mod stage;
mod votes;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::configuration::Stage;
use crate::flow::Class;
use crate::key::{NodeId, ShardId};
use crate::limits::{LOST_VOTES_AGAIN_MS, OWN_LOGS_AGAIN_MS, TRANSFER_AGAIN_MS};
use crate::message::{Fetch, Message, Need, Page, Statement, Transfer, Votes};
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::membership::Membership;
use crate::replica::peer::PullPurpose;
use crate::replica::step::Step;
use crate::version::{Origin, Seq};

/// The shards that remain to be fetched.
#[derive(Debug, Default)]
pub(crate) struct Fetches {
    /// Shards that wait for their turn.
    waiting: BTreeMap<ShardId, RemainingSources>,
    /// Shards with an open request to a holder.
    in_flight: BTreeMap<ShardId, PendingFetch>,
}

/// The holders from which a shard still has to be fetched, each with the storage key up to which its votes have been copied.
type RemainingSources = BTreeMap<NodeId, Bytes>;

/// An open request to a holder.
#[derive(Debug)]
struct PendingFetch {
    left: RemainingSources,
    peer: NodeId,
    round: u64,
    votes: Votes,
    sent_at: Duration,
    again_at: Duration,
    /// From the holder's last page: its log positions, and the time up to which it has collected tombstones (its `retired` watermark, see
    /// `maintenance/tombstones.rs`).
    holds: Option<HeldPositions>,
    /// The positions from the holder's previous response. This node needs to reach only these positions, unless the holder now reports
    /// lower ones. Otherwise an initial copy that is slower than client writes would never finish.
    held_before: Option<HeldPositions>,
    /// From the holder's last page: for each unreachable node that the move continues without, the time up to which the holder has all of
    /// that node's writes. This node may rely on those times once it has the corresponding entries.
    statements: Vec<Statement>,
}

type HeldPositions = (Vec<(Origin, Seq)>, Hlc);

/// The minimum of a holder's current and previous positions.
fn least_of((logs, retired): HeldPositions, before: Option<&HeldPositions>) -> HeldPositions {
    let Some((earlier, retired_before)) = before else {
        return (logs, retired);
    };
    let earlier: BTreeMap<Origin, Seq> = earlier.iter().copied().collect();
    let both = |(origin, seq): (Origin, Seq)| Some((origin, seq.min(*earlier.get(&origin)?)));
    (
        logs.into_iter().filter_map(both).collect(),
        retired.min(*retired_before),
    )
}

impl Fetches {
    /// Replaces a shard's list of holders to copy from, and discards the progress made with each holder.
    pub(super) fn want(&mut self, shard: ShardId, holders: impl IntoIterator<Item = NodeId>) {
        self.in_flight.remove(&shard);
        let left = holders.into_iter().map(|it| (it, Bytes::new()));
        self.wait(shard, left.collect());
    }

    fn wait(&mut self, shard: ShardId, left: RemainingSources) {
        debug_assert!(
            left.is_empty() || !self.in_flight.contains_key(&shard),
            "a shard with an open request does not also wait"
        );
        match left.is_empty() {
            true => self.waiting.remove(&shard),
            false => self.waiting.insert(shard, left),
        };
    }

    /// Removes some holders from the list of a waiting shard.
    fn spare(&mut self, shard: ShardId, is_spared: impl Fn(NodeId) -> bool) {
        let mut left = self.waiting.remove(&shard).unwrap_or_default();
        left.retain(|node, _| !is_spared(*node));
        self.wait(shard, left);
    }

    /// The number of incomplete shards.
    fn len(&self) -> usize {
        self.waiting.len() + self.in_flight.len()
    }

    /// Whether a shard still has to be fetched from any holder.
    fn lacks(&self, shard: ShardId) -> bool {
        self.waiting.contains_key(&shard) || self.in_flight.contains_key(&shard)
    }

    /// Whether a shard still has to be fetched from this holder.
    pub(super) fn awaits(&self, shard: ShardId, holder: NodeId) -> bool {
        let pending = self.in_flight.get(&shard).map(|it| &it.left);
        let left = pending.or_else(|| self.waiting.get(&shard));
        left.is_some_and(|it| it.contains_key(&holder))
    }

    /// Whether a holder has yet to answer the request with this round.
    fn is_open(&self, shard: ShardId, holder: NodeId, round: u64) -> bool {
        self.in_flight.get(&shard).is_some_and(|it| {
            it.peer == holder
                && it.round == round
                && it.holds.is_none()
                && it.left.contains_key(&holder)
        })
    }
}

impl Membership {
    /// The shards that this node is fetching. While the node recovers from a data loss, it fetches shards only for that recovery.
    /// Otherwise, it fetches the shards that the move's current stage needs.
    fn fetches(&self) -> &Fetches {
        let loss = self.loss.as_ref();
        loss.map_or(&self.transfers.fetches, |it| &it.fetches)
    }

    fn fetches_mut(&mut self) -> &mut Fetches {
        let loss = self.loss.as_mut();
        loss.map_or(&mut self.transfers.fetches, |it| &mut it.fetches)
    }
}

/// Sending requests.
impl Replica {
    /// Advances the open requests and starts new ones, up to the concurrency limit.
    pub(crate) fn advance_transfers(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let in_flight = self.membership.fetches().in_flight.iter();
        let in_flight: Vec<_> = in_flight
            .map(|(shard, it)| {
                let now = now - self.bulk_extension(it.peer, it.sent_at);
                (*shard, now >= it.again_at || self.seems_dropped(now, it))
            })
            .collect();
        for (shard, is_overdue) in in_flight {
            if is_overdue && !self.has_reached_holder(shard) {
                self.repeat_fetch(step, shard);
            } else {
                self.catch_up_with_holder(step, shard);
            }
        }
        self.begin_transfers(step);
    }

    /// The time that a busy link adds to the timeout of a request for bulk data, which was sent at `since`.
    pub(crate) fn bulk_extension(&self, holder: NodeId, since: Duration) -> Duration {
        let peer = self.peers.get(&holder);
        peer.map_or(Duration::ZERO, |it| it.extension(since, Class::Bulk))
    }

    /// Whether a request has had no response, although the holder has echoed a later heartbeat or has reconnected. The holder still gets
    /// the usual time to read the page from its disk.
    fn seems_dropped(&self, now: Duration, pending: &PendingFetch) -> bool {
        let holder = self.peers.get(&pending.peer);
        pending.holds.is_none()
            && now >= pending.sent_at + Duration::from_millis(TRANSFER_AGAIN_MS)
            && holder.is_some_and(|it| it.answered_at > Some(pending.sent_at))
            && !self.rules.broken(Mutant::DroppedFetchRepeatedLate)
    }

    /// Repeats an overdue request. The holder may be down, or it may have listed uncommitted entries that were removed since and will never
    /// arrive. A late response to the same request still counts.
    fn repeat_fetch(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let is_first_copy = self.is_copying(shard) || self.is_hidden(shard);
        let Some(mut pending) = self.membership.fetches_mut().in_flight.remove(&shard) else {
            return;
        };
        let next = self.next_holder(step.now.monotonic, shard, &pending.left);
        if pending.holds.is_some() && is_first_copy {
            (pending.held_before, pending.round) = (pending.holds.take(), self.fresh_round());
        } else if pending.holds.is_some() || next != Some(pending.peer) {
            return self.membership.fetches_mut().wait(shard, pending.left);
        }
        self.fetch(step, shard, pending);
    }

    fn begin_transfers(&mut self, step: &mut Step<'_>) {
        let fetches = self.membership.fetches();
        let answers = |(shard, left): &(&ShardId, &RemainingSources)| {
            self.next_holder(step.now.monotonic, **shard, left)
                .is_some()
        };
        let waiting = fetches.waiting.iter().filter(answers).map(|it| *it.0);
        let most = self.batches.transferred_shards;
        let due = self.select_transfers(most, fetches.in_flight.keys(), waiting);
        for shard in due {
            self.fetch_from_next_holder(step, shard);
        }
    }

    /// The nearest of these holders that is responsive. A holder that has all rows is preferred to one that may lack some.
    fn next_holder(
        &self,
        now: Duration,
        shard: ShardId,
        left: &RemainingSources,
    ) -> Option<NodeId> {
        let placement = &self.shards.get(&shard)?.placement;
        let rank = |node: &NodeId| {
            let peer = self.peers.get(node)?;
            let (answers, may_lack) = match self.is_hidden(shard) {
                true => (peer.reachable(now), !self.has_all_rows(*node)),
                false => (peer.is_voting(now), placement.is_learner(*node)),
            };
            answers.then_some((may_lack, peer.round_trip(), *node))
        };
        let first = self.first_to_copy(shard);
        let first = first.filter(|it| left.contains_key(it) && !self.is_lost());
        let candidates = left
            .keys()
            .filter(|it| first.is_none_or(|first| first == **it));
        candidates.filter_map(rank).min().map(|(.., node)| node)
    }

    fn fetch_from_next_holder(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let left = self.membership.fetches().waiting.get(&shard);
        let peer = left.and_then(|it| self.next_holder(step.now.monotonic, shard, it));
        if let Some(peer) = peer
            && let Some(left) = self.membership.fetches_mut().waiting.remove(&shard)
        {
            self.fetch_page(step, shard, left, peer, Votes::Ballots);
        }
    }

    fn shares_registers(&self, shard: ShardId, peer: NodeId) -> bool {
        !self.votes_apart(shard, peer)
    }

    /// Whether the current fetch of a shard includes the votes of this peer.
    fn takes_votes(&self, shard: ShardId, peer: NodeId) -> bool {
        if !self.shares_registers(shard, peer) {
            return false;
        }
        if self.is_lost() {
            return !self.is_hidden(shard) && !self.rules.broken(Mutant::ReadmittedWithoutVotes);
        }
        let held = self.shards.get(&shard);
        held.is_some_and(|it| it.placement.takes_votes(self.me.node))
            && self.stage() == Some(Stage::Joint)
    }

    fn fetch_page(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        left: RemainingSources,
        peer: NodeId,
        votes: Votes,
    ) {
        let pending = PendingFetch {
            left,
            peer,
            round: self.fresh_round(),
            votes: match self.takes_votes(shard, peer) {
                true => votes,
                false => Votes::None,
            },
            sent_at: Duration::ZERO,
            again_at: Duration::ZERO,
            holds: None,
            held_before: None,
            statements: Vec::new(),
        };
        self.fetch(step, shard, pending);
    }

    fn fetch(&mut self, step: &mut Step<'_>, shard: ShardId, mut pending: PendingFetch) {
        let fetch = Fetch {
            shard,
            round: pending.round,
            need: self.need_after_loss(step, shard).unwrap_or(Need::Stage),
            votes: pending.votes,
            after: pending.left.get(&pending.peer).cloned().unwrap_or_default(),
        };
        let patience = match fetch.need {
            Need::Votes(_) => LOST_VOTES_AGAIN_MS,
            Need::Stage | Need::Rows => TRANSFER_AGAIN_MS,
        };
        pending.sent_at = step.now.monotonic;
        pending.again_at = pending.sent_at + Duration::from_millis(patience);
        let to = pending.peer;
        debug_assert!(
            !self.membership.fetches().lacks(shard),
            "a shard has one open request, and does not also wait"
        );
        self.membership
            .fetches_mut()
            .in_flight
            .insert(shard, pending);
        self.send(step, to, Message::Transfer(Transfer::Fetch(fetch)));
    }
}

/// Handling responses.
impl Replica {
    /// Handles a transfer request or response from another holder of a shard.
    pub(crate) fn on_transfer(&mut self, step: &mut Step<'_>, from: NodeId, word: Transfer) {
        match word {
            Transfer::Page(page) => self.on_page(step, from, page),
            Transfer::Fetch(fetch) => {
                if let Some(page) = self.answer_fetch(step, from, &fetch) {
                    self.send(step, from, Message::Transfer(Transfer::Page(page)));
                }
            }
        }
    }

    /// Handles a holder's page. The first request to a holder asks only for the ballots of the votes. If this node lacks the value for one
    /// of those ballots, it requests the page again with the values.
    fn on_page(&mut self, step: &mut Step<'_>, from: NodeId, page: Page) {
        let shard = page.shard;
        if !self.membership.fetches().is_open(shard, from, page.round)
            || !(self.votes() || self.membership.loss.is_some())
            || !self.is_of_epoch_wanted(step, &page)
        {
            return;
        }
        let taken = match self.adopt_votes(step, &page.votes) {
            Ok(taken) => taken,
            Err(damage) => return drop(self.handle_damage(step, damage)),
        };
        if taken.is_some() && page.next.is_none() {
            return self.on_last_page(step, from, page);
        }
        let Some(mut pending) = self.membership.fetches_mut().in_flight.remove(&shard) else {
            return;
        };
        let votes = match (taken, pending.votes) {
            (None, Votes::BareValues | Votes::Values) => Votes::Values,
            (Some(0), _) => Votes::Ballots,
            _ => Votes::BareValues,
        };
        if let Some(next) = page.next.filter(|_| taken.is_some()) {
            pending.left.insert(from, next);
        }
        self.fetch_page(step, shard, pending.left, from, votes);
    }

    fn on_last_page(&mut self, step: &mut Step<'_>, from: NodeId, page: Page) {
        let shard = page.shard;
        let are_votes = match self.is_lost() {
            true => page.remains.is_some(),
            false => self.stage() == Some(Stage::Joint),
        };
        if are_votes && let Some(mut watermarks) = self.shards.get(&shard).map(|it| it.watermarks) {
            watermarks.slots.raise(&page.watermark);
            self.keep_watermarks(step, shard, watermarks);
        }
        self.record_absent_nodes(step, &page.seen);
        let is_whole = page
            .remains
            .is_none_or(|it| self.adopt_remains(step, shard, *it));
        let Some(pending) = self.membership.fetches_mut().in_flight.get_mut(&shard) else {
            return;
        };
        if !is_whole {
            pending.again_at = step.now.monotonic + Duration::from_millis(OWN_LOGS_AGAIN_MS);
            return self.pull(step, from, shard, PullPurpose::Repair);
        }
        let holds = least_of((page.logs, page.retired), pending.held_before.as_ref());
        (pending.holds, pending.statements) = (Some(holds), page.statements);
        if self.catch_up_with_holder(step, shard) {
            self.begin_transfers(step);
        }
    }

    /// Whether this node has applied everything that the holder's last page listed.
    fn has_reached_holder(&self, shard: ShardId) -> bool {
        let pending = self.membership.fetches().in_flight.get(&shard);
        let holds = pending.and_then(|it| it.holds.as_ref());
        let (Some((logs, retired)), Some(held)) = (holds, self.shards.get(&shard)) else {
            return false;
        };
        let may_hold_forgotten = self.is_learner(shard) || self.is_lost();
        logs.iter()
            .all(|(origin, seq)| held.applied(*origin) >= *seq)
            && (*retired <= held.watermarks.retired || !may_hold_forgotten)
    }

    /// Pulls the entries that the holder listed. If they are all applied already, continues with the next holder and returns `true`.
    fn catch_up_with_holder(&mut self, step: &mut Step<'_>, shard: ShardId) -> bool {
        let pending = self.membership.fetches().in_flight.get(&shard);
        let Some(from) = pending.filter(|it| it.holds.is_some()).map(|it| it.peer) else {
            return false;
        };
        if !self.has_reached_holder(shard) {
            self.pull_in_turn(step, from, shard);
            return false;
        }
        let fetches = self.membership.fetches_mut();
        if let Some(mut pending) = fetches.in_flight.remove(&shard) {
            pending.left.remove(&from);
            fetches.wait(shard, pending.left);
            match self.is_lost() {
                true => self.unhide_if_fetched(step, shard),
                false => self.finish_stage_copy(step, shard, from, &pending.statements),
            }
        }
        self.fetch_from_next_holder(step, shard);
        true
    }

    /// Pulls a shard from a peer as soon as the limit on concurrent pulls allows.
    fn pull_in_turn(&mut self, step: &mut Step<'_>, from: NodeId, shard: ShardId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.lags_in(shard, 1, self.batches.caps.lagging_shards);
            self.catch_up(step, from, None);
        }
    }
}
