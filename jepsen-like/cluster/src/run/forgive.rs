//! Adjusts a history for the writes that a destroyed disk is allowed to lose.
//!
//! With one replica per region, a destroyed disk can lose eventual and session writes that were acknowledged but not
//! yet replicated (`docs/reference/guarantees.md`). The receipt lists the regions that stored a write. As in the
//! simulator, such writes get status `info` with error `DISK_LOST`, and operations that may have shown them are removed
//! from their sessions.
//!
//! This applies only to writes that the node acknowledged shortly before the loss, or while faults prevented it from
//! replicating ([`Shipping`](super::shipping::Shipping)). All other writes must survive.

use std::collections::BTreeSet;

use hansa_jepsen_check::history::{self, DISK_LOST, Level, Record, Status};
use hansa_jepsen_check::nemesis::NodeIndex;

/// A disk that was destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Loss {
    /// The node that lost the disk.
    pub(super) node: NodeIndex,
    /// Writes that the node acknowledged before this time were replicated. In nanoseconds of run time.
    pub(super) shipped_before_ns: u64,
    /// When the disk was destroyed, in nanoseconds of run time.
    pub(super) when_ns: u64,
}

/// Marks the writes that may have been lost with the named node's disk.
pub(super) fn disk_lost(records: &mut [Record], node: &str, loss: &Loss) {
    let lost_at = |record: &Record| {
        let done = record.complete_ns.unwrap_or(u64::MAX);
        let early_enough = record.invoke_ns <= loss.when_ns;
        served_at(record) == Some(node) && done >= loss.shipped_before_ns && early_enough
    };
    let mut keys = BTreeSet::new();
    for record in records.iter_mut() {
        let weak = matches!(record.level, Some(Level::Eventual | Level::Session));
        let written = record.op.is_write() && record.status == Status::Ok;
        if weak && written && lost_at(record) && record.held_alone() {
            record.status = Status::Info;
            record.error = Some(DISK_LOST.to_owned());
            keys.extend(record.key.clone());
            // A page or a get names the rows of an atomic write, not its partition key.
            keys.extend(history::keys(std::slice::from_ref(&*record)));
        }
    }
    // A client that read such a write has seen data that may be gone, so its session guarantees do not apply.
    for record in records.iter_mut().filter(|record| record.op.is_client()) {
        if lost_at(record) && keys.iter().any(|key| record.tells_of(key)) {
            record.session = None;
        }
    }
}

/// Returns the node that executed an operation, which differs from the contacted node if the request was forwarded.
fn served_at(record: &Record) -> Option<&str> {
    let forwarded = record.receipt.as_ref().map(|it| &it["forwarded_to"]);
    let forwarded = forwarded.and_then(|it| it.as_str());
    forwarded.or(record.node.as_deref())
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::history::{Datum, Op};
    use serde_json::json;

    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const LOSS: Loss = Loss {
        node: 1,
        shipped_before_ns: 10 * SECOND,
        when_ns: 15 * SECOND,
    };

    /// Returns a write that node `n1` acknowledged at `done_ns`.
    fn write(done_ns: u64) -> Record {
        Record {
            session: Some("s1".to_owned()),
            node: Some("n1".to_owned()),
            value: Some(Datum::Text("v".to_owned())),
            complete_ns: Some(done_ns),
            status: Status::Ok,
            receipt: Some(json!({"durable_regions": ["r1"], "forwarded_to": null})),
            ..Record::invoked(1, Op::Put, "registers/k", Level::Session, done_ns - 1000)
        }
    }

    fn forgiven(change: impl FnOnce(&mut Record)) -> bool {
        let mut records = [write(12 * SECOND)];
        change(&mut records[0]);
        let before = records[0].clone();
        disk_lost(&mut records, "n1", &LOSS);
        let [after] = records;
        let marked = after.error.as_deref() == Some(DISK_LOST);
        assert_eq!(marked, after.status == Status::Info);
        assert_eq!(marked, after.session.is_none() && before.session.is_some());
        assert!(marked || after == before, "nothing else is touched");
        marked
    }

    #[test]
    fn only_unreplicated_writes_in_the_loss_window_are_forgiven() {
        assert!(forgiven(|_| {}));
        assert!(forgiven(|it| it.level = Some(Level::Eventual)));
        assert!(!forgiven(|it| it.level = Some(Level::Strong)));
        assert!(!forgiven(|it| it.node = Some("n2".to_owned())));
        assert!(!forgiven(|it| it.status = Status::Fail));
        let receipt = |receipt| move |it: &mut Record| it.receipt = Some(receipt);
        assert!(!forgiven(receipt(json!({"durable_regions": ["r0", "r1"]}))));
        assert!(!forgiven(receipt(json!({}))), "it does not say who has it");
        let elsewhere = json!({"durable_regions": ["r1"], "forwarded_to": "n2"});
        assert!(!forgiven(receipt(elsewhere)));
    }

    #[test]
    fn writes_acknowledged_outside_the_loss_window_must_survive() {
        assert!(
            !forgiven(|it| *it = write(10 * SECOND - 1)),
            "it was shipped"
        );
        assert!(forgiven(|it| *it = write(10 * SECOND)));
        assert!(forgiven(|it| *it = write(15 * SECOND)));
        assert!(
            !forgiven(|it| *it = write(15 * SECOND + 2000)),
            "the new disk took it"
        );
    }

    #[test]
    fn only_reads_of_a_forgiven_write_are_removed_from_their_session() {
        let read = |node: &str, key: &str| Record {
            op: Op::Get,
            node: Some(node.to_owned()),
            key: Some(format!("registers/{key}")),
            ..write(13 * SECOND)
        };
        let reads = [read("n1", "k"), read("n1", "other"), read("n2", "k")];
        let mut records = [&[write(12 * SECOND)], &reads[..]].concat();
        disk_lost(&mut records, "n1", &LOSS);
        let sessions = records[1..].iter().map(|it| it.session.is_some());
        assert_eq!(sessions.collect::<Vec<_>>(), [false, true, true]);
        assert!(records[1..].iter().all(|it| it.status == Status::Ok));
    }
}
