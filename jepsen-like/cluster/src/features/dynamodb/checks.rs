//! The properties that a DynamoDB run checks. Items are in DynamoDB's JSON, and a missing item is null.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use hansa_jepsen_check::checker::{self, Verdict};
use hansa_jepsen_check::history::{History, Status};
use serde::Serialize;
use serde_json::Value;

#[cfg(test)]
mod tests;

pub(super) const OPENING_BALANCE: i64 = 100;

/// The operations that must keep succeeding.
pub(super) const OPERATIONS: [&str; 5] = [
    "GetItem",
    "PutItem",
    "UpdateItem",
    "TransactWriteItems",
    "TransactGetItems",
];

/// The observations of one table's clients.
#[derive(Default, Serialize)]
pub(super) struct Log {
    /// The operations on the registers.
    #[serde(skip)]
    pub(super) history: History,
    /// The number of successful requests of each operation.
    pub(super) successes: BTreeMap<&'static str, usize>,
    /// The number of times that each error occurred.
    pub(super) failures: BTreeMap<String, usize>,
    pub(super) transfers: Vec<Transfer>,
    /// The values that the acknowledged additions returned.
    pub(super) sums: Vec<i64>,
    pub(super) unknown_additions: usize,
    /// The stream records of each shard, in the order of their arrival.
    pub(super) shards: Vec<Vec<Value>>,
}

/// A transfer. It also adds 1 to the attribute `tN` of its source account, where N is its position in the log.
#[derive(Serialize)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) amount: i64,
    /// The outcome of each request with the transfer's token.
    pub(super) attempts: Vec<Status>,
}

impl Log {
    pub(super) fn summary(&self) -> String {
        let count = |name| self.successes.get(name).unwrap_or(&0);
        format!(
            "{}, {} failures, {} repeated tokens, {} stream records",
            OPERATIONS
                .map(|it| format!("{} {it}", count(it)))
                .join(", "),
            self.failures.values().sum::<usize>(),
            self.transfers
                .iter()
                .filter(|it| it.attempts.len() > 1)
                .count(),
            self.shards.iter().map(Vec::len).sum::<usize>()
        )
    }
}

/// Returns an integer attribute. As in `ADD`, a missing attribute counts as 0.
pub(super) fn number(item: &Value, name: &str) -> i64 {
    item[name]["N"]
        .as_str()
        .and_then(|it| it.parse().ok())
        .unwrap_or(0)
}

pub(super) fn linearizable(history: &History) -> Result<()> {
    match checker::linearizable::check(history) {
        Verdict::Ok => Ok(()),
        Verdict::Violation(violation) => bail!("VIOLATED {}", violation.render(history)),
        Verdict::Unknown { why } => bail!("UNDECIDED linearizable: {why}"),
    }
}

/// A snapshot of all accounts has the opening total, and no balance is negative.
pub(super) fn total(accounts: &[Value]) -> Result<()> {
    let balances: Vec<i64> = accounts.iter().map(|it| number(it, "balance")).collect();
    let total = OPENING_BALANCE * accounts.len() as i64;
    ensure!(
        balances.iter().sum::<i64>() == total && balances.iter().all(|it| *it >= 0),
        "VIOLATED bank_keeps_total: a snapshot has the balances {balances:?}, and the opening total was {total}"
    );
    Ok(())
}

/// Each transfer was applied at most once and as its responses state, and the applied transfers explain the final balances.
pub(super) fn transfers(transfers: &[Transfer], accounts: &[Value]) -> Result<()> {
    let mut expected = vec![OPENING_BALANCE; accounts.len()];
    for (id, transfer) in transfers.iter().enumerate() {
        let times = number(&accounts[transfer.from], &format!("t{id}"));
        let attempts = &transfer.attempts;
        let least = i64::from(attempts.contains(&Status::Ok));
        let most = i64::from(attempts.iter().any(|it| *it != Status::Fail));
        ensure!(
            (least..=most).contains(&times),
            "VIOLATED transfers_apply_once: transfer {id} was applied {times} times by the attempts {attempts:?}"
        );
        expected[transfer.from] -= times * transfer.amount;
        expected[transfer.to] += times * transfer.amount;
    }
    let balances: Vec<i64> = accounts.iter().map(|it| number(it, "balance")).collect();
    ensure!(
        balances == expected,
        "VIOLATED transfers_apply_once: the balances are {balances:?} instead of {expected:?}"
    );
    Ok(())
}

/// The final value counts every acknowledged addition and some unknown additions. The returned values are distinct.
pub(super) fn additions(sums: &[i64], unknown: usize, last: i64) -> Result<()> {
    let acknowledged = sums.len() as i64;
    ensure!(
        (acknowledged..=acknowledged + unknown as i64).contains(&last),
        "VIOLATED additions_count: the value is {last} after {acknowledged} acknowledged and {unknown} unknown additions"
    );
    let mut seen = BTreeSet::new();
    for sum in sums {
        ensure!(
            seen.insert(sum) && (1..=last).contains(sum),
            "VIOLATED additions_count: the returned value {sum} is repeated, or is not between 1 and {last}"
        );
    }
    Ok(())
}

/// The stream has each change once, and the images of each item form a chain that ends at the final item.
///
/// A record that merges two changes keeps the chain intact. The `revision` attribute and the registers' history reveal such a record.
pub(super) fn stream(
    shards: &[Vec<Value>],
    history: &History,
    items: &BTreeMap<String, Value>,
) -> Result<()> {
    const VIOLATED: &str = "VIOLATED stream_has_each_change_once";
    let mut images: BTreeMap<&str, &Value> = BTreeMap::new();
    let mut values: BTreeMap<&str, usize> = BTreeMap::new();
    for shard in shards {
        let mut position = None;
        for record in shard {
            let change = &record["dynamodb"];
            // Forty digits do not fit into an integer type.
            let digits = change["SequenceNumber"].as_str();
            let next = digits.map(|it| format!("{it:0>40}"));
            ensure!(
                next > position,
                "{VIOLATED}: the sequence number does not increase at {record}"
            );
            position = next;
            let key = change["Keys"]["pk"]["S"].as_str().unwrap_or_default();
            let (old, new) = (&change["OldImage"], &change["NewImage"]);
            let previous = images.insert(key, new).unwrap_or(&Value::Null);
            ensure!(
                old == previous,
                "{VIOLATED}: {record} follows the image {previous}"
            );
            let revisions = number(new, "revision") - number(old, "revision");
            ensure!(
                old != new && (new["revision"].is_null() || revisions == 1),
                "{VIOLATED}: {record} is not exactly one change"
            );
            if let Some(value) = new["v"]["S"].as_str() {
                *values.entry(value).or_default() += 1;
            }
        }
    }
    for key in items
        .keys()
        .map(String::as_str)
        .chain(images.keys().copied())
    {
        let image = images.get(key).copied().unwrap_or(&Value::Null);
        let item = items.get(key).unwrap_or(&Value::Null);
        ensure!(
            image == item,
            "{VIOLATED}: the records of {key} end at {image} instead of {item}"
        );
    }
    for write in &history.records {
        let Some(value) = write.stores() else {
            continue;
        };
        let times = values.get(value).copied().unwrap_or(0);
        let allowed =
            usize::from(write.status == Status::Ok)..=usize::from(write.status != Status::Fail);
        ensure!(
            allowed.contains(&times),
            "{VIOLATED}: {times} records show {}",
            write.describe()
        );
    }
    Ok(())
}
