//! The locks in a strong value, and the effect of a transaction's steps on them.
//!
//! An *intent* locks the row for one attempt of a transaction. It blocks all other strong operations, with two exceptions:
//!
//! * An intent is *superseded* once the row's state has reached the intent's stamp. Only a committed attempt publishes that stamp, so
//!   such an intent blocks nothing. It stays until it is finished, because recovery counts it as proof of the prepare. In a regional
//!   keyspace, a later write of another region proves nothing, so the row must have absorbed exactly that stamp.
//! * A *check*, which writes nothing, lets reads and other checks pass while the row's etag is unchanged.
//!
//! A *claim* is the place of a waiting request in the queue for the row. It blocks younger writes and prepares. Only fairness depends on
//! claims.

use std::time::Duration;

use bytes::Bytes;

use super::request_ids::Remembered;
use super::{Place, StrongValue, put_each};
use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::limits::indexes::OWNER_MARGIN_MS;
use crate::limits::transactions::{
    CLAIM_UNITS, CLAIMS_MAX, INTENT_BYTES_MAX, INTENTS_MAX, UNIT_MS_MIN,
};
use crate::mutants::{Mutant, Rules};
use crate::record::transaction::{TransactionId, TransactionTag};
use crate::register::intent::{Intent, IntentAnswer, IntentStep, Prepare, Priority};
use crate::register::operation::{Action, Operation, Outcome};
use crate::value::State;

/// The intents and claims of one row.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Locks {
    intents: Vec<Intent>,
    /// Sorted by priority.
    claims: Vec<Claim>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Claim {
    priority: Priority,
    until: Hlc,
    /// Operations on one row do not yield to each other. Otherwise a hot row would keep serving them one at a time after its last
    /// transaction.
    is_transaction: bool,
}

impl Locks {
    pub(super) fn is_empty(&self) -> bool {
        self.intents.is_empty() && self.claims.is_empty()
    }

    /// Marks the regional intent that has published this state as committed.
    pub(super) fn note_published(&mut self, state: &State) {
        for intent in &mut self.intents {
            if let Some(stamp) = intent
                .write
                .as_ref()
                .and_then(State::stamp)
                .filter(|it| it.is_regional())
            {
                intent.committed |= state.stamp() == Some(stamp);
            }
        }
    }

    /// The claims that go before a request. A request without a priority has not waited yet.
    fn ahead_of(&self, priority: Option<Priority>) -> impl Iterator<Item = &Claim> {
        let is_ahead = move |claim: &&Claim| priority.is_none_or(|it| claim.priority < it);
        self.claims.iter().filter(is_ahead)
    }

    fn withdraw(&mut self, priority: Priority) {
        self.claims
            .retain(|it| it.priority.number != priority.number);
    }

    fn claim(&mut self, priority: Priority, operation: &Operation, place: Place) {
        self.withdraw(priority);
        let claim = Claim {
            priority,
            until: place.hlc.plus_ms(
                u64::from(CLAIM_UNITS) * UNIT_MS_MIN + u64::from(operation.claim_extension_ms),
            ),
            is_transaction: matches!(operation.action, Action::Intent(_)),
        };
        let at = self.claims.partition_point(|it| it.priority < priority);
        self.claims.insert(at, claim);
        self.claims.truncate(CLAIMS_MAX);
    }

    fn has_capacity(&self, bytes: usize) -> bool {
        let states = self.intents.iter().flat_map(Intent::states);
        let held: usize = states.map(|it| it.1.size()).sum();
        self.intents.len() < INTENTS_MAX && held + bytes <= INTENT_BYTES_MAX
    }

    fn position(&self, id: TransactionId) -> Option<usize> {
        self.intents.iter().position(|it| it.owner.tag.id == id)
    }
}

fn is_superseded(intent: &Intent, state: Option<&State>) -> bool {
    let stamp = intent.write.as_ref().and_then(State::stamp);
    stamp.is_some_and(|it| intent.committed || !it.is_regional())
        && state.and_then(State::stamp) >= stamp
}

impl StrongValue {
    /// The bytes of the row's register, followed by those that its intents write.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Bytes> {
        let written = self.locks.intents.iter().flat_map(Intent::states);
        let states = self.state.iter().chain(written.map(|it| it.1));
        states.filter_map(State::register_bytes)
    }

    /// Replaces one of [`StrongValue::values`].
    pub(crate) fn replace_value(&mut self, index: usize, bytes: Bytes) {
        let written = self.locks.intents.iter_mut().flat_map(|it| {
            let only = it.write.as_mut().filter(|_| it.versions.is_empty());
            only.into_iter()
                .chain(it.versions.iter_mut().map(|it| &mut it.1))
        });
        let states = self.state.iter_mut().chain(written);
        if let Some(value) = states.filter_map(State::register_bytes_mut).nth(index) {
            *value = bytes;
        }
        for intent in &mut self.locks.intents {
            if let Some((_, last)) = intent.versions.last() {
                intent.write = Some(last.clone());
            }
        }
    }

    /// The intents of the transactions that have locked the row and have not finished.
    pub fn intents(&self) -> &[Intent] {
        &self.locks.intents
    }

    pub(crate) fn has_intents(&self) -> bool {
        !self.intents().is_empty()
    }

    pub(crate) fn has_claims(&self) -> bool {
        !self.locks.claims.is_empty()
    }

    /// Whether an intent has a write that the state lacks, and therefore blocks every request.
    pub(crate) fn has_pending_write(&self) -> bool {
        let is_pending =
            |it: &Intent| it.write.is_some() && !is_superseded(it, self.state.as_ref());
        self.intents().iter().any(is_pending)
    }

    pub(crate) fn intent(&self, id: TransactionId) -> Option<&Intent> {
        self.intents().get(self.locks.position(id)?)
    }

    /// Whether the intent of a committed attempt blocks nothing once its value is published, and leaves room for the next group.
    pub(crate) fn can_keep_committed(&self, id: TransactionId) -> bool {
        self.intent(id).is_some_and(|it| it.write.is_some())
            && self.locks.has_capacity(INTENT_BYTES_MAX / 2)
            && self.intents().len() < INTENTS_MAX / 2
    }

    /// Whether the row can no longer tell if an attempt was prepared.
    pub(crate) fn may_have_forgotten(&self, id: TransactionId) -> bool {
        id.started < self.dedup_watermark
    }

    /// Whether a strong read at this time must wait for a transaction.
    pub(crate) fn blocks_reads(&self, at: Hlc, rules: Rules) -> bool {
        self.is_locked(false, at, rules) && !rules.broken(Mutant::ReadIgnoresIntent)
    }

    /// Whether the state is an eventual write that was absorbed after an intent was prepared, and that loses to the intent if it commits.
    pub(crate) fn has_write_behind_intent(&self) -> bool {
        let Some(stamp) = self.state.as_ref().and_then(State::stamp) else {
            return false;
        };
        self.intents().iter().any(|intent| {
            // The etag of an expired value has a suffix after the stamp.
            intent.write.is_some()
                && !is_superseded(intent, self.state.as_ref())
                && !intent.found.starts_with(&stamp.ordered_bytes())
        })
    }

    /// The answer to a step that this value has blocked.
    pub(crate) fn locked(&self, step: Option<&IntentStep>) -> IntentAnswer {
        let ahead: Vec<&Claim> = match step {
            Some(IntentStep::Prepare(it)) => self.locks.ahead_of(Some(it.priority)).collect(),
            _ => Vec::new(),
        };
        let groups = ahead.iter().filter(|it| it.is_transaction);
        let states = self
            .intents()
            .iter()
            .flat_map(|it| &it.write)
            .chain(&self.state);
        let version = states.map(State::strong_version).max().unwrap_or(0);
        IntentAnswer::Locked {
            turn: version.saturating_add(ahead.len() as u32),
            groups: groups.count() as u32,
        }
    }

    fn is_locked(&self, writes: bool, at: Hlc, rules: Rules) -> bool {
        self.intents().iter().any(|intent| match intent.write {
            Some(_) => !is_superseded(intent, self.state.as_ref()),
            None if rules.broken(Mutant::CheckDoesNotLock) => false,
            None => writes || intent.found != self.etag_at(at),
        })
    }

    /// Removes the claims that their requests have not renewed.
    pub(super) fn expire_claims(&mut self, place: Place) {
        self.locks.claims.retain(|it| it.until > place.hlc);
        if place.rules.broken(Mutant::SupersededIntentDropped) {
            let stays = |it: &Intent| it.committed || !is_superseded(it, self.state.as_ref());
            self.locks.intents.retain(stays);
        }
    }

    /// Returns whether a read or write outside a transaction must wait, and renews or removes its claim accordingly.
    pub(super) fn wait_if_locked(&mut self, operation: &Operation, place: Place) -> bool {
        let waits = match operation.action {
            Action::Read => self.blocks_reads(place.hlc, place.rules),
            _ if place.rules.broken(Mutant::WriteIgnoresIntent) => false,
            _ => {
                self.is_locked(true, place.hlc, place.rules)
                    || self
                        .locks
                        .ahead_of(operation.priority)
                        .any(|it| it.is_transaction)
            }
        };
        match operation.priority {
            Some(priority) if waits => self.locks.claim(priority, operation, place),
            Some(priority) => self.locks.withdraw(priority),
            None => {}
        }
        waits
    }

    /// Applies a step of a transaction. Only a prepare has an outcome to record. The other steps are answered from the chosen value,
    /// like reads.
    pub(super) fn apply_step(
        &mut self,
        step: &IntentStep,
        operation: &Operation,
        index: u16,
        place: Place,
    ) -> Outcome {
        match step {
            IntentStep::Prepare(prepare) => {
                let outcome = self.prepare(prepare, operation, index, place);
                match matches!(outcome, Outcome::Done { .. }) {
                    true => self.locks.withdraw(prepare.priority),
                    false => self.locks.claim(prepare.priority, operation, place),
                }
                // A rejection must be final, because the coordinator then aborts without a decision in the record.
                if let Some(id) = operation.request {
                    self.remember(id, outcome.clone(), place);
                }
                return outcome;
            }
            IntentStep::Inspect(id) => self.fence(*id, place),
            IntentStep::Read | IntentStep::Publish(..) => {}
            IntentStep::Decide {
                id,
                commit,
                published,
            } => {
                self.deps.join_causes(published);
                self.decide(*id, *commit);
            }
            IntentStep::Finish { id, commit, claim } => {
                if self.finish(*id, *commit)
                    && let Some(priority) = claim
                {
                    self.locks.claim(*priority, operation, place);
                }
            }
            IntentStep::Settle { id, published } => {
                self.deps.join_causes(published);
                self.finish(*id, true);
            }
            IntentStep::Withdraw(priority) => self.locks.withdraw(*priority),
            // An attempt does not start before its client's request ID was issued.
            IntentStep::RejectRetries(id) => {
                self.dedup_watermark = self
                    .dedup_watermark
                    .max(Hlc(id.started.0.saturating_add(1)))
            }
            IntentStep::Claim(priority) => self.locks.claim(*priority, operation, place),
        }
        Outcome::Read
    }

    fn prepare(
        &mut self,
        prepare: &Prepare,
        operation: &Operation,
        index: u16,
        place: Place,
    ) -> Outcome {
        let bytes = prepare.values().map(Bytes::len).sum();
        if self.locks.ahead_of(Some(prepare.priority)).next().is_some()
            || self.is_locked(prepare.write.is_some(), place.hlc, place.rules)
            || !self.locks.has_capacity(bytes)
        {
            return Outcome::Locked;
        }
        let found = self.etag_at(place.hlc);
        // An owner row of a unique index outlives its row only if their prepares are less than this margin apart.
        let expires = operation.ttl.is_some() || prepare.versions.iter().any(|it| it.ttl_ms > 0);
        let is_late = expires && place.hlc > prepare.owner.tag.id.started.plus_ms(OWNER_MARGIN_MS);
        let expiry = self.state.as_ref().map(State::expires_at);
        let is_touched = prepare.expires_at.is_some_and(|it| Some(it) != expiry);
        if is_late || is_touched || prepare.expect.as_ref().is_some_and(|it| *it != found) {
            return Outcome::ConditionFailed { etag: found };
        }
        if prepare.write.is_some() {
            self.deps.join_causes(&operation.deps);
        }
        let versions = self.successive_states(prepare, operation, index, place);
        let write = match versions.last() {
            Some((_, state)) => Some(state.clone()),
            None => prepare.write.clone().map(|value| {
                self.reserve_state(prepare.owner.tag, value, operation.ttl, index, place)
            }),
        };
        let etag = write.as_ref().map_or_else(Bytes::new, State::etag);
        self.locks.intents.push(Intent {
            owner: prepare.owner.clone(),
            found,
            write,
            versions,
            committed: false,
        });
        Outcome::Done { etag, total: 0 }
    }

    /// The state of a transaction's write.
    fn reserve_state(
        &mut self,
        tag: TransactionTag,
        value: Option<Bytes>,
        ttl: Option<Duration>,
        index: u16,
        place: Place,
    ) -> State {
        // Reserving the next version puts the stamp above all eventual writes that have not seen the committed value.
        self.strong_version = match place.rules.broken(Mutant::VersionNotReserved) {
            true => self.latest_version(),
            false => self.next_version(index, place),
        };
        let tag = tag.id.number().stamp_tag(place.ballot.origin);
        self.register_write(value, ttl, self.strong_version, tag, place)
    }

    /// The states of a prepare's versions. Their stamps differ only in the strong version and the transaction, so the coordinator derives
    /// all etags from the last one.
    fn successive_states(
        &mut self,
        prepare: &Prepare,
        operation: &Operation,
        index: u16,
        place: Place,
    ) -> Vec<(TransactionTag, State)> {
        let mut states: Vec<(TransactionTag, State)> = Vec::new();
        for version in &prepare.versions {
            let ttl = Some(Duration::from_millis(version.ttl_ms)).filter(|it| !it.is_zero());
            let (tag, value) = (version.tag, version.value.clone());
            let mut state = self.reserve_state(tag, value, ttl.or(operation.ttl), index, place);
            if version.keeps_ttl {
                let before = states.last().map(|it| &it.1).or(self.state.as_ref());
                state = state.keeping_expiry(before, place.hlc);
            }
            states.push((tag, state));
        }
        states
    }

    /// Records the request ID that follows the attempt's ID, which makes the attempt's prepare too old to be applied. A prepare that is already
    /// recorded is not applied again either. It keeps its outcome, from which a retry gets its etag.
    fn fence(&mut self, attempt: TransactionId, place: Place) {
        let mut id = attempt.request();
        id.seq = id.seq.saturating_add(1);
        match self.dedup.get(id.session).cloned() {
            Some(known) if known.id.seq >= attempt.seq => {
                // The watermark must cover the attempt when this entry is evicted.
                (id.seq, id.issued) = (known.id.seq, id.issued.max(known.id.issued));
                self.dedup.insert(Remembered { id, ..known });
            }
            _ => self.remember(id, Outcome::Read, place),
        }
    }

    fn decide(&mut self, id: TransactionId, commit: bool) {
        let Some(at) = self.locks.position(id) else {
            return;
        };
        let intent = &mut self.locks.intents[at];
        intent.committed |= commit;
        if !intent.committed {
            self.locks.intents.remove(at);
        } else if let Some(state) = intent.write.clone() {
            self.merge(state);
        }
    }

    /// Removes an attempt's intent, and returns whether the row had it.
    fn finish(&mut self, id: TransactionId, commit: bool) -> bool {
        let Some(at) = self.locks.position(id) else {
            return false;
        };
        // The published entry is not enough, because only one region may have stored it.
        if let Some(state) = self.locks.intents.remove(at).write.filter(|_| commit) {
            self.merge(state);
        }
        true
    }
}

impl Encode for Claim {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.priority);
        out.put(&self.until);
        out.bool(self.is_transaction);
    }
    fn decode(input: &mut Decoder) -> Decoded<Claim> {
        Ok(Claim {
            priority: input.get()?,
            until: input.get()?,
            is_transaction: input.bool("claim")?,
        })
    }
}

impl Encode for Locks {
    fn encode(&self, out: &mut Encoder) {
        put_each(out, self.intents.iter());
        put_each(out, self.claims.iter());
    }
    fn decode(input: &mut Decoder) -> Decoded<Locks> {
        Ok(Locks {
            intents: input.list("intents")?,
            claims: input.list("claims")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Claim, Locks);
