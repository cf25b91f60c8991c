//! The steps of a transaction on one row, their answers, and the *intent* with which an attempt locks the row.
//!
//! `transaction.rs` explains the protocol, and `strong_value/locks.rs` applies the steps.

use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::Row;
use crate::limits::transactions::LOCK_BACKOFF_MS_MAX;
use crate::record::transaction::{TransactionId, TransactionTag};
use crate::register::operation::NO_ETAG;
use crate::session::Context;
use crate::value::State;

/// The rank of a request among those that wait for a row. The lowest goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Priority {
    /// When the request started.
    pub since: Hlc,
    /// A random number that breaks ties, and identifies the request's claims.
    pub number: u64,
}

/// The mean pause before a request tries a locked row again, after it has waited for `waited` in total.
pub(crate) fn lock_backoff(round_trip: Duration, waited: Duration) -> Duration {
    let (least, most) = (
        Duration::from_millis(1),
        Duration::from_millis(LOCK_BACKOFF_MS_MAX),
    );
    (round_trip / 4).min(most) + (waited / 16).clamp(least, most)
}

/// Describes the attempt that owns an intent, so that any node can complete the attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The attempt's ID, and the number of rows that it writes in this row's keyspace.
    pub tag: TransactionTag,
    /// The row of the transaction's record.
    pub record: Row,
    /// The time after which an acceptor that still has the intent starts recovery.
    pub timeout_ms: u32,
    /// In the record, all other rows of the attempt. Empty in those rows. If the list contains the record itself, the rows after it were
    /// prepared before the record.
    pub rows: Vec<Row>,
}

/// An attempt's lock on a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Intent {
    /// The attempt.
    pub owner: Owner,
    /// The row's etag when it was prepared.
    pub found: Bytes,
    /// The complete new state, or `None` for a *check*, which only keeps the row from changing.
    pub write: Option<State>,
    /// The states that [`Prepare::versions`] has produced, each with the tag of its transaction. The last one is `write`.
    pub versions: Vec<(TransactionTag, State)>,
    /// In a record, whether the attempt is decided as committed. In another row of a regional keyspace, whether the row has absorbed the
    /// published value.
    pub committed: bool,
}

impl Intent {
    /// The etag of the new value, or empty for a check.
    pub fn etag(&self) -> Bytes {
        self.write.as_ref().map_or_else(Bytes::new, State::etag)
    }

    /// The states that a commit publishes, in order, each with the tag of its transaction.
    pub fn states(&self) -> impl Iterator<Item = (TransactionTag, &State)> {
        let only = self.write.iter().filter(|_| self.versions.is_empty());
        let only = only.map(|state| (self.owner.tag, state));
        only.chain(self.versions.iter().map(|(tag, state)| (*tag, state)))
    }
}

/// One transaction's write in a prepare.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewVersion {
    /// The transaction, and the number of rows that it writes in this row's keyspace.
    pub tag: TransactionTag,
    /// The new value, or `None` for a delete.
    pub value: Option<Bytes>,
    /// The value's time to live in milliseconds, or 0 for the keyspace's default.
    pub ttl_ms: u64,
    /// Whether the value takes the expiry of the value that it replaces, if there is one.
    pub keeps_ttl: bool,
}

/// A request to add an intent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prepare {
    /// The attempt.
    pub owner: Owner,
    /// The transaction's rank. A rejected prepare leaves a claim with it.
    pub priority: Priority,
    /// The etag that the row must have, or `None` if the transaction has not read the row.
    pub expect: Option<Bytes>,
    /// The expiry that the version with that etag must have, if the transaction depends on it. A touch changes only the expiry.
    pub expires_at: Option<Hlc>,
    /// The new value, `Some(None)` for a delete, or `None` for a check.
    pub write: Option<Option<Bytes>>,
    /// The successive writes of combined transactions, or one write that keeps its expiry. The last one has the value of `write`. Empty
    /// for any other prepare.
    pub versions: Vec<NewVersion>,
}

impl Prepare {
    /// A prepare that cannot add an intent. With the request ID of an earlier prepare, it gets the recorded outcome of that prepare.
    pub(crate) fn recall(owner: Owner, priority: Priority) -> Prepare {
        Prepare {
            owner,
            priority,
            expect: Some(NO_ETAG),
            expires_at: None,
            write: None,
            versions: Vec::new(),
        }
    }

    /// The values that the prepare writes, in order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Bytes> {
        let only = self.write.iter().filter(|_| self.versions.is_empty());
        only.chain(self.versions.iter().map(|it| &it.value))
            .flatten()
    }

    /// Whether the prepare only requests the outcome of an earlier prepare.
    pub fn is_recall(&self) -> bool {
        self.write.is_none() && self.expect == Some(NO_ETAG)
    }
}

/// A strong operation of a transaction on one row. Every step except a prepare can safely be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IntentStep {
    /// A strong read that reports a lock instead of waiting for it.
    Read,
    /// Adds an intent, unless the row is locked or lacks the expected etag or expiry. It needs the attempt's request ID.
    Prepare(Box<Prepare>),
    /// Reports the attempt's intent, and ensures that a late prepare of the attempt is never applied.
    Inspect(TransactionId),
    /// Logs the value of a committed attempt. This needs no other region if the replica's own slot has the intent with this etag. The
    /// etag is that of the chosen intent, or empty if it is unknown.
    Publish(TransactionId, Bytes),
    /// Commits or removes the intent in a record. The first decision is final.
    Decide {
        /// The attempt.
        id: TransactionId,
        /// The proposed decision.
        commit: bool,
        /// The published writes. The session token of a replayed reply includes them.
        published: Context,
    },
    /// Removes an intent.
    Finish {
        /// The attempt.
        id: TransactionId,
        /// Whether to merge the intent's value into the row.
        commit: bool,
        /// The claim that replaces the intent, if the transaction will try again.
        claim: Option<Priority>,
    },
    /// Removes the claim of a transaction that has stopped waiting.
    Withdraw(Priority),
    /// Adds or renews the claim of a transaction that only reads the row, so that younger writes wait for its next read.
    Claim(Priority),
    /// Makes a record reject all further attempts of this attempt's transaction, which then has an unknown outcome.
    RejectRetries(TransactionId),
    /// Finishes a committed intent in a record that does not hold the decision.
    Settle {
        /// The attempt.
        id: TransactionId,
        /// The published writes. The session token of a replayed reply includes them.
        published: Context,
    },
}

impl IntentStep {
    /// The word used in metrics and logs.
    pub fn name(&self) -> &'static str {
        match self {
            IntentStep::Read => "validate",
            IntentStep::Prepare(_) => "prepare",
            IntentStep::Inspect(_) => "inspect",
            IntentStep::Publish(..) => "publish",
            IntentStep::Decide { .. } => "decide",
            IntentStep::Finish { .. } => "finish",
            IntentStep::Withdraw(_) => "withdraw",
            IntentStep::Claim(_) => "claim",
            IntentStep::RejectRetries(_) => "reject_retries",
            IntentStep::Settle { .. } => "settle",
        }
    }

    /// Whether the step can leave a claim on its row.
    pub(crate) fn may_claim(&self) -> bool {
        matches!(
            self,
            IntentStep::Prepare(_)
                | IntentStep::Claim(_)
                | IntentStep::Finish { claim: Some(_), .. }
        )
    }

    /// The largest value that a prepare writes.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            IntentStep::Prepare(prepare) => prepare.values().max_by_key(|it| it.len()),
            _ => None,
        }
    }

    /// The approximate number of bytes that the step adds to a message.
    pub fn size(&self) -> usize {
        let IntentStep::Prepare(prepare) = self else {
            return 0;
        };
        let keys: usize = prepare
            .owner
            .rows
            .iter()
            .map(|it| it.as_bytes().len())
            .sum();
        let values: usize = prepare.values().map(Bytes::len).sum();
        keys + values + prepare.versions.len() * size_of::<TransactionTag>()
    }
}

/// The answer to an [`IntentStep`]. A successful read gets the answer of an ordinary read instead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IntentAnswer {
    /// The prepare succeeded. The etag is that of the new value, or empty for a check.
    Prepared(Bytes),
    /// An intent or a claim blocked the read or the prepare.
    Locked {
        /// The strong version that the row will probably have when the requests that go first have written it once each.
        turn: u32,
        /// The number of transactions among those requests that have no intent yet. Each can be a group that writes many versions.
        groups: u32,
    },
    /// The prepare found another etag or expiry.
    Stale,
    /// After the step, the row has the attempt's intent.
    Held {
        /// See [`Intent::committed`].
        committed: bool,
        /// See [`Intent::etag`].
        etag: Bytes,
        /// For an inspection, [`Owner::rows`].
        rows: Vec<Row>,
    },
    /// After the step, the row has no intent of the attempt.
    Absent,
    /// An inspection found no intent, but the row is regional and may have lost the intent with a disk.
    Forgotten,
}

impl IntentAnswer {
    /// The etag of the intent that the step has added or found, or else empty.
    pub(crate) fn etag(&self) -> Bytes {
        match self {
            IntentAnswer::Prepared(etag) | IntentAnswer::Held { etag, .. } => etag.clone(),
            IntentAnswer::Locked { .. }
            | IntentAnswer::Stale
            | IntentAnswer::Absent
            | IntentAnswer::Forgotten => Bytes::new(),
        }
    }
}

/// An attempt that has left intents behind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Abandoned {
    /// The attempt.
    pub id: TransactionId,
    /// The row of its deciding record.
    pub record: Row,
    /// Rows that may have its intents. The list need not be complete.
    pub rows: Vec<Row>,
    /// The timeout in its intents, which grows with its size.
    pub timeout: Duration,
}

impl Encode for Priority {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.since);
        out.number(self.number);
    }
    fn decode(input: &mut Decoder) -> Decoded<Priority> {
        Ok(Priority {
            since: input.get()?,
            number: input.number("priority")?,
        })
    }
}

impl Encode for Owner {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.tag);
        out.put(&self.record);
        out.number(self.timeout_ms.into());
        out.list(self.rows.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<Owner> {
        Ok(Owner {
            tag: input.get()?,
            record: input.get()?,
            timeout_ms: input.small("intent timeout")?,
            rows: input.list("rows")?,
        })
    }
}

/// Takes the place of the flag for a present write, and is followed by a list of versions.
const HAS_VERSIONS: u8 = 2;

/// Writes the flag and the versions, or else the flag and the single write.
fn encode_write<W: Encode, V: Encode + Clone>(
    out: &mut Encoder,
    write: Option<&W>,
    versions: &[V],
) {
    if versions.is_empty() {
        return out.option(write);
    }
    out.u8(HAS_VERSIONS);
    out.list(versions.iter().cloned());
}

/// Reads what [`encode_write`] has written. `write_of` derives the write from the last version.
fn decode_write<W: Encode, V: Encode>(
    input: &mut Decoder,
    write_of: impl FnOnce(&V) -> W,
) -> Decoded<(Option<W>, Vec<V>)> {
    let what = "write";
    match input.u8(what)? {
        0 => Ok((None, Vec::new())),
        1 => Ok((Some(input.get()?), Vec::new())),
        HAS_VERSIONS => {
            let versions: Vec<V> = input.list("versions")?;
            let last = versions.last().ok_or(DecodeError::Malformed { what })?;
            Ok((Some(write_of(last)), versions))
        }
        _ => Err(DecodeError::Malformed { what }),
    }
}

impl Encode for Intent {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.owner);
        out.bytes(&self.found);
        encode_write(out, self.write.as_ref(), &self.versions);
        out.bool(self.committed);
    }
    fn decode(input: &mut Decoder) -> Decoded<Intent> {
        let (owner, found) = (input.get()?, input.bytes("etag")?);
        let (write, versions) = decode_write(input, |it: &(TransactionTag, State)| it.1.clone())?;
        Ok(Intent {
            owner,
            found,
            write,
            versions,
            committed: input.bool("decision")?,
        })
    }
}

/// A value, or `None` for a delete.
#[derive(Clone, PartialEq, Eq, Debug)]
struct NewValue(Option<Bytes>);

impl Encode for NewValue {
    fn encode(&self, out: &mut Encoder) {
        out.option(self.0.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<NewValue> {
        input.option().map(NewValue)
    }
}

impl Encode for NewVersion {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.tag);
        out.option(self.value.as_ref());
        out.number(self.ttl_ms);
        out.bool(self.keeps_ttl);
    }
    fn decode(input: &mut Decoder) -> Decoded<NewVersion> {
        Ok(NewVersion {
            tag: input.get()?,
            value: input.option()?,
            ttl_ms: input.number("time to live")?,
            keeps_ttl: input.bool("kept expiry")?,
        })
    }
}

/// Takes the place of the flag for a present etag, and is followed by the etag and an expiry.
const HAS_EXPIRY: u8 = 2;

impl Encode for Prepare {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.owner);
        out.put(&self.priority);
        match self.expect.as_ref().zip(self.expires_at) {
            Some((etag, expires_at)) => {
                out.u8(HAS_EXPIRY);
                out.put(etag);
                out.put(&expires_at);
            }
            None => out.option(self.expect.as_ref()),
        }
        let write = self.write.clone().map(NewValue);
        encode_write(out, write.as_ref(), &self.versions);
    }
    fn decode(input: &mut Decoder) -> Decoded<Prepare> {
        let (owner, priority, what) = (input.get()?, input.get()?, "expected version");
        let (expect, expires_at) = match input.u8(what)? {
            0 => (None, None),
            1 => (Some(input.get()?), None),
            HAS_EXPIRY => (Some(input.get()?), Some(input.get()?)),
            _ => return Err(DecodeError::Malformed { what }),
        };
        let (write, versions) = decode_write(input, |it: &NewVersion| NewValue(it.value.clone()))?;
        Ok(Prepare {
            owner,
            priority,
            expect,
            expires_at,
            write: write.map(|it| it.0),
            versions,
        })
    }
}

impl Encode for IntentStep {
    fn encode(&self, out: &mut Encoder) {
        match self {
            IntentStep::Read => out.u8(0),
            IntentStep::Prepare(prepare) => {
                out.u8(1);
                out.put(&**prepare);
            }
            IntentStep::Inspect(id) => {
                out.u8(2);
                out.put(id);
            }
            IntentStep::Publish(id, etag) => {
                out.u8(3);
                out.put(id);
                out.bytes(etag);
            }
            IntentStep::Decide {
                id,
                commit,
                published,
            } => {
                out.u8(4);
                out.put(id);
                out.bool(*commit);
                out.put(published);
            }
            IntentStep::Finish { id, commit, claim } => {
                out.u8(5);
                out.put(id);
                out.bool(*commit);
                out.option(claim.as_ref());
            }
            IntentStep::Withdraw(priority) => {
                out.u8(6);
                out.put(priority);
            }
            IntentStep::Claim(priority) => {
                out.u8(7);
                out.put(priority);
            }
            IntentStep::RejectRetries(id) => {
                out.u8(8);
                out.put(id);
            }
            IntentStep::Settle { id, published } => {
                out.u8(9);
                out.put(id);
                out.put(published);
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<IntentStep> {
        let what = "transaction step";
        Ok(match input.u8(what)? {
            0 => IntentStep::Read,
            1 => IntentStep::Prepare(Box::new(input.get()?)),
            2 => IntentStep::Inspect(input.get()?),
            3 => IntentStep::Publish(input.get()?, input.bytes("etag")?),
            4 => IntentStep::Decide {
                id: input.get()?,
                commit: input.bool("decision")?,
                published: input.get()?,
            },
            5 => IntentStep::Finish {
                id: input.get()?,
                commit: input.bool("decision")?,
                claim: input.option()?,
            },
            6 => IntentStep::Withdraw(input.get()?),
            7 => IntentStep::Claim(input.get()?),
            8 => IntentStep::RejectRetries(input.get()?),
            9 => IntentStep::Settle {
                id: input.get()?,
                published: input.get()?,
            },
            _ => return Err(DecodeError::Malformed { what }),
        })
    }
}

impl Encode for IntentAnswer {
    fn encode(&self, out: &mut Encoder) {
        match self {
            IntentAnswer::Prepared(etag) => {
                out.u8(0);
                out.bytes(etag);
            }
            IntentAnswer::Locked { turn, groups: 0 } => {
                out.u8(1);
                out.number((*turn).into());
            }
            IntentAnswer::Locked { turn, groups } => {
                out.u8(6);
                out.number((*turn).into());
                out.number((*groups).into());
            }
            IntentAnswer::Stale => out.u8(2),
            IntentAnswer::Held {
                committed,
                etag,
                rows,
            } => {
                out.u8(3);
                out.bool(*committed);
                out.bytes(etag);
                out.list(rows.iter().cloned());
            }
            IntentAnswer::Absent => out.u8(4),
            IntentAnswer::Forgotten => out.u8(5),
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<IntentAnswer> {
        let what = "answer to a transaction step";
        Ok(match input.u8(what)? {
            0 => IntentAnswer::Prepared(input.bytes("etag")?),
            1 => IntentAnswer::Locked {
                turn: input.small("strong version")?,
                groups: 0,
            },
            2 => IntentAnswer::Stale,
            3 => IntentAnswer::Held {
                committed: input.bool("decision")?,
                etag: input.bytes("etag")?,
                rows: input.list("rows")?,
            },
            4 => IntentAnswer::Absent,
            5 => IntentAnswer::Forgotten,
            6 => IntentAnswer::Locked {
                turn: input.small("strong version")?,
                groups: input.small("number of groups")?,
            },
            _ => return Err(DecodeError::Malformed { what }),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(
    Priority,
    Owner,
    Intent,
    NewValue,
    NewVersion,
    Prepare,
    IntentStep,
    IntentAnswer
);
