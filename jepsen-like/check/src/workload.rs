//! Workloads: the operations that test clients send, independent of the engine and the database.
//!
//! A [`Workload`] names a mix of operations. A [`Generator`] turns it into [`Intent`]s, which an engine executes and
//! records. The generator follows two rules that the checkers need (`jepsen-like/history-format.md`, Rules):
//!
//! - Keys rotate, so that the history of each key stays small enough to check.
//! - Values are unique per key, and amounts identify their increments, so that a read reveals which writes it saw.
//!
//! This file generates the basic operations on registers, counters and sets. [`further`] generates the other
//! operations, and [`keyspaces`] defines the keyspaces that they use.

use std::collections::BTreeMap;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::history::{Datum, Expect, Held, Level, Membership, Op, Record, Status, Swap};
use crate::random::Random;

pub mod further;
pub mod keyspaces;
mod ranges;
#[cfg(test)]
mod tests;

pub use keyspaces::{COUNTERS, QUOTAS, REGISTERS, SETS};

/// The number of eventual increments that a counter's total can identify. They use every second bit below 2^40.
const EVENTUAL_BITS: u64 = 19;
/// The amount of one strong increment.
const STRONG_UNIT: i64 = 1 << 40;
/// Clients delete one counter in this many, with one in this many of the operations on it. The other counters only grow, which
/// most checkers require.
const COUNTER_DELETE_PERIOD: u64 = 4;
/// Elements a set can have: `e0` to `e3`.
pub const ELEMENTS: u64 = 4;
/// The sort keys of a register key that has several rows.
pub const ROWS: [&str; 4] = ["a0", "a1", "b0", "b1"];
/// Registers that are read in one call, at most.
const BATCH_MAX: u64 = 6;

/// The mix of operations that a run's clients send.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Alternate between registers, counters and sets.
    #[value(name = "all-types")]
    #[serde(rename = "all-types")]
    All,
    /// Read, write, delete and compare-and-set two registers at a time.
    Register,
    /// Increment counters without request IDs, and never retry after an unknown outcome.
    Counter,
    /// Increment counters with request IDs, and retry with the same ID.
    CounterIds,
    /// Add, remove, look up and list set elements.
    Set,
    /// Use many registers, and often read several in one call.
    ManyKeys,
    /// Use all consistency levels on one register at a time.
    MixedKey,
    /// Move sessions between nodes and regions with an exported token at every second operation.
    Sessions,
    /// Page through row ranges, whole keyspaces and whole sets.
    Scan,
    /// Write one register at a time from all clients in all regions.
    Contended,
    /// Add to quotas and spend them until nothing is left.
    Quota,
    /// Write concurrent values (siblings), then read and replace them.
    Siblings,
    /// Write several registers, counters or sets atomically, and read them in one page.
    Atomic,
    /// Read, write and list map fields that share a name but have different types.
    Map,
    /// Compare and write several registers as one bundle.
    Bundle,
    /// Add the same items to distinct counts repeatedly.
    Distinct,
}

/// The levels of a run's operations.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Levels {
    /// Only eventual.
    Eventual,
    /// Only session.
    Session,
    /// Only strong.
    Strong,
    /// All three, on the same keys.
    Mixed,
}

/// Chances of the levels, permille.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix {
    /// Eventual operations.
    pub eventual: u64,
    /// Session operations; the rest is strong.
    pub session: u64,
}

/// The name of a choice, as on the command line and in reports.
pub fn name_of(choice: &impl ValueEnum) -> String {
    let value = choice.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

impl Levels {
    /// Its name on the command line and in reports.
    #[must_use]
    pub fn name(self) -> String {
        name_of(&self)
    }

    /// The probability of each level.
    #[must_use]
    pub fn mix(self) -> Mix {
        let (eventual, session) = match self {
            Levels::Eventual => (1000, 0),
            Levels::Session => (0, 1000),
            Levels::Strong => (0, 0),
            Levels::Mixed => (333, 333),
        };
        Mix { eventual, session }
    }
}

impl Mix {
    fn draw(self, random: &mut Random) -> Level {
        match random.below(1000) {
            roll if roll < self.eventual => Level::Eventual,
            roll if roll < self.eventual + self.session => Level::Session,
            _ => Level::Strong,
        }
    }
}

/// The parameters of a workload.
#[derive(Clone, Copy, Debug)]
pub struct Recipe {
    /// Weight of operations on registers.
    pub registers: u64,
    /// Weight of operations on counters.
    pub counters: u64,
    /// Weight of operations on sets.
    pub sets: u64,
    /// Weight of operations on quotas.
    pub quotas: u64,
    /// Weight of operations on siblings.
    pub siblings: u64,
    /// Weight of operations on fields of maps.
    pub maps: u64,
    /// Weight of operations on bundles.
    pub bundles: u64,
    /// Weight of operations on distinct counts.
    pub distincts: u64,
    /// Weight of atomic writes, and of the pages that read their rows.
    pub together: u64,
    /// Keys of each type at a time.
    pub keys: u64,
    /// The number of operations after which the keys rotate.
    pub rotate_after: u64,
    /// How often a client moves to another node, permille per operation; `None` uses the run's setting.
    pub hop: Option<u64>,
    /// How often a write carries a request id, permille; `None`: 800 at level strong, else 400.
    pub identified: Option<u64>,
    /// How often a set is read as a whole, permille of the operations on sets below level strong.
    pub whole: u64,
    /// How many of a hundred operations on registers delete; at most 29, taken from the puts.
    pub deletes: u64,
    /// How often several registers are read in one call, permille of the operations on registers.
    pub batches: u64,
    /// How often registers are scanned, permille of the operations on registers below level strong. Above 0, register
    /// keys have sort keys: [`ROWS`].
    pub scans: u64,
    /// How often a write waits until other regions have it durably, permille.
    pub acked: u64,
    /// The maximum number of regions that such a write waits for.
    pub acking: u8,
}

impl Workload {
    /// The workloads with operations other than reads and writes of a single register, counter or set.
    pub const FURTHER: [Workload; 6] = [
        Workload::Quota,
        Workload::Siblings,
        Workload::Atomic,
        Workload::Map,
        Workload::Bundle,
        Workload::Distinct,
    ];

    /// Its name on the command line and in reports.
    #[must_use]
    pub fn name(self) -> String {
        name_of(&self)
    }

    /// The workload's parameters.
    #[must_use]
    pub fn recipe(self) -> Recipe {
        let all = Recipe {
            registers: 6,
            counters: 3,
            sets: 1,
            quotas: 0,
            siblings: 0,
            maps: 0,
            bundles: 0,
            distincts: 0,
            together: 0,
            keys: 2,
            rotate_after: 90,
            hop: None,
            identified: None,
            whole: 250,
            deletes: 4,
            batches: 60,
            scans: 0,
            acked: 60,
            acking: 2,
        };
        let only = |registers, counters, sets| Recipe {
            registers,
            counters,
            sets,
            ..all
        };
        match self {
            Workload::All => all,
            Workload::Register => Recipe {
                batches: 0,
                ..only(1, 0, 0)
            },
            Workload::Counter => Recipe {
                identified: Some(0),
                ..only(0, 1, 0)
            },
            Workload::CounterIds => Recipe {
                identified: Some(1000),
                ..only(0, 1, 0)
            },
            Workload::Set => only(0, 0, 1),
            Workload::ManyKeys => Recipe {
                keys: 100,
                rotate_after: 4000,
                batches: 250,
                ..only(1, 0, 0)
            },
            Workload::MixedKey | Workload::Contended => Recipe {
                keys: 1,
                rotate_after: 120,
                batches: 0,
                ..only(1, 0, 0)
            },
            Workload::Sessions => Recipe {
                hop: Some(500),
                ..all
            },
            Workload::Scan => Recipe {
                whole: 700,
                batches: 100,
                scans: 300,
                deletes: 12,
                rotate_after: 240,
                ..only(3, 0, 1)
            },
            further => further::recipe(further, only(0, 0, 0)),
        }
    }
}

/// The relation between an operation and its client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tie {
    /// The operation does not use the session.
    None,
    /// An eventual write, which does not wait for the session's token. The session keeps the token that comes back.
    Keeps,
    /// It carries the session's token and brings a new one back.
    Carries,
}

/// An operation that a client is about to send.
#[derive(Clone, Debug)]
pub struct Intent {
    /// The operation.
    pub op: Op,
    /// `KEYSPACE/KEY` or, for a multi-key read, the prefix that the history records as its key.
    pub key: String,
    /// The argument, in the history's format.
    pub value: Option<Datum>,
    /// The level.
    pub level: Level,
    /// Whether it belongs to the client's session.
    pub tie: Tie,
    /// Whether it carries a request ID, if the engine's client allows a choice.
    pub identified: bool,
    /// The number of regions that must store the write durably before the reply; 0 for the level's default.
    pub ack_regions: u8,
}

impl Intent {
    /// An operation with the defaults of its level: it uses the session if the level has one, and a write carries a
    /// request ID.
    #[must_use]
    pub fn plain(op: Op, key: &str, value: Option<Datum>, level: Level) -> Intent {
        Intent {
            op,
            key: key.to_owned(),
            value,
            level,
            tie: match level {
                Level::Eventual => Tie::None,
                Level::Session | Level::Strong => Tie::Carries,
            },
            identified: op.is_write(),
            ack_regions: 0,
        }
    }

    /// The keyspace and bare key.
    #[must_use]
    pub fn address(&self) -> (&str, &str) {
        split_key(&self.key)
    }

    /// Builds the record of this client's invocation. It names the session if the operation is tied to it.
    #[must_use]
    pub fn record(&self, process: u64, session: &str, invoke_ns: u64) -> Record {
        let mut record = Record::invoked(process, self.op, &self.key, self.level, invoke_ns);
        record.value = self.value.clone();
        // The argument of a scan is its range. A line keeps it in a separate field, because the rows replace the value.
        if let (Op::Scan, Some(Datum::Json(range))) = (self.op, &self.value) {
            record.value = None;
            record.set_range(range.clone());
        }
        record.session = (self.tie != Tie::None).then(|| session.to_owned());
        record.ack_regions = Some(self.ack_regions).filter(|regions| *regions > 0);
        record
    }
}

/// Splits `KEYSPACE/KEY` into the keyspace and the bare key. Without a slash, the keyspace is empty.
#[must_use]
pub fn split_key(key: &str) -> (&str, &str) {
    key.split_once('/').unwrap_or(("", key))
}

/// Splits a bare key at a slash into the partition key and the sort key.
#[must_use]
pub fn split_row(key: &str) -> (&str, &str) {
    key.split_once('/').unwrap_or((key, ""))
}

/// The name of the RPC (`proto/hansa/v1/kv.proto`) that executes an operation; `None` if it is not a client operation.
#[must_use]
pub fn verb(op: Op) -> Option<&'static str> {
    Some(match op {
        Op::Get | Op::Read | Op::Contains | Op::Left | Op::Siblings | Op::Estimate => "Get",
        Op::Put | Op::Replace => "Put",
        Op::Delete | Op::Discard => "Delete",
        Op::Cas => "CompareAndSet",
        Op::Incr | Op::Add | Op::Remove | Op::Stock | Op::Count => "Update",
        Op::BatchGet => "BatchGet",
        Op::Scan | Op::Page | Op::Bundle => "Scan",
        Op::Atomic | Op::Alter => "Atomic",
        Op::Members => "Members",
        Op::Final | Op::Digest | Op::Nemesis | Op::Usage => return None,
    })
}

/// Generates operations, and counts them so that values are unique.
#[derive(Debug, Default)]
pub struct Generator {
    /// The prefix of all keys.
    prefix: String,
    made: u64,
    /// Whether some counters are deleted.
    deletes_counters: bool,
    /// Whether some scans have a range.
    scans_ranges: bool,
    /// Eventual increments given out, by key.
    bits: BTreeMap<String, u64>,
    /// The number of the newest value seen or written, and its version, by key.
    newest: BTreeMap<String, (u64, Option<String>)>,
    /// The etags of the most recent reads of siblings, by key, newest last.
    read: BTreeMap<String, Vec<String>>,
    /// The last values that were read from or written to each bundle.
    bundled: BTreeMap<String, BTreeMap<String, Option<String>>>,
}

/// An operation and its argument.
type Act = (Op, Option<Datum>);

impl Generator {
    /// A generator whose keys all begin with `prefix`, so that several generators can use one cluster in turn.
    #[must_use]
    pub fn prefixed(prefix: &str) -> Generator {
        Generator {
            prefix: prefix.to_owned(),
            ..Generator::default()
        }
    }

    /// Sets whether the generator also deletes counters and counter fields.
    #[must_use]
    pub fn with_counter_deletes(mut self, enabled: bool) -> Generator {
        self.deletes_counters = enabled;
        self
    }

    /// Replaces some operations on counters with deletes. `serial` is the number in the key's name.
    fn or_counter_delete(&self, act: Act, serial: u64) -> Act {
        let deletes = self.deletes_counters
            && matches!(act.0, Op::Incr | Op::Read)
            && (serial + 1).is_multiple_of(COUNTER_DELETE_PERIOD)
            && self.made.is_multiple_of(COUNTER_DELETE_PERIOD);
        if deletes { (Op::Delete, None) } else { act }
    }

    /// Generates the next operation, for any client.
    pub fn next(&mut self, random: &mut Random, recipe: &Recipe, mix: Mix) -> Intent {
        self.made += 1;
        let level = mix.draw(random);
        let generation = self.made / recipe.rotate_after;
        let number = random.below(recipe.keys);
        let prefix = &self.prefix;
        let serial = generation * recipe.keys + number;
        let key = |space: &str| format!("{space}/{prefix}k{serial}");
        let first = recipe.registers + recipe.counters + recipe.sets;
        let kind = random.below(first + recipe.further());
        let (key, act) = match kind {
            kind if kind >= first => {
                let space = recipe.space(random, kind - first);
                // A page lists a whole partition key, so it must not share that key with a single register, counter or set.
                let key = match first {
                    0 => key(space),
                    _ => format!("{space}/{prefix}m{serial}"),
                };
                self.on_further(random, level, recipe, key)
            }
            kind if kind < recipe.registers => {
                let registers = Registers {
                    prefix,
                    generation,
                    recipe,
                };
                match registers.several(random, level, number) {
                    Some(several) => several,
                    None => {
                        let key = registers.one(random, number);
                        let act = self.on_register(random, level, &key, recipe.deletes);
                        (key, act)
                    }
                }
            }
            kind if kind < recipe.registers + recipe.counters => {
                let key = key(COUNTERS);
                let act = self.on_counter(random, level, &key);
                (key, act)
            }
            _ => (key(SETS), on_set(random, level, recipe.whole)),
        };
        let (op, value) = self.or_counter_delete(act, serial);
        let value = value.or_else(|| self.range_for(op, &key));
        let level = further::offered(op, level);
        let writes = op.is_write();
        let identified = recipe.identified.unwrap_or(match level {
            Level::Strong => 800,
            Level::Eventual | Level::Session => 400,
        });
        Intent {
            op,
            key,
            value,
            level,
            tie: tie(random, level, writes),
            identified: writes && random.chance(identified),
            ack_regions: match writes && random.chance(recipe.acked) {
                true => random.between(1, u64::from(recipe.acking)) as u8,
                false => 0,
            },
        }
    }

    fn on_register(&mut self, random: &mut Random, level: Level, key: &str, deletes: u64) -> Act {
        let fresh = format!("v{}", self.made);
        let puts = 74 - deletes;
        match random.below(100) {
            0..45 => (Op::Get, None),
            drawn @ 45..74 if drawn < puts => (Op::Put, Some(Datum::Text(fresh))),
            45..74 => (Op::Delete, None),
            _ if level != Level::Strong => (Op::Get, None),
            _ => (Op::Cas, Some(Datum::Swap(self.swap(random, fresh, key)))),
        }
    }

    /// A compare-and-set on a value written before, or on absence: about half of them succeed.
    fn swap(&mut self, random: &mut Random, new: String, key: &str) -> Swap {
        let newest = self.newest.get(key).filter(|_| random.chance(850));
        let expect = match newest {
            Some((_, Some(etag))) if random.chance(300) => Expect::Etag(etag.clone()),
            Some((made, _)) => Expect::Value(format!("v{made}")),
            None => Expect::Absent,
        };
        Swap { expect, new }
    }

    fn on_counter(&mut self, random: &mut Random, level: Level, key: &str) -> Act {
        if random.chance(450) {
            return (Op::Read, None);
        }
        let amount = match level {
            Level::Strong => Some(STRONG_UNIT),
            Level::Eventual | Level::Session => self.amount(key),
        };
        match amount {
            Some(amount) => (Op::Incr, Some(Datum::Integer(amount))),
            None => (Op::Read, None),
        }
    }

    /// The amount of a counter's next eventual increment; `None` if a total could not identify it.
    fn amount(&mut self, key: &str) -> Option<i64> {
        let given = self.bits.entry(key.to_owned()).or_default();
        (*given < EVENTUAL_BITS).then(|| {
            *given += 1;
            1 << (2 * (*given - 1))
        })
    }

    /// Remembers the newest value seen or written of a key, for later compare-and-sets.
    pub fn seen(&mut self, record: &Record) {
        self.remember_read(record);
        self.remember_bundle(record);
        let value = match record.op {
            Op::Put | Op::Cas if record.status == Status::Ok => record.stores(),
            Op::Get => record.text(),
            _ => None,
        };
        let made = value.and_then(|v| v.strip_prefix('v')?.parse().ok());
        if let (Some(key), Some(made)) = (&record.key, made) {
            self.newest.insert(key.clone(), (made, record.etag.clone()));
        }
    }
}

/// The registers of the current generation of keys.
struct Registers<'g> {
    prefix: &'g str,
    generation: u64,
    recipe: &'g Recipe,
}

impl Registers<'_> {
    /// The key of the register with this number, or of one of its rows.
    fn one(&self, random: &mut Random, number: u64) -> String {
        match self.recipe.scans {
            0 => self.row(number, 0),
            _ => self.row(number, random.below(ROWS.len() as u64) as usize),
        }
    }

    fn row(&self, number: u64, row: usize) -> String {
        match self.recipe.scans {
            0 => {
                let key = self.generation * self.recipe.keys + number;
                format!("{REGISTERS}/{}k{key}", self.prefix)
            }
            _ => format!("{}{number}/{}", self.start(), ROWS[row % ROWS.len()]),
        }
    }

    /// The prefix of all keys that have rows.
    fn start(&self) -> String {
        format!("{REGISTERS}/{}g{}-", self.prefix, self.generation)
    }

    /// Randomly generates a multi-key read, and returns its key and operation. Recipes without such reads consume no
    /// random numbers.
    fn several(&self, random: &mut Random, level: Level, number: u64) -> Option<(String, Act)> {
        let Recipe { scans, batches, .. } = *self.recipe;
        if scans > 0 && level != Level::Strong && random.chance(scans) {
            let start = self.start();
            let key = match random.below(8) {
                // Scan the whole keyspace, and keep the keys with this prefix.
                0 => start,
                1 => format!("{start}{number}/a"),
                2 => format!("{start}{number}/b"),
                _ => format!("{start}{number}/"),
            };
            return Some((key, (Op::Scan, None)));
        }
        if batches == 0 || !random.chance(batches) {
            return None;
        }
        let rows = if scans > 0 { ROWS.len() as u64 } else { 1 };
        let all = self.recipe.keys * rows;
        let (first, count) = (random.below(all), random.between(2, BATCH_MAX).min(all));
        let keys = (first..first + count).map(|at| at % all);
        let asked = keys.map(|at| (self.row(at / rows, (at % rows) as usize), Held::default()));
        let asked = Datum::Rows(asked.collect());
        Some((format!("{REGISTERS}/"), (Op::BatchGet, Some(asked))))
    }
}

fn on_set(random: &mut Random, level: Level, whole: u64) -> Act {
    if level != Level::Strong && random.chance(whole) {
        return (Op::Members, None);
    }
    let element = format!("e{}", random.below(ELEMENTS));
    match random.below(100) {
        0..45 => (Op::Add, Some(Datum::Text(element))),
        45..65 => (Op::Remove, Some(Datum::Text(element))),
        _ => {
            let present = None;
            let asked = Membership { element, present };
            (Op::Contains, Some(Datum::Membership(asked)))
        }
    }
}

/// Some strong operations use no session, and some eventual writes add their token to the session.
fn tie(random: &mut Random, level: Level, writes: bool) -> Tie {
    match level {
        Level::Session => Tie::Carries,
        Level::Strong if random.chance(150) => Tie::None,
        Level::Strong => Tie::Carries,
        Level::Eventual if writes && random.chance(300) => Tie::Keeps,
        Level::Eventual => Tie::None,
    }
}
