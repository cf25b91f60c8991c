//! Simulated change stream readers, which switch between nodes and resume from their cursors.
//!
//! A page flagged `again` may repeat changes. A violation names one of these properties:
//!
//! - R1: a copy that is maintained from the current changes ends up equal to the database.
//! - R2: every acknowledged eventual or session write to a register is delivered, unless the stream reports lost writes
//!   or an insufficient change history.
//! - R3: no version is delivered twice, unless `again` is set or the change history is too short to know.
//! - R4: the entries of a page are in timestamp order.
//! - R5: the current versions of a row only increase, unless `again` is set or a deletion lies between them.
//! - R6: the change history is too short only if the run intends that, or if a node received rows instead of log
//!   entries outside of rebalancing.
//! - R7: at level `stable`, every replica has a version by the time it is delivered.
//! - R11: rebalancing does not shorten the change history. A new replica accepts the oldest cursor, even if no reader
//!   is that far behind.
//!
//! `readers/strong.rs` has the strong readers and R8 to R10. `readers/shares.rs` builds a page from several nodes.

mod shares;
mod strong;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hansa_consistency::changes::{self, ChangesError, Cursor, Filter, Kind, Page, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::replica::{ChangeLevel, Resolved};
use hansa_consistency::version::STAMP_BYTES;
use hansa_jepsen_check::random::Random;

use self::shares::Shares;
use self::strong::StrongReader;
use super::node::Node;

/// Time between two reads of each reader at most, microseconds.
pub const READ_EVERY_US: u64 = 150_000;

/// So many reads go by at a node that lacks what a cursor names, before the cursor goes back.
const PATIENCE: u32 = 12;

/// A version of a register: its row and its stamp.
type Version = (Row, Bytes);

/// One reader of one keyspace.
#[derive(Debug)]
struct Reader {
    keyspace: KeyspaceId,
    at: NodeId,
    waited: u32,
    /// `None` before it begins, or begins anew.
    cursor: Option<Cursor>,
    begins_with_rows: bool,
    level: ChangeLevel,
    copy: BTreeMap<Row, RowChange>,
    told: BTreeSet<Version>,
    /// What it was told since it last went back or began anew.
    told_lately: BTreeSet<Version>,
    current: BTreeMap<Row, Bytes>,
    /// Each page of rows: where it ended, and up to when it stands for the writes of its rows.
    pages: Vec<(Option<Bytes>, Hlc)>,
}

/// All readers of a run.
#[derive(Debug)]
pub struct Readers {
    random: Random,
    all: Vec<Reader>,
    strong: Vec<StrongReader>,
    acknowledged: BTreeSet<Version>,
    /// Up to when some node's history may lack entries.
    history_begin: Hlc,
    /// The time of the newest copy of rows that a new replica has received.
    moved_at: Hlc,
    /// Whether an old replica may have been unable to pass on its history.
    may_lack_source: bool,
    /// The number of rounds of reads so far.
    rounds: usize,
    violations: Vec<String>,
}

/// The stamp in the etag of a register; those of other types are shorter or longer.
fn stamp(etag: &Bytes, is_register: bool) -> Option<Bytes> {
    (is_register && etag.len() >= STAMP_BYTES).then(|| etag.slice(..STAMP_BYTES))
}

fn clock_of(stamp: &Bytes) -> Hlc {
    Hlc(stamp[4..12].iter().fold(0, |n, it| n << 8 | u64::from(*it)))
}

impl Readers {
    /// Four for each of these keyspaces: one replays all, one begins with the rows at some time, one is at level stable, one at strong.
    #[must_use]
    pub fn new(seed: u64, keyspaces: u16) -> Readers {
        let reader = |number: u16| Reader {
            keyspace: KeyspaceId(number / 3),
            at: NodeId(0),
            waited: 0,
            cursor: None,
            begins_with_rows: number % 3 == 1,
            level: match number % 3 {
                2 => ChangeLevel::Stable,
                _ => ChangeLevel::Eventual,
            },
            copy: BTreeMap::new(),
            told: BTreeSet::new(),
            told_lately: BTreeSet::new(),
            current: BTreeMap::new(),
            pages: Vec::new(),
        };
        Readers {
            random: Random::new(!seed),
            all: (0..3 * keyspaces).map(reader).collect(),
            strong: (0..keyspaces)
                .map(|it| StrongReader::new(seed, KeyspaceId(it)))
                .collect(),
            acknowledged: BTreeSet::new(),
            history_begin: Hlc::ZERO,
            moved_at: Hlc::ZERO,
            may_lack_source: false,
            rounds: 0,
            violations: Vec::new(),
        }
    }

    /// A node's history may lack entries up to a clock value.
    pub fn history_begins(&mut self, hlc: Hlc) {
        self.history_begin = self.history_begin.max(hlc);
    }

    /// A new replica has copied rows. It must also copy the history up to this time.
    pub(super) fn shard_moved(&mut self, hlc: Hlc) {
        self.moved_at = self.moved_at.max(hlc);
    }

    /// A node has lost data or was left out of rebalancing, so it may have been unable to pass on its history.
    pub(super) fn source_failed(&mut self) {
        self.may_lack_source = true;
    }

    /// The time up to which a node's history may lack entries without a violation.
    fn allowed_history_begin(&self) -> Hlc {
        match self.may_lack_source {
            true => self.history_begin.max(self.moved_at),
            false => self.history_begin,
        }
    }

    /// Checks R11 at one node.
    fn check_moved_history(&mut self, world: &Surroundings<'_>, id: NodeId) {
        let allowed = self.allowed_history_begin();
        if self.moved_at <= allowed {
            return;
        }
        for keyspace in self.strong.iter().map(|it| it.keyspace) {
            let Some((node, resolved)) = world.some_shards(id, keyspace, ChangeLevel::Eventual)
            else {
                continue;
            };
            let first = Cursor::at(&resolved, Hlc::ZERO);
            let page = changes::read(&node.disk, &resolved, (&first, &all(&resolved)), None, 0);
            if let Err(ChangesError::TooOld { oldest }) = page
                && oldest > allowed
            {
                self.violations.push(format!(
                    "R11: after rebalancing, the history of keyspace {} at node {} begins at {oldest:?}",
                    keyspace.0, id.0
                ));
            }
        }
    }

    /// A write of a register was acknowledged.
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

    /// Whether a version may be told twice.
    fn is_inexact(&self, world: &Surroundings<'_>) -> bool {
        world.renames || self.history_begin.max(self.moved_at) > Hlc::ZERO
    }

    /// Each reader reads once; how long it is until the next time, microseconds.
    pub fn read(&mut self, world: &Surroundings<'_>) -> u64 {
        let ids: Vec<NodeId> = world.nodes.keys().copied().collect();
        self.rounds += 1;
        if let Some(id) = ids.get(self.rounds % ids.len().max(1)) {
            self.check_moved_history(world, *id);
        }
        for index in 0..self.all.len() {
            let reader = &mut self.all[index];
            let is_late = reader.cursor.is_none() && reader.begins_with_rows;
            if is_late && self.random.chance(970) {
                continue;
            }
            let room = self.random.below(1500).saturating_sub(500) as usize;
            let is_served = self.read_once(index, world, room).is_some();
            if self.random.chance(if is_served { 50 } else { 100 }) {
                let reader = &mut self.all[index];
                reader.at = self.random.pick(&ids).copied().unwrap_or(reader.at);
            }
        }
        let is_inexact = self.is_inexact(world);
        self.strong
            .iter_mut()
            .for_each(|it| it.read(world, is_inexact));
        self.random.between(1_000, READ_EVERY_US)
    }

    /// One read; whether there is more, or `None` where nothing was told.
    fn read_once(&mut self, index: usize, world: &Surroundings<'_>, room: usize) -> Option<bool> {
        let (is_inexact, allowed) = (self.is_inexact(world), self.allowed_history_begin());
        let reader = &mut self.all[index];
        // Nodes gather where they lack shards; here they also do where they need not, so that it happens often.
        let shares = Shares::of(
            world,
            reader.at,
            reader.keyspace,
            reader.level,
            room.is_multiple_of(2),
        )?;
        let cursor = reader
            .cursor
            .get_or_insert_with(|| match reader.begins_with_rows {
                true => shares.now().with_rows(),
                false => shares.now().before(Hlc::ZERO),
            });
        reader.waited += 1;
        if !shares.cover(cursor)
            && (reader.waited < PATIENCE || reader.level == ChangeLevel::Stable)
        {
            return None;
        }
        reader.waited = 0;
        let page = match shares.read(cursor, room)? {
            Ok(page) if page.lost.is_empty() => page,
            Err(ChangesError::TooOld { oldest }) if oldest > allowed => {
                self.violations.push(format!(
                    "R6: the history of node {} or a neighbour begins at {oldest:?}",
                    reader.at.0
                ));
                return None;
            }
            Ok(_) | Err(ChangesError::TooOld { .. }) => {
                reader.begin_anew();
                return Some(true);
            }
            Err(ChangesError::Damaged(_) | ChangesError::TooManyEnds) => return None,
        };
        let (more, at_ms) = (page.more, world.now_us / 1000);
        let wrong = reader.take(page, world, is_inexact);
        let at = reader.at.0;
        let placed = |it| format!("{it}, to reader {index} by node {at} at {at_ms} ms");
        self.violations.extend(wrong.into_iter().map(placed));
        Some(more)
    }

    /// All is quiet: each reader reads to the end, and is held against the database. Returns all that was violated.
    pub fn finish(mut self, world: &Surroundings<'_>) -> Vec<String> {
        for index in 0..self.all.len() {
            let keyspace = self.all[index].keyspace;
            let mut tips = world
                .nodes
                .keys()
                .filter_map(|it| world.tip(*it, keyspace, ChangeLevel::Eventual));
            let Some((node, resolved)) = tips.find(|it| world.is_sound(it)) else {
                continue;
            };
            let reader = &mut self.all[index];
            // A node that lost its vote for good holds up the stable time.
            (reader.at, reader.waited, reader.level) = (node.id, PATIENCE, ChangeLevel::Eventual);
            while self.read_once(index, world, usize::MAX) == Some(true) {}
            let reader = &self.all[index];
            let rows = node.disk.records().into_iter();
            let rows = rows.filter_map(|(key, it)| Some((Row::from_bytes(key)?, it.state)));
            let rows = rows.filter(|it| it.0.shard().keyspace == keyspace);
            // What ends by itself does so in the copy, too.
            let lasting = rows.filter(|it| it.1.is_found(Hlc(u64::MAX)));
            let shown: BTreeSet<_> = lasting
                .map(|it| (it.0, it.1.etag_of_read(Hlc::ZERO)))
                .collect();
            let kept = reader.copy.values().filter(|it| it.expires_at == Hlc::ZERO);
            let kept: BTreeSet<_> = kept.map(|it| (it.row.clone(), it.etag.clone())).collect();
            if let Some(differs) = shown.symmetric_difference(&kept).next() {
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
                .filter(|_| !world.renames);
            if let Some(missing) = due.find(|it| !reader.told.contains(*it)) {
                let text = format!("R2: reader {index} was never told {missing:?}");
                self.violations.push(text);
            }
        }
        let is_inexact = self.is_inexact(world);
        let strong = self.strong.into_iter();
        self.violations
            .extend(strong.flat_map(|it| it.finish(world, is_inexact)));
        self.violations
    }
}

impl Reader {
    /// Up to when the page that had a row stands for its writes.
    fn read_at(&self, row: &Row) -> Hlc {
        let has_row = |end: &Bytes| row.as_bytes() < end;
        let page = self
            .pages
            .iter()
            .find(|it| it.0.as_ref().is_none_or(has_row));
        page.map_or(Hlc::ZERO, |it| it.1)
    }

    fn begin_anew(&mut self) {
        (self.cursor, self.begins_with_rows) = (None, true);
        self.copy.clear();
        self.pages.clear();
        self.current.clear();
        self.told_lately.clear();
    }

    /// Goes by a page; what is wrong with it.
    fn take(&mut self, page: Page, world: &Surroundings<'_>, is_inexact: bool) -> Vec<String> {
        if page.again {
            self.current.clear();
            self.told_lately.clear();
        }
        let (mut wrong, mut last) = (Vec::new(), Hlc::ZERO);
        for change in page.changes {
            let (row, is_row) = (change.row.clone(), change.kind == Kind::Row);
            match stamp(&change.etag, (world.is_register)(&row)) {
                Some(stamp) if !is_row => {
                    let version = (row.clone(), stamp.clone());
                    self.told.insert(version.clone());
                    if !self.told_lately.insert(version) && !is_inexact {
                        wrong.push(format!("R3: {change:?} was told twice"));
                    }
                    if let Some(node) = world
                        .lacks(&row, &stamp)
                        .filter(|_| self.level == ChangeLevel::Stable)
                    {
                        wrong.push(format!("R7: node {} lacks {change:?}", node.0));
                    }
                    let before = match (change.current, change.kind) {
                        (false, _) => None,
                        (true, Kind::Put) => self.current.insert(row.clone(), stamp.clone()),
                        (true, _) => self.current.remove(&row).and(None),
                    };
                    if before.is_some_and(|it| it > stamp) && !world.forgets {
                        wrong.push(format!("R5: {change:?} is current after a newer one"));
                    }
                }
                None if !is_row && std::mem::replace(&mut last, change.hlc) > change.hlc => {
                    wrong.push(format!("R4: {change:?} comes after a later one"));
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

fn all(resolved: &Resolved) -> Filter {
    Filter {
        shards: resolved.shards.clone(),
        prefix: Bytes::new(),
    }
}

/// What readers see of the world.
pub struct Surroundings<'a> {
    /// The nodes.
    pub nodes: &'a BTreeMap<NodeId, Node>,
    /// Microseconds of the run.
    pub now_us: u64,
    /// How many shards a keyspace has.
    pub shards: &'a dyn Fn(KeyspaceId) -> usize,
    /// Whether a row is a register.
    pub is_register: &'a dyn Fn(&Row) -> bool,
    /// Whether late writes are merged in, under other versions.
    pub renames: bool,
    /// Whether deletions are forgotten, so that versions begin anew.
    pub forgets: bool,
}

impl Surroundings<'_> {
    /// A node with its resolved times, if it has all of a keyspace and all of that is durable.
    fn tip(
        &self,
        id: NodeId,
        keyspace: KeyspaceId,
        level: ChangeLevel,
    ) -> Option<(&Node, Resolved)> {
        let is_whole = |it: &(&Node, Resolved)| it.1.shards.len() == (self.shards)(keyspace);
        self.some_shards(id, keyspace, level).filter(is_whole)
    }

    /// The same with the shards that it has.
    fn some_shards(
        &self,
        id: NodeId,
        keyspace: KeyspaceId,
        level: ChangeLevel,
    ) -> Option<(&Node, Resolved)> {
        let node = self.nodes.get(&id).filter(|it| it.disk.is_clean())?;
        let (replica, now) = (node.replica.as_ref()?, node.now(self.now_us));
        Some((node, replica.resolved(now, keyspace, level).ok()?))
    }

    /// A replica that has lost nothing and yet shows neither a version nor a newer one.
    fn lacks(&self, row: &Row, version: &Bytes) -> Option<NodeId> {
        let lacks = |node: &&Node| {
            let stored = node
                .disk
                .get(Family::Data, row.as_bytes())
                .map(|it| it.and_then(|it| Record::from_record(&it).ok()));
            stored.is_ok_and(|it| it.is_none_or(|it| it.state.etag() < *version))
                && !node.lost_data
                && self
                    .tip(node.id, row.shard().keyspace, ChangeLevel::Eventual)
                    .is_some_and(|it| self.is_sound(&it))
        };
        let mut nodes = self
            .nodes
            .values()
            .filter(|_| !self.forgets && !self.renames);
        nodes.find(lacks).map(|it| it.id)
    }

    /// Whether a node hears from all writers, and has no damaged record.
    fn is_sound(&self, (node, resolved): &(&Node, Resolved)) -> bool {
        resolved.staleness.is_some_and(|it| it.as_secs() < 3) && !node.disk.is_damaged()
    }
}
