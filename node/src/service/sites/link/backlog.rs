//! Counts a site's unsent writes, so that the site can reject writes before they fill its disk.
//!
//! The count comes from the logs and not from the requests, so it is also right after a restart. It follows the writes within milliseconds.

use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::replica::ChangeLevel;
use hansa_consistency::unstable::site::{SiteWrite, Unsent, Written};
use tokio::time::{sleep, timeout};

use super::view::show_error;
use super::{LOCAL_WITHIN, Link};
use crate::failure::Failure;
use crate::limits::PAGE_BYTES_MAX;
use crate::service::Edge;
use crate::service::streams::changes::late;

/// How often the count and the metrics are refreshed without a write.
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

impl Edge {
    /// Keeps the count current, until the future is dropped.
    pub(super) async fn count_backlog(&self, link: &Link) {
        loop {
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
            self.metrics
                .sites
                .set_hub(&link.status(self.driver.monotonic()));
            if !has_more {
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
        let mut tips = self.driver.listen((id, ChangeLevel::Eventual));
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
            .ok_or_else(late)?;
        let tip = tip.map_err(|it| Failure::from_refusal(self.names().cluster(), it))?;
        drop(tips);
        let read = tokio::task::spawn_blocking(move || tip.read_unsent(after, bytes)).await;
        let read = read.map_err(|error| Failure::internal(error.to_string()))?;
        read.map_err(|error| Failure::internal(format!("cannot read the unsent writes: {error}; export the site's data, and replace its directory")))
    }
}
