//! Spreads the shares of each quota across its regions in the background, so that the loss of a region makes only that
//! region's part unavailable.
//!
//! A *quota* is a counter that never goes below zero, and a node's *share* is the part of it that the node can spend alone. The *even part*
//! of a quota is the sum of the shares in the reachable regions, divided by their number and rounded up. If a region holds more than the
//! even part plus a quarter, its nodes transfer the excess to the regions that hold less than the even part.
//!
//! A transfer uses the same kind of log entry as the response to a request for shares, and a node transfers only its own share. Spreading
//! therefore cannot take a quota below zero, even if the node's view of the other regions is stale.
//!
//! Spreading terminates, because transfers go only from regions above the even part to regions below it. The tolerance
//! of a quarter keeps small decrements from causing transfers.
//!
//! A node checks a row shortly after the row changes. It scans all quota rows once after it starts, after rebalancing, when a peer
//! returns, and when its queue of changed rows overflows. At other times an unchanged quota costs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::key::{KeyspaceId, NodeId, RegionId, Row, RowMap, ShardId};
use crate::limits::SPREAD_DELAY_MS;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::topology::ValueType;
use crate::value::{Quota, State};

use crate::replica::Replica;
use crate::replica::eventual::EventualState;
use crate::replica::step::Step;
use crate::replica::stored::range_after;

/// The quota rows that this node still has to check. A restart scans all rows, so none of this is stored.
#[derive(Debug, Default)]
pub(super) struct QuotaSpreading {
    /// Rows, each with the time at which it is checked.
    queue: RowMap<Duration>,
    /// The shard that is being scanned, and the last key that was read in it.
    scan: Option<(ShardId, Bytes)>,
    /// Whether another scan must follow the current one.
    needs_scan: bool,
    /// The peers that could receive shares at the last check. `None` while spreading is paused.
    receivers: Option<BTreeSet<NodeId>>,
    /// The rebalancing stage at the last check, identified by its configuration version.
    stage: u64,
}

impl QuotaSpreading {
    fn enqueue(&mut self, row: &Row, now: Duration) {
        let due = now + Duration::from_millis(SPREAD_DELAY_MS);
        if !self.queue.contains_key(row) {
            self.queue.insert(row, due);
        }
    }
}

impl EventualState {
    /// Schedules a check of a row that has changed, if the row is a quota.
    pub(crate) fn note_row_changed(
        &mut self,
        row: &Row,
        record: &Record,
        now: Duration,
        queue_max: usize,
    ) {
        let spreading = &mut self.spreading;
        if !matches!(record.state, State::Quota(_)) || spreading.queue.contains_key(row) {
            return;
        }
        match spreading.queue.is_full(queue_max) {
            true => spreading.needs_scan = true,
            false => spreading.enqueue(row, now),
        }
    }
}

/// Returns the amounts that a node with the share `own` transfers to other regions. `shares` includes the node's region, `home`.
fn transfers(shares: &BTreeMap<RegionId, u64>, home: RegionId, own: u64) -> Vec<(RegionId, u64)> {
    let total: u128 = shares.values().map(|it| u128::from(*it)).sum();
    let even = total.div_ceil(shares.len().max(1) as u128);
    let held = u128::from(shares.get(&home).copied().unwrap_or(0));
    if held <= even + even / 4 {
        return Vec::new();
    }
    // The nodes of a region decide independently, so each one transfers its fraction of the excess.
    let own = u128::from(own).min(held);
    let excess = ((held - even) * own).div_ceil(held);
    let deficit = |share: &u64| even.saturating_sub(u128::from(*share));
    let all_deficits: u128 = shares.values().map(deficit).sum();
    let (mut left, mut amounts) = (excess, Vec::new());
    for (region, share) in shares {
        let amount = (excess * deficit(share)).div_ceil(all_deficits.max(1));
        let amount = amount.min(left);
        left -= amount;
        let amount = u64::try_from(amount).ok().filter(|it| *it > 0);
        amounts.extend(amount.map(|it| (*region, it)));
    }
    amounts
}

impl Replica {
    /// Checks the quota rows that are due, and continues the scan.
    pub(crate) fn spread_shares(&mut self, step: &mut Step<'_>) {
        if self.quota_keyspaces().next().is_none() || !self.may_spread() {
            self.eventual.spreading.receivers = None;
            return;
        }
        let now = step.now.monotonic;
        self.note_receivers(now);
        let queue = self.eventual.spreading.queue.iter();
        let due = queue.filter(|(_, at)| **at <= now).map(|(row, _)| row);
        let due: Vec<Row> = due.take(self.batches.spread_rows).cloned().collect();
        for row in due {
            self.eventual.spreading.queue.remove(&row);
            if let Err(damage) = self.spread_row(step, row) {
                self.handle_damage(step, damage);
            }
        }
        self.scan_quotas(step);
    }

    /// The quota keyspaces that have more than one voting region. Read-only regions do not count.
    fn quota_keyspaces(&self) -> impl Iterator<Item = KeyspaceId> + '_ {
        let all = (0..).map(KeyspaceId).zip(&self.topology.keyspaces);
        all.filter(|(_, it)| it.value_type == ValueType::Quota)
            .map(|(id, _)| id)
            .filter(|id| self.topology.voting_regions(*id).nth(1).is_some())
    }

    /// Whether this node may transfer shares: it must know its shares and be able to write. Spreading pauses during rebalancing. A current
    /// replica manages the share of each former replica, and rebalancing can change which replica that is.
    fn may_spread(&self) -> bool {
        self.votes()
            && !self.awaits_late_writes()
            && self.stage().is_none()
            && !self.has_missed()
            && !self.is_far_ahead()
            && !self.logs.uncommitted().is_full(&self.batches.caps)
            && !self.logs.is_backlog_full()
            && !self.rules.broken(Mutant::QuotaNotSpread)
    }

    /// Updates the peers that can receive shares, and requests a scan if unchanged rows may need a transfer now.
    fn note_receivers(&mut self, now: Duration) {
        let peers = self.peers.iter();
        let able = peers.filter(|(node, peer)| peer.is_voting(now) && !self.is_evicted(**node));
        let receivers: BTreeSet<NodeId> = able.map(|(node, _)| *node).collect();
        let stage = self.moves().since;
        let spreading = &mut self.eventual.spreading;
        let before = spreading.receivers.as_ref();
        let is_known = before.is_some_and(|it| receivers.is_subset(it)) && spreading.stage == stage;
        spreading.needs_scan |= !is_known;
        (spreading.receivers, spreading.stage) = (Some(receivers), stage);
    }

    /// Transfers this node's part of its region's excess.
    fn spread_row(&mut self, step: &mut Step<'_>, row: Row) -> Result<(), Damaged> {
        if !self.serves(row.shard()) {
            return Ok(());
        }
        if self.is_collecting_shares(&row) {
            // A waiting write is collecting shares of this quota. A transfer would give them away, so check the row again later.
            self.eventual.spreading.enqueue(&row, step.now.monotonic);
            return Ok(());
        }
        let quota = self.quota(step, &row)?;
        let regions = self.reachable_shares(&row, &quota);
        let shares: BTreeMap<RegionId, u64> =
            regions.iter().map(|(region, it)| (*region, it.0)).collect();
        let own = self.own_share(&row, &quota);
        let amounts = transfers(&shares, self.me.region, own).into_iter();
        let to_node = |(region, amount): (RegionId, u64)| Some((regions.get(&region)?.1, amount));
        let gifts: Vec<(NodeId, u64)> = amounts.filter_map(to_node).collect();
        self.give_shares(step, row, &quota, &gifts);
        Ok(())
    }

    /// For each region that can commit writes to a quota: the sum of its reachable shares, and the node that receives transfers.
    /// That node has the largest share, so that a region's part stays together.
    fn reachable_shares(&self, row: &Row, quota: &Quota) -> BTreeMap<RegionId, (u64, NodeId)> {
        let Some(held) = self.shards.get(&row.shard()) else {
            return BTreeMap::new();
        };
        let voters = held.placement.servers();
        let receivers = self.eventual.spreading.receivers.as_ref();
        let is_able =
            |node: NodeId| node == self.me.node || receivers.is_some_and(|it| it.contains(&node));
        let share_of = |node: NodeId| quota.share(|it| self.holder(row, it) == Some(node));
        let mut regions = BTreeMap::new();
        for (region, nodes) in voters.regions() {
            if !voters.region_reached(*region, is_able) {
                continue;
            }
            let able = nodes.iter().copied().filter(|it| is_able(*it));
            let shares: Vec<(u64, NodeId)> = able.map(|it| (share_of(it), it)).collect();
            let sum = shares.iter().map(|it| it.0).fold(0, u64::saturating_add);
            regions.extend(shares.iter().max().map(|it| (*region, (sum, it.1))));
        }
        regions
    }

    /// The first quota shard that this node writes and that follows `after`.
    fn next_quota_shard(&self, after: Option<ShardId>) -> Option<ShardId> {
        let of_keyspace = |keyspace: KeyspaceId| {
            let held = self.shards.range(ShardId::all_of(keyspace));
            held.map(|(shard, _)| *shard)
                .find(|it| Some(*it) > after && self.serves(*it))
        };
        self.quota_keyspaces().find_map(of_keyspace)
    }

    /// Adds the next page of the scan to the queue.
    fn scan_quotas(&mut self, step: &mut Step<'_>) {
        let spreading = &mut self.eventual.spreading;
        // The scan pauses only beyond the cap, and can exceed it by one page.
        if spreading.queue.is_full(self.batches.caps.spread_queue + 1) {
            return;
        }
        let mut scan = spreading.scan.take();
        if scan.is_none() && std::mem::take(&mut spreading.needs_scan) {
            scan = self.next_quota_shard(None).map(|it| (it, Bytes::new()));
        }
        let mut room = self.batches.spread_scan_bytes;
        let mut shards = self.batches.spread_scan_shards;
        while room > 0
            && shards > 0
            && let Some((shard, after)) = scan.take()
        {
            scan = match self.scan_page(step, shard, &after, &mut room) {
                Some(last) => Some((shard, last)),
                None => self
                    .next_quota_shard(Some(shard))
                    .map(|it| (it, Bytes::new())),
            };
            shards -= 1;
        }
        self.eventual.spreading.scan = scan;
    }

    /// Queues about `room` bytes of the rows that follow `after`. Returns the last key that was read, if more rows may follow.
    fn scan_page(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        after: &Bytes,
        room: &mut usize,
    ) -> Option<Bytes> {
        let (from, to) = range_after(shard, after)?;
        let (spreading, now) = (&mut self.eventual.spreading, step.now.monotonic);
        let mut last = None;
        let read = step.scan(Family::Data, &from, &to, &mut |key, record| {
            *room = room.saturating_sub(key.len() + record.len());
            let key = Bytes::copy_from_slice(key);
            if let Some(row) = Row::from_bytes(key.clone()).filter(|it| !it.is_internal()) {
                spreading.enqueue(&row, now);
            }
            if *room > 0 {
                return ControlFlow::Continue(());
            }
            last = Some(key);
            ControlFlow::Break(())
        });
        if let Err(damage) = read {
            // Continue after the damaged row. Its repair changes the row, which adds it to the queue.
            last = (damage.key > *after).then(|| damage.key.clone());
            self.handle_damage(step, damage);
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_region(shares: &[u64]) -> BTreeMap<RegionId, u64> {
        (0..).map(RegionId).zip(shares.iter().copied()).collect()
    }

    /// Lets all regions decide at once on the same view. Returns whether any share moved.
    fn spread_once(shares: &mut [u64]) -> bool {
        let view = by_region(shares);
        let mut has_moved = false;
        for (from, own) in &view {
            for (to, amount) in transfers(&view, *from, *own) {
                shares[usize::from(from.0)] -= amount;
                shares[usize::from(to.0)] += amount;
                has_moved = true;
            }
        }
        has_moved
    }

    #[test]
    fn spreading_terminates_with_no_region_more_than_a_quarter_above_an_even_split() {
        let amounts = [0, 1, 2, 7, 100, u64::MAX / 8];
        for regions in 1..=5 {
            for case in 0..amounts.len().pow(regions) {
                let amount = |place| amounts[case / amounts.len().pow(place) % amounts.len()];
                let mut shares: Vec<u64> = (0..regions).map(amount).collect();
                let total: u64 = shares.iter().sum();
                assert!((0..8).any(|_| !spread_once(&mut shares)), "{shares:?}");
                let even = total.div_ceil(u64::from(regions));
                assert!(shares.iter().all(|it| *it <= even + even / 4), "{shares:?}");
                assert_eq!(shares.iter().sum::<u64>(), total);
            }
        }
    }

    #[test]
    fn spreading_takes_from_each_node_only_its_fraction_of_the_excess() {
        let shares = by_region(&[90, 0, 0]);
        let to_both = |amount: u64| vec![(RegionId(1), amount), (RegionId(2), amount)];
        assert_eq!(transfers(&shares, RegionId(0), 90), to_both(30));
        assert_eq!(transfers(&shares, RegionId(0), 30), to_both(10));
        assert!(transfers(&shares, RegionId(0), 0).is_empty());
    }

    #[test]
    fn spreading_tolerates_small_differences() {
        assert!(transfers(&by_region(&[37, 33, 20]), RegionId(0), 37).is_empty());
        assert!(transfers(&by_region(&[1, 0, 0]), RegionId(0), 1).is_empty());
    }
}
