//! One simulated node: the real replica with a simulated disk and clock. This file starts, stops and damages the node, and
//! `node/driver.rs` runs its replica.

mod driver;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::event::Event;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::{NodeId, RegionId, Row};
use hansa_consistency::limits::CLOCK_RESERVE_MS;
use hansa_consistency::mutants::{Mutant, Rules};
use hansa_consistency::port::{Damaged, Family, Write};
use hansa_consistency::replica::{
    BatchSizes, Config, Opened, Replica, Retention, Standing, next_start, outliving,
};
use hansa_consistency::topology::Topology;
use hansa_consistency::value::State;
use hansa_consistency::version::Stamp;
use hansa_jepsen_check::nemesis::{Clock, Disk as DiskFault};

pub(crate) use self::driver::Batch;
use self::driver::Driver;
use super::disk::{self, Disk, LostEntry};
use super::early_messages::EarlyMessages;
use super::predictions::Predictions;
use super::replies::StepOutput;
use super::transactions::listed_indexes;

/// Wall time at the start of a run, milliseconds since 1970.
pub const EPOCH_MS: u64 = 1_800_000_000_000;
/// How long peers may rely on a node's clock report, in microseconds. It allows for several lost heartbeats.
pub(super) const CLOCK_REPORT_VALID_US: u64 = 6_000_000;

/// The effect of a crash on synced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The last synced groups are gone; 0 for none.
    Tail(usize),
    /// The disk was replaced by an empty one, without notifying the node.
    Whole,
}

/// The progress of merging a late row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merging {
    /// The row has not been submitted yet.
    Due,
    /// The row was submitted by the request with this number.
    Asked(u64),
    /// The request was answered.
    Done,
}

/// A kind of work that takes many steps. If a step does several kinds, the first kind counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BackgroundWork {
    ShardDeletion,
    LossRecovery,
    RowCopy,
    TombstoneCollection,
    Stage,
    Seal,
    History,
    Transfer,
    /// A promise has left the node before its sync.
    Promise,
    IndexPass,
}

/// A copy of a node's data directory.
#[derive(Clone, Debug)]
struct DiskSnapshot {
    disk: disk::Copy,
    start: u64,
    incarnation: u32,
}

/// One node.
#[derive(Debug)]
pub struct Node {
    /// The node's ID.
    pub id: NodeId,
    /// The node's region.
    pub region: RegionId,
    /// Incremented by every crash, which invalidates the events scheduled before it.
    pub life: u64,
    /// The replica; `None` while the node is down.
    pub replica: Option<Replica>,
    /// Its disk.
    pub disk: Disk,
    /// The registers whose tombstones its last step collected, with their strong versions.
    pub forgotten: Vec<(Row, u32)>,
    /// The same registers, with the stamps of their tombstones.
    pub(super) collected: Vec<(Row, Stamp)>,
    /// The log entries that its last step has written.
    pub logged: Vec<Write>,
    /// The values that its last step has sent or logged, and that a message could omit.
    pub(super) originals: super::omitted::Originals,
    /// The conflicts that its last step has recorded.
    pub(super) conflicts: Vec<Write>,
    /// The rows, index entries and records of indexes that its last step has written or deleted.
    pub(super) written: Vec<Write>,
    /// The replies of its last step, and the shards that the step has released.
    pub(super) output: StepOutput,
    /// Whether it has started with a new store after an eviction.
    pub renewed: bool,
    /// The late rows of the outdated stores that are not merged in yet, oldest first.
    pub aside: VecDeque<Vec<(Row, State, Merging)>>,
    /// How far its wall clock is off, milliseconds.
    pub skew_ms: i64,
    /// The time of the replica's next timer, in microseconds of run time.
    pub wake_us: Option<u64>,
    /// When that timer is due. The world postpones `wake_us` to the next microsecond if the timer is already due.
    timer_due_us: Option<u64>,
    /// When the newest group will be released.
    pub release_us: u64,
    /// The hybrid clock of the current process at its startup.
    pub greeted: Hlc,
    /// Whether it has lost synced data.
    pub lost_data: bool,
    /// Whether its only loss was limited to shards that have other voters.
    pub(super) is_loss_partial: bool,
    /// The retention settings of its logs.
    pub retention: Retention,
    /// The batch sizes of its next start.
    pub(super) batches: BatchSizes,
    /// The background work of its last step.
    pub(super) work: Option<BackgroundWork>,
    /// When its store is checked next, in microseconds of the run.
    pub(super) check_due_us: u64,
    /// Whether its last step was the first since startup to request votes after a data loss.
    pub(super) begins_vote_recovery: bool,
    has_requested_votes: bool,
    /// The check of the predicted reads.
    pub(super) predictions: Predictions,
    /// The messages that left before a sync.
    pub(super) early: EarlyMessages,
    /// The active disk fault.
    pub disk_fault: DiskFault,
    /// Whether its disk has failed. The node then rejects all requests until it restarts.
    pub stranded: bool,
    /// Whether its process is paused.
    pub paused: bool,
    /// Its CPU share in percent.
    pub processor: u8,
    /// The time until which its CPU is busy, in microseconds of run time.
    pub busy_until_us: u64,
    /// The total time by which restarts may have advanced its hybrid clock to the reserved bound, in milliseconds.
    pub reserved_ms: u64,
    /// The number of startups that ended before the peers' replies were received and stored.
    pub unanswered: usize,
    /// The largest lead of its wall clock over the true time so far, in milliseconds.
    pub ahead_ms_max: i64,
    /// Recent leads of its wall clock in milliseconds, largest first. Each has the run time in microseconds until which peers may
    /// rely on it.
    ahead_lately: Vec<(i64, u64)>,
    /// The wall clock's setting, and its start in microseconds of run time.
    clock: (Clock, u64),
    /// A saved copy of its identity and disk.
    kept: Option<DiskSnapshot>,
    /// Whether its damaged store was put aside, so that it opens as one that lost data.
    rebuilt: bool,
    /// Its monotonic clock at the start of the run.
    boot: Duration,
    start: u64,
    incarnation: u32,
    driver: Driver,
}

impl Node {
    /// Creates a node that has never started. `boot` is the initial value of its monotonic clock.
    #[must_use]
    pub fn new(
        id: NodeId,
        region: RegionId,
        skew_ms: i64,
        incarnation: u32,
        boot: Duration,
    ) -> Node {
        Node {
            id,
            region,
            life: 0,
            replica: None,
            disk: Disk::default(),
            forgotten: Vec::new(),
            collected: Vec::new(),
            logged: Vec::new(),
            originals: Default::default(),
            conflicts: Vec::new(),
            written: Vec::new(),
            output: StepOutput::default(),
            renewed: false,
            aside: VecDeque::new(),
            skew_ms,
            wake_us: None,
            timer_due_us: None,
            release_us: 0,
            greeted: Hlc::ZERO,
            lost_data: false,
            is_loss_partial: false,
            retention: Retention::default(),
            batches: BatchSizes::default(),
            work: None,
            check_due_us: 0,
            begins_vote_recovery: false,
            has_requested_votes: false,
            predictions: Predictions::default(),
            early: EarlyMessages::default(),
            disk_fault: DiskFault::Healthy,
            stranded: false,
            paused: false,
            processor: 100,
            busy_until_us: 0,
            reserved_ms: 0,
            unanswered: 0,
            ahead_ms_max: i64::MIN,
            ahead_lately: Vec::new(),
            clock: (Clock::True, 0),
            kept: None,
            rebuilt: false,
            boot,
            start: 0,
            incarnation,
            driver: Driver::default(),
        }
    }

    /// Gives a node that has never started the same monotonic clock and incarnation as every other such node.
    pub(super) fn make_uniform(&mut self) {
        (self.boot, self.incarnation) = (Duration::from_secs(1000), 4711);
    }

    /// The node's clocks at a moment of the run.
    #[must_use]
    pub fn now(&self, now_us: u64) -> Now {
        let truth = (EPOCH_MS + now_us / 1000).saturating_add_signed(self.skew_ms);
        let (clock, since_us) = self.clock;
        let passed = now_us.saturating_sub(since_us) / 1000;
        let wall_ms = match clock {
            Clock::True => truth,
            Clock::Offset(ms) => truth.saturating_add_signed(ms),
            Clock::Rate(permille) => truth - passed + passed * permille / 1000,
            Clock::Frozen => truth - passed,
        };
        Now {
            monotonic: self.boot + Duration::from_micros(now_us),
            wall_ms,
        }
    }

    /// Returns the lead of its wall clock over the true time, in milliseconds.
    #[must_use]
    pub fn clock_ahead_ms(&self, now_us: u64) -> i64 {
        self.now(now_us).wall_ms as i64 - (EPOCH_MS + now_us / 1000) as i64
    }

    /// Records the wall clock's lead, and returns the largest lead that peers may assume from the node's latest reports.
    pub fn look_at_clock(&mut self, now_us: u64) -> i64 {
        let ahead_ms = self.clock_ahead_ms(now_us);
        self.ahead_ms_max = self.ahead_ms_max.max(ahead_ms);
        let lately = &mut self.ahead_lately;
        lately.retain(|(ms, until_us)| *ms > ahead_ms && *until_us >= now_us);
        lately.push((ahead_ms, now_us + CLOCK_REPORT_VALID_US));
        lately[0].0
    }

    /// Changes the wall clock's setting.
    pub fn set_clock(&mut self, clock: Clock, now_us: u64) {
        self.clock = (clock, now_us);
    }

    /// Opens the replica on the disk's contents.
    ///
    /// # Errors
    /// Returns the replica's error if the store is invalid.
    pub fn start(
        &mut self,
        topology: &Arc<Topology>,
        rules: Rules,
        now_us: u64,
        seed: u64,
    ) -> Result<(), String> {
        self.disk.settle();
        self.disk.note_startup(now_us);
        let wall = Duration::from_millis(self.now(now_us).wall_ms);
        self.start = next_start(self.start, wall, seed);
        self.reserved_ms += CLOCK_RESERVE_MS;
        let config = Config {
            node: self.id,
            topology: topology.clone(),
            rules,
            retention: self.retention,
        };
        let stored = self.probe(&config, now_us)?;
        let lost = stored < self.disk.sequence_file();
        if lost && !rules.broken(Mutant::IncarnationReused) {
            self.renew_incarnation();
        }
        let opened = self.opened(lost || self.rebuilt || self.renewed);
        let replica = Replica::open(config, opened, seed, self.now(now_us), &self.disk);
        let mut replica = replica.map_err(|error| error.to_string())?;
        replica.read_catalogs_with(listed_indexes);
        let resize = Event::Resize(Box::new(self.batches));
        replica.handle(self.now(now_us), resize, &self.disk, &mut Vec::new());
        self.greeted = replica.status(self.now(now_us)).hlc;
        let lost_data = self.lost_data || self.renewed;
        self.early.restarted(&replica, &self.disk, lost_data);
        self.replica = Some(replica);
        self.driver = Driver::new(rules, stored);
        self.wake_us = None;
        self.timer_due_us = None;
        self.has_requested_votes = false;
        self.stranded = false;
        // Merge progress is saved per page, and all rows of a run fit in one page, so start over.
        self.aside
            .iter_mut()
            .flatten()
            .for_each(|it| it.2 = Merging::Due);
        Ok(())
    }

    /// Ends the process without a power cut. The oldest `handed_over` unsynced groups survive.
    pub fn end(&mut self, handed_over: usize) {
        self.end_batch();
        self.replica = None;
        self.life += 1;
        self.release_us = 0;
        (self.paused, self.stranded) = (false, false);
        self.disk.end_process(handed_over);
    }

    /// Handles a disk failure. The running replica is ahead of the disk, so it is discarded with all its unsynced writes.
    pub fn strand(&mut self) {
        self.end(0);
        self.stranded = true;
    }

    /// How much longer than usual a sync takes, microseconds.
    #[must_use]
    pub fn sync_takes_longer_us(&self) -> u64 {
        match self.disk_fault {
            DiskFault::Slow(ms) => ms * 1000,
            _ => 0,
        }
    }

    /// Returns whether a sync would fail now.
    #[must_use]
    pub fn disk_fails(&self) -> bool {
        // A node stops at its first failed sync, so one failure has the same effect as permanent failure.
        let fails = matches!(
            self.disk_fault,
            DiskFault::FailSyncs | DiskFault::FailSync | DiskFault::Full
        );
        fails && !self.disk.is_clean()
    }

    /// Sets the whole store aside, as `--rebuild` does, after startup found a damaged record. Returns the log entries that had been
    /// durable.
    pub fn put_aside(&mut self) -> Vec<LostEntry> {
        self.renew_incarnation();
        (self.rebuilt, self.lost_data, self.is_loss_partial) = (true, true, false);
        self.disk.wipe()
    }

    /// Sets an outdated store aside, and starts a new store with the records that outlive an eviction. Returns the old store's log
    /// entries.
    ///
    /// # Errors
    /// When the old store is damaged.
    pub fn renew(&mut self, eviction: &Eviction) -> Result<Vec<LostEntry>, Damaged> {
        self.disk.settle();
        let write = |(key, record)| Write {
            family: Family::Meta,
            key,
            value: Some(record),
        };
        let records = outliving(&self.disk, self.id, eviction)?;
        let rows = self.disk.records().into_iter();
        let late = rows.filter(|(_, it)| it.touched.get(self.region) > eviction.known);
        let late =
            late.filter_map(|(key, it)| Some((Row::from_bytes(key)?, it.state, Merging::Due)));
        self.aside.push_back(late.collect());
        let entries = self.disk.wipe();
        self.disk
            .write(&records.into_iter().map(write).collect::<Vec<_>>());
        self.disk.settle();
        self.renew_incarnation();
        self.renewed = true;
        Ok(entries)
    }

    /// Saves a copy of the data.
    pub fn keep(&mut self) {
        self.kept = Some(DiskSnapshot {
            disk: self.disk.copy(),
            start: self.start,
            incarnation: self.incarnation,
        });
    }

    /// Puts the copy back, if there is one. Returns the log entries that had been durable and are gone.
    pub fn restore(&mut self) -> Vec<LostEntry> {
        let Some(kept) = self.kept.clone() else {
            return Vec::new();
        };
        (self.lost_data, self.is_loss_partial) = (true, false);
        self.start = kept.start;
        self.incarnation = kept.incarnation;
        self.disk.restore(&kept.disk)
    }

    /// The store sequence that the store itself shows.
    fn probe(&self, config: &Config, now_us: u64) -> Result<u64, String> {
        let opened = self.opened(false);
        let replica = Replica::open(config.clone(), opened, 0, self.now(now_us), &self.disk);
        Ok(replica.map_err(|error| error.to_string())?.store_sequence())
    }

    fn opened(&self, lost: bool) -> Opened {
        Opened {
            incarnation: self.incarnation,
            start: self.start,
            lost,
        }
    }

    /// Counts the current startup as unanswered if necessary. Call this just before the process ends.
    pub fn count_start(&mut self, now_us: u64) {
        let now = self.now(now_us);
        let votes = |it: &Replica| it.status(now).standing == Standing::Voting;
        let answered = self.replica.as_ref().is_some_and(votes) && self.disk.is_clean();
        self.unanswered += usize::from(!answered);
    }

    /// The machine loses power. Returns the log entries that had been durable and are gone.
    pub fn crash(&mut self, damage: Damage) -> Vec<LostEntry> {
        self.replica = None;
        self.life += 1;
        self.release_us = 0;
        match damage {
            Damage::Tail(tail) => {
                self.lost_data |= tail > 0;
                self.is_loss_partial &= tail == 0;
                self.disk.crash(tail)
            }
            Damage::Whole => {
                (self.lost_data, self.is_loss_partial) = (true, false);
                // A fresh identity.
                self.start = 0;
                self.renew_incarnation();
                self.disk.wipe()
            }
        }
    }

    fn renew_incarnation(&mut self) {
        self.incarnation = self.incarnation.wrapping_mul(31).wrapping_add(7).max(1);
    }
}
