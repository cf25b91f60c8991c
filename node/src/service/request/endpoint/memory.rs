//! An endpoint's access to the node's memory budget (`driver/budget.rs`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::{Client, LocalNode};
use crate::driver::{BudgetPart, Charge};
use crate::failure::Failure;
use crate::limits::{CHARGE_BYTES_MAX, MEMORY_WAIT, READ_CHARGE_BYTES_MAX};

impl LocalNode {
    /// The limit for one charge, in bytes.
    pub const CHARGE_BYTES_MAX: usize = CHARGE_BYTES_MAX;

    /// How long a request may wait for a charge.
    pub const MEMORY_WAIT: Duration = MEMORY_WAIT;

    /// A charge of no bytes, which can grow within the client's share of a part.
    pub fn empty_charge(&self, client: &Client, part: BudgetPart) -> Charge {
        self.0.budget().empty_charge(part, client.0.holder())
    }

    /// Runs a read of the client, such as [`LocalNode::get`], and charges its results to the client until it returns. Returns `None`,
    /// without waiting, if a result did not fit and was discarded.
    pub async fn try_read<T>(
        &self,
        client: &Client,
        read: BoxFuture<'_, Result<T, Failure>>,
    ) -> Result<Option<T>, Failure> {
        let memory = self.0.memory_without_body(client.0.holder());
        memory.charge_results(READ_CHARGE_BYTES_MAX);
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
