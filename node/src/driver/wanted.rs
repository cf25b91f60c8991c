//! Ends a long scan when its caller stops waiting, so that an abandoned scan does not keep the store open.

use std::ops::ControlFlow;
use std::sync::Weak;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Damaged, Family, Reader};

/// A reader whose scans end early when the caller stops waiting. The result is then incomplete, which is safe
/// because it is never used.
pub(super) struct CancellableReader<'a> {
    pub(super) reader: &'a dyn Reader,
    /// Points to an `Arc` that the caller holds while it waits. Scans end when that `Arc` is dropped.
    pub(super) by: Weak<()>,
}

impl Reader for CancellableReader<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        self.reader.get(family, key)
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
        let mut each = |key: &[u8], value: Bytes| match self.by.strong_count() {
            0 => ControlFlow::Break(()),
            _ => visit(key, value),
        };
        self.reader.scan_ordered(family, from, to, order, &mut each)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// A reader with an endless number of rows.
    struct Endless;

    impl Reader for Endless {
        fn get(&self, _: Family, _: &[u8]) -> Result<Option<Bytes>, Damaged> {
            Ok(None)
        }

        fn scan(
            &self,
            _: Family,
            _: &[u8],
            _: Option<&[u8]>,
            visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
        ) -> Result<(), Damaged> {
            while visit(b"key", Bytes::new()).is_continue() {}
            Ok(())
        }
    }

    #[test]
    fn a_scan_ends_when_its_caller_stops_waiting() {
        let waiting = Arc::new(());
        let reader = CancellableReader {
            reader: &Endless,
            by: Arc::downgrade(&waiting),
        };
        let (mut waiting, mut rows) = (Some(waiting), 0);
        let mut each = |_: &[u8], _: Bytes| {
            rows += 1;
            if rows == 3 {
                waiting = None;
            }
            ControlFlow::Continue(())
        };
        reader.scan(Family::Data, b"", None, &mut each).unwrap();
        assert_eq!(rows, 3);
    }
}
