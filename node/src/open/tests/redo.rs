//! Tests of a startup whose sequence file holds copies of batches.

use super::*;
use crate::mutant::holds_unless;

/// Applies a batch that sets the store sequence, and returns the batch's copy.
fn apply_vote(node: &Node, sequence: u64) -> Bytes {
    let write = Write {
        family: Family::Meta,
        key: Bytes::from_static(layout::SEQUENCE),
        value: Some(sequence.to_record()),
    };
    node.store.apply(&[write]).unwrap();
    let bytes_max = node.sequence.record_bytes_max().unwrap();
    node.store.redo_record(bytes_max).unwrap()
}

/// Commits such a batch as the driver commits a vote, and returns the batch's copy.
fn vote(node: &mut Node, sequence: u64) -> Bytes {
    let record = apply_vote(node, sequence);
    node.sequence
        .write_copy(sequence - 1, sequence, &record)
        .unwrap();
    node.store.sync().unwrap();
    record
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Makes the store end at sequence 1, although `later` has committed more batches.
fn lose_batches<T>(fixture: &Fixture, later: impl FnOnce(&mut Node) -> T) -> T {
    let (store, image) = (fixture.path("store"), fixture.path("image"));
    let mut node = fixture.open().unwrap();
    node.store.sync().unwrap();
    vote(&mut node, 1);
    copy_tree(&store, &image);
    let result = later(&mut node);
    drop(node);
    fs::remove_dir_all(&store).unwrap();
    fs::rename(image, store).unwrap();
    result
}

#[test]
fn a_batch_that_a_power_cut_lost_is_redone_and_its_copy_is_wiped() {
    holds_unless(DiskMutant::CopyNotRedone, || {
        let fixture = Fixture::new();
        let record = lose_batches(&fixture, |node| vote(node, 2));
        // The second startup has no copy, so the first must have stored the batch.
        (0..2).all(|_| {
            let opened = fixture.open();
            let file = fs::read(fixture.path("sequence")).unwrap();
            opened.is_ok_and(|node| !node.opened.lost && node.replica.store_sequence() == 2)
                && !file.windows(record.len()).any(|it| it == &record[..])
        })
    });
}

#[test]
fn all_batches_whose_syncs_overlapped_are_redone() {
    let fixture = Fixture::new();
    lose_batches(&fixture, |node| {
        let record = apply_vote(node, 2);
        node.sequence.write_copy(1, 2, &record).unwrap();
        for sequence in [3, 4] {
            let record = apply_vote(node, sequence);
            let sync = node.sequence.extend_chain(sequence, &record).unwrap();
            sync.unwrap().run().unwrap();
        }
    });
    let node = fixture.open().unwrap();
    assert!(!node.opened.lost);
    assert_eq!(node.replica.store_sequence(), 4);
}

#[test]
fn a_store_that_lost_a_batch_that_is_known_to_be_synced_is_rejected_despite_its_copy() {
    for has_later_vote in [false, true] {
        let fixture = Fixture::new();
        lose_batches(&fixture, |node| {
            vote(node, 2);
            if has_later_vote {
                vote(node, 3);
            } else {
                node.sequence.catch_up(2).unwrap();
            }
        });
        let text = refusal(fixture.open());
        assert!(text.contains("the store ends at sequence 1"), "{text}");
    }
}
