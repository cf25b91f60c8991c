//! The state of a `multi` row, a multi-value register: every value that no later write has replaced.
//!
//! A write replaces only the values that its client had read. Concurrent writes therefore remain as *siblings*, until a
//! client reads them and writes a value that resolves them.
//!
//! Each value has an ID: its writer, and a number that increases with that writer's writes to the row. For an eventual write, the number is
//! the position of its log entry. All strong writes share one writer ID, and the number of a strong write is the count of the row's strong
//! writes including itself. No two strong writes that a quorum has chosen have the same number.
//!
//! A replica that has a value has also applied all earlier writes to the row by the same writer. The highest number per writer therefore
//! describes exactly what a reader has seen ([`Seen`]), and the row does not need a list of replaced values. A read returns these numbers
//! as its *context*, which the client passes to its next write.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use crdts::{CvRDT, VClock};

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::limits::{SIBLINGS_BYTES_MAX, SIBLINGS_MAX};

use super::{Actor, State, get_clock, put_clock, raise};

/// The ID of a value: its writer, and the number of the write.
pub(super) type SiblingId = (Actor, u64);

/// The siblings that a reader has seen, as the highest number of each writer. Clients receive it as an opaque part of a
/// read's etag.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seen(VClock<Actor>);

/// The values of a `multi` row.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Siblings {
    values: BTreeMap<SiblingId, Bytes>,
    /// The highest replaced number of each writer.
    replaced: VClock<Actor>,
}

/// The reason why a write to a `multi` row was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unwritable {
    /// The row would exceed the limit on the number or size of its siblings.
    #[error(
        "the key has too many concurrent values (the limit is {SIBLINGS_MAX} values and {SIBLINGS_BYTES_MAX} bytes in \
         total); read the key, then write the merged value with the context from that read"
    )]
    TooMany,
    /// The context includes writes that have not happened yet, so the new value would immediately count as replaced.
    #[error("the key was written with a context that did not come from a read of this key")]
    FalseContext,
}

/// The size of the version at the start of an etag, in bytes. In the etag of a read, the context follows it.
const VERSION_BYTES: usize = 16;

/// An upper bound for the number of strong writes, which no row reaches. It keeps a forged etag from using up the remaining numbers.
const STRONG_NUMBER_MAX: u64 = 1 << 62;

impl Seen {
    /// Extracts the context from the etag of a read. An empty etag, from a row that was never written, has an empty
    /// context. Returns `None` for the etags of writes and failed conditions, which do not show the siblings to the
    /// client.
    pub fn of_etag(etag: &Bytes) -> Option<Seen> {
        if etag.is_empty() {
            return Some(Seen::default());
        }
        let record = (etag.len() > VERSION_BYTES).then(|| etag.slice(VERSION_BYTES..))?;
        let seen = Seen::from_record(&record).ok()?;
        (seen.0.get(&Actor::Strong) <= STRONG_NUMBER_MAX).then_some(seen)
    }
}

impl Siblings {
    /// The change that replaces the siblings in `seen` with a value, or deletes them if the value is `None`.
    pub fn written(name: SiblingId, value: Option<Bytes>, seen: &Seen) -> Siblings {
        let mut change = Siblings {
            values: BTreeMap::new(),
            replaced: seen.0.clone(),
        };
        if let Some(value) = value.filter(|_| seen.0.get(&name.0) < name.1) {
            change.values.insert(name, value);
        }
        change
    }

    /// The change that a write makes to a row, after checking the context and the limits.
    ///
    /// # Errors
    /// [`Unwritable`]. The limits never reject a write that shrinks the row, so a client can always resolve the
    /// siblings.
    pub fn change(
        before: Option<&State>,
        name: SiblingId,
        value: Option<Bytes>,
        seen: &Seen,
    ) -> Result<State, Unwritable> {
        let writes = value.is_some();
        let change = Siblings::written(name, value, seen);
        let mut after = match before {
            Some(State::Siblings(before)) => before.clone(),
            _ => Siblings::default(),
        };
        let (count, bytes) = (after.values.len(), after.bytes());
        after.merge(&change);
        if writes && !after.values.contains_key(&name) {
            return Err(Unwritable::FalseContext);
        }
        let (more, larger) = (after.values.len() > count, after.bytes() > bytes);
        let too_many = more && after.values.len() > SIBLINGS_MAX;
        if too_many || larger && after.bytes() > SIBLINGS_BYTES_MAX {
            return Err(Unwritable::TooMany);
        }
        Ok(State::Siblings(change))
    }

    /// The context of a read of the current state.
    pub fn seen(&self) -> Seen {
        let mut seen = self.replaced.clone();
        for (actor, number) in self.values.keys() {
            if seen.get(actor) < *number {
                raise(&mut seen, *actor, *number);
            }
        }
        Seen(seen)
    }

    /// The values without duplicates. A client that retries after an error may have written the same value twice.
    pub fn values(&self) -> Vec<Bytes> {
        let mut shown = BTreeSet::new();
        let values = self.values.values();
        values.filter(|it| shown.insert(*it)).cloned().collect()
    }

    /// Whether the row has no values.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The value, if there is exactly one distinct value.
    pub(super) fn only(&self) -> Option<&Bytes> {
        let mut values = self.values.values();
        let first = values.next()?;
        values.all(|other| other == first).then_some(first)
    }

    /// The total size of the values, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.values.values().map(Bytes::len).sum()
    }

    /// The highest number of a current or replaced strong write, capped at `u32::MAX`.
    pub(super) fn strong_version(&self) -> u32 {
        u32::try_from(self.strong_number()).unwrap_or(u32::MAX)
    }

    /// Like [`Self::strong_version`], but not capped.
    pub(crate) fn strong_number(&self) -> u64 {
        self.seen().0.get(&Actor::Strong)
    }

    /// The row's version. It is a hash of the siblings' IDs only, because an ID determines its value.
    pub(super) fn version(&self) -> Bytes {
        let mut out = Encoder::record();
        put_clock(&mut out, &self.replaced);
        out.list(self.values.keys().copied());
        let version = xxhash_rust::xxh3::xxh3_128(&out.finish());
        Bytes::copy_from_slice(&version.to_be_bytes())
    }

    /// The etag that a read returns: the version followed by the context.
    pub(super) fn etag_of_read(&self) -> Bytes {
        [self.version(), self.seen().to_record()].concat().into()
    }

    /// Whether an etag, with or without a context, identifies this version.
    pub(super) fn has_etag(&self, etag: &Bytes) -> bool {
        etag.get(..VERSION_BYTES) == Some(&self.version()[..])
    }

    /// Changes the ID of a value. This is needed when the value's log entry is appended again at a new position before any replica has
    /// applied it, because the ID contains the position.
    pub(crate) fn rename(&mut self, from: SiblingId, to: SiblingId) {
        if let Some(value) = self.values.remove(&from) {
            self.values.insert(to, value);
        }
    }

    /// The same siblings, with each writer ID replaced by the result of `renamed`.
    pub(super) fn with_actors(self, renamed: impl Fn(Actor) -> Actor) -> Siblings {
        let mut replaced = VClock::default();
        for (actor, number) in self.replaced.dots {
            raise(&mut replaced, renamed(actor), number);
        }
        let values = self.values.into_iter();
        Siblings {
            values: values
                .map(|((actor, number), value)| ((renamed(actor), number), value))
                .collect(),
            replaced,
        }
    }

    pub(super) fn merge(&mut self, other: &Siblings) -> bool {
        let theirs = &other.replaced;
        let grows = theirs
            .dots
            .iter()
            .any(|(actor, number)| self.replaced.get(actor) < *number);
        if grows {
            self.replaced.merge(theirs.clone());
            let replaced = &self.replaced;
            self.values
                .retain(|(actor, number), _| replaced.get(actor) < *number);
        }
        let mut added = false;
        for (name, value) in &other.values {
            // If two different values have the same ID, keep the greater value so that replicas converge. Only a node that runs on an old
            // disk image can reuse an ID.
            let is_new = self.values.get(name).is_none_or(|mine| mine < value);
            if self.replaced.get(&name.0) < name.1 && is_new {
                self.values.insert(*name, value.clone());
                added = true;
            }
        }
        grows || added
    }
}

impl Encode for Seen {
    fn encode(&self, out: &mut Encoder) {
        put_clock(out, &self.0);
    }
    fn decode(input: &mut Decoder) -> Decoded<Seen> {
        Ok(Seen(get_clock(input)?))
    }
}

impl Encode for Siblings {
    fn encode(&self, out: &mut Encoder) {
        put_clock(out, &self.replaced);
        let values = self.values.iter();
        out.list(values.map(|(name, value)| (*name, value.clone())));
    }
    fn decode(input: &mut Decoder) -> Decoded<Siblings> {
        Ok(Siblings {
            replaced: get_clock(input)?,
            values: input
                .list::<(SiblingId, Bytes)>("siblings")?
                .into_iter()
                .collect(),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Seen, Siblings);
