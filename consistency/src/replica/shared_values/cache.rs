//! The values that a node has recently exchanged with other regions, and the digests of the rows that it has recently reported.
//!
//! The cache has two *generations*. New items go into the younger one, and the older one is dropped when the younger one is full or old.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::clock::Hlc;
use crate::key::{NodeId, Row};
use crate::limits::VALUE_GENERATION;

/// The memory that an item takes besides its row and its value, in bytes.
const ITEM_OVERHEAD: usize = 256;

/// Identifies a value among those of one row. The hash is not cryptographic, so it must never be compared across rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Digest(u128);

impl Digest {
    pub(super) fn of(value: &[u8]) -> Digest {
        Digest(xxh3_128(value))
    }

    pub(super) fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Digest> {
        Some(Digest(u128::from_be_bytes(bytes.try_into().ok()?)))
    }
}

/// The messages in which a value has passed between this node and one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    /// When this node sent the value, or `None` if the peer already had it.
    pub(super) first_sent: Option<Duration>,
    pub(super) newest: Duration,
}

#[derive(Debug)]
struct Kept {
    value: Bytes,
    peers: Vec<(NodeId, Exchange)>,
}

#[derive(Debug, Default)]
struct Generation {
    values: BTreeMap<(Digest, Row), Kept>,
    /// The digest of each row's value, and the time of the last entry that changed the row.
    stored: BTreeMap<Row, (Digest, Hlc)>,
    bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct ValueCache {
    young: Generation,
    old: Generation,
    /// When the generations last changed because of their age.
    aged_at: Duration,
}

impl ValueCache {
    fn kept(&self, row: &Row, digest: Digest) -> Option<&Kept> {
        let key = (digest, row.clone());
        (self.young.values.get(&key)).or_else(|| self.old.values.get(&key))
    }

    pub(super) fn value(&self, row: &Row, digest: Digest) -> Option<&Bytes> {
        self.kept(row, digest).map(|it| &it.value)
    }

    pub(super) fn exchange(&self, row: &Row, digest: Digest, peer: NodeId) -> Option<Exchange> {
        let peers = &self.kept(row, digest)?.peers;
        peers.iter().find(|it| it.0 == peer).map(|it| it.1)
    }

    /// The time since which the row has had this value.
    pub(super) fn stored_at(&self, row: &Row, digest: Digest) -> Option<Hlc> {
        let stored = (self.young.stored.get(row)).or_else(|| self.old.stored.get(row))?;
        (stored.0 == digest).then_some(stored.1)
    }

    /// Keeps a value that was exchanged with a peer. `most` is the size of the cache, in bytes.
    pub(super) fn keep(
        &mut self,
        row: &Row,
        digest: Digest,
        value: &Bytes,
        exchange: (NodeId, Exchange),
        most: usize,
    ) {
        let key = (digest, row.clone());
        if let Some(kept) = self.young.values.get_mut(&key) {
            return kept.note(exchange);
        }
        let mut kept = self.old.values.remove(&key).unwrap_or_else(|| Kept {
            // The value may be a part of a much larger buffer.
            value: Bytes::copy_from_slice(value),
            peers: Vec::new(),
        });
        kept.note(exchange);
        self.reserve(row, value.len(), most);
        self.young.values.insert(key, kept);
    }

    pub(super) fn note_stored(&mut self, row: &Row, stored: (Digest, Hlc), most: usize) {
        if !self.young.stored.contains_key(row) {
            self.reserve(row, 0, most);
        }
        self.young.stored.insert(row.clone(), stored);
    }

    fn reserve(&mut self, row: &Row, value_bytes: usize, most: usize) {
        let bytes = ITEM_OVERHEAD + row.as_bytes().len() + value_bytes;
        if self.young.bytes + bytes > most / 2 {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.bytes += bytes;
    }

    /// Drops the values that have not been used for a while.
    pub(crate) fn age(&mut self, now: Duration) {
        if now >= self.aged_at + VALUE_GENERATION {
            (self.old, self.aged_at) = (std::mem::take(&mut self.young), now);
        }
    }
}

impl Kept {
    fn note(&mut self, exchange: (NodeId, Exchange)) {
        self.peers.retain(|it| it.0 != exchange.0);
        self.peers.push(exchange);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    const MOST: usize = 100_000;

    fn row(number: u8) -> Row {
        Row::new(KeyspaceId(0), 1, &[number], b"", None).unwrap()
    }

    fn keep(cache: &mut ValueCache, number: u8) -> Digest {
        let (value, newest) = (Bytes::from(vec![number; 10_000]), Duration::ZERO);
        let exchange = Exchange {
            first_sent: None,
            newest,
        };
        let digest = Digest::of(&value);
        cache.keep(&row(number), digest, &value, (NodeId(1), exchange), MOST);
        digest
    }

    #[test]
    fn value_cache_stays_within_its_size_and_keeps_the_values_in_use() {
        let (mut cache, mut digests) = (ValueCache::default(), Vec::new());
        for number in 0..100 {
            digests.push(keep(&mut cache, number));
            assert!(cache.value(&row(0), digests[0]).is_some());
            keep(&mut cache, 0);
        }
        let is_kept = |it: &u8| cache.value(&row(*it), digests[usize::from(*it)]).is_some();
        assert!((98..100).all(|it| is_kept(&it)));
        assert!((0..100).filter(is_kept).count() * 10_000 <= MOST);
    }

    #[test]
    fn value_cache_finds_a_value_only_for_its_row_and_drops_it_when_idle() {
        let mut cache = ValueCache::default();
        let digest = keep(&mut cache, 1);
        assert_eq!(cache.value(&row(2), digest), None);
        cache.age(VALUE_GENERATION);
        assert!(cache.value(&row(1), digest).is_some());
        cache.age(2 * VALUE_GENERATION);
        assert_eq!(cache.value(&row(1), digest), None);
    }
}
