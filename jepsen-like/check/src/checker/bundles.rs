//! Linearizability of bundles: the writes to a bundle take effect atomically and one at a time, each between its
//! invocation and its completion (Herlihy and Wing 1990).
//!
//! A write succeeds if its conditions hold, and is rejected if one does not. Strong reads and final reads return the
//! state after the latest write. A weaker read may return the state after an earlier write, but not a state older than
//! its session has written or read. A write with an unknown outcome may take effect at any time after its invocation,
//! or never.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use super::index::{self, KeyIndex, Operation, Outcome};
use super::linearizable::search::{Model, SearchResult, Span, search};
use super::order::must_see;
use crate::history::{Alteration, Datum, History, Op};

/// Name of the property.
pub const NAME: &str = "bundles";

/// States visited for one key before the answer is unknown.
const BUDGET: u64 = 500_000;

/// A register's value; `None` if it is absent.
type Content<'h> = Option<&'h str>;

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    index::judge_keys(history, NAME, |key| {
        let bundle = Bundle::of(history, key);
        let spans: Vec<Span> = bundle.calls.iter().map(|call| call.span).collect();
        match search(&spans, &bundle, &mut BUDGET.clone()) {
            SearchResult::Order => Ok(None),
            SearchResult::Budget => Err(format!(
                "{}: the search reached its state limit without a result",
                key.key
            )),
            SearchResult::None { stuck } => {
                let lines: Vec<usize> = stuck.iter().map(|call| bundle.calls[*call].line).collect();
                let stuck = lines.iter().map(|line| history.records[*line].describe());
                let explanation = format!(
                    "no order of its operations is consistent with real time and with their results; no order \
                     explains \"{}\"",
                    stuck.collect::<Vec<_>>().join("\" or \"")
                );
                Ok(Some((explanation, lines)))
            }
        }
    })
}

/// The operations that an operation must observe: they completed before it began, and its session or level guarantees
/// them.
fn seen<'k, 'h>(
    key: &'k KeyIndex<'h>,
    by: &'k Operation<'h>,
) -> impl Iterator<Item = (usize, &'k Operation<'h>)> {
    let earlier = key.operations.iter().enumerate();
    earlier.filter(|(_, earlier)| {
        let done = matches!(earlier.outcome, Outcome::Ok | Outcome::Refused);
        done && earlier.complete < by.invoke && must_see(by.record, earlier.record)
    })
}

/// For each operation, the earliest time of the state that it may observe. A weak read may return a state from before its
/// invocation, and its session may read that state again.
fn since(key: &KeyIndex<'_>) -> Vec<u64> {
    let mut all: Vec<u64> = Vec::new();
    for operation in &key.operations {
        let weak = operation.op() == Op::Bundle && !operation.is_strong();
        let since = match weak {
            true => seen(key, operation).map(|(at, _)| all[at]).max(),
            false => Some(operation.invoke),
        };
        all.push(since.unwrap_or(0));
    }
    all
}

/// The register values that a call expects or returns.
type Registers<'h> = BTreeMap<&'h str, Content<'h>>;

/// A call with a known outcome.
struct Call<'h> {
    line: usize,
    span: Span,
    /// The values that the call found. With `refused`, at least one of them did not match.
    found: Registers<'h>,
    refused: bool,
    writes: Registers<'h>,
    version: Option<&'h str>,
    /// The newest version that it must have seen.
    least: Option<&'h str>,
}

/// A write of unknown outcome.
struct UnknownWrite<'h> {
    invoke: u64,
    expects: Registers<'h>,
    writes: Registers<'h>,
}

/// The operations on one bundle, ready for the search.
struct Bundle<'h> {
    calls: Vec<Call<'h>>,
    open: Vec<UnknownWrite<'h>>,
}

/// The register values, and the writes with an unknown outcome that have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct State<'h> {
    held: Registers<'h>,
    /// The newest version that is known to be reached.
    version: Option<&'h str>,
    used: u64,
}

impl<'h> Bundle<'h> {
    fn of(history: &'h History, key: &KeyIndex<'h>) -> Self {
        let mut bundle = Self {
            calls: Vec::new(),
            open: Vec::new(),
        };
        let since = since(key);
        for (operation, since) in key.operations.iter().zip(since) {
            let alteration = match &operation.record.value {
                Some(Datum::Alteration(it)) => Some(it),
                _ => None,
            };
            match (alteration, operation.outcome) {
                (Some(it), Outcome::Unknown) => bundle.open.push(UnknownWrite {
                    invoke: operation.invoke,
                    expects: registers(&it.expect),
                    writes: registers(&it.new),
                }),
                (Some(it), Outcome::Ok | Outcome::Refused) => {
                    bundle.calls.push(Call::write(operation, it));
                }
                (None, Outcome::Ok) if operation.op() == Op::Bundle => {
                    let line = operation.lines[0];
                    let seen =
                        seen(key, operation).map(|(_, earlier)| earlier.record.etag.as_deref());
                    let least = seen.max().flatten();
                    let read = Call::read(history, line, since);
                    bundle.calls.extend(read.map(|read| Call { least, ..read }));
                }
                _ => {}
            }
        }
        if !bundle.calls.is_empty() || !bundle.open.is_empty() {
            let finals = key.finals.iter();
            bundle
                .calls
                .extend(finals.filter_map(|line| Call::read(history, *line, 0)));
        }
        bundle.calls.sort_by_key(|call| call.span.invoke);
        let open = std::mem::take(&mut bundle.open);
        let expected: Registers<'_> = open.iter().flat_map(|it| it.expects.clone()).collect();
        let needed = |open: &UnknownWrite<'h>| {
            let mut writes = open.writes.keys();
            bundle.needs(open) || writes.any(|register| expected.contains_key(register))
        };
        bundle.open = open.into_iter().filter(needed).collect();
        bundle
    }

    /// Whether a write with an unknown outcome can explain any result. It can be ignored if no read saw it and it made no
    /// condition fail.
    fn needs(&self, open: &UnknownWrite<'h>) -> bool {
        open.writes.iter().any(|(register, content)| {
            let mut calls = self.calls.iter();
            content.is_none()
                || calls.any(|call| {
                    let found = call.found.get(register);
                    found.is_some_and(|found| call.refused || found == content)
                })
        })
    }

    /// Every state that writes with an unknown outcome can reach from `state`, starting with `state` itself.
    fn reached(&self, state: &State<'h>, bound: u64) -> Vec<State<'h>> {
        let mut known = BTreeSet::from([state.clone()]);
        let mut reached = vec![state.clone()];
        let mut at = 0;
        while let Some(state) = reached.get(at).cloned() {
            at += 1;
            for (number, open) in self.open.iter().enumerate().take(64) {
                let bit = 1 << number;
                let possible = open.invoke <= bound && state.used & bit == 0;
                if !possible || !state.shows(&open.expects) {
                    continue;
                }
                let mut next = state.with(&open.writes);
                next.used |= bit;
                if known.insert(next.clone()) {
                    reached.push(next);
                }
            }
        }
        reached
    }
}

impl<'h> Call<'h> {
    fn write(operation: &Operation<'h>, alteration: &'h Alteration) -> Self {
        let refused = operation.outcome == Outcome::Refused;
        let writes = registers(&alteration.new);
        Self {
            line: operation.lines[0],
            span: Span {
                invoke: operation.invoke,
                complete: operation.complete,
            },
            found: registers(&alteration.expect),
            refused,
            writes: if refused { Registers::new() } else { writes },
            version: operation.record.etag.as_deref(),
            least: None,
        }
    }

    /// A successful read. A weak read may return any state from `since` onward.
    fn read(history: &'h History, line: usize, since: u64) -> Option<Self> {
        let record = &history.records[line];
        let newest = index::is_strong(record) || record.op == Op::Final;
        let rows = record
            .rows()
            .filter(|_| Outcome::of(record) == Outcome::Ok)?;
        let held = rows.iter();
        Some(Self {
            line,
            span: Span {
                invoke: if newest { record.invoke_ns } else { since },
                complete: record.complete_ns.unwrap_or(u64::MAX),
            },
            found: held
                .map(|(register, held)| (register.as_str(), held.value.as_deref()))
                .collect(),
            refused: false,
            writes: Registers::new(),
            version: record.etag.as_deref(),
            least: None,
        })
    }

    fn agrees(&self, state: &State<'_>) -> bool {
        state.version >= self.least && state.shows(&self.found) != self.refused
    }

    /// The state after the call.
    fn after(&self, state: &State<'h>) -> State<'h> {
        let mut after = state.with(&self.writes);
        after.version = after.version.max(self.version);
        after
    }
}

impl<'h> State<'h> {
    fn shows(&self, registers: &Registers<'_>) -> bool {
        let mut registers = registers.iter();
        registers.all(|(name, content)| self.held.get(name).copied().flatten() == *content)
    }

    fn with(&self, writes: &Registers<'h>) -> Self {
        let mut state = self.clone();
        for (register, content) in writes {
            match content {
                Some(_) => state.held.insert(register, *content),
                None => state.held.remove(register),
            };
        }
        state
    }
}

impl<'h> Model for Bundle<'h> {
    type State = State<'h>;

    fn start(&self) -> State<'h> {
        State {
            held: Registers::new(),
            version: None,
            used: 0,
        }
    }

    fn is_read(&self, call: usize) -> bool {
        self.calls[call].writes.is_empty()
    }

    /// Versions give the order in which the writes took effect. The write of a version precedes its reads.
    fn rank(&self, call: usize) -> u32 {
        let own = &self.calls[call];
        let before = |other: &&Call<'_>| other.version < own.version;
        let before = self.calls.iter().filter(before).count() as u32;
        2 * before + u32::from(self.is_read(call))
    }

    fn step(&self, state: &State<'h>, call: usize, bound: u64, next: &mut Vec<State<'h>>) {
        let call = &self.calls[call];
        if call.writes.is_empty() && call.agrees(state) {
            next.push(call.after(state));
            return;
        }
        let reached = self.reached(state, bound).into_iter();
        let possible = reached.filter(|state| call.agrees(state));
        next.extend(possible.map(|state| call.after(&state)));
    }
}

fn registers(named: &BTreeMap<String, Option<String>>) -> Registers<'_> {
    let named = named.iter();
    named
        .map(|(register, content)| (register.as_str(), content.as_deref()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::testing::*;
    use crate::history::{Held, Record};

    fn named(registers: &[(&str, &str)]) -> BTreeMap<String, Option<String>> {
        let content = |content: &str| Some(content.to_owned()).filter(|it| !it.is_empty());
        let registers = registers.iter();
        registers
            .map(|(register, it)| ((*register).to_owned(), content(it)))
            .collect()
    }

    fn alter(expect: &[(&str, &str)], new: &[(&str, &str)], at: u64) -> Record {
        let (expect, new) = (named(expect), named(new));
        op(at, Op::Alter, Strong, at, at + 5).value(Datum::Alteration(Alteration { expect, new }))
    }

    fn shows(level: crate::history::Level, registers: &[(&str, &str)], at: u64) -> Record {
        let held = named(registers).into_iter().map(|(register, value)| {
            let etag = None;
            (register, Held { value, etag })
        });
        op(at, Op::Bundle, level, at, at + 1).value(Datum::Rows(held.collect()))
    }

    #[test]
    fn bundle_writes_are_atomic_and_ordered() {
        let first = alter(&[], &[("a", "v1"), ("b", "v1")], 10);
        let second = alter(&[("a", "v1")], &[("b", "v2")], 20);
        let with = |last: Record| check(&history([first.clone(), second.clone(), last]));
        let after = |a, b| with(shows(Strong, &[("a", a), ("b", b)], 30));
        assert_eq!(after("v1", "v2"), Verdict::Ok);
        assert_violation(&after("v1", "v1"), "no order explains", &[2]);
        assert!(!after("", "v2").is_ok());
        // A weak read may be stale, but never mixes two writes.
        let weak = |a, b| with(shows(Eventual, &[("a", a), ("b", b)], 30));
        assert_eq!(weak("v1", "v1"), Verdict::Ok);
        assert_eq!(weak("", ""), Verdict::Ok);
        assert!(!weak("", "v1").is_ok());
        assert_eq!(with(alter(&[("b", "v2")], &[("a", "v3")], 30)), Verdict::Ok);
        assert!(!with(alter(&[("b", "v1")], &[("a", "v3")], 30)).is_ok());
        assert!(!with(alter(&[("b", "v2")], &[("a", "v3")], 30).refused()).is_ok());
        assert_eq!(
            with(alter(&[("b", "v1")], &[("a", "v3")], 30).refused()),
            Verdict::Ok
        );
    }

    #[test]
    fn write_with_unknown_outcome_may_apply_whenever_its_conditions_hold() {
        let first = alter(&[], &[("a", "v1"), ("b", "v1")], 10);
        let open = |expect: &[(&str, &str)]| alter(expect, &[("a", "v2"), ("b", "v2")], 20).info();
        let over = alter(&[], &[("a", "v3")], 30);
        let read = |a, b| shows(Strong, &[("a", a), ("b", b)], 50);
        let all = |open: Record, read| check(&history([first.clone(), open, over.clone(), read]));
        for (a, b) in [("v3", "v1"), ("v3", "v2"), ("v2", "v2")] {
            assert_eq!(all(open(&[]), read(a, b)), Verdict::Ok, "{a} {b}");
        }
        assert!(!all(open(&[]), read("v2", "v1")).is_ok());
        assert_eq!(all(open(&[("a", "v1")]), read("v3", "v2")), Verdict::Ok);
        assert!(!all(open(&[("a", "v1")]), read("v2", "v2")).is_ok());
    }

    #[test]
    fn a_session_may_reread_a_state_but_not_an_older_one() {
        let write = |value, etag, at| alter(&[], &[("a", value)], at).etag(etag);
        let read = |value, etag, at| {
            let read = shows(Session, &[("a", value)], at);
            read.session("s").etag(etag)
        };
        let all = |last| {
            let writes = [write("v1", "1", 10), write("v2", "2", 20)];
            check(&history(
                writes.into_iter().chain([read("v1", "1", 30), last]),
            ))
        };
        assert_eq!(all(read("v1", "1", 40)), Verdict::Ok);
        assert_eq!(all(read("v2", "2", 40)), Verdict::Ok);
        let first = [
            write("v1", "1", 10),
            write("v2", "2", 20),
            read("v2", "2", 30),
        ];
        let verdict = check(&history(first.into_iter().chain([read("v1", "1", 40)])));
        assert_violation(&verdict, "no order explains", &[3]);
    }

    #[test]
    fn a_session_does_not_fall_behind_itself() {
        let write = |session: &str| alter(&[], &[("a", "v1")], 10).session(session).etag("1");
        let read = shows(Session, &[("a", "")], 30).session("s");
        assert!(!check(&history([write("s"), read.clone()])).is_ok());
        assert_eq!(check(&history([write("t"), read])), Verdict::Ok);
    }
}
