//! Histories, workloads and checkers for transactions across keys. The simulator and real processes share them.
//!
//! In the *list-append* workload, each key holds a list, and transactions read lists and append unique elements. In the *bank*
//! workload, transactions move money between accounts, and snapshots read all accounts.
//!
//! The files in `transactions/`, in reading order:
//!
//! - `history.rs`: the record of a run, and its file format.
//! - `workload.rs`: the seeded generators.
//! - `lists.rs`: the checker for strict serializability.
//! - `graph.rs`: the search for a short cycle of dependencies.
//! - `bank.rs`: the checker for the bank's snapshots.
//! - `edn.rs`: the export for Elle.

mod bank;
mod edn;
mod graph;
mod history;
mod lists;
#[cfg(test)]
mod tests;
mod workload;

pub use history::{Access, Anomaly, Body, History, Outcome, Transaction, Transfer};
pub use workload::{BankWorkload, ListWorkload, decode_list, encode_list};

impl History {
    /// Runs both checkers. Returns the first anomaly of each kind, because one fault usually shows in many later reads.
    #[must_use]
    pub fn check(&self) -> Vec<Anomaly> {
        let mut anomalies = lists::check(self);
        anomalies.extend(bank::check(self));
        anomalies.sort_by_key(|it| it.kind);
        anomalies.dedup_by_key(|it| it.kind);
        anomalies
    }
}
