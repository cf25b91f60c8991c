//! Repair: finds and fixes rows that differ between replicas although no log entry is missing.
//!
//! This happens when a disk loses or damages a row, or returns an old version of it. The logs do not reveal such
//! faults, so replicas compare the rows themselves, periodically or at an operator's request. A *comparison* covers a
//! few shards and two replicas, the *leader* and the *follower*:
//!
//! 1. The leader requests a [sketch](crate::sketch) of the follower's rows, and builds its own sketch of the same shards. A sketch is a
//!    compact summary that consists of *symbols*, and more symbols can identify more differing rows.
//! 2. The leader decodes the difference between the sketches, which identifies the rows that differ.
//! 3. The leader requests the rows that it lacks, and sends the rows that the follower lacks.
//! 4. Both replicas merge the rows that they receive.
//!
//! A row may differ only because it is being written. Exchanging it is harmless, because rows are merged instead of
//! overwritten. Building a sketch reads every row, so it also finds damaged records.
//!
//! A comparison that only counts rows must not report such a row. If it finds differences, it is repeated after a pause, and counts the
//! rows that both replicas still have in the same states. This affects only the report: such a comparison merges no rows, and one that
//! repairs rows is never filtered in this way.
//!
//! A *sweep* is a queue of comparisons. A scan of the rows runs in short *steps*, with pauses between them.
//!
//! | File | Contents |
//! | --- | --- |
//! | `pass.rs` | The incremental scan of the rows |
//! | `pace.rs` | The pause between two steps of a scan |
//! | `damaged.rs` | Rebuilding rows whose records cannot be read |
//! | `progress.rs` | Progress reports for operators |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::effect::Note;
use crate::flow::Class;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::{
    REPAIR_AGAIN_MS, REPAIR_LAG_MAX, REPAIR_PAUSE_MS, REPAIR_SILENT_MS, REPAIR_SYMBOLS_FIRST,
    REPAIR_TRIES_MAX,
};
use crate::message::{Message, Repair, secret};
use crate::record::Record;
use crate::replica::maintenance::Maintenance;
use crate::replica::peer::Peer;
use crate::replica::step::Step;
use crate::replica::{Replica, Timer};
use crate::sketch::{Difference, Differing, Item, Symbols, Undecodable, guess};
use crate::task::TaskKind;
use crate::version::Seq;

mod damaged;
mod pace;
mod pass;
mod progress;

use damaged::DamagedRows;
use pace::Pace;
use pass::{ComparisonId, Pass, PassTask, SentRow, hash_of};
pub use progress::{PairProgress, RepairProgress};

/// The state of repair on one replica.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// The sweep in progress, with its remaining comparisons. A full sweep compares all shards that this node shares with its peers.
    sweep: Option<Sweep>,
    /// The number of full sweeps started since startup.
    begun: u64,
    /// When the next full sweep starts. Unknown until the first round of maintenance.
    next_at: Option<Duration>,
    /// When the last full sweep ended.
    ended_at: Option<Duration>,
    /// Comparisons that this replica leads, by number.
    led: BTreeMap<u64, LeaderComparison>,
    /// Comparisons that this replica follows, by leader and number.
    answered: BTreeMap<(NodeId, u64), FollowerComparison>,
    /// The row scans in progress. They advance in round-robin order.
    passes: VecDeque<Pass>,
    /// Whether the timer for the next step is set.
    stepping: bool,
    pace: Pace,
    pairs: BTreeMap<NodeId, PairProgress>,
    damaged: DamagedRows,
}

/// A queue of comparisons.
#[derive(Debug)]
struct Sweep {
    /// Whether the sweep covers all shards.
    whole: bool,
    /// Whether the sweep runs at the fastest pace, for example because an operator is waiting.
    urgent: bool,
    /// Present in the sweep after a data loss: the number of local rows that had been repaired when it began.
    repaired_before: Option<u64>,
    left: VecDeque<PendingComparison>,
}

/// A comparison that has not started yet.
#[derive(Debug)]
struct PendingComparison {
    with: NodeId,
    shards: Vec<ShardId>,
    /// Whether differing rows are repaired. Otherwise they are only counted.
    mend: bool,
    /// Present if this is the second of two comparisons that only count rows.
    earlier: Option<FirstResult>,
    /// How often the comparison has been postponed.
    tries: u8,
    /// The earliest time at which it may start.
    at: Duration,
}

/// The differences that the first of two comparisons has found.
#[derive(Debug)]
struct FirstResult {
    /// The key of its hash function. The second comparison uses it too, so that equal states give equal items.
    key: u64,
    /// The items that only one of the replicas had.
    items: BTreeSet<Item>,
}

/// A sketch, and the number of rows that it covers.
#[derive(Debug)]
struct Sketch {
    rows: u64,
    symbols: Symbols,
}

/// The deadline after which a comparison with an unresponsive peer is abandoned.
#[derive(Clone, Copy, Debug)]
struct ComparisonTimeout {
    begun: Duration,
    /// `None` while this replica is scanning its own rows.
    until: Option<Duration>,
    /// The additional time allowed for the peer to scan its rows, estimated from the time that the comparison has taken so far.
    reading: Duration,
}

impl ComparisonTimeout {
    fn new(now: Duration) -> ComparisonTimeout {
        ComparisonTimeout {
            begun: now,
            until: None,
            reading: Duration::ZERO,
        }
    }

    /// Starts waiting for the peer, which may scan its rows more slowly than this replica.
    fn wait(&mut self, now: Duration) {
        let silent = Duration::from_millis(REPAIR_SILENT_MS);
        self.reading = 4 * (now - self.begun);
        self.until = Some(now + silent);
    }

    /// Whether the wait has timed out. The time allowed for a reachable peer's scan is multiplied by `speedup`, because the peer
    /// may pause longer between steps.
    fn is_over(self, now: Duration, peer: Option<&Peer>, speedup: u32) -> bool {
        self.until.is_some_and(|until| {
            let since = until - Duration::from_millis(REPAIR_SILENT_MS);
            let allowed = match peer.filter(|it| it.reachable(now)) {
                Some(peer) => self.reading * speedup + peer.extension(since, Class::Bulk),
                None => self.reading,
            };
            until + allowed <= now
        })
    }
}

/// A comparison that this replica leads.
#[derive(Debug)]
struct LeaderComparison {
    name: ComparisonId,
    /// The key from which the secret in `name` is derived.
    key: u64,
    shards: Vec<ShardId>,
    mend: bool,
    earlier: Option<FirstResult>,
    tries: u8,
    patience: ComparisonTimeout,
    ours: Option<Sketch>,
    /// The peer's symbols, if they arrived during the local scan.
    theirs: Option<Sketch>,
    difference: Difference,
    /// The `count` field of each symbol of the difference, from which the number of differing rows is estimated.
    counts: Vec<u8>,
    /// Whether rows remain to be sent (`sending`) or received (`receiving`).
    sending: bool,
    receiving: bool,
}

/// A comparison that another replica leads.
#[derive(Debug)]
struct FollowerComparison {
    name: ComparisonId,
    shards: Vec<ShardId>,
    urgent: bool,
    patience: ComparisonTimeout,
    /// The local sketch. It is kept from the end of the scan until the leader requests rows.
    sketch: Option<Sketch>,
}

impl Repairs {
    fn repaired_rows(&self) -> u64 {
        self.pairs.values().map(|it| it.mended).sum()
    }

    /// Drops a comparison that another replica leads, and its scan.
    fn stop_following(&mut self, leader: NodeId, number: u64) {
        if let Some(ended) = self.answered.remove(&(leader, number)) {
            self.passes.retain(|it| it.led || it.name != ended.name);
        }
    }
}

impl Maintenance {
    /// Remembers a damaged row, so that it is fetched from a peer.
    pub(crate) fn remember_damaged(&mut self, key: &Bytes, most: usize) {
        if let Some(row) = Row::from_bytes(key.clone()) {
            self.repairs.damaged.insert(row, most);
        }
    }
}

/// Scheduling comparisons.
impl Replica {
    /// Handles an operator's request to compare all shards with all peers now. With `mend`, differing rows are also repaired.
    pub(crate) fn on_repair_wanted(&mut self, step: &mut Step<'_>, mend: bool) {
        self.begin_sweep(step, mend, true);
        self.start_comparisons(step);
    }

    /// Compares all rows after this node has lost data. Only this node sweeps, so it must pass a row from one peer on to the others. The
    /// sweep is therefore repeated until it has repaired no local row.
    pub(crate) fn begin_sweep_after_loss(&mut self, step: &mut Step<'_>) {
        self.begin_sweep(step, true, true);
        let repairs = &mut self.maintenance.repairs;
        let repaired = repairs.repaired_rows();
        if let Some(sweep) = &mut repairs.sweep {
            sweep.repaired_before = Some(repaired);
        }
    }

    fn begin_sweep(&mut self, step: &mut Step<'_>, mend: bool, urgent: bool) {
        // The followers would keep the comparisons of the previous sweep for minutes, and have no room for the new ones.
        for (number, led) in std::mem::take(&mut self.maintenance.repairs.led) {
            self.send_repair_message(step, led.name.with, Repair::Later { number });
        }
        let (me, now) = (self.me.node, step.now.monotonic);
        // In each pair of nodes, the one with the lower ID leads. An urgent sweep compares with all peers.
        let with = self.peers.iter().filter(|(node, _)| urgent || **node > me);
        let with: Vec<(NodeId, Vec<ShardId>)> = with
            .map(|(node, peer)| (*node, peer.shared.clone()))
            .collect();
        let mut left = VecDeque::new();
        for (node, shared) in with {
            let pair = self.maintenance.repairs.pairs.entry(node).or_default();
            pair.begin_sweep(shared.len());
            let groups = self.comparison_groups(&shared).into_iter();
            left.extend(groups.map(|shards| PendingComparison {
                with: node,
                shards,
                mend,
                earlier: None,
                tries: 0,
                at: now,
            }));
        }
        let repairs = &mut self.maintenance.repairs;
        repairs.passes.retain(|pass| !pass.led);
        repairs.next_at = Some(now + Duration::from_millis(REPAIR_PAUSE_MS));
        repairs.begun += 1;
        repairs.sweep = Some(Sweep {
            whole: true,
            urgent,
            repaired_before: None,
            left,
        });
    }

    /// Schedules another comparison of a shard soon. The peer sent a row that could not be merged, because it may contain data that this
    /// replica has garbage-collected.
    fn compare_again(&mut self, now: Duration, with: NodeId, shard: ShardId) {
        let sweep = self.maintenance.repairs.sweep.get_or_insert_with(|| Sweep {
            whole: false,
            urgent: false,
            repaired_before: None,
            left: VecDeque::new(),
        });
        let again = PendingComparison {
            with,
            shards: vec![shard],
            mend: true,
            earlier: None,
            tries: 0,
            at: now + Duration::from_millis(REPAIR_AGAIN_MS),
        };
        // Queue only one comparison for the shard, however many of its rows were skipped. Put it first, because comparing the other shards
        // may take hours.
        let same =
            |it: &PendingComparison| (it.with, &it.shards, it.mend) == (with, &again.shards, true);
        sweep.left.retain(|it| !same(it));
        sweep.left.push_front(again);
    }

    /// Splits shards into groups, one for each comparison.
    fn comparison_groups(&self, shards: &[ShardId]) -> Vec<Vec<ShardId>> {
        let mut all: Vec<Vec<ShardId>> = Vec::new();
        let mut entries = 0;
        for shard in shards {
            let more = self.applied_in(*shard);
            entries += more;
            match all.last_mut() {
                Some(last) if entries <= self.batches.caps.compared_entries as u64 => {
                    last.push(*shard)
                }
                _ => {
                    entries = more;
                    all.push(vec![*shard]);
                }
            }
        }
        all
    }

    /// Runs periodically to start the comparisons that are due and abandon those whose peer is unresponsive.
    pub(crate) fn advance_repairs(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let repairs = &mut self.maintenance.repairs;
        if !repairs.passes.is_empty() {
            repairs.pace.remove_purged(|id| self.topology.is_purged(id));
            repairs
                .pace
                .adapt(self.peers.values().map(|peer| &peer.shared[..]));
        }
        let (peers, speedup) = (&self.peers, repairs.pace.speedup());
        repairs
            .answered
            .retain(|_, it| !it.patience.is_over(now, peers.get(&it.name.with), speedup));
        let silent = |(number, led): (&u64, &LeaderComparison)| {
            led.patience
                .is_over(now, peers.get(&led.name.with), speedup)
                .then_some(*number)
        };
        let silent: Vec<u64> = self
            .maintenance
            .repairs
            .led
            .iter()
            .filter_map(silent)
            .collect();
        for number in silent {
            self.abandon_comparison(now, number);
        }
        let pause = Duration::from_millis(REPAIR_PAUSE_MS);
        let due = *self.maintenance.repairs.next_at.get_or_insert(now + pause);
        if due <= now && self.maintenance.repairs.sweep.is_none() {
            self.begin_sweep(step, true, false);
        }
        self.fetch_damaged(step);
        self.start_comparisons(step);
    }

    /// Starts pending comparisons, up to the concurrency limit.
    fn start_comparisons(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        while self.maintenance.repairs.led.len() < self.batches.caps.led_comparisons
            && let Some(sweep) = &mut self.maintenance.repairs.sweep
        {
            let urgent = sweep.urgent;
            let due = sweep.left.iter().position(|left| left.at <= now);
            let Some(left) = due.and_then(|due| sweep.left.remove(due)) else {
                if self.maintenance.repairs.led.is_empty() && sweep.left.is_empty() {
                    let (whole, repaired_before) = (sweep.whole, sweep.repaired_before);
                    let repaired = self.maintenance.repairs.repaired_rows();
                    if repaired_before.is_some_and(|it| it < repaired) {
                        return self.begin_sweep_after_loss(step);
                    }
                    self.maintenance.repairs.sweep = None;
                    if whole {
                        self.maintenance.repairs.ended_at = Some(now);
                        self.maintenance.repairs.next_at =
                            Some(now + Duration::from_millis(REPAIR_PAUSE_MS));
                    }
                }
                return;
            };
            let answers = self.peers.get(&left.with);
            let answers = answers.is_some_and(|peer| peer.reachable(now) && !peer.lost);
            if !answers || !self.may_compare(&left.shards) {
                self.postpone_comparison(now, left);
                continue;
            }
            let PendingComparison {
                with,
                shards,
                mend,
                earlier,
                tries,
                ..
            } = left;
            let (Some(first), Some(last)) = (shards.first(), shards.last()) else {
                continue;
            };
            let (number, key) = (self.free_number(with), self.random.next());
            let key = earlier.as_ref().map_or(key, |it| it.key);
            let name = ComparisonId {
                with,
                number,
                secret: secret(key),
            };
            let request = Repair::Compare {
                number,
                key,
                shards: (*first, *last),
                applied: self.applied_in_all(&shards),
                urgent,
            };
            let pass = Pass::led(name, &shards, PassTask::sketch(), urgent);
            let led = LeaderComparison {
                name,
                key,
                shards,
                mend,
                earlier,
                tries,
                patience: ComparisonTimeout::new(now),
                ours: None,
                theirs: None,
                difference: Difference::new(),
                counts: Vec::new(),
                sending: false,
                receiving: false,
            };
            self.maintenance.repairs.led.insert(number, led);
            self.read_rows(step, pass);
            self.send_repair_message(step, with, request);
        }
    }

    /// Picks a 14-bit comparison number at random, so that a delayed message of an earlier comparison is unlikely to match it. In each pair
    /// of nodes, one uses even numbers and the other odd numbers.
    fn free_number(&mut self, with: NodeId) -> u64 {
        let odd = u64::from(self.me.node > with);
        loop {
            let number = (self.random.next() >> (u64::BITS - 14)) & !1 | odd;
            if !self.maintenance.repairs.led.contains_key(&number) {
                return number;
            }
        }
    }

    /// Whether these shards can be compared: this node is not recovering lost data, and none of them is moving or being copied.
    fn may_compare(&self, shards: &[ShardId]) -> bool {
        !self.is_lost() && shards.iter().all(|it| self.is_at_rest(*it))
    }

    fn applied_in_all(&self, shards: &[ShardId]) -> Seq {
        shards.iter().map(|shard| self.applied_in(*shard)).sum()
    }

    /// Postpones a comparison that cannot run now, unless it has used up its attempts.
    fn postpone_comparison(&mut self, now: Duration, left: PendingComparison) {
        let sweep = self.maintenance.repairs.sweep.as_mut();
        if let Some(sweep) = sweep.filter(|_| left.tries < REPAIR_TRIES_MAX) {
            sweep.left.push_back(PendingComparison {
                tries: left.tries + 1,
                at: now + Duration::from_millis(REPAIR_AGAIN_MS),
                ..left
            });
        }
    }

    /// Abandons a comparison in progress, and postpones it.
    fn abandon_comparison(&mut self, now: Duration, number: u64) {
        if let Some(led) = self.maintenance.repairs.led.remove(&number) {
            let passes = &mut self.maintenance.repairs.passes;
            passes.retain(|pass| !(pass.led && pass.name.number == number));
            let left = PendingComparison {
                with: led.name.with,
                shards: led.shards,
                mend: led.mend,
                earlier: led.earlier,
                tries: led.tries,
                at: now,
            };
            self.postpone_comparison(now, left);
        }
    }
}

/// Scanning rows.
impl Replica {
    /// Queues a scan, which then runs in small steps.
    fn read_rows(&mut self, step: &Step<'_>, pass: Pass) {
        self.maintenance.repairs.passes.push_back(pass);
        self.set_repair_timer(step);
    }

    fn set_repair_timer(&mut self, step: &Step<'_>) {
        if self.maintenance.repairs.passes.is_empty() || self.maintenance.repairs.stepping {
            return;
        }
        let repairs = &mut self.maintenance.repairs;
        let urgent = repairs.passes.iter().any(|pass| pass.urgent);
        repairs.stepping = true;
        let at = repairs.pace.schedule(step.now.monotonic, urgent);
        self.set_timer(at, Timer::Task(TaskKind::Repair));
    }

    /// The shards that the next step reads, each with the key after which the step starts.
    pub(crate) fn next_repaired_shards(&self) -> impl Iterator<Item = (ShardId, Bytes)> {
        let next = self.maintenance.repairs.passes.front();
        next.into_iter().flat_map(Pass::remaining)
    }

    /// Runs one step of the next scan.
    pub(crate) fn on_repair_timer(&mut self, step: &mut Step<'_>) {
        self.maintenance.repairs.stepping = false;
        self.maintenance.repairs.pace.begin_step(step.now.monotonic);
        if let Some(mut pass) = self.maintenance.repairs.passes.pop_front() {
            match pass.advance(step, &self.batches, self.rules, &|shard| {
                self.retired_in(shard)
            }) {
                Ok(done) => self.after_step(step, pass, done),
                Err(damage) => {
                    match damage.key.is_empty() {
                        false => self.maintenance.repairs.passes.push_back(pass),
                        true if pass.led => {
                            self.abandon_comparison(step.now.monotonic, pass.name.number)
                        }
                        true => {
                            self.maintenance
                                .repairs
                                .answered
                                .remove(&(pass.name.with, pass.name.number));
                        }
                    }
                    self.handle_damage(step, damage);
                }
            }
        }
        self.set_repair_timer(step);
    }

    fn after_step(&mut self, step: &mut Step<'_>, mut pass: Pass, done: bool) {
        let ComparisonId { with, number, .. } = pass.name;
        if let Some((shard, steps)) = pass.count_step() {
            self.maintenance.repairs.pace.measure(shard, steps);
        }
        if let Some(rows) = pass.take_found(done, self.batches.caps.repair_step_bytes) {
            let led = self
                .maintenance
                .repairs
                .led
                .get(&number)
                .filter(|_| pass.led);
            let told = led.is_none_or(|led| led.mend);
            if pass.led {
                self.sample_differing_rows(with, &rows);
            }
            if told {
                let last = done;
                self.send_repair_message(step, with, Repair::Rows { number, rows, last });
            }
        }
        if !done {
            return self.maintenance.repairs.passes.push_back(pass);
        }
        let now = step.now.monotonic;
        match pass.job {
            PassTask::Sketch { rows, symbols } if pass.led => {
                if let Some(led) = self.maintenance.repairs.led.get_mut(&number) {
                    led.patience.wait(now);
                    led.ours = Some(Sketch { rows, symbols });
                    self.decode_difference(step, number);
                }
            }
            PassTask::Sketch { rows, symbols } => {
                if let Some(answer) = self.maintenance.repairs.answered.get_mut(&(with, number)) {
                    answer.patience.wait(now);
                    answer.sketch = Some(Sketch { rows, symbols });
                    self.send_symbols(step, with, number, 0..REPAIR_SYMBOLS_FIRST);
                }
            }
            PassTask::Find { .. } if pass.led => {
                if let Some(led) = self.maintenance.repairs.led.get_mut(&number) {
                    led.sending = false;
                    led.patience.wait(now);
                }
                self.end_comparison_if_done(step, number);
            }
            PassTask::Find { .. } => {
                self.maintenance.repairs.answered.remove(&(with, number));
            }
        }
    }
}

/// The leader's side.
impl Replica {
    /// Subtracts the local sketch from the peer's symbols and tries to decode the difference. Does nothing until both are available.
    fn decode_difference(&mut self, step: &mut Step<'_>, number: u64) {
        let Some(led) = self.maintenance.repairs.led.get_mut(&number) else {
            return;
        };
        let Some(ours) = &led.ours else {
            return;
        };
        let Some(theirs) = led.theirs.take() else {
            return;
        };
        let with = led.name.with;
        let part = theirs.symbols.minus(&ours.symbols);
        match led.difference.receive(&part) {
            Ok(Some(differing)) => self.differs(step, number, &differing),
            Ok(None) => {
                led.counts.extend(part.counts());
                let first = led.difference.symbols();
                let most = self.batches.caps.comparison_symbols as u32;
                if first >= most {
                    return self.exchange_all(step, number);
                }
                // Three symbols for every two differing rows are usually enough. If that estimate is too low, request at least a quarter
                // more symbols each time.
                let more = theirs.rows as i64 - ours.rows as i64;
                let expected = guess(&led.counts, more).saturating_mul(3) / 2;
                let end = expected.max(first + first / 4) + REPAIR_SYMBOLS_FIRST / 3;
                let end = end.min(most);
                self.send_repair_message(step, with, Repair::More { number, first, end });
            }
            // A duplicate message.
            Err(Undecodable::NotNext { .. }) => {}
            Err(_) => self.abandon_comparison(step.now.monotonic, number),
        }
    }

    /// Exchanges the rows that the decoded difference identifies.
    fn differs(&mut self, step: &mut Step<'_>, number: u64, differing: &Differing) {
        let Some(led) = self.maintenance.repairs.led.get(&number) else {
            return;
        };
        let items = differing.here.iter().chain(&differing.there);
        let items: BTreeSet<Item> = items.copied().collect();
        if !led.mend && led.earlier.is_none() && !items.is_empty() {
            return self.schedule_second_comparison(step, number, items);
        }
        let earlier = led.earlier.iter();
        let changed = earlier.flat_map(|it| it.items.symmetric_difference(&items));
        let changed: BTreeSet<u32> = changed.copied().map(hash_of).collect();
        let hashes = |items: &[Item]| -> BTreeSet<u32> {
            let all = items.iter().copied().map(hash_of);
            all.filter(|it| !changed.contains(it)).collect()
        };
        let (here, there) = (hashes(&differing.here), hashes(&differing.there));
        let rows = here.union(&there).count() as u64;
        self.exchange(step, number, rows, Some(here), Some(there));
    }

    /// Ends a comparison that only counts rows without a result, and repeats it when the writes in flight have had time to arrive.
    fn schedule_second_comparison(
        &mut self,
        step: &mut Step<'_>,
        number: u64,
        items: BTreeSet<Item>,
    ) {
        let Some(led) = self.maintenance.repairs.led.remove(&number) else {
            return;
        };
        let (with, key) = (led.name.with, led.key);
        if let Some(sweep) = &mut self.maintenance.repairs.sweep {
            // It goes first, so that the items of many comparisons do not accumulate.
            sweep.left.push_front(PendingComparison {
                with,
                shards: led.shards,
                mend: false,
                earlier: Some(FirstResult { key, items }),
                tries: led.tries,
                at: step.now.monotonic + Duration::from_millis(REPAIR_AGAIN_MS),
            });
        }
        self.send_repair_message(step, with, Repair::Later { number });
        self.start_comparisons(step);
    }

    /// Exchanges all rows, because too many differ for the sketch to identify them.
    fn exchange_all(&mut self, step: &mut Step<'_>, number: u64) {
        let led = self.maintenance.repairs.led.get(&number);
        let rows = led
            .and_then(|led| led.ours.as_ref())
            .map_or(0, |it| it.rows);
        self.exchange(step, number, rows.max(1), None, None);
    }

    /// Sends the rows with the hashes `here`, and requests those with the hashes `there`. `None` means all rows.
    fn exchange(
        &mut self,
        step: &mut Step<'_>,
        number: u64,
        rows: u64,
        here: Option<BTreeSet<u32>>,
        there: Option<BTreeSet<u32>>,
    ) {
        let Some(led) = self.maintenance.repairs.led.get_mut(&number) else {
            return;
        };
        let (name, shards) = (led.name, led.shards.clone());
        let with = name.with;
        let some = |hashes: &Option<BTreeSet<u32>>| hashes.as_ref().is_none_or(|it| !it.is_empty());
        led.sending = some(&here);
        led.receiving = some(&there);
        (led.ours, led.difference) = (None, Difference::new());
        let (sending, receiving) = (led.sending, led.receiving);
        let pair = self.maintenance.repairs.pairs.entry(with).or_default();
        pair.compared(shards.len(), rows);
        if sending {
            let urgent = self
                .maintenance
                .repairs
                .sweep
                .as_ref()
                .is_some_and(|it| it.urgent);
            let pass = Pass::led(name, &shards, PassTask::find(here), urgent);
            self.read_rows(step, pass);
        }
        if receiving {
            let rows = there.map(|there| there.into_iter().collect());
            self.send_repair_message(step, with, Repair::Send { number, rows });
        } else {
            // The follower has nothing to send. `Later` ends the comparison there, so that the follower can accept another one.
            self.send_repair_message(step, with, Repair::Later { number });
        }
        self.end_comparison_if_done(step, number);
    }

    /// Ends the comparison once all differing rows have been sent and received.
    fn end_comparison_if_done(&mut self, step: &mut Step<'_>, number: u64) {
        let led = self.maintenance.repairs.led.get(&number);
        if led.is_some_and(|led| led.ours.is_none() && !led.sending && !led.receiving) {
            self.maintenance.repairs.led.remove(&number);
            self.start_comparisons(step);
        }
    }
}

/// Handling repair messages.
impl Replica {
    fn send_repair_message(&mut self, step: &mut Step<'_>, to: NodeId, what: Repair) {
        let pair = self.maintenance.repairs.pairs.entry(to).or_default();
        pair.bytes += what.to_record().len() as u64;
        self.send(step, to, Message::Repair(what));
    }

    /// The comparison with this peer and number, if this replica leads it.
    fn led_comparison(&mut self, with: NodeId, number: u64) -> Option<&mut LeaderComparison> {
        let led = self.maintenance.repairs.led.get_mut(&number);
        led.filter(|led| led.name.with == with)
    }

    /// Handles a repair message from a peer.
    pub(crate) fn on_repair(&mut self, step: &mut Step<'_>, from: NodeId, what: Repair) {
        let pair = self.maintenance.repairs.pairs.entry(from).or_default();
        pair.bytes += what.to_record().len() as u64;
        match what {
            Repair::Compare {
                number,
                key,
                shards,
                applied,
                urgent,
            } => {
                let name = ComparisonId {
                    with: from,
                    number,
                    secret: secret(key),
                };
                let (first, last) = shards;
                self.on_compare(step, name, first, last, applied, urgent);
            }
            Repair::Later { number } => {
                if self.led_comparison(from, number).is_some() {
                    self.abandon_comparison(step.now.monotonic, number);
                } else {
                    self.maintenance.repairs.stop_following(from, number);
                }
            }
            Repair::Symbols {
                number,
                rows,
                symbols,
            } => {
                let now = step.now.monotonic;
                if let Some(led) = self.led_comparison(from, number) {
                    led.theirs = Some(Sketch { rows, symbols });
                    if led.ours.is_some() {
                        led.patience.wait(now);
                    }
                    self.decode_difference(step, number);
                }
            }
            Repair::More { number, first, end } => {
                self.send_symbols(step, from, number, first..end);
            }
            Repair::Send { number, rows } => self.send_rows(step, from, number, rows),
            Repair::Rows { number, rows, last } => self.on_rows(step, from, number, rows, last),
            Repair::Fetch { rows } => self.on_fetch(step, from, rows),
            Repair::Fetched {
                rows,
                ends,
                retired,
            } => self.on_fetched(step, from, rows, &ends, retired),
        }
    }

    /// Handles a batch of differing rows from a peer.
    fn on_rows(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        number: u64,
        rows: Vec<SentRow>,
        last: bool,
    ) {
        let now = step.now.monotonic;
        let mut mend = true;
        if let Some(led) = self.led_comparison(from, number) {
            led.patience.wait(now);
            led.receiving &= !last;
            mend = led.mend;
            self.sample_differing_rows(from, &rows);
        }
        for row in rows.into_iter().filter(|_| mend) {
            self.repair_row(step, from, row);
        }
        self.end_comparison_if_done(step, number);
    }

    /// Handles a leader's request for a sketch.
    fn on_compare(
        &mut self,
        step: &mut Step<'_>,
        name: ComparisonId,
        first: ShardId,
        last: ShardId,
        applied: Seq,
        urgent: bool,
    ) {
        let ComparisonId { with, number, .. } = name;
        let shared = self.peers.get(&with).map_or(&[][..], |peer| &peer.shared);
        let within = shared
            .iter()
            .filter(|shard| (first..=last).contains(*shard));
        let shards: Vec<ShardId> = within.copied().collect();
        let near = self.applied_in_all(&shards).abs_diff(applied) <= REPAIR_LAG_MAX;
        let room = self.maintenance.repairs.answered.len() < self.batches.caps.followed_comparisons;
        if !(near && room && self.may_compare(&shards)) {
            return self.send_repair_message(step, with, Repair::Later { number });
        }
        // If a comparison with this number exists, the request is a duplicate or the leader has restarted.
        self.maintenance.repairs.stop_following(with, number);
        let pass = Pass::answered(name, &shards, PassTask::sketch(), urgent);
        let answer = FollowerComparison {
            name,
            shards,
            urgent,
            patience: ComparisonTimeout::new(step.now.monotonic),
            sketch: None,
        };
        self.maintenance
            .repairs
            .answered
            .insert((with, number), answer);
        self.read_rows(step, pass);
    }

    fn send_symbols(
        &mut self,
        step: &mut Step<'_>,
        with: NodeId,
        number: u64,
        range: std::ops::Range<u32>,
    ) {
        let Some(answer) = self.maintenance.repairs.answered.get_mut(&(with, number)) else {
            return;
        };
        let Some(sketch) = &answer.sketch else {
            return;
        };
        answer.patience.wait(step.now.monotonic);
        let (rows, symbols) = (sketch.rows, sketch.symbols.part(range));
        if !symbols.range().is_empty() {
            let answer = Repair::Symbols {
                number,
                rows,
                symbols,
            };
            self.send_repair_message(step, with, answer);
        }
    }

    /// Handles a leader's request for rows.
    fn send_rows(&mut self, step: &Step<'_>, with: NodeId, number: u64, rows: Option<Vec<u32>>) {
        let answer = self.maintenance.repairs.answered.get_mut(&(with, number));
        if let Some(answer) = answer.filter(|answer| answer.sketch.is_some()) {
            answer.sketch = None;
            answer.patience = ComparisonTimeout::new(step.now.monotonic);
            let pass = Pass::answered(
                answer.name,
                &answer.shards,
                PassTask::find(rows),
                answer.urgent,
            );
            self.read_rows(step, pass);
        }
    }

    /// Merges a peer's version of a differing row.
    fn repair_row(&mut self, step: &mut Step<'_>, from: NodeId, (row, (retired, record)): SentRow) {
        let Ok(record) = Record::from_record(&record) else {
            // The record has a newer format, or was damaged in transit.
            step.note(Note::DamageMet);
            return;
        };
        let shard = row.shard();
        let Some(watermarks) = self.shards.get(&shard).map(|held| held.watermarks) else {
            return;
        };
        let is_old = retired < watermarks.gone || self.may_be_forgotten(&row, &record, retired);
        if is_old {
            // The sender may have read the row while it still had data that this replica has garbage-collected. Merging could restore that
            // data, so skip the row and compare the shard again later.
            self.compare_again(step.now.monotonic, from, shard);
            return self.align_watermarks(step, shard);
        }
        // The two rows are normally merged, because a disk fault may have affected either one. The sender's row replaces the local row only
        // if it is newer, and if the sender may have garbage-collected the local row's contents.
        let behind = watermarks.retired < retired;
        let outdated = self.record(step, &row).is_ok_and(|mine| {
            mine.is_some_and(|mine| {
                (mine.retired || behind) && mine.touched.newest() < record.touched.newest()
            })
        });
        let retired = if outdated { retired } else { Hlc::ZERO };
        // A change does not count as a repair if replication would have delivered it anyway.
        let missed = self.missing(shard, &record.touched).is_empty();
        match self.join_row(step, &row, record, retired) {
            Ok(true) if missed => {
                self.count_repaired_row(step, from);
                self.queue_unchecked_row(step, &row);
            }
            Ok(_) => {}
            Err(damage) => {
                self.handle_damage(step, damage);
            }
        }
    }

    /// Records a sample of the differing rows for the progress report.
    fn sample_differing_rows(&mut self, with: NodeId, rows: &[SentRow]) {
        let pair = self.maintenance.repairs.pairs.entry(with).or_default();
        rows.iter().for_each(|(row, _)| pair.name(row));
    }

    fn count_repaired_row(&mut self, step: &mut Step<'_>, with: NodeId) {
        step.note(Note::RowMended);
        self.maintenance
            .repairs
            .pairs
            .entry(with)
            .or_default()
            .mended += 1;
    }
}
