//! The bank's invariant: every snapshot has the opening total, and no balance is negative.

use super::history::{Anomaly, Body, History, Outcome};

pub(super) fn check(history: &History) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for (position, transaction) in history.transactions.iter().enumerate() {
        let Body::Snapshot { total, balances } = &transaction.body else {
            continue;
        };
        if transaction.outcome != Outcome::Ok || balances.is_empty() {
            continue;
        }
        let sum: i128 = balances.iter().map(|it| i128::from(*it)).sum();
        if sum != i128::from(*total) {
            let text = format!("the balances of a snapshot add up to {sum} instead of {total}");
            anomalies.push(Anomaly::new("wrong_total", text, &[position]));
        }
        if let Some(account) = balances.iter().position(|it| *it < 0) {
            let text = format!("account {account} has the balance {}", balances[account]);
            anomalies.push(Anomaly::new("negative_balance", text, &[position]));
        }
    }
    anomalies
}
