//! The stored forms of a row ([`Record`]) and of a log entry ([`Entry`]).
//!
//! A replica's rows, its *eventual view*, are the merge of all log entries that it has applied, either one at a time or by copying another
//! replica's rows.
//!
//! A *session context* records the writes that a client's session has seen.

#[cfg(feature = "mutants")]
mod mutants;
pub(crate) mod transaction;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{RegionId, Row};
use crate::mutants::{Mutant, Rules};
use crate::session::{Context, Writer};
use crate::value::State;
use crate::version::{Ballot, Tag};

/// The ID that a client assigns to a request, so that a retry takes effect at most once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestId {
    /// The random ID of the client session.
    pub session: u64,
    /// The request's number, which increases within its session.
    pub seq: u32,
    /// A server timestamp that the session received in a reply before it made the request. A node that has discarded old request IDs uses
    /// it to tell whether this request may be one of them.
    pub issued: Hlc,
}

/// One changed row of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The row.
    pub row: Row,
    /// The state to merge into the row.
    pub state: State,
    /// The ballot under which this state was chosen, or [`Ballot::ZERO`] for an eventual write.
    pub chosen: Ballot,
}

/// One entry of a replication log. Each log belongs to one shard and has one writer, its *origin*. The entry's ID (its origin and sequence
/// number) is part of its storage key.
///
/// Every change is a merge, so it is safe to apply an entry twice, or in any order relative to other origins. The
/// entries of one origin are applied in sequence order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The timestamp of the write, or of the last put if the puts of a batch write share the entry. It increases along an origin's log.
    pub hlc: Hlc,
    /// The session context of the client that wrote the entry: the writes on which this entry causally depends.
    pub deps: Context,
    /// The ID of the request that created the entry, which is used to detect a retry.
    pub request: Option<RequestId>,
    /// The changes, which are applied atomically.
    pub changes: Vec<Change>,
    /// Fields that older versions do not know, but preserve and forward. From stored format 4 on, the first field is the time at which the
    /// changes took effect, if that was before they were logged. The tag of a transaction can follow. From stored format 5 on, the
    /// maximum time is instead followed by the sessions of the further requests that share the entry. From stored format 6 on, the
    /// time just below the maximum marks a touch.
    pub extension: Bytes,
}

/// The start of the extension of an entry that several requests share. As a time, it is never before the entry's timestamp.
const SHARED: [u8; 8] = u64::MAX.to_be_bytes();

/// The extension of the entry of an eventual or session touch. As a time, it is never before the entry's timestamp.
const TOUCH: [u8; 8] = (u64::MAX - 1).to_be_bytes();

impl Entry {
    /// The extension of an entry whose changes took effect at this earlier time.
    pub(crate) fn extension_for(took_effect: Hlc) -> Bytes {
        Bytes::copy_from_slice(&took_effect.0.to_be_bytes())
    }

    /// The extension of an entry that also has the puts of requests with these sessions. Their IDs are otherwise equal to `request`.
    pub(crate) fn extension_for_sessions(sessions: &[u64]) -> Bytes {
        let mut extension = Vec::with_capacity(SHARED.len() + size_of_val(sessions));
        extension.extend_from_slice(&SHARED);
        for session in sessions {
            extension.extend_from_slice(&session.to_be_bytes());
        }
        extension.into()
    }

    /// The extension that [`Entry::is_touch`] recognizes.
    pub(crate) fn extension_for_touch() -> Bytes {
        Bytes::from_static(&TOUCH)
    }

    /// Whether the entry only extends the expiry of a version that another entry has written. A strong touch is logged like any other
    /// chosen value instead.
    pub fn is_touch(&self) -> bool {
        self.extension[..] == TOUCH
    }

    /// The IDs of all requests that created the entry.
    pub fn request_ids(&self) -> impl Iterator<Item = RequestId> + '_ {
        let listed = self.extension.strip_prefix(&SHARED).unwrap_or_default();
        let (sessions, _) = listed.as_chunks::<8>();
        self.request.into_iter().flat_map(move |first| {
            let further = sessions.iter().map(move |session| RequestId {
                session: u64::from_be_bytes(*session),
                ..first
            });
            std::iter::once(first).chain(further)
        })
    }

    /// The timestamp that a change would have in an entry of its own. Each put of a shared entry has its own, unless the entry was
    /// appended again after a seal, which gives all of them one new timestamp.
    pub fn hlc_of(&self, change: &Change) -> Hlc {
        let written = |it: &Change| it.state.stamp().map(|stamp| stamp.hlc);
        let has_own = self.extension.starts_with(&SHARED)
            && self.changes.last().and_then(written) == Some(self.hlc);
        written(change).filter(|_| has_own).unwrap_or(self.hlc)
    }

    /// The timestamp of the first change. A closed timestamp must stay below it until the entry is applied, because tombstone collection
    /// and restores assume that every version up to a closed timestamp has arrived.
    pub fn first_hlc(&self) -> Hlc {
        self.changes.first().map_or(self.hlc, |it| self.hlc_of(it))
    }

    /// Whether the entry's node has logged a chosen value in place of its proposer, before it had any other entry with that value.
    pub(crate) fn is_late_copy(&self) -> bool {
        self.took_effect() < self.hlc
    }

    /// The time from which the changes count in a backup.
    pub(crate) fn took_effect(&self) -> Hlc {
        let stated = self
            .extension
            .first_chunk()
            .map(|it| Hlc(u64::from_be_bytes(*it)));
        stated.map_or(self.hlc, |it| it.min(self.hlc))
    }
}

/// A row of the eventual view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// The merge of all applied changes.
    pub state: State,
    /// The writes on which `state` causally depends: the merged session contexts of the clients whose writes are visible in `state`.
    pub deps: Context,
    /// The timestamp of the last entry that changed the row, for each region or node.
    pub touched: Context,
    /// The highest Paxos ballot that an applied log entry reports as chosen for this row. A strong read uses it as proof that the value of
    /// that ballot was chosen.
    pub chosen: Ballot,
    /// Whether the row is a tombstone that the replicas have agreed to remove. A local write is still ordered after such a tombstone, but
    /// any incoming change wins over it.
    pub retired: bool,
}

impl Record {
    /// The time at which the row was deleted or expires. Returns `None` if the row stays live, or if tombstone collection is not
    /// allowed to remove it.
    pub(crate) fn ends(&self) -> Option<Hlc> {
        let ends = self.state.is_collectable() && !self.state.is_found(Hlc(u64::MAX));
        ends.then(|| self.touched.newest().max(self.state.expires_at()))
    }

    /// Whether the row is a register whose winning write belongs to the ballot `chosen`. Its state then equals the value of that ballot,
    /// except that a touch may have extended it.
    pub(crate) fn is_chosen_write(&self) -> bool {
        let tag = self.state.stamp().map(|it| it.tag);
        self.chosen != Ballot::ZERO
            && matches!(tag, Some(Tag::Strong(ballot, _)) if ballot == self.chosen)
    }

    /// The context that a session gains by reading this row.
    pub fn context(&self) -> Context {
        let mut context = self.touched.clone();
        context.join(&self.deps);
        context
    }

    /// The bytes by which replicas compare a row. They are equal exactly if the visible states are equal. Digests and
    /// sketches use only these bytes, because the other fields can depend on the order in which entries arrived.
    ///
    /// Returns `None` for a retired row, because any change wins over it and some replicas have already removed it.
    pub fn compared(&self) -> Option<[u8; 16]> {
        (!self.retired).then(|| self.state.digest().to_be_bytes())
    }

    /// The bytes by which repair compares a row. They differ from [`Record::compared`] only under a mutant.
    pub fn compared_under(&self, rules: Rules) -> Option<[u8; 16]> {
        #[cfg(feature = "mutants")]
        if rules.broken(Mutant::RepairIgnoresExpiry) {
            return self.without_expiry().compared();
        }
        #[cfg(not(feature = "mutants"))]
        let _ = rules;
        self.compared()
    }

    /// Merges another replica's record of the row into this record.
    pub fn join(&mut self, other: Record) {
        let mine = self.state.clone();
        if self.state.merge(&other.state) {
            // The row was written again after the deletion.
            self.retired = false;
            self.touched.join(&other.touched);
            // A register shows one write, so it keeps only the winner's dependencies. Other types keep those of all
            // writes.
            match self.state {
                State::Register(_) => self.deps = other.deps,
                _ => self.deps.join_causes(&other.deps),
            }
        } else if mine == other.state {
            self.touched.join(&other.touched);
        }
        self.chosen = self.chosen.max(other.chosen);
    }

    /// Applies one change of `entry`, which was written in `region`. Returns the new record, and whether its value
    /// changed.
    pub fn apply(
        before: Option<Record>,
        region: RegionId,
        entry: &Entry,
        change: &Change,
        rules: Rules,
    ) -> (Record, bool) {
        Record::apply_from(before, Writer { region, node: None }, entry, change, rules)
    }

    /// Like [`Record::apply`], but can also record the node that has written the entry.
    pub(crate) fn apply_from(
        before: Option<Record>,
        writer: Writer,
        entry: &Entry,
        change: &Change,
        rules: Rules,
    ) -> (Record, bool) {
        let before = before.filter(|it| !it.retired || rules.broken(Mutant::RetiredWins));
        let Some(mut record) = before else {
            let mut record = Record {
                state: change.state.clone(),
                deps: entry.deps.clone(),
                touched: Context::new(),
                chosen: change.chosen,
                retired: false,
            };
            record.touched.add_write(writer, entry.hlc);
            return (record, true);
        };
        #[cfg(feature = "mutants")]
        if rules.broken(Mutant::AdditiveCounterEntries) && record.add_counter(writer, entry, change)
        {
            return (record, true);
        }
        let changed = record.state.merge(&change.state);
        #[cfg(feature = "mutants")]
        if let State::Element(element) = &mut record.state
            && rules.broken(Mutant::RemovalForgotten)
        {
            element.forget_removed();
        }
        if changed {
            let is_quota = matches!(record.state, State::Quota(_));
            if !(is_quota && rules.broken(Mutant::QuotaChangeNotInToken)) {
                record.touched.add_write(writer, entry.hlc);
            }
            // A register shows one write, so it keeps only the winner's dependencies. Other types keep those of all
            // writes.
            if matches!(record.state, State::Register(_)) {
                record.deps = entry.deps.clone();
            } else {
                record.deps.join_causes(&entry.deps);
            }
        }
        record.chosen = record.chosen.max(change.chosen);
        (record, changed)
    }
}

impl Encode for RequestId {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.session);
        out.number(u64::from(self.seq));
        out.put(&self.issued);
    }
    fn decode(input: &mut Decoder) -> Decoded<RequestId> {
        Ok(RequestId {
            session: input.number("session")?,
            seq: input.small("request seq")?,
            issued: input.get()?,
        })
    }
}

impl Encode for Change {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.row);
        out.put(&self.state);
        out.put(&self.chosen);
    }
    fn decode(input: &mut Decoder) -> Decoded<Change> {
        Ok(Change {
            row: input.get()?,
            state: input.get()?,
            chosen: input.get()?,
        })
    }
}

impl Encode for Entry {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.hlc);
        out.put(&self.deps);
        out.option(self.request.as_ref());
        out.number(self.changes.len() as u64);
        for change in &self.changes {
            out.put(change);
        }
        out.bytes(&self.extension);
    }
    fn decode(input: &mut Decoder) -> Decoded<Entry> {
        Ok(Entry {
            hlc: input.get()?,
            deps: input.get()?,
            request: input.option()?,
            changes: input.list("changes")?,
            extension: input.bytes("extension")?,
        })
    }
    fn to_record(&self) -> Bytes {
        let size = |it: &Change| it.row.as_bytes().len() + it.state.size();
        let changes: usize = self.changes.iter().map(size).sum();
        Encoder::sized_record(self, changes + self.extension.len(), self.changes.len() + 1)
    }
}

impl Encode for Record {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.state);
        out.put(&self.deps);
        out.put(&self.touched);
        out.put(&self.chosen);
        out.bool(self.retired);
    }
    fn decode(input: &mut Decoder) -> Decoded<Record> {
        Ok(Record {
            state: input.get()?,
            deps: input.get()?,
            touched: input.get()?,
            chosen: input.get()?,
            retired: input.bool("retired")?,
        })
    }
    fn to_record(&self) -> Bytes {
        // The parts are the state and the contexts.
        Encoder::sized_record(self, self.state.size(), 2)
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(RequestId, Change, Entry, Record);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Dot, Stamp};

    #[test]
    fn only_the_puts_of_a_shared_entry_have_their_own_timestamps() {
        let put = |hlc: u64| {
            let stamp = Stamp {
                strong_version: 0,
                hlc: Hlc(hlc),
                tag: Tag::Entry(Dot {
                    origin: Ballot::ZERO.origin,
                    seq: 1,
                }),
            };
            Change {
                row: Row::FIRST,
                state: State::written(stamp, None, None),
                chosen: Ballot::ZERO,
            }
        };
        let times = |hlc: u64, extension: Bytes| {
            let entry = Entry {
                hlc: Hlc(hlc),
                deps: Context::new(),
                request: None,
                changes: vec![put(4), put(5), put(6)],
                extension,
            };
            (entry.first_hlc().0, entry.hlc_of(&entry.changes[1]).0)
        };
        let shared = Entry::extension_for_sessions(&[]);
        assert_eq!(times(6, shared.clone()), (4, 5));
        // The entry was appended again after a seal.
        assert_eq!(times(9, shared), (9, 9));
        assert_eq!(times(6, Bytes::new()), (6, 6));
    }

    #[test]
    fn a_shared_entry_lists_its_requests_and_is_not_taken_for_a_transaction() {
        let id = |session: u64| RequestId {
            session,
            seq: 2,
            issued: Hlc(3),
        };
        // These bytes would also decode as the tag of a transaction.
        let session = u64::from_be_bytes([1; 8]);
        let entry = Entry {
            hlc: Hlc(4),
            deps: Context::new(),
            request: Some(id(1)),
            changes: Vec::new(),
            extension: Entry::extension_for_sessions(&[session, 5]),
        };
        assert!(entry.request_ids().eq([id(1), id(session), id(5)]));
        assert_eq!((entry.transaction(), entry.took_effect()), (None, Hlc(4)));
        let extension = Entry::extension_for(Hlc(1));
        assert!(Entry { extension, ..entry }.request_ids().eq([id(1)]));
    }
}
