//! Reads the items of a `BatchGetItem` within the memory budget.
//!
//! The first round reads all keys at once, and discards the values that do not fit. Each later round charges the largest possible values
//! first, and then reads that many of the remaining keys. Between rounds, the batch keeps only the JSON of the selected attributes.

use std::sync::Arc;

use futures_util::future::join_all;
use hansa_consistency::transaction::Observed;
use hansa_node::access::Verb;
use hansa_node::endpoint::Address;
use hansa_proto::v1::ReplyHeader;

use super::check_progress;
use crate::call::{Call, end};
use crate::error::{Error, Result};
use crate::expression::Projection;
use crate::item::size_of;
use crate::limits::{BATCH_GET_BYTES_MAX, REQUEST_WITHIN, STORED_BYTES_MAX};
use crate::native::{Native, bytes_of};
use crate::operations::get::{GetRequest, select};
use crate::parsing::{Deferred, process_json};
use crate::table::Table;

/// The most keys in a later round. Their charge is half of the budget's part for replies, and leaves the rest to other callers.
const ROUND_KEYS_MAX: usize = 16;

pub(super) struct Key<'a> {
    /// The request for the key's table.
    pub(super) request: &'a Deferred<GetRequest>,
    pub(super) table: Arc<Table>,
    pub(super) address: Address,
    pub(super) is_consistent: bool,
}

/// The result for a key that has been processed.
pub(super) struct Selected {
    /// The selected attributes, or `None` if the item does not exist.
    pub(super) json: Option<Box<[u8]>>,
    /// The size of all attributes.
    pub(super) size: usize,
}

/// Returns one entry for each key, which is `None` if the key is unprocessed. Fails unless at least one key is processed.
pub(super) async fn read(call: &Call<'_>, keys: &[Key<'_>]) -> Result<Vec<Option<Selected>>> {
    let mut admissions = Vec::new();
    for key in keys {
        let level = call.read_options(key.is_consistent).level();
        admissions.push(call.admit(&key.table, "get", level, &[Verb::Get]));
    }
    let denials = admissions.iter().map(|it| it.as_ref().err().cloned());
    let mut reader = Reader {
        call,
        keys,
        results: denials.map(|it| it.map(Err)).collect(),
        bytes: 0,
    };
    reader.run().await;
    let (mut items, mut outcomes) = (Vec::new(), Vec::<Result<()>>::new());
    for (admitted, result) in admissions.into_iter().zip(reader.results) {
        // A key without a result was only left to the next request, so it does not count as an error.
        match admitted.and_then(|it| end(it, result.transpose())) {
            Ok(item) => {
                outcomes.extend(item.is_some().then_some(Ok(())));
                items.push(item);
            }
            Err(error) => {
                outcomes.push(Err(error));
                items.push(None);
            }
        }
    }
    check_progress(&outcomes)?;
    Ok(items)
}

/// Reads a key. Unless the caller has charged the value, the result is `None` if the value does not fit.
async fn fetch(
    call: &Call<'_>,
    key: &Key<'_>,
    is_charged: bool,
) -> Result<Option<(Observed, ReplyHeader)>> {
    let options = call.read_options(key.is_consistent);
    if !is_charged {
        return call.native.try_get(&key.address, options).await;
    }
    let native = Native {
        memory: None,
        ..call.native.clone()
    };
    native.get(&key.address, options).await.map(Some)
}

struct Reader<'a> {
    call: &'a Call<'a>,
    keys: &'a [Key<'a>],
    /// One entry for each key, which is `None` while the key is unread.
    results: Vec<Option<Result<Selected>>>,
    /// The size of the selected attributes so far. It exceeds the limit once an item has been left out for its size.
    bytes: usize,
}

/// The projection of the table whose items were selected last. The projections of all tables together could take much memory.
type LastProjection<'a> = Option<(&'a Deferred<GetRequest>, Option<Projection>)>;

impl<'a> Reader<'a> {
    /// Reads until all keys have results, the response is full, the budget has no room, or half of the time has passed.
    async fn run(&mut self) {
        let (call, all) = (self.call, self.unread());
        self.read_round(all, false).await;
        loop {
            let mut round = self.unread();
            let has_item = self.results.iter().flatten().any(Result::is_ok);
            let is_late = call.native.time_left() < REQUEST_WITHIN / 2;
            if round.is_empty() || self.bytes > BATCH_GET_BYTES_MAX || (has_item && is_late) {
                return;
            }
            let mut count = 0;
            while count < round.len().min(ROUND_KEYS_MAX) && call.memory.try_add(STORED_BYTES_MAX) {
                count += 1;
            }
            if count == 0 {
                if has_item {
                    return;
                }
                // Every response must make progress, so one key waits for memory.
                if let Err(error) = call.memory.wait_for(STORED_BYTES_MAX).await {
                    self.results[round[0]] = Some(Err(error));
                    return;
                }
            }
            round.truncate(count.max(1));
            self.read_round(round, true).await;
        }
    }

    fn unread(&self) -> Vec<usize> {
        let is_unread = |at: &usize| self.results[*at].is_none();
        (0..self.keys.len()).filter(is_unread).collect()
    }

    /// Reads the keys at these positions. If `is_charged`, the request's memory has the largest value for each of them.
    async fn read_round(&mut self, round: Vec<usize>, is_charged: bool) {
        let (call, keys, mut reads) = (self.call, self.keys, Vec::new());
        for at in &round {
            reads.push(fetch(call, &keys[*at], is_charged));
        }
        let versions = join_all(reads).await;
        let bytes = versions
            .iter()
            .flatten()
            .flatten()
            .map(|(version, _)| bytes_of(version))
            .sum();
        process_json(bytes, || self.select_round(round, versions, is_charged));
    }

    /// Stores the results of a round, and releases the memory that they do not need.
    fn select_round(
        &mut self,
        round: Vec<usize>,
        versions: Vec<Result<Option<(Observed, ReplyHeader)>>>,
        is_charged: bool,
    ) {
        let (call, keys) = (self.call, self.keys);
        let (mut last, mut released) = (None, 0);
        for (at, version) in round.into_iter().zip(versions) {
            let charged = match &version {
                _ if is_charged => STORED_BYTES_MAX,
                Ok(Some((it, _))) => bytes_of(it),
                _ => 0,
            };
            let result = version.and_then(|version| match version {
                Some((version, header)) => self.select(&keys[at], &version, &header, &mut last),
                None => Ok(None),
            });
            let kept = match &result {
                Ok(Some(it)) => it.json.as_ref().map_or(0, |it| it.len()),
                _ => 0,
            };
            released += charged.saturating_sub(kept);
            self.results[at] = result.transpose();
        }
        call.memory.release(released);
    }

    /// Returns `None` if the response is full.
    fn select(
        &mut self,
        key: &Key<'a>,
        version: &Observed,
        header: &ReplyHeader,
        last: &mut LastProjection<'a>,
    ) -> Result<Option<Selected>> {
        self.call.note(header);
        if self.bytes > BATCH_GET_BYTES_MAX {
            return Ok(None);
        }
        if last
            .as_ref()
            .is_none_or(|it| !std::ptr::eq(it.0, key.request))
        {
            *last = Some((key.request, key.request.decode()?.projection()?));
        }
        let projection = last.as_ref().and_then(|it| it.1.as_ref());
        let (item, size) = select(version.value.as_ref(), projection)
            .map_err(|_| key.table.invalid_row(&key.address.key, &key.address.sort))?;
        self.bytes += item.as_ref().map_or(0, size_of);
        if self.bytes > BATCH_GET_BYTES_MAX {
            return Ok(None);
        }
        let json = item.map(|it| serde_json::to_vec(&it)).transpose();
        let json = json.map_err(|it| Error::internal(it.to_string()))?;
        let json = json.map(Vec::into_boxed_slice);
        Ok(Some(Selected { json, size }))
    }
}
