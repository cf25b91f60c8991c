//! The value of a strong register, and the effect of a batch of operations on it.
//!
//! Besides the row's merged state, a [`StrongValue`] contains everything that must be chosen atomically with that
//! state:
//!
//! * The *strong version*, which increases with every strong write.
//! * The *session contexts* of its writers: the timestamps of the writes that their sessions had seen. A reader adds them to its own
//!   session.
//! * The locks of transactions (`locks.rs`).
//! * The latest request ID and outcome of each recent session, so that a client's retry is not applied twice.
//! * The recent batches of each proposer, so that a batch that is proposed again under a new ballot takes effect once.
//!
//! The last two lists are bounded. A request that may have been evicted gets `Outcome::Unknown`, as does a write in a
//! batch that is older than its proposer's recorded batches. The value remembers the 64 proposers that wrote last. If a
//! batch is older than the last write of all 64, its record may have been evicted, so its writes without a request ID
//! get `Outcome::Unknown` too.
//!
//! A *batch* is a list of operations on the row that one node proposes together. To *absorb* eventual writes is to merge them into the
//! value. *Siblings* are the concurrent values of a multi-value register, and a *bundle* is a group of registers that is stored as one
//! value.

mod apply;
mod expiring;
mod last_version;
mod locks;
#[cfg(feature = "mutants")]
mod mutants;
pub(crate) mod request_ids;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::locks::Locks;
use self::request_ids::{Remembered, RequestIds};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::limits::COLLECTED_VERSION_MAX;
use crate::mutants::{Mutant, Rules};
use crate::register::operation;
use crate::register::watermark::Watermark;
use crate::session::Context;
use crate::topology::ValueType;
use crate::value::State;
use crate::version::{Ballot, Origin};

pub use operation::Expect;

/// The number of a *single-use* request ID, whose session is never used again. A row evicts such IDs after ten minutes.
pub const SINGLE_USE_SEQ: u32 = u32::MAX;

/// Added to the encoded strong version if locks follow the other fields.
const HAS_LOCKS: u64 = 1 << 32;

/// The value chosen under some ballot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StrongValue {
    /// The number of strong writes so far. It stops at `u32::MAX`; `strong_value/last_version.rs` orders the writes after that.
    pub strong_version: u32,
    /// The row's merged state, including the eventual writes absorbed so far. `None` if the row was never written.
    pub state: Option<State>,
    /// The merged session contexts of the value's writers and of all absorbed writes.
    pub deps: Context,
    groups: BTreeMap<Origin, Groups>,
    dedup: RequestIds,
    dedup_watermark: Hlc,
    locks: Locks,
}

/// A proposer's batches that took effect and may still be proposed again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Groups {
    /// Batches with lower numbers are finished or abandoned.
    watermark: u64,
    /// When the last batch took effect. Batch numbers are clock values too, and this time is never below the number of an applied batch. It
    /// never decreases.
    hlc: Hlc,
    groups: Vec<AppliedBatch>,
}

/// The number of a batch and the outcomes of its operations.
#[derive(Clone, PartialEq, Eq, Debug)]
struct AppliedBatch {
    number: u64,
    outcomes: Vec<operation::Outcome>,
}

/// The context in which batches are applied.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    /// The ballot under which the result will be proposed.
    pub ballot: Ballot,
    /// The timestamp of the node that applies the batches. It is not below the clock of any acceptor in the quorum, so
    /// a value that expired for one strong operation is absent for all later ones.
    pub hlc: Hlc,
    /// The row's value type.
    pub value_type: ValueType,
    /// Upper bounds for the ballots, versions and request times of the shard's garbage-collected rows.
    pub floor: Watermark,
    /// The number of sessions whose latest request ID the value records. In production, it is
    /// [`DEDUP_SESSIONS_MAX`](crate::limits::DEDUP_SESSIONS_MAX).
    pub dedup_sessions: usize,
    /// Whether the row belongs to a regional keyspace.
    pub is_regional: bool,
    /// The protocol rules in force. Tests can break one rule on purpose with a `Mutant`.
    pub rules: Rules,
}

impl StrongValue {
    /// Starts the row's first value above the shard's watermark. The row may have existed before and been garbage-collected, and the
    /// watermark is all that remains of its earlier values.
    pub(crate) fn begin_above(&mut self, watermark: &Watermark) {
        self.strong_version = self.strong_version.max(watermark.strong_version);
        self.dedup_watermark = self.dedup_watermark.max(watermark.issued);
    }

    /// The watermark that must replace this value if garbage collection drops its slot, the acceptor's record of the row. `promised` is the
    /// slot's promised ballot.
    pub fn watermark(&self, promised: Ballot) -> Watermark {
        let state = self.state.as_ref().map_or(0, State::strong_version);
        let behind = |remembered: &Remembered| Hlc(remembered.id.issued.0 + 1);
        let issued = self.dedup.iter().map(behind).max();
        Watermark {
            ballot: promised,
            // The watermark must cover the versions that appear in the state, but it need not cover `strong_version`, so cap that number. A
            // counter's state contains no versions. Without the cap, a busy counter could make all new rows in its shard start near the
            // highest version.
            strong_version: self.strong_version.min(COLLECTED_VERSION_MAX).max(state),
            issued: self.dedup_watermark.max(issued.unwrap_or(Hlc::ZERO)),
        }
    }

    /// Merges eventual state into the value. This is the only way in which eventual writes become visible to strong
    /// operations.
    pub fn absorb(&mut self, state: &State, context: &Context, rules: Rules) {
        match &mut self.state {
            Some(mine) => {
                mine.merge(state);
            }
            none => *none = Some(state.clone()),
        }
        self.locks.note_published(state);
        if !rules.broken(Mutant::StrongValueWithoutDeps) {
            self.deps.join_causes(context);
        }
    }

    /// The proposer of the latest batch of writes, and a time that is not before any write in the value.
    pub(crate) fn last_write(&self) -> Option<(Origin, Hlc)> {
        let (proposer, groups) = self.groups.iter().max_by_key(|it| it.1.hlc)?;
        Some((*proposer, groups.hlc.max(self.deps.newest())))
    }

    /// The latest request ID and outcome of each recent session.
    pub(crate) fn request_ids(&self) -> &RequestIds {
        &self.dedup
    }

    /// Replaces the table of request IDs, and returns the previous table.
    pub(crate) fn replace_request_ids(&mut self, table: RequestIds) -> RequestIds {
        std::mem::replace(&mut self.dedup, table)
    }

    /// The approximate size of the encoded value in bytes. Computing it does not encode the request IDs.
    pub(crate) fn estimated_bytes(&self) -> usize {
        Encoder::measure(|out| self.encode_without_request_ids(out)) + self.dedup.estimated_bytes()
    }

    /// Encodes the value as if its table of request IDs were empty.
    pub fn encode_without_request_ids(&self, out: &mut Encoder) {
        self.encode_with(out, std::iter::empty());
    }

    fn encode_with<'a>(
        &self,
        out: &mut Encoder,
        request_ids: impl ExactSizeIterator<Item = &'a Remembered>,
    ) {
        let has_locks = !self.locks.is_empty();
        out.number(u64::from(self.strong_version) | if has_locks { HAS_LOCKS } else { 0 });
        out.option(self.state.as_ref());
        out.put(&self.deps);
        out.number(self.groups.len() as u64);
        for (proposer, groups) in &self.groups {
            out.put(proposer);
            out.put(groups);
        }
        put_each(out, request_ids);
        out.put(&self.dedup_watermark);
        if has_locks {
            out.put(&self.locks);
        }
    }

    /// Whether an eventual state contains writes that this value lacks.
    pub fn lacks(&self, eventual: &State) -> bool {
        eventual.beyond(self.state.as_ref())
    }

    /// The row's etag, computed as if the value had not expired. Empty if the row was never written.
    pub fn etag(&self) -> Bytes {
        self.state.as_ref().map_or_else(Bytes::new, State::etag)
    }

    /// The etag that clients see at time `at`.
    fn etag_at(&self, at: Hlc) -> Bytes {
        let state = self.state.as_ref();
        state.map_or_else(Bytes::new, |state| state.etag_at(at))
    }

    /// Whether the value has expired by this time.
    pub(crate) fn ends_by(&self, moment: Hlc) -> bool {
        let state = self.state.as_ref();
        state.is_some_and(|state| state.is_expired(moment))
    }
}

/// Encodes borrowed items in the format of [`Encoder::list`].
pub(crate) fn put_each<'a, T: Encode + 'a>(
    out: &mut Encoder,
    items: impl ExactSizeIterator<Item = &'a T>,
) {
    out.number(items.len() as u64);
    for item in items {
        out.put(item);
    }
}

impl Encode for AppliedBatch {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.number);
        put_each(out, self.outcomes.iter());
    }
    fn decode(input: &mut Decoder) -> Decoded<AppliedBatch> {
        Ok(AppliedBatch {
            number: input.number("group")?,
            outcomes: input.list("outcomes")?,
        })
    }
}

impl Encode for Groups {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.watermark);
        out.put(&self.hlc);
        put_each(out, self.groups.iter());
    }
    fn decode(input: &mut Decoder) -> Decoded<Groups> {
        Ok(Groups {
            watermark: input.number("floor")?,
            hlc: input.get()?,
            groups: input.list("groups")?,
        })
    }
}

impl Encode for StrongValue {
    fn encode(&self, out: &mut Encoder) {
        self.encode_with(out, self.dedup.iter());
    }
    fn decode(input: &mut Decoder) -> Decoded<StrongValue> {
        let what = "strong version and flags";
        let first = input.number(what)?;
        Ok(StrongValue {
            strong_version: u32::try_from(first & !HAS_LOCKS)
                .map_err(|_| DecodeError::Malformed { what })?,
            state: input.option()?,
            deps: input.get()?,
            groups: input
                .list::<(Origin, Groups)>("groups")?
                .into_iter()
                .collect(),
            dedup: RequestIds::from_entries(input.list("request ids")?),
            dedup_watermark: input.get()?,
            locks: match first & HAS_LOCKS {
                0 => Locks::default(),
                _ => input.get()?,
            },
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(AppliedBatch, Groups, StrongValue);

#[cfg(test)]
mod tests;
