//! The site's store, clocks and connection, as the core's rules of the link use them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::site_rows::Unsent;
use hansa_consistency::sites::{
    Description, Outbox, SiteStore, UploadHost, UploadProgress, UploadRequest,
};
use hansa_proto::v1;
use prost::Message as _;
use tokio::time::Instant;

use super::Link;
use super::backlog::size_of;
use super::connection::LinkError;
use super::pace::Pace;
use crate::audit::timestamp;
use crate::driver::Condition;
use crate::service::Service;
use crate::service::sites::messages::{Convert as _, description};

/// The host of one task of the link.
pub(super) struct SiteHost {
    service: Arc<Service>,
    link: Arc<Link>,
    /// By the keyspace's number.
    paces: BTreeMap<u32, Pace>,
    /// The report that the hub has last acknowledged.
    pub(super) reported: Option<v1::SiteReport>,
}

impl SiteHost {
    pub(super) fn new(service: &Arc<Service>, link: &Arc<Link>) -> SiteHost {
        SiteHost {
            service: Arc::clone(service),
            link: Arc::clone(link),
            paces: BTreeMap::new(),
            reported: None,
        }
    }
}

impl SiteStore for SiteHost {
    type Error = LinkError;

    async fn load(&self, row: Row) -> Result<Option<Bytes>, LinkError> {
        Ok(self.service.load_register(row).await?)
    }

    async fn save(&self, row: Row, value: Option<Bytes>) -> Result<Hlc, LinkError> {
        Ok(self.service.save_register(row, value).await?)
    }

    fn now(&self) -> Now {
        self.service.driver.now()
    }
}

impl UploadHost for SiteHost {
    async fn describe(&self, keyspace: &str) -> Result<Description, LinkError> {
        let hub = self.link.connection.describe().await?;
        Ok(description(&hub, keyspace))
    }

    fn last_description(&self, keyspace: &str) -> Option<Description> {
        let described = self.link.view().described.clone()?;
        Some(description(&described, keyspace))
    }

    async fn upload(&mut self, request: UploadRequest, bytes: u64) -> Result<u64, LinkError> {
        let page: v1::UploadPage = request.page.convert();
        let report = match page.keyspace.is_empty() {
            true => self.link.view().report(),
            false => None,
        };
        let unsent_bytes = self.link.view().unsent_bytes().saturating_sub(bytes);
        // A resent page does not count toward the backlog.
        let bytes = match page.is_resent {
            true => page.encoded_len() as u64,
            false => bytes,
        };
        let (is_contact, began) = (page.rows.is_empty(), Instant::now());
        let pace = self.paces.entry(page.instance).or_insert_with(Pace::new);
        let request = v1::UploadRequest {
            site_id: request.site_id,
            name: request.name,
            page: Some(page),
            positions: request.positions.convert(),
            unsent_bytes,
            lag_ms: self.link.lag(self.service.driver.monotonic()).as_millis() as u64,
            hub_keyspace_id: request.hub_keyspace_id,
            report: report.clone(),
        };
        // A page without rows is not paced.
        let patience = if is_contact { 1 } else { pace.patience(bytes) };
        let sent = self.link.connection.upload(request, patience).await;
        match &sent {
            Ok(_) if is_contact => self.reported = report,
            Err(_) if is_contact => {}
            Err(LinkError::Unreachable(_)) => pace.record_interruption(),
            Err(_) => {}
            Ok(_) => pace.record_success(bytes, began.elapsed()),
        }
        sent.map(|it| it.applied_ms)
    }

    async fn read_unsent(&self, id: KeyspaceId, after: Hlc) -> Result<(Unsent, u64), LinkError> {
        let starts = self.link.view().backlogs.get(&id).and_then(|it| it.starts);
        let pace = self.paces.get(&u32::from(id.0));
        let page_bytes = pace.unwrap_or(&Pace::new()).page_bytes();
        let after = starts.unwrap_or_default().max(after);
        let unsent = self.service.read_unsent(id, after, page_bytes).await?;
        let bytes = size_of(&unsent.writes);
        Ok((unsent, bytes))
    }

    fn is_denial(error: &LinkError) -> bool {
        error.has_reason("ACCESS_DENIED")
    }

    fn divergence(error: &LinkError) -> Option<String> {
        match error {
            LinkError::Hub {
                reason, message, ..
            } if reason == "SITE_DIVERGED" => Some(message.clone()),
            _ => None,
        }
    }

    fn leave_isolated_node(&self) -> LinkError {
        self.link.connection.leave_isolated_node();
        LinkError::Hub {
            code: tonic::Code::Unavailable,
            reason: "QUORUM_UNREACHABLE".to_owned(),
            message: "this node cannot reach a majority of the hub's regions".to_owned(),
        }
    }

    fn keep_for(&self) -> Duration {
        self.link.keep_for
    }

    fn keep_bytes(&self) -> u64 {
        self.link.backlog_limit / self.link.view().backlogs.len().max(1) as u64
    }

    fn is_disk_full(&self) -> bool {
        self.service.driver.condition() == Condition::DiskFull
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn format_time(&self, ms: u64) -> String {
        timestamp(ms / 1000)
    }

    fn report(&self, progress: UploadProgress<'_>) {
        match progress {
            UploadProgress::Stored(outbox) => publish(&self.link, outbox),
            UploadProgress::Sent { id, bytes } => {
                if let Some(backlog) = self.link.view().backlogs.get_mut(&id) {
                    backlog.sent_bytes += bytes;
                }
            }
            UploadProgress::Skipped {
                id,
                until,
                held_bytes,
            } => {
                let mut view = self.link.view();
                let backlog = view.backlogs.get_mut(&id);
                if let Some(it) = backlog.filter(|it| it.counted_until <= until) {
                    (it.counted_until, it.found_bytes, it.sent_bytes) = (until, held_bytes, 0);
                }
            }
            UploadProgress::Restored { keyspace, pages } => tracing::info!(
                keyspace,
                pages,
                "the hub's keyspace was restored; sending the pages that it lacks"
            ),
            UploadProgress::Diverged(why) => tracing::error!(why, "the hub rejects this site"),
        }
    }
}

/// Shows a stored outbox in the view.
pub(super) fn publish(link: &Link, outbox: &Outbox) {
    let mut view = link.view();
    view.site_id = outbox.site_id;
    view.diverged.clone_from(&outbox.diverged);
    if outbox.is_accepted && view.name.is_empty() {
        view.name.clone_from(&outbox.name);
        link.accepted.notify_one();
    }
    for lane in outbox
        .lanes
        .iter()
        .filter(|it| !it.0.is_empty())
        .map(|it| it.1)
    {
        if let Some(backlog) = view.backlogs.get_mut(&KeyspaceId(lane.instance as u16)) {
            (backlog.stored_until, backlog.held_bytes) = (Hlc(lane.until), lane.held_bytes());
            backlog.hub_keyspace_id = lane.lineage.keyspace_id();
            backlog.is_resending = lane.lineage.first_lacking().is_some();
            backlog.notice = lane.lineage.notice();
        }
    }
}
