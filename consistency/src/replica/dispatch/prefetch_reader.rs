//! Predicts which records the replica will read when it handles an event, so that they can be loaded into memory beforehand. The prediction
//! runs the same read-only function as the handler, on a reader that requests each record, so the two cannot diverge.

use std::cell::{Cell, RefCell};
use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;

use crate::key::Order;
use crate::port::{Damaged, Family, Prefetched, Prefetcher, Reader, ScanRange};

/// A reader that requests each record from a [`Prefetcher`]. A record that is not in memory yet reads as absent, and ends a scan.
pub(super) struct PrefetchReader<'a> {
    reads: RefCell<&'a mut dyn Prefetcher>,
    /// A scan is prefetched in requests of growing size. This range gives the number of records in its first and in its largest request.
    records: RangeInclusive<usize>,
    /// The byte limit of each request.
    bytes: usize,
    has_missed: Cell<bool>,
}

impl<'a> PrefetchReader<'a> {
    pub(super) fn new(
        reads: &'a mut dyn Prefetcher,
        records: RangeInclusive<usize>,
        bytes: usize,
    ) -> PrefetchReader<'a> {
        PrefetchReader {
            reads: RefCell::new(reads),
            records,
            bytes,
            has_missed: Cell::new(false),
        }
    }

    /// Whether a scan has ended early, because its records were not in memory.
    pub(super) fn has_missed(&self) -> bool {
        self.has_missed.get()
    }
}

impl Reader for PrefetchReader<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        Ok(self
            .reads
            .borrow_mut()
            .get(family, &Bytes::copy_from_slice(key)))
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

    fn depend_on(&self, _: Family, _: &[u8], _: &[u8]) {}

    /// Requests ever larger parts of the range until `visit` breaks. `visit` must not read from this reader.
    fn scan_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        let (from, to) = (Bytes::copy_from_slice(from), to.map(Bytes::copy_from_slice));
        let mut range =
            ScanRange::new(family, from, to, *self.records.start(), self.bytes).with_order(order);
        while range.to.as_ref().is_none_or(|to| range.from < *to) {
            let mut is_done = false;
            let prefetched = self
                .reads
                .borrow_mut()
                .scan(range.clone(), &mut |key, value| {
                    is_done = is_done || visit(key, value.clone()).is_break();
                });
            self.has_missed
                .set(self.has_missed() || prefetched == Prefetched::Missing);
            match prefetched {
                Prefetched::Until(next) if !is_done && order.is_descending() => {
                    range.to = Some(next)
                }
                Prefetched::Until(next) if !is_done => range.from = next,
                _ => break,
            }
            range.records = range.records.saturating_mul(4).min(*self.records.end());
        }
        Ok(())
    }
}
