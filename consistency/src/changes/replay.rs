//! Log entries for continuous backups, and their replay.
//!
//! In an ordinary change stream, a change of a counter or set contains the row's state at the time of the read, so it cannot rebuild an
//! earlier state. [`read_log`](super::read_log) instead returns each delta as it was logged. The state of a row at a time is the merge of
//! its deltas up to that time, with one exception.
//!
//! The exception is tombstone collection. Each write records how many strong writes to its row it has seen, and a merge prefers the write
//! with the higher count. After a tombstone is collected, that count can start again at 0, so merging the old tombstone would hide the
//! later writes. Collection is not logged. Each [`LoggedChange`] therefore says up to when tombstones were collected before the write, and
//! [`RowState`] drops such a tombstone.

pub(super) mod transactions;

use std::time::Duration;

use bytes::Bytes;

use super::{ChangeReader, Kind, RowChange};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{RegionId, RowParts};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::{Change, Entry, Record};
use crate::request::Found;
use crate::transaction::TransactionTag;
use crate::value::State;

/// The flags for the optional fields of an encoded [`LoggedChange`].
const HAS_ELEMENT: u8 = 1;
const HAS_TRANSACTION: u8 = 2;

/// The change of one row in a log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedChange {
    /// The row that changed.
    pub row: RowParts,
    /// The delta to merge into the row.
    pub state: State,
    /// The time of the change. It is the timestamp of the log entry, except for a strong write that was logged late, and for a
    /// transaction's write, which counts at the start of the transaction.
    pub logged: Hlc,
    /// If the row was deleted or had expired by this time, its tombstone was collected before this change. [`Hlc::ZERO`] if no
    /// tombstone of the row was collected.
    pub forgotten: Hlc,
    /// The tag, if the entry published a transaction's write.
    pub transaction: Option<TransactionTag>,
}

impl LoggedChange {
    /// Creates a change from its fields.
    pub fn new(row: RowParts, state: State, logged: Hlc, forgotten: Hlc) -> LoggedChange {
        LoggedChange {
            row,
            state,
            logged,
            forgotten,
            transaction: None,
        }
    }
}

impl Encode for LoggedChange {
    fn encode(&self, out: &mut Encoder) {
        out.bytes(&self.row.partition);
        out.bytes(&self.row.sort);
        let element = self.row.element.as_ref();
        out.u8(element.map_or(0, |_| HAS_ELEMENT) | self.transaction.map_or(0, |_| HAS_TRANSACTION));
        if let Some(element) = element {
            out.put(element);
        }
        out.put(&self.state);
        out.put(&self.logged);
        out.put(&self.forgotten);
        if let Some(tag) = &self.transaction {
            out.put(tag);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<LoggedChange> {
        let (partition, sort) = (input.bytes("key")?, input.bytes("sort key")?);
        let flags = input.u8("flags")?;
        if flags & !(HAS_ELEMENT | HAS_TRANSACTION) != 0 {
            return Err(DecodeError::Malformed { what: "flags" });
        }
        Ok(LoggedChange {
            row: RowParts {
                partition,
                sort,
                element: (flags & HAS_ELEMENT != 0)
                    .then(|| input.get())
                    .transpose()?,
            },
            state: input.get()?,
            logged: input.get()?,
            forgotten: input.get()?,
            transaction: (flags & HAS_TRANSACTION != 0)
                .then(|| input.get())
                .transpose()?,
        })
    }
}

/// Computes [`LoggedChange::forgotten`] for an entry. Tombstones are kept for at least `retention`, and those up to `retired` may have
/// been collected. `stored` reads the row's current record.
fn collected_before(
    logged: Hlc,
    retired: Hlc,
    retention: Duration,
    stored: impl FnOnce() -> Result<Option<Record>, Damaged>,
) -> Result<Hlc, Damaged> {
    // A tombstone certainly still exists during the first half of its retention, which leaves an ample margin for clock skew.
    let concurrent_ms = u64::try_from(retention.as_millis() / 2).unwrap_or(u64::MAX);
    let earlier = Hlc::from_ms(logged.ms().saturating_sub(concurrent_ms));
    let forgotten = retired.min(earlier);
    if forgotten == Hlc::ZERO {
        return Ok(Hlc::ZERO);
    }
    // A write from an isolated region can arrive while an old tombstone still exists, and lose to it. Return zero for such a write, so
    // that the replay keeps the tombstone. The write has lost if the tombstone is still stored, or if the row is absent although the
    // write is too recent to have been collected.
    let has_lost = match stored()? {
        Some(record) => record.ends().is_some_and(|ended| ended <= forgotten),
        None => retired < logged,
    };
    Ok(if has_lost { Hlc::ZERO } else { forgotten })
}

impl ChangeReader<'_> {
    /// Reports one change of an entry, with the encoded [`LoggedChange`] as its value.
    pub(super) fn report_logged(
        &mut self,
        change: &Change,
        region: RegionId,
        entry: &Entry,
    ) -> Result<(), Damaged> {
        let (transaction, rules) = (entry.transaction(), self.resolved.rules);
        debug_assert!(
            transaction.is_none_or(|it| it.id.started <= entry.hlc) || rules.has_mutant(),
            "a transaction must start before its entries"
        );
        let hlc = entry.took_effect();
        let row = change.row.parts().ok_or_else(|| Damaged {
            family: Family::Log,
            key: change.row.as_bytes().clone(),
            what: "a log entry contains an invalid row key".to_owned(),
        })?;
        let (retired, retention) = (self.resolved.retired, self.resolved.tombstone_retention);
        let forgotten = collected_before(hlc, retired, retention, || self.record(&change.row))?;
        // A touch never starts a row again, however long after a delete it was made in an isolated region.
        let forgotten = if entry.is_touch() || rules.broken(Mutant::ReplayKeepsTombstone) {
            Hlc::ZERO
        } else {
            forgotten
        };
        let logged = LoggedChange {
            transaction,
            ..LoggedChange::new(row, change.state.clone(), hlc, forgotten)
        };
        self.changes.push(RowChange {
            kind: Kind::Put,
            row: change.row.clone(),
            found: Found::Value(logged.to_record()),
            etag: Bytes::new(),
            current: true,
            expires_at: Hlc::ZERO,
            hlc,
            region: Some(region),
            logged: entry.hlc,
        });
        Ok(())
    }
}

/// The state of one row while its logged changes are replayed.
///
/// A full backup may already contain some of the replayed changes. The state is exact once the replay has passed the time at which
/// the row was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowState {
    state: State,
    /// The time of the last change. For a row from a full backup, this is a lower bound.
    changed: Hlc,
    /// The state includes every entry up to this time.
    replayed: Hlc,
}

impl RowState {
    /// Starts with a row from a full backup that contains every entry up to the Unix time `started_ms`.
    pub fn from_full_backup(state: State, started_ms: u64) -> RowState {
        RowState {
            changed: state.written_at(),
            replayed: Hlc::from_ms(started_ms),
            state,
        }
    }

    /// Starts with the first change of a row that is not in the full backup.
    pub fn from_change(change: &LoggedChange) -> RowState {
        RowState {
            state: change.state.clone(),
            changed: change.logged,
            replayed: change.logged,
        }
    }

    /// Applies the row's next change, in timestamp order.
    pub fn apply(&mut self, change: &LoggedChange) {
        if self.was_collected_before(change) {
            *self = RowState::from_change(change);
        } else if self.state.merge(&change.state) {
            // This can move `changed` back, because a full backup may contain a later write. The replay reaches that write again.
            self.changed = change.logged;
            self.replayed = self.replayed.max(change.logged);
        }
    }

    fn was_collected_before(&self, change: &LoggedChange) -> bool {
        let ends = self.state.is_collectable() && !self.state.is_found(Hlc(u64::MAX));
        let ended = self.changed.max(self.state.expires_at());
        // A full backup does not record when a set element was removed, so the removal may be recent. A strong add that the removal
        // canceled can appear in a second log entry. Keep the tombstone in that case, so that the add does not bring the element back.
        let is_repeated_add = || {
            matches!(&change.state, State::Element(it) if it.strong_add_before(self.replayed))
                && !change.state.beyond(Some(&self.state))
        };
        // Collection can log a tombstone again just before it removes the tombstone. That entry is not a new delete. If it counted as
        // one, the tombstone would seem too recent to have been collected, and would hide the next write.
        let is_collected = change.forgotten > Hlc::ZERO && ended <= change.forgotten;
        ends && is_collected && change.state != self.state && !is_repeated_add()
    }

    /// The row's state.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the row's state.
    pub fn into_state(self) -> State {
        self.state
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(LoggedChange);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::NodeId;
    use crate::limits::DELETED_MS;
    use crate::session::Context;
    use crate::value::Element;
    use crate::version::{Ballot, Dot, Origin, Stamp, Tag};

    const ORIGIN: Origin = Origin {
        node: NodeId(1),
        incarnation: 1,
    };

    fn change(state: State, logged_ms: u64, forgotten_ms: u64) -> LoggedChange {
        let row = RowParts {
            partition: Bytes::from_static(b"key"),
            sort: Bytes::new(),
            element: None,
        };
        LoggedChange::new(
            row,
            state,
            Hlc::from_ms(logged_ms),
            Hlc::from_ms(forgotten_ms),
        )
    }

    fn register(strong_version: u32, ms: u64, value: Option<&'static str>) -> State {
        let stamp = Stamp {
            strong_version,
            hlc: Hlc::from_ms(ms),
            tag: Tag::Entry(Dot {
                origin: ORIGIN,
                seq: ms,
            }),
        };
        State::register(stamp, value.map(Bytes::from))
    }

    fn strong_add(version: u32, ms: u64) -> Element {
        let ballot = Ballot {
            n: Hlc::from_ms(ms).0,
            origin: ORIGIN,
        };
        Element::strongly_added((version, ballot, 0))
    }

    #[test]
    fn replay_drops_a_register_tombstone_only_after_its_collection() {
        let tombstone = register(3, 1000, None);
        let put = register(0, 900_000, Some("again"));
        for start in [
            RowState::from_change(&change(tombstone.clone(), 1000, 0)),
            RowState::from_full_backup(tombstone.clone(), 5000),
        ] {
            for (forgotten_ms, expected) in [(0, &tombstone), (999, &tombstone), (1000, &put)] {
                let mut row = start.clone();
                row.apply(&change(put.clone(), 900_000, forgotten_ms));
                assert_eq!(row.state(), expected, "{forgotten_ms}");
            }
        }
    }

    #[test]
    fn replay_shows_a_write_after_a_tombstone_that_its_collection_logged_again() {
        let (tombstone, put) = (register(3, 1000, None), register(0, 610_000, Some("again")));
        let mut row = RowState::from_change(&change(tombstone.clone(), 1000, 0));
        row.apply(&change(tombstone, 602_000, 302_000));
        row.apply(&change(put.clone(), 610_000, 310_000));
        assert_eq!(row.into_state(), put);
    }

    #[test]
    fn replay_keeps_a_write_that_the_full_backup_read_after_a_collection() {
        let put = register(0, 900_000, Some("again"));
        let mut row = RowState::from_full_backup(put.clone(), 500);
        row.apply(&change(register(3, 1000, None), 1000, 0));
        row.apply(&change(put.clone(), 900_000, 1000));
        assert_eq!(row.into_state(), put);
    }

    #[test]
    fn logged_change_reports_only_a_tombstone_collection_that_may_have_preceded_it() {
        const LOGGED_MS: u64 = 900_000;
        let record = |ms: u64, value: Option<&'static str>| {
            let mut touched = Context::new();
            touched.raise(RegionId(0), Hlc::from_ms(ms));
            Some(Record {
                state: register(0, ms, value),
                deps: Context::new(),
                touched,
                chosen: Ballot::ZERO,
                retired: false,
            })
        };
        let retention = Duration::from_millis(DELETED_MS);
        let concurrent_ms = LOGGED_MS - DELETED_MS / 2;
        for (case, retired_ms, stored, expected_ms) in [
            ("nothing was collected", 0, record(LOGGED_MS, Some("")), 0),
            (
                "the write is stored",
                1000,
                record(LOGGED_MS, Some("")),
                1000,
            ),
            (
                "the write is read much later",
                LOGGED_MS,
                record(LOGGED_MS, Some("")),
                concurrent_ms,
            ),
            ("the old tombstone is stored", 1000, record(1000, None), 0),
            (
                "a later tombstone is stored",
                1000,
                record(1001, None),
                1000,
            ),
            ("the write has lost to a collected tombstone", 1000, None, 0),
            (
                "the write was deleted and collected",
                LOGGED_MS,
                None,
                concurrent_ms,
            ),
        ] {
            let (logged, retired) = (Hlc::from_ms(LOGGED_MS), Hlc::from_ms(retired_ms));
            let forgotten = collected_before(logged, retired, retention, || Ok(stored)).unwrap();
            assert_eq!(forgotten.ms(), expected_ms, "{case}");
        }
    }

    #[test]
    fn replay_never_drops_a_live_value() {
        let value = register(3, 1000, Some("strong"));
        let mut row = RowState::from_full_backup(value.clone(), 5000);
        row.apply(&change(
            register(0, 900_000, Some("lost")),
            900_000,
            600_000,
        ));
        assert_eq!(row.into_state(), value);
    }

    #[test]
    fn replay_distinguishes_a_new_add_from_a_repeated_add() {
        let old = strong_add(4, 899_990);
        let mut row = RowState::from_full_backup(State::Element(old.remove_observed()), 900_000);
        row.apply(&change(State::Element(old), 900_010, 600_000));
        assert!(!row.state().present());
        let new = strong_add(1, 1_800_000);
        row.apply(&change(State::Element(new), 1_800_000, 1_000_000));
        assert!(row.state().present());
    }
}
