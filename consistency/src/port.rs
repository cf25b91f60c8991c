//! The core's interface to storage. The core reads through a [`Reader`], and writes only by emitting [`Write`]s as
//! effects.
//!
//! The store treats keys and values as opaque bytes. `layout.rs` defines the keys. `codec.rs` defines the values, each
//! of which starts with its format version. The store adds a checksum to every value and verifies it on every read.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::key::Order;

/// A column family of the store. A write batch is atomic across all families.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Family {
    /// The node's metadata, such as the upper bound of its clock and its log positions. A node with damage here stops voting until it has
    /// recovered.
    Meta,
    /// The rows that result from the applied log entries, with one row per key, element or field. Damaged rows are fetched
    /// again from peers.
    Data,
    /// One acceptor record for each row that had a strong operation. A node with damage here stops voting until it has
    /// recovered.
    Slot,
    /// The entries of all logs that this node holds. A node with damage here stops voting until it has recovered.
    Log,
    /// The conflict log: values that lost to concurrent writes. Damage here loses only the damaged records.
    Ledger,
}

impl Family {
    /// All families, in the order in which engines create them.
    pub const ALL: [Family; 5] = [
        Family::Meta,
        Family::Data,
        Family::Slot,
        Family::Log,
        Family::Ledger,
    ];

    /// The stable lower-case name: used on disk, in metrics and in messages.
    pub fn name(self) -> &'static str {
        match self {
            Family::Meta => "meta",
            Family::Data => "data",
            Family::Slot => "slot",
            Family::Log => "log",
            Family::Ledger => "ledger",
        }
    }
}

/// One change to the store. If a batch writes a key several times, the last write wins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The column family.
    pub family: Family,
    /// The storage key.
    pub key: Bytes,
    /// The new value, or `None` to delete.
    pub value: Option<Bytes>,
}

/// A stored value with a wrong checksum or an invalid format.
///
/// The read changed nothing. The caller decides how to recover, depending on the family.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("damaged record in column family {}: {what}", family.name())]
pub struct Damaged {
    /// The family that holds the damaged record.
    pub family: Family,
    /// The record's key, or empty if it is unknown. A reader provides the key so that the row can be fetched from a
    /// peer.
    pub key: Bytes,
    /// A description of the damage. It contains neither the key nor the value.
    pub what: String,
}

/// The read-only view of storage that the core is given at each *step*, which is the handling of one event.
///
/// The view must include every [`Write`] of every earlier step, whether or not it is durable. The caller therefore overlays the pending
/// writes of the current group commit.
pub trait Reader {
    /// The value under `key`, or `None` when absent.
    ///
    /// # Errors
    /// [`Damaged`] when a value is there but fails its checksum.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged>;

    /// Visits the pairs with `from <= key < to` (no upper bound when `to` is `None`) in byte
    /// order of the keys, until `visit` breaks.
    ///
    /// # Errors
    /// [`Damaged`] at the first value that fails its checksum; pairs before it were visited.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged>;

    /// Visits the same pairs as [`Reader::scan`], in the given order.
    ///
    /// The default implementation reads the whole range before a descending scan visits its first pair. A store that can iterate
    /// backwards must override it.
    ///
    /// # Errors
    /// As [`Reader::scan`].
    fn scan_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        if !order.is_descending() {
            return self.scan(family, from, to, visit);
        }
        let mut pairs = Vec::new();
        self.scan(family, from, to, &mut |key, value| {
            pairs.push((key.to_vec(), value));
            ControlFlow::Continue(())
        })?;
        let mut pairs = pairs.into_iter().rev();
        let _ = pairs.try_for_each(|(key, value)| visit(&key, value));
        Ok(())
    }

    /// Declares that the step depends on the records with `from <= key < to`, which the core knows without reading them. The step's
    /// replies must wait for pending writes in that range, as if it had read them.
    ///
    /// The default implementation reads the range.
    fn depend_on(&self, family: Family, from: &[u8], to: &[u8]) {
        let mut from = Bytes::copy_from_slice(from);
        while from[..] < *to {
            let scanned = self.scan(family, &from, Some(to), &mut |_, _| {
                ControlFlow::Continue(())
            });
            match scanned {
                Err(damage) if damage.key >= from => {
                    from = Order::Descending.position_of(&damage.key)
                }
                _ => return,
            }
        }
    }
}

/// A scan that the core is about to make: a key range, and limits on how much of the range is read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanRange {
    /// The family that holds the records.
    pub family: Family,
    /// The first key.
    pub from: Bytes,
    /// The first key after the range, or `None` for the end of the family.
    pub to: Option<Bytes>,
    /// The scan takes at most this many records. It may read one more, to learn whether the range continues.
    pub records: usize,
    /// The scan also ends when the values that it has taken have this many bytes. Outside [`Family::Log`], their keys may also count.
    pub bytes: usize,
    /// The direction of the scan.
    pub order: Order,
}

impl ScanRange {
    /// A scan from `from` up to `to` that ends after `records` records or `bytes` bytes of values.
    pub fn new(
        family: Family,
        from: Bytes,
        to: Option<Bytes>,
        records: usize,
        bytes: usize,
    ) -> ScanRange {
        ScanRange {
            family,
            from,
            to,
            records,
            bytes,
            order: Order::Ascending,
        }
    }

    /// The same scan in the given order.
    #[must_use]
    pub fn with_order(self, order: Order) -> ScanRange {
        ScanRange { order, ..self }
    }
}

/// The result of [`Prefetcher::scan`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Prefetched {
    /// The records are not in memory yet. None was visited.
    Missing,
    /// The records were visited, and there is nothing more to load.
    Complete,
    /// The records were visited up to a limit of the scan. An ascending scan continues at this key, and a descending scan
    /// below it.
    Until(Bytes),
}

/// Collects the reads that the core will make to handle an event, so that the caller can load those records first.
///
/// The methods never wait for the disk. They return the records that are already in memory, because those can name further
/// records, as a log entry names its rows. The results only guide prefetching, and do not have to be current.
pub trait Prefetcher {
    /// Requests one record. Returns its value if the record exists and is in memory.
    fn get(&mut self, family: Family, key: &Bytes) -> Option<Bytes>;

    /// Requests the records of a scan. Visits them in order if they are in memory.
    fn scan(&mut self, range: ScanRange, visit: &mut dyn FnMut(&Bytes, &Bytes)) -> Prefetched;
}
