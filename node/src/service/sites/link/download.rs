//! Runs the core's [`Downloader`] for one prefix of a keyspace, and shows its progress.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::limits::ATOMIC_CHANGES_MAX;
use hansa_consistency::request::{Command, Level, Reason};
use hansa_consistency::site_rows::link_row;
use hansa_consistency::sites::{
    DownloadHost, DownloadReply, DownloadRequest, Downloader, Position, SiteRow, SiteStore,
    atomic_groups, copy_of,
};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use tokio::time::sleep;

use super::connection::LinkError;
use super::stored::StoredPosition;
use super::sweep::Sweep;
use super::view::{Download, show_error};
use super::{Backoff, LOCAL_WITHIN, Link};
use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::sites::messages::Convert as _;
use crate::service::sites::{ROWS_AT_ONCE, one_write};
use crate::wire::Target;

/// How long a request waits at the hub for a change, in milliseconds.
const WAIT_MS: u32 = 20_000;

/// One prefix of one keyspace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Source {
    pub(super) keyspace: String,
    pub(super) id: KeyspaceId,
    pub(super) prefix: Bytes,
}

impl Source {
    /// The register that stores the position.
    pub(super) fn row(&self) -> Row {
        link_row(&format!(
            "download/{}/{:032x}",
            self.id.0,
            xxhash_rust::xxh3::xxh3_128(&self.prefix)
        ))
    }
}

/// The host of one download.
#[derive(Clone)]
pub(super) struct PrefixHost {
    service: Arc<Service>,
    link: Arc<Link>,
    source: Source,
}

impl Service {
    /// The progress of a download that has not run since the link started.
    pub(super) async fn stored_download(&self, source: &Source) -> Result<Download, Failure> {
        let stored: StoredPosition = self.load_message(source.row()).await?;
        let position: Position = stored.convert();
        let lag_ms = match position.complete_ms {
            0 => 0,
            at => self.driver.now().wall_ms.saturating_sub(at),
        };
        Ok(Download {
            lag_at_start: Duration::from_millis(lag_ms),
            has_loaded: position.has_loaded,
            hub_keyspace_id: position.hub_keyspace_id,
            is_loading: position.is_loading(),
            ..Download::default()
        })
    }

    /// Keeps the copy of a prefix current, until the future is dropped.
    pub(super) async fn follow_prefix(self: Arc<Service>, link: Arc<Link>, source: Source) {
        let host = PrefixHost {
            service: self,
            link: Arc::clone(&link),
            source: source.clone(),
        };
        let mut downloader: Option<Downloader<PrefixHost>> = None;
        let mut backoff = Backoff::default();
        loop {
            let step = match &mut downloader {
                Some(downloader) => downloader.step().await,
                None => Downloader::load(host.clone(), source.row())
                    .await
                    .map(|it| downloader = Some(it)),
            };
            if let Some(shown) = link.view().download(&source.keyspace, &source.prefix) {
                show_error(&mut shown.error, &source.keyspace, step.as_ref().err());
                let position = downloader.as_ref().map(Downloader::position);
                shown.has_loaded |= position.is_some_and(|it| it.has_loaded);
                shown.hub_keyspace_id =
                    position.map_or(shown.hub_keyspace_id, |it| it.hub_keyspace_id);
                shown.is_loading = position.is_none_or(Position::is_loading);
            }
            match step {
                Ok(()) => backoff = Backoff::default(),
                Err(error) => sleep(backoff.after(&error)).await,
            }
        }
    }

    /// Writes copies of the hub's rows. `offset_ms` is added to their expiry times.
    pub(super) async fn write_copies(
        &self,
        target: Target,
        rows: &[SiteRow],
        offset_ms: i64,
    ) -> Result<(), Failure> {
        let mut writes = Vec::new();
        for group in atomic_groups(rows)
            .flat_map(|it| it.chunk_by(|a, b| a.key == b.key))
            .flat_map(|it| it.chunks(ATOMIC_CHANGES_MAX))
        {
            let copy = |it: &SiteRow| {
                let row = target.any_row(&it.key, &it.sort, it.element.as_deref())?;
                Ok(Command::Copy(row, copy_of(it, offset_ms)))
            };
            let copies = group.iter().map(copy).collect::<Result<_, Failure>>()?;
            writes.push(one_write(target.any_row(&group[0].key, b"", None)?, copies));
        }
        let written = stream::iter(writes).map(|write| async move {
            match self.submit(plain(write, Level::Eventual, 0, self.after(LOCAL_WITHIN))).await {
                Err(failure) if failure.has_reason(Reason::Overflow) => {
                    tracing::warn!("a counter keeps its last value, because the hub's part and the site's part together exceed 64 bits");
                    Ok(())
                }
                written => written.map(drop),
            }
        });
        written.buffered(ROWS_AT_ONCE).try_collect().await
    }
}

impl PrefixHost {
    fn target(&self) -> Result<Target, Failure> {
        let target = self.service.target(&self.source.keyspace).ok();
        target
            .filter(|it| it.id == self.source.id)
            .ok_or_else(Failure::unknown_keyspace)
    }

    fn wire_request(&self, request: DownloadRequest, may_wait: bool) -> v1::DownloadRequest {
        let view = self.link.view();
        v1::DownloadRequest {
            site_id: view.site_id,
            name: view.name.clone(),
            keyspace: self.source.keyspace.clone(),
            instance: self.source.id.0.into(),
            prefix: self.source.prefix.clone(),
            cursor: request.cursor,
            wait_ms: if may_wait { WAIT_MS } else { 0 },
            counters: request.counters.convert(),
            hub_keyspace_id: request.hub_keyspace_id,
        }
    }
}

impl SiteStore for PrefixHost {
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

impl DownloadHost for PrefixHost {
    type Sweep = Sweep;

    async fn download(
        &self,
        request: DownloadRequest,
        may_wait: bool,
    ) -> Result<Option<DownloadReply>, LinkError> {
        let mut refresh = self.link.refresh.subscribe();
        let request = self.wire_request(request, may_wait);
        let node_left = self.link.connection.node_left();
        let reply = tokio::select! {
            reply = self.link.connection.download(request) => reply?,
            _ = refresh.changed(), if may_wait => return Ok(None),
            // The old node may be cut off from the writes that this request waits for.
            () = node_left, if may_wait => return Ok(None),
        };
        Ok(Some(reply.convert()))
    }

    fn cursor_problem(error: &LinkError) -> Option<String> {
        (error.has_reason("CURSOR_TOO_OLD") || error.has_reason("CURSOR_INVALID"))
            .then(|| error.to_string())
    }

    fn is_invalid_cursor(error: &LinkError) -> bool {
        error.has_reason("CURSOR_INVALID")
    }

    async fn write_copies(&self, rows: &[SiteRow], offset_ms: i64) -> Result<(), LinkError> {
        let target = self.target()?;
        Ok(self.service.write_copies(target, rows, offset_ms).await?)
    }

    fn begin_sweep(&self, began: Hlc) -> Result<(Sweep, ValueType), LinkError> {
        let target = self.target()?;
        Ok((
            Sweep::new(target, self.source.prefix.clone(), began),
            target.policy.value_type,
        ))
    }

    async fn continue_sweep(&self, sweep: &mut Sweep) -> Result<Option<Vec<Row>>, LinkError> {
        Ok(sweep.next(&self.service).await?)
    }

    fn report_reload(&self, why: &str) {
        tracing::info!(keyspace = self.source.keyspace, %why, "reading the hub's rows again");
    }

    fn report_complete(&self, at: Option<Duration>) {
        let mut view = self.link.view();
        if let Some(shown) = view.download(&self.source.keyspace, &self.source.prefix) {
            shown.complete_at = shown.complete_at.max(at);
        }
    }
}
