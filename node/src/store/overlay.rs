//! The core's view of the store: the stored records, with the writes that are not yet durable laid over them.
//!
//! The driver steps the next group of events while the previous group is being synced. The core must see every earlier
//! write, durable or not, but a reply that depends on a pending write must wait for its sync. The overlay therefore
//! reports the newest pending group that a read touched. See [`crate::driver`] for an example.

use std::cell::{Cell, RefCell};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::iter::Peekable;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Damaged, Family, Reader, Write};

use super::{StoreError, View};

/// The newest pending write to a key, and its group. Older ones count no more: none is read before this is durable.
type PendingWrite = (u64, Option<Bytes>);
type Rows = BTreeMap<Bytes, PendingWrite>;

/// The batches handed to the store but not yet durable, by group, oldest first.
///
/// Memory is in proportion to what is pending. Pushing and retiring cost a map operation per write.
#[derive(Debug, Default)]
pub struct Pending {
    rows: [Rows; Family::ALL.len()],
    groups: VecDeque<(u64, Vec<(Family, Bytes)>)>,
}

impl Pending {
    /// Lays `batch` over everything before it. A group may be pushed in parts: the group being stepped is
    /// pushed write by write. Group numbers must not go down; one lower than the last counts as the last.
    pub fn push(&mut self, group: u64, batch: &[Write]) {
        let group = self.groups.back().map_or(group, |last| group.max(last.0));
        if self.groups.back().is_none_or(|last| last.0 < group) {
            self.groups.push_back((group, Vec::new()));
        }
        for write in batch {
            let rows = &mut self.rows[write.family as usize];
            let newest = (group, write.value.clone());
            let before = rows.insert(write.key.clone(), newest);
            if before.is_none_or(|before| before.0 < group)
                && let Some((_, keys)) = self.groups.back_mut()
            {
                keys.push((write.family, write.key.clone()));
            }
        }
    }

    /// Forgets all groups up to and including `group`, and hands on what they wrote last to each key. Only after the
    /// store applied and synced them: from now on the store itself is asked.
    pub fn retire(&mut self, group: u64, mut stored: impl FnMut(Family, &[u8], Option<Bytes>)) {
        while self.groups.front().is_some_and(|first| first.0 <= group) {
            let keys = self.groups.pop_front().map(|(_, keys)| keys);
            for (family, key) in keys.into_iter().flatten() {
                let rows = &mut self.rows[family as usize];
                if let Entry::Occupied(newest) = rows.entry(key)
                    && newest.get().0 <= group
                {
                    let (key, (_, value)) = newest.remove_entry();
                    stored(family, &key, value);
                }
            }
        }
    }

    /// Whether a write to this key is not yet durable.
    pub fn holds(&self, family: Family, key: &[u8]) -> bool {
        self.rows[family as usize].contains_key(key)
    }

    /// The newest pending write to a key, if there is one. `Some(None)` is a delete.
    pub(crate) fn value(&self, family: Family, key: &[u8]) -> Option<Option<Bytes>> {
        let newest = self.rows[family as usize].get(key);
        newest.map(|(_, value)| value.clone())
    }
}

/// A [`Reader`] of one step: `store` under `pending`.
///
/// The core's reader can only report damage, so a failure of the system or the engine comes to it as
/// [`Damaged`] and is kept in [`Overlay::take_failure`]. Whoever steps the core must look there first: damage
/// costs the vote, a failure that is none must not, so what the step decided on it is not carried out.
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

    /// The newest group of which a read met a write (a delete is one too, and so is a write that a scan passed). A reply that rests on these reads waits for that group's sync.
    pub fn touched_pending(&self) -> Option<u64> {
        self.touched.get()
    }

    /// The first failure of the store that was no damaged record, if one came up. It is handed out once.
    pub fn take_failure(&self) -> Option<StoreError> {
        self.failure.borrow_mut().take()
    }

    /// The pending write to a key that counts, noted as touched.
    fn newest<'v>(&self, (group, value): &'v PendingWrite) -> Option<&'v Bytes> {
        self.touched.set(self.touched.get().max(Some(*group)));
        value.as_ref()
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
        rest: &mut Peekable<impl Iterator<Item = (&'r Bytes, &'r PendingWrite)>>,
        order: Order,
        end: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        while let Some((key, newest)) =
            rest.next_if(|(key, _)| end.is_none_or(|end| order.precedes(key, end)))
        {
            if let Some(value) = self.newest(newest) {
                visit(key, value.clone())?;
            }
        }
        ControlFlow::Continue(())
    }
}

impl Reader for Overlay<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        if let Some(newest) = self.pending.rows[family as usize].get(key) {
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
        let range = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let rows = &self.pending.rows[family as usize];
        let mut rest = order.arrange(rows.range::<[u8], _>(range)).peekable();
        let mut flow = ControlFlow::Continue(());
        let mut outcome = Ok(());
        let scanned = self
            .store
            .scan_each_ordered(family, from, to, order, &mut |key, stored| {
                flow = self.visit_before(&mut rest, order, Some(key), visit);
                flow?;
                // A pending write hides what is stored, even a damaged record.
                flow = match (rest.next_if(|(pending, _)| **pending == *key), stored) {
                    (Some((_, newest)), _) => match self.newest(newest) {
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
