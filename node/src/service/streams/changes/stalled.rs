//! Detects *stalled* readers of change streams, which keep sending requests but do not advance. A node keeps no state per reader, so it
//! judges each request by its cursor and its outcome.

use std::time::Duration;

use hansa_consistency::changes::Page;
use hansa_consistency::request::{ChangeLevel, Reason};

use super::Start;
use super::wire::ReplyOptions;
use crate::failure::Failure;
use crate::limits::CHANGES_STALLED_AFTER;
use crate::service::Service;
use crate::wire::ServedPage;

/// The errors that show that the node cannot make progress, as opposed to an invalid request, load or a shutdown.
const STALLING_REASONS: [Reason; 5] = [
    Reason::NotHere,
    Reason::TooStale,
    Reason::QuorumUnreachable,
    Reason::DeadlineExceeded,
    Reason::Damaged,
];

impl Service {
    /// Counts the request in `hansa_changes_stalled_total` if its reader is stalled.
    pub(super) fn count_if_stalled(
        &self,
        reply_options: &ReplyOptions,
        start: &Start,
        outcome: &Result<ServedPage, Failure>,
    ) {
        let page = outcome.as_ref().map(|it| &it.page);
        if !is_stalled(start, page, self.driver.now().wall_ms) {
            return;
        }
        let (names, (keyspace, level)) = (self.names(), reply_options.source);
        let level = match level {
            ChangeLevel::Eventual | ChangeLevel::EventualByKey => "eventual",
            ChangeLevel::Stable | ChangeLevel::StableInWriters => "stable",
            ChangeLevel::Strong => "strong",
        };
        let streams = &self.metrics.streams;
        streams.count_stalled(names.keyspace_name(keyspace), level);
    }
}

fn is_stalled(start: &Start, outcome: Result<&Page, &Failure>, now_ms: u64) -> bool {
    match start {
        Start::Cursor(cursor) => {
            let age = Duration::from_millis(now_ms.saturating_sub(cursor.times.newest().ms()));
            age > CHANGES_STALLED_AFTER
                && match outcome {
                    Ok(page) => page.cursor == *cursor,
                    Err(failure) => STALLING_REASONS
                        .into_iter()
                        .any(|it| failure.has_reason(it)),
                }
        }
        // The SDK's `watch` starts by listing the existing rows, and starts again whenever a page reports that a region has lost writes.
        // If even the first page reports such a loss, the watch keeps restarting and never delivers anything.
        Start::Rows => outcome.is_ok_and(|page| !page.lost.is_empty()),
        Start::Now | Start::Time(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::changes::Cursor;
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::gap::Gap;
    use hansa_consistency::key::RegionId;
    use hansa_consistency::session::Context;

    use super::*;

    const NOW_MS: u64 = 1_000_000;

    fn cursor(age_ms: u64) -> Cursor {
        Cursor {
            times: Context::of(RegionId(0), Hlc::from_ms(NOW_MS - age_ms)),
            place: None,
        }
    }

    #[test]
    fn a_reader_is_stalled_if_its_old_cursor_does_not_advance() {
        for (before, after, expected) in [
            (61_000, 61_000, true),
            (5_000, 5_000, false),
            (90_000, 89_000, false),
        ] {
            let (start, page) = (Start::Cursor(cursor(before)), Page::empty(cursor(after)));
            assert_eq!(is_stalled(&start, Ok(&page), NOW_MS), expected);
        }
    }

    #[test]
    fn a_reader_is_stalled_if_the_node_cannot_serve_its_old_cursor() {
        for (age_ms, reason, expected) in [
            (61_000, Reason::NotHere, true),
            (5_000, Reason::NotHere, false),
            (61_000, Reason::ShuttingDown, false),
        ] {
            let (start, failure) = (Start::Cursor(cursor(age_ms)), Failure::rejected(reason, ""));
            assert_eq!(is_stalled(&start, Err(&failure), NOW_MS), expected);
        }
    }

    #[test]
    fn a_watch_is_stalled_if_its_first_page_makes_it_restart() {
        let mut page = Page::empty(cursor(0));
        assert!(!is_stalled(&Start::Rows, Ok(&page), NOW_MS));
        let (from, to) = (Hlc::ZERO, Hlc(1));
        page.lost.push((RegionId(0), Gap { from, to }));
        assert!(is_stalled(&Start::Rows, Ok(&page), NOW_MS));
    }
}
