//! Tests of a scrub pass, its saved progress and its pace. `open/tests.rs` and the integration tests cover startup.

use std::cell::Cell;

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Damaged, Write};

use super::*;
use crate::store::{Engine, Options, VisitEach, open};

fn row(number: u32) -> Row {
    Row::new(KeyspaceId(0), 8, &number.to_be_bytes(), b"", None).unwrap()
}

/// A store with 300 records of 4 KiB in each family, and its size in bytes.
fn filled() -> (Arc<dyn Store>, u64) {
    let store = open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
    let (value, mut bytes) = (Bytes::from(vec![7; 4096]), 0);
    for family in Family::ALL {
        for number in 0..300 {
            let key = row(number).as_bytes().clone();
            bytes += (key.len() + value.len()) as u64;
            let value = Some(value.clone());
            store.apply(&[Write { family, key, value }]).unwrap();
        }
    }
    (store, bytes)
}

fn finish(progress: &mut Progress, view: &dyn View) -> Vec<Finding> {
    let mut findings = Vec::new();
    while !progress.is_complete() {
        let before = progress.bytes;
        progress.read_batch(view, &mut findings).unwrap();
        assert!(progress.bytes - before < BATCH_BYTES + 5000);
    }
    findings
}

#[derive(Clone, Copy)]
enum Fault {
    Checksum,
    /// The scan fails with this error number.
    System(i32),
    /// The record has a key that belongs earlier in the order.
    Misplaced,
}

/// A store with a fault at the record of `row(7)` in one family.
struct Faulty(Arc<dyn Store>, Family, Fault);

impl View for Faulty {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(family, key)
    }

    fn scan_each_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError> {
        let (faulty, failed) = (row(7), Cell::new(None));
        self.0
            .scan_each_ordered(family, from, to, order, &mut |key, value| match self.2 {
                _ if family != self.1 || key != &faulty.as_bytes()[..] => visit(key, value),
                Fault::Checksum => {
                    let (name, what) =
                        (Bytes::copy_from_slice(key), "checksum mismatch".to_owned());
                    visit(
                        key,
                        Err(Damaged {
                            family,
                            key: name,
                            what,
                        }
                        .into()),
                    )
                }
                Fault::System(number) => {
                    failed.set(Some(number));
                    ControlFlow::Break(())
                }
                Fault::Misplaced => visit(&[0], value),
            })?;
        match failed.get() {
            Some(number) => Err(StoreError::io("reading")(io::Error::from_raw_os_error(
                number,
            ))),
            None => Ok(()),
        }
    }
}

#[test]
fn a_pass_reads_every_record_once_in_bounded_batches() {
    let (store, bytes) = filled();
    let mut progress = Progress::default();
    assert_eq!(finish(&mut progress, &*store), []);
    assert_eq!(progress.bytes, bytes);
    progress.complete();
    assert_eq!((progress.family, progress.total_bytes(1)), (0, bytes));
}

#[test]
fn a_pass_resumes_at_its_shard_after_a_restart_and_its_progress_file_has_no_user_key() {
    let (dir, (store, bytes)) = (tempfile::tempdir().unwrap(), filled());
    let mut progress = Progress::default();
    while progress.family < 2 || progress.from.is_empty() {
        progress.read_batch(&*store, &mut Vec::new()).unwrap();
    }
    progress.save(dir.path());
    let mut resumed = Progress::load(dir.path());
    assert_eq!(
        (resumed.family, &resumed.from[..]),
        (2, &progress.from[..4])
    );
    finish(&mut resumed, &*store);
    assert!((bytes..bytes + bytes / 5).contains(&resumed.bytes));
    fs::write(dir.path().join(FILE), "damaged").unwrap();
    assert_eq!(Progress::load(dir.path()), Progress::default());
}

#[test]
fn a_damaged_index_entry_needs_no_rebuild() {
    let (family, key) = (Family::Data, Bytes::from_static(b"\0\0\xff\xffentry"));
    let error = StoreError::Damaged(Damaged {
        family,
        key: key.clone(),
        what: "checksum mismatch".to_owned(),
    });
    assert_eq!(Finding::of(family, &key, &error), Finding::Entry(key));
}

#[test]
fn a_damaged_row_is_identified_and_any_other_damage_needs_a_rebuild() {
    let (store, bytes) = filled();
    let scrub = |family, fault| {
        let mut progress = Progress::default();
        let findings = finish(&mut progress, &Faulty(Arc::clone(&store), family, fault));
        (findings, progress.bytes)
    };
    assert_eq!(
        scrub(Family::Data, Fault::Checksum),
        (vec![Finding::Row(row(7))], bytes - 4096)
    );
    let device_error = Fault::System(5);
    for (family, fault) in [
        (Family::Slot, Fault::Checksum),
        (Family::Log, Fault::Checksum),
        (Family::Data, device_error),
        (Family::Data, Fault::Misplaced),
    ] {
        let (findings, read) = scrub(family, fault);
        assert!(matches!(findings[..], [Finding::Other(_)]), "{findings:?}");
        assert!(read >= bytes / 5 * 4, "the other families are read");
    }
}

#[test]
fn a_shortage_of_file_descriptors_is_retried_and_is_not_damage() {
    let (store, bytes) = filled();
    let faulty = Faulty(Arc::clone(&store), Family::Data, Fault::System(24));
    let (mut progress, mut findings) = (Progress::default(), Vec::new());
    while progress.read_batch(&faulty, &mut findings).is_ok() {
        assert!(!progress.is_complete());
    }
    findings.extend(finish(&mut progress, &*store));
    assert_eq!((findings, progress.bytes), (Vec::new(), bytes));
}

#[test]
fn a_pass_takes_its_period_unless_the_store_is_small_or_the_disk_is_slow() {
    let pass_hours = |total_bytes: u64, batch_ms: u64| {
        let took = Duration::from_millis(batch_ms);
        let pause = pause_after(
            BATCH_BYTES,
            took,
            total_bytes,
            Duration::from_secs(24 * 3600),
        );
        assert!(pause >= took * 9);
        let seconds = (took + pause).as_secs_f64() * (total_bytes / BATCH_BYTES) as f64;
        (seconds / 3600.0).round() as u64
    };
    assert_eq!(pass_hours(100 << 30, 1), 24);
    assert_eq!(pass_hours(1000 << 30, 1), 24);
    assert_eq!(pass_hours(3600 << 20, 1), 1);
    assert_eq!(pass_hours(3600 << 20, 100), 4);
}
