//! Records the writes of a smoke test, and checks that the final state includes those that were acknowledged.
//!
//! Only the smoke test writes to these keys, and every written value is unique. Each increment of a counter at the
//! consistency level `eventual` or `session` (a *weak* increment) adds a different power of two, using every second bit
//! below 2^40. Each increment at the level `strong` adds 2^40. A total therefore shows which increments it includes,
//! and an increment that was applied twice sets an unused bit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

/// The amount of one strong increment.
pub(crate) const STRONG_UNIT: i64 = 1 << 40;

/// The number of weak (eventual or session) increments per counter.
const WEAK_PER_COUNTER: u32 = 20;

/// Whether a write is known to have taken effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteOutcome {
    /// Acknowledged.
    Acked,
    /// The outcome is unknown.
    Maybe,
}

#[derive(Clone, Default, Debug)]
struct Counter {
    acked: i64,
    maybe: i64,
    acked_strong: i64,
    maybe_strong: i64,
}

#[derive(Clone, Default, Debug)]
struct Set {
    acked: BTreeSet<String>,
    maybe: BTreeSet<String>,
    /// The elements that a test client has tried to remove. They may or may not be present.
    removing: BTreeSet<String>,
}

#[derive(Default, Debug)]
struct Facts {
    acknowledged: u64,
    /// The greatest acknowledged version of each register.
    registers: BTreeMap<String, String>,
    counters: BTreeMap<String, Counter>,
    sets: BTreeMap<String, Set>,
    /// The number of weak increments assigned so far.
    weak: u32,
}

/// The ledger of one run, which all test clients share.
#[derive(Default, Debug)]
pub(crate) struct Ledger(Mutex<Facts>);

impl Ledger {
    fn facts(&self) -> std::sync::MutexGuard<'_, Facts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the counter key and the amount for the next eventual or session increment. Each such pair is used only once.
    pub(crate) fn next_weak(&self, run: &str) -> (String, i64) {
        let mut facts = self.facts();
        let number = facts.weak;
        facts.weak += 1;
        let (counter, bit) = (number / WEAK_PER_COUNTER, number % WEAK_PER_COUNTER);
        (format!("{run}/c{counter}"), 1 << (2 * bit))
    }

    /// The counter that the last weak increment went to.
    pub(crate) fn counter(&self, run: &str) -> String {
        let number = self.facts().weak.saturating_sub(1);
        format!("{run}/c{}", number / WEAK_PER_COUNTER)
    }

    /// Records a write to a register. `etag` is hexadecimal.
    pub(crate) fn wrote(&self, key: &str, etag: Option<&str>, outcome: WriteOutcome) {
        let mut facts = self.facts();
        facts.acknowledged += u64::from(outcome == WriteOutcome::Acked);
        let newest = facts.registers.entry(key.to_owned()).or_default();
        if let (WriteOutcome::Acked, Some(etag)) = (outcome, etag)
            && etag > newest.as_str()
        {
            etag.clone_into(newest);
        }
    }

    /// Records an increment of a counter.
    pub(crate) fn incremented(&self, key: &str, by: i64, outcome: WriteOutcome) {
        let mut facts = self.facts();
        facts.acknowledged += u64::from(outcome == WriteOutcome::Acked);
        let counter = facts.counters.entry(key.to_owned()).or_default();
        match (by >= STRONG_UNIT, outcome) {
            (false, WriteOutcome::Acked) => counter.acked |= by,
            (false, WriteOutcome::Maybe) => counter.maybe |= by,
            (true, WriteOutcome::Acked) => counter.acked_strong += by,
            (true, WriteOutcome::Maybe) => counter.maybe_strong += by,
        }
    }

    /// Records the addition of an element to a set.
    pub(crate) fn added(&self, key: &str, element: &str, outcome: WriteOutcome) {
        let mut facts = self.facts();
        facts.acknowledged += u64::from(outcome == WriteOutcome::Acked);
        let set = facts.sets.entry(key.to_owned()).or_default();
        match outcome {
            WriteOutcome::Acked => set.acked.insert(element.to_owned()),
            WriteOutcome::Maybe => set.maybe.insert(element.to_owned()),
        };
    }

    /// Records an attempt to remove an element, before its outcome is known.
    pub(crate) fn removing(&self, key: &str, element: &str) {
        let mut facts = self.facts();
        let set = facts.sets.entry(key.to_owned()).or_default();
        set.removing.insert(element.to_owned());
    }

    /// How many writes were acknowledged.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.facts().acknowledged
    }

    /// The keys of all registers, counters and sets that were written.
    pub(crate) fn keys(&self) -> [Vec<String>; 3] {
        let facts = self.facts();
        [
            facts.registers.keys().cloned().collect(),
            facts.counters.keys().cloned().collect(),
            facts.sets.keys().cloned().collect(),
        ]
    }

    /// Checks a register's final version in one region, and describes any violation.
    pub(crate) fn register_fault(&self, key: &str, etag: &str) -> Option<String> {
        let facts = self.facts();
        let newest = facts.registers.get(key)?;
        let lost = etag < newest.as_str();
        lost.then(|| {
            format!(
                "profiles {key}: the final version {etag} is older than the acknowledged version \
                 {newest}"
            )
        })
    }

    /// Checks a counter's final total in one region, and describes any violation.
    pub(crate) fn counter_fault(&self, key: &str, total: i64) -> Option<String> {
        let facts = self.facts();
        let counter = facts.counters.get(key)?;
        let (weak, strong) = split(total);
        let lost = counter.acked & !weak;
        if lost != 0 {
            return Some(format!(
                "counters {key}: the acknowledged increments {lost:#x} are missing"
            ));
        }
        let alien = weak & !(counter.acked | counter.maybe);
        if alien != 0 {
            return Some(format!(
                "counters {key}: the total includes {alien:#x}, which was never added or was \
                 counted twice"
            ));
        }
        let most = counter.acked_strong + counter.maybe_strong;
        let units = |amount: i64| amount / STRONG_UNIT;
        let fits = (counter.acked_strong..=most).contains(&strong);
        (!fits).then(|| {
            format!(
                "counters {key}: the total includes {} strong increments, but between {} and {} \
                 were expected",
                units(strong),
                units(counter.acked_strong),
                units(most)
            )
        })
    }

    /// Checks a set's final elements in one region, and describes any violation.
    pub(crate) fn set_fault(&self, key: &str, elements: &BTreeSet<String>) -> Option<String> {
        let facts = self.facts();
        let set = facts.sets.get(key)?;
        let lost = set
            .acked
            .iter()
            .find(|it| !elements.contains(*it) && !set.removing.contains(*it));
        if let Some(lost) = lost {
            return Some(format!(
                "carts {key}: the acknowledged element {lost} is missing"
            ));
        }
        let added = |it: &String| set.acked.contains(it) || set.maybe.contains(it);
        let alien = elements.iter().find(|it| !added(it));
        alien.map(|alien| format!("carts {key}: the set contains {alien}, which was never added"))
    }
}

/// Splits a counter's total into the sum of its eventual and session increments, and the sum of its strong increments.
pub(crate) fn split(total: i64) -> (i64, i64) {
    let weak = total & (STRONG_UNIT - 1);
    (weak, total - weak)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eventual_and_session_increments_are_distinct_and_switch_counters_before_bits_run_out() {
        let ledger = Ledger::default();
        let all: BTreeSet<_> = (0..45).map(|_| ledger.next_weak("r")).collect();
        assert_eq!(all.len(), 45);
        assert!(all.iter().all(|(_, by)| *by < STRONG_UNIT));
        assert_eq!(ledger.counter("r"), "r/c2");
    }

    #[test]
    fn a_lost_register_write_is_detected() {
        let ledger = Ledger::default();
        for (etag, outcome) in [
            ("05", WriteOutcome::Acked),
            ("03", WriteOutcome::Acked),
            ("09", WriteOutcome::Maybe),
        ] {
            ledger.wrote("k", Some(etag), outcome);
        }
        assert_eq!(ledger.register_fault("k", "05"), None);
        assert_eq!(ledger.register_fault("k", "09"), None);
        assert!(ledger.register_fault("k", "04").unwrap().contains("older"));
        assert!(ledger.register_fault("k", "").is_some(), "nothing there");
        assert_eq!(ledger.acknowledged(), 2);
    }

    #[test]
    fn lost_duplicated_and_never_sent_increments_are_detected() {
        let ledger = Ledger::default();
        ledger.incremented("k", 1, WriteOutcome::Acked);
        ledger.incremented("k", 4, WriteOutcome::Maybe);
        ledger.incremented("k", STRONG_UNIT, WriteOutcome::Acked);
        ledger.incremented("k", STRONG_UNIT, WriteOutcome::Maybe);
        for good in [1 + STRONG_UNIT, 5 + STRONG_UNIT, 1 + 2 * STRONG_UNIT] {
            assert_eq!(ledger.counter_fault("k", good), None, "{good}");
        }
        for (bad, part) in [
            (4 + STRONG_UNIT, "missing"),
            (2 + STRONG_UNIT, "missing"),
            (1 + 8 + STRONG_UNIT, "counted twice"),
            (1, "0 strong increments"),
            (1 + 3 * STRONG_UNIT, "3 strong increments"),
        ] {
            let fault = ledger.counter_fault("k", bad).unwrap();
            assert!(fault.contains(part), "{bad}: {fault}");
        }
    }

    #[test]
    fn lost_and_never_added_elements_are_detected() {
        let ledger = Ledger::default();
        ledger.added("k", "kept", WriteOutcome::Acked);
        ledger.added("k", "removed", WriteOutcome::Acked);
        ledger.added("k", "unknown", WriteOutcome::Maybe);
        ledger.removing("k", "removed");
        let set = |elements: &[&str]| elements.iter().map(|it| (*it).to_owned()).collect();
        for good in [&["kept"][..], &["kept", "removed", "unknown"]] {
            assert_eq!(ledger.set_fault("k", &set(good)), None);
        }
        assert!(
            ledger
                .set_fault("k", &set(&["removed"]))
                .unwrap()
                .contains("missing")
        );
        assert!(
            ledger
                .set_fault("k", &set(&["kept", "x"]))
                .unwrap()
                .contains("never added")
        );
    }
}
