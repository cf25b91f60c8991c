//! Counts a site's unsent writes, so that the site can reject writes before they fill its disk.
//!
//! The count comes from the logs and not from the requests, so it is also right after a restart. It follows the writes within milliseconds.
//! Until then, each write reserves its size, so that concurrent writes exceed the limit by at most one write.

use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::{Applied, ChangeLevel, Command, Reason, Request};
use hansa_consistency::site_rows::{SiteWrite, Unsent, Written};
use tokio::time::{sleep, timeout};

use super::view::show_error;
use super::{LOCAL_WITHIN, Link};
use crate::failure::Failure;
use crate::limits::PAGE_BYTES_MAX;
use crate::service::Service;

/// How often the count is refreshed without a write.
const COUNT_EVERY: Duration = Duration::from_secs(5);

/// The pause between two counts, which lets a burst of writes be counted and sent together.
const COUNT_PAUSE: Duration = Duration::from_millis(5);

/// The approximate size of a log entry without its key and value, in bytes.
const ENTRY_BYTES: usize = 64;

/// The size with which writes count toward the backlog.
pub(super) fn size_of(writes: &[SiteWrite]) -> u64 {
    let size = |it: &SiteWrite| match &it.written {
        Written::Register(Some(value)) => ENTRY_BYTES + it.row.as_bytes().len() + value.len(),
        Written::Register(None) | Written::Counter(_) => ENTRY_BYTES + it.row.as_bytes().len(),
    };
    writes.iter().map(size).sum::<usize>() as u64
}

/// The size with which a change will count toward the backlog.
fn size_of_change(change: &Command) -> u64 {
    let value = match change {
        Command::Put(_, value) | Command::CompareAndSet(.., Some(value)) => value.len(),
        _ => 0,
    };
    (ENTRY_BYTES + change.row().map_or(0, |it| it.as_bytes().len()) + value) as u64
}

/// The space of a write in progress. Dropping it reports the write to the link, even if the request is cancelled.
pub(super) struct Reservation<'a> {
    link: &'a Link,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut view = self.link.view();
        view.writing_bytes -= self.bytes;
        view.uncounted_bytes += self.bytes;
        self.link.written.notify_one();
    }
}

impl Link {
    /// Returns `None` if it depends on the writes that are not counted yet whether the backlog is full.
    fn try_reserve(&self, bytes: u64) -> Result<Option<Reservation<'_>>, Failure> {
        let (mut view, limit) = (self.view(), self.backlog_limit);
        let unsent = view.unsent_bytes();
        if unsent >= limit {
            let why = format!(
                "this site has reached its limit of {limit} bytes of writes that the hub has not received; nothing was written. Restore the \
                 link, which `hansa site list` shows, or raise `history_bytes`"
            );
            return Err(Failure::rejected(Reason::BacklogFull, why));
        }
        if unsent + view.writing_bytes + view.uncounted_bytes >= limit {
            return Ok(None);
        }
        view.writing_bytes += bytes;
        Ok(Some(Reservation { link: self, bytes }))
    }
}

impl Service {
    /// Reserves space in the backlog for a write. Close to the limit, waits until the earlier writes are counted.
    pub(super) async fn reserve_backlog<'a>(
        &self,
        link: &'a Link,
        request: &Request,
    ) -> Result<Reservation<'a>, Failure> {
        let bytes = request.command.parts().iter().map(size_of_change).sum();
        loop {
            let counted = link.counted.notified();
            if let Some(reservation) = link.try_reserve(bytes)? {
                return Ok(reservation);
            }
            let left = request.deadline.saturating_sub(self.driver.monotonic());
            timeout(left, counted)
                .await
                .map_err(|_| Failure::late(Applied::No))?;
        }
    }

    /// Keeps the count current, until the future is dropped.
    pub(super) async fn count_backlog(&self, link: &Link) {
        loop {
            let finished_bytes = link.view().uncounted_bytes;
            let (keyspaces, mut has_more): (Vec<_>, _) = (
                link.view()
                    .backlogs
                    .iter()
                    .filter(|it| it.1.starts.is_some())
                    .map(|(id, it)| (*id, it.counted_until))
                    .collect(),
                false,
            );
            for (id, after) in keyspaces {
                let read = self.read_unsent(id, after, PAGE_BYTES_MAX).await;
                let mut view = link.view();
                let Some(backlog) = view
                    .backlogs
                    .get_mut(&id)
                    .filter(|it| it.counted_until == after)
                else {
                    // The uploader has moved the position during the read.
                    has_more = true;
                    continue;
                };
                match read {
                    Ok(unsent) => {
                        backlog.counted_until = unsent.until;
                        backlog.found_bytes += size_of(&unsent.writes);
                        has_more |= unsent.more;
                        if !unsent.writes.is_empty() {
                            link.has_unsent.notify_one();
                        }
                    }
                    Err(failure) => show_error(
                        &mut backlog.error,
                        self.names().keyspace_name(id),
                        Some(&failure.into()),
                    ),
                }
            }
            if !has_more {
                link.view().uncounted_bytes -= finished_bytes;
                link.counted.notify_waiters();
                sleep(COUNT_PAUSE).await;
                // Without a notification, count anyway: a write can take effect after its request has been cancelled.
                let _ = timeout(COUNT_EVERY, link.written.notified()).await;
            }
        }
    }

    /// Reads about `bytes` of the writes that applications have made after a time. The read includes every acknowledged write.
    pub(super) async fn read_unsent(
        &self,
        id: KeyspaceId,
        after: Hlc,
        bytes: usize,
    ) -> Result<Unsent, Failure> {
        // A feed would take a snapshot ten times a second, even at an idle site. Take only the first tip of a new subscription instead.
        let mut tips = self
            .driver
            .listen((id, ChangeLevel::Eventual), Arc::default());
        let first = async {
            tips.wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|it| it.clone())
        };
        let tip = timeout(LOCAL_WITHIN, first)
            .await
            .ok()
            .flatten()
            .ok_or_else(|| Failure::late(Applied::No))?;
        let tip = tip.map_err(|it| Failure::from_refusal(self.names().cluster(), it))?;
        drop(tips);
        let read = tokio::task::spawn_blocking(move || tip.read_unsent(after, bytes)).await;
        let read = read.map_err(|error| Failure::internal(error.to_string()))?;
        read.map_err(|error| Failure::internal(format!("cannot read the unsent writes: {error}; export the site's data, and replace its directory")))
    }
}
