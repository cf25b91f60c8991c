//! Reads a stable stream for a client that has one address, and so cannot try other regions itself.
//!
//! A node with a short history cannot serve old cursors. It also reports a version again if the first log entry of that version is older
//! than its history. This file therefore prefers replicas whose history covers both the cursor and the versions of the page.

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::RegionId;
use hansa_proto::v1;

use super::wire::ReplyOptions;
use super::{Start, is_specific_to_node};
use crate::failure::Failure;
use crate::service::Service;
use crate::wire::ServedPage;

/// The longest time between a write and its first log entry, except during an outage.
pub(super) const LOGGED_WITHIN_MS: u64 = 60_000;

/// The replicas of a region, with the reason why this node cannot serve the page. `None` is this node.
type Source<'a> = Option<(RegionId, &'a Failure)>;

struct CheckedPage {
    served: ServedPage,
    cursor: String,
    /// The error that reports the start of the history, if older versions in the page may be repeats.
    too_old: Option<Failure>,
}

/// Orders the results of regions, best first: a page, then a temporary error of a region that may have the history, and then the longest
/// history. This node's error `local` comes last, unless it is about the history.
fn rank(result: &Result<CheckedPage, Failure>, local: &Failure) -> (u8, Option<u64>) {
    let is_about_history = local.is_cursor_too_old() || local.is_history_arriving();
    match result {
        Ok(page) => (0, page.too_old.as_ref().and_then(Failure::history_start_ms)),
        Err(failure) if failure == local && !is_about_history => (2, None),
        Err(failure) => (1, failure.history_start_ms()),
    }
}

impl Service {
    /// Returns a page and the text of its cursor. If no history shows whether a version is a repeat, it counts as one if it was logged late.
    pub(in crate::service) async fn changes_from_any_region(
        &self,
        request: &v1::ChangesRequest,
    ) -> Result<(ServedPage, String), Failure> {
        let ((options, wanted), mut cursor) =
            (self.parse_changes_request(request, None)?, String::new());
        let served = self.best_page(request, &options).await.map(|mut page| {
            let history_ms = page
                .too_old
                .and_then(|it| it.history_start_ms())
                .unwrap_or(0);
            let changes = &mut page.served.page.changes;
            changes.retain(|it| {
                it.hlc.ms() >= history_ms || it.logged < it.hlc.plus_ms(LOGGED_WITHIN_MS)
            });
            self.metrics
                .streams
                .changes_sent
                .inc_by(changes.len() as u64);
            cursor = page.cursor;
            page.served
        });
        self.count_if_stalled(&options, &wanted.start, &served);
        Ok((served?, cursor))
    }

    async fn best_page(
        &self,
        request: &v1::ChangesRequest,
        options: &ReplyOptions,
    ) -> Result<CheckedPage, Failure> {
        let mut best = match self.cut_off_from_stable(options) {
            Some(why)
                if let Ok(page) = self
                    .checked_page(request, Some((self.region(), &why)))
                    .await =>
            {
                Ok(page)
            }
            _ => self.checked_page(request, None).await,
        };
        let local = match &best {
            Ok(CheckedPage {
                too_old: Some(failure),
                ..
            })
            | Err(failure)
                if is_specific_to_node(failure) =>
            {
                failure.clone()
            }
            _ => return best,
        };
        let mut regions = self.names().holders(options.source.0).to_vec();
        regions.sort_by_key(|it| *it != self.region());
        for region in regions {
            let next = self.checked_page(request, Some((region, &local))).await;
            if next.as_ref().is_ok_and(|it| it.too_old.is_none()) {
                return next;
            }
            best = std::cmp::min_by_key(best, next, |it| rank(it, &local));
        }
        best
    }

    async fn checked_page(
        &self,
        request: &v1::ChangesRequest,
        source: Source<'_>,
    ) -> Result<CheckedPage, Failure> {
        let (served, cursor, start) = self.read_from(request, source).await?;
        let mut page = CheckedPage {
            served,
            cursor,
            too_old: None,
        };
        let oldest = page.served.page.changes.iter().map(|it| it.hlc).min();
        if let Some(oldest) = oldest.filter(|it| *it <= start) {
            let from = Some(v1::changes_request::From::TimeMs(oldest.ms()));
            match self
                .read_from(
                    &v1::ChangesRequest {
                        from,
                        keys_only: true,
                        wait_ms: 0,
                        ..request.clone()
                    },
                    source,
                )
                .await
            {
                Err(failure) if failure.is_cursor_too_old() => page.too_old = Some(failure),
                probed => drop(probed?),
            }
        }
        Ok(page)
    }

    /// Returns a page, the text of its cursor, and the time at which it starts.
    async fn read_from(
        &self,
        request: &v1::ChangesRequest,
        source: Source<'_>,
    ) -> Result<(ServedPage, String, Hlc), Failure> {
        let (mut options, wanted) = self.parse_changes_request(request, None)?;
        let served = match source {
            None => Box::pin(self.read_here(&options, wanted.clone())).await?,
            Some((region, local)) => {
                options.region = region;
                Box::pin(self.gather(request, &options, &wanted, local.clone())).await?
            }
        };
        let start = match wanted.start {
            Start::Time(time) => time,
            _ => wanted.passed.newest(),
        };
        let cursor = self.cursor_text(&options, &served.page.cursor);
        Ok((served, cursor, start))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hansa_consistency::request::Reason;

    use super::*;

    #[test]
    fn history_that_is_arriving_here_outranks_a_short_history_in_another_region() {
        let outranks = |local: Failure| {
            let too_old = Failure::cursor_too_old(1, Duration::ZERO);
            rank(&Err(local.clone()), &local) < rank(&Err(too_old), &local)
        };
        assert!(outranks(Failure::history_arriving()));
        assert!(!outranks(Failure::rejected(Reason::NotHere, "no replica")));
    }
}
