//! Compares the bank's stored rows with the history.
//!
//! The total cannot show a transfer that was lost or applied twice. Each transfer therefore also increments its own *tally* row.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Bytes, Client, Value};
use hansa_jepsen_check::transactions::{BankWorkload, Body, History, Outcome};

use super::plan::{ACCOUNTS, Row};
use crate::features::clients::scan;

/// The rows of a region or of a restored time, by key.
#[derive(Default)]
pub(super) struct Ledger(BTreeMap<String, Bytes>);

impl Ledger {
    pub(super) async fn scan(client: &Client, keyspaces: &[impl AsRef<str>]) -> Result<Ledger> {
        let mut ledger = Ledger::default();
        for keyspace in keyspaces {
            for (key, value) in scan(client, keyspace.as_ref(), "").await? {
                if let Value::Bytes(value) = value {
                    ledger.0.insert(key, value);
                }
            }
        }
        Ok(ledger)
    }

    fn number(&self, row: Row) -> Result<i64> {
        self.0.get(&row.key()).map_or(Ok(0), parse_number)
    }

    /// Checks that the balances result from exactly the tallied transfers, which implies the total. These must include the
    /// transfers that were acknowledged before `earliest_ns`, and none that began after `latest_ns`.
    pub(super) fn check(&self, history: &History, earliest_ns: u64, latest_ns: u64) -> Result<()> {
        let mut expected = vec![BankWorkload::OPENING_BALANCE; ACCOUNTS as usize];
        for (position, it) in history.transactions.iter().enumerate() {
            let Body::Transfer(transfer) = &it.body else {
                continue;
            };
            let is_required = it.outcome == Outcome::Ok && it.complete_ns < earliest_ns;
            let is_allowed = it.outcome != Outcome::Fail && it.invoke_ns <= latest_ns;
            let times = self.number(Row::Tally(position as u64))?;
            ensure!(
                (i64::from(is_required)..=i64::from(is_allowed)).contains(&times),
                "VIOLATED ledger_matches: the tally of line {} is {times}: {it}",
                position + 1
            );
            expected[transfer.from as usize] -= times * transfer.amount;
            expected[transfer.to as usize] += times * transfer.amount;
        }
        let balances = (0..ACCOUNTS).map(|it| self.number(Row::Account(it)));
        let balances = balances.collect::<Result<Vec<i64>>>()?;
        ensure!(
            balances == expected && balances.iter().all(|it| *it >= 0),
            "VIOLATED ledger_matches: the balances are {balances:?}, and the tallied transfers give {expected:?}"
        );
        Ok(())
    }
}

pub(super) fn parse_number(value: &Bytes) -> Result<i64> {
    let number = String::from_utf8_lossy(value).parse();
    number.with_context(|| format!("{value:?} is not a number"))
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::transactions::{Transaction, Transfer};

    use super::*;

    /// Checks a transfer of 10 that ran from 5 ns to 7 ns against the two balances and the tally.
    fn is_valid(outcome: Outcome, at_ns: u64, [from, to, tally]: [i64; 3]) -> bool {
        let transactions = vec![Transaction {
            client: 0,
            invoke_ns: 5,
            complete_ns: 7,
            outcome,
            body: Body::Transfer(Transfer {
                from: 0,
                to: 1,
                amount: 10,
            }),
            note: String::new(),
        }];
        let mut rows = vec![
            (Row::Account(0), from),
            (Row::Account(1), to),
            (Row::Tally(0), tally),
        ];
        rows.extend((2..ACCOUNTS).map(|it| (Row::Account(it), 100)));
        let rows = rows
            .iter()
            .map(|(row, it)| (row.key(), it.to_string().into()));
        Ledger(rows.collect())
            .check(&History { transactions }, at_ns, at_ns)
            .is_ok()
    }

    #[test]
    fn ledger_has_a_transfer_according_to_its_outcome_and_time() {
        for (outcome, at_ns, may_lack, may_have) in [
            (Outcome::Ok, 4, true, false),
            (Outcome::Ok, 6, true, true),
            (Outcome::Ok, 8, false, true),
            (Outcome::Unknown, 8, true, true),
            (Outcome::Fail, 8, true, false),
        ] {
            assert_eq!(is_valid(outcome, at_ns, [100, 100, 0]), may_lack);
            assert_eq!(is_valid(outcome, at_ns, [90, 110, 1]), may_have);
        }
    }

    #[test]
    fn ledger_rejects_partial_and_repeated_transfers() {
        for rows in [[90, 100, 1], [90, 110, 0], [100, 100, 1], [80, 120, 2]] {
            assert!(!is_valid(Outcome::Unknown, 8, rows), "{rows:?}");
        }
    }
}
