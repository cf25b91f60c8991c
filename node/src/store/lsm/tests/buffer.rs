//! Tests of one write buffer.

use lsm_tree::{SeqNo, Slice};

use super::*;
use crate::store::lsm::buffer::{Buffer, Key, Keys};

/// The last write to each key, with its sequence number.
type Model = BTreeMap<Vec<u8>, (SeqNo, Option<Vec<u8>>)>;

/// Keys that end in zeros, are prefixes of each other, or differ only around the end of the bytes that a [`Key`] holds inline.
fn random_key(rng: &mut StdRng) -> Vec<u8> {
    let mut key = vec![0; [1, 14, 22, 40][rng.random_range(0..4)]];
    for _ in 0..rng.random_range(0..4_u8) {
        key.push([0, 1, 0xff][rng.random_range(0..3)]);
    }
    key
}

fn assert_shows(buffer: &Buffer, seqno: SeqNo, model: &Model, rng: &mut StdRng) {
    let key = random_key(rng);
    let found = buffer.get(&Key::new(Slice::new(&key)), seqno);
    let found = found.map(|value| value.map(|it| it.to_vec()));
    assert_eq!(found, model.get(&key).map(|it| it.1.clone()));

    let from = if rng.random_bool(0.3) {
        Vec::new()
    } else {
        key
    };
    let to = rng.random_bool(0.7).then(|| random_key(rng));
    let keys = Keys::new(&from, to.as_deref());
    for order in [Order::Ascending, Order::Descending] {
        let found = buffer.scan(&keys, order, seqno).map(|it| {
            let value = (!it.is_tombstone()).then(|| it.value.to_vec());
            (it.key.user_key.to_vec(), (it.key.seqno, value))
        });
        let mut expected = model.clone();
        expected.retain(|key, _| *key >= from && to.as_ref().is_none_or(|to| key < to));
        let expected: Vec<_> = order.arrange(expected.into_iter()).collect();
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_buffer_shows_each_snapshot_the_writes_before_it() {
    for seed in 0..8 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let (buffer, mut model) = (Buffer::default(), Model::new());
        let mut snapshots: Vec<(SeqNo, Model)> = Vec::new();
        for seqno in 1..150 {
            let oldest = snapshots.first().map_or(seqno, |it| it.0);
            let before = model.clone();
            for _ in 0..rng.random_range(1..8_u8) {
                let (key, len) = (random_key(rng), rng.random_range(0..40));
                let value = rng.random_bool(0.7).then(|| vec![seqno as u8; len]);
                let stored = value.as_deref().map(Slice::new);
                buffer.insert(Slice::new(&key), stored, seqno, oldest);
                model.insert(key, (seqno, value));
            }
            // A reader can still take the previous snapshot until the batch is published.
            assert_shows(&buffer, seqno, &before, rng);
            assert_shows(&buffer, seqno + 1, &model, rng);
            if rng.random_bool(0.2) {
                snapshots.push((seqno + 1, model.clone()));
            }
            if !snapshots.is_empty() {
                let index = rng.random_range(0..snapshots.len());
                assert_shows(&buffer, snapshots[index].0, &snapshots[index].1, rng);
                if rng.random_bool(0.25) {
                    snapshots.remove(index);
                }
            }
        }
    }
}

#[test]
fn a_scan_of_a_buffer_ignores_the_writes_between_its_steps() {
    for order in [Order::Ascending, Order::Descending] {
        let buffer = Buffer::default();
        let key = |number: u16| Slice::new(&number.to_be_bytes());
        for number in 0..300 {
            buffer.insert(key(2 * number), Some("old".into()), 1, 1);
        }
        let mut scan = buffer.scan(&Keys::new(&[], None), order, 2);
        for number in order.arrange(0..300_u16) {
            let write = scan.next().unwrap();
            assert_eq!(write.key.user_key, key(2 * number));
            assert_eq!(write.value, "old");
            buffer.insert(key(number * 7 % 600), None, 2, 2);
        }
        assert!(scan.next().is_none());
    }
}

#[test]
fn a_buffer_frees_a_replaced_value_when_no_snapshot_needs_it() {
    const VALUE_BYTES: u64 = 10_000;
    let buffer = Buffer::default();
    let put = |seqno, oldest| {
        let value = Slice::new(&[7; VALUE_BYTES as usize]);
        buffer.insert("key".into(), Some(value), seqno, oldest);
    };
    (1..=100).for_each(|seqno| put(seqno, 1));
    assert!(buffer.bytes() > 100 * VALUE_BYTES);
    (101..=300).for_each(|seqno| put(seqno, seqno));
    assert!(buffer.bytes() < 4 * VALUE_BYTES, "{}", buffer.bytes());
}
