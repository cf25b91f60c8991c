//! Decides when the core's [`Uploader`] serves each lane, and shows the outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::sites::{Lane, Uploader};
use tokio::time::{Instant, timeout_at};

use super::connection::LinkError;
use super::host::{SiteHost, publish};
use super::view::{Backlog, show_error};
use super::{Backoff, Link};
use crate::failure::Failure;
use crate::service::Service;

/// How often the site sends a page without rows. A copy of the site's directory is rejected once the site has sent another page.
const CONTACT_EVERY: Duration = Duration::from_secs(30);

/// How often the site asks whether the grant of its held pages has returned.
const HELD_EVERY: Duration = Duration::from_secs(10);

/// When a lane is served next.
struct Schedule {
    backoff: Backoff,
    /// After a failure, the lane waits until this time even if it has writes.
    is_paused: bool,
    due: Instant,
    /// The upload prefixes that were last found to cover none of the held rows.
    insufficient: Option<Vec<Bytes>>,
}

impl Service {
    /// Loads the outbox, or creates the identity of a new site, and publishes both in the view.
    pub(super) async fn load_outbox(
        self: &Arc<Service>,
        link: &Arc<Link>,
    ) -> Result<Uploader<SiteHost>, Failure> {
        let mut uploader = Uploader::new(SiteHost::new(self, link));
        uploader.load().await.map_err(|error| match error {
            LinkError::Local(why) => Failure::internal(why),
            other => Failure::internal(other.to_string()),
        })?;
        let outbox = uploader.outbox();
        let lanes = outbox.lanes.iter().filter(|it| !it.0.is_empty());
        let backlog = |(_, lane): (_, &Lane)| {
            let backlog = Backlog {
                counted_until: Hlc(lane.until),
                found_bytes: lane.pending_bytes + lane.held_bytes(),
                ..Backlog::default()
            };
            (KeyspaceId(lane.instance as u16), backlog)
        };
        link.view().backlogs = lanes.map(backlog).collect();
        publish(link, outbox);
        Ok(uploader)
    }

    /// Sends pages until the future is dropped.
    pub(super) async fn upload_pages(&self, link: &Link, mut uploader: Uploader<SiteHost>) {
        // The lane without a keyspace comes first. It tells whether the hub accepts the site at all.
        let mut schedules: BTreeMap<Option<KeyspaceId>, Schedule> = BTreeMap::new();
        loop {
            let lanes: Vec<(Option<KeyspaceId>, bool)> = {
                let view = link.view();
                let backlogs = view
                    .backlogs
                    .iter()
                    .filter(|it| it.1.starts.is_some())
                    .map(|(id, it)| (Some(*id), it.unsent_bytes() > 0));
                [(None, false)].into_iter().chain(backlogs).collect()
            };
            let mut wake_at = Instant::now() + CONTACT_EVERY;
            for (id, has_writes) in lanes {
                let schedule = schedules.entry(id).or_insert_with(|| Schedule {
                    backoff: Backoff::default(),
                    is_paused: false,
                    due: Instant::now(),
                    insufficient: None,
                });
                let is_diverged = uploader.outbox().diverged.is_some();
                if id.is_some() && is_diverged {
                    continue;
                }
                let has_work = || has_writes || self.lane_has_news(link, &uploader, id);
                if Instant::now() >= schedule.due || (!schedule.is_paused && has_work()) {
                    self.serve_lane(link, &mut uploader, id, schedule).await;
                }
                wake_at = wake_at.min(schedule.due);
            }
            // The timeout is the normal way to continue.
            let _ = timeout_at(wake_at, link.has_unsent.notified()).await;
        }
    }

    /// Whether a lane without writes must contact the hub before it is due: to report a change, or because the hub's keyspace has changed.
    fn lane_has_news(
        &self,
        link: &Link,
        uploader: &Uploader<SiteHost>,
        id: Option<KeyspaceId>,
    ) -> bool {
        match id {
            Some(id) => uploader.has_news(id, self.names().keyspace_name(id)),
            None => link.view().report() != uploader.host().reported,
        }
    }

    /// Sends one page of a lane, publishes the outcome, and schedules the next attempt.
    async fn serve_lane(
        &self,
        link: &Link,
        uploader: &mut Uploader<SiteHost>,
        id: Option<KeyspaceId>,
        schedule: &mut Schedule,
    ) {
        let names = self.names();
        let keyspace = id.map_or("", |it| names.keyspace_name(it));
        let sent = uploader
            .serve(id, keyspace, &mut schedule.insufficient)
            .await;
        let (mut view, error) = (link.view(), sent.as_ref().err());
        match id.map(|it| view.backlogs.get_mut(&it)) {
            Some(Some(backlog)) => show_error(&mut backlog.error, keyspace, error),
            Some(None) => {}
            // The connection reports an outage and a bad token itself, and sees their end sooner.
            None => {
                view.contact_error = error
                    .filter(|it| {
                        !matches!(it, LinkError::Unreachable(_))
                            && !it.has_reason("UNAUTHENTICATED")
                    })
                    .cloned()
            }
        }
        let pause = match &sent {
            Ok(true) if id.is_some() => Duration::ZERO,
            Ok(_) if schedule.insufficient.is_some() => HELD_EVERY,
            Ok(_) => CONTACT_EVERY,
            Err(error) => schedule.backoff.after(error),
        };
        if sent.is_ok() {
            schedule.backoff = Backoff::default();
        }
        (schedule.due, schedule.is_paused) = (Instant::now() + pause, sent.is_err());
    }
}
