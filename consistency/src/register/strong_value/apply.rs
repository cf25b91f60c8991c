//! Applies a *batch*, which is a list of operations on one row, to a strong value. Each batch and each request takes effect once.

use std::time::Duration;

use bytes::Bytes;

use super::request_ids::Remembered;
use super::{AppliedBatch, Place, SINGLE_USE_SEQ, StrongValue, expiring};
use crate::clock::Hlc;
use crate::codec::Decoded;
use crate::limits::{DELETED_MS, GROUPS_KEPT_MAX};
use crate::mutants::{Mutant, Rules};
use crate::record::RequestId;
use crate::register::batches::Batch;
use crate::register::bundle::{Alteration, Bundle};
use crate::register::operation::{Action, Expect, Operation, Outcome};
use crate::topology::ValueType;
use crate::value::{Actor, Counter, Distinct, Element, Seen, Siblings, State, Touch};
use crate::version::{Stamp, Tag};

/// The number of proposers whose batches a value records. The proposer with the oldest last write is evicted first.
pub(super) const PROPOSERS_MAX: usize = 64;

impl StrongValue {
    /// Applies a batch in order, and returns one outcome per operation. `first` is the number of operations that
    /// earlier batches applied under the same ballot.
    ///
    /// A batch that already took effect, identified by its proposer and number, is not applied again. It gets its
    /// recorded outcomes, and its reads see the current state. A batch below the proposer's oldest unfinished batch is
    /// not applied either: it comes from a delayed message, and no client is waiting for it.
    pub fn apply_batch(&mut self, batch: &Batch, first: u16, place: Place) -> Vec<Outcome> {
        let operations = &batch.operations;
        if let Some(known) = self.groups.get(&batch.proposer) {
            let same = |it: &&AppliedBatch| it.number == batch.group;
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
        self.expire_claims(place);
        if operation.action == Action::Read {
            // The read returns the chosen value, so the locks in that value decide whether it must wait.
            self.wait_if_locked(operation, place);
            #[cfg(feature = "mutants")]
            if place.rules.broken(Mutant::ReadsRestamp) {
                self.restamp(index, place);
            }
            return Outcome::Read;
        }
        if let Some(id) = operation.request
            && let Some(outcome) = self.recall(id, place.rules)
        {
            return match outcome {
                Outcome::Done { .. } if self.is_other_swap(id, &operation.action) => {
                    Outcome::Unknown
                }
                outcome => outcome,
            };
        }
        if let Action::Intent(step) = &operation.action {
            return self.apply_step(step, operation, index, place);
        }
        if self.wait_if_locked(operation, place) {
            // This outcome is not remembered, so that the request can be tried again with the same ID.
            return Outcome::Locked;
        }
        let outcome = self.perform(operation, index, place);
        if let Some(id) = operation.request {
            self.remember(id, outcome.clone(), place);
        }
        outcome
    }

    pub(super) fn perform(&mut self, operation: &Operation, index: u16, place: Place) -> Outcome {
        if operation.action == Action::Touch {
            return self.touch(operation, place);
        }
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
        self.strong_version = self.next_version(index, place);
        if !place.rules.broken(Mutant::StrongValueWithoutDeps) {
            self.deps.join_causes(&operation.deps);
        }
        self.merge(change);
        let total = self.state.as_ref().map_or(Ok(0), State::total);
        Outcome::Done {
            etag: self.etag(),
            total: total.unwrap_or(0),
        }
    }

    /// A touch creates no version, so it does not raise the strong version.
    fn touch(&mut self, operation: &Operation, place: Place) -> Outcome {
        let touch = Touch::of(self.state.as_ref(), place.hlc, operation.ttl);
        let total = touch.total();
        if let Some(change) = touch.change {
            self.deps.join_causes(&operation.deps);
            self.merge(change);
        }
        let etag = touch.etag;
        Outcome::Done { etag, total }
    }

    pub(super) fn merge(&mut self, change: State) {
        match &mut self.state {
            Some(state) => {
                state.merge(&change);
            }
            none => *none = Some(change),
        }
    }

    /// The state of a register after a write of `value`, or after a delete.
    pub(super) fn register_write(
        &self,
        value: Option<Bytes>,
        ttl: Option<Duration>,
        strong_version: u32,
        tag: Tag,
        place: Place,
    ) -> State {
        let stamp = Stamp {
            strong_version,
            hlc: self.register_time(place),
            tag,
        };
        State::written(stamp, value, ttl).over(self.state.as_ref())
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

    pub(super) fn latest_version(&self) -> u32 {
        let state = self.state.as_ref().map_or(0, State::strong_version);
        state.max(self.strong_version)
    }

    pub(super) fn next_version(&self, index: u16, place: Place) -> u32 {
        let rules = place.rules;
        // Only timestamps order the writes of different regions.
        if place.is_regional {
            return self.latest_version();
        }
        // Each operation of a batch takes its own version, because operations with the same version could overwrite each other. They share
        // a version only if a test breaks this rule on purpose.
        let shared = rules.broken(Mutant::GroupSharesDot) && index > 0;
        self.latest_version().saturating_add(u32::from(!shared))
    }

    /// The state that the operation merges into the row, or `None` if the row cannot accept the operation.
    pub(super) fn change(
        &self,
        operation: &Operation,
        mut index: u16,
        place: Place,
    ) -> Option<State> {
        let version = self.next_version(index, place);
        if place.rules.broken(Mutant::GroupSharesDot) {
            index = 0;
        }
        let added = || self.added_element((version, place.ballot, index));
        if let Some(change) = expiring::change(self.state.as_ref(), operation, added, place) {
            return change.ok();
        }
        if place.value_type == ValueType::Multi {
            return self.siblings(&operation.action, version, place.rules);
        }
        let register = |value: Option<Bytes>| {
            let tag = Tag::Strong(place.ballot, index);
            let write = self.register_write(value, operation.ttl, version, tag, place);
            // Conditions are evaluated at the same time, so a compare-and-set that found a value keeps the expiry of that value.
            let replaced = self.state.as_ref().filter(|_| operation.keeps_ttl);
            Some(write.keeping_expiry(replaced, place.hlc))
        };
        match &operation.action {
            Action::Read | Action::Intent(_) | Action::Touch => None,
            Action::Put(value) => register(Some(value.clone())),
            Action::CompareAndSet(_, update) => register(update.clone()),
            Action::Alter(alteration) => {
                let after = self.bundle().ok()?.written(&alteration.writes)?;
                register(after.stored())
            }
            // A *reset* cancels the observed increments. Only a node of version 0.5.0 that has started with an empty disk, and has not
            // learned the cluster's format yet, proposes `Delete` for a counter.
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
            | Action::Intent(_)
            | Action::Touch
            | Action::Alter(_)
            | Action::Increment(_)
            | Action::AddElement
            | Action::RemoveElement
            | Action::AddItem(_) => return None,
        };
        let name = (Actor::Strong, self.sibling_number(version));
        Siblings::change(self.state.as_ref(), name, value, &seen).ok()
    }

    pub(super) fn count(&self, amount: i64, place: Place) -> Option<State> {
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

    /// Whether the action replaces a version that its sender has read, and its single-use ID is recorded for a request with another issue
    /// time. Several senders can derive the same single-use ID, and a success would tell this one that its own value was written.
    fn is_other_swap(&self, id: RequestId, action: &Action) -> bool {
        let is_swap = matches!(
            action,
            Action::CompareAndSet(Expect::Absent | Expect::Etag(_), _)
        );
        let known = self.dedup.get(id.session);
        is_swap && id.seq == SINGLE_USE_SEQ && known.is_some_and(|it| it.id.issued != id.issued)
    }

    /// Whether any of these operations is a retried request whose outcome is recorded.
    pub(crate) fn has_outcome_of_any(&self, operations: &[Operation]) -> bool {
        operations.iter().filter_map(|o| o.request).any(|id| {
            let known = self.dedup.get(id.session);
            known.is_some_and(|known| known.id.seq == id.seq)
        })
    }

    pub(super) fn remember(&mut self, mut id: RequestId, outcome: Outcome, place: Place) {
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
        if id.seq == SINGLE_USE_SEQ {
            // No later request replaces these entries. Keep them as long as a tombstone keeps the IDs of its row.
            let is_outdated =
                |it: &&Remembered| it.id.seq == SINGLE_USE_SEQ && it.hlc.plus_ms(DELETED_MS) < hlc;
            let outdated = self.dedup.iter().filter(is_outdated).map(|it| it.id);
            for evicted in outdated.collect::<Vec<_>>() {
                self.evict(evicted, place.rules);
            }
        }
        while self.dedup.len() > place.dedup_sessions {
            let oldest = self.dedup.iter().min_by_key(|it| (it.hlc, it.id.session));
            let Some(evicted) = oldest.map(|it| it.id) else {
                return;
            };
            self.evict(evicted, place.rules);
        }
    }

    /// Removes a request ID from the table, and raises the watermark so that a retry is not applied again.
    fn evict(&mut self, id: RequestId, rules: Rules) {
        self.dedup.remove(id.session);
        if !rules.broken(Mutant::DedupFloorNotRaised) {
            self.dedup_watermark = self.dedup_watermark.max(Hlc(id.issued.0 + 1));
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
        known.groups.push(AppliedBatch {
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
