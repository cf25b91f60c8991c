//! Linearizability: the strong operations on a key take effect one at a time, each between its invocation and its
//! completion (Herlihy and Wing 1990).
//!
//! Linearizability is a local property, so each key and each set element is checked separately. A failed condition
//! counts as a read. Two kinds of write form the *environment*, which the search may insert into the order at most
//! once, at any time after the write's invocation:
//!
//! - Strong writes with an unknown outcome.
//! - Eventual and session writes. Their completion does not constrain the order, because only their own region
//!   acknowledged them.
//!
//! Versions are also checked. A strong register operation never returns a lower version than a strong operation that
//! completed before it began, and a write gets a higher version.
//!
//! Read the files in this order:
//!
//! - `linearizable/search.rs`: searches for a valid order, given a sequential model.
//! - `linearizable/register.rs`: the model of a register or set element.
//! - `linearizable/counter.rs`: the model of a counter.
//! - `linearizable/minimise.rs`: shrinks a violation to a few operations.

use std::collections::BTreeMap;

use self::counter::Counter;
use self::minimise::minimise;
use self::register::Register;
use self::search::{SearchResult, search};
use super::index::{self, KeyIndex, Kind, Operation, Outcome, Writers};
use super::spread::Spread;
use super::{Verdict, Violation};
use crate::history::{Datum, History, Op};

mod counter;
mod minimise;
mod register;
pub(super) mod search;
#[cfg(test)]
mod tests;

/// Name of the property.
pub const NAME: &str = "linearizable";

/// States visited for one key before the answer is unknown. Ordinary keys need one or two per operation.
pub const DEFAULT_BUDGET: u64 = 2_000_000;

/// Decides the property with [`DEFAULT_BUDGET`].
#[must_use]
pub fn check(history: &History) -> Verdict {
    check_with_budget(history, DEFAULT_BUDGET)
}

/// Decides the property, visiting at most `budget` states for each key or element. A violation anywhere wins over
/// an undecided key.
#[must_use]
pub fn check_with_budget(history: &History, budget: u64) -> Verdict {
    Spread::judge(history, |history| of_keys(history, budget))
}

fn of_keys(history: &History, budget: u64) -> Verdict {
    let mut unknown = None;
    for key in index::by_key(history) {
        for object in Object::of(&key) {
            match object.judge(budget) {
                ObjectVerdict::Good => {}
                ObjectVerdict::Unknown(why) => unknown = unknown.or(Some(why)),
                ObjectVerdict::Bad { explanation, lines } => {
                    return Violation::verdict(history, NAME, explanation, lines);
                }
            }
        }
    }
    unknown.map_or(Verdict::Ok, |why| Verdict::Unknown { why })
}

enum ObjectVerdict {
    Good,
    Bad {
        explanation: String,
        lines: Vec<usize>,
    },
    Unknown(String),
}

/// The result of one search, in terms of the operations searched.
enum Answer {
    Order,
    None { stuck: Vec<usize>, idle: Vec<usize> },
    Unknown(String),
}

/// A register, a counter, or one element of a set.
struct Object<'h> {
    name: String,
    kind: Kind,
    operations: Vec<Operation<'h>>,
}

impl<'h> Object<'h> {
    fn of(key: &KeyIndex<'h>) -> Vec<Self> {
        let Some(kind) = key.kind else {
            return Vec::new();
        };
        if kind != Kind::Set {
            return vec![Self {
                name: key.key.to_owned(),
                kind,
                operations: key.operations.clone(),
            }];
        }
        let mut elements: BTreeMap<&str, Vec<Operation<'h>>> = BTreeMap::new();
        for operation in &key.operations {
            let element = match (&operation.record.value, operation.op()) {
                (Some(Datum::Text(element)), Op::Add | Op::Remove) => element,
                (Some(Datum::Membership(asked)), Op::Contains) => &asked.element,
                _ => continue,
            };
            elements.entry(element).or_default().push(operation.clone());
        }
        let elements = elements.into_iter();
        elements
            .map(|(element, operations)| Self {
                name: format!("{} element {element}", key.key),
                kind,
                operations,
            })
            .collect()
    }

    fn judge(&self, budget: u64) -> ObjectVerdict {
        let judged = match self.answer(&self.operations, &mut budget.clone()) {
            Answer::None { .. } => return self.explain(budget),
            Answer::Order => ObjectVerdict::Good,
            Answer::Unknown(why) => ObjectVerdict::Unknown(why),
        };
        let versions = (self.kind == Kind::Register).then(|| self.version_went_back());
        match versions.flatten() {
            Some((explanation, lines)) => ObjectVerdict::Bad { explanation, lines },
            None => judged,
        }
    }

    fn answer(&self, operations: &[Operation<'h>], budget: &mut u64) -> Answer {
        let (found, stuck, idle) = if self.kind == Kind::Counter {
            let model = match Counter::new(&self.name, operations) {
                Ok(model) => model,
                Err(why) => return Answer::Unknown(why),
            };
            let found = search(&model.spans(), &model, budget);
            let stuck = found.stuck().iter().map(|&call| model.operation(call));
            let stuck = stuck.collect();
            (found, stuck, model.idle())
        } else {
            let model = Register::new(operations);
            let found = search(&model.spans(), &model, budget);
            let stuck = found.stuck().iter().map(|&call| model.operation(call));
            let stuck = stuck.collect();
            (found, stuck, model.idle())
        };
        match found {
            SearchResult::Order => Answer::Order,
            SearchResult::None { .. } => Answer::None { stuck, idle },
            SearchResult::Budget => Answer::Unknown(format!(
                "{}: the search reached its state limit without a result",
                self.name
            )),
        }
    }

    /// Builds the verdict from the smallest non-linearizable history that can be found.
    fn explain(&self, budget: u64) -> ObjectVerdict {
        let (operations, stuck) = minimise(self, budget);
        let strong = operations
            .iter()
            .filter(|operation| operation.is_strong() && operation.outcome != Outcome::Unknown);
        let last = stuck
            .iter()
            .map(|&at| format!("\"{}\"", operations[at].record.describe()))
            .collect::<Vec<_>>()
            .join(" or ");
        ObjectVerdict::Bad {
            explanation: format!(
                "{}: no order of {} strong operations is consistent with real time and with their results; no \
                 order explains {last}",
                self.name,
                strong.count()
            ),
            lines: operations
                .iter()
                .flat_map(|operation| operation.lines.iter().copied())
                .collect(),
        }
    }

    /// Finds a strong operation that shows a version below one that was shown before it began.
    fn version_went_back(&self) -> Option<(String, Vec<usize>)> {
        let writers = Writers::of(&self.operations);
        let mut shown: Vec<(&Operation<'h>, &str, bool)> = Vec::new();
        for operation in &self.operations {
            if !operation.is_strong() {
                continue;
            }
            let record = operation.record;
            let written = record.op.is_write() && operation.outcome == Outcome::Ok;
            let version = match written {
                true => record.etag.as_deref(),
                false => writers.version_read(record),
            };
            shown.extend(version.map(|version| (operation, version, written)));
        }
        let mut ended: Vec<usize> = (0..shown.len()).collect();
        ended.sort_by_key(|&at| shown[at].0.complete);
        let mut ended = ended.into_iter().peekable();
        let mut highest: Option<usize> = None;
        for (operation, version, written) in &shown {
            while let Some(at) = ended.next_if(|&at| shown[at].0.complete < operation.invoke) {
                if highest.is_none_or(|high| shown[high].1 < shown[at].1) {
                    highest = Some(at);
                }
            }
            let Some((before, high, _)) = highest.map(|at| shown[at]) else {
                continue;
            };
            if *version < high || (*written && *version == high) {
                let explanation = format!(
                    "{}: a strong operation shows version {version} after version {high} was shown",
                    self.name
                );
                let lines = [before, *operation].map(|operation| operation.lines.clone());
                return Some((explanation, lines.concat()));
            }
        }
        None
    }
}
