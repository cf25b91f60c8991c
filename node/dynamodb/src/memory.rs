//! The charge of one request in the node's memory budget (`docs/internals/decisions/0060-one-memory-budget.md`).
//!
//! The node charges the body and the finished response. This charge covers the memory in between: the parsed request, and the stored
//! values that it keeps while it waits. A write is charged before it takes effect, so a rejection means that the attempt applied nothing.

use std::sync::{Mutex, PoisonError};

use hansa_node::unstable::endpoint::{BudgetPart, Charge, Client, LocalNode, Payer};

use crate::error::{Error, Result, ensure};
use crate::limits::WAITING_REQUEST_BYTES_MAX;

/// The copies of a request's JSON: its deferred parts, the stored forms of its items, and the native requests.
const JSON_COPIES: usize = 3;

/// The JSON of a short value. Trees are largest if they consist of such values.
const SHORT_VALUE_BYTES: usize = 8;

/// Estimates the memory of a parsed request whose trees can take `expansion` times the size of their JSON. Long strings do not expand, so
/// the estimate counts the values by their separators.
pub(crate) fn parsed_bytes(json: &[u8], expansion: usize) -> usize {
    let values = memchr::memchr3_iter(b',', b'{', b'[', json).count();
    JSON_COPIES * json.len() + expansion * json.len().min(values * SHORT_VALUE_BYTES)
}

pub(crate) struct Memory {
    node: LocalNode,
    client: Client,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The bytes that the request has added. They can exceed the limit for one charge.
    needed: usize,
    charge: Option<Charge>,
}

impl State {
    /// A request that needs more than the largest charge takes that charge. Only one such charge fits into the budget, so these requests
    /// run one at a time.
    fn try_add(&mut self, bytes: usize) -> bool {
        let total = (self.needed + bytes).min(LocalNode::CHARGE_BYTES_MAX);
        let fits = bytes == 0 || self.charge.as_mut().is_some_and(|it| it.try_grow_to(total));
        if fits {
            self.needed += bytes;
        }
        fits
    }
}

impl Memory {
    /// Has no charge until the first call of [`Memory::wait_for`].
    pub(crate) fn new(node: &LocalNode, client: &Client) -> Memory {
        Memory {
            node: node.clone(),
            client: client.clone(),
            state: Mutex::default(),
        }
    }

    fn with_state<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Counts a rejection, and returns its `ThrottlingException`.
    pub(crate) fn exhausted(&self) -> Error {
        self.node.out_of_memory().into()
    }

    /// Adds memory that the request can do without, for example by ending a batch early.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        self.with_state(|it| {
            bytes <= LocalNode::CHARGE_BYTES_MAX.saturating_sub(it.needed) && it.try_add(bytes)
        })
    }

    /// Adds memory that the request needs, without waiting. On an idle node, this always succeeds.
    pub(crate) fn require(&self, bytes: usize) -> Result<()> {
        ensure!(self.with_state(|it| it.try_add(bytes)), self.exhausted());
        Ok(())
    }

    /// Like [`Memory::require`], but a request that is still small waits briefly. It releases its charge first, so that waiting requests
    /// cannot block each other.
    pub(crate) async fn wait_for(&self, bytes: usize) -> Result<()> {
        let to_wait_for = self.with_state(|it| {
            if it.try_add(bytes) {
                return Ok(None);
            }
            ensure!(it.needed <= WAITING_REQUEST_BYTES_MAX, self.exhausted());
            (it.needed, it.charge) = (it.needed + bytes, None);
            Ok(Some(it.needed))
        })?;
        if let Some(total) = to_wait_for {
            let payer = Payer::Client(&self.client);
            let charge = self.node.charge(payer, BudgetPart::Replies, total).await?;
            self.with_state(|it| it.charge = Some(charge));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::ITEM_EXPANSION;

    fn estimate(value: &str) -> (usize, usize) {
        let json = format!(r#"{{"TableName":"Orders","Item":{{"p":{{"S":"a"}},"v":{value}}}}}"#);
        (json.len(), parsed_bytes(json.as_bytes(), ITEM_EXPANSION))
    }

    #[test]
    fn estimate_depends_on_the_number_of_values() {
        assert!(estimate(r#"{"N":"1"}"#).1 < 2 << 10);
        let (json, text) = estimate(&format!(r#"{{"S":"{}"}}"#, "x".repeat(400_000)));
        assert!(text < 4 * json);
        let maps = [r#"{"M":{"a":{"N":"1"}}}"#; 1000].join(",");
        let (json, trees) = estimate(&format!(r#"{{"L":[{maps}]}}"#));
        assert!(trees > 16 * json);
    }
}
