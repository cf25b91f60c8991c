//! The `eventual` streams that the node reads for an endpoint (`request/endpoint.rs`): the changes to the endpoint's internal rows, and
//! the earlier versions of a register.
//!
//! No field of a `ChangesRequest` selects internal rows. Only this file and `PeerChangesRequest.endpoint_rows` do. These readers are not
//! clients, so they do not count as stalled readers or as open requests.

use bytes::Bytes;
use hansa_consistency::changes::{Kind, Page};
use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::Stage;
use hansa_consistency::key::{KeyspaceId, RegionId, Row};
use hansa_consistency::request::Found;
use hansa_consistency::session::Context;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From;
use tokio::time::{Instant, timeout_at};

use super::anywhere::LOGGED_WITHIN_MS;
use super::wire::ReplyOptions;
use super::{ChangesQuery, is_specific_to_node, late};
use crate::failure::Failure;
use crate::feed::FeedKind;
use crate::service::Service;

/// How long the search for a version waits for changes, before it checks whether the version can still arrive.
const SEARCH_WAIT_MS: u32 = 100;

/// A page of an endpoint's stream.
pub(in crate::service) struct EndpointPage {
    pub(in crate::service) page: Page,
    /// The text of the page's cursor.
    pub(in crate::service) cursor: String,
    /// The lowest timestamp in the cursor among the keyspace's writers that are not evicted.
    pub(in crate::service) oldest: Hlc,
}

/// Makes a parsed request follow the internal rows of endpoints whose names start with its key prefix.
pub(super) fn select_endpoint_rows(options: &mut ReplyOptions, wanted: &mut ChangesQuery) {
    options.feed = FeedKind::EndpointRows;
    wanted.filter = wanted.filter.for_endpoint_rows();
}

impl Service {
    /// Reads a page of the changes to the internal rows of endpoints.
    pub(in crate::service) async fn changes_of_endpoint_rows(
        &self,
        request: &v1::ChangesRequest,
    ) -> Result<EndpointPage, Failure> {
        let (mut options, mut wanted) = self.parse_changes_request(request, None)?;
        select_endpoint_rows(&mut options, &mut wanted);
        self.endpoint_page(request, options, &wanted).await
    }

    /// Searches the change history for the version `etag` of a register, which was written at the time `written`. `replaced_by` is a
    /// time at which the row had another version. Returns `None` if the history lacks the value, and `Some(None)` for a delete.
    pub(in crate::service) async fn find_version(
        &self,
        keyspace: &str,
        (row, etag): (&Row, &Bytes),
        (written, replaced_by): (Hlc, Hlc),
        deadline: Instant,
    ) -> Result<Option<Option<Bytes>>, Failure> {
        let parts = row.parts();
        let parts = parts.ok_or_else(|| Failure::invalid("key", "a key is required"))?;
        let mut request = v1::ChangesRequest {
            keyspace: keyspace.to_owned(),
            key: parts.partition,
            sort_prefix: parts.sort,
            from: Some(From::TimeMs(written.ms())),
            wait_ms: SEARCH_WAIT_MS,
            ..v1::ChangesRequest::default()
        };
        let logged_by = replaced_by.clamp(written, written.plus_ms(LOGGED_WITHIN_MS));
        loop {
            if !self.has_reachable_peer() {
                self.driver.resolve_now();
            }
            let (options, wanted) = self.parse_changes_request(&request, None)?;
            let read = timeout_at(deadline, self.endpoint_page(&request, options, &wanted));
            let read = match read.await.map_err(|_| late())? {
                Err(failure) if failure.is_cursor_too_old() => return Ok(None),
                read => read?,
            };
            // The etag of an expired value has a suffix.
            let mut changes = read.page.changes.into_iter();
            if let Some(change) = changes.find(|it| it.row == *row && it.etag.starts_with(etag)) {
                return Ok(match change.found {
                    Found::Value(value) => Some(Some(value)),
                    _ => (change.kind == Kind::Delete).then_some(None),
                });
            }
            if read.oldest > logged_by {
                return Ok(None);
            }
            if Instant::now() >= deadline {
                return Err(late());
            }
            request.from = Some(From::Cursor(read.cursor));
        }
    }

    /// Reads from this node, from the other nodes of its region, or from the regions that store the keyspace if this region does not.
    async fn endpoint_page(
        &self,
        request: &v1::ChangesRequest,
        mut options: ReplyOptions,
        wanted: &ChangesQuery,
    ) -> Result<EndpointPage, Failure> {
        let keyspace = options.source.0;
        let mut served = Box::pin(self.read_here(&options, wanted.clone())).await;
        let mut regions = self.names().holders(keyspace).to_vec();
        if regions.contains(&self.region()) {
            regions = vec![self.region()];
        }
        for region in regions {
            let failure = match &served {
                Err(failure) if is_specific_to_node(failure) => failure.clone(),
                _ => break,
            };
            options.region = region;
            served = Box::pin(self.gather(request, &options, wanted, failure)).await;
        }
        let page = served?.page;
        Ok(EndpointPage {
            cursor: self.cursor_text(&options, &page.cursor),
            oldest: self.oldest_of_writers(keyspace, &page.cursor.times),
            page,
        })
    }

    fn oldest_of_writers(&self, keyspace: KeyspaceId, times: &Context) -> Hlc {
        let (names, status) = (self.names(), self.driver.status());
        // During rebalancing, new regions write after the first stage, and old regions write until the last stage.
        let (moving, mut writers) = (names.under_way(), Vec::new());
        if moving.is_none_or(|it| it.stage > Stage::Learning) {
            writers.extend(names.topology().voting_regions(keyspace));
        }
        if let Some(moving) = moving.filter(|it| it.stage < Stage::Moved) {
            writers.extend(moving.from.voting_regions(keyspace));
        }
        let is_evicted = |region: RegionId| {
            let peers = status.peers.iter();
            let mut nodes = peers
                .filter(|it| names.region_of(it.node) == region)
                .peekable();
            region != self.region() && nodes.peek().is_some() && nodes.all(|it| it.evicted)
        };
        let awaited = writers.into_iter().filter(|it| !is_evicted(*it));
        awaited.map(|it| times.lowest(it)).min().unwrap_or_default()
    }
}
