//! Compares the state of a cell (a register, counter or set element) in a read with the state that the session knows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::super::index::{
    Increment, KeyIndex, Kind, Operation, Outcome, Writers, increments, split,
};
use super::is_known;
use crate::history::{Datum, History, Op, Record, Status};

/// For each session, the length of its log that an operation must have observed.
pub(super) type Covered<'c> = &'c dyn Fn(usize) -> u32;

/// The state of one cell according to one operation.
#[derive(Clone, Debug)]
pub(super) struct Observation<'h> {
    pub(super) cell: usize,
    state: State<'h>,
    /// An operation that explains the state must have been invoked by this time.
    until: u64,
}

#[derive(Clone, Debug, PartialEq)]
enum State<'h> {
    /// A version of a register.
    Version(&'h str),
    /// Absent, without a version: never written, or deleted.
    Absent,
    /// The register was deleted at this version or a later version, so only a value with a higher version can be read.
    Deleted(&'h str),
    /// Low mask and strong part of a counter.
    Total { mask: u64, strong: i64 },
    /// Whether the element is present. For a learned element, only a removal that ended at or after `since` can have
    /// removed it.
    Element { present: bool, since: u64 },
    /// These adds of the element are removed (positions of operations, sorted).
    Removed { seen: Vec<usize> },
}

/// A state that a session learned.
#[derive(Debug)]
struct Learned<'h> {
    /// Position in the session's log.
    at: u32,
    line: usize,
    own: State<'h>,
    /// The join of all states up to this entry.
    sum: State<'h>,
}

/// The states of one cell that a session learned, by position in its log.
#[derive(Debug, Default)]
struct Log<'h> {
    writes: Vec<Learned<'h>>,
    reads: Vec<Learned<'h>>,
}

/// The data needed to check one key.
struct Key<'h> {
    kind: Kind,
    operations: Vec<Operation<'h>>,
    writers: Writers<'h>,
    increments: Vec<Option<Increment>>,
    /// Whether every strong increment that may have taken effect is at least zero.
    grows: bool,
    /// The invocation time and, if known, the version of each delete that may have taken effect.
    deletes: Vec<(u64, Option<&'h str>)>,
    /// Adds and removals of each element of a set that may have taken effect.
    elements: BTreeMap<&'h str, Vec<usize>>,
}

/// All cells of a history.
pub(super) struct Cells<'h> {
    history: &'h History,
    keys: Vec<Key<'h>>,
    key_of: BTreeMap<&'h str, usize>,
    /// Number of each cell: by key, and for sets by element.
    cells: BTreeMap<(usize, &'h str), usize>,
    /// Key of each cell and, for sets, element.
    names: Vec<(usize, &'h str)>,
    /// Per cell and session.
    logs: Vec<BTreeMap<usize, Log<'h>>>,
    /// Position of each line's operation in its key.
    operation_of: BTreeMap<usize, usize>,
}

impl<'h> Cells<'h> {
    /// Prepares the cells of all keys.
    ///
    /// # Errors
    /// When an increment cannot be identified in a total.
    pub(super) fn of(history: &'h History, index: &[KeyIndex<'h>]) -> Result<Self, String> {
        let mut cells = Self {
            history,
            keys: Vec::new(),
            key_of: BTreeMap::new(),
            cells: BTreeMap::new(),
            names: Vec::new(),
            logs: Vec::new(),
            operation_of: BTreeMap::new(),
        };
        for entry in index {
            let Some(kind) = entry.kind else { continue };
            let number = cells.keys.len();
            cells.key_of.insert(entry.key, number);
            for (at, operation) in entry.operations.iter().enumerate() {
                for &line in &operation.lines {
                    cells.operation_of.insert(line, at);
                }
            }
            let key = Key::of(entry, kind)?;
            for element in key.elements.keys().copied() {
                cells.add(number, element);
            }
            if kind != Kind::Set {
                cells.add(number, "");
            }
            cells.keys.push(key);
        }
        Ok(cells)
    }

    fn add(&mut self, key: usize, element: &'h str) {
        self.cells.insert((key, element), self.names.len());
        self.names.push((key, element));
        self.logs.push(BTreeMap::new());
    }

    fn key(&self, record: &Record) -> Option<(usize, &Key<'h>)> {
        let number = *self.key_of.get(record.key.as_deref()?)?;
        Some((number, &self.keys[number]))
    }

    fn record(&self, line: usize) -> &'h Record {
        &self.history.records[line]
    }

    /// Sessions that learned something of the cell.
    pub(super) fn learners(&self, cell: usize) -> impl Iterator<Item = usize> {
        self.logs[cell].keys().copied()
    }

    /// The states that a completed read or compare-and-set observed.
    pub(super) fn shown(&self, line: usize) -> Vec<Observation<'h>> {
        let record = self.record(line);
        let Some((number, key)) = self.key(record).filter(|_| is_known(record)) else {
            return Vec::new();
        };
        let until = record.complete_ns.unwrap_or(u64::MAX);
        let show = |element: &'h str, state| {
            let cell = *self.cells.get(&(number, element))?;
            Some(Observation { cell, state, until })
        };
        let element = |element, present| show(element, State::Element { present, since: 0 });
        match (record.op, &record.value) {
            (Op::Get | Op::Cas, _) => {
                let state = key.register_read(record);
                state
                    .and_then(|state| show("", state))
                    .into_iter()
                    .collect()
            }
            (Op::Read, Some(Datum::Integer(total))) => {
                let (strong, mask) = split(*total);
                show("", State::Total { mask, strong })
                    .into_iter()
                    .collect()
            }
            (Op::Contains, Some(Datum::Membership(asked))) => {
                let present = asked.present;
                let shown = present.and_then(|present| element(&asked.element, present));
                shown.into_iter().collect()
            }
            (Op::Members, Some(Datum::Members(members))) => {
                let members: BTreeSet<&str> = members.iter().map(String::as_str).collect();
                let all = key.elements.keys();
                all.filter_map(|name| element(name, members.contains(name)))
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// The version that an acknowledged register write got.
    pub(super) fn written(&self, line: usize) -> Option<Observation<'h>> {
        let record = self.record(line);
        let (number, key) = self.key(record)?;
        let done = record.status == Status::Ok && record.op.is_write();
        let version = record.etag.as_deref().filter(|_| done)?;
        (key.kind == Kind::Register).then(|| Observation {
            cell: self.cells[&(number, "")],
            state: State::Version(version),
            until: record.complete_ns.unwrap_or(u64::MAX),
        })
    }

    /// The lines of the writes that a completed operation observed, if the history identifies them. For a retried
    /// write, this is the first attempt, which had the fewest dependencies.
    pub(super) fn observed(&self, line: usize) -> Vec<usize> {
        let record = self.record(line);
        let Some((_, key)) = self.key(record).filter(|_| is_known(record)) else {
            return Vec::new();
        };
        let operations: Vec<usize> = match (record.op, &record.value) {
            (Op::Get | Op::Cas, _) => key.writers.write_read(record).into_iter().collect(),
            (Op::Read, Some(Datum::Integer(total))) => {
                let (_, mask) = split(*total);
                let all = key.increments.iter().enumerate();
                all.filter(|(_, increment)| matches!(increment, Some(Increment::Low(bit)) if mask & bit != 0))
                    .map(|(at, _)| at)
                    .collect()
            }
            (Op::Contains, Some(Datum::Membership(asked))) if asked.present == Some(true) => {
                key.only_add(&asked.element).into_iter().collect()
            }
            (Op::Members, Some(Datum::Members(members))) => {
                let adds = members.iter().filter_map(|element| key.only_add(element));
                adds.collect()
            }
            _ => Vec::new(),
        };
        let first = operations.into_iter().map(|at| key.operations[at].lines[0]);
        first.collect()
    }

    /// Notes what `session` learned from a completed operation, at position `at` of its log. `covered` is `None` if the
    /// operation's level does not promise to observe what the session knew.
    pub(super) fn learn(
        &mut self,
        session: usize,
        at: u32,
        line: usize,
        covered: Option<Covered<'_>>,
    ) {
        for shown in self.shown(line) {
            let state = match shown.state {
                State::Absent => covered.and_then(|it| self.deletion(&shown, it)),
                State::Element { present: false, .. } => {
                    covered.and_then(|it| self.removal(shown.cell, it))
                }
                State::Element { present: true, .. } => Some(State::Element {
                    present: true,
                    since: self.added(shown.cell),
                }),
                _ => Some(shown.state.clone()),
            };
            if let Some(state) = state {
                self.note(session, at, line, Observation { state, ..shown }, false);
            }
        }
        let removed = self.removes(line).zip(covered).and_then(|(cell, covered)| {
            let (state, until) = (self.removal(cell, covered)?, 0);
            Some(Observation { cell, state, until })
        });
        if let Some(shown) = self.put(line).or(removed) {
            self.note(session, at, line, shown, true);
        }
    }

    /// The cell that an acknowledged removal took an element from.
    fn removes(&self, line: usize) -> Option<usize> {
        let record = self.record(line);
        let done = record.status == Status::Ok && record.op == Op::Remove;
        let (number, _) = self.key(record).filter(|_| done)?;
        self.cells.get(&(number, record.text()?)).copied()
    }

    /// The covered prefixes of the cell's logs: for each session, its writes and its reads.
    fn prefixes(&self, cell: usize, covered: Covered<'_>) -> Vec<[&[Learned<'h>]; 2]> {
        let logs = self.logs[cell].iter();
        logs.map(|(session, log)| {
            let upto = covered(*session);
            [&log.writes, &log.reads]
                .map(|side| &side[..side.partition_point(|learned| learned.at < upto)])
        })
        .collect()
    }

    /// The state that a read proves by finding no value in a register. `None` if the session knew no version, or if no delete
    /// explains the result, which is a violation of its own.
    fn deletion(&self, shown: &Observation<'h>, covered: Covered<'_>) -> Option<State<'h>> {
        let sides = self.prefixes(shown.cell, covered).into_iter().flatten();
        let known = sides.filter_map(|side| side.last()?.sum.version()).max()?;
        let key = &self.keys[self.names[shown.cell].0];
        let versions = key.deletes_since(known, shown.until);
        let lowest = versions.map(|version| version.unwrap_or(known)).min();
        lowest.map(State::Deleted)
    }

    /// The state that an operation proves by removing an element or by not finding it. `None` if the session knew no add.
    ///
    /// A session knows its own adds, and an add that is the only explanation of one of its reads. Adds with several attempts
    /// do not count, because one of the attempts may have taken effect unseen.
    fn removal(&self, cell: usize, covered: Covered<'_>) -> Option<State<'h>> {
        let (key, element) = self.names[cell];
        let key = &self.keys[key];
        let mut seen = BTreeSet::new();
        for [writes, reads] in self.prefixes(cell, covered) {
            let own = writes.iter().map(|learned| learned.line);
            seen.extend(own.filter_map(|line| self.operation_of.get(&line).copied()));
            let present = reads.iter();
            let present = present.filter(|learned| matches!(learned.own, State::Element { .. }));
            let ends = present.filter_map(|learned| self.record(learned.line).complete_ns);
            seen.extend(ends.filter_map(|end| key.only_add_until(element, end)));
        }
        seen.retain(|at: &usize| {
            let operation = &key.operations[*at];
            operation.op() == Op::Add && operation.lines.len() == 1
        });
        let seen: Vec<usize> = seen.into_iter().collect();
        (!seen.is_empty()).then_some(State::Removed { seen })
    }

    /// Finds a removal that a final read contradicts. Returns the explanation and the removal's line.
    pub(super) fn undone(&self, last: usize) -> Option<(String, usize)> {
        let record = self.record(last);
        let (number, key) = self.key(record)?;
        record.members()?.iter().find_map(|element| {
            let (name, _) = key.elements.get_key_value(element.as_str())?;
            let cell = *self.cells.get(&(number, *name))?;
            let present = State::Element {
                present: true,
                since: 0,
            };
            let shown = Observation {
                cell,
                state: present,
                until: record.complete_ns.unwrap_or(u64::MAX),
            };
            let writes = self.logs[cell].values().flat_map(|log| &log.writes);
            let mut writes = writes.filter_map(|learned| {
                let what = key.lacks(name, &shown, &learned.own)?;
                Some((what, learned.line))
            });
            writes.next()
        })
    }

    fn note(&mut self, session: usize, at: u32, line: usize, shown: Observation<'h>, write: bool) {
        let log = self.logs[shown.cell].entry(session).or_default();
        let side = match write {
            true => &mut log.writes,
            false => &mut log.reads,
        };
        let own = shown.state;
        let sum = match side.last() {
            Some(before) => before.sum.join(&own, write),
            None => own.clone(),
        };
        side.push(Learned { at, line, own, sum });
    }

    /// When the only add of an element was invoked; 0 if there are several, so that every removal counts.
    fn added(&self, cell: usize) -> u64 {
        let (key, element) = self.names[cell];
        let key = &self.keys[key];
        let add = key.only_add(element);
        add.map_or(0, |at| key.operations[at].invoke)
    }

    /// The state that an acknowledged write stored in its cell.
    fn put(&self, line: usize) -> Option<Observation<'h>> {
        let record = self.record(line);
        let (number, key) = self.key(record)?;
        if record.status != Status::Ok || !record.op.is_write() {
            return None;
        }
        let at = *self.operation_of.get(&line)?;
        let (element, state) = match key.kind {
            Kind::Register => return self.written(line),
            Kind::Counter => {
                let (mask, strong) = match key.increments[at]? {
                    Increment::Low(bit) => (bit, 0),
                    Increment::High(units) => (0, units),
                };
                ("", State::Total { mask, strong })
            }
            Kind::Set if record.op == Op::Add => {
                let since = key.operations[at].invoke;
                let present = true;
                (record.text()?, State::Element { present, since })
            }
            Kind::Set => return None,
        };
        Some(Observation {
            cell: *self.cells.get(&(number, element))?,
            state,
            until: 0,
        })
    }

    /// Finds a write (or read) at positions `range` of `session`'s log that `shown` does not reflect. Returns the
    /// explanation and the line that proves it.
    pub(super) fn missing(
        &self,
        shown: &Observation<'h>,
        session: usize,
        range: Range<u32>,
        writes: bool,
    ) -> Option<(String, usize)> {
        let log = self.logs[shown.cell].get(&session)?;
        let log = if writes { &log.writes } else { &log.reads };
        let first = log.partition_point(|learned| learned.at < range.start);
        let end = log.partition_point(|learned| learned.at < range.end);
        let all = log[..end].last().filter(|_| first < end)?;
        let (key, element) = self.names[shown.cell];
        let key = &self.keys[key];
        let whole = key.lacks(element, shown, &all.sum);
        if whole.is_none() && !matches!(shown.state, State::Element { .. }) {
            // A state that covers the whole log also covers each part. (This does not hold for set elements.)
            return None;
        }
        let single = log[first..end].iter().find_map(|learned| {
            let what = key.lacks(element, shown, &learned.own)?;
            Some((what, learned.line))
        });
        // Strong increments may be missing from the sum although no single one is, but only a whole log has a sum.
        single.or_else(|| Some((whole.filter(|_| first == 0)?, all.line)))
    }
}

impl<'h> State<'h> {
    /// The version that a register has reached.
    fn version(&self) -> Option<&'h str> {
        match self {
            Self::Version(version) | Self::Deleted(version) => Some(*version),
            _ => None,
        }
    }

    /// Joins two states. The strong increments of writes are summed, and the strong totals of reads are lower bounds.
    fn join(&self, other: &Self, add: bool) -> Self {
        match (self, other) {
            (Self::Version(a) | Self::Deleted(a), Self::Version(b)) if a >= b => self.clone(),
            (Self::Version(a) | Self::Deleted(a), Self::Deleted(b)) if a > b => self.clone(),
            (Self::Total { mask, strong }, Self::Total { mask: m, strong: s }) => Self::Total {
                mask: mask | m,
                strong: if add { strong + s } else { *strong.max(s) },
            },
            (_, other) => other.clone(),
        }
    }
}

impl<'h> Key<'h> {
    fn of(entry: &KeyIndex<'h>, kind: Kind) -> Result<Self, String> {
        let operations = entry.operations.clone();
        let increments = match kind {
            Kind::Counter => increments(entry.key, &operations)?,
            _ => vec![None; operations.len()],
        };
        let mut both = operations.iter().zip(&increments);
        let grows = both.all(|(operation, increment)| {
            !operation.may_apply() || !matches!(increment, Some(Increment::High(..0)))
        });
        let mut elements: BTreeMap<&'h str, Vec<usize>> = BTreeMap::new();
        let writers = Writers::of(&operations);
        let mut deletes = Vec::new();
        for (at, operation) in operations.iter().enumerate() {
            if !operation.may_apply() {
                continue;
            }
            match (operation.op(), operation.record.text()) {
                (Op::Delete, _) => deletes.push((operation.invoke, writers.versions[at])),
                (Op::Add | Op::Remove, Some(element)) => {
                    elements.entry(element).or_default().push(at);
                }
                _ => {}
            }
        }
        Ok(Self {
            writers,
            kind,
            operations,
            increments,
            grows,
            deletes,
            elements,
        })
    }

    /// The register state that a read returned; `None` if the history does not identify it.
    fn register_read(&self, record: &'h Record) -> Option<State<'h>> {
        let nothing = record.op == Op::Get && record.value.is_none();
        let version = self.writers.version_read(record).map(State::Version);
        version.or_else(|| nothing.then_some(State::Absent))
    }

    /// The add that put the element there, if there is only one.
    fn only_add(&self, element: &str) -> Option<usize> {
        self.only_add_until(element, u64::MAX)
    }

    /// The add of the element, if exactly one was invoked by the time `until`.
    fn only_add_until(&self, element: &str, until: u64) -> Option<usize> {
        let all = self.elements.get(element)?.iter().copied();
        let mut adds = all.filter(|&at| {
            let operation = &self.operations[at];
            operation.op() == Op::Add && operation.invoke <= until
        });
        adds.next().filter(|_| adds.next().is_none())
    }

    /// The versions of the deletes that can have replaced version `known` by the time `until`. An unknown version is `None`.
    fn deletes_since(&self, known: &str, until: u64) -> impl Iterator<Item = Option<&'h str>> {
        let invoked = self.deletes.iter().filter(move |it| it.0 <= until);
        let versions = invoked.map(|it| it.1);
        versions.filter(move |version| version.is_none_or(|version| version >= known))
    }

    /// Whether the version is known to belong to a value, and not to a delete.
    fn is_value(&self, version: &str) -> bool {
        self.writers.by_version.contains_key(version)
            && self.deletes.iter().all(|it| it.1 != Some(version))
    }

    /// Explains which part of `known` is missing from `shown`.
    fn lacks(&self, element: &str, shown: &Observation<'h>, known: &State<'h>) -> Option<String> {
        match (&shown.state, known) {
            (State::Version(shown), State::Version(known)) if shown < known => {
                Some(format!("version {shown} is below version {known}"))
            }
            (State::Version(shown), State::Deleted(known))
                if shown < known || (shown == known && self.is_value(shown)) =>
            {
                Some(format!(
                    "version {shown} is older than the register's absence"
                ))
            }
            (State::Absent, State::Version(known) | State::Deleted(known)) => {
                let explained = self.deletes_since(known, shown.until).next().is_some();
                (!explained).then(|| format!("version none is below version {known}"))
            }
            (State::Total { mask, strong }, State::Total { mask: m, strong: s }) => {
                let lost = m & !mask;
                if lost != 0 {
                    return Some(format!("the total lacks increments {lost}"));
                }
                (self.grows && strong < s).then(|| format!("the strong part {strong} is below {s}"))
            }
            (State::Element { present: false, .. }, State::Element { since, .. }) => {
                let removals = self.elements.get(element)?.iter();
                let mut removals = removals.map(|&at| &self.operations[at]);
                let explained = removals.any(|operation| {
                    operation.op() == Op::Remove
                        && operation.invoke <= shown.until
                        && !(operation.outcome == Outcome::Ok && operation.complete < *since)
                });
                (!explained).then(|| format!("element {element} is missing"))
            }
            (State::Element { present: true, .. }, State::Removed { seen }) => {
                let mut all = self.elements.get(element)?.iter();
                let explained = all.any(|at| {
                    let operation = &self.operations[*at];
                    operation.op() == Op::Add
                        && operation.invoke <= shown.until
                        && seen.binary_search(at).is_err()
                });
                (!explained).then(|| {
                    format!("element {element} is present, although every add preceded its removal")
                })
            }
            _ => None,
        }
    }
}
