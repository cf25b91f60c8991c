//! Adds options to the items of lists and accounts, and checks that each transaction gets its own (T13, T14).
//!
//! These rows are contended, so the members of a group have different options for the same row. No value expires during a run.

use std::time::Duration;

use hansa_consistency::request::Reason;
use hansa_consistency::transaction::{Committed, Condition, Failed, Item, ItemChange, Observed};

use super::Transactions;
use super::clients::ClientRequest;
use super::ledger::Ledger;
use super::report::Count;
use super::workload::{Operation, balance};
use crate::sim::options::LASTING_MS;

/// The share of the written items that get a time to live, in permille.
const TTL_PERMILLE: u64 = 300;
/// The share of the transactions that get a condition, in permille.
const CONDITION_PERMILLE: u64 = 450;

/// Whether a row meets a condition. This does not use the core's function.
pub(super) fn meets(row: &Observed, condition: &Condition) -> bool {
    match condition {
        Condition::Found(found) => row.value.is_some() == *found,
        Condition::Etag(etag) => row.etag == *etag,
        Condition::EtagAndExpiry(etag, ms) => {
            row.etag == *etag && row.expires_at.ms_rounded_up() == *ms
        }
        Condition::Value(value) => row.value.as_ref() == Some(value),
        Condition::AtLeast(least) => balance(row.value.as_ref()).is_some_and(|it| it >= *least),
    }
}

/// The options of a request, as the events that count them in a group.
fn options_of(request: &ClientRequest) -> Vec<Count> {
    let of_item = |item: &Item| {
        let condition = item.condition.as_ref().map(|it| match it {
            Condition::Found(_) => Count::GroupedIfFound,
            Condition::Etag(_) | Condition::EtagAndExpiry(..) => Count::GroupedIfVersion,
            Condition::Value(_) => Count::GroupedIfValue,
            Condition::AtLeast(_) => Count::GroupedAtLeast,
        });
        let change = item.change.is_none().then_some(Count::GroupedRead);
        let ttl = item.ttl.map(|_| Count::GroupedTtl);
        let kept = item.keeps_ttl.then_some(Count::GroupedKeepsTtl);
        [condition, change, ttl, kept]
    };
    let items = request.operation.items.iter();
    items.flat_map(of_item).flatten().collect()
}

impl Transactions {
    /// Adds options to a new transaction. Conditions are based on the latest reply about their row, so they often fail.
    pub(super) fn add_options(&mut self, operation: &mut Operation) {
        let random = &mut self.option_random;
        let keeps_ttl = random.chance(250);
        for item in &mut operation.items {
            item.keeps_ttl = keeps_ttl && matches!(item.change, Some(ItemChange::Put(_)));
            if operation.body.is_some() && item.change.is_some() && random.chance(TTL_PERMILLE) {
                let ttl_ms = random.between(LASTING_MS, 2 * LASTING_MS);
                item.ttl = item.ttl.or(Some(Duration::from_millis(ttl_ms)));
            }
        }
        if operation.body.is_some() && random.chance(CONDITION_PERMILLE) {
            let at = random.below(operation.items.len() as u64) as usize;
            let item = &mut operation.items[at];
            let latest = self.latest.get(&item.row).cloned().unwrap_or_default();
            item.condition
                .get_or_insert(match (random.below(5), latest.value) {
                    (0..2, Some(value)) => Condition::Value(value),
                    (2..4, _) => Condition::Etag(latest.etag),
                    (_, value) => Condition::Found(value.is_some()),
                });
        }
    }

    /// Checks T14 for the values in a reply, and remembers them for later conditions.
    pub(super) fn check_conditions(&mut self, number: usize, result: &Result<Committed, Failed>) {
        let items = &self.requests[number].operation.items;
        let shown: Vec<(usize, &Observed, bool)> = match result {
            Ok(committed) => (0..)
                .zip(&committed.read)
                .map(|(at, row)| (at, row, true))
                .collect(),
            // The reply to a retry has the current rows, on which the conditions may hold again.
            Err(failed) => (failed.items.iter())
                .filter(|it| {
                    it.reason == Reason::ConditionFailed && self.requests[number].calls == 1
                })
                .filter_map(|it| Some((it.index, it.current.as_ref()?, false)))
                .collect(),
        };
        for (at, row, has_held) in shown {
            let item = &items[at];
            if item
                .condition
                .as_ref()
                .is_some_and(|it| meets(row, it) != has_held)
            {
                self.violations.push(format!(
                    "T14: request {number} has the result {result:?}, which {row:?} does not explain for {item:?}"
                ));
            }
            let written = result
                .as_ref()
                .ok()
                .and_then(|it| it.written.get(at)?.clone());
            let latest = written.map_or(row.clone(), |it| Observed {
                value: it.value,
                etag: it.etag,
                ..Observed::default()
            });
            self.latest.insert(item.row.clone(), latest);
        }
    }

    /// Checks T13, and counts the options of the members of groups.
    pub(super) fn check_options(&mut self, ledger: &Ledger, longest_jump: Duration) {
        if self.regional.is_some() || self.creation.is_some() || self.queues.is_some() {
            return;
        }
        for (number, row, lifetime) in ledger.lifetimes() {
            let mut items = self.requests[number].operation.items.iter();
            if let Some(item) = items.find(|it| it.row == *row)
                && !item.keeps_ttl
                && !(item.ttl..=item.ttl.map(|it| it + longest_jump)).contains(&lifetime)
            {
                self.violations.push(format!(
                    "T13: request {number} has {item:?}, but its value lives for {lifetime:?}"
                ));
            }
        }
        for group in ledger.groups() {
            self.counts.add(Count::Group);
            for member in group {
                let options = options_of(&self.requests[member.request]);
                let session = (!member.token.is_empty()).then_some(Count::GroupedSession);
                for option in options.into_iter().chain(session) {
                    self.counts.add(option);
                }
            }
        }
    }
}
