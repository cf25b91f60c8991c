//! The value of a strong register, and the effect of a batch of operations on it.
//!
//! Besides the row's merged state, a [`StrongValue`] contains everything that must be chosen atomically with that
//! state:
//!
//! * The *strong version*, which increases with every strong write.
//! * The *session contexts* of its writers: the timestamps of the writes that their sessions had seen. A reader adds them to its own
//!   session.
//! * The latest request ID and outcome of each recent session, so that a client's retry is not applied twice.
//! * The recent batches of each proposer, so that a batch that is proposed again under a new ballot takes effect once.
//!
//! The last two lists are bounded. A request that may have been evicted gets [`Outcome::Unknown`], as does a write in a
//! batch that is older than its proposer's recorded batches. The value remembers the 64 proposers that wrote last. If a
//! batch is older than the last write of all 64, its record may have been evicted, so its writes without a request ID
//! get [`Outcome::Unknown`] too.
//!
//! A *batch* is a list of operations on the row that one node proposes together. To *absorb* eventual writes is to merge them into the
//! value. *Siblings* are the concurrent values of a multi-value register, and a *bundle* is a group of registers that is stored as one
//! value.

mod expiring;
mod last_version;
#[cfg(feature = "mutants")]
mod mutants;
pub(crate) mod request_ids;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use self::request_ids::{Remembered, RequestIds};
use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::limits::{COLLECTED_VERSION_MAX, GROUPS_KEPT_MAX};
use crate::mutants::{Mutant, Rules};
use crate::record::RequestId;
use crate::register::batch::Batch;
use crate::register::bundle::{Alteration, Bundle};
use crate::register::watermark::Watermark;
use crate::session::Context;
use crate::topology::ValueType;
use crate::value::{Actor, Counter, Distinct, Element, Seen, Siblings, State};
use crate::version::{Ballot, Origin, Stamp, Tag};

/// The number of proposers whose batches a value records. The proposer with the oldest last write is evicted first.
const PROPOSERS_MAX: usize = 64;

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
}

/// A proposer's batches that took effect and may still be proposed again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Groups {
    /// Batches with lower numbers are finished or abandoned.
    watermark: u64,
    /// When the last batch took effect. Batch numbers are clock values too, and this time is never below the number of an applied batch. It
    /// never decreases.
    hlc: Hlc,
    groups: Vec<Group>,
}

/// The number of a batch and the outcomes of its operations.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Group {
    number: u64,
    outcomes: Vec<Outcome>,
}

/// The action of a strong operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads the row. A read is proposed so that the chosen value absorbs the eventual writes that the quorum has.
    Read,
    /// Writes a register.
    Put(Bytes),
    /// Deletes a register or siblings. Before stored format 3, it also deletes a counter by subtracting the observed value.
    Delete,
    /// Writes (or with `None` deletes) a register if the expectation holds.
    CompareAndSet(Expect, Option<Bytes>),
    /// Compares and writes registers of a bundle.
    Alter(Alteration),
    /// Adds to a counter.
    Increment(i64),
    /// Adds the row's element to its set.
    AddElement,
    /// Cancels the observed updates: removes the row's element from its set or, from stored format 3 on, resets a counter.
    RemoveElement,
    /// Adds an item to a distinct count.
    AddItem(Bytes),
    /// Replaces the observed siblings with a value, or deletes them if the value is `None`.
    Replace(Seen, Option<Bytes>),
}

/// What a compare-and-set expects to find.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expect {
    /// No value.
    Absent,
    /// The version that this etag identifies.
    Etag(Bytes),
    /// These bytes.
    Value(Bytes),
}

/// One strong operation in a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The action.
    pub action: Action,
    /// The client's request ID.
    pub request: Option<RequestId>,
    /// The client's session context.
    pub deps: Context,
    /// The time to live of the register, counter or element that it writes; `None` if the write does not expire.
    pub ttl: Option<Duration>,
}

/// The outcome of a strong operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation was a read, which returns the state of the chosen value.
    Read,
    /// The operation took effect.
    Done {
        /// The row's version right after the operation.
        etag: Bytes,
        /// A counter's value right after the operation, else 0.
        total: i64,
    },
    /// The condition did not hold. The operation counts as a linearizable read.
    ConditionFailed {
        /// The row's version at that moment; empty when absent.
        etag: Bytes,
    },
    /// The request ID is too old to be recorded, so the request may have taken effect earlier.
    Unknown,
    /// The operation was not applied, because it would overflow a counter or the strong version.
    Overflow,
    /// The operation was not applied, because the row would hold too many siblings.
    TooManySiblings,
    /// The operation was not applied, because the bundle would be too large.
    BundleFull,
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
    /// The protocol rules in force. Tests can break one rule on purpose with a `Mutant`.
    pub rules: Rules,
}

impl StrongValue {
    /// Starts the row's first value above the shard's watermark. The row may have existed before and been garbage-collected, and the
    /// watermark is all that remains of its earlier values.
    pub fn begin_above(&mut self, watermark: &Watermark) {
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

    /// The name of [`Self::watermark`] in version 0.1.0.
    #[doc(hidden)]
    pub fn floor(&self, promised: Ballot) -> Watermark {
        self.watermark(promised)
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
        if !rules.broken(Mutant::StrongValueWithoutDeps) {
            self.deps.join(context);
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
        let mut out = Encoder::default();
        self.encode_without_request_ids(&mut out);
        out.len() + self.dedup.estimated_bytes()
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
        out.number(u64::from(self.strong_version));
        out.option(self.state.as_ref());
        out.put(&self.deps);
        out.number(self.groups.len() as u64);
        for (proposer, groups) in &self.groups {
            out.put(proposer);
            out.put(groups);
        }
        put_each(out, request_ids);
        out.put(&self.dedup_watermark);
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
    pub fn ends_by(&self, moment: Hlc) -> bool {
        let state = self.state.as_ref();
        state.is_some_and(|state| state.is_expired(moment))
    }

    /// Applies a batch in order, and returns one outcome per operation. `first` is the number of operations that
    /// earlier batches applied under the same ballot.
    ///
    /// A batch that already took effect, identified by its proposer and number, is not applied again. It gets its
    /// recorded outcomes, and its reads see the current state. A batch below the proposer's oldest unfinished batch is
    /// not applied either: it comes from a delayed message, and no client is waiting for it.
    pub fn apply_group(&mut self, batch: &Batch, first: u16, place: Place) -> Vec<Outcome> {
        let operations = &batch.operations;
        if let Some(known) = self.groups.get(&batch.proposer) {
            let same = |group: &&Group| group.number == batch.group;
            if let Some(group) = known.groups.iter().find(same)
                && !place.rules.broken(Mutant::NoDedup)
            {
                return group.outcomes.clone();
            }
            if batch.group < known.watermark && !place.rules.broken(Mutant::StaleGroupApplied) {
                let outcome = |operation: &Operation| match operation.action {
                    Action::Read => Outcome::Read,
                    _ => Outcome::Unknown,
                };
                return operations.iter().map(outcome).collect();
            }
        }
        let may_be_repeated = self.may_have_evicted(batch);
        let outcomes: Vec<Outcome> = (first..)
            .zip(operations)
            .map(|(index, operation)| {
                // For a write without a request ID, only the record of its batch prevents a second application.
                let is_unprotected =
                    operation.request.is_none() && operation.action != Action::Read;
                match may_be_repeated && is_unprotected {
                    true => Outcome::Unknown,
                    false => self.apply(operation, index, place),
                }
            })
            .collect();
        if outcomes.iter().any(|o| *o != Outcome::Read) {
            self.remember_group(batch, outcomes.clone(), place);
        }
        outcomes
    }

    /// Whether the batch may have taken effect and then been evicted with its proposer.
    ///
    /// A batch's number is a value of its proposer's clock. Eviction removes the proposer with the oldest `Groups::hlc`, and the
    /// list stays full afterwards. The oldest remaining `Groups::hlc` is therefore a watermark for all evicted batches.
    fn may_have_evicted(&self, batch: &Batch) -> bool {
        self.groups.len() >= PROPOSERS_MAX && self.groups.values().all(|it| batch.group <= it.hlc.0)
    }

    fn apply(&mut self, operation: &Operation, index: u16, place: Place) -> Outcome {
        if operation.action == Action::Read {
            #[cfg(feature = "mutants")]
            if place.rules.broken(Mutant::ReadsRestamp) {
                self.restamp(index, place);
            }
            return Outcome::Read;
        }
        if let Some(id) = operation.request
            && let Some(outcome) = self.recall(id, place.rules)
        {
            return outcome;
        }
        let outcome = self.perform(operation, index, place);
        if let Some(id) = operation.request {
            self.remember(id, outcome.clone(), place);
        }
        outcome
    }

    fn perform(&mut self, operation: &Operation, index: u16, place: Place) -> Outcome {
        let holds = match &operation.action {
            Action::CompareAndSet(expect, _) => self.meets(expect, place.hlc),
            Action::Alter(alteration) => self.meets_all(alteration, place.hlc),
            _ => true,
        };
        if !holds {
            #[cfg(feature = "mutants")]
            if place.rules.broken(Mutant::ReadsRestamp) {
                self.restamp(index, place);
            }
            let etag = self.etag_at(place.hlc);
            return Outcome::ConditionFailed { etag };
        }
        let Some(change) = self.change(operation, index, place) else {
            return match place.value_type {
                ValueType::Multi => Outcome::TooManySiblings,
                ValueType::Bundle => Outcome::BundleFull,
                _ => Outcome::Overflow,
            };
        };
        self.strong_version = self.next_version(index, place.rules);
        if !place.rules.broken(Mutant::StrongValueWithoutDeps) {
            self.deps.join(&operation.deps);
        }
        match &mut self.state {
            Some(state) => {
                state.merge(&change);
            }
            none => *none = Some(change),
        }
        let total = self.state.as_ref().map_or(Ok(0), State::total);
        Outcome::Done {
            etag: self.etag(),
            total: total.unwrap_or(0),
        }
    }

    /// Whether an expectation holds at this moment.
    pub fn meets(&self, expect: &Expect, at: Hlc) -> bool {
        let found = self.state.as_ref().filter(|state| state.is_found(at));
        match expect {
            Expect::Absent => found.is_none(),
            Expect::Etag(etag) => match &self.state {
                Some(state) => state.has_etag(etag, at),
                None => etag.is_empty(),
            },
            Expect::Value(value) => found.and_then(State::bytes) == Some(value),
        }
    }

    /// Whether a bundle has the expected version and the expected register values.
    fn meets_all(&self, alteration: &Alteration, at: Hlc) -> bool {
        let version = alteration.version.as_ref();
        version.is_none_or(|etag| self.meets(&Expect::Etag(etag.clone()), at))
            && self
                .bundle()
                .is_ok_and(|it| it.meets(&alteration.conditions))
    }

    fn bundle(&self) -> Decoded<Bundle> {
        Bundle::of(self.state.as_ref().and_then(State::bytes))
    }

    fn latest_version(&self) -> u32 {
        let state = self.state.as_ref().map_or(0, State::strong_version);
        state.max(self.strong_version)
    }

    fn next_version(&self, index: u16, rules: Rules) -> u32 {
        // Each operation of a batch takes its own version, because operations with the same version could overwrite each other. They share
        // a version only if a test breaks this rule on purpose.
        let shared = rules.broken(Mutant::GroupSharesDot) && index > 0;
        self.latest_version().saturating_add(u32::from(!shared))
    }

    /// The state that the operation merges into the row, or `None` if the row cannot accept the operation.
    fn change(&self, operation: &Operation, mut index: u16, place: Place) -> Option<State> {
        let version = self.next_version(index, place.rules);
        if place.rules.broken(Mutant::GroupSharesDot) {
            index = 0;
        }
        let added = || self.added_element((version, place.ballot, index), place.rules);
        if let Some(change) = expiring::change(self.state.as_ref(), operation, added, place) {
            return change.ok();
        }
        if place.value_type == ValueType::Multi {
            return self.siblings(&operation.action, version, place.rules);
        }
        let register = |value: Option<Bytes>| {
            let tag = Tag::Strong(place.ballot, index);
            let stamp = Stamp {
                strong_version: version,
                hlc: self.register_time(place),
                tag,
            };
            Some(State::written(stamp, value, operation.ttl).over(self.state.as_ref()))
        };
        match &operation.action {
            Action::Read => None,
            Action::Put(value) => register(Some(value.clone())),
            Action::CompareAndSet(_, update) => register(update.clone()),
            Action::Alter(alteration) => {
                let after = self.bundle().ok()?.written(&alteration.writes)?;
                register(after.stored())
            }
            // A *reset* cancels the observed increments, and needs stored format 3. A counter that already contains one proves that all
            // nodes can read that format, so write a reset even if the node that received the delete does not know this yet.
            Action::Delete if self.state.as_ref().is_some_and(State::has_reset) => {
                Some(State::counter_reset(self.state.as_ref()))
            }
            Action::RemoveElement if place.value_type == ValueType::Counter => {
                Some(State::counter_reset(self.state.as_ref()))
            }
            Action::Delete if place.value_type == ValueType::Counter => {
                let observed = self.state.as_ref().map_or(Ok(0), State::total).ok()?;
                self.count(observed.checked_neg()?, place)
            }
            Action::Delete => register(None),
            Action::Increment(amount) => self.count(*amount, place),
            Action::AddElement => Some(State::Element(added())),
            Action::AddItem(item) => Some(State::Distinct(Distinct::of(item))),
            Action::RemoveElement => Some(State::Element(match &self.state {
                Some(State::Element(element)) => element.remove_observed(),
                _ => Element::default(),
            })),
            Action::Replace(..) => None,
        }
    }

    /// The state that an operation on siblings merges into the row. A delete or compare-and-set replaces the current
    /// siblings. A put does not read them, so it replaces none.
    fn siblings(&self, action: &Action, version: u32, rules: Rules) -> Option<State> {
        let found = || match &self.state {
            Some(State::Siblings(siblings)) => siblings.seen(),
            _ => Seen::default(),
        };
        let (seen, value) = match action {
            Action::Put(value) if rules.broken(Mutant::StrongPutReplacesUnread) => {
                (found(), Some(value.clone()))
            }
            Action::Put(value) => (Seen::default(), Some(value.clone())),
            Action::Delete => (found(), None),
            Action::CompareAndSet(_, update) => (found(), update.clone()),
            Action::Replace(seen, value) => (seen.clone(), value.clone()),
            Action::Read
            | Action::Alter(_)
            | Action::Increment(_)
            | Action::AddElement
            | Action::RemoveElement
            | Action::AddItem(_) => return None,
        };
        let name = (Actor::Strong, self.sibling_number(version, rules));
        Siblings::change(self.state.as_ref(), name, value, &seen).ok()
    }

    fn count(&self, amount: i64, place: Place) -> Option<State> {
        let mut actor = Actor::Strong;
        if place.rules.broken(Mutant::StrongIncrementsOnOwnActor) {
            actor = Actor::Origin(place.ballot.origin);
        }
        let empty = Counter::default();
        let counter = match &self.state {
            Some(State::Counter(counter)) => counter,
            _ => &empty,
        };
        let totals = Counter::plus(counter.totals(actor), amount).ok()?;
        counter.total().ok()?.checked_add(amount)?;
        Some(State::Counter(Counter::of(actor, totals)))
    }

    /// The recorded outcome of a request ID, `Unknown` if its record may have been evicted, or `None` if the request is
    /// new.
    fn recall(&self, id: RequestId, rules: Rules) -> Option<Outcome> {
        if rules.broken(Mutant::NoDedup) {
            return None;
        }
        match self.dedup.get(id.session) {
            Some(known) if known.id.seq == id.seq => Some(known.outcome.clone()),
            Some(known) if known.id.seq > id.seq => Some(Outcome::Unknown),
            _ => (id.issued < self.dedup_watermark).then_some(Outcome::Unknown),
        }
    }

    /// Whether any of these operations is a retried request whose outcome is recorded.
    pub fn recalls_any(&self, operations: &[Operation]) -> bool {
        operations.iter().filter_map(|o| o.request).any(|id| {
            let known = self.dedup.get(id.session);
            known.is_some_and(|known| known.id.seq == id.seq)
        })
    }

    fn remember(&mut self, mut id: RequestId, outcome: Outcome, place: Place) {
        let hlc = place.hlc;
        if let Some(known) = self.dedup.get(id.session) {
            debug_assert!(
                known.id.seq < id.seq || place.rules.has_mutant(),
                "a request is applied only if it is newer than the last request of its session"
            );
            // One entry represents all requests of its session, whatever their issue times. When the entry is evicted,
            // the watermark must cover all of them.
            id.issued = id.issued.max(known.id.issued);
        }
        self.dedup.insert(Remembered { id, outcome, hlc });
        while self.dedup.len() > place.dedup_sessions {
            let oldest = self.dedup.iter().min_by_key(|it| (it.hlc, it.id.session));
            let Some(evicted) = oldest.map(|it| it.id) else {
                return;
            };
            self.dedup.remove(evicted.session);
            if !place.rules.broken(Mutant::DedupFloorNotRaised) {
                self.dedup_watermark = self.dedup_watermark.max(Hlc(evicted.issued.0 + 1));
            }
        }
    }

    fn remember_group(&mut self, batch: &Batch, outcomes: Vec<Outcome>, place: Place) {
        let known = self.groups.entry(batch.proposer).or_default();
        debug_assert!(
            known.groups.iter().all(|it| it.number != batch.group) || place.rules.has_mutant(),
            "a batch takes effect at most once"
        );
        known.watermark = known.watermark.max(batch.oldest.min(batch.group));
        debug_assert!(
            batch.group >= known.watermark || place.rules.has_mutant(),
            "a batch that its proposer has abandoned is not applied"
        );
        known.hlc = known.hlc.max(place.hlc).max(Hlc(batch.group));
        known.groups.push(Group {
            number: batch.group,
            outcomes,
        });
        let watermark = known.watermark;
        known.groups.retain(|group| group.number >= watermark);
        while known.groups.len() > GROUPS_KEPT_MAX {
            let dropped = known.groups.remove(0);
            known.watermark = known.watermark.max(dropped.number.saturating_add(1));
        }
        while self.groups.len() > PROPOSERS_MAX {
            let silent = self.groups.iter().min_by_key(|(o, g)| (g.hlc, **o));
            let Some(origin) = silent.map(|(origin, _)| *origin) else {
                return;
            };
            self.groups.remove(&origin);
        }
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

impl Encode for Expect {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Expect::Absent => out.u8(0),
            Expect::Etag(etag) => {
                out.u8(1);
                out.bytes(etag);
            }
            Expect::Value(value) => {
                out.u8(2);
                out.bytes(value);
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Expect> {
        Ok(match input.u8("expectation")? {
            0 => Expect::Absent,
            1 => Expect::Etag(input.bytes("etag")?),
            2 => Expect::Value(input.bytes("value")?),
            _ => return Err(malformed("expectation")),
        })
    }
}

impl Encode for Action {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Action::Read => out.u8(0),
            Action::Put(value) => {
                out.u8(1);
                out.bytes(value);
            }
            Action::Delete => out.u8(2),
            Action::CompareAndSet(expect, update) => {
                out.u8(3);
                out.put(expect);
                out.bool(update.is_some());
                out.bytes(update.as_deref().unwrap_or_default());
            }
            Action::Increment(amount) => {
                out.u8(4);
                out.number(*amount as u64);
            }
            Action::AddElement => out.u8(5),
            Action::RemoveElement => out.u8(6),
            Action::AddItem(item) => {
                out.u8(9);
                out.bytes(item);
            }
            Action::Alter(alteration) => {
                out.u8(10);
                out.put(alteration);
            }
            Action::Replace(seen, value) => {
                out.u8(7);
                out.put(seen);
                out.option(value.as_ref());
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Action> {
        Ok(match input.u8("action")? {
            0 => Action::Read,
            1 => Action::Put(input.bytes("value")?),
            2 => Action::Delete,
            3 => {
                let (expect, writes) = (input.get()?, input.bool("update")?);
                let update = input.bytes("update")?;
                Action::CompareAndSet(expect, writes.then_some(update))
            }
            4 => Action::Increment(input.number("amount")? as i64),
            5 => Action::AddElement,
            6 => Action::RemoveElement,
            9 => Action::AddItem(input.bytes("item")?),
            7 => Action::Replace(input.get()?, input.option()?),
            10 => Action::Alter(input.get()?),
            _ => return Err(malformed("action")),
        })
    }
}

impl Encode for Operation {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.action);
        out.option(self.request.as_ref());
        out.put(&self.deps);
        out.number(self.ttl.map_or(0, |ttl| ttl.as_millis() as u64));
    }
    fn decode(input: &mut Decoder) -> Decoded<Operation> {
        Ok(Operation {
            action: input.get()?,
            request: input.option()?,
            deps: input.get()?,
            ttl: Some(input.number("time to live")?)
                .filter(|ms| *ms > 0)
                .map(Duration::from_millis),
        })
    }
}

fn malformed(what: &'static str) -> crate::codec::DecodeError {
    crate::codec::DecodeError::Malformed { what }
}

impl Encode for Outcome {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Outcome::Read => out.u8(0),
            Outcome::Done { etag, total } => {
                out.u8(1);
                out.bytes(etag);
                out.number(*total as u64);
            }
            Outcome::ConditionFailed { etag } => {
                out.u8(2);
                out.bytes(etag);
            }
            Outcome::Unknown => out.u8(3),
            Outcome::Overflow => out.u8(4),
            Outcome::TooManySiblings => out.u8(5),
            Outcome::BundleFull => out.u8(6),
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Outcome> {
        Ok(match input.u8("outcome")? {
            0 => Outcome::Read,
            1 => Outcome::Done {
                etag: input.bytes("etag")?,
                total: input.number("total")? as i64,
            },
            2 => Outcome::ConditionFailed {
                etag: input.bytes("etag")?,
            },
            3 => Outcome::Unknown,
            4 => Outcome::Overflow,
            5 => Outcome::TooManySiblings,
            6 => Outcome::BundleFull,
            _ => return Err(malformed("outcome")),
        })
    }
}

impl Encode for Group {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.number);
        put_each(out, self.outcomes.iter());
    }
    fn decode(input: &mut Decoder) -> Decoded<Group> {
        Ok(Group {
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
        Ok(StrongValue {
            strong_version: input.small("strong version")?,
            state: input.option()?,
            deps: input.get()?,
            groups: input
                .list::<(Origin, Groups)>("groups")?
                .into_iter()
                .collect(),
            dedup: RequestIds::from_entries(input.list("request ids")?),
            dedup_watermark: input.get()?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(
    Expect,
    Action,
    Operation,
    Outcome,
    Group,
    Groups,
    StrongValue
);

#[cfg(test)]
mod tests;
