//! The charge for the values that one group of transactions reads.
//!
//! A group reads the same rows several times, so each row is charged once, with its largest value. As for other reads, the driver
//! discards a value that does not fit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_consistency::key::Row;
use hansa_consistency::request::Command;
use hansa_consistency::transaction::IntentStep;

use super::{Budget, BudgetPart, Charge, Holder};
use crate::driver::caller::Caller;
use crate::limits::{CHARGE_BYTES_MAX, TRANSACTION_GROUP_READ_BYTES_MAX, TRANSACTION_UNIT_BYTES};
use crate::lock::lock;

/// A group keeps the value that it has evaluated, and reads another copy to validate it.
const COPIES: usize = 2;

tokio::task_local! {
    static CURRENT: Arc<GroupMemory>;
}

#[derive(Debug)]
pub(crate) struct GroupMemory(Mutex<Values>);

#[derive(Debug)]
struct Values {
    charge: Charge,
    /// The size of each row whose value is charged, and the total.
    kept: BTreeMap<Row, usize>,
    kept_bytes: usize,
    /// The size of each row whose value was discarded in the current round.
    discarded: BTreeMap<Row, usize>,
    /// The latest size of each large value that the group has read, in any round.
    sizes: BTreeMap<Row, usize>,
    /// Whether a value was discarded while the group's values exceeded [`TRANSACTION_GROUP_READ_BYTES_MAX`].
    has_too_many: bool,
}

impl Values {
    fn clear(&mut self) {
        self.kept.clear();
        self.discarded.clear();
        (self.kept_bytes, self.has_too_many) = (0, false);
    }

    fn total_bytes(&self) -> usize {
        self.kept_bytes + self.discarded.values().sum::<usize>()
    }
}

/// A group that needs more than the largest charge takes that charge, so such groups run one at a time.
fn charge_for(bytes: usize) -> usize {
    (COPIES * bytes).min(CHARGE_BYTES_MAX)
}

impl GroupMemory {
    pub(crate) fn new(budget: &Arc<Budget>, caller: Caller) -> Arc<GroupMemory> {
        Arc::new(GroupMemory(Mutex::new(Values {
            charge: budget.empty_charge(BudgetPart::Transactions, Holder::alone(caller)),
            kept: BTreeMap::new(),
            kept_bytes: 0,
            discarded: BTreeMap::new(),
            sizes: BTreeMap::new(),
            has_too_many: false,
        })))
    }

    /// Makes this the memory of the group that `work` coordinates.
    pub(crate) fn scope<T>(
        self: Arc<GroupMemory>,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        CURRENT.scope(self, work)
    }

    /// The memory of the current group, or `None` for other work, such as cleanups and recoveries.
    pub(crate) fn current() -> Option<Arc<GroupMemory>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// The row whose value a step returns, if there is one.
    pub(crate) fn row_read_by(command: &Command) -> Option<&Row> {
        match command {
            Command::Get(row) | Command::Intent(row, IntentStep::Read) => Some(row),
            _ => None,
        }
    }

    /// Starts a round of reads. Returns whether the group holds no charged values, and may therefore wait for memory.
    pub(crate) fn begin_round(&self) -> bool {
        let mut values = lock(&self.0);
        values.discarded.clear();
        values.kept.is_empty()
    }

    /// Charges the value of a row. Returns false if the value must be discarded.
    pub(crate) fn add_value(&self, row: &Row, bytes: usize) -> bool {
        // The row's unit covers a small value.
        if bytes <= TRANSACTION_UNIT_BYTES {
            return true;
        }
        let mut values = lock(&self.0);
        values.sizes.insert(row.clone(), bytes);
        let before = values.kept.get(row).copied().unwrap_or(0);
        if bytes <= before {
            return true;
        }
        let total = values.kept_bytes + bytes - before;
        let fits = total <= TRANSACTION_GROUP_READ_BYTES_MAX
            && values.charge.try_grow_to(charge_for(total));
        if fits {
            values.kept_bytes = total;
            values.kept.insert(row.clone(), bytes);
        } else {
            values.discarded.insert(row.clone(), bytes);
            let is_over_limit = values.total_bytes() > TRANSACTION_GROUP_READ_BYTES_MAX;
            values.has_too_many |= is_over_limit;
        }
        fits
    }

    /// If the round has discarded a value, the size of all values of the group.
    pub(crate) fn shortfall(&self) -> Option<usize> {
        let values = lock(&self.0);
        (!values.discarded.is_empty()).then(|| values.total_bytes())
    }

    /// Whether the group's values have exceeded the limit for one group, so that waiting for memory would not help.
    pub(crate) fn has_too_many_values(&self) -> bool {
        lock(&self.0).has_too_many
    }

    /// The size of a row's value, whether it was kept or discarded. It is 0 for a small value.
    pub(crate) fn bytes_of(&self, row: &Row) -> usize {
        lock(&self.0).sizes.get(row).copied().unwrap_or(0)
    }

    /// Whether the row's value was discarded, and has not been kept since.
    pub(crate) fn lacks(&self, row: &Row) -> bool {
        let values = lock(&self.0);
        values.sizes.get(row) > values.kept.get(row)
    }

    /// Keeps the charge for the next reads of a group that has dropped its values.
    pub(crate) fn release_values(&self) {
        lock(&self.0).clear();
    }

    /// Releases the charge, and waits up to `patience` for one that covers values of this size. The group must have dropped its values.
    pub(crate) async fn reserve(&self, bytes: usize, patience: Duration) {
        let waiting = {
            let mut values = lock(&self.0);
            values.clear();
            values.charge.release_and_wait(charge_for(bytes), patience)
        };
        if let Some(charge) = waiting.await {
            lock(&self.0).charge = charge;
        }
    }
}
