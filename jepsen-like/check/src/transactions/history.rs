//! The record of a run of transactions. `jepsen-like/history-format.md` describes its file.

use std::fmt;
use std::io::{self, BufRead, BufWriter, Write};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

/// The transactions of a run, in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// One entry for each request ID. A plain strong operation is a transaction with one key.
    pub transactions: Vec<Transaction>,
}

impl History {
    /// Reads one transaction from each line that is not blank.
    ///
    /// # Errors
    /// Fails with the number of the first invalid line.
    pub fn read(reader: impl BufRead) -> anyhow::Result<History> {
        let mut transactions = Vec::new();
        for (index, line) in reader.lines().enumerate() {
            let line = line?;
            if !line.trim().is_empty() {
                let context = || format!("line {} is not a transaction", index + 1);
                transactions.push(serde_json::from_str(&line).with_context(context)?);
            }
        }
        Ok(History { transactions })
    }

    /// Writes each transaction as a line of JSON.
    ///
    /// # Errors
    /// Fails if the writer fails.
    pub fn write(&self, writer: impl Write) -> io::Result<()> {
        let mut writer = BufWriter::new(writer);
        for transaction in &self.transactions {
            writeln!(writer, "{transaction}")?;
        }
        writer.flush()
    }
}

/// All calls with one request ID. `Display` gives its line in the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The client. The checkers ignore it.
    pub client: u64,
    /// The start of the first call.
    pub invoke_ns: u64,
    /// The end of the last call. A transaction with an unknown outcome may take effect later.
    pub complete_ns: u64,
    /// The outcome that the client learned.
    pub outcome: Outcome,
    /// The request and its results.
    pub body: Body,
    /// Free text, such as the region or the error.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl Transaction {
    /// Returns the accesses to lists. A transaction of the bank has none.
    #[must_use]
    pub fn accesses(&self) -> &[Access] {
        match &self.body {
            Body::Lists(accesses) => accesses,
            Body::Transfer(_) | Body::Snapshot { .. } => &[],
        }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It committed. If the reply was replayed, the values that it read are missing.
    Ok,
    /// It never takes effect.
    Fail,
    /// It may take effect at any time after its start, or never.
    Unknown,
}

/// The request of a transaction. The checkers use its results only if the outcome is [`Outcome::Ok`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Body {
    /// Reads and appends, each on a different key.
    Lists(Vec<Access>),
    /// A transfer between two accounts.
    Transfer(Transfer),
    /// A read of all accounts.
    Snapshot {
        /// The sum that the balances must have.
        total: i64,
        /// The balance of each account. Empty if the reply had no values.
        balances: Vec<i64>,
    },
}

/// A read of a list, an append to it, or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The key of the list.
    pub key: u64,
    /// The element to append. No other transaction appends it to this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub append: Option<u64>,
    /// The list before the transaction, if it is known. An absent row is an empty list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read: Option<Vec<u64>>,
}

/// A transfer, which fails if the first account has less than the amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The account that pays.
    pub from: u64,
    /// The account that receives.
    pub to: u64,
    /// The amount, which is positive.
    pub amount: i64,
}

/// A proof that a history breaks a guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// The name of the anomaly, as listed in `jepsen-like/history-format.md`.
    pub kind: &'static str,
    /// The observed behavior.
    pub explanation: String,
    /// The transactions that prove it, as positions in [`History::transactions`].
    pub transactions: Vec<usize>,
}

impl Anomaly {
    pub(super) fn new(kind: &'static str, explanation: String, transactions: &[usize]) -> Anomaly {
        Anomaly {
            kind,
            explanation,
            transactions: transactions.to_vec(),
        }
    }

    /// Renders the explanation, followed by each transaction with its line number.
    #[must_use]
    pub fn render(&self, history: &History) -> String {
        let mut text = format!("{}: {}", self.kind, self.explanation);
        for &position in &self.transactions {
            if let Some(transaction) = history.transactions.get(position) {
                text += &format!("\n  line {}: {transaction}", position + 1);
            }
        }
        text
    }
}
