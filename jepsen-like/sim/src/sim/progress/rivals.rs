//! Tells a request that has lost its turn to other transactions from one that is stuck.
//!
//! `CONTENDED` is the documented result if other transactions keep a request's rows busy until its deadline. The error proves that the
//! request has reached a quorum. It therefore counts as progress, but only if another transaction has committed on those rows meanwhile.

use hansa_consistency::key::Row;
use hansa_consistency::request::{Reason, Refusal, Request};
use hansa_consistency::transaction::Call;

use crate::sim::transactions::Ledger;

/// The rows for which a request competes.
#[derive(Debug)]
pub(super) struct Rivalry {
    rows: Vec<Row>,
    /// Whether the request also needs the owner rows of a unique index, which any other row of its keyspaces can need too.
    has_owner_rows: bool,
    /// The number of commits before the request.
    commits_before: usize,
}

impl Rivalry {
    pub(super) fn of_request(request: &Request, ledger: &Ledger) -> Rivalry {
        Rivalry {
            rows: Vec::from_iter(request.command.row().cloned()),
            has_owner_rows: false,
            commits_before: ledger.commit_count(),
        }
    }

    pub(super) fn of_call(call: &Call, ledger: &Ledger) -> Rivalry {
        Rivalry {
            rows: call.targets.iter().map(|it| it.row.clone()).collect(),
            has_owner_rows: !call.unique.is_empty(),
            commits_before: ledger.commit_count(),
        }
    }

    /// Whether the commits of other transactions explain an error.
    pub(super) fn explains(&self, refusal: &Refusal, ledger: &Ledger) -> bool {
        let is_shared = |other: &Row| {
            let same_keyspace = |it: &Row| it.shard().keyspace == other.shard().keyspace;
            self.rows.contains(other)
                || (self.has_owner_rows && self.rows.iter().any(same_keyspace))
        };
        refusal.reason == Reason::Contended
            && ledger.locked_since(self.commits_before).any(is_shared)
    }
}
