//! Translates `start_after` into the position of the first page.
//!
//! The named row need not exist, but its key must belong to the query. Shards are assigned by a hash, so starting after another key
//! would skip an arbitrary part of the result.

use bytes::Bytes;
use hansa_consistency::key::{KeyRange, Row};
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;

use super::index::QueriedIndex;
use super::range::{Extent, Query, UNBOUNDED};
use crate::failure::Failure;
use crate::wire::Target;

const KEY: &str = "start_after.key";
const ORDER: &str = "start_after.order";

impl<'a> Query<'a> {
    /// Starts a scan after some rows. `key` and `key_prefix` are those of the scan.
    pub(super) fn start_scan_after(
        &mut self,
        target: Target,
        key: &[u8],
        key_prefix: &[u8],
        after: &'a v1::StartAfter,
    ) -> Result<(), Failure> {
        if !after.order.is_empty() {
            let message =
                "these rows are not sorted by the `order` fields of an index; give only the keys";
            return Err(Failure::invalid(ORDER, message));
        }
        let row = target.any_row(&after.key, &after.sort, None);
        let row = row.map_err(|it| it.at(KEY))?;
        check_key(after, key, key_prefix)?;
        let index = self.index_of_range(&row)?;
        let from = if self.select == RangeSelect::PartitionKeys {
            KeyRange::sort_keys(&row, b"", UNBOUNDED).end().clone()
        } else if target.is_bundle() {
            // The remaining registers are in the same stored row, so start before that row.
            self.after_register = Some(after);
            let bundle = target.any_row(&after.key, b"", None)?;
            self.order.position_of(bundle.as_bytes())
        } else if self.order.is_descending() {
            row.as_bytes().clone()
        } else {
            row.elements_end()
        };
        self.start = Some((index, from));
        Ok(())
    }

    /// Starts an index query after a row.
    pub(super) fn start_index_after(
        &mut self,
        target: Target,
        queried: &QueriedIndex,
        after: &v1::StartAfter,
    ) -> Result<(), Failure> {
        let index = &queried.index;
        let field = index.map_field.clone().map(|name| v1::Field {
            of: Some(v1::field::Of::Register(name)),
        });
        let row = target.row(&after.key, &after.sort, None, field.as_ref());
        let row = row.map_err(|it| it.at(KEY))?;
        let key = queried.partition().map_or(&[][..], |it| it);
        check_key(after, key, &index.key_prefix)?;
        let position = index.position_of(&after.order, &row);
        let position = position.map_err(|it| Failure::invalid(ORDER, it.message))?;
        let from = match self.order.is_descending() {
            true => position,
            false => Bytes::from([&position[..], &[0]].concat()),
        };
        self.start = Some((0, from));
        Ok(())
    }

    /// The index of the key range that has the shard of a row.
    fn index_of_range(&self, row: &Row) -> Result<u16, Failure> {
        let Extent::Keyspace { slice, slices, .. } = self.extent else {
            return Ok(0);
        };
        let shard = row.shard().index;
        if shard % slices != slice {
            let message = format!(
                "the key is in slice {}, but the scan reads slice {slice}; use a key that this slice has returned",
                shard % slices
            );
            return Err(Failure::invalid(KEY, message));
        }
        Ok(shard / slices)
    }
}

/// Checks that a query for this partition key, which may be empty, and for this key prefix covers the key.
fn check_key(after: &v1::StartAfter, key: &[u8], key_prefix: &[u8]) -> Result<(), Failure> {
    let problem = if !key.is_empty() && after.key != key {
        "differs from the partition key of the request"
    } else if !after.key.starts_with(key_prefix) {
        "does not start with the key prefix of the scan or index"
    } else {
        return Ok(());
    };
    let message = format!("the key {problem}; use the key of a row that this request could return");
    Err(Failure::invalid(KEY, message))
}
