//! What operators ask one node: status, topology, digests, backups, lost values; and a demo's links.

mod security;

use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::cluster_client::ClusterClient;
use hansa_proto::v1::security_client::SecurityClient;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};
use tonic_types::StatusExt as _;

pub use hansa_proto::v1::{
    AccessReply, ApplyTopologyReply, ApplyTopologyRequest, AuditReply, AuditRequest, Conflict,
    ConflictSide, ConflictsReply, ConflictsRequest, ConsumerSlice, ConsumerStatus, DataKey,
    Decider, DigestReply, DroppedKeyspace, EraseReply, EraseRequest, EraseStep, HotKey, KeysReply,
    KeyspaceDigest, KeyspaceInfo, KeyspaceStatus, LinkDirection, LinkState, NodeInfo, PeerStatus,
    RegionInfo, RegionTrip, RepairPair, RepairReply, RepairRow, RepairStart, ResidencyReply,
    Rotate, ShardDigest, ShardPage, Standing, StatusReply, TopologyMove, TopologyReply,
};

use crate::dial::{Address, Bearer, Certs, Connection};
use crate::error::{Applied, Error, ErrorKind, what_came_first};

/// The longest reply that is read, bytes: the metrics of a node with hundreds of keyspaces.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A connection to one node's services `Admin`, `Cluster` and `Security`. The replies are the wire's own messages: see
/// `admin.proto`, `cluster.proto` and `security.proto` for units and bounds.
#[derive(Clone, Debug)]
pub struct Admin {
    url: String,
    client: AdminClient<Connection>,
    security: SecurityClient<Connection>,
    cluster: ClusterClient<Connection>,
    time: Duration,
}

impl Admin {
    /// Connects to `http://host:port`. Connecting and every call end after `time`. Nothing is
    /// repeated.
    ///
    /// # Errors
    /// When the address is none, or nobody answers there.
    pub async fn connect(url: &str, time: Duration) -> Result<Admin, Error> {
        Admin::connect_with(url, None, time).await
    }

    /// The same to `https://host:port`, with certificates.
    ///
    /// # Errors
    /// As [`connect`](Admin::connect), and when the certificates can not be used.
    pub async fn connect_with(
        url: &str,
        certs: Option<&Certs>,
        time: Duration,
    ) -> Result<Admin, Error> {
        Admin::connect_as(url, certs, None, time).await
    }

    /// The same as the user of a token, if one is given.
    ///
    /// # Errors
    /// As [`connect_with`](Admin::connect_with), and when the token is none, or would go to another machine in plain text.
    pub async fn connect_as(
        url: &str,
        certs: Option<&Certs>,
        token: Option<&str>,
        time: Duration,
    ) -> Result<Admin, Error> {
        let bearer = token.map(Bearer::of).transpose()?.unwrap_or_default();
        Admin::at(url, &Address::new(url, (certs, bearer), time)?, time).await
    }

    pub(crate) async fn at(url: &str, address: &Address, time: Duration) -> Result<Admin, Error> {
        let failed = |why: &str| Error::unreachable(format!("{url}: {why}")).at(url, 1);
        let connection = timeout(time, address.connect())
            .await
            .map_err(|_| failed("no answer in time"))?
            .map_err(|error| failed(error.message()))?;
        Ok(Admin {
            url: url.to_owned(),
            security: SecurityClient::new(connection.clone()),
            cluster: ClusterClient::new(connection.clone()),
            client: AdminClient::new(connection).max_decoding_message_size(REPLY_BYTES_MAX),
            time,
        })
    }

    /// The same connection, on which calls end no sooner than after this time.
    #[must_use]
    pub fn waiting_at_least(&self, time: Duration) -> Admin {
        Admin {
            time: self.time.max(time),
            ..self.clone()
        }
    }

    /// How the node sees itself and its peers.
    ///
    /// # Errors
    /// When no answer comes in time.
    pub async fn status(&self) -> Result<StatusReply, Error> {
        let mut client = self.client.clone();
        self.bounded(client.status(v1::StatusRequest {}), Applied::No)
            .await
    }

    /// The topology the node runs with.
    ///
    /// # Errors
    /// When no answer comes in time.
    pub async fn topology(&self) -> Result<TopologyReply, Error> {
        let mut client = self.client.clone();
        self.bounded(client.topology(v1::TopologyRequest {}), Applied::No)
            .await
    }

    /// Changes the topology while the cluster serves, and returns when that is decided. Repeated, it changes nothing more.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` for what a running cluster does not do, `CHANGE_UNDER_WAY` while data moves for another change; `CONDITION_FAILED` for another epoch than `if_epoch`; when no majority of
    /// regions answers in time: it may be decided later then.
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

    /// Says that a node waits to join a region, and returns the topology. The asked node forgets it unless that is repeated.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` while another one of that name waits; without the certificate of that node, or the verb `access`; when no
    /// answer comes in time.
    pub async fn join(&self, region: &str, node: NodeInfo) -> Result<TopologyReply, Error> {
        let (mut client, region, node) = (self.cluster.clone(), region.to_owned(), Some(node));
        self.bounded(client.join(v1::JoinRequest { region, node }), Applied::No)
            .await
    }

    /// What the node counts and measures, in the text format of OpenMetrics.
    ///
    /// # Errors
    /// When no answer comes in time.
    pub async fn metrics(&self) -> Result<String, Error> {
        let mut client = self.client.clone();
        let reply = self.bounded(client.metrics(v1::MetricsRequest {}), Applied::No);
        Ok(reply.await?.text)
    }

    /// Digests of what the node holds, of one keyspace or, with an empty name, of all; with
    /// `shards` of each shard, too. Reads all rows there.
    ///
    /// # Errors
    /// When the keyspace is unknown or no answer comes in time.
    pub async fn digest(&self, keyspace: &str, shards: bool) -> Result<DigestReply, Error> {
        let mut client = self.client.clone();
        let request = v1::DigestRequest {
            keyspace: keyspace.to_owned(),
            shards,
        };
        self.bounded(client.digest(request), Applied::No).await
    }

    /// How far the node's rows are compared with those of its peers. Begins that anew before, unless `start` is
    /// [`RepairStart::Unspecified`].
    ///
    /// # Errors
    /// When no answer comes in time: what was asked for may have begun then.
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

    /// Gives up another region that will not be back soon: deletions are forgotten without it. May be repeated.
    ///
    /// # Errors
    /// `INVALID` while a node of it answers the asked one, or when that reaches no majority without it; when no answer comes in
    /// time: the region may be evicted then.
    pub async fn evict_region(&self, region: &str) -> Result<(), Error> {
        let mut client = self.client.clone();
        let request = v1::EvictRegionRequest {
            region: region.to_owned(),
        };
        self.bounded(client.evict_region(request), Applied::Maybe)
            .await
            .map(drop)
    }

    /// Chooses the level of requests to a keyspace that name none, `None` for that of the topology file, and returns the version that
    /// default levels have then. With `if_version` only if they have that one before, as [`Admin::topology`] tells it. Other nodes apply
    /// it about a second later.
    ///
    /// # Errors
    /// When they have another version (`CONDITION_FAILED`), the keyspace is unknown or does not take the level, or no majority of
    /// regions answers; when no answer comes in time: it may be chosen then.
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

    /// Sends the clients of this node to other ones, or takes them back (`resume`). Returns how many of their requests are still under
    /// way. May be repeated.
    ///
    /// # Errors
    /// When no answer comes in time: it may be so then.
    pub async fn drain(&self, resume: bool) -> Result<u64, Error> {
        let mut client = self.client.clone();
        let reply = self.bounded(client.drain(v1::DrainRequest { resume }), Applied::Maybe);
        Ok(reply.await?.open_requests)
    }

    /// The keys that clients of this node asked for most in the last seconds, the hottest first.
    ///
    /// # Errors
    /// When no answer comes in time.
    pub async fn hot_keys(&self) -> Result<Vec<HotKey>, Error> {
        let mut client = self.client.clone();
        let reply = self.bounded(client.hot_keys(v1::HotKeysRequest {}), Applied::No);
        Ok(reply.await?.keys)
    }

    /// Cuts or heals all links of a region, and says how many links were changed. Served by
    /// `hansa demo` only.
    ///
    /// # Errors
    /// When the region is unknown, this is no demo (`NOT_SERVED`), or no answer comes in time: the
    /// links may be cut or healed then.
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

    /// Reads one shard of a keyspace as it is at one moment, deleted rows included. The pages can be merged
    /// into any cluster by [`Admin::merge_page`].
    ///
    /// # Errors
    /// When the keyspace or the shard is unknown, this node does not hold it (`NOT_HERE`: ask another one) or
    /// no answer comes in time.
    pub async fn read_shard(&self, keyspace: &str, shard: u32) -> Result<ShardPages, Error> {
        self.shard_pages(shard_of(keyspace, shard)).await
    }

    /// As [`Admin::read_shard`], with the strong writes that this node accepted and does not know to be decided:
    /// each comes on a page of its own that says so. For a cluster that lost a majority of its regions for good.
    ///
    /// # Errors
    /// As [`Admin::read_shard`].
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

    /// Merges a page of [`Admin::read_shard`] into what the keyspace of this name holds: values, counters and
    /// deletes keep their place among what was written before and after. Returns how many rows it has, when all are
    /// durable in so many regions that every strong operation sees them.
    ///
    /// May be repeated, here or at another node of the cluster, whatever became of it before.
    ///
    /// # Errors
    /// When the keyspace is unknown or of another type, the page is damaged, or it was not done in time: some
    /// of its rows may be there then.
    pub async fn merge_page(
        &self,
        keyspace: &str,
        page: impl Into<Bytes>,
        check: u64,
    ) -> Result<u32, Error> {
        let mut client = self.client.clone();
        let mut request = tonic::Request::new(v1::MergePageRequest {
            keyspace: keyspace.to_owned(),
            page: page.into(),
            check,
        });
        request.set_timeout(self.time);
        let reply = self
            .bounded(client.merge_page(request), Applied::Maybe)
            .await?;
        Ok(reply.rows)
    }

    /// A page of the register values that lost to writes that had not seen them, as this node found them. Other nodes
    /// find the same ones, and now and then some more: by `id` they are known again. The next page is asked for with the
    /// same request whose `after` is this reply's `next`, unless that is 0.
    ///
    /// To get a value back, write it under the condition that the row still has the `winner_etag`.
    ///
    /// # Errors
    /// When the keyspace is unknown or no answer comes in time.
    pub async fn conflicts(&self, request: ConflictsRequest) -> Result<ConflictsReply, Error> {
        let mut client = self.client.clone();
        self.bounded(client.conflicts(request), Applied::No).await
    }

    /// One unary call that surely ends. `lost` is what an unanswered one may have applied.
    async fn bounded<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
        lost: Applied,
    ) -> Result<T, Error> {
        let answer = match timeout(self.time, call).await {
            Ok(answer) => answer,
            Err(_) => Err(Status::deadline_exceeded("no answer in time")),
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

/// The pages of one shard, in order. The shard was read completely when they end without an error.
#[derive(Debug)]
pub struct ShardPages {
    url: String,
    pages: Streaming<ShardPage>,
    time: Duration,
    /// The last page has come.
    whole: bool,
}

impl ShardPages {
    /// The next page; `None` behind the last.
    ///
    /// # Errors
    /// When the node can not read on or gives up before the last page, or no page comes in time.
    pub async fn next(&mut self) -> Result<Option<ShardPage>, Error> {
        let page = match timeout(self.time, self.pages.message()).await {
            Ok(page) => page,
            Err(_) => Err(Status::deadline_exceeded("no page in time")),
        };
        let page = page.and_then(|page| match page {
            None if !self.whole => Err(Status::unavailable("the shard ended before its last page")),
            page => Ok(page),
        });
        let page =
            page.map_err(|status| refusal(&self.url, &status, Applied::No).at(&self.url, 1))?;
        self.whole |= page.as_ref().is_some_and(|page| page.last);
        Ok(page)
    }
}

/// The error of a status: as its details say, else by its code alone, with a reason of the SDK's own.
/// `lost` is what a call may have applied that no node answered.
fn refusal(url: &str, status: &Status, lost: Applied) -> Error {
    let code = u32::try_from(i32::from(status.code())).unwrap_or(2);
    if let Some(info) = status.get_details_error_info() {
        let applied = match info.metadata.get("applied").map(String::as_str) {
            Some("NO") => Applied::No,
            // What a node does not rule out may have been.
            _ => lost,
        };
        let retry = status.get_details_retry_info();
        let kind = ErrorKind::of_refusal(code, &info.reason, applied);
        let field = info.metadata.get("field").cloned();
        let regions = info
            .metadata
            .get("regions")
            .into_iter()
            .flat_map(|it| it.split(','));
        let regions = regions.map(str::to_owned).collect();
        return Error::new(kind, applied, info.reason, status.message())
            .with_regions(regions)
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
        // A transport says INTERNAL of a peer that speaks something else: no defect of a node.
        "CONNECTION_BROKEN" => ErrorKind::of_code(Code::Unavailable as u32, applied),
        _ => ErrorKind::of_code(code, applied),
    };
    Error::new(
        kind,
        applied,
        reason,
        format!("{url}: {}", what_came_first(status)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;
    use tonic_types::ErrorDetails;

    #[test]
    fn a_refusal_keeps_the_reason_of_its_details() {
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
    fn a_status_without_details_gets_a_documented_reason_and_says_what_came() {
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
