//! Limits an index query to *duplicates*: the rows whose unique value another row owns.

use futures_util::future::try_join_all;
use hansa_consistency::request::Found;
use hansa_consistency::unstable::index::{Index, UniqueIndex};
use hansa_consistency::unstable::{Answer, Command, Reason};
use hansa_proto::v1;
use hansa_proto::v1::scan_row::Content;

use crate::failure::Failure;
use crate::service::Edge;
use crate::wire::{Options, Target};

impl Edge {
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
        if applied
            .catalog
            .uniqueness(index.id.number)
            .is_some_and(|it| it.duplicates.is_none())
        {
            let message = "the index is still checking its rows for duplicates; retry when `hansa index list` shows the result";
            return Err(Failure::rejected(Reason::IndexBuilding, message));
        }
        let unique = applied.unique_index(index.id).map(|it| it.index.clone());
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
        let checks = rows
            .iter()
            .map(|it| self.is_duplicate(target, index, options, it));
        let mut results = try_join_all(checks).await?.into_iter();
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
        let Some(owner) = index.owner_of(&row, Some(value)) else {
            return Ok(false);
        };
        let read = self.execute(options.request(Command::Get(owner))).await?;
        Ok(
            matches!(read.answer, Answer::Read { found: Found::Value(owner), .. } if owner != row.as_bytes()),
        )
    }
}
