//! The in-memory disk of the tests that drive a single replica.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use hansa_consistency::port::{Damaged, Family, Reader};

/// A disk whose writes are durable immediately, and whose rows can be damaged.
#[derive(Default)]
pub(crate) struct DurableDisk {
    pub(crate) stored: BTreeMap<(Family, Bytes), Bytes>,
    pub(crate) damaged: BTreeSet<(Family, Bytes)>,
    pub(crate) scans_of_rows: Cell<usize>,
}

impl Reader for DurableDisk {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        let key = (family, Bytes::copy_from_slice(key));
        match self.damaged.contains(&key) {
            true => Err(Damaged {
                family,
                key: key.1,
                what: "its checksum does not hold".into(),
            }),
            false => Ok(self.stored.get(&key).cloned()),
        }
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.scans_of_rows
            .update(|it| it + usize::from(family == Family::Data));
        let start = Bound::Included((family, Bytes::copy_from_slice(from)));
        for ((_, key), value) in self
            .stored
            .range((start, Bound::Unbounded))
            .take_while(|((f, key), _)| *f == family && to.is_none_or(|to| &key[..] < to))
        {
            if visit(key, value.clone()).is_break() {
                break;
            }
        }
        Ok(())
    }
}
