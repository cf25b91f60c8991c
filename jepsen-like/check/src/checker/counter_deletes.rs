//! A delete of a counter cancels each increment that it observed exactly once, and no other increment (an observed-reset
//! counter; own definition).
//!
//! This checker judges the counters that a history deletes. The other checkers of single keys skip those counters, because they
//! assume that a counter never loses an increment. Each total is decoded into the increments that it contains:
//!
//! * It contains only increments that were invoked before the read completed, each at most once.
//! * It lacks every increment that precedes a delete which precedes the read.
//! * It contains every increment that precedes the read, unless a delete may have observed the increment.
//!
//! A session's reads are also monotonic. If a session knows an increment that is not strong and then reads a total without it, the
//! session has observed a delete. Its later totals must lack that increment too. A page that omits a counter reads the total 0.
//!
//! An acknowledged operation *precedes* a later operation if both are strong, or if both carry the token of one session. It also
//! precedes every final read.

use super::Verdict;
use super::index::{self, Increment, KeyIndex, KeyViolation, Operation, Outcome};
use super::spread::Spread;
use crate::history::{History, Level, Op, Record};

/// Name of the property.
pub const NAME: &str = "counter_deletes";

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    Spread::judge(history, |history| {
        index::judge_keys(history, NAME, |key| judge(history, key))
    })
}

/// Whether a read must, may or must not contain an increment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Required,
    Optional,
    Forbidden,
}

fn judge(history: &History, key: &KeyIndex<'_>) -> Result<Option<KeyViolation>, String> {
    if !key.is_deleted_counter {
        return Ok(None);
    }
    let amounts = index::increments(key.key, &key.operations)?;
    let increments = key.operations.iter().zip(amounts);
    let increments: Vec<_> = increments
        .filter_map(|(operation, amount)| Some((operation, amount?)))
        .filter(|(operation, _)| operation.may_apply())
        .collect();
    let deletes = key.operations.iter();
    let deletes: Vec<_> = deletes
        .filter(|it| it.op() == Op::Delete && it.may_apply())
        .collect();
    let reads = key.operations.iter().filter(|it| it.op() == Op::Read);
    for &line in reads.flat_map(|it| &it.lines).chain(&key.finals) {
        let read = &history.records[line];
        if Outcome::of(read) == Outcome::Ok
            && let Some(total) = read.integer()
            && let Some(explanation) = contradiction(read, total, &increments, &deletes)
        {
            let deletes = deletes.iter().flat_map(|it| &it.lines).copied();
            return Ok(Some((explanation, deletes.chain([line]).collect())));
        }
    }
    Ok(returned_increment(key, &increments))
}

/// Finds a total that contains an increment whose deletion the session has already observed.
fn returned_increment(
    key: &KeyIndex<'_>,
    increments: &[(&Operation<'_>, Increment)],
) -> Option<KeyViolation> {
    let reads = key.operations.iter();
    let reads: Vec<(&Operation<'_>, u64)> = reads
        .filter(|it| it.op() == Op::Read && it.outcome == Outcome::Ok)
        .filter_map(|it| Some((it, index::split(it.record.integer()?).1)))
        .collect();
    let added = increments.iter().filter_map(|it| match it.1 {
        Increment::Low(bit) => Some((it.0, bit)),
        Increment::High(_) => None,
    });
    let in_order = |first: &Operation<'_>, second: &Operation<'_>| {
        share_token(first.record, second.record) && precedes(first, second.record, second.invoke)
    };
    reads.iter().find_map(|&(read, bits)| {
        let earlier = reads.iter().copied().chain(added.clone());
        let earlier = earlier.filter(|it| in_order(it.0, read));
        let deleted = earlier.fold(0, |known, it| known | it.1) & !bits;
        let mut later = reads.iter().filter(|it| in_order(read, it.0));
        let (later, returned) = later.find(|it| it.1 & deleted != 0)?;
        let explanation = format!(
            "a total contains {}, although its session had observed the deletion of that amount",
            returned & deleted
        );
        Some((explanation, vec![read.lines[0], later.lines[0]]))
    })
}

/// Explains why a read cannot have returned `total`, or returns `None` if the total is possible.
fn contradiction(
    read: &Record,
    total: i64,
    increments: &[(&Operation<'_>, Increment)],
    deletes: &[&Operation<'_>],
) -> Option<String> {
    let (strong, mut bits) = index::split(total);
    let (mut least, mut most) = (0, 0);
    for &(increment, amount) in increments {
        match (amount, presence(increment, deletes, read)) {
            (Increment::Low(bit), Presence::Required) if bits & bit == 0 => {
                return Some(format!(
                    "total {total} lacks increment {bit}, which no delete can have observed"
                ));
            }
            (_, Presence::Forbidden) => {}
            (Increment::Low(bit), _) => bits &= !bit,
            (Increment::High(units), Presence::Required) => {
                (least, most) = (least + units, most + units);
            }
            (Increment::High(units), Presence::Optional) => {
                (least, most) = (least + units.min(0), most + units.max(0));
            }
        }
    }
    if !(least..=most).contains(&strong) {
        return Some(format!(
            "the strong part of total {total} is {strong}, but the increments and deletes allow only {least} to {most}"
        ));
    }
    (bits != 0).then(|| format!("total {total} contains {bits}, which was deleted or never added"))
}

fn presence(increment: &Operation<'_>, deletes: &[&Operation<'_>], read: &Record) -> Presence {
    let read_end = read.complete_ns.unwrap_or(u64::MAX);
    let precedes_read = |operation: &Operation<'_>| precedes(operation, read, read.invoke_ns);
    let is_cancelled = deletes
        .iter()
        .any(|delete| precedes(increment, delete.record, delete.invoke) && precedes_read(delete));
    let may_be_cancelled = deletes
        .iter()
        .any(|delete| increment.invoke <= delete.complete && delete.invoke <= read_end);
    if is_cancelled || read_end < increment.invoke {
        Presence::Forbidden
    } else if precedes_read(increment) && !may_be_cancelled {
        Presence::Required
    } else {
        Presence::Optional
    }
}

/// Whether `second`, whose first attempt was invoked at `invoked`, is guaranteed to observe `first`.
fn precedes(first: &Operation<'_>, second: &Record, invoked: u64) -> bool {
    let same_session = share_token(first.record, second);
    let both_strong = first.is_strong() && index::is_strong(second);
    first.outcome == Outcome::Ok
        && first.complete < invoked
        && (second.op == Op::Final || same_session || both_strong)
}

/// Whether both operations carry the token of one session.
fn share_token(first: &Record, second: &Record) -> bool {
    let has_token = |record: &Record| {
        record.session.is_some() && matches!(record.level, Some(Level::Session | Level::Strong))
    };
    has_token(first) && has_token(second) && first.session == second.session
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::check_all;
    use crate::checker::testing::*;
    use crate::history::Datum;

    const STRONG_UNIT: i64 = 1 << index::LOW_BITS;

    fn incr(amount: i64, level: Level, at: u64) -> Record {
        op(at, Op::Incr, level, at, at + 5).int(amount)
    }

    fn delete(level: Level, at: u64) -> Record {
        op(at, Op::Delete, level, at, at + 5).etag("1")
    }

    fn with_final(records: &[Record], total: i64) -> History {
        let end = last("eu", Some(Datum::Integer(total)));
        history(records.iter().cloned().chain([end]))
    }

    #[test]
    fn counter_deletes_rejects_an_increment_that_was_subtracted_twice() {
        let records = [
            incr(4, Eventual, 10),
            delete(Eventual, 20),
            delete(Eventual, 21),
        ];
        for total in [0, 4] {
            for (name, verdict) in check_all(&with_final(&records, total)) {
                assert!(verdict.is_ok(), "{name}: {verdict:?}");
            }
        }
        let verdict = check(&with_final(&records, -4));
        assert_violation(&verdict, "total -4", &[1, 2, 3]);
    }

    #[test]
    fn counter_deletes_rejects_an_increment_that_returns_to_a_session() {
        let read = |total, at| op(1, Op::Read, Session, at, at + 5).session("s").int(total);
        let writes = [incr(4, Eventual, 10), delete(Eventual, 20)];
        let verdict = |reads: &[Record]| check(&history([&writes[..], reads].concat()));
        let returned = verdict(&[read(4, 30), read(0, 40), read(4, 50)]);
        assert_violation(&returned, "contains 4", &[3, 4]);
        // The first replica may not have received the increment.
        assert_eq!(verdict(&[read(0, 40), read(4, 50)]), Verdict::Ok);
        let other = read(4, 50).session("other");
        assert_eq!(verdict(&[read(4, 30), read(0, 40), other]), Verdict::Ok);
    }

    #[test]
    fn counter_deletes_requires_an_increment_that_no_delete_observed() {
        let records = [delete(Eventual, 10), incr(4, Eventual, 20)];
        assert_eq!(check(&with_final(&records, 4)), Verdict::Ok);
        let verdict = check(&with_final(&records, 0));
        assert_violation(&verdict, "lacks increment 4", &[0, 2]);
        // A delete of unknown outcome can take effect at any later time.
        let records = [delete(Eventual, 10).info(), incr(4, Eventual, 20)];
        assert_eq!(check(&with_final(&records, 0)), Verdict::Ok);
    }

    #[test]
    fn counter_deletes_rejects_an_increment_that_a_delete_observed() {
        let session = [
            incr(4, Session, 10).session("s"),
            delete(Session, 20).session("s"),
        ];
        let strong = [incr(STRONG_UNIT, Strong, 10), delete(Strong, 20)];
        for (records, total, part) in [
            (session, 4, "contains 4"),
            (strong, STRONG_UNIT, "allow only 0 to 0"),
        ] {
            assert_eq!(check(&with_final(&records, 0)), Verdict::Ok);
            assert_violation(&check(&with_final(&records, total)), part, &[1, 2]);
        }
    }
}
