//! Scans a keyspace for values that are not valid JSON, for fields of a wrong type, and for the duplicates of a unique index.
//!
//! Of the rows that have one unique value, the owner row names at most one. The search therefore compares each row with its owner row by
//! a read in the local region. A difference can also come from a concurrent write or from a lagging replica, so a transaction decides. That
//! transaction also restores a missing owner row.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_consistency::index::{Index, IndexId, UniqueIndex};
use hansa_consistency::key::{Row, ShardId, key_prefix, prefix_end};
use hansa_consistency::request::{
    Answer, Command, Found, Level, Reason, Request, Scan, ScannedRow,
};
use hansa_proto::v1;

use crate::failure::Failure;
use crate::service::Service;

/// The shards that one page scans concurrently.
const PAGE_SHARDS: usize = 4;

/// The rows of one shard in a page, which are compared with their owner rows concurrently.
const SHARD_ROWS: usize = 128;

/// The most keys of invalid rows in one page.
const SAMPLES_MAX: usize = 10;

/// The progress of a scan.
#[derive(Clone, Default)]
pub(in crate::service::indexes) struct ScanPosition {
    /// The unfinished shards, each with the storage key at which it continues.
    open: Vec<(ShardId, Bytes)>,
    /// The number of shards that are unfinished or finished.
    started: u16,
    /// Whether the scan searches for duplicates. The first page decides, because a later page may find the check that this scan started.
    searches: Option<bool>,
    has_wrong_types: bool,
}

/// The partition keys and the sort keys of some rows.
type Samples<'a> = (&'a mut Vec<Bytes>, &'a mut Vec<Bytes>);

/// Counts a row that is not valid JSON, and keeps its key as a sample.
fn add_invalid(result: &mut v1::IndexVerification, row: &Row) {
    result.invalid_json += 1;
    add_sample(
        (
            &mut result.invalid_json_keys,
            &mut result.invalid_json_sorts,
        ),
        row,
    );
}

fn add_wrong_type(result: &mut v1::IndexVerification, row: &Row) {
    result.wrong_type += 1;
    add_sample(
        (&mut result.wrong_type_keys, &mut result.wrong_type_sorts),
        row,
    );
}

fn add_sample((keys, sorts): Samples<'_>, row: &Row) {
    if let Some(parts) = row.parts().filter(|_| keys.len() < SAMPLES_MAX) {
        keys.push(parts.partition);
        sorts.push(parts.sort);
    }
}

/// Removes the samples whose partition key must not be shown.
pub(super) fn retain_samples(result: &mut v1::IndexVerification, is_shown: impl Fn(&[u8]) -> bool) {
    for (keys, sorts) in [
        (
            &mut result.invalid_json_keys,
            &mut result.invalid_json_sorts,
        ),
        (&mut result.wrong_type_keys, &mut result.wrong_type_sorts),
    ] {
        let all = keys.drain(..).zip(sorts.drain(..));
        (*keys, *sorts) = all.filter(|it| is_shown(&it.0)).unzip();
    }
}

impl Service {
    /// Scans one page of a keyspace that this node holds. Returns the position of the next page, unless this page was the last.
    pub(in crate::service::indexes) async fn scan_values(
        &self,
        id: IndexId,
        mut position: ScanPosition,
        json_only: bool,
        deadline: Duration,
    ) -> Result<(v1::IndexVerification, Option<ScanPosition>), Failure> {
        let (names, applied) = (self.names(), self.applied_catalog());
        let found = (applied.catalog.definitions()).find(|it| it.number == id.number);
        let Some(definition) = found else {
            let message = "this node does not know the index yet; retry later";
            return Err(Failure::rejected(Reason::IndexBuilding, message));
        };
        let index = definition.index(id.keyspace)?;
        // During a check, most rows have no owner row yet, and the check finds the duplicates.
        let may_search = !json_only && !definition.is_checking();
        let searches = *position.searches.get_or_insert(may_search);
        let unique = definition.unique_index(&names)?.filter(|_| searches);
        let level = match definition.unique {
            Some(_) => Level::Strong,
            None => Level::Eventual,
        };

        let policy = names.topology().keyspace(id.keyspace);
        let shards = policy.map_or(0, |it| it.shards);
        while position.open.len() < PAGE_SHARDS && position.started < shards {
            let shard = ShardId {
                keyspace: id.keyspace,
                index: position.started,
            };
            let start = key_prefix(shard, &index.key_prefix);
            position.open.push((shard, start));
            position.started += 1;
        }
        let mut scans = Vec::new();
        for (shard, from) in std::mem::take(&mut position.open) {
            scans.push(self.scan_indexed_shard(&index, shard, from, level, deadline));
        }

        let mut result = v1::IndexVerification::default();
        for (rows, next) in try_join_all(scans).await? {
            position.open.extend(next);
            let mut comparisons = Vec::new();
            for ScannedRow { row, found, .. } in rows {
                let Found::Value(value) = found else {
                    continue;
                };
                if index.is_invalid_json(&row, &value) {
                    add_invalid(&mut result, &row);
                } else if index.wrongly_typed_field(&row, &value).is_some() {
                    add_wrong_type(&mut result, &row);
                }
                if let Some(unique) = &unique
                    && let Some(owner) = unique.owner_of(&row, Some(&value))
                {
                    comparisons.push(self.confirm_owner(unique, row, owner, deadline));
                }
            }
            for is_owner in try_join_all(comparisons).await? {
                result.duplicates += u64::from(!is_owner);
            }
        }
        if result.duplicates > 0
            && self.has_passed_check(id.number)
            && let Err(failure) = self.restart_check(id, None).await
        {
            result.error = failure.reason.to_owned();
            return Ok((result, None));
        }
        let is_last = position.open.is_empty() && position.started >= shards;
        position.has_wrong_types |= result.wrong_type > 0;
        if is_last {
            let service = self.shared()?;
            let stored = service.store_wrong_types(id.number, position.has_wrong_types);
            if let Err(failure) = stored.await {
                result.error = failure.reason.to_owned();
            }
        }
        Ok((result, (!is_last).then_some(position)))
    }

    fn has_passed_check(&self, number: u32) -> bool {
        let uniqueness = self.applied_catalog().catalog.uniqueness(number);
        uniqueness.is_some_and(|it| it.duplicates == Some(0))
    }

    /// Returns the next rows under the index's key prefix, and the position at which the shard continues.
    async fn scan_indexed_shard(
        &self,
        index: &Index,
        shard: ShardId,
        from: Bytes,
        level: Level,
        deadline: Duration,
    ) -> Result<(Vec<ScannedRow>, Option<(ShardId, Bytes)>), Failure> {
        let end = prefix_end(&key_prefix(shard, &index.key_prefix)).unwrap_or_default();
        let scan = Scan::ascending(shard.keyspace, from, end, SHARD_ROWS);
        let request = Request::new(Command::Scan(scan), level, deadline);
        match self.submit(request).await?.answer {
            Answer::Page { rows, next } => Ok((rows, next.map(|it| (shard, it)))),
            _ => Err(Failure::internal("internal error: a scan returned no page")),
        }
    }

    /// Returns `false` if another row has the value of this row, and owns it.
    async fn confirm_owner(
        &self,
        index: &UniqueIndex,
        row: Row,
        owner: Row,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        let read = Request::new(Command::Get(owner), Level::Eventual, deadline);
        let is_named = matches!(
            self.submit(read).await?.answer,
            Answer::Read { found: Found::Value(name), .. } if name == *row.as_bytes()
        );
        Ok(is_named || Box::pin(self.register(index, row, deadline)).await?)
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::KeyspaceId;

    use super::*;

    #[test]
    fn samples_are_limited_and_keep_their_sort_keys_when_others_are_hidden() {
        let mut result = v1::IndexVerification::default();
        for at in 0..12_u8 {
            let row = Row::new(KeyspaceId(1), 1, &[b'a' + at], &[at], None).unwrap();
            add_invalid(&mut result, &row);
            add_wrong_type(&mut result, &row);
        }
        assert_eq!(result.invalid_json_keys.len(), SAMPLES_MAX);
        retain_samples(&mut result, |key| key == b"c");
        assert_eq!(result.invalid_json, 12);
        assert_eq!(result.invalid_json_keys, [Bytes::from_static(b"c")]);
        assert_eq!(result.invalid_json_sorts, [Bytes::from_static(&[2])]);
        assert_eq!(result.wrong_type, 12);
        assert_eq!(result.wrong_type_keys, result.invalid_json_keys);
        assert_eq!(result.wrong_type_sorts, result.invalid_json_sorts);
    }
}
