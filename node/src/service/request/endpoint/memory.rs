//! An endpoint's access to the node's memory budget (`driver/budget.rs`).

use std::sync::Arc;

use axum::http::{Extensions, HeaderMap};
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body;

use super::{Client, LocalNode};
use crate::access::Credentials;
use crate::driver::{BudgetPart, Charge};
use crate::failure::Failure;
use crate::limits::{CHARGE_BYTES_MAX, MEMORY_WAIT, READ_CHARGE_BYTES_MAX};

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
    /// The limit for one charge, in bytes.
    pub const CHARGE_BYTES_MAX: usize = CHARGE_BYTES_MAX;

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

    /// Runs a read like [`LocalNode::call`], and charges its results to the client until it returns. Returns `None`, without waiting, if
    /// a result did not fit and was discarded.
    pub async fn try_read(&self, client: &Client, body: Body) -> Result<Option<Reply>, Failure> {
        let memory = self.0.memory_without_body(client.0.caller);
        memory.charge_results(READ_CHARGE_BYTES_MAX);
        let read = self.call(Some(client), body);
        let result = Arc::clone(&memory).scope(read).await;
        match memory.shortfall() {
            Some(_) => Ok(None),
            None => result.map(Some),
        }
    }

    /// Counts the rejection of a request whose charge could not grow, and returns its error.
    pub fn out_of_memory(&self) -> Failure {
        self.0.out_of_memory()
    }
}
