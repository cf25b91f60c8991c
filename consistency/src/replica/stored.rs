//! Helpers that read from the store: one record, all records with a key prefix, a page of a shard, or a run of log
//! entries.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;

use super::step::{Step, damaged};
use crate::codec::{Encode, shared_copy};
use crate::key::{ShardId, partition_prefix};
use crate::layout;
use crate::message::Run;
use crate::port::{Damaged, Family, Reader};
use crate::version::{Origin, Seq};

/// Reads and decodes one metadata record.
pub(crate) fn read_meta<T: Encode>(reader: &dyn Reader, key: &[u8]) -> Result<Option<T>, Damaged> {
    let decode = |bytes: Bytes| T::from_record(&bytes).map_err(|e| damaged(Family::Meta, &e));
    reader.get(Family::Meta, key)?.map(decode).transpose()
}

/// Passes each metadata record whose key has the prefix `start` to `take`.
pub(crate) fn read_named<T: Encode>(
    reader: &dyn Reader,
    start: &[u8],
    mut take: impl FnMut(&[u8], T),
) -> Result<(), Damaged> {
    let end = crate::key::prefix_end(start);
    let mut failed = None;
    reader.scan(
        Family::Meta,
        start,
        end.as_deref(),
        &mut |key, value| match T::from_record(&value) {
            Ok(record) => {
                take(key, record);
                ControlFlow::Continue(())
            }
            Err(error) => {
                failed = Some(damaged(Family::Meta, &error));
                ControlFlow::Break(())
            }
        },
    )?;
    failed.map_or(Ok(()), Err)
}

/// Reads about `room` bytes of a shard's records after the key `after`, and at least one record. Also returns whether more records follow.
/// The keys of `family` must begin with a row's storage key. If `whole` is set, the records of a partition key stay in one page, unless
/// they exceed `room`.
pub(crate) fn read_page(
    step: &Step<'_>,
    family: Family,
    shard: ShardId,
    after: &Bytes,
    mut room: usize,
    whole: bool,
) -> Result<(Vec<(Bytes, Bytes)>, bool), Damaged> {
    let Some((from, to)) = range_after(shard, after) else {
        return Ok((Vec::new(), false));
    };
    let (mut records, mut more): (Vec<(Bytes, Bytes)>, _) = (Vec::new(), false);
    // `key_from` is the index of the first record of the last partition key. `spare` is the number of bytes by which the page may exceed
    // `room` to complete that partition key.
    let (mut key_from, mut spare) = (0, room);
    step.scan(family, &from, &to, &mut |key, value| {
        let bytes = key.len() + value.len();
        let is_same_partition =
            |(last, _): &(Bytes, Bytes)| partition_prefix(last) == partition_prefix(key);
        if !records.last().is_some_and(is_same_partition) {
            key_from = records.len();
        }
        if room == 0 {
            let within = whole && key_from < records.len();
            if !within || bytes > spare {
                more = true;
                // Leave the records of the incomplete partition key for the next page, unless they are the only records in this page.
                if within && key_from > 0 {
                    records.truncate(key_from);
                }
                return ControlFlow::Break(());
            }
            spare -= bytes;
        }
        room = room.saturating_sub(bytes);
        records.push((shared_copy(key), value));
        ControlFlow::Continue(())
    })?;
    Ok((records, more))
}

/// The range of a shard's storage keys after the key `after`, or the whole shard if `after` is empty.
pub(crate) fn range_after(shard: ShardId, after: &Bytes) -> Option<(Bytes, Bytes)> {
    let from = match after.is_empty() {
        true => shard.prefix().to_vec(),
        // The smallest key that is greater than `after`.
        false => [&after[..], &[0]].concat(),
    };
    Some((from.into(), Bytes::copy_from_slice(&shard.end()?)))
}

/// Reads the consecutive log entries in `seqs` until their bytes have used up `budget`. The first entry is read whatever its size.
pub(crate) fn read_run(
    step: &Step<'_>,
    shard: ShardId,
    origin: Origin,
    seqs: RangeInclusive<Seq>,
    budget: &mut usize,
) -> Result<Run, Damaged> {
    let first = *seqs.start();
    let from = layout::entry(shard, origin, first);
    let to = layout::entry(shard, origin, seqs.end() + 1);
    let mut entries = Vec::new();
    step.reader
        .scan(Family::Log, &from, Some(&to), &mut |key, value: Bytes| {
            let expected = (shard, origin, first + entries.len() as Seq);
            if layout::entry_of(key) != Some(expected) {
                return ControlFlow::Break(());
            }
            *budget = budget.saturating_sub(value.len());
            entries.push(value);
            match *budget {
                0 => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        })?;
    Ok(Run {
        origin,
        first,
        entries,
    })
}

/// Deletes up to `room` records of a shard after the key `after`. Returns the last deleted key, or `None` at the end of the shard.
/// Also deletes the records of the same family that `derived` returns for a key and its value.
pub(crate) fn delete_after(
    step: &mut Step<'_>,
    family: Family,
    shard: ShardId,
    after: &Bytes,
    room: &mut usize,
    derived: &dyn Fn(&Bytes, &Bytes) -> Vec<Bytes>,
) -> Result<Option<Bytes>, Damaged> {
    let (mut keys, mut others) = (Vec::new(), Vec::new());
    let scanned = range_after(shard, after).map_or(Ok(()), |(from, to)| {
        step.scan(family, &from, &to, &mut |key, value| {
            let key = Bytes::copy_from_slice(key);
            others.extend(derived(&key, &value));
            keys.push(key);
            match keys.len() < *room {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })
    });
    let last = keys.last().filter(|_| keys.len() == *room).cloned();
    // Count an empty scan as one record, because it also takes time.
    *room = room.saturating_sub(keys.len().max(1));
    for key in keys.into_iter().chain(others) {
        step.delete(family, key);
    }
    scanned.map(|()| last)
}
