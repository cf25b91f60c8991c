//! The workload of unique indexes (`--focus unique`): a few rows compete for a few values.
//!
//! Some runs open with *old rows*, which no index has checked and which can be duplicates. Their clients register the rows again and again,
//! as a node does, while they also write them. A snapshot takes the place of the node's scan. `unique/checker.rs` has the invariants.

mod checker;

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::index::{FieldKind, Index, IndexField, IndexId, Source, UniqueIndex};
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::request::Reason;
use hansa_consistency::transaction::{Committed, Failed, Item, ItemChange, Observed, Prepare};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::transactions::Outcome;

use self::checker::{Finding, Observation};
use super::Transactions;
use super::clients::Method;
use super::report::Count;
use super::setup::collects_early;
use super::workload::{Operation, Workload, read};
use crate::sim::world::World;

pub(super) const KEYSPACE: KeyspaceId = KeyspaceId(1);
/// The JSON field of each index.
const FIELDS: [&str; 2] = ["a", "b"];
/// The number of different values of a field.
const VALUES: u64 = 4;
/// A time to live that exceeds both a run and the margin of an owner row.
const LONG_TTL: Duration = Duration::from_secs(3600);

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    rows: u64,
    indexes: usize,
    /// The share of puts that have a time to live.
    ttl_permille: u64,
    pub(super) has_old_rows: bool,
}

impl Settings {
    pub(super) fn draw(random: &mut Random) -> Settings {
        let expires = random.chance(600);
        Settings {
            rows: random.between(3, 5),
            indexes: random.between(1, 2) as usize,
            ttl_permille: if expires { 400 } else { 0 },
            has_old_rows: random.chance(500),
        }
    }
}

/// The purpose of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// Puts or deletes rows, without reading them.
    Write,
    /// Exchanges the values of two rows.
    Swap,
    /// Reads all rows. The final snapshots also read all owner rows.
    Snapshot,
    /// Makes a row the owner of its value in the index at this position.
    Register(usize),
}

/// The generator that all clients share, and their observations.
#[derive(Debug)]
pub(super) struct Unique {
    settings: Settings,
    indexes: Vec<UniqueIndex>,
    rows: Vec<Row>,
    /// The last acknowledged value of each row, which some puts repeat.
    latest: BTreeMap<Row, Bytes>,
    /// The registrations that remain from the last scan: a row, the position of an index, and the scanned value.
    scanned: Vec<(Row, usize, Observed)>,
    observations: Vec<Observation>,
}

/// The value of a row with these fields. Most values get a random `tag`, so that a stale read differs from a current one.
fn encode(fields: [Option<u64>; 2], tag: u64) -> Bytes {
    let value = serde_json::json!({ FIELDS[0]: fields[0], FIELDS[1]: fields[1], "tag": tag });
    value.to_string().into()
}

/// A value's field in the index at this position. This does not use the core's parser.
fn field_of(value: &Bytes, index: usize) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(value).ok()?[FIELDS[index]].as_u64()
}

/// The index with this number. The first index has number 1.
pub(super) fn definition(number: u32, salt: u64, shards: u16) -> UniqueIndex {
    let field = FIELDS[number as usize - 1];
    UniqueIndex {
        name: format!("by-{field}"),
        index: Index {
            id: IndexId {
                keyspace: KEYSPACE,
                number,
            },
            key_prefix: Bytes::new(),
            map_field: None,
            matched: vec![IndexField {
                source: Source::Json(format!("/{field}")),
                kind: FieldKind::Number,
            }],
            ordered: Vec::new(),
        },
        salt: (number.into(), salt),
        shards,
        default_ttl: None,
        requires_json: false,
        requires_types: false,
        has_duplicates: false,
    }
}

fn operation(action: Action, items: impl IntoIterator<Item = Item>) -> Operation {
    Operation {
        body: None,
        action: Some(action),
        items: items.into_iter().collect(),
    }
}

fn delete(row: &Row) -> Item {
    Item {
        change: Some(ItemChange::Delete),
        read: false,
        ..read(row.clone())
    }
}

impl Unique {
    pub(super) fn new(settings: Settings, shards: u16) -> Unique {
        let row =
            |number| Row::new(KEYSPACE, shards, format!("u{number}").as_bytes(), b"", None).ok();
        Unique {
            settings,
            indexes: (1..=settings.indexes as u32)
                .map(|it| definition(it, settings.rows, shards))
                .collect(),
            rows: (0..settings.rows).filter_map(row).collect(),
            latest: BTreeMap::new(),
            scanned: Vec::new(),
            observations: Vec::new(),
        }
    }

    /// The indexes under which an operation runs.
    pub(super) fn indexes_of(&self, action: Action) -> &[UniqueIndex] {
        match action {
            Action::Write | Action::Swap => &self.indexes,
            Action::Snapshot => &[],
            Action::Register(index) => from_ref(&self.indexes[index]),
        }
    }

    /// Writes the old rows.
    pub(super) fn opening(&self, workload: &Workload, random: &mut Random) -> Operation {
        workload.opening_with(self.rows.iter().map(|it| self.put(it, random)))
    }

    /// Draws the next operation. `now` is a recent value of a node's clock.
    pub(super) fn next(&mut self, random: &mut Random, now: Hlc) -> (Operation, Method) {
        let registers = self.settings.has_old_rows && random.chance(350);
        if registers && let Some(registration) = self.next_registration(random, now) {
            return registration;
        }
        let (first, second) = self.two_rows(random);
        let operation = match if registers { 0 } else { random.below(10) } {
            0 => operation(Action::Snapshot, self.rows.iter().cloned().map(read)),
            1 => self.swap(random),
            2 => operation(Action::Write, [delete(first)]),
            3 => operation(
                Action::Write,
                [self.put(first, random), self.put(second, random)],
            ),
            _ => operation(Action::Write, [self.put(first, random)]),
        };
        (operation, Method::Transact)
    }

    fn next_registration(&mut self, random: &mut Random, now: Hlc) -> Option<(Operation, Method)> {
        let at = random.first_or_any(self.scanned.len())?;
        let (row, index, scanned) = self.scanned.remove(at);
        let (value, times) = (scanned.value?, (now, scanned.expires_at));
        let request =
            self.indexes[index].first_registration(&row, &value, times, Duration::ZERO)?;
        let method = Method::FirstRegistration(Box::new(request));
        Some((operation(Action::Register(index), [read(row)]), method))
    }

    fn two_rows(&self, random: &mut Random) -> (&Row, &Row) {
        let count = self.settings.rows;
        let first = random.below(count);
        let second = (first + random.between(1, count - 1)) % count;
        (&self.rows[first as usize], &self.rows[second as usize])
    }

    fn put(&self, row: &Row, random: &mut Random) -> Item {
        let mut field = |permille| random.chance(permille).then(|| random.below(VALUES));
        let drawn = encode([field(900), field(600)], random.below(1000));
        let repeated = self.latest.get(row).filter(|_| random.chance(300));
        let ttl = match random.chance(700) {
            true => Duration::from_millis(random.between(1000, 2000)),
            false => LONG_TTL,
        };
        Item {
            change: Some(ItemChange::Put(repeated.cloned().unwrap_or(drawn))),
            ttl: random.chance(self.settings.ttl_permille).then_some(ttl),
            ..delete(row)
        }
    }

    /// [`Operation::evaluate`] supplies the new values.
    pub(super) fn swap(&self, random: &mut Random) -> Operation {
        let (first, second) = self.two_rows(random);
        let item = |row| Item {
            read: true,
            ..delete(row)
        };
        operation(Action::Swap, [item(first), item(second)])
    }

    /// A snapshot of the rows and of all owner rows.
    pub(super) fn audit(&self) -> Operation {
        let values = (0..VALUES).map(|it| encode([Some(it); 2], 0));
        let owners = values.flat_map(|value| {
            let indexes = self.indexes.iter();
            indexes.filter_map(move |it| it.owner_of(&self.rows[0], Some(&value)))
        });
        operation(
            Action::Snapshot,
            self.rows.iter().cloned().chain(owners).map(read),
        )
    }

    /// Starts the next round of registrations from a snapshot, and returns the rows that need none in some index.
    fn scan(&mut self, values: &[Observed]) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (row, scanned) in self.rows.iter().zip(values) {
            for index in 0..self.indexes.len() {
                match scanned.value.as_ref().and_then(|it| field_of(it, index)) {
                    Some(_) => self.scanned.push((row.clone(), index, scanned.clone())),
                    None => findings.push(Finding::Registered(row.clone(), index)),
                }
            }
        }
        findings
    }
}

impl Transactions {
    /// Records the reply to a transaction, if the run has unique indexes.
    pub(super) fn observe_unique(
        &mut self,
        world: &World,
        number: usize,
        result: &Result<Committed, Failed>,
    ) {
        let request = &self.requests[number];
        let (Some(unique), items) = (&mut self.unique, &request.operation.items) else {
            return;
        };
        let mut findings = Vec::new();
        match (result, request.operation.action) {
            (Err(failed), _) => {
                findings.extend(
                    (failed.refusal.reason == Reason::NotUnique).then_some(Finding::NotUnique),
                );
            }
            (Ok(_), Some(Action::Register(_))) => return self.observe_registration(world, number),
            (Ok(committed), Some(Action::Snapshot)) => {
                if unique.settings.has_old_rows && unique.scanned.is_empty() {
                    findings = unique.scan(&committed.read);
                }
                let rows = items.iter().map(|it| it.row.clone());
                let mut values: BTreeMap<Row, Observed> =
                    rows.zip(committed.read.clone()).collect();
                // Validation assumes that a row is not deleted and collected during one call, but these runs collect tombstones at once.
                if collects_early(&world.profile)
                    && request.invoke_ns < world.profile.load_us * 1000
                {
                    values.retain(|_, it| !it.etag.is_empty());
                }
                findings.push(Finding::Snapshot(values));
            }
            (Ok(committed), _) => {
                let written = items.iter().zip(&committed.written);
                let values =
                    written.filter_map(|(item, it)| Some((item.row.clone(), it.clone()?.value?)));
                unique.latest.extend(values);
            }
        }
        self.observe(world, number, findings);
    }

    /// Records a prepare that writes a client's row under a unique index without a condition.
    pub(super) fn observe_unique_prepare(
        &mut self,
        world: &World,
        number: usize,
        row: &Row,
        prepare: &Prepare,
    ) {
        if self.unique.is_none() {
            return;
        }
        let action = self.requests[number].operation.action;
        let is_indexed = matches!(action, Some(Action::Write | Action::Swap)) && !row.is_internal();
        if is_indexed && prepare.write.is_some() && prepare.expect.is_none() {
            self.observe(world, number, vec![Finding::Unconditional(row.clone())]);
        }
    }

    /// Ends a request that has created an owner row.
    pub(super) fn end_first_registration(&mut self, world: &mut World, number: usize) {
        self.observe_registration(world, number);
        self.complete(world, number, Outcome::Ok, "registered");
    }

    /// Ends a request that has found an owner row, and registers the row with a transaction instead.
    pub(super) fn register_again(&mut self, world: &mut World, number: usize) {
        let request = &mut self.requests[number];
        request.end(world, Outcome::Fail, Reason::ConditionFailed.name());
        let (client, operation) = (request.client, request.operation.clone());
        self.start(world, client, operation, Method::Transact);
    }

    fn observe_registration(&mut self, world: &World, number: usize) {
        let operation = &self.requests[number].operation;
        if let Some(Action::Register(index)) = operation.action {
            let finding = Finding::Registered(operation.items[0].row.clone(), index);
            self.counts.add(Count::Registered);
            self.observe(world, number, vec![finding]);
        }
    }

    fn observe(&mut self, world: &World, request: usize, findings: Vec<Finding>) {
        let commits =
            self.requests[request].commits_before..=world.invariants.transactions.commit_count();
        if let Some(unique) = &mut self.unique {
            unique
                .observations
                .extend(findings.into_iter().map(|finding| Observation {
                    request,
                    commits: commits.clone(),
                    finding,
                }));
        }
    }
}
