//! The name and the value of a transaction's record. Neither depends on the order of the rows, which a retry may change.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Call, TransactionId, Verdict};
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{Row, ShardId};
use crate::limits::transactions::TRANSACTION_TARGETS_MAX;
use crate::request::{Reason, Refusal};

/// The start of every record's name.
const NAME_PREFIX: &[u8] = b"\0transaction";

/// Whether a row is a record.
pub(crate) fn is_record(row: &Row) -> bool {
    row.is_internal_with_prefix(NAME_PREFIX)
}

fn record_row(shard: ShardId, session: u64, seq: u32) -> Row {
    let name = [NAME_PREFIX, &session.to_be_bytes(), &seq.to_be_bytes()];
    Row::internal(shard, &name.concat())
}

/// The record of one transaction, or of a group.
#[derive(Clone, Debug)]
pub(super) struct TransactionRecord {
    /// An internal row in the shard of the transaction's lowest row.
    pub(super) row: Row,
    /// The positions of the targets, sorted by row.
    sorted: Vec<usize>,
    digests: [u64; 2],
}

/// The value of a record.
#[derive(Debug)]
struct RecordValue {
    /// The ID under which the transaction has committed.
    id: TransactionId,
    /// A digest of the rows and of one of [`Call::digests`], which reveals a reused request ID.
    digest: u64,
    /// The failed targets, each as its position among the sorted rows and the name of its reason.
    failed: Vec<(u64, Bytes)>,
}

impl TransactionRecord {
    /// Checks the number of rows and that they are distinct, and names the record after a request ID.
    pub(super) fn new(call: &Call, session: u64, seq: u32) -> Result<TransactionRecord, Refusal> {
        let targets = &call.targets;
        let rows: BTreeMap<&Row, usize> = targets.iter().map(|it| &it.row).zip(0..).collect();
        let is_valid = rows.len() == targets.len() && rows.len() <= TRANSACTION_TARGETS_MAX;
        let Some(lowest) = rows.keys().next().filter(|_| is_valid) else {
            let message = format!(
                "a transaction needs 1 to {TRANSACTION_TARGETS_MAX} items, each for a different row"
            );
            return Err(Refusal::not_applied(Reason::Invalid, message));
        };
        Ok(TransactionRecord {
            row: record_row(lowest.shard(), session, seq),
            digests: call.digests.map(|digest| {
                let add = |seed, row: &&Row| xxh3_64_with_seed(row.as_bytes(), seed);
                rows.keys().fold(digest, add)
            }),
            sorted: rows.into_values().collect(),
        })
    }

    /// A deciding record that belongs to no transaction.
    pub(super) fn of_group(shard: ShardId, session: u64, seq: u32) -> TransactionRecord {
        TransactionRecord {
            row: record_row(shard, session, seq),
            sorted: Vec::new(),
            digests: [0; 2],
        }
    }

    /// The value that an attempt writes.
    pub(super) fn encode(&self, id: TransactionId, verdict: &Verdict) -> Bytes {
        let stored = |(index, reason): &(usize, Reason)| {
            let rank = self.sorted.iter().position(|it| it == index)?;
            Some((rank as u64, reason.name().into()))
        };
        let failed = match verdict {
            Verdict::Commit(_) => Vec::new(),
            Verdict::Fail(failed) => failed.iter().filter_map(stored).collect(),
        };
        let [digest, _] = self.digests;
        RecordValue { id, digest, failed }.to_record()
    }

    /// The attempt that wrote this value, and its failed targets. `None` if the value belongs to another transaction.
    pub(super) fn decode(&self, value: &Bytes) -> Option<(TransactionId, Vec<(usize, Reason)>)> {
        let value = RecordValue::from_record(value).ok()?;
        let target = |(rank, name): &(u64, Bytes)| {
            let reason = Reason::from_name(str::from_utf8(name).ok()?)?;
            Some((*self.sorted.get(*rank as usize)?, reason))
        };
        let mut failed: Vec<_> = value.failed.iter().map(target).collect::<Option<_>>()?;
        failed.sort_unstable();
        self.digests
            .contains(&value.digest)
            .then_some((value.id, failed))
    }
}

impl Encode for RecordValue {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.id);
        out.number(self.digest);
        out.list(self.failed.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<RecordValue> {
        Ok(RecordValue {
            id: input.get()?,
            digest: input.number("digest of the rows")?,
            failed: input.list("failed items")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(RecordValue);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::transaction::Target;

    #[test]
    fn record_digest_depends_on_the_call_and_on_each_row_but_not_on_their_order() {
        let digest = |digest: u64, rows: &[usize]| {
            let target = |number: &usize| Target {
                row: Row::numbered(*number, 8),
                reads: true,
                reads_expiry: false,
                writes: true,
            };
            let targets = rows.iter().map(target).collect();
            let call = Call {
                digests: [digest; 2],
                ..Call::new(targets, Duration::ZERO)
            };
            TransactionRecord::new(&call, 1, 2).unwrap().digests[0]
        };
        let sets: [&[usize]; 6] = [&[0], &[1], &[0, 1], &[0, 2], &[1, 2], &[0, 1, 2]];
        let all = [7 << 40, 9 << 50]
            .into_iter()
            .flat_map(|it| sets.map(|rows| digest(it, rows)));
        assert_eq!(all.collect::<BTreeSet<u64>>().len(), 12);
        assert_eq!(digest(7, &[0, 1]), digest(7, &[1, 0]));
    }

    #[test]
    fn record_with_either_digest_of_a_call_is_replayed() {
        let record = |digests: [u64; 2]| {
            let target = Target {
                row: Row::numbered(0, 8),
                reads: true,
                reads_expiry: false,
                writes: true,
            };
            let call = Call {
                digests,
                ..Call::new(vec![target], Duration::ZERO)
            };
            TransactionRecord::new(&call, 1, 2).unwrap()
        };
        let id = TransactionId {
            started: crate::clock::Hlc(1),
            session: 1,
            seq: 2,
        };
        let stored = record([6, 4]).encode(id, &Verdict::Commit(Vec::new()));
        let is_replayed = |digests| record(digests).decode(&stored).is_some();
        assert_eq!(
            [[6, 4], [4, 6], [7, 4]].map(is_replayed),
            [true, true, false]
        );
    }
}
