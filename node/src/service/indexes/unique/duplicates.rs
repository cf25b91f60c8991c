//! Limits an index query to *duplicates*: of the rows with one unique value, all except the first in the index.
//!
//! The owner rows cannot tell, because an owner may have given up its value since the check.

use futures_util::future::try_join_all;
use hansa_consistency::index::{Index, UniqueIndex};
use hansa_consistency::request::{Answer, Command};
use hansa_proto::v1;
use hansa_proto::v1::scan_row::Content;

use crate::failure::Failure;
use crate::service::Service;
use crate::wire::{Options, Target};

/// The rows of a page that are looked up concurrently.
const QUERIES_AT_ONCE: usize = 128;

impl Service {
    /// Validates a query for duplicates, and returns its index.
    pub(in crate::service) fn index_of_duplicates(
        &self,
        index: &Index,
        request: &v1::QueryIndexRequest,
    ) -> Result<UniqueIndex, Failure> {
        let is_whole = |it: &v1::Range| it.limit == 0 && it.select == 0;
        if !request.range.as_ref().is_none_or(is_whole) {
            let message = "a query for duplicates returns whole rows; omit the limit, the count and keys only";
            return Err(Failure::invalid("duplicates", message));
        }
        let applied = self.applied_catalog();
        let unique = applied.unique_index(index.id).cloned();
        unique.ok_or_else(|| {
            Failure::invalid(
                "duplicates",
                "the index is not unique, so it has no duplicates; omit this option",
            )
        })
    }

    /// Removes the rows that are not duplicates from a page.
    pub(in crate::service) async fn retain_duplicates(
        &self,
        target: Target,
        index: &UniqueIndex,
        options: &Options,
        rows: &mut Vec<v1::ScanRow>,
    ) -> Result<(), Failure> {
        let mut results = Vec::with_capacity(rows.len());
        for some in rows.chunks(QUERIES_AT_ONCE) {
            let checks = some
                .iter()
                .map(|it| self.is_duplicate(target, index, options, it));
            results.extend(try_join_all(checks).await?);
        }
        let mut results = results.into_iter();
        rows.retain(|_| results.next() == Some(true));
        Ok(())
    }

    async fn is_duplicate(
        &self,
        target: Target,
        index: &UniqueIndex,
        options: &Options,
        listed: &v1::ScanRow,
    ) -> Result<bool, Failure> {
        let row = target.any_row(&listed.key, &listed.sort, None)?;
        let Some(Content::Value(value)) = &listed.content else {
            return Ok(false);
        };
        let Some(mut query) = index.first_with_value_of(&row, value) else {
            return Ok(false);
        };
        loop {
            let command = Command::QueryIndex(Box::new(query.clone()));
            let Answer::IndexPage(page) = self.execute(options.request(command)).await?.answer
            else {
                return Err(Failure::internal(
                    "internal error: an index query returned no page",
                ));
            };
            match (page.rows.first(), page.next) {
                (None, Some(next)) => {
                    query.selection.range = query.selection.range.remainder(query.order, next)
                }
                (Some(first), _) if first.row.row != row => break,
                _ => return Ok(false),
            }
        }
        // The value may have moved to the other row after this row was listed.
        let read = self.execute(options.request(Command::Get(row))).await?;
        Ok(matches!(read.answer, Answer::Read { etag, .. } if etag == listed.etag))
    }
}
