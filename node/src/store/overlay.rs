//! The store as the *core*, the replication state machine, sees it: the stored records, with the writes that are not yet durable laid over
//! them.
//!
//! The *driver* runs the core on one event at a time, called a *step*. It commits the writes of consecutive steps together, as a *group*,
//! and fills the next group while the previous group is being synced. The core must see every earlier write, durable or not, but a reply
//! that depends on a pending write must wait for its sync. The overlay therefore reports the newest pending group that a read touched. See
//! [`crate::driver`] for an example.
//!
//! `overlay/pending.rs` holds the pending writes.

mod pending;

use std::cell::{Cell, RefCell};
use std::iter::Peekable;
use std::ops::ControlFlow;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Damaged, Family, Reader};

pub use self::pending::Pending;
use self::pending::PendingWrite;
use super::{StoreError, View};

/// The [`Reader`] for one step: `store` with the `pending` writes laid over it.
///
/// The only error that this trait can return is [`Damaged`], so the core also sees a failure of the operating system or the engine as
/// damage. The caller must check [`Overlay::take_failure`] after each step, and discard the step's effects if there was such a failure. The
/// core reacts to damage by no longer voting, which would be wrong for other failures.
pub struct Overlay<'a> {
    store: &'a dyn View,
    pending: &'a Pending,
    touched: Cell<Option<u64>>,
    failure: RefCell<Option<StoreError>>,
}

impl<'a> Overlay<'a> {
    /// Lays `pending` over `store`.
    pub fn new(store: &'a dyn View, pending: &'a Pending) -> Overlay<'a> {
        Overlay {
            store,
            pending,
            touched: Cell::new(None),
            failure: RefCell::new(None),
        }
    }

    /// The newest group whose writes a read has touched, including deletes and writes that a scan passed. A reply that depends on
    /// these reads must wait for that group's sync.
    pub fn touched_pending(&self) -> Option<u64> {
        self.touched.get()
    }

    /// Takes the first store failure that was not a damaged record, if there was one.
    pub fn take_failure(&self) -> Option<StoreError> {
        self.failure.borrow_mut().take()
    }

    /// Returns the value of a pending write, and records its group as touched.
    fn newest<'v>(&self, (group, write): PendingWrite<'v>) -> Option<&'v Bytes> {
        self.touched.set(self.touched.get().max(Some(group)));
        write.value.as_ref()
    }

    fn damaged(&self, family: Family, key: &[u8], error: StoreError) -> Damaged {
        let key = Bytes::copy_from_slice(key);
        if let StoreError::Damaged(damaged) = error {
            return Damaged { key, ..damaged };
        }
        let what = error.to_string();
        if !error.is_damage() {
            self.failure.borrow_mut().get_or_insert(error);
        }
        Damaged { family, key, what }
    }
}

impl Overlay<'_> {
    /// Visits the pending rows in `rest` that a scan reaches before `end`, or all of them if `end` is `None`.
    fn visit_before<'r>(
        &self,
        rest: &mut Peekable<impl Iterator<Item = PendingWrite<'r>>>,
        order: Order,
        end: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        while let Some(newest) =
            rest.next_if(|(_, write)| end.is_none_or(|end| order.precedes(&write.key, end)))
        {
            if let Some(value) = self.newest(newest) {
                visit(&newest.1.key, value.clone())?;
            }
        }
        ControlFlow::Continue(())
    }
}

impl Reader for Overlay<'_> {
    fn depend_on(&self, family: Family, from: &[u8], to: &[u8]) {
        if from < to {
            for write in self
                .pending
                .find_range(family, from, Some(to), Order::Ascending)
            {
                self.newest(write);
            }
        }
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        if let Some(newest) = self.pending.find(family, key) {
            return Ok(self.newest(newest).cloned());
        }
        let value = self.store.get(family, key);
        value.map_err(|error| self.damaged(family, key, error))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.scan_ordered(family, from, to, Order::Ascending, visit)
    }

    fn scan_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let pending = self.pending.find_range(family, from, to, order);
        let mut rest = pending.peekable();
        let mut flow = ControlFlow::Continue(());
        let mut outcome = Ok(());
        let scanned = self
            .store
            .scan_each_ordered(family, from, to, order, &mut |key, stored| {
                flow = self.visit_before(&mut rest, order, Some(key), visit);
                flow?;
                // A pending write hides what is stored, even a damaged record.
                flow = match (rest.next_if(|(_, write)| write.key[..] == *key), stored) {
                    (Some(newest), _) => match self.newest(newest) {
                        Some(value) => visit(key, value.clone()),
                        None => ControlFlow::Continue(()),
                    },
                    (None, Ok(value)) => visit(key, value),
                    (None, Err(error)) => {
                        outcome = Err(self.damaged(family, key, error));
                        ControlFlow::Break(())
                    }
                };
                flow
            });
        scanned.map_err(|error| self.damaged(family, b"", error))?;
        outcome?;
        if flow.is_continue() {
            let _ = self.visit_before(&mut rest, order, None, visit);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
