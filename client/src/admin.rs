//! Administrative calls to a single node: status, topology, digests, backups, conflicts, security, and the network
//! links of a demo cluster.
//!
//! Start with [`Admin`]. Unlike a [`Client`](crate::Client), it does not fail over to other nodes. The source of the
//! security calls is in `admin/security.rs`, and that of the calls for edge sites is in `admin/sites.rs`.

mod indexes;
mod restore;
mod security;
mod sites;

use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::cluster_client::ClusterClient;
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::security_client::SecurityClient;
use hansa_proto::v1::sites_client::SitesClient;
use tokio::time::{Instant, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_types::StatusExt as _;

pub use hansa_proto::v1::{
    AccessReply, ApplyTopologyReply, ApplyTopologyRequest, AuditReply, AuditRequest, Conflict,
    ConflictSide, ConflictsReply, ConflictsRequest, ConsumerSlice, ConsumerStatus, DataKey,
    Decider, DigestReply, DroppedKeyspace, EraseReply, EraseRequest, EraseStep, HotKey, KeysReply,
    KeyspaceDigest, KeyspaceInfo, KeyspaceStatus, LinkDirection, LinkState, LostWrites, NodeInfo,
    PeerStatus, ReadLogReply, RegionInfo, RegionTrip, RepairPair, RepairReply, RepairRow,
    RepairStart, ResidencyReply, Rotate, ShardDigest, ShardPage, Standing, StatusReply,
    TopologyMove, TopologyReply,
};

pub use hansa_proto::v1::{
    ArchivedRow, CompactReply, RestoreProgressReply, RestoreProgressRequest, RestoreRowsReply,
    RestoreRowsRequest, UndoOutcome, UndoRowsReply, UndoRowsRequest,
};

pub use hansa_proto::v1::{IndexField, IndexInfo, IndexNode, IndexVerification};

pub use hansa_proto::v1::{AwaitedNode, KeyspaceBarrier};

#[doc(hidden)]
pub use hansa_proto::v1::{
    CheckReply, ClusterPlacement, KeyspacePlacement, KeyspaceRestore, MergePageRequest, NodeReport,
    PlacedNode, RecentLatencies, RequestLatency, RestoreCounts, ShardGroup, ShardLayout,
};

pub use hansa_proto::v1::{HubStatus, LinkStatus, ListSitesReply, SiteStatus};

use crate::dial::{Address, Certs};
use crate::error::{Applied, Error, ErrorKind, describe_handshake_status};
use crate::token::{RenewableBearer, TokenSource};

type AdminConnection = InterceptedService<Channel, RenewableBearer>;

/// The maximum size of a reply, in bytes. It must fit the metrics of a node with hundreds of keyspaces.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A connection to the `Admin`, `Cluster`, `Security` and `Sites` services of one node.
///
/// The methods return the protocol's own message types. See `admin.proto`, `cluster.proto`,
/// `security.proto` and `sites.proto` for units and limits.
///
/// To use a token file or callback, connect with
/// [`Builder::connect_admin`](crate::Builder::connect_admin). Each call then uses the current token.
/// An `Admin` keeps the certificate that it connected with; connect again to use a new one.
///
/// # Cancel safety
///
/// Every method is cancel safe. Dropping its future cancels the call at the node and leaves the
/// connection usable. A dropped call that changes the cluster may still take effect, like a call
/// that times out.
#[derive(Clone, Debug)]
pub struct Admin {
    url: String,
    client: AdminClient<AdminConnection>,
    security: SecurityClient<AdminConnection>,
    cluster: ClusterClient<AdminConnection>,
    sites: SitesClient<AdminConnection>,
    kv: KvClient<AdminConnection>,
    token: RenewableBearer,
    time: Duration,
}

impl Admin {
    /// Connects to a node at `http://host:port`.
    ///
    /// `time` is the timeout for connecting and for each later call. Calls are never retried.
    ///
    /// # Errors
    ///
    /// Fails if the URL is invalid or the node is unreachable.
    pub async fn connect(url: &str, time: Duration) -> Result<Admin, Error> {
        Admin::connect_with(url, None, time).await
    }

    /// Like [`connect`](Admin::connect), but uses certificates to connect to `https://host:port`.
    ///
    /// # Errors
    ///
    /// Fails like [`connect`](Admin::connect), and also if the certificates cannot be loaded.
    pub async fn connect_with(
        url: &str,
        certs: Option<&Certs>,
        time: Duration,
    ) -> Result<Admin, Error> {
        Admin::connect_as(url, certs, None, time).await
    }

    /// Like [`connect_with`](Admin::connect_with), but authenticates with a bearer token if one is
    /// given.
    ///
    /// # Errors
    ///
    /// Fails like [`connect_with`](Admin::connect_with), and also if the token is malformed or
    /// would be sent to another machine without TLS.
    pub async fn connect_as(
        url: &str,
        certs: Option<&Certs>,
        token: Option<&str>,
        time: Duration,
    ) -> Result<Admin, Error> {
        let token = token.map_or(Ok(TokenSource::Absent), TokenSource::fixed)?;
        Admin::at(url, &Address::new(url, certs, token, time)?, time).await
    }

    pub(crate) async fn at(url: &str, address: &Address, time: Duration) -> Result<Admin, Error> {
        let failed = |why: &str| Error::unreachable(format!("{url}: {why}")).at(url, 1);
        let channel = timeout(time, address.channel(crate::liveness::Traffic::Unary))
            .await
            .map_err(|_| failed("timed out while connecting"))?
            .map_err(|error| failed(error.message()))?;
        let token = RenewableBearer::new(address.token().clone());
        let connection = InterceptedService::new(channel, token.clone());
        Ok(Admin {
            url: url.to_owned(),
            token,
            security: SecurityClient::new(connection.clone()),
            cluster: ClusterClient::new(connection.clone()),
            sites: SitesClient::new(connection.clone()),
            kv: KvClient::new(connection.clone()).max_decoding_message_size(REPLY_BYTES_MAX),
            client: AdminClient::new(connection).max_decoding_message_size(REPLY_BYTES_MAX),
            time,
        })
    }

    /// Returns a handle to the same connection whose call timeout is at least `time`.
    #[must_use]
    pub fn waiting_at_least(&self, time: Duration) -> Admin {
        Admin {
            time: self.time.max(time),
            ..self.clone()
        }
    }

    /// Returns the node's view of itself and its peers.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time.
    pub async fn status(&self) -> Result<StatusReply, Error> {
        let mut client = self.client.clone();
        self.bounded(client.status(v1::StatusRequest {}), Applied::No)
            .await
    }

    /// Returns the topology that the node is using.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time.
    pub async fn topology(&self) -> Result<TopologyReply, Error> {
        self.topology_with(false).await
    }

    /// Like [`Admin::topology`]. With `history`, the reply also has the earlier topologies with which a file is compared.
    #[doc(hidden)]
    pub async fn topology_with(&self, history: bool) -> Result<TopologyReply, Error> {
        let mut client = self.client.clone();
        let reply = client.topology(v1::TopologyRequest { history });
        self.bounded(reply, Applied::No).await
    }

    /// Returns the state and the recent latencies of every node, and the placement of the shards.
    #[doc(hidden)]
    pub async fn check_with_details(&self) -> Result<CheckReply, Error> {
        let request = v1::CheckRequest {
            details: true,
            ..v1::CheckRequest::default()
        };
        self.check_with(request).await
    }

    /// For each `strong_only` keyspace, returns the nodes that have yet to send or confirm earlier eventual and session writes.
    #[doc(hidden)]
    pub async fn barriers(&self) -> Result<Vec<KeyspaceBarrier>, Error> {
        let request = v1::CheckRequest {
            barriers: true,
            ..v1::CheckRequest::default()
        };
        Ok(self.check_with(request).await?.barriers)
    }

    async fn check_with(&self, request: v1::CheckRequest) -> Result<CheckReply, Error> {
        let mut client = self
            .cluster
            .clone()
            .max_decoding_message_size(REPLY_BYTES_MAX);
        self.bounded(client.check(request), Applied::No).await
    }

    /// Changes the topology of a running cluster and returns once the change is committed. The call
    /// is idempotent.
    ///
    /// # Errors
    ///
    /// * `CHANGE_REFUSED`: a running cluster does not support this change.
    /// * `CHANGE_UNDER_WAY`: the cluster is still rebalancing for an earlier change.
    /// * `CONDITION_FAILED`: the current epoch differs from `if_epoch`.
    /// * A majority of regions does not respond in time. The change may still be committed later.
    pub async fn apply_topology(
        &self,
        wanted: ApplyTopologyRequest,
    ) -> Result<ApplyTopologyReply, Error> {
        let mut client = self.cluster.clone();
        let lost = match wanted.plan_only {
            true => Applied::No,
            false => Applied::Maybe,
        };
        self.bounded(client.apply_topology(wanted), lost).await
    }

    pub(crate) async fn change_keyspaces(
        &self,
        request: v1::ChangeKeyspacesRequest,
    ) -> Result<(), Error> {
        let mut client = self.client.clone();
        self.bounded(client.change_keyspaces(request), Applied::Maybe)
            .await
            .map(drop)
    }

    /// Announces that a node is waiting to join a region, and returns the topology. The
    /// announcement expires unless it is repeated.
    ///
    /// # Errors
    ///
    /// Fails with `CHANGE_REFUSED` if another node with the same name is already waiting. Also
    /// fails if the caller has neither the joining node's certificate nor the `access` permission,
    /// or if the call times out.
    pub async fn join(&self, region: &str, node: NodeInfo) -> Result<TopologyReply, Error> {
        let (mut client, region, node) = (self.cluster.clone(), region.to_owned(), Some(node));
        self.bounded(client.join(v1::JoinRequest { region, node }), Applied::No)
            .await
    }

    /// Returns the node's metrics in the OpenMetrics text format.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time.
    pub async fn metrics(&self) -> Result<String, Error> {
        let mut client = self.client.clone();
        let reply = self.bounded(client.metrics(v1::MetricsRequest {}), Applied::No);
        Ok(reply.await?.text)
    }

    /// Returns digests of the node's data for one keyspace, or for all keyspaces if the name is
    /// empty.
    ///
    /// If `shards` is true, the reply also has a digest for each shard. The node reads every row to
    /// compute the digests.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace is unknown or the node does not respond in time.
    pub async fn digest(&self, keyspace: &str, shards: bool) -> Result<DigestReply, Error> {
        let mut client = self.client.clone();
        let request = v1::DigestRequest {
            keyspace: keyspace.to_owned(),
            shards,
        };
        self.bounded(client.digest(request), Applied::No).await
    }

    /// Returns the progress of anti-entropy repair, which compares the node's rows with its peers'
    /// rows. Starts a new pass first, unless `start` is [`RepairStart::Unspecified`].
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time. The pass may have started anyway.
    pub async fn repair(&self, start: RepairStart) -> Result<RepairReply, Error> {
        let mut client = self.client.clone();
        let request = v1::RepairRequest {
            start: start.into(),
        };
        let lost = match start {
            RepairStart::Mend => Applied::Maybe,
            RepairStart::Compare | RepairStart::Unspecified => Applied::No,
        };
        self.bounded(client.repair(request), lost).await
    }

    /// Returns the progress of the last requested compaction. If `start` is true, first requests a compaction, which
    /// returns the disk space of deleted and overwritten data.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time. The compaction may have started anyway.
    pub async fn compact(&self, start: bool) -> Result<CompactReply, Error> {
        let mut client = self.client.clone();
        self.bounded(client.compact(v1::CompactRequest { start }), Applied::No)
            .await
    }

    /// Evicts another region that will be down for a long time. The cluster then garbage-collects
    /// tombstones without waiting for that region. The call is idempotent.
    ///
    /// # Errors
    ///
    /// Fails with `INVALID` if this node can still reach a node in that region, or cannot reach a
    /// majority without it. If the call times out, the region may have been evicted anyway.
    pub async fn evict_region(&self, region: &str) -> Result<(), Error> {
        let mut client = self.client.clone();
        let request = v1::EvictRegionRequest {
            region: region.to_owned(),
        };
        self.bounded(client.evict_region(request), Applied::Maybe)
            .await
            .map(drop)
    }

    /// Sets the default consistency level of a keyspace, and returns the new version of the default
    /// levels.
    ///
    /// Pass `None` to restore the level from the topology file. With `if_version`, the change
    /// applies only if the default levels still have that version, as reported by
    /// [`Admin::topology`]. Other nodes apply the change about a second later.
    ///
    /// # Errors
    ///
    /// Fails with `CONDITION_FAILED` if the version differs. Also fails if the keyspace is unknown
    /// or does not support the level, or if a majority of regions is unreachable. If the call times
    /// out, the level may have been changed anyway.
    pub async fn set_default_level(
        &self,
        keyspace: &str,
        level: Option<&str>,
        if_version: Option<u64>,
    ) -> Result<u64, Error> {
        let mut client = self.client.clone();
        let request = v1::SetDefaultLevelRequest {
            keyspace: keyspace.to_owned(),
            level: level.unwrap_or_default().to_owned(),
            if_version,
        };
        let reply = self.bounded(client.set_default_level(request), Applied::Maybe);
        Ok(reply.await?.version)
    }

    /// Drains the node so that its clients fail over to other nodes. If `resume` is true, the node
    /// serves clients again.
    ///
    /// Returns the number of client requests still in flight. The call is idempotent.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time. The change may have been applied anyway.
    pub async fn drain(&self, resume: bool) -> Result<u64, Error> {
        let mut client = self.client.clone();
        let reply = self.bounded(client.drain(v1::DrainRequest { resume }), Applied::Maybe);
        Ok(reply.await?.open_requests)
    }

    /// Confirms that the clocks of a majority of regions are right after they have jumped ahead, and
    /// returns how far cluster time has moved. Values whose TTL ends in between expire at once. This
    /// cannot be undone. The result is zero if the cluster first waits for values that were written
    /// since the jump to expire. The status then has the remaining time.
    ///
    /// Pass the `calendar_time_ms` of [`Admin::status`], after you have checked it.
    ///
    /// # Errors
    ///
    /// Fails with `CONDITION_FAILED` if the clocks differ from that time by more than a minute, with
    /// `INVALID` unless cluster time is behind them, and with `QUORUM_UNREACHABLE` if the node cannot
    /// reach a majority of regions. If the call times out, the time may have been adopted anyway.
    pub async fn confirm_time(&self, calendar_time_ms: u64) -> Result<Duration, Error> {
        let mut client = self.client.clone();
        let request = v1::ConfirmTimeRequest { calendar_time_ms };
        let reply = self.bounded(client.confirm_time(request), Applied::Maybe);
        Ok(Duration::from_millis(reply.await?.advanced_ms))
    }

    /// Returns the keys that this node's clients requested most often in the last few seconds,
    /// hottest first.
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time.
    pub async fn hot_keys(&self) -> Result<Vec<HotKey>, Error> {
        let mut client = self.client.clone();
        let reply = self.bounded(client.hot_keys(v1::HotKeysRequest {}), Applied::No);
        Ok(reply.await?.keys)
    }

    /// Cuts or heals all network links of a region, and returns the number of links changed. Only
    /// `hansa demo` supports this call.
    ///
    /// # Errors
    ///
    /// Fails if the region is unknown, or with `NOT_SERVED` if the node is not part of a demo. If
    /// the call times out, the links may have been changed anyway.
    pub async fn set_link(
        &self,
        region: &str,
        state: LinkState,
        direction: LinkDirection,
    ) -> Result<u32, Error> {
        let mut client = self.client.clone();
        let request = v1::SetLinkRequest {
            region: region.to_owned(),
            state: state.into(),
            direction: direction.into(),
            peer_region: String::new(),
        };
        let reply = self
            .bounded(client.set_link(request), Applied::Maybe)
            .await?;
        Ok(reply.links)
    }

    /// Reads a point-in-time snapshot of one shard, including tombstones. [`Admin::merge_page`] can
    /// merge the pages into any cluster.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace or shard is unknown or the node does not respond in time. Fails with
    /// `NOT_HERE` if this node does not hold the shard; try another node.
    pub async fn read_shard(&self, keyspace: &str, shard: u32) -> Result<ShardPages, Error> {
        self.shard_pages(shard_of(keyspace, shard)).await
    }

    /// Like [`Admin::read_shard`], but also returns the strong writes that this node has accepted
    /// and does not know to be decided. Each such write has its own page, marked as undecided.
    ///
    /// Use this to recover a cluster that has permanently lost a majority of its regions.
    ///
    /// # Errors
    ///
    /// Fails like [`Admin::read_shard`].
    pub async fn read_shard_undecided(
        &self,
        keyspace: &str,
        shard: u32,
    ) -> Result<ShardPages, Error> {
        self.shard_pages(v1::ReadShardRequest {
            undecided: true,
            ..shard_of(keyspace, shard)
        })
        .await
    }

    async fn shard_pages(&self, request: v1::ReadShardRequest) -> Result<ShardPages, Error> {
        let mut client = self.client.clone();
        let pages = self
            .bounded(client.read_shard(request), Applied::No)
            .await?;
        Ok(ShardPages {
            url: self.url.clone(),
            pages,
            time: self.time,
            whole: false,
        })
    }

    /// Reads the changes that were logged after a cursor, in the internal format of backups. An empty
    /// cursor returns the current position. The call does not wait for changes.
    ///
    /// `hansa-sink` builds continuous backups from this call and [`Admin::read_shard`]. Each change is
    /// returned as soon as this node's region has it, so the changes of the other regions continue
    /// while one region is away.
    ///
    /// `keep` reports how long the caller keeps the changes restorable, which limits the recovery
    /// period of DynamoDB tables. With `None`, the read does not count as a backup.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace is unknown or the node does not respond in time. Fails with `NOT_HERE`
    /// or `CURSOR_TOO_OLD` if this node cannot serve the cursor; try another node.
    pub async fn read_log(
        &self,
        keyspace: &str,
        cursor: &str,
        keep: Option<Duration>,
    ) -> Result<ReadLogReply, Error> {
        let days = keep.unwrap_or_default().as_secs() / 86_400;
        let mut client = self.client.clone();
        let request = v1::ReadLogRequest {
            keyspace: keyspace.to_owned(),
            cursor: cursor.to_owned(),
            by_region: true,
            keep_days: u32::try_from(days).unwrap_or(u32::MAX),
            is_unprotected: keep.is_none(),
        };
        self.bounded(client.read_log(request), Applied::No).await
    }

    /// Merges a page from [`Admin::read_shard`] into a keyspace, and returns the number of rows in
    /// the page.
    ///
    /// Values, counters and deletes keep their original order relative to other writes. The call
    /// returns once the rows are durable in enough regions for every strong operation to see them.
    ///
    /// The call is idempotent. You can retry it at any node of the cluster, whatever the earlier
    /// outcome was.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace is unknown or has a different type, or if the page is corrupt. If the
    /// call times out, some rows may have been merged.
    pub async fn merge_page(
        &self,
        keyspace: &str,
        page: impl Into<Bytes>,
        check: u64,
    ) -> Result<u32, Error> {
        let mut client = self.client.clone();
        let request = self.with_timeout(MergePageRequest {
            keyspace: keyspace.to_owned(),
            page: page.into(),
            check,
            check_only: false,
        });
        let reply = self
            .bounded(client.merge_page(request), Applied::Maybe)
            .await?;
        Ok(reply.rows)
    }

    /// Builds a request that carries this handle's timeout.
    fn with_timeout<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(self.time);
        request
    }

    /// Returns one page of the conflicts that this node has recorded. A conflict is a register
    /// value that was overwritten by a concurrent write.
    ///
    /// Other nodes record the same conflicts, and occasionally additional ones. A conflict has the
    /// same `id` on every node. If the reply's `next` is not 0, pass it as `after` to get the next
    /// page.
    ///
    /// To restore a value, write it with a compare-and-set that expects `winner_etag`.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace is unknown or the node does not respond in time.
    pub async fn conflicts(&self, request: ConflictsRequest) -> Result<ConflictsReply, Error> {
        let mut client = self.client.clone();
        self.bounded(client.conflicts(request), Applied::No).await
    }

    /// Runs one unary call with a timeout. `lost` is the outcome to report if no reply arrives.
    async fn bounded<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
        lost: Applied,
    ) -> Result<T, Error> {
        let began = Instant::now();
        let not_sent =
            |why: &str| Error::unreachable(format!("{}: {why}", self.url)).at(&self.url, 1);
        timeout(self.time, self.token.renew())
            .await
            .map_err(|_| not_sent("the token callback did not finish in time"))?
            .map_err(|error| not_sent(error.message()))?;
        let answer = match timeout(self.time.saturating_sub(began.elapsed()), call).await {
            Ok(answer) => answer,
            Err(_) => Err(Status::deadline_exceeded(
                "timed out waiting for the node to respond",
            )),
        };
        answer
            .map(tonic::Response::into_inner)
            .map_err(|status| refusal(&self.url, &status, lost).at(&self.url, 1))
    }
}

fn shard_of(keyspace: &str, shard: u32) -> v1::ReadShardRequest {
    v1::ReadShardRequest {
        keyspace: keyspace.to_owned(),
        shard,
        ..v1::ReadShardRequest::default()
    }
}

/// The pages of one shard, in order. The shard is complete only if the pages end without an error.
#[derive(Debug)]
pub struct ShardPages {
    url: String,
    pages: Streaming<ShardPage>,
    time: Duration,
    /// Whether the last page has arrived.
    whole: bool,
}

impl ShardPages {
    /// Returns the next page, or `None` after the last page. This method is cancel safe: dropping
    /// the future does not lose a page.
    ///
    /// # Errors
    ///
    /// Fails if the node cannot read the shard, the stream ends before the last page, or a page
    /// does not arrive in time.
    pub async fn next(&mut self) -> Result<Option<ShardPage>, Error> {
        let page = match timeout(self.time, self.pages.message()).await {
            Ok(page) => page,
            Err(_) => Err(Status::deadline_exceeded(
                "timed out waiting for the next page of the shard",
            )),
        };
        let page = page.and_then(|page| match page {
            None if !self.whole => Err(Status::unavailable(
                "the stream ended before the shard's last page: read the shard again",
            )),
            page => Ok(page),
        });
        let page =
            page.map_err(|status| refusal(&self.url, &status, Applied::No).at(&self.url, 1))?;
        self.whole |= page.as_ref().is_some_and(|page| page.last);
        Ok(page)
    }
}

/// Converts a gRPC status to an error. Without error details, the status code determines the reason. `lost` is the
/// outcome to report if the call may have been applied.
fn refusal(url: &str, status: &Status, lost: Applied) -> Error {
    let code = u32::try_from(i32::from(status.code())).unwrap_or(2);
    if let Some(info) = status.get_details_error_info() {
        let applied = match info.metadata.get("applied").map(String::as_str) {
            Some("NO") => Applied::No,
            // The call may have been applied unless the node rules that out.
            _ => lost,
        };
        let retry = status.get_details_retry_info();
        let kind = ErrorKind::of_server_error(code, &info.reason, applied);
        let field = info.metadata.get("field").cloned();
        let regions = info
            .metadata
            .get("regions")
            .into_iter()
            .flat_map(|it| it.split(','));
        let regions = regions.map(str::to_owned).collect();
        let restored_to_ms = info.metadata.get("restored_to_ms");
        let restored_to_ms = restored_to_ms.and_then(|it| it.parse().ok());
        return Error::new(kind, applied, info.reason, status.message())
            .with_regions(regions)
            .with_restored_to_ms(restored_to_ms)
            .with_cause(info.metadata.get("cause").cloned())
            .with_field(field.unwrap_or_default())
            .with_retry_after(retry.and_then(|info| info.retry_delay));
    }
    let (reason, applied) = match status.code() {
        Code::Unimplemented => ("NOT_SERVED", Applied::No),
        Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition | Code::OutOfRange => {
            ("INVALID", Applied::No)
        }
        Code::ResourceExhausted => ("OVERLOADED", Applied::No),
        Code::DeadlineExceeded => ("DEADLINE_EXCEEDED", lost),
        Code::Unavailable | Code::Cancelled | Code::Unknown | Code::Internal => {
            ("CONNECTION_BROKEN", lost)
        }
        _ => ("BAD_REPLY", lost),
    };
    let kind = match reason {
        // The transport reports INTERNAL if the peer uses another protocol. That is not a bug in a node.
        "CONNECTION_BROKEN" => ErrorKind::of_code(Code::Unavailable as u32, applied),
        _ => ErrorKind::of_code(code, applied),
    };
    Error::new(
        kind,
        applied,
        reason,
        format!("{url}: {}", describe_handshake_status(status)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;
    use tonic_types::ErrorDetails;

    #[test]
    fn an_error_keeps_the_reason_from_the_status_details() {
        let metadata = HashMap::from([("applied".to_owned(), "NO".to_owned())]);
        let details = ErrorDetails::with_error_info("INVALID", "hansa", metadata);
        let status = Status::with_error_details(Code::InvalidArgument, "region: no", details);
        let error = refusal("http://n", &status, Applied::Maybe);
        assert_eq!((error.reason(), error.message()), ("INVALID", "region: no"));
        assert_eq!(
            (error.kind(), error.applied()),
            (ErrorKind::Invalid, Applied::No)
        );
    }

    #[test]
    fn a_status_without_details_gets_a_documented_reason_and_keeps_its_message() {
        for (status, reason, applied) in [
            (Status::unimplemented(""), "NOT_SERVED", Applied::No),
            (Status::invalid_argument("x"), "INVALID", Applied::No),
            (
                Status::deadline_exceeded(""),
                "DEADLINE_EXCEEDED",
                Applied::Maybe,
            ),
            (
                Status::unavailable("gone"),
                "CONNECTION_BROKEN",
                Applied::Maybe,
            ),
            (Status::internal("h2"), "CONNECTION_BROKEN", Applied::Maybe),
            (Status::permission_denied("no"), "BAD_REPLY", Applied::Maybe),
        ] {
            let error = refusal("http://n", &status, Applied::Maybe);
            assert_eq!((error.reason(), error.applied()), (reason, applied));
            assert!(error.message().len() > "http://n: ".len(), "{error}");
        }
    }
}
