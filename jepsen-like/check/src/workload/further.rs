//! Generates the operations other than reads and writes of a single register, counter or set.

use hansa_consistency::key::FieldType;
use hansa_consistency::topology::ValueType;

use super::keyspaces::{
    self, BUNDLES, COUNTERS, DISTINCTS, Keyspace, MAPS, QUOTAS, REGISTERS, SETS, SIBLINGS,
};
use super::{Act, ELEMENTS, Generator, Recipe, Workload};
use crate::history::{Alteration, Change, Datum, Held, Level, Op, Record, Replacement, Status};
use crate::random::Random;

/// The largest addition to a quota.
const SUPPLY_MAX: u64 = 24;
/// The largest withdrawal from a quota. Withdrawals exceed additions overall, so that clients exhaust the quota.
const TAKEN_MAX: u64 = 12;
/// The registers of a bundle, by their sort keys.
pub const BUNDLED: [&str; 3] = ["a", "b", "c"];
/// Different items that are counted.
const ITEMS: u64 = 12;
/// The rows that are written together, by their sort keys.
const TOGETHER: [&str; 2] = ["a", "b"];
/// Reads of siblings that later writes may name.
const READS_KEPT: usize = 4;

impl Recipe {
    /// Weights of operations, each with the keyspaces that they are spread over.
    fn weights(&self) -> [(&'static [&'static str], u64); 6] {
        [
            (&[QUOTAS], self.quotas),
            (&[SIBLINGS], self.siblings),
            (&[MAPS], self.maps),
            (&[BUNDLES], self.bundles),
            (&[DISTINCTS], self.distincts),
            (&[REGISTERS, COUNTERS, SETS], self.together),
        ]
    }

    /// The sum of these weights.
    pub(super) fn further(&self) -> u64 {
        self.weights().iter().map(|(_, weight)| weight).sum()
    }

    /// The keyspace of an operation, given a number below [`Recipe::further`].
    pub(super) fn space(&self, random: &mut Random, mut number: u64) -> &'static str {
        for (spaces, weight) in self.weights() {
            match number.checked_sub(weight) {
                Some(rest) => number = rest,
                None => return random.pick(spaces).copied().unwrap_or(REGISTERS),
            }
        }
        REGISTERS
    }

    /// The keyspaces that the recipe needs: the basic keyspaces of every cluster, and those that its operations use.
    #[must_use]
    pub fn keyspaces(&self) -> Vec<Keyspace> {
        let used = self.weights().into_iter().filter(|(_, weight)| *weight > 0);
        let used: Vec<&str> = used.flat_map(|(spaces, _)| spaces).copied().collect();
        let all = keyspaces::ALL.into_iter().enumerate();
        all.filter(|(at, (space, ..))| *at < keyspaces::FIRST || used.contains(space))
            .map(|(_, keyspace)| keyspace)
            .collect()
    }
}

/// The recipe of a workload that has only one kind of operation.
pub(super) fn recipe(workload: Workload, mut none: Recipe) -> Recipe {
    match workload {
        Workload::Quota => none.quotas = 1,
        Workload::Siblings => none.siblings = 1,
        Workload::Map => none.maps = 1,
        Workload::Bundle => none.bundles = 1,
        Workload::Distinct => none.distincts = 1,
        _ => none.together = 1,
    }
    none
}

/// Maps a randomly drawn level to a level that the operation supports.
pub(super) fn offered(op: Op, drawn: Level) -> Level {
    match (op, drawn) {
        (Op::Stock | Op::Atomic | Op::Page, Level::Strong) => Level::Session,
        (Op::Alter, _) => Level::Strong,
        _ => drawn,
    }
}

impl Generator {
    /// Generates the next operation on this key or on a part of it.
    pub(super) fn on_further(
        &mut self,
        random: &mut Random,
        level: Level,
        recipe: &Recipe,
        key: String,
    ) -> (String, Act) {
        let act = match keyspaces::holds(&key) {
            // A map as a whole.
            None => return self.on_map(random, level, recipe, key),
            Some(ValueType::Quota) => on_quota(random),
            Some(ValueType::Multi) => self.on_siblings(random, &key),
            Some(ValueType::Bundle) => self.on_bundle(random, level, &key),
            Some(ValueType::Distinct) if random.chance(400) => (Op::Estimate, None),
            Some(ValueType::Distinct) => {
                let item = format!("i{}", random.below(ITEMS));
                (Op::Count, Some(Datum::Text(item)))
            }
            holds => self.on_together(random, &key, holds),
        };
        (key, act)
    }

    /// A field behaves like any other register, counter or set. All fields have the same name.
    fn on_map(
        &mut self,
        random: &mut Random,
        level: Level,
        recipe: &Recipe,
        map: String,
    ) -> (String, Act) {
        let types = [FieldType::Register, FieldType::Counter, FieldType::Set];
        let field = random.pick(&types).copied();
        let named = field.and_then(|field| keyspaces::field_key(field, "x"));
        let Some(named) = named.filter(|_| !random.chance(150)) else {
            return (map, (Op::Page, None));
        };
        let key = format!("{map}/{named}");
        let act = match field {
            Some(FieldType::Counter) => self.on_counter(random, level, &key),
            Some(FieldType::Set) => super::on_set(random, level, recipe.whole),
            _ => self.on_register(random, level, &key, recipe.deletes),
        };
        (key, act)
    }

    /// A strong read covers one register, and a weaker read covers all of them.
    fn on_bundle(&self, random: &mut Random, level: Level, key: &str) -> Act {
        let one = random.pick(&BUNDLED).copied().unwrap_or(BUNDLED[0]);
        if random.chance(450) {
            let asked = BUNDLED.into_iter();
            let asked = asked.filter(|register| level != Level::Strong || *register == one);
            let asked = asked.map(|register| (register.to_owned(), Held::default()));
            return (Op::Bundle, Some(Datum::Rows(asked.collect())));
        }
        let other = random.pick(&BUNDLED).copied().unwrap_or(one);
        let value = Some(format!("v{}", self.made)).filter(|_| !random.chance(100));
        let known = self.bundled.get(key).and_then(|known| known.get(other));
        let expected = known.cloned().unwrap_or_default();
        let expect = Some((other.to_owned(), expected)).filter(|_| random.chance(600));
        let second = random.pick(&BUNDLED).copied().unwrap_or(one);
        let new = [one, second].map(|register| (register.to_owned(), value.clone()));
        let asked = Alteration {
            expect: expect.into_iter().collect(),
            new: new.into(),
        };
        (Op::Alter, Some(Datum::Alteration(asked)))
    }

    /// Remembers the values of a bundle's registers, for the conditions of later writes.
    pub(super) fn remember_bundle(&mut self, record: &Record) {
        let Some(key) = record.key.as_ref().filter(|_| record.status == Status::Ok) else {
            return;
        };
        let found: Vec<(String, Option<String>)> = match &record.value {
            Some(Datum::Alteration(it)) => it.new.clone().into_iter().collect(),
            Some(Datum::Rows(rows)) if record.op == Op::Bundle => {
                let rows = rows.iter();
                rows.map(|(register, held)| (register.clone(), held.value.clone()))
                    .collect()
            }
            _ => return,
        };
        self.bundled.entry(key.clone()).or_default().extend(found);
    }

    /// Two out of three writes are based on a read, usually the newest. Another client may have made that read.
    fn on_siblings(&self, random: &mut Random, key: &str) -> Act {
        let known = self.read.get(key).map_or(&[][..], Vec::as_slice);
        let named = match random.chance(700) {
            true => known.last(),
            false => random.pick(known),
        };
        let read = named.filter(|_| random.chance(670)).cloned();
        match random.below(100) {
            0..45 => (Op::Siblings, None),
            45..90 => {
                let new = format!("v{}", self.made);
                let value = Replacement { new, read };
                (Op::Replace, Some(Datum::Replacement(value)))
            }
            _ => (Op::Discard, read.map(Datum::Text)),
        }
    }

    /// The rows under one partition key are only written together and identically, so they must always be equal.
    fn on_together(&mut self, random: &mut Random, key: &str, holds: Option<ValueType>) -> Act {
        let change = match holds {
            _ if random.chance(450) => None,
            Some(ValueType::Counter) => self.amount(key).map(Change::Incr),
            Some(ValueType::Set) => {
                let element = format!("e{}", random.below(ELEMENTS));
                Some(match random.chance(650) {
                    true => Change::Add(element),
                    false => Change::Remove(element),
                })
            }
            _ if random.chance(100) => Some(Change::Delete),
            _ => Some(Change::Put(format!("v{}", self.made))),
        };
        let Some(change) = change else {
            return (Op::Page, None);
        };
        let changes = TOGETHER.map(|row| (format!("{key}/{row}"), change.clone()));
        (Op::Atomic, Some(Datum::Changes(changes.into())))
    }

    /// Remembers the etag of a read of siblings, for later writes.
    pub(super) fn remember_read(&mut self, record: &Record) {
        if let (Op::Siblings, Some(key), Some(etag)) = (record.op, &record.key, &record.etag) {
            let known = self.read.entry(key.clone()).or_default();
            known.push(etag.clone());
            known.drain(..known.len().saturating_sub(READS_KEPT));
        }
    }
}

fn on_quota(random: &mut Random) -> Act {
    let by = match random.below(100) {
        0..20 => random.between(1, SUPPLY_MAX) as i64,
        20..70 => -(random.between(1, TAKEN_MAX) as i64),
        _ => return (Op::Left, None),
    };
    (Op::Stock, Some(Datum::Integer(by)))
}
