//! Simulated change stream readers, which switch between nodes and resume from their cursors.
//!
//! Half of the readers are slow: they pause for seconds, during which history expires and tombstones are collected. The
//! simulator also saves copies of readers at random times, and resumes them at the end of the run.
//!
//! A page flagged `again` may repeat changes. A violation names one of these properties:
//!
//! - R1: a copy that is maintained from the current changes ends up equal to the database.
//! - R2: every acknowledged eventual or session write to a register is delivered, unless the stream reports lost writes
//!   or an insufficient change history, or the writer was evicted.
//! - R3: no version is delivered twice, unless `again` is set, a region was evicted, or the change history is too short
//!   to know. After a disk loss, a second log entry can repeat a version.
//! - R4: the entries of a page are in timestamp order. A page from a feed's cache joins several reads, so at level
//!   `eventual` it is ordered only within each region. With `order_by_key`, it is ordered within each region and shard.
//! - R5: the current versions of a row only increase, unless `again` is set, a deletion lies between them, or the stream later reports
//!   that the newer one may be lost.
//! - R6: a node accepts every cursor within the configured history, unless the node received rows instead of log
//!   entries outside of rebalancing. This is checked even if no reader is that far behind. It also accepts the cursors that it
//!   gives to new streams.
//! - R7: at level `stable`, a majority of the shard's replicas in every region has a version by the time it is delivered.
//!   With `writers_only`, this holds for every region that writes. Every replica has it by the time a backup reads it at that level.
//! - R11: rebalancing does not shorten the change history. A reader may have to wait for it, but only in the stage `moved`. A new replica
//!   has the horizons of the old replicas before that stage.
//! - R12: a change is marked current exactly if it describes the row at the time of the read. This includes rows whose
//!   tombstones were collected.
//! - R13: a feed returns the same changes as reads of the store at each of its tips, and sets `more` exactly if it has further pages.
//! - R14: if a majority of each shard's replicas in every region of a keyspace has worked for 20 seconds, the stable
//!   timestamp at those replicas is less than 20 seconds old. With `writers_only`, only the regions that write must work.
//! - R15: the replay of a backup equals the database, also when tombstones are collected.
//! - R16: in a backup, a strong write counts no later than its acknowledgment, and no change counts before it was sent.
//! - R17: the eventual and session writes of one node to one register arrive in order, unless `again` is set, the node's region was
//!   seven seconds behind, a node has lost data or was evicted, or the topology has changed. A duplicate that R3 allows can arrive later.
//!
//! | File | Contents |
//! | --- | --- |
//! | `store.rs` | Reading a page from a disk, and R12 |
//! | `feeds.rs` | Reading through a node's feed, and R13 |
//! | `shares.rs` | Building a page from several nodes |
//! | `history.rs` | R6 and R11 |
//! | `strong.rs` | The strong readers, and R8 to R10 |
//! | `facts.rs` | The settings and events of a run that limit R7, R15 and R16 |
//! | `stable.rs` | R7 |
//! | `progress.rs` | R14 |
//! | `backups.rs` | The readers of continuous backups |
//! | `replay.rs` | R15 |
//! | `dating.rs` | R16 |
//! | `order.rs` | R17 |

mod backups;
mod dating;
mod facts;
mod feeds;
mod history;
mod order;
mod progress;
mod replay;
mod shares;
mod stable;
mod store;
mod strong;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hansa_consistency::changes::{ChangesError, Cursor, Kind, Page, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::replica::{Resolved, Status};
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::value::State;
use hansa_consistency::version::STAMP_BYTES;
use hansa_jepsen_check::random::Random;

use self::backups::Backup;
pub(super) use self::backups::SavedRows;
use self::dating::Writes;
pub(super) use self::facts::Facts;
use self::feeds::{FeedKey, Feeds};
use self::history::HistoryBound;
use self::order::WriteOrder;
pub(super) use self::progress::StableProgress;
use self::shares::Shares;
use self::strong::StrongReader;
use super::network::Network;
use super::node::Node;

/// The maximum time between two reads of a reader, in microseconds.
pub const READ_EVERY_US: u64 = 150_000;

/// The number of reads for which a reader waits at a node that is behind its cursor, before the cursor goes back.
const PATIENCE: u32 = 12;

/// The number of nodes that reject a cursor as too old before its reader starts again with the rows.
const REJECTIONS_MAX: u32 = 3;

/// The longest pause of a slow reader, in microseconds.
const PAUSE_US_MAX: u64 = 6_000_000;

/// At the end of a run, a reader needs only a few reads of unlimited size. This bound stops a stream that does not advance.
const FINAL_READS_MAX: usize = 16;

/// The number of saved readers for each keyspace.
const SAVED_PER_KEYSPACE: usize = 2;

/// A version of a register: its row and its stamp.
type Version = (Row, Bytes);

/// One reader of one keyspace.
#[derive(Clone, Debug)]
struct Reader {
    keyspace: KeyspaceId,
    at: NodeId,
    /// Whether its pages come from several nodes, even if one node has all shards. Otherwise it uses the node's feed.
    gathers: bool,
    is_slow: bool,
    paused_until_us: u64,
    waited: u32,
    /// How often its cursor was too old since it last received a page.
    rejections: u32,
    /// `None` before the reader starts or restarts.
    cursor: Option<Cursor>,
    begins_with_rows: bool,
    level: ChangeLevel,
    /// Whether the reader turns `writers_only` or `order_by_key` on or off whenever it moves to another node.
    alternates: bool,
    copy: BTreeMap<Row, RowChange>,
    told: BTreeSet<Version>,
    /// The versions delivered since the reader last went back or restarted, each with the time of its log entry.
    told_lately: BTreeMap<Version, Hlc>,
    current: BTreeMap<Row, Bytes>,
    /// The violations of R5 that a report of lost writes can still explain. It arrives only when the cursor has passed the whole loss.
    unexplained: Vec<String>,
    order: WriteOrder,
    /// For each page of rows, its end and the time up to which it includes the writes to those rows.
    pages: Vec<(Option<Bytes>, Hlc)>,
}

/// All readers of a run.
#[derive(Debug)]
pub struct Readers {
    random: Random,
    all: Vec<Reader>,
    strong: Vec<StrongReader>,
    backups: Vec<Backup>,
    /// Copies of readers, by keyspace and slot, that resume at the end of the run.
    saved: BTreeMap<(KeyspaceId, usize), Reader>,
    feeds: Feeds,
    acknowledged: BTreeSet<Version>,
    pub(super) history: HistoryBound,
    pub(super) facts: Facts,
    pub(super) progress: StableProgress,
    pub(super) writes: Writes,
    /// The nodes that were ever evicted. Their late writes may get other versions.
    pub(super) evicted: BTreeSet<NodeId>,
    /// Whether any node has lost data.
    has_lost_data: bool,
    /// The number of rounds of reads so far.
    rounds: usize,
    violations: Vec<String>,
}

/// Extracts the stamp from a register's etag. The etags of other types have different lengths.
fn stamp(etag: &Bytes, is_register: bool) -> Option<Bytes> {
    (is_register && etag.len() >= STAMP_BYTES).then(|| etag.slice(..STAMP_BYTES))
}

fn clock_of(stamp: &Bytes) -> Hlc {
    Hlc(stamp[4..12].iter().fold(0, |n, it| n << 8 | u64::from(*it)))
}

/// The node that made an eventual or session write.
fn writer_of(stamp: &Bytes) -> NodeId {
    NodeId(u16::from_be_bytes([stamp[13], stamp[14]]))
}

/// Draws the size of a page. One third of the pages are as small as possible.
fn page_bytes(random: &mut Random) -> usize {
    random.below(1500).saturating_sub(500) as usize
}

impl Readers {
    /// Creates four readers per keyspace: one replays all changes, one starts with the rows at a random time, one uses level `stable`,
    /// and one uses level `strong`. Each keyspace also gets a backup at level `eventual` and one at level `stable`.
    ///
    /// The first three readers each keep `order_by_key` or `writers_only` on, keep it off, or alternate.
    #[must_use]
    pub fn new(seed: u64, keyspaces: u16) -> Readers {
        let mut random = Random::new(!seed);
        let mode = |number: u16| Random::new(seed.rotate_left(32) ^ u64::from(number)).below(3);
        let reader = |number: u16| Reader {
            keyspace: KeyspaceId(number / 3),
            at: NodeId(0),
            gathers: random.chance(400),
            is_slow: random.chance(500),
            paused_until_us: 0,
            waited: 0,
            rejections: 0,
            cursor: None,
            begins_with_rows: number % 3 == 1,
            level: match number % 3 {
                2 if mode(number) == 0 => ChangeLevel::StableInWriters,
                2 => ChangeLevel::Stable,
                _ if mode(number) == 0 => ChangeLevel::Eventual,
                _ => ChangeLevel::EventualByKey,
            },
            alternates: mode(number) == 1,
            copy: BTreeMap::new(),
            told: BTreeSet::new(),
            told_lately: BTreeMap::new(),
            current: BTreeMap::new(),
            unexplained: Vec::new(),
            order: WriteOrder::default(),
            pages: Vec::new(),
        };
        let all = (0..3 * keyspaces).map(reader).collect();
        let backups = (0..keyspaces).flat_map(|it| {
            [ChangeLevel::Eventual, ChangeLevel::Stable]
                .map(|level| Backup::new(seed, KeyspaceId(it), level))
        });
        Readers {
            random,
            all,
            strong: (0..keyspaces)
                .map(|it| StrongReader::new(seed, KeyspaceId(it)))
                .collect(),
            backups: backups.collect(),
            saved: BTreeMap::new(),
            feeds: Feeds::new(seed),
            acknowledged: BTreeSet::new(),
            history: HistoryBound::default(),
            facts: Facts::default(),
            progress: StableProgress::default(),
            writes: Writes::default(),
            evicted: BTreeSet::new(),
            has_lost_data: false,
            rounds: 0,
            violations: Vec::new(),
        }
    }

    /// Checks R6 and R11 for one keyspace at one node.
    fn probe_history(&mut self, world: &Surroundings<'_>, id: NodeId, keyspace: KeyspaceId) {
        if let Some((node, resolved)) = world.some_shards(id, keyspace, ChangeLevel::Eventual) {
            let wrong = self.history.probe(node, &resolved, world.now_us);
            self.violations.extend(wrong);
        }
    }

    /// Checks R14. `statuses` has the status of every running node.
    pub(super) fn check_progress(
        &mut self,
        world: &Surroundings<'_>,
        network: &Network,
        statuses: &[Status],
    ) {
        // A node that has lost data stops the streams until it has recovered, and a wrong clock distorts the age of a timestamp.
        if !self.facts.has_lost_data && self.history.clock_error_ms().is_some() {
            let wrong = self.progress.check(world, network, statuses);
            self.violations.extend(wrong);
        }
    }

    /// Records an acknowledged write to a register.
    pub fn acknowledged(&mut self, row: &Row, etag: &Bytes, is_strong: bool) {
        let Some(version) = stamp(etag, true) else {
            return;
        };
        let mut readers = self.strong.iter_mut();
        match readers.find(|it| is_strong && it.keyspace == row.shard().keyspace) {
            Some(reader) => reader.acknowledged(row, &version),
            None => drop(self.acknowledged.insert((row.clone(), version))),
        }
    }

    /// Versions up to this clock value may be delivered twice. [`Hlc::ZERO`] if no version may.
    fn repeats_until(&self, world: &Surroundings<'_>) -> Hlc {
        let begin = self.history.latest(world.nodes, world.now_us);
        match !self.evicted.is_empty() || (self.has_lost_data && begin > Hlc::ZERO) {
            true => Hlc(u64::MAX),
            false => begin,
        }
    }

    /// The keyspaces that exist and have readers.
    fn keyspaces(&self, world: &Surroundings<'_>) -> Vec<KeyspaceId> {
        let all = self.strong.iter().map(|it| it.keyspace);
        all.filter(|it| (world.shards)(*it) > 0).collect()
    }

    /// Each reader that is not paused reads once. Returns the time until the next round, in microseconds.
    pub fn read(&mut self, world: &Surroundings<'_>) -> u64 {
        let ids: Vec<NodeId> = world.nodes.keys().copied().collect();
        let keyspaces = self.keyspaces(world);
        self.rounds += 1;
        self.has_lost_data |= world.nodes.values().any(|it| it.lost_data);
        if let Some(id) = self.random.pick(&ids)
            && let Some(keyspace) = self.random.pick(&keyspaces)
        {
            self.probe_history(world, *id, *keyspace);
        }
        for index in 0..self.all.len() {
            if keyspaces.contains(&self.all[index].keyspace) {
                self.act(index, world, &ids);
            }
        }
        let is_inexact = world.renames || self.repeats_until(world) > Hlc::ZERO;
        let strong = self.strong.iter_mut();
        for reader in strong.filter(|it| keyspaces.contains(&it.keyspace)) {
            reader.read(world, &mut self.feeds, is_inexact);
        }
        let backups = self.backups.iter_mut();
        for backup in backups.filter(|it| keyspaces.contains(&it.keyspace)) {
            backup.read(world, &self.facts);
        }
        let used = self.all.iter().map(Reader::feed);
        let used: BTreeSet<FeedKey> = used
            .chain(self.strong.iter().map(StrongReader::feed))
            .collect();
        self.feeds.retain(|it| used.contains(it));
        self.violations.append(&mut self.feeds.violations);
        self.random.between(1_000, READ_EVERY_US)
    }

    /// One reader's turn in a round.
    fn act(&mut self, index: usize, world: &Surroundings<'_>, ids: &[NodeId]) {
        let reader = &self.all[index];
        if world.now_us < reader.paused_until_us {
            // The feed continues, so the reader later finds several pages in the cache, or has fallen out of the cache.
            if !reader.gathers && self.random.chance(300) {
                self.feeds.follow(world, reader.feed());
            }
            return;
        }
        let is_late = reader.cursor.is_none() && reader.begins_with_rows;
        if is_late && self.random.chance(970) {
            return;
        }
        let room = page_bytes(&mut self.random);
        let is_served = self.read_once(index, world, room).is_some();
        let (reader, random) = (&mut self.all[index], &mut self.random);
        if reader.rejections > 0 || random.chance(if is_served { 50 } else { 100 }) {
            reader.at = random.pick(ids).copied().unwrap_or(reader.at);
            reader.gathers = random.chance(400);
            reader.level = match reader.level {
                ChangeLevel::Stable if reader.alternates => ChangeLevel::StableInWriters,
                ChangeLevel::StableInWriters if reader.alternates => ChangeLevel::Stable,
                ChangeLevel::Eventual if reader.alternates => ChangeLevel::EventualByKey,
                ChangeLevel::EventualByKey if reader.alternates => ChangeLevel::Eventual,
                level => level,
            };
        }
        if reader.is_slow && random.chance(100) {
            let longest = match random.chance(200) {
                true => PAUSE_US_MAX,
                false => PAUSE_US_MAX / 10,
            };
            reader.paused_until_us = world.now_us + random.below(longest);
        }
        // As in reservoir sampling, each round is about equally likely to be the last one that fills a slot.
        if reader.cursor.is_some() && random.below(self.rounds as u64) == 0 {
            let slot = random.below(SAVED_PER_KEYSPACE as u64) as usize;
            self.saved.insert((reader.keyspace, slot), reader.clone());
        }
    }

    /// Reads one page. Returns whether more changes are available, or `None` if no page was delivered.
    fn read_once(&mut self, index: usize, world: &Surroundings<'_>, room: usize) -> Option<bool> {
        let repeats_until = self.repeats_until(world);
        let reader = &mut self.all[index];
        let shares = Shares::of(
            world,
            reader.at,
            reader.keyspace,
            reader.level,
            reader.gathers,
        )?;
        let cursor = reader
            .cursor
            .get_or_insert_with(|| match reader.begins_with_rows {
                true => shares.now().with_rows(),
                false => shares.now().before(Hlc::ZERO),
            });
        if let Some((node, horizon)) = shares.horizon_after(cursor) {
            if horizon > self.history.allowed_horizon(node) {
                self.violations.push(format!(
                    "R6: node {} claims that its store began at {horizon:?}",
                    node.id.0
                ));
            }
            return reader.rejected();
        }
        reader.waited += 1;
        if !shares.cover(cursor) && (reader.waited < PATIENCE || reader.level.is_stable()) {
            return None;
        }
        reader.waited = 0;
        let page = match shares.read(&mut self.feeds, reader.level, cursor, room)? {
            Ok(page) if page.lost.is_empty() => page,
            Ok(_) => {
                reader.begin_anew();
                return Some(true);
            }
            Err(ChangesError::TooOld { .. }) if shares.await_history() => return None,
            Err(ChangesError::TooOld { oldest }) => {
                let allowed = |it| self.history.allowed(it, reader.keyspace, world.now_us);
                if shares.nodes().all(|it| oldest > allowed(it)) {
                    self.violations.push(format!(
                        "R6: the history of node {} or a neighbour begins at {oldest:?}",
                        reader.at.0
                    ));
                }
                return reader.rejected();
            }
            Err(ChangesError::Damaged(_) | ChangesError::TooManyEnds) => return None,
        };
        reader.rejections = 0;
        let (more, at_ms) = (page.more, world.now_us / 1000);
        let mut wrong = Vec::new();
        if let Some(topology) = self.facts.intact_topology()
            && let Some(error_ms) = self.history.clock_error_ms()
            && self.evicted.is_empty()
        {
            let latest_ms = world.nodes[&reader.at].now(world.now_us).wall_ms + 2 * error_ms;
            wrong = reader
                .order
                .check(world, topology, latest_ms, repeats_until, cursor, &page);
        }
        wrong.extend(reader.take(page, world, &self.facts, repeats_until));
        let at = reader.at.0;
        let placed = |it| format!("{it}, to reader {index} by node {at} at {at_ms} ms");
        self.violations.extend(wrong.into_iter().map(placed));
        Some(more)
    }

    /// Lets each reader read to the end of the idle cluster, and compares its copy with the database. Returns all violations.
    pub fn finish(mut self, world: &Surroundings<'_>) -> Vec<String> {
        self.violations.extend(self.history.check_horizons());
        let mut sound = BTreeMap::new();
        for keyspace in self.keyspaces(world) {
            let ids = || world.nodes.keys().copied();
            ids().for_each(|id| self.probe_history(world, id, keyspace));
            let tips = ids().filter_map(|it| world.tip(it, keyspace, ChangeLevel::Eventual));
            let tips: Vec<_> = tips.filter(|it| world.is_sound(it)).collect();
            sound.insert(keyspace, tips);
        }
        self.all
            .extend(std::mem::take(&mut self.saved).into_values());
        for index in 0..self.all.len() {
            let keyspace = self.all[index].keyspace;
            // The longest history is the most likely to accept an old cursor.
            let tips = sound.get(&keyspace).into_iter().flatten();
            let longest = tips.min_by_key(|it| self.history.allowed(it.0, keyspace, world.now_us));
            let Some((node, resolved)) = longest else {
                continue;
            };
            let reader = &mut self.all[index];
            // Use level `eventual`, because a node that permanently lost its vote holds back the stable time.
            (reader.at, reader.waited, reader.level) = (node.id, PATIENCE, ChangeLevel::Eventual);
            reader.gathers = false;
            for _ in 0..FINAL_READS_MAX {
                self.all[index].rejections = REJECTIONS_MAX;
                if self.read_once(index, world, usize::MAX) != Some(true) {
                    break;
                }
            }
            let reader = &self.all[index];
            self.violations.extend_from_slice(&reader.unexplained);
            let records = node.disk.records();
            // An idle cluster can still spread the shares of a quota, and a stream delivers that write only once it is resolved.
            let is_compared = |row: &Row| {
                records.get(row.as_bytes()).is_none_or(|it| {
                    !matches!(it.state, State::Quota(_)) || resolved.times.covers(&it.touched)
                })
            };
            let rows = records.iter();
            let rows =
                rows.filter_map(|(key, it)| Some((Row::from_bytes(key.clone())?, &it.state)));
            let rows = rows.filter(|it| it.0.shard().keyspace == keyspace && !it.0.is_internal());
            // Skip the rows that expire, because they also expire in the copy.
            let lasting = rows.filter(|it| it.1.is_found(Hlc(u64::MAX)));
            let shown: BTreeSet<_> = lasting
                .map(|it| (it.0, it.1.etag_of_read(Hlc::ZERO)))
                .collect();
            let kept = reader.copy.values().filter(|it| it.expires_at == Hlc::ZERO);
            let kept: BTreeSet<_> = kept.map(|it| (it.row.clone(), it.etag.clone())).collect();
            if let Some(differs) = shown
                .symmetric_difference(&kept)
                .find(|it| is_compared(&it.0))
            {
                let (side, cursor) = (kept.contains(differs), &reader.cursor);
                self.violations.push(format!(
                    "R1: the copy of reader {index} differs in {differs:?}; in the copy: {side}; {cursor:?} {resolved:?}"
                ));
            }
            let due = |it: &&Version| {
                it.0.shard().keyspace == keyspace && clock_of(&it.1) > reader.read_at(&it.0)
            };
            let mut due = self
                .acknowledged
                .iter()
                .filter(due)
                .filter(|it| !self.evicted.contains(&writer_of(&it.1)));
            if let Some(missing) = due.find(|it| !reader.told.contains(*it)) {
                let text = format!("R2: reader {index} was never told {missing:?}");
                self.violations.push(text);
            }
        }
        for backup in std::mem::take(&mut self.backups) {
            let wrong = self.finish_backup(world, backup);
            self.violations.extend(wrong);
        }
        let is_inexact = world.renames || self.repeats_until(world) > Hlc::ZERO;
        for reader in self.strong {
            let wrong = reader.finish(world, &mut self.feeds, is_inexact);
            self.violations.extend(wrong);
        }
        self.violations.append(&mut self.feeds.violations);
        self.violations
    }

    /// Returns the backup of each keyspace, if it is complete.
    pub(super) fn archives(&mut self, world: &Surroundings<'_>) -> Vec<Option<SavedRows>> {
        let keyspaces = self.keyspaces(world);
        let archive = |keyspace: KeyspaceId| {
            let mut backups = self.backups.iter_mut().filter(|it| it.keyspace == keyspace);
            backups.find_map(|it| it.archive(world, &self.facts))
        };
        keyspaces.into_iter().map(archive).collect()
    }

    /// Lets a backup read to the end, and checks R15 and R16. Returns all of its violations.
    fn finish_backup(&self, world: &Surroundings<'_>, mut backup: Backup) -> Vec<String> {
        // The late writes of an evicted region enter a backup at the time of their merge, and with other versions.
        let source = backup.catch_up(world, &self.facts);
        let source = source.filter(|_| self.evicted.is_empty());
        let (rows, mut wrong) = (backup.rows, backup.violations);
        if let Some((node, resolved)) = &source
            && !self.facts.may_have_lost_writes()
        {
            wrong.extend(replay::difference(&rows, node, resolved, &self.facts));
        }
        if let Some(error_ms) = self.history.clock_error_ms() {
            wrong.extend(self.writes.dated_early(&rows, error_ms));
            if source.is_some() && self.facts.keeps_dates() {
                wrong.extend(self.writes.dated_late(&rows, error_ms));
            }
        }
        wrong
    }
}

impl Reader {
    /// Returns the time up to which the page containing a row includes that row's writes.
    fn read_at(&self, row: &Row) -> Hlc {
        let has_row = |end: &Bytes| row.as_bytes() < end;
        let page = self
            .pages
            .iter()
            .find(|it| it.0.as_ref().is_none_or(has_row));
        page.map_or(Hlc::ZERO, |it| it.1)
    }

    fn feed(&self) -> FeedKey {
        (self.at, self.keyspace, self.level)
    }

    /// Handles a cursor that is too old. Like the SDK, the reader tries other nodes before it starts again with the rows.
    fn rejected(&mut self) -> Option<bool> {
        self.rejections += 1;
        if self.rejections < REJECTIONS_MAX {
            return None;
        }
        self.begin_anew();
        Some(true)
    }

    fn begin_anew(&mut self) {
        self.rejections = 0;
        (self.cursor, self.begins_with_rows) = (None, true);
        self.copy.clear();
        self.pages.clear();
        self.unexplained.clear();
        self.current.clear();
        self.told_lately.clear();
        self.order = WriteOrder::default();
    }

    /// Applies a page to the reader's state, and returns the violations.
    fn take(
        &mut self,
        page: Page,
        world: &Surroundings<'_>,
        facts: &Facts,
        repeats_until: Hlc,
    ) -> Vec<String> {
        if page.again {
            self.current.clear();
            self.told_lately.clear();
        }
        let (mut wrong, mut last) = (Vec::new(), BTreeMap::new());
        for change in page.changes {
            let (row, is_row) = (change.row.clone(), change.kind == Kind::Row);
            match stamp(&change.etag, (world.is_register)(&row)) {
                Some(stamp) if !is_row => {
                    let version = (row.clone(), stamp.clone());
                    self.told.insert(version.clone());
                    let earlier = self.told_lately.insert(version, change.logged);
                    let is_logged_again = |it: Hlc| it != change.logged && facts.has_lost_data;
                    if earlier.is_some_and(|it| !is_logged_again(it))
                        && clock_of(&stamp) > repeats_until
                    {
                        wrong.push(format!("R3: {change:?} was told twice"));
                    }
                    if self.level.is_stable()
                        && let Some(region) =
                            stable::region_without(world, facts, self.level, &row, &stamp)
                    {
                        wrong.push(format!(
                            "R7: no majority in region {} has {change:?}",
                            region.0
                        ));
                    }
                    let before = match (change.current, change.kind) {
                        (false, _) => None,
                        (true, Kind::Put) => self.current.insert(row.clone(), stamp.clone()),
                        (true, _) => self.current.remove(&row).and(None),
                    };
                    if let Some(newer) = before.filter(|it| *it > stamp && !world.forgets) {
                        let text = format!("R5: {change:?} is current after a newer one");
                        match world.nodes.get(&writer_of(&newer)) {
                            Some(writer) if writer.lost_data => self.unexplained.push(text),
                            _ => wrong.push(text),
                        }
                    }
                }
                None if !is_row => {
                    let region = change.region.filter(|_| !self.level.is_stable());
                    let by_key = self.level == ChangeLevel::EventualByKey;
                    if last.insert((region, by_key.then(|| row.shard())), change.hlc)
                        > Some(change.hlc)
                    {
                        wrong.push(format!("R4: {change:?} comes after a later one"));
                    }
                }
                _ => {}
            }
            match (change.current, change.kind) {
                (false, _) => None,
                (true, Kind::Put | Kind::Row) => self.copy.insert(row, change),
                (true, Kind::Delete | Kind::End) => self.copy.remove(&row),
            };
        }
        if self.cursor.as_ref().is_some_and(|it| it.place.is_some()) {
            self.pages
                .push((page.cursor.place.clone(), page.cursor.times.newest()));
        }
        self.cursor = Some(page.cursor);
        wrong
    }
}

/// The readers' view of the world.
pub struct Surroundings<'a> {
    /// The nodes.
    pub nodes: &'a BTreeMap<NodeId, Node>,
    /// Microseconds of the run.
    pub now_us: u64,
    /// How many shards a keyspace has.
    pub shards: &'a dyn Fn(KeyspaceId) -> usize,
    /// Whether a row is a register.
    pub is_register: &'a dyn Fn(&Row) -> bool,
    /// Whether late writes are merged under new versions.
    pub renames: bool,
    /// Whether tombstones are collected, so that versions can restart.
    pub forgets: bool,
}

impl Surroundings<'_> {
    /// Returns a node and its resolved times, if it has all shards of a keyspace and no unsynced writes.
    fn tip(
        &self,
        id: NodeId,
        keyspace: KeyspaceId,
        level: ChangeLevel,
    ) -> Option<(&Node, Resolved)> {
        let is_whole = |it: &(&Node, Resolved)| it.1.shards.len() == (self.shards)(keyspace);
        self.some_shards(id, keyspace, level).filter(is_whole)
    }

    /// Like `tip`, but the node may have only some of the shards.
    fn some_shards(
        &self,
        id: NodeId,
        keyspace: KeyspaceId,
        level: ChangeLevel,
    ) -> Option<(&Node, Resolved)> {
        let node = self.nodes.get(&id).filter(|it| it.disk.is_clean())?;
        let (replica, now) = (node.replica.as_ref()?, node.now(self.now_us));
        Some((node, replica.resolved_times(now, keyspace, level).ok()?))
    }

    /// Whether a node hears from all writers, and has no damaged record.
    fn is_sound(&self, (node, resolved): &(&Node, Resolved)) -> bool {
        resolved.staleness.is_some_and(|it| it.as_secs() < 3) && !node.disk.is_damaged()
    }
}
