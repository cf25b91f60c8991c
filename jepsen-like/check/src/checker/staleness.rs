//! Bounded staleness: a read includes every write that was acknowledged longer ago than its receipt's staleness
//! (`docs/reference/guarantees.md`, Receipts; Terry 2013 and Bailis and others 2012).
//!
//! The checker covers non-strong reads whose receipt states a bound. A read is served after its invocation, so it must
//! include every write that was acknowledged more than `staleness_ms` before the invocation:
//!
//! - A register has at least the write's version.
//! - A counter has the increment's bit or, for strong increments, their sum.
//! - A set has the element, unless a removal may have deleted it.
//!
//! All times come from one clock. A read whose version is not known from the history is skipped.

use std::collections::{BTreeMap, BTreeSet};

use super::index::{
    self, Increment, KeyIndex, Kind, Operation, Outcome, Writers, increments, split,
};
use super::receipt::Receipt;
use super::spread::Spread;
use super::{Verdict, Violation};
use crate::history::{Datum, History, Level, Op, Record};

/// Name of the property.
pub const NAME: &str = "staleness";

const NS_PER_MS: u64 = 1_000_000;

/// A violation in one read: the explanation and the lines of the missing writes.
type StaleRead = (String, Vec<usize>);

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    Spread::judge(history, of_keys)
}

fn of_keys(history: &History) -> Verdict {
    let mut unknown = None;
    for key in index::by_key(history) {
        match judge(history, &key) {
            Ok(None) => {}
            Ok(Some((explanation, lines))) => {
                return Violation::verdict(history, NAME, explanation, lines);
            }
            Err(why) => unknown = unknown.or(Some(format!("{}: {why}", key.key))),
        }
    }
    unknown.map_or(Verdict::Ok, |why| Verdict::Unknown { why })
}

/// A read with a stated bound.
struct BoundedRead<'h> {
    line: usize,
    record: &'h Record,
    staleness_ms: u64,
    /// The read must include every write that was acknowledged before this time.
    horizon: u64,
    until: u64,
}

fn judge<'h>(history: &'h History, key: &KeyIndex<'h>) -> Result<Option<StaleRead>, String> {
    let reads = bounded_reads(history, key)?;
    let (Some(kind), false) = (key.kind, reads.is_empty()) else {
        return Ok(None);
    };
    let state = match kind {
        Kind::Register => State::Register(Register::of(&key.operations)),
        Kind::Counter => State::Counter(Counter::of(key)?),
        Kind::Set => State::Set(elements(&key.operations)),
    };
    for read in reads {
        let lack = match &state {
            State::Register(register) => register.lacks(&read),
            State::Counter(counter) => counter.lacks(&read),
            State::Set(elements) => set_lacks(elements, &read),
        };
        if let Some((what, writes)) = lack {
            let explanation = format!(
                "{}: a read whose receipt says at most {} ms stale {what}, which was acknowledged before that window",
                key.key, read.staleness_ms
            );
            let lines = writes.iter().flat_map(|&at| &key.operations[at].lines);
            let lines = lines.copied().chain([read.line]).collect();
            return Ok(Some((explanation, lines)));
        }
    }
    Ok(None)
}

fn bounded_reads<'h>(
    history: &'h History,
    key: &KeyIndex<'_>,
) -> Result<Vec<BoundedRead<'h>>, String> {
    let mut reads = Vec::new();
    for operation in &key.operations {
        let judged = operation.outcome == Outcome::Ok
            && !operation.op().is_write()
            && !operation.is_strong();
        for &line in operation.lines.iter().filter(|_| judged) {
            let record = &history.records[line];
            let Some(receipt) = Receipt::of(record)? else {
                continue;
            };
            let Some(staleness_ms) = receipt.staleness_ms else {
                continue;
            };
            // A read that was served at level `strong` is never stale in the strong order. Eventual writes that it
            // missed are concurrent with it.
            if receipt.level()? == Some(Level::Strong) {
                continue;
            }
            let horizon = record
                .invoke_ns
                .checked_sub(staleness_ms.saturating_mul(NS_PER_MS));
            reads.extend(horizon.map(|horizon| BoundedRead {
                line,
                record,
                staleness_ms,
                horizon,
                until: record.complete_ns.unwrap_or(u64::MAX),
            }));
        }
    }
    Ok(reads)
}

enum State<'h> {
    Register(Register<'h>),
    Counter(Counter),
    Set(BTreeMap<&'h str, Element>),
}

/// Running totals by time. Each entry covers the events up to its time.
struct RunningTotals<T>(Vec<(u64, T)>);

impl<T: Clone> RunningTotals<T> {
    /// Sorts `steps` by time and joins each with all before it.
    fn of(mut steps: Vec<(u64, T)>, join: impl Fn(&T, &T) -> T) -> Self {
        steps.sort_by_key(|(at, _)| *at);
        for at in 1..steps.len() {
            steps[at].1 = join(&steps[at - 1].1, &steps[at].1);
        }
        Self(steps)
    }

    /// The total of the events before `moment`.
    fn before(&self, moment: u64) -> Option<&T> {
        let count = self.0.partition_point(|(at, _)| *at < moment);
        Some(&self.0[count.checked_sub(1)?].1)
    }
}

/// Acknowledged writes and their positions.
fn acknowledged<'o, 'h>(
    operations: &'o [Operation<'h>],
) -> impl Iterator<Item = (usize, &'o Operation<'h>)> {
    let all = operations.iter().enumerate();
    all.filter(|(_, operation)| operation.op().is_write() && operation.outcome == Outcome::Ok)
}

struct Register<'h> {
    writers: Writers<'h>,
    /// The highest version acknowledged so far, and its write.
    newest: RunningTotals<(&'h str, usize)>,
    /// Invocation and version of the deletes that took effect or may have.
    deletes: Vec<(u64, Option<&'h str>)>,
}

impl<'h> Register<'h> {
    fn of(operations: &[Operation<'h>]) -> Self {
        let writers = Writers::of(operations);
        let versions = acknowledged(operations).filter_map(|(at, write)| {
            let version = write.record.etag.as_deref()?;
            Some((write.complete, (version, at)))
        });
        let deletes = operations.iter().enumerate();
        let deletes = deletes.filter(|(_, o)| o.op() == Op::Delete && o.may_apply());
        Self {
            newest: RunningTotals::of(versions.collect(), |a, b| *a.max(b)),
            deletes: deletes
                .map(|(at, delete)| (delete.invoke, writers.versions[at]))
                .collect(),
            writers,
        }
    }

    fn lacks(&self, read: &BoundedRead<'h>) -> Option<StaleRead> {
        let (needed, write) = *self.newest.before(read.horizon)?;
        let shown = match self.writers.version_read(read.record) {
            Some(shown) if shown >= needed => return None,
            Some(shown) => format!("version {shown}"),
            None if read.record.value.is_some() => return None,
            None => {
                let mut deletes = self.deletes.iter();
                let explained = deletes.any(|(invoke, version)| {
                    *invoke <= read.until && version.is_none_or(|version| version >= needed)
                });
                if explained {
                    return None;
                }
                "nothing".to_owned()
            }
        };
        Some((
            format!("shows {shown} instead of version {needed}"),
            vec![write],
        ))
    }
}

struct Counter {
    /// Bits acknowledged so far.
    bits: RunningTotals<u64>,
    /// The sum of the strong increments acknowledged so far; `None` if an increment may be negative.
    strong: Option<RunningTotals<i64>>,
    /// The position, completion time and amount of each acknowledged increment.
    acknowledged: Vec<(usize, u64, Increment)>,
}

impl Counter {
    /// # Errors
    /// When an increment cannot be identified in a total.
    fn of(key: &KeyIndex<'_>) -> Result<Self, String> {
        let decoded = increments(key.key, &key.operations)?;
        let falls =
            key.operations.iter().zip(&decoded).any(|(o, increment)| {
                o.may_apply() && matches!(increment, Some(Increment::High(..0)))
            });
        let all = acknowledged(&key.operations)
            .filter_map(|(at, write)| Some((at, write.complete, decoded[at]?)));
        let all: Vec<_> = all.collect();
        let bits = all
            .iter()
            .filter_map(|(_, done, increment)| match increment {
                Increment::Low(bit) => Some((*done, *bit)),
                Increment::High(_) => None,
            });
        let strong = all
            .iter()
            .filter_map(|(_, done, increment)| match increment {
                Increment::High(units) => Some((*done, *units)),
                Increment::Low(_) => None,
            });
        Ok(Self {
            bits: RunningTotals::of(bits.collect(), |a, b| a | b),
            strong: (!falls).then(|| RunningTotals::of(strong.collect(), |a, b| a + b)),
            acknowledged: all,
        })
    }

    fn lacks(&self, read: &BoundedRead<'_>) -> Option<StaleRead> {
        let (strong, mask) = split(read.record.integer()?);
        let needed = self.bits.before(read.horizon).copied().unwrap_or(0);
        let lost = needed & !mask;
        let sum = self.strong.as_ref().and_then(|s| s.before(read.horizon));
        let (what, wanted): (_, fn(Increment, u64) -> bool) = match sum {
            _ if lost != 0 => (
                format!("lacks increments {lost}"),
                |increment, lost| matches!(increment, Increment::Low(bit) if bit & lost != 0),
            ),
            Some(sum) if strong < *sum => (
                format!("has the strong part {strong} instead of at least {sum}"),
                |increment, _| matches!(increment, Increment::High(_)),
            ),
            _ => return None,
        };
        let before = self
            .acknowledged
            .iter()
            .filter(|(_, done, increment)| *done < read.horizon && wanted(*increment, lost));
        Some((what, before.map(|(at, ..)| *at).collect()))
    }
}

/// One element of a set.
struct Element {
    /// By completion time, the acknowledged add with the latest invocation so far. The fewest removals can follow that
    /// add.
    adds: RunningTotals<(u64, usize)>,
    /// By invocation: the last completion of the removals that took effect or may have.
    removals: RunningTotals<u64>,
}

/// An acknowledged add: its completion, its invocation, its position.
type Add = (u64, (u64, usize));

fn elements<'h>(operations: &[Operation<'h>]) -> BTreeMap<&'h str, Element> {
    let mut adds: BTreeMap<&str, Vec<Add>> = BTreeMap::new();
    for (at, write) in acknowledged(operations) {
        if let (Op::Add, Some(element)) = (write.op(), write.record.text()) {
            let add = (write.complete, (write.invoke, at));
            adds.entry(element).or_default().push(add);
        }
    }
    let mut removals: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
    for removal in operations.iter().filter(|o| o.may_apply()) {
        if let (Op::Remove, Some(element)) = (removal.op(), removal.record.text()) {
            let removal = (removal.invoke, removal.complete);
            removals.entry(element).or_default().push(removal);
        }
    }
    let all = adds.into_iter().map(|(name, adds)| {
        let removals = removals.remove(name).unwrap_or_default();
        let element = Element {
            adds: RunningTotals::of(adds, |a, b| *a.max(b)),
            removals: RunningTotals::of(removals, |a, b| *a.max(b)),
        };
        (name, element)
    });
    all.collect()
}

fn set_lacks(elements: &BTreeMap<&str, Element>, read: &BoundedRead<'_>) -> Option<StaleRead> {
    match &read.record.value {
        Some(Datum::Membership(asked)) if asked.present == Some(false) => elements
            .get(asked.element.as_str())?
            .missing(&asked.element, read),
        Some(Datum::Members(members)) => {
            let members: BTreeSet<&str> = members.iter().map(String::as_str).collect();
            let mut absent = elements.iter().filter(|(name, _)| !members.contains(*name));
            absent.find_map(|(name, element)| element.missing(name, read))
        }
        _ => None,
    }
}

impl Element {
    /// Explains why a read that omitted the element should have returned it.
    fn missing(&self, name: &str, read: &BoundedRead<'_>) -> Option<StaleRead> {
        let (invoke, add) = *self.adds.before(read.horizon)?;
        let removed = self.removals.before(read.until.saturating_add(1));
        let explained = removed.is_some_and(|end| *end >= invoke);
        (!explained).then(|| (format!("does not show element {name}"), vec![add]))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::checker::testing::*;

    const MS: u64 = NS_PER_MS;

    /// A write acknowledged at 10 ms.
    fn write(what: Op, level: Level) -> Record {
        op(1, what, level, 9 * MS, 10 * MS)
    }

    /// A read at 100 ms whose receipt reports this staleness.
    fn read(what: Op, staleness_ms: u64) -> Record {
        Record {
            receipt: Some(json!({"level": "eventual", "staleness_ms": staleness_ms})),
            ..op(2, what, Eventual, 100 * MS, 101 * MS)
        }
    }

    #[track_caller]
    fn fits(records: &[Record]) {
        assert_eq!(check(&history(records.to_vec())), Verdict::Ok);
    }

    #[track_caller]
    fn stale(records: &[Record], part: &str, lines: &[usize]) {
        assert_violation(&check(&history(records.to_vec())), part, lines);
    }

    #[test]
    fn registers_include_writes_acknowledged_before_the_bound() {
        let put = write(Op::Put, Strong).text("b").etag("2");
        let old = op(3, Op::Put, Eventual, 1, 2).text("a").etag("1");
        let behind = |ms| read(Op::Get, ms).text("a").etag("1");
        let both = |last| [old.clone(), put.clone(), last];
        stale(
            &both(behind(89)),
            "t/k: a read whose receipt says at most 89 ms stale shows version 1 instead of version 2",
            &[1, 2],
        );
        stale(&both(behind(0)), "at most 0 ms stale", &[1, 2]);
        // The bound may equal the write's age, or exceed the length of the run.
        for ms in [90, 91, 100, 101, u64::MAX] {
            fits(&both(behind(ms)));
        }
        fits(&both(read(Op::Get, 0).text("b").etag("2")));
        fits(&both(read(Op::Get, 0).text("b")));
        stale(&both(read(Op::Get, 0)), "shows nothing", &[1, 2]);
        // A newer version also satisfies the bound. Failed writes and writes with an unknown outcome are not required.
        let newer = op(4, Op::Put, Eventual, 20, 30).text("c").etag("3");
        fits(&[put.clone(), newer, read(Op::Get, 0).text("c").etag("3")]);
        fits(&[old.clone(), put.clone().info(), behind(0)]);
        fits(&[old, put.failed(), behind(0)]);
    }

    #[test]
    fn only_weak_reads_with_a_stated_bound_are_checked() {
        let put = write(Op::Put, Eventual).text("b").etag("2");
        let with = |receipt| Record {
            receipt,
            ..read(Op::Get, 0)
        };
        fits(&[put.clone(), with(None)]);
        fits(&[put.clone(), with(Some(json!({"staleness_ms": null})))]);
        let mut strong = read(Op::Get, 0);
        strong.level = Some(Strong);
        fits(&[put.clone(), strong.clone()]);
        // A read that was served at level `strong` is also skipped.
        strong.level = Some(Eventual);
        strong.receipt = Some(json!({"level": "strong", "staleness_ms": 0}));
        fits(&[put.clone(), strong]);
        let mut session = read(Op::Get, 5);
        session.level = Some(Session);
        stale(&[put.clone(), session], "at most 5 ms stale", &[0, 1]);
        let broken = with(Some(json!({"staleness_ms": "soon"})));
        assert_unknown(&check(&history([put, broken])), "cannot be parsed");
    }

    #[test]
    fn a_delete_can_explain_an_absent_value() {
        let put = write(Op::Put, Eventual).text("b").etag("2");
        let delete = op(3, Op::Delete, Eventual, 50 * MS, 51 * MS);
        let nothing = read(Op::Get, 0);
        fits(&[put.clone(), delete.clone().etag("3"), nothing.clone()]);
        fits(&[put.clone(), delete.clone().info(), nothing.clone()]);
        let lower = delete.clone().etag("1");
        stale(
            &[put.clone(), lower, nothing.clone()],
            "shows nothing",
            &[0, 2],
        );
        let mut late = delete.etag("3");
        (late.invoke_ns, late.complete_ns) = (200 * MS, Some(201 * MS));
        stale(&[put.clone(), late, nothing.clone()], "nothing", &[0, 2]);
        stale(&[put, nothing.etag("1")], "version 1 instead of", &[0, 1]);
    }

    #[test]
    fn counters_show_every_bit_and_the_strong_sum() {
        const UNIT: i64 = 1 << index::LOW_BITS;
        let four = write(Op::Incr, Eventual).int(4);
        let strong = write(Op::Incr, Strong).int(2 * UNIT);
        let late = op(3, Op::Incr, Eventual, 50 * MS, 60 * MS).int(16);
        let shows = |total, ms| {
            [
                four.clone(),
                strong.clone(),
                late.clone(),
                read(Op::Read, ms).int(total),
            ]
        };
        fits(&shows(2 * UNIT + 4, 50));
        fits(&shows(2 * UNIT + 20, 0));
        fits(&shows(0, 95));
        stale(&shows(2 * UNIT + 4, 30), "lacks increments 16", &[2, 3]);
        stale(&shows(2 * UNIT + 16, 30), "lacks increments 4", &[0, 3]);
        stale(
            &shows(UNIT + 4, 50),
            "strong part 1 instead of at least 2",
            &[1, 3],
        );
        // With a negative increment, the sum is not a lower bound.
        let mut off = shows(UNIT + 4, 50).to_vec();
        off.push(op(5, Op::Incr, Strong, 1, 2).int(-UNIT).info());
        fits(&off);
        let odd = [write(Op::Incr, Eventual).int(3), read(Op::Read, 0).int(0)];
        assert_unknown(&check(&history(odd)), "not a unique power of two");
    }

    #[test]
    fn sets_include_elements_that_no_removal_observed() {
        let add = write(Op::Add, Eventual).text("e");
        let list = |ms, elements: &[&str]| read(Op::Members, ms).value(members(elements));
        let has = |ms, present| read(Op::Contains, ms).value(asked("e", present));
        stale(&[add.clone(), list(50, &["f"])], "element e", &[0, 1]);
        stale(&[add.clone(), has(50, false)], "element e", &[0, 1]);
        fits(&[add.clone(), list(50, &["e"])]);
        fits(&[add.clone(), has(50, true)]);
        fits(&[add.clone(), has(90, false)]);
        let remove = |at: u64| op(3, Op::Remove, Eventual, at * MS, (at + 1) * MS).text("e");
        fits(&[add.clone(), remove(50), has(50, false)]);
        fits(&[add.clone(), remove(9), has(50, false)]);
        fits(&[add.clone(), remove(1).info(), has(50, false)]);
        stale(
            &[add.clone(), remove(1), has(50, false)],
            "element e",
            &[0, 2],
        );
        stale(
            &[add.clone(), remove(102), has(50, false)],
            "element e",
            &[0, 2],
        );
        // A later add makes the element required again, unless a removal follows it.
        let again = op(4, Op::Add, Eventual, 60 * MS, 61 * MS).text("e");
        let three = [add, remove(50), again, has(30, false)];
        stale(&three, "element e", &[2, 3]);
    }
}
