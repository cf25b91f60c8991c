//! Spends quotas, and moves shares to the node that needs them. A *quota* is a counter that never goes below zero. A node's *share* is the
//! part of a quota that it can spend without contacting other nodes (`value/quota.rs`).
//!
//! A write that fits in the node's own share needs no other node. A larger write waits while the node requests the
//! missing amount from other replicas, nearest first. Each of them transfers the requested amount, plus enough of its
//! remainder to leave both nodes with equal shares, so that the next write does not have to wait. The transfer is an
//! ordinary log entry, and the write resumes when that entry is applied here. This usually takes one round trip between
//! regions.
//!
//! The shares of unreachable nodes are unavailable, because those nodes may be spending them. `spreading.rs` limits how
//! large those shares can be.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::configuration::Stage;
use crate::effect::Note;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::SHARES_AGAIN_MS;
use crate::message::Message;
use crate::port::Damaged;
use crate::record::{Change, Entry};
use crate::request::{Command, Reason, Refusal};
use crate::session::Context;
use crate::topology::ValueType;
use crate::value::{Overflow, Quota, State};
use crate::version::{Ballot, Origin};

use crate::replica::internal_events::InternalEvent;
use crate::replica::pending::JobId;
use crate::replica::replies::overflow;
use crate::replica::step::Step;
use crate::replica::{Replica, Standing};

/// Writes that wait for other nodes' shares.
pub(crate) type ShareWaiters = BTreeMap<JobId, ShareWaiter>;

/// A write that waits for shares from other nodes.
#[derive(Clone, Debug)]
pub(crate) struct ShareWaiter {
    /// The quota, and the amount that the write spends.
    wanted: (Row, u64),
    requested_at: Duration,
}

/// Spending this node's share, and requesting shares from other nodes.
impl Replica {
    /// Whether this node's shares cover everything that a command spends. If they do not, this node requests the rest from other nodes, and
    /// the request `id` waits for them.
    pub(crate) fn has_enough_shares(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        command: &Command,
    ) -> Result<bool, Refusal> {
        let parts = match command {
            Command::Atomic(_, parts) => &parts[..],
            _ => std::slice::from_ref(command),
        };
        for part in parts {
            let Some((row, amount)) = self.taken(part) else {
                continue;
            };
            let quota = self
                .quota(step, row)
                .map_err(|damage| self.handle_damage(step, damage))?;
            if self.own_share(row, &quota) < amount {
                self.request_shares(step, id, row.clone(), amount, &quota)?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The quota that a command spends from, and the amount.
    fn taken<'a>(&self, command: &'a Command) -> Option<(&'a Row, u64)> {
        let Command::Increment(row, amount) = command else {
            return None;
        };
        let takes = *amount < 0 && self.topology.holds(row) == Some(ValueType::Quota);
        takes.then(|| (row, amount.unsigned_abs()))
    }

    pub(super) fn quota(&self, step: &Step<'_>, row: &Row) -> Result<Quota, Damaged> {
        let record = self.record(step, row)?;
        Ok(self.logged_quota(row, record.as_ref().map(|it| &it.state)))
    }

    /// The state of a quota, including this node's uncommitted entries.
    pub(crate) fn logged_quota(&self, row: &Row, applied: Option<&State>) -> Quota {
        let mut state = State::Quota(Quota::default());
        let logged = self.uncommitted_changes(row).map(|change| &change.state);
        for part in applied.into_iter().chain(logged) {
            state.merge(part);
        }
        match state {
            State::Quota(quota) => quota,
            // Unreachable: merging does not change the type of a state.
            _ => Quota::default(),
        }
    }

    /// The amount of a quota that this node may spend without contacting other nodes.
    pub(super) fn own_share(&self, row: &Row, quota: &Quota) -> u64 {
        match self.membership.standing() {
            // This node replaced its store after an operator evicted its region, and has not yet merged the writes that only the old store
            // had. Those writes may have spent the old store's shares, so count only the shares of the current store, which has its own
            // incarnation number.
            Standing::Voting if self.awaits_late_writes() => {
                let present = |origin: &&Origin| origin.incarnation == self.me.incarnation;
                let own = self.logs.origins().iter().filter(present);
                own.map(|origin| quota.share_of(*origin)).sum()
            }
            Standing::Voting => quota.share(|node| self.holder(row, node) == Some(self.me.node)),
            // After a restart, peers have not yet confirmed that this store is complete. Earlier runs may have spent their shares in log
            // entries that the store has lost. Count only the share of the log that this run has started.
            Standing::Asking { .. } => {
                let fresh = self.logs.fresh_origin();
                fresh.map_or(0, |origin| quota.share_of(*origin))
            }
            Standing::Lost => 0,
        }
    }

    /// Extends a change so that it also transfers to this node the shares that it holds on behalf of former replicas (see `holder`).
    /// Recording the transfer keeps every share from becoming negative, even if rebalancing later makes another node the holder.
    pub(crate) fn with_inherited(
        &self,
        mut change: Quota,
        row: &Row,
        quota: &Quota,
        origin: Origin,
    ) -> Result<Quota, Overflow> {
        let is_sure = self.votes() && !self.awaits_late_writes();
        if is_sure {
            let stands_in = |node| self.holder(row, node) == Some(self.me.node);
            change.merge(&quota.inherited(origin, stands_in)?);
        }
        Ok(change)
    }

    /// Whether rebalancing is handing over a row's shard. During that time, no replica holds the shares of former replicas.
    fn is_handed_over(&self, row: &Row) -> bool {
        let held = self.shards.get(&row.shard());
        held.is_some_and(|held| held.placement.stage() > Some(Stage::Learning))
    }

    /// The replica that holds a node's share, which is normally the node itself. The node may not be a replica of the row, because
    /// it has left or because a backup came from another cluster. In that case, one of the replicas holds the share on its behalf.
    pub(super) fn holder(&self, row: &Row, node: NodeId) -> Option<NodeId> {
        let voters = self.shards.get(&row.shard())?.placement.servers();
        if voters.contains(node) {
            return Some(node);
        }
        let place = usize::from(node.0) % voters.nodes().count().max(1);
        voters
            .nodes()
            .nth(place)
            .filter(|_| !self.is_handed_over(row))
    }

    /// Requests the missing amount from other replicas. Fails if their shares together are too small.
    fn request_shares(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        row: Row,
        amount: u64,
        quota: &Quota,
    ) -> Result<(), Refusal> {
        let left = quota.left().map_err(overflow)?.unsigned_abs();
        if left < amount {
            let message = format!(
                "cannot take {amount} from the quota, which has {left} left; nothing was taken. Take less, or add to the \
                 quota first"
            );
            return Err(Refusal::not_applied(Reason::BelowZero, message));
        }
        if self.awaits_late_writes() {
            let message = "this node is still merging the writes that it accepted before its region was evicted, so it \
                does not know its share of the quota; nothing was taken. Try another region";
            return Err(Refusal::not_applied(Reason::SharesUnreachable, message));
        }
        let mut lacking = amount - self.own_share(&row, quota);
        let mut requests = Vec::new();
        for (node, share) in self.nearest_shares(step.now.monotonic, &row, quota) {
            if lacking > 0 {
                requests.push((node, share.min(lacking)));
                lacking -= share.min(lacking);
            }
        }
        if lacking > 0 && self.is_handed_over(&row) {
            // The missing amount may become available when rebalancing ends, so wait without requesting shares instead of failing.
            requests.clear();
        } else if lacking > 0 {
            let message = format!(
                "cannot take {amount} from the quota: it has {left} left, but {lacking} of the requested amount would \
                 have to come from unreachable nodes; nothing was taken. Take less, try another region, or retry when \
                 those nodes are reachable"
            );
            return Err(Refusal::not_applied(Reason::SharesUnreachable, message));
        }
        step.note(Note::SharesAsked);
        let far = requests.iter().any(|(node, _)| !self.is_near(*node));
        if let Some(job) = self.jobs.get_mut(&id) {
            job.round_trips += u8::from(far);
        }
        for (node, amount) in requests {
            let row = row.clone();
            self.send(step, node, Message::AskShare { row, amount });
        }
        let taker = ShareWaiter {
            wanted: (row, amount),
            requested_at: step.now.monotonic,
        };
        self.eventual.share_waiters.insert(id, taker);
        Ok(())
    }

    /// The shares of the other reachable replicas, nearest first.
    fn nearest_shares(&self, now: Duration, row: &Row, quota: &Quota) -> Vec<(NodeId, u64)> {
        let held = |(node, peer): (&NodeId, &crate::replica::peer::Peer)| {
            let share = quota.share(|it| self.holder(row, it) == Some(*node));
            let gives = share > 0 && peer.reachable(now) && !peer.lost;
            gives.then(|| (peer.round_trip(), *node, share))
        };
        let mut shares: Vec<_> = self.peers.iter().filter_map(held).collect();
        shares.sort_unstable();
        shares.into_iter().map(|(_, node, it)| (node, it)).collect()
    }

    /// Whether a write on this node is waiting for shares of a quota.
    pub(super) fn is_collecting_shares(&self, row: &Row) -> bool {
        let mut share_waiters = self.eventual.share_waiters.values();
        share_waiters.any(|taker| taker.wanted.0 == *row)
    }

    /// Resumes the waiting writes that can now succeed or fail, or whose request for shares is overdue. `shard` is the shard
    /// that has received entries, or `None` for a periodic check.
    pub(crate) fn resume_share_waiters(&mut self, step: &mut Step<'_>, shard: Option<ShardId>) {
        let again = Duration::from_millis(SHARES_AGAIN_MS);
        let mut ready = Vec::new();
        for (id, taker) in &self.eventual.share_waiters {
            let (row, amount) = &taker.wanted;
            if shard.is_some_and(|shard| shard != row.shard()) {
                continue;
            }
            let late = step.now.monotonic >= taker.requested_at + again;
            let decided = |quota: Quota| {
                let gone = quota.left().is_ok_and(|left| left.unsigned_abs() < *amount);
                gone || self.own_share(row, &quota) >= *amount
            };
            if late || self.quota(step, row).is_ok_and(decided) {
                ready.push(*id);
            }
        }
        for id in ready {
            self.eventual.share_waiters.remove(&id);
            step.emit(InternalEvent::Ready(id));
        }
    }
}

/// Transferring shares to other nodes.
impl Replica {
    /// Handles a peer's request for shares.
    pub(crate) fn on_ask_share(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        row: Row,
        amount: u64,
    ) {
        let held = self.shards.get(&row.shard());
        let shared =
            held.is_some_and(|held| held.holders().contains(from)) && self.serves(row.shard());
        let is_quota = self.topology.holds(&row) == Some(ValueType::Quota);
        if !shared || !is_quota || self.is_lost() {
            return;
        }
        self.open_origin(step);
        let quota = match self.quota(step, &row) {
            Ok(quota) => quota,
            Err(damage) => {
                self.handle_damage(step, damage);
                return;
            }
        };
        let share = self.own_share(&row, &quota);
        let theirs = quota.share(|node| self.holder(&row, node) == Some(from));
        let granted = amount.min(share);
        let gift = granted + share.saturating_sub(granted).saturating_sub(theirs) / 2;
        debug_assert!(
            gift <= share || self.rules.has_mutant(),
            "a node must transfer only its own share"
        );
        if gift > 0 {
            self.give_shares(step, row, &quota, &[(from, gift)]);
        }
    }

    /// Transfers parts of this node's share to distinct other nodes, in one log entry. Transfers nothing if a total would overflow.
    pub(super) fn give_shares(
        &mut self,
        step: &mut Step<'_>,
        row: Row,
        quota: &Quota,
        gifts: &[(NodeId, u64)],
    ) {
        if gifts.is_empty() {
            return;
        }
        let origin = self.open_origin(step);
        let mut change = Quota::default();
        for (to, amount) in gifts {
            let Ok(gift) = quota.giving(origin, *to, *amount) else {
                return;
            };
            change.merge(&gift);
        }
        let Ok(change) = self.with_inherited(change, &row, quota, origin) else {
            return;
        };
        let shard = row.shard();
        let entry = Entry {
            hlc: self.clock.tick(step.now),
            deps: Context::new(),
            request: None,
            changes: vec![Change {
                row,
                state: State::Quota(change),
                chosen: Ballot::ZERO,
            }],
            extension: Bytes::new(),
        };
        self.append(step, shard, entry, Vec::new());
    }
}
