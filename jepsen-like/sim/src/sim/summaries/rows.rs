//! Checks that the digests of rows depend on every part of a row.
//!
//! Repair, tombstone collection, strong scans and the test for convergence all take equal digests for equal rows. The states that a run
//! stores usually differ in several fields at once, so each new state is also compared with a copy in which one bit is flipped.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{Row, ShardId, is_index_entry};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Damaged, Family, Reader, Write};
use hansa_consistency::record::Record;
use hansa_consistency::replica::digest as shard_digest;
use hansa_consistency::replica::inspection::SummaryAudit;
use hansa_consistency::sketch::Secret;
use hansa_consistency::value::{Element, State};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use crate::sim::disk::Disk;

/// A digest of a row, with the name of its kind.
type Digest = (&'static str, u128);

/// The row states that a run has stored.
#[derive(Debug, Default)]
pub(super) struct RowDigests {
    /// The hashes of the checked records. Most replicas of a row store the same records.
    checked: BTreeSet<u64>,
    /// The key and the record that first had each digest.
    by_digest: BTreeMap<Digest, (Bytes, Bytes)>,
}

impl RowDigests {
    /// Compares a written row with all earlier rows of the run, and with an altered copy.
    pub(super) fn check(&mut self, write: &Write, rules: Rules, audit: &mut SummaryAudit) {
        let is_row = write.family == Family::Data && !is_index_entry(&write.key);
        let Some(stored) = write.value.as_ref().filter(|_| is_row) else {
            return;
        };
        let hash = xxh3_64_with_seed(stored, xxh3_64(&write.key));
        if !self.checked.insert(hash) {
            return;
        }
        let (Some(row), Ok(record)) = (
            Row::from_bytes(write.key.clone()),
            Record::from_record(stored),
        ) else {
            return audit.require("row digests", false, || {
                format!("{write:?} is not a valid row")
            });
        };
        // No digest covers a retired tombstone.
        if record.retired {
            return;
        }
        let (own, covered) = (digests(&row, &record, rules), covered_part(&record.state));
        for digest in own {
            let first = || (write.key.clone(), stored.clone());
            let (key, earlier) = &*self.by_digest.entry(digest).or_insert_with(first);
            let is_equal = |it: Record| covered_part(&it.state) == covered;
            let holds = *key == write.key
                && (earlier == stored || Record::from_record(earlier).is_ok_and(is_equal));
            audit.require("row digests", holds, || {
                let earlier = Record::from_record(earlier);
                format!(
                    "{row:?} with {record:?} has the same {} as {key:?} with {earlier:?}",
                    digest.0
                )
            });
        }
        if let Some(state) = flip_bit(&record.state, hash).filter(|it| covered_part(it) != covered)
        {
            let altered = Record {
                state,
                ..record.clone()
            };
            for (digest, other) in own.into_iter().zip(digests(&row, &altered, rules)) {
                audit.require("altered rows", digest != other, || {
                    format!("{record:?} has the same {} as {altered:?}", digest.0)
                });
            }
        }
    }
}

/// Checks that the digest of a shard is the sum of the digests of its rows.
pub(super) fn check_shard_digest(disk: &Disk, shard: ShardId, audit: &mut SummaryAudit) {
    let mut sum = 0u128;
    for (key, record) in disk
        .raw_data()
        .filter(|it| it.0.starts_with(&shard.prefix()))
    {
        sum = sum.wrapping_add(shard_digest(&OneRow { key, record }, shard).unwrap_or(0));
    }
    audit.require(
        "shard digests",
        shard_digest(disk, shard) == Ok(sum),
        || format!("the digest of {shard:?} is not the sum over its rows"),
    );
}

/// The digests by which the core compares a row. A digest that the core cannot compute is 0, which soon collides.
fn digests(row: &Row, record: &Record, rules: Rules) -> [Digest; 3] {
    let key = row.as_bytes();
    let item = record
        .compared_under(rules)
        .map(|it| Secret::new([1; 16]).row(key).item(&it));
    let item = item.map_or(0, |it| {
        (u128::from(it.row()) << 64) | u128::from(it.state())
    });
    let store = OneRow {
        key,
        record: &record.to_record(),
    };
    [
        // The core compares this digest only between states of one row.
        ("state digest", record.state.digest() ^ xxh3_128(key)),
        ("sketch item", item),
        (
            "shard digest",
            shard_digest(&store, row.shard()).unwrap_or(0),
        ),
    ]
}

/// The part of a state that its digests must cover. They may omit an element's removed adds and a counter's expired updates, which a replica
/// loses when it collects the row.
fn covered_part(state: &State) -> Bytes {
    let expires_at = state.expires_at();
    match state {
        State::Element(element) => {
            let adds: Vec<_> = element.adds().collect();
            format!("{:?}", (adds, strong_add_time(element), expires_at)).into()
        }
        // A deleted counter expires if any of its updates had a time to live.
        State::Counter(counter)
            if State::Counter(counter.reset_observed()).expires_at() != Hlc::ZERO =>
        {
            format!("{:?}", (counter.total(), counter.is_deleted(), expires_at)).into()
        }
        _ => state.to_record(),
    }
}

/// The time at which an element's live strong add was proposed, or 0 if it has none.
fn strong_add_time(element: &Element) -> u64 {
    let (mut low, mut high) = (0, u64::MAX);
    while low < high {
        let middle = low + (high - low) / 2;
        match element.strong_add_before(Hlc(middle)) {
            true => high = middle,
            false => low = middle + 1,
        }
    }
    low
}

/// The state with one bit of its encoding flipped, unless the result is invalid. `choice` selects the bit.
fn flip_bit(state: &State, choice: u64) -> Option<State> {
    let mut bytes = state.to_record().to_vec();
    let index = (choice / 8 % bytes.len() as u64) as usize;
    bytes[index] ^= 1u8 << (choice % 8);
    State::from_record(&Bytes::from(bytes)).ok()
}

/// A store that has only one row.
struct OneRow<'a> {
    key: &'a Bytes,
    record: &'a Bytes,
}

impl Reader for OneRow<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        Ok((family == Family::Data && key == &self.key[..]).then(|| self.record.clone()))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        let key = &self.key[..];
        if family == Family::Data && from <= key && to.is_none_or(|end| key < end) {
            let _ = visit(key, self.record.clone());
        }
        Ok(())
    }
}
