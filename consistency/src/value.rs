//! Value types: the [`State`] of a row, its merge function and its canonical encoding.
//!
//! Several regions can write a row at the same time, so every type is a conflict-free replicated data type (CRDT;
//! Shapiro et al., 2011). `merge` is associative, commutative and idempotent. Replicas that have applied the same
//! entries in any order therefore have equal states, with equal encodings and equal digests. The change in a log entry
//! is itself a state, a *delta* (Almeida et al., 2018), so applying it twice is harmless.
//!
//! | Type | State and merge rule |
//! | --- | --- |
//! | Register | The write with the higher [`Stamp`] wins, and among equal stamps the later expiry. Built on `crdts::LWWReg`. |
//! | Counter | Totals of increments and decrements per actor, and the totals that deletes observed. The maximum wins. |
//! | Quota | A counter that never goes below zero, with a share for each node. |
//! | Distinct count | The highest rank in each hash bucket. |
//! | Set element | The newest live add per origin, and the removed adds. A concurrent add wins. Built on `crdts::VClock`. |
//! | Siblings | Every value that no later write has replaced. |
//!
//! An [`Actor`] is a writer with its own totals. Each origin (the writer of a log) is an actor, and all strong operations share one
//! reserved actor. For example, if actor A has added 5 and actor B has added 3, merging A's new total of 7 gives the value 10, no matter
//! how often it is merged.
//!
//! A *dot* is the ID of a log entry: its origin and its sequence number. A row's *strong version* is the number of strong writes to it.
//! An add of a set element is *live* until a remove cancels it.
//!
//! # Reading order
//!
//! This file defines [`State`], registers and set elements. Read the other files in any order:
//!
//! | File | Contents |
//! | --- | --- |
//! | `counter.rs` | Counters |
//! | `expiring.rs` | Time to live for counters and set elements |
//! | `touch.rs` | Extending the expiry of a register |
//! | `quota.rs` | Quotas |
//! | `distinct.rs` | Distinct counts |
//! | `siblings.rs` | Multi-value registers |
//! | `causal_history.rs` | The earlier writes that a register write replaced |
//! | `chains.rs` | Restoring a state into another cluster |
//! | `restore.rs` | Restoring a value to a time, and undoing changes |
//! | `shift.rs` | Restoring a state whose times are in the future |

use std::time::Duration;

use bytes::Bytes;
use crdts::{CmRDT, CvRDT, LWWReg, VClock};

use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder, shared_copy};
use crate::topology::ValueType;
use crate::version::{Ballot, Dot, Origin, Stamp};

mod causal_history;
mod chains;
mod counter;
mod distinct;
mod expiring;
#[cfg(feature = "mutants")]
mod mutants;
mod quota;
mod restore;
mod shift;
mod siblings;
mod touch;

pub use causal_history::CausalHistory;
pub use counter::Counter;
pub use distinct::Distinct;
use expiring::AddExpiries;
pub(crate) use expiring::{Update, Writer};
pub use quota::Quota;
pub use restore::Restorer;
pub use siblings::{Seen, Siblings, Unwritable};
pub(crate) use touch::Touch;

/// The contents of a register write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Payload {
    /// The bytes, or `None` for a delete.
    pub value: Option<Bytes>,
    /// When the value expires, or [`Hlc::ZERO`] for never. An expired value is still stored, but appears absent.
    pub expires_at: Hlc,
    /// The earlier writes that this write replaced.
    pub lineage: CausalHistory,
}

/// A single writer with its own totals.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Actor {
    /// All strong operations together. They can share one set of totals, because consensus puts the strong operations on a row in a single
    /// order.
    Strong,
    /// The eventual and session writes in the log of one origin.
    Origin(Origin),
}

/// The node numbers in the origins of edge sites at their hub. No topology has so many nodes, and the numbers of restored clusters are higher.
pub(crate) const SITE_NODES: std::ops::Range<u16> = 0x4000..0x7fff;

/// The ID of an add by a strong operation: the strong version that it created, its ballot, and its index among the operations that were
/// proposed under that ballot.
pub type StrongDot = (u32, Ballot, u16);

/// One element of a set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Element {
    /// The newest live add of each origin.
    adds: VClock<Origin>,
    /// The newest live strong add.
    strong_add: Option<StrongDot>,
    /// The highest removed add of each origin.
    removed: VClock<Origin>,
    /// The highest strong version of a strong add that was removed.
    removed_strong: u32,
    /// When the live adds expire.
    expiries: AddExpiries,
}

/// The state of one row, or a change of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum State {
    /// A register, or a *bundle*: several registers that are stored as one value.
    Register(LWWReg<Payload, Stamp>),
    /// A counter.
    Counter(Counter),
    /// An element of a set.
    Element(Element),
    /// A distinct count.
    Distinct(Distinct),
    /// A quota.
    Quota(Quota),
    /// The siblings of a `multi` row.
    Siblings(Siblings),
}

/// The byte that is appended to the etag of an expired row. For a register, the result sorts above the unexpired version and below
/// every later version.
const EXPIRED: u8 = 1;

/// Flags in the encoding of an element. `HAS_EXPIRIES` exists from stored format 3 on.
const HAS_STRONG_ADD: u8 = 1;
const HAS_EXPIRIES: u8 = 2;

/// A counter's total would leave the range of its type. Nothing was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the counter would overflow 64 bits")]
pub struct Overflow;

impl State {
    /// The stored bytes of a register, even if they have expired.
    pub(crate) fn register_bytes(&self) -> Option<&Bytes> {
        match self {
            State::Register(register) => register.val.value.as_ref(),
            _ => None,
        }
    }

    /// Like [`State::register_bytes`], to replace the bytes.
    pub(crate) fn register_bytes_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            State::Register(register) => register.val.value.as_mut(),
            _ => None,
        }
    }

    /// Creates a register write that never expires.
    pub fn register(stamp: Stamp, value: Option<Bytes>) -> State {
        State::written(stamp, value, None)
    }

    /// Creates a register write that expires `ttl` after its timestamp. A delete never expires.
    pub fn written(stamp: Stamp, value: Option<Bytes>, ttl: Option<Duration>) -> State {
        State::written_until(stamp, value, stamp.hlc.expiry(ttl))
    }

    /// Creates a register write that expires at the time `expiry`. A delete never expires.
    pub(crate) fn written_until(stamp: Stamp, value: Option<Bytes>, expiry: Option<Hlc>) -> State {
        let expires_at = expiry.filter(|_| value.is_some()).unwrap_or(Hlc::ZERO);
        State::Register(LWWReg {
            val: Payload {
                value,
                expires_at,
                lineage: CausalHistory::default(),
            },
            marker: stamp,
        })
    }

    /// Gives this register write the expiry of the value that it replaces. If `before` has no value at this time, the write keeps its own.
    #[must_use]
    pub(crate) fn keeping_expiry(mut self, before: Option<&State>, at: Hlc) -> State {
        if let (State::Register(write), Some(before)) = (&mut self, before)
            && write.val.value.is_some()
            && before.is_found(at)
        {
            write.val.expires_at = before.expires_at();
        }
        self
    }

    /// When the row expires, or [`Hlc::ZERO`] for never.
    pub fn expires_at(&self) -> Hlc {
        match self {
            State::Register(register) => register.val.expires_at,
            State::Counter(counter) => counter.expires_at(),
            State::Element(element) => element.expires_at(),
            _ => Hlc::ZERO,
        }
    }

    /// Whether the row has expired at this moment, so that it is shown as absent.
    pub fn is_expired(&self, at: Hlc) -> bool {
        let ends = self.expires_at();
        ends != Hlc::ZERO && ends <= at
    }

    /// The type of the keyspace such a state belongs to.
    pub(crate) fn value_type(&self) -> ValueType {
        match self {
            State::Register(_) => ValueType::Register,
            State::Counter(_) => ValueType::Counter,
            State::Element(_) => ValueType::Set,
            State::Distinct(_) => ValueType::Distinct,
            State::Quota(_) => ValueType::Quota,
            State::Siblings(_) => ValueType::Multi,
        }
    }

    /// Whether this state is valid for a row of type `holds`. A bundle is stored as a register.
    pub fn fits(&self, holds: ValueType) -> bool {
        let value_type = self.value_type();
        value_type == holds || (value_type, holds) == (ValueType::Register, ValueType::Bundle)
    }

    /// Merges `other` into this state, which becomes their least upper bound. Returns whether the state changed.
    ///
    /// Both states must have the same type, which the row's keyspace determines.
    pub fn merge(&mut self, other: &State) -> bool {
        match (self, other) {
            (State::Register(mine), State::Register(theirs)) => {
                let wins =
                    (theirs.marker, theirs.val.expires_at) > (mine.marker, mine.val.expires_at);
                if wins {
                    *mine = theirs.clone();
                }
                wins
            }
            (State::Counter(mine), State::Counter(theirs)) => mine.merge(theirs),
            (State::Element(mine), State::Element(theirs)) => mine.merge(theirs),
            (State::Distinct(mine), State::Distinct(theirs)) => mine.merge(theirs),
            (State::Quota(mine), State::Quota(theirs)) => mine.merge(theirs),
            (State::Siblings(mine), State::Siblings(theirs)) => mine.merge(theirs),
            (mine, theirs) => {
                debug_assert!(
                    false,
                    "{:?} met {:?}",
                    mine.value_type(),
                    theirs.value_type()
                );
                false
            }
        }
    }

    /// Whether merging this state into `other` would change `other`.
    pub fn beyond(&self, other: Option<&State>) -> bool {
        match other {
            None => true,
            Some(other) => other.clone().merge(self),
        }
    }

    /// The highest strong version in the state: in a register's winning write, an element's adds and removals, or
    /// current and replaced siblings. It is 0 for other types.
    pub fn strong_version(&self) -> u32 {
        match self {
            State::Register(register) => register.marker.strong_version,
            State::Element(element) => {
                let added = element.strong_add.map_or(0, |dot| dot.0);
                added.max(element.removed_strong)
            }
            State::Siblings(siblings) => siblings.strong_version(),
            State::Counter(_) | State::Distinct(_) | State::Quota(_) => 0,
        }
    }

    /// The version as clients see it. For a register, it is the `Stamp` of the winning write, encoded so that the bytes sort in the same
    /// order. For other types, it is a digest of the state. Equal states have equal etags.
    pub fn etag(&self) -> Bytes {
        match self {
            State::Register(register) => shared_copy(&register.marker.ordered_bytes()),
            State::Siblings(siblings) => siblings.version(),
            _ => Bytes::copy_from_slice(&self.digest().to_be_bytes()),
        }
    }

    /// The version that is shown at this moment. Expiry changes it, so that a client can detect the expiry.
    pub fn etag_at(&self, at: Hlc) -> Bytes {
        match self.stamp() {
            Some(stamp) => State::etag_of(stamp, self.is_expired(at)),
            None if self.is_expired(at) => [&self.etag()[..], &[EXPIRED]].concat().into(),
            None => self.etag(),
        }
    }

    /// The etag of a register whose winning write has this stamp.
    pub fn etag_of(stamp: &Stamp, expired: bool) -> Bytes {
        let etag = stamp.ordered_bytes();
        match expired {
            true => [&etag[..], &[EXPIRED]].concat().into(),
            false => Bytes::copy_from_slice(&etag),
        }
    }

    /// The etag that the version with this etag has after it has expired.
    pub(crate) fn expired_etag(etag: &[u8]) -> Bytes {
        [etag, &[EXPIRED]].concat().into()
    }

    /// The version of a register's write; `None` for other types.
    pub fn stamp(&self) -> Option<&Stamp> {
        match self {
            State::Register(register) => Some(&register.marker),
            _ => None,
        }
    }

    /// The etag that a read returns. For siblings, it also identifies the values that were read, so that the reader's next write can
    /// replace them.
    pub fn etag_of_read(&self, at: Hlc) -> Bytes {
        match self {
            State::Siblings(siblings) => siblings.etag_of_read(),
            _ => self.etag_at(at),
        }
    }

    /// Whether a client's etag identifies the version that is visible at time `at`.
    pub fn has_etag(&self, etag: &Bytes, at: Hlc) -> bool {
        match self {
            State::Siblings(siblings) => siblings.has_etag(etag),
            _ => self.etag_at(at) == *etag,
        }
    }

    /// A digest of the canonical encoding. It omits a set element's removed adds, and a counter's updates that expired before its current
    /// updates began (see `value/expiring/counter.rs`). A replica that has collected the row's tombstone no longer has those parts, and
    /// must still get the same digest.
    pub fn digest(&self) -> u128 {
        let live = match self {
            State::Element(element) => State::Element(element.live()).to_record(),
            State::Counter(counter) if self.has_expiry() => {
                State::Counter(counter.without_earlier_runs()).to_record()
            }
            _ => self.to_record(),
        };
        xxhash_rust::xxh3::xxh3_128(&live)
    }

    /// A digest of the entire state. Unlike [`State::digest`], it differs between any two different states.
    pub(crate) fn exact_digest(&self) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&self.to_record())
    }

    /// A register's bytes, even if they have expired. For siblings, the value if there is exactly one. `None` for a deleted row and for
    /// other types.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            State::Register(register) => register.val.value.as_ref(),
            State::Siblings(siblings) => siblings.only(),
            _ => None,
        }
    }

    /// The total size of the values, in bytes.
    pub fn size(&self) -> usize {
        match self {
            State::Siblings(siblings) => siblings.bytes(),
            _ => self.bytes().map_or(0, Bytes::len),
        }
    }

    /// A counter's value, the remaining amount of a quota, or the estimate of a distinct count. Zero for other types.
    ///
    /// # Errors
    /// [`Overflow`] when the actors' totals add up to more than 64 bits hold.
    pub fn total(&self) -> Result<i64, Overflow> {
        match self {
            State::Counter(counter) => counter.total(),
            State::Quota(quota) => quota.left(),
            State::Distinct(distinct) => i64::try_from(distinct.estimate()).map_err(|_| Overflow),
            _ => Ok(0),
        }
    }

    /// Whether this is a counter with a *reset*, the record of the totals that deletes have observed.
    pub(crate) fn has_reset(&self) -> bool {
        matches!(self, State::Counter(counter) if counter.has_reset())
    }

    /// Whether tombstone collection may remove the row once it is deleted or expired.
    pub(crate) fn is_collectable(&self) -> bool {
        match self {
            State::Register(_) | State::Element(_) => true,
            State::Counter(counter) => counter.is_collectable(),
            // A `multi` row is never collected, because it must remember which values were replaced for as long as a client may write
            // with the context of an old read.
            State::Distinct(_) | State::Quota(_) | State::Siblings(_) => false,
        }
    }

    /// The change that deletes a counter whose row is in state `observed`.
    pub(crate) fn counter_reset(observed: Option<&State>) -> State {
        State::Counter(match observed {
            Some(State::Counter(counter)) => counter.reset_observed(),
            _ => Counter::default().reset_observed(),
        })
    }

    /// Whether an element has a live add, expired or not; `false` for other types.
    pub fn present(&self) -> bool {
        matches!(self, State::Element(element) if element.is_live())
    }

    /// Whether listings show the row at this moment: it holds a value, a counter that is not deleted, or a live element.
    pub fn is_found(&self, at: Hlc) -> bool {
        match self {
            State::Register(register) => register.val.value.is_some() && !self.is_expired(at),
            State::Counter(counter) => !counter.is_deleted() && !self.is_expired(at),
            State::Distinct(_) | State::Quota(_) => true,
            State::Element(element) => element.is_live() && !self.is_expired(at),
            State::Siblings(siblings) => !siblings.is_empty(),
        }
    }
}

/// The dots in a vector clock.
fn dots(clock: &VClock<Origin>) -> impl Iterator<Item = Dot> + '_ {
    let dot = |(origin, seq): (&Origin, &u64)| Dot {
        origin: *origin,
        seq: *seq,
    };
    clock.dots.iter().map(dot)
}

fn raise<A: Ord + Clone + std::fmt::Debug>(clock: &mut VClock<A>, actor: A, to: u64) {
    clock.apply(crdts::Dot::new(actor, to));
}

/// Keeps the higher total of each actor. Returns whether `mine` changed.
fn join<A: Ord + Clone + std::fmt::Debug>(mine: &mut VClock<A>, theirs: &VClock<A>) -> bool {
    let mut totals = theirs.dots.iter();
    let grows = totals.any(|(actor, total)| mine.get(actor) < *total);
    if grows {
        mine.merge(theirs.clone());
    }
    grows
}

impl Element {
    /// Creates the change for an add by the log entry `dot`.
    pub fn added(dot: Dot) -> Element {
        let mut element = Element::default();
        raise(&mut element.adds, dot.origin, dot.seq);
        element
    }

    /// Creates the change for an add by a strong operation.
    pub fn strongly_added(dot: StrongDot) -> Element {
        Element {
            strong_add: Some(dot),
            ..Element::default()
        }
    }

    /// The change for a strong add after the element has reached the highest strong version. The 32-bit strong version can no longer
    /// identify the add. The add instead gets a dot, which has a 64-bit sequence number, under an origin that no node uses.
    pub(crate) fn added_after_last_version(&self) -> Element {
        let origin = Ballot::ZERO.origin;
        let seq = self.adds.get(&origin).max(self.removed.get(&origin));
        Element::added(Dot {
            origin,
            seq: seq.saturating_add(1),
        })
    }

    /// The change that removes every add in `self`.
    pub fn remove_observed(&self) -> Element {
        let mut removed = self.removed.clone();
        removed.merge(self.adds.clone());
        Element {
            removed,
            removed_strong: self
                .removed_strong
                .max(self.strong_add.map_or(0, |dot| dot.0)),
            ..Element::default()
        }
    }

    /// The same element without its record of removed adds.
    fn live(&self) -> Element {
        Element {
            adds: self.adds.clone(),
            strong_add: self.strong_add,
            expiries: self.expiries.of_live_adds(),
            ..Element::default()
        }
    }

    /// Returns the element without the live adds whose dots `known` selects.
    #[must_use]
    pub fn without(mut self, known: impl Fn(Dot) -> bool) -> Element {
        let dots = &mut self.adds.dots;
        dots.retain(|origin, seq| {
            !known(Dot {
                origin: *origin,
                seq: *seq,
            })
        });
        self.drop_expired_adds();
        self
    }

    /// Whether every removed add came from a log entry whose dot `known` selects.
    pub(crate) fn removed_are(&self, known: impl Fn(Dot) -> bool) -> bool {
        self.removed_strong == 0 && dots(&self.removed).all(known)
    }

    /// The live adds that log entries made.
    pub fn adds(&self) -> impl Iterator<Item = Dot> + '_ {
        dots(&self.adds)
    }

    /// Whether the live strong add, if there is one, was proposed at or before `moment`.
    pub fn strong_add_before(&self, moment: Hlc) -> bool {
        self.strong_add.is_none_or(|dot| dot.1.n <= moment.0)
    }

    /// Whether any add is live.
    pub fn is_live(&self) -> bool {
        !self.adds.is_empty() || self.strong_add.is_some()
    }

    fn merge(&mut self, other: &Element) -> bool {
        let before = self.clone();
        self.adds.merge(other.adds.clone());
        self.removed.merge(other.removed.clone());
        self.strong_add = self.strong_add.max(other.strong_add);
        self.removed_strong = self.removed_strong.max(other.removed_strong);
        let removed = &self.removed;
        self.adds
            .dots
            .retain(|origin, seq| removed.get(origin) < *seq);
        let removed_strong = self.removed_strong;
        self.strong_add = self.strong_add.filter(|dot| dot.0 > removed_strong);
        self.expiries.merge(&other.expiries);
        self.drop_expired_adds();
        before != *self
    }
}

impl Encode for Actor {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Actor::Strong => out.u8(0),
            Actor::Origin(origin) => {
                out.u8(1);
                out.put(origin);
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Actor> {
        Actor::decode_tagged(input.u8("actor")?, input)
    }
}

impl Actor {
    /// Decodes the rest of an actor whose tag was already read. Tags 2 and 3 are taken by the encoding of [`Counter`].
    fn decode_tagged(tag: u8, input: &mut Decoder) -> Decoded<Actor> {
        match tag {
            0 => Ok(Actor::Strong),
            1 => Ok(Actor::Origin(input.get()?)),
            _ => Err(DecodeError::Malformed { what: "actor" }),
        }
    }
}

fn put_clock<A: Encode + Ord + Clone + std::fmt::Debug>(out: &mut Encoder, clock: &VClock<A>) {
    out.list(clock.dots.iter().map(|(a, t)| (a.clone(), *t)));
}

fn get_clock<A: Encode + Ord + Clone + std::fmt::Debug>(input: &mut Decoder) -> Decoded<VClock<A>> {
    let mut clock = VClock::default();
    for (actor, total) in input.list::<(A, u64)>("clock")? {
        raise(&mut clock, actor, total);
    }
    Ok(clock)
}

impl Encode for Element {
    fn encode(&self, out: &mut Encoder) {
        put_clock(out, &self.adds);
        let has_expiries = !self.expiries.is_empty();
        let strong_flag = self.strong_add.map_or(0, |_| HAS_STRONG_ADD);
        out.u8(strong_flag | if has_expiries { HAS_EXPIRIES } else { 0 });
        if let Some((version, ballot, index)) = self.strong_add {
            out.number(u64::from(version));
            out.put(&ballot);
            out.number(u64::from(index));
        }
        put_clock(out, &self.removed);
        out.number(u64::from(self.removed_strong));
        if has_expiries {
            out.put(&self.expiries);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Element> {
        let adds = get_clock(input)?;
        let flags = input.u8("strong add")?;
        if flags > (HAS_STRONG_ADD | HAS_EXPIRIES) {
            return Err(DecodeError::Malformed { what: "strong add" });
        }
        let strong_add = match flags & HAS_STRONG_ADD != 0 {
            true => Some((
                input.small("strong version")?,
                input.get()?,
                input.small("group index")?,
            )),
            false => None,
        };
        let mut element = Element {
            adds,
            strong_add,
            removed: get_clock(input)?,
            removed_strong: input.small("strong version")?,
            expiries: AddExpiries::default(),
        };
        if flags & HAS_EXPIRIES != 0 {
            element.expiries = input.get()?;
            // The input may come from a backup file, so it is not trusted to list only live adds.
            element.drop_expired_adds();
        }
        Ok(element)
    }
}

impl Encode for State {
    fn encode(&self, out: &mut Encoder) {
        match self {
            State::Register(register) => {
                out.u8(0);
                out.put(&register.marker);
                out.put(&register.val.expires_at);
                out.put(&register.val.lineage);
                out.option(register.val.value.as_ref());
            }
            State::Counter(counter) => {
                out.u8(1);
                out.put(counter);
            }
            State::Element(element) => {
                out.u8(2);
                out.put(element);
            }
            State::Siblings(siblings) => {
                out.u8(3);
                out.put(siblings);
            }
            State::Distinct(distinct) => {
                out.u8(5);
                out.put(distinct);
            }
            State::Quota(quota) => {
                out.u8(6);
                out.put(quota);
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<State> {
        match input.u8("value type")? {
            0 => {
                let marker = input.get()?;
                let expires_at = input.get()?;
                let lineage = input.get()?;
                let value = input.option()?;
                Ok(State::Register(LWWReg {
                    val: Payload {
                        value,
                        expires_at,
                        lineage,
                    },
                    marker,
                }))
            }
            1 => Ok(State::Counter(input.get()?)),
            2 => Ok(State::Element(input.get()?)),
            3 => Ok(State::Siblings(input.get()?)),
            5 => Ok(State::Distinct(input.get()?)),
            6 => Ok(State::Quota(input.get()?)),
            _ => Err(DecodeError::Malformed { what: "value type" }),
        }
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Actor, Element, State);
