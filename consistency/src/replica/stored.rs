//! Helpers that read from the store: one record, all records with a key prefix, a page of a shard, or a run of log
//! entries.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;

use super::step::{Turn, damaged};
use crate::codec::Encode;
use crate::key::{ShardId, partition_prefix};
use crate::layout;
use crate::message::Run;
use crate::port::{Damaged, Family, Reader};
use crate::version::{Origin, Seq};

/// The record under this key of the family meta.
pub(crate) fn read_meta<T: Encode>(reader: &dyn Reader, key: &[u8]) -> Result<Option<T>, Damaged> {
    let decode = |bytes: Bytes| T::from_record(&bytes).map_err(|e| damaged(Family::Meta, &e));
    reader.get(Family::Meta, key)?.map(decode).transpose()
}

/// Shows each record of that family whose key begins like this.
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

/// The records of a shard behind `after`: about `room` bytes, at least one; and whether there are more. Of a family whose keys
/// begin with rows. Those of one partition key stay together if it is `whole` and they are no more than that.
pub(crate) fn read_page(
    turn: &Turn<'_>,
    family: Family,
    shard: ShardId,
    after: &Bytes,
    mut room: usize,
    whole: bool,
) -> Result<(Vec<(Bytes, Bytes)>, bool), Damaged> {
    let Some((from, to)) = range_behind(shard, after) else {
        return Ok((Vec::new(), false));
    };
    let (mut records, mut more): (Vec<(Bytes, Bytes)>, _) = (Vec::new(), false);
    // Where the rows of the newest partition key begin, and what may still come to end with all of them.
    let (mut key_from, mut spare) = (0, room);
    turn.scan(family, &from, &to, &mut |key, value| {
        let bytes = key.len() + value.len();
        let goes_on = |(last, _): &(Bytes, Bytes)| partition_prefix(last) == partition_prefix(key);
        if !records.last().is_some_and(goes_on) {
            key_from = records.len();
        }
        if room == 0 {
            let within = whole && key_from < records.len();
            if !within || bytes > spare {
                more = true;
                // The next page has them all, unless they are too many for any.
                if within && key_from > 0 {
                    records.truncate(key_from);
                }
                return ControlFlow::Break(());
            }
            spare -= bytes;
        }
        room = room.saturating_sub(bytes);
        records.push((Bytes::copy_from_slice(key), value));
        ControlFlow::Continue(())
    })?;
    Ok((records, more))
}

/// The storage keys of a shard behind `after`; of all when that is empty.
pub(crate) fn range_behind(shard: ShardId, after: &Bytes) -> Option<(Bytes, Bytes)> {
    let from = match after.is_empty() {
        true => shard.prefix().to_vec(),
        // The least key behind that one.
        false => [&after[..], &[0]].concat(),
    };
    Some((from.into(), Bytes::copy_from_slice(&shard.end()?)))
}

/// Reads stored entries until the budget is used up; at least one.
pub(crate) fn read_run(
    turn: &Turn<'_>,
    shard: ShardId,
    origin: Origin,
    seqs: RangeInclusive<Seq>,
    budget: &mut usize,
) -> Result<Run, Damaged> {
    let first = *seqs.start();
    let from = layout::entry(shard, origin, first);
    let to = layout::entry(shard, origin, seqs.end() + 1);
    let mut entries = Vec::new();
    turn.reader
        .scan(Family::Log, &from, Some(&to), &mut |key, value: Bytes| {
            let expected = layout::entry(shard, origin, first + entries.len() as Seq);
            if key != &expected[..] {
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

/// Deletes a shard's records behind a key while there is room; the last one of them, or `None` at the end.
pub(crate) fn delete_behind(
    turn: &mut Turn<'_>,
    family: Family,
    shard: ShardId,
    after: &Bytes,
    room: &mut usize,
) -> Result<Option<Bytes>, Damaged> {
    let mut keys = Vec::new();
    let scanned = range_behind(shard, after).map_or(Ok(()), |(from, to)| {
        turn.scan(family, &from, &to, &mut |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            match keys.len() < *room {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })
    });
    let last = keys.last().filter(|_| keys.len() == *room).cloned();
    // A search that finds nothing takes time, too.
    *room = room.saturating_sub(keys.len().max(1));
    for key in keys {
        turn.delete(family, key);
    }
    scanned.map(|()| last)
}
