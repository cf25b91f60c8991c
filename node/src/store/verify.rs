//! Reads records and verifies their checksums before the node serves requests.
//!
//! `open/check.rs` decides which records are read at startup, and `scrub.rs` reads all records in the background. Verification finds
//! damaged records but not missing records, such as a truncated journal tail. `store/sequence.rs` detects those losses, by comparing a
//! write counter in the store with a copy in a separate file.

use std::fmt;
use std::ops::ControlFlow;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use hansa_consistency::key::{is_index_entry, prefix_end};
use hansa_consistency::port::{Damaged, Family};

use super::{StoreError, View};

/// The most damaged records that are listed individually.
const NAMED_MAX: usize = 16;

/// One record in this many is also read by its key, because a scan does not read the engine's filter blocks. A filter block
/// covers a few thousand keys.
const LOOKUP_EVERY: u64 = 1024;

/// How much of its store a node verifies at startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Verification {
    /// Verifies the metadata. Verifies all records only in special cases, such as a small store, earlier damage or a disk failure.
    #[default]
    Auto,
    /// Verifies all records.
    Full,
}

impl FromStr for Verification {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Verification, Self::Err> {
        match text {
            "auto" => Ok(Verification::Auto),
            "full" => Ok(Verification::Full),
            _ => Err("not a verification mode"),
        }
    }
}

/// The size of a store's contents by family, in the order of [`Family::ALL`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// The number of records.
    pub records: [u64; Family::ALL.len()],
    /// The bytes of keys and values, without the store's overhead.
    pub bytes: [u64; Family::ALL.len()],
}

/// A damaged record. Its key is needed to repair the record, but contains user data and must not be logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Damage {
    /// The damage and its family.
    pub damaged: Damaged,
    /// The record's key.
    pub key: Bytes,
}

impl fmt::Debug for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (key of {} bytes)", self.damaged, self.key.len())
    }
}

/// The reason why a store was not verified.
#[derive(Debug, thiserror::Error)]
pub enum Unverified {
    /// The store is damaged.
    #[error(transparent)]
    Failed(#[from] Failed),
    /// The operating system rejected a read, or a later version wrote a record. This does not indicate damage.
    #[error(transparent)]
    Refused(StoreError),
    /// A stop was requested.
    #[error("verification was stopped before all records were read")]
    Stopped,
}

/// The damage that verification found.
#[derive(Debug, thiserror::Error)]
#[error(
    "{number} damaged records{}",
    unreadable.as_ref().map_or_else(String::new, |error| format!(", and {error}"))
)]
pub struct Failed {
    /// The first few damaged records, ordered by family and key.
    pub damages: Vec<Damage>,
    /// The total number of damaged records found.
    pub number: u64,
    /// The error that ended the scan of a family early, if any. `number` is then a lower bound.
    pub unreadable: Option<StoreError>,
}

/// Checks whether an intact value may be served. Returns the error that a read of the value would return.
pub type Inspect<'a> = dyn Fn(Family, &Bytes) -> Result<(), StoreError> + 'a;

/// Reads every record in `view`, and passes each value to `inspect`. Ends early when `stop` is set.
///
/// # Errors
/// [`Unverified::Failed`] if a record or an engine file is damaged; [`Unverified::Refused`] at the first record of a newer format,
/// or if the operating system rejects a read; [`Unverified::Stopped`].
pub fn verify(
    view: &dyn View,
    stop: &AtomicBool,
    inspect: &Inspect<'_>,
) -> Result<Counts, Unverified> {
    verify_ranges(view, &Family::ALL.map(|it| (it, Vec::new())), stop, inspect)
}

/// Like [`verify`], but reads only the records with one of these families and key prefixes.
pub(crate) fn verify_ranges(
    view: &dyn View,
    ranges: &[(Family, Vec<u8>)],
    stop: &AtomicBool,
    inspect: &Inspect<'_>,
) -> Result<Counts, Unverified> {
    let mut counts = Counts::default();
    let mut failed = Failed {
        damages: Vec::new(),
        number: 0,
        unreadable: None,
    };
    for (family, prefix) in ranges {
        let (family, end) = (*family, prefix_end(prefix));
        let (mut ended, mut lookups) = (None, Vec::<Vec<u8>>::new());
        let scanned = view.scan_each(family, prefix, end.as_deref(), &mut |key, value| {
            if stop.load(Ordering::Relaxed) {
                ended = Some(Unverified::Stopped);
                return ControlFlow::Break(());
            }
            match value.and_then(|value| inspect(family, &value).map(|()| value)) {
                Ok(value) => {
                    if counts.records[family as usize].is_multiple_of(LOOKUP_EVERY) {
                        lookups.push(key.to_vec());
                    }
                    counts.records[family as usize] += 1;
                    counts.bytes[family as usize] += (key.len() + value.len()) as u64;
                }
                // A damaged index entry does not harm the store. The core derives it again when a query or the scrub finds it.
                Err(StoreError::Damaged(_)) if family == Family::Data && is_index_entry(key) => {}
                Err(StoreError::Damaged(damaged)) => failed.note(key, damaged),
                Err(error) => {
                    ended = Some(Unverified::Refused(error));
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        });
        if let Some(ended) = ended {
            return Err(ended);
        }
        let mut lookups = lookups.iter().take_while(|_| !stop.load(Ordering::Relaxed));
        let read = scanned.and_then(|()| lookups.try_for_each(|it| view.get(family, it).map(drop)));
        if stop.load(Ordering::Relaxed) {
            return Err(Unverified::Stopped);
        }
        match read {
            Ok(()) => {}
            Err(error) if error.condemns() => {
                failed.unreadable.get_or_insert(error);
            }
            Err(error) => return Err(Unverified::Refused(error)),
        }
    }
    if failed.number == 0 && failed.unreadable.is_none() {
        Ok(counts)
    } else {
        Err(failed.into())
    }
}

impl Failed {
    fn note(&mut self, key: &[u8], damaged: Damaged) {
        self.number += 1;
        if self.damages.len() < NAMED_MAX {
            self.damages.push(Damage {
                damaged,
                key: Bytes::copy_from_slice(key),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use hansa_consistency::port::Write;

    use hansa_consistency::key::Order;

    use super::*;
    use crate::store::{Engine, Options, Store, VisitEach, open};

    fn filled() -> std::sync::Arc<dyn Store> {
        let store = open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
        let writes = Family::ALL.map(|family| Write {
            family,
            key: Bytes::from_static(b"key"),
            value: Some(Bytes::from_static(b"value")),
        });
        store.apply(&writes).unwrap();
        store
    }

    #[test]
    fn verification_stops_at_the_next_record_on_request() {
        let stop = AtomicBool::new(false);
        let counting = std::cell::Cell::new(0);
        let stopped = verify(&*filled(), &stop, &|_, _| {
            counting.set(counting.get() + 1);
            stop.store(counting.get() == 2, Ordering::Relaxed);
            Ok(())
        });
        assert!(matches!(stopped, Err(Unverified::Stopped)));
        assert_eq!(counting.get(), 2);
    }

    /// A store whose reads fail with this error number.
    struct Refusing(i32);

    impl View for Refusing {
        fn get(&self, _: Family, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
            Err(StoreError::io("testing")(io::Error::from_raw_os_error(
                self.0,
            )))
        }

        fn scan_each_ordered(
            &self,
            family: Family,
            from: &[u8],
            _: Option<&[u8]>,
            _: Order,
            _: &mut VisitEach<'_>,
        ) -> Result<(), StoreError> {
            self.get(family, from).map(drop)
        }
    }

    #[test]
    fn a_missing_file_or_failing_device_is_damage_but_other_io_errors_are_not() {
        let verified = |number| {
            let stop = AtomicBool::new(false);
            verify(&Refusing(number), &stop, &|_, _| Ok(()))
        };
        for may_be_lifted in [13, 24] {
            let refused = verified(may_be_lifted);
            assert!(matches!(refused, Err(Unverified::Refused(_))));
        }
        for lost in [2, 5] {
            assert!(matches!(verified(lost), Err(Unverified::Failed(_))));
        }
    }

    /// A store whose scans work and whose reads by key fail, as with a damaged filter block.
    struct DamagedFilter(std::sync::Arc<dyn Store>);

    impl View for DamagedFilter {
        fn get(&self, _: Family, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
            Err(StoreError::Broken {
                engine: Engine::Fjall,
                what: "checksum mismatch".to_owned(),
            })
        }

        fn scan_each_ordered(
            &self,
            family: Family,
            from: &[u8],
            to: Option<&[u8]>,
            order: Order,
            visit: &mut VisitEach<'_>,
        ) -> Result<(), StoreError> {
            self.0.scan_each_ordered(family, from, to, order, visit)
        }
    }

    #[test]
    fn damage_that_only_a_read_by_key_reaches_is_found() {
        let stop = AtomicBool::new(false);
        let verified = verify(&DamagedFilter(filled()), &stop, &|_, _| Ok(()));
        assert!(matches!(verified, Err(Unverified::Failed(_))));
    }
}
