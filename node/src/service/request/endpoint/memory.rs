//! An endpoint's access to the node's memory budget (`driver/budget.rs`).

use axum::http::{Extensions, HeaderMap};

use super::{Client, LocalNode};
use crate::access::Credentials;
use crate::driver::{BudgetPart, Charge};
use crate::failure::Failure;
use crate::limits::MEMORY_WAIT;

/// The caller whose share of the memory budget a charge uses.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Payer<'a> {
    /// An identified client.
    Client(&'a Client),
    /// A caller that is not identified yet. Holds the extensions of its HTTP request, which name the connection.
    Connection(&'a Extensions),
}

impl LocalNode {
    /// Waits briefly for a charge of `bytes`, or of the limit for one charge if that is less. Fails with `OVERLOADED` after that wait.
    pub async fn charge(
        &self,
        payer: Payer<'_>,
        part: BudgetPart,
        bytes: usize,
    ) -> Result<Charge, Failure> {
        let caller = match payer {
            Payer::Client(client) => client.0.caller,
            Payer::Connection(extensions) => {
                Credentials::of(extensions, &HeaderMap::new()).connection
            }
        };
        let charge = self.0.budget().wait(part, caller, bytes, MEMORY_WAIT).await;
        charge.ok_or_else(|| self.out_of_memory())
    }

    /// Counts the rejection of a request whose charge could not grow, and returns its error.
    pub fn out_of_memory(&self) -> Failure {
        self.0.out_of_memory()
    }
}
