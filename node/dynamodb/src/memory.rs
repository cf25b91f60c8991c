//! The charge of one request in the node's memory budget (`docs/internals/decisions/0060-one-memory-budget.md`).
//!
//! The node charges the body and the finished response. This charge covers the memory in between: the parsed request, and the stored
//! values that it keeps while it waits. A write is charged before it takes effect, so a rejection means that the attempt applied nothing.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hansa_node::endpoint::{BudgetPart, Charge, Client, LocalNode};

use crate::error::{Error, Result, ensure};
use crate::limits::WAITING_REQUEST_BYTES_MAX;
use crate::lock::lock;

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
    state: Mutex<State>,
}

struct State {
    /// The bytes that the request has added. They can exceed the limit for one charge.
    needed: usize,
    charge: Charge,
}

impl State {
    /// A request that needs more than the largest charge takes that charge. Only one such charge fits into the budget, so these requests
    /// run one at a time.
    fn try_add(&mut self, bytes: usize) -> bool {
        let total = (self.needed + bytes).min(LocalNode::CHARGE_BYTES_MAX);
        let fits = bytes == 0 || self.charge.try_grow_to(total);
        if fits {
            self.needed += bytes;
        }
        fits
    }
}

impl Memory {
    pub(crate) fn new(node: &LocalNode, client: &Client) -> Memory {
        let charge = node.empty_charge(client, BudgetPart::Replies);
        Memory {
            node: node.clone(),
            state: Mutex::new(State { needed: 0, charge }),
        }
    }

    /// Counts a rejection, and returns its `ThrottlingException`.
    pub(crate) fn exhausted(&self) -> Error {
        self.node.out_of_memory().into()
    }

    /// Adds memory that the request can do without, for example by ending a batch early.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        let mut state = lock(&self.state);
        bytes <= LocalNode::CHARGE_BYTES_MAX.saturating_sub(state.needed) && state.try_add(bytes)
    }

    /// Releases memory that the request has added.
    pub(crate) fn release(&self, bytes: usize) {
        let mut state = lock(&self.state);
        let needed = state.needed.saturating_sub(bytes);
        state.needed = needed;
        state.charge.shrink_to(needed);
    }

    /// Adds memory that the request needs, without waiting. On an idle node, this always succeeds.
    pub(crate) fn try_require(&self, bytes: usize) -> bool {
        lock(&self.state).try_add(bytes)
    }

    /// Like [`Memory::try_require`], but a request that is still small waits briefly.
    pub(crate) async fn wait_for(&self, bytes: usize) -> Result<()> {
        self.wait_within(bytes, LocalNode::MEMORY_WAIT).await
    }

    /// Like [`Memory::wait_for`], but waits up to `patience`.
    pub(crate) async fn wait_within(&self, bytes: usize, patience: Duration) -> Result<()> {
        let waiting = {
            let mut state = lock(&self.state);
            if state.try_add(bytes) {
                return Ok(());
            }
            ensure!(state.needed <= WAITING_REQUEST_BYTES_MAX, self.exhausted());
            state.needed += bytes;
            let total = state.needed;
            state.charge.release_and_wait(total, patience)
        };
        let charge = waiting.await.ok_or_else(|| self.exhausted())?;
        let mut state = lock(&self.state);
        // Another item of a batch may have taken a larger charge meanwhile.
        if charge.bytes() > state.charge.bytes() {
            state.charge = charge;
        }
        Ok(())
    }
}

/// The part of a request's memory for the stored values that it reads, perhaps several times.
pub(crate) struct HeldValues {
    /// `None` for the endpoint's own work, which is not charged.
    memory: Option<Arc<Memory>>,
    copies: usize,
    /// The end of the request's time.
    deadline: Instant,
    /// The largest size of the values that has been charged.
    covered: Mutex<usize>,
}

impl HeldValues {
    pub(crate) fn new(memory: Option<Arc<Memory>>, copies: usize, deadline: Instant) -> HeldValues {
        HeldValues {
            memory,
            copies,
            deadline,
            covered: Mutex::new(0),
        }
    }

    /// Charges values of this size, and returns them. If they do not fit, drops them, waits for their memory, and returns `None`. The
    /// caller must then read them again.
    pub(crate) async fn keep_or_wait<T>(&self, values: T, bytes: usize) -> Result<Option<T>> {
        if self.try_cover(bytes) {
            return Ok(Some(values));
        }
        drop(values);
        self.wait_to_cover(bytes).await?;
        Ok(None)
    }

    /// Charges values of this size without waiting. If that fails, drop the values and call [`HeldValues::wait_to_cover`].
    pub(crate) fn try_cover(&self, bytes: usize) -> bool {
        let mut covered = lock(&self.covered);
        let more = self.copies * bytes.saturating_sub(*covered);
        let fits = more == 0 || self.memory.as_ref().is_none_or(|it| it.try_require(more));
        if fits {
            *covered = bytes.max(*covered);
        }
        fits
    }

    /// Waits for the memory for values of this size, for up to half of the request's remaining time.
    pub(crate) async fn wait_to_cover(&self, bytes: usize) -> Result<()> {
        if let Some(memory) = &self.memory {
            memory.release(self.copies * std::mem::take(&mut *lock(&self.covered)));
            let time_left = self.deadline.saturating_duration_since(Instant::now());
            let waiting = memory.wait_within(self.copies * bytes, time_left / 2);
            waiting.await?;
        }
        *lock(&self.covered) = bytes;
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
