//! What operators ask: status, topology, digests, backups. And the links of a demo, which is no node.

mod lost;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::Stage;
use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use hansa_consistency::replica::{self, Obstacle, Standing};
use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::topology::Topology;
use hansa_proto::v1;
use hansa_proto::v1::admin_server::{Admin, AdminServer};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::backup::Pages;
use super::gate::shown;
use super::status::Failure;
use super::{Edge, transport_deadline, wire};
use crate::access::{Asker, Who};
use crate::driver::Condition;
use crate::limits::DIGEST_WITHIN;
use crate::metrics::Health as _;
use crate::settings::{
    KEYS_TYPE, Names, NodeSettings, RegionSettings, mixing_name, value_type_name,
};

/// The service `hansa.v1.Admin` of a node.
pub(crate) struct NodeAdmin {
    edge: Arc<Edge>,
}

impl NodeAdmin {
    pub(crate) fn new(edge: Arc<Edge>) -> NodeAdmin {
        NodeAdmin { edge }
    }

    /// The shards of a keyspace that this node holds.
    fn held(&self, keyspace: KeyspaceId) -> impl Iterator<Item = ShardId> + '_ {
        let names = self.edge.names();
        let topology = names.topology();
        let shards = topology
            .keyspace(keyspace)
            .map_or(0, |policy| policy.shards);
        let shards = (0..shards).map(move |index| ShardId { keyspace, index });
        shards.filter(|shard| self.edge.holds(*shard))
    }

    /// How the node is. Who asks shows by that whether it speaks plain text.
    pub(crate) fn status_reply(&self, asker: &Who) -> v1::StatusReply {
        let (edge, names) = (&self.edge, &self.edge.names());
        let (status, disk) = (edge.driver.status(), edge.driver.condition());
        let answers = edge.disk_answers();
        let keyspaces = names.named_keyspaces();
        v1::StatusReply {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(edge.node).to_owned(),
            region: names.region_name(status.region).to_owned(),
            epoch: names.epoch(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: edge.started.elapsed().as_millis() as u64,
            standing: standing(&status.standing).into(),
            levels: edge
                .levels()
                .unwrap_or_default()
                .iter()
                .map(|level| level.name().to_owned())
                .collect(),
            open_requests: status.open_requests as u64,
            peers: status.peers.iter().map(|peer| self.peer(peer)).collect(),
            start: status.start,
            server_hlc: edge.hlc().0,
            writable: status.writable && disk == Condition::Serving && answers,
            strong_available: status.strong_available,
            store_sequence: status.store_sequence,
            shards: status.shards as u64,
            entries_applied: status.entries_applied,
            entries_uncommitted: status.entries_uncommitted as u64,
            shards_refilling: status.shards_refilling as u64,
            sessions_waiting: status.sessions_waiting as u64,
            unsettled: status.unsettled as u64,
            awaiting: match &status.obstacle {
                Some(obstacle) => self.awaiting(obstacle),
                None => String::new(),
            },
            lost_keyspaces: edge.lost_keyspaces(),
            node_numbers_trouble: edge.number_shortage().unwrap_or_default(),
            damage: status.damage.clone().unwrap_or_default(),
            disk_trouble: match disk {
                Condition::Serving if answers => String::new(),
                Condition::Serving => "the disk is not responding".to_owned(),
                Condition::DiskFull => "the disk is full".to_owned(),
                Condition::DiskFailed(why) => why.to_string(),
                Condition::Outdated(_) => {
                    "the node's region was evicted, so the node is rebuilding its data from \
                     scratch"
                        .to_owned()
                }
            },
            clock_trouble: clock_trouble(&status),
            certs_trouble: edge
                .metrics
                .certs_trouble(SystemTime::now(), *asker == Who::Anybody),
            incarnation: edge.opened.incarnation,
            trips: edge.trips.between(names, &status),
            drained: edge.drained.load(Ordering::Relaxed),
            witness: edge.is_witness(names),
            keyspaces: keyspaces
                .map(|(id, keyspace)| v1::KeyspaceStatus {
                    keyspace: keyspace.name.clone(),
                    shards: self.held(id).count() as u32,
                    voting_regions: voting_regions(names, id),
                })
                .collect(),
            ..membership(names, edge.node)
        }
    }

    /// Why a node that lost data does not vote yet.
    fn awaiting(&self, obstacle: &Obstacle) -> String {
        let names = self.edge.names();
        let named = |nodes: &[NodeId]| {
            let each = nodes.iter().map(|node| names.node_name(*node));
            each.collect::<Vec<_>>().join(", ")
        };
        match obstacle {
            Obstacle::Fetching => {
                "the node is fetching its lost data from other replicas and will vote again when \
                 it has caught up"
                    .to_owned()
            }
            Obstacle::Damaged => {
                "a stored record is corrupted; stop the node and start it with `hansa serve \
                 --rebuild`"
                    .to_owned()
            }
            Obstacle::Silent(nodes) => format!(
                "the node must recover its earlier votes from nodes that are not responding \
                 ({}); start those nodes or restore the network connection to them",
                named(nodes)
            ),
            Obstacle::TooManyLost(nodes) => format!(
                "too many nodes lost their data ({}), so no majority can confirm which strong \
                 writes were committed; if shards are being rebalanced, run `hansa topology \
                 back`; if only some keyspaces depend on these nodes, drop and purge those \
                 keyspaces; otherwise, back up the data and restore it into a new cluster with a \
                 different cluster ID",
                named(nodes)
            ),
        }
    }

    fn peer(&self, peer: &replica::PeerStatus) -> v1::PeerStatus {
        let names = &self.edge.names();
        let millis = |age: Duration| age.as_nanos().div_ceil(1_000_000) as u64;
        v1::PeerStatus {
            node: names.node_name(peer.node).to_owned(),
            region: names.region_name(peer.region).to_owned(),
            reachable: peer.reachable,
            votes: peer.votes,
            lost: peer.lost,
            clock_disputed: peer.clock_disputed,
            rtt_us: peer.round_trip.map(|time| time.as_micros() as u64),
            staleness_ms: peer.staleness.map(millis),
            shards_behind: peer.shards_behind as u64,
            evicted: peer.evicted,
        }
    }

    pub(crate) fn hot_keys_reply(&self, asker: &Asker) -> v1::HotKeysReply {
        let mut keys = self.edge.hot.hottest(&self.edge.names(), Instant::now());
        keys.retain(|it| self.edge.shows(asker, &it.keyspace, &it.key));
        v1::HotKeysReply { keys }
    }

    pub(crate) fn topology_reply(&self) -> v1::TopologyReply {
        let names = &self.edge.names();
        let node_info = |node: &NodeSettings| v1::NodeInfo {
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            client_address: node.client_address.clone(),
        };
        let described = names.described();
        let region_info = |region: &RegionSettings| v1::RegionInfo {
            name: region.name.clone(),
            nodes: region.nodes.iter().map(node_info).collect(),
            witness: described.witnesses.contains(&region.name),
        };
        let joining = self.edge.joining.by_region(names, Instant::now());
        let read_only = |name: &String| {
            let own = described.protections.get(name).into_iter();
            own.flat_map(|it| it.read_only.iter().cloned()).collect()
        };
        let with_policy = |(id, it)| Some((id, (names.topology().keyspace(id)?, it)));
        let policies = names.named_keyspaces().filter_map(with_policy);
        let dropped = |(name, kept_until_ms): (&str, u64)| v1::DroppedKeyspace {
            name: name.to_owned(),
            kept_until_ms,
        };
        let name_of =
            |id: Option<KeyspaceId>| id.map_or("", |id| names.keyspace_name(id)).to_owned();
        v1::TopologyReply {
            cluster_id: names.cluster_id().to_owned(),
            epoch: names.epoch(),
            digest: format!("{:032x}", names.digest()),
            default_levels_version: self.edge.defaults.version(),
            configuration_version: names.version(),
            moving: self.edge.moving(names),
            store_bytes: self.edge.metrics.store_bytes(),
            absent: super::topology::absent(names),
            dropped: names.dropped().map(dropped).collect(),
            may_apply: self.edge.driver.status().may_configure,
            regions: described.topology.regions.iter().map(region_info).collect(),
            joining: joining.iter().map(region_info).collect(),
            keyspaces: policies
                .map(|(id, (policy, keyspace))| v1::KeyspaceInfo {
                    name: keyspace.name.clone(),
                    r#type: match keyspace.holds_keys {
                        true => KEYS_TYPE.to_owned(),
                        false => value_type_name(policy.value_type).to_owned(),
                    },
                    restricted: keyspace.restricted,
                    part_of: name_of(keyspace.part_of),
                    prefix: keyspace.prefix.clone(),
                    encrypted_by: name_of(keyspace.encrypted_by),
                    regions: names.listed_holders(id),
                    read_only: read_only(&keyspace.name),
                    replicas: u32::from(policy.replicas),
                    shards: u32::from(policy.shards),
                    default_level: self.edge.defaults.of(id).name().to_owned(),
                    topology_level: keyspace.default_level.name().to_owned(),
                    mixing: mixing_name(policy.mixing).to_owned(),
                    ttl_ms: policy.ttl.map_or(0, |ttl| ttl.as_millis() as u64),
                })
                .collect(),
        }
    }

    async fn keyspace_digest(
        &self,
        id: KeyspaceId,
        name: &str,
        with_shards: bool,
    ) -> Result<v1::KeyspaceDigest, Failure> {
        let cluster = self.edge.names().cluster();
        let (mut sum, mut shards) = (0u128, Vec::new());
        for shard in self.held(id) {
            let digest = self.edge.driver.digest(shard).await;
            let digest = digest.map_err(|refusal| Failure::of(cluster, refusal))?;
            sum = sum.wrapping_add(digest);
            if with_shards {
                shards.push(v1::ShardDigest {
                    index: u32::from(shard.index),
                    digest: format!("{digest:032x}"),
                });
            }
        }
        Ok(v1::KeyspaceDigest {
            keyspace: name.to_owned(),
            digest: format!("{sum:032x}"),
            shards,
        })
    }

    /// Digests, one request after the other and each within its deadline.
    async fn digests(
        &self,
        request: v1::DigestRequest,
        within: Option<Duration>,
    ) -> Result<v1::DigestReply, Failure> {
        let within = within.map_or(DIGEST_WITHIN, |time| wire::in_time(time).min(DIGEST_WITHIN));
        let digests = async {
            let _turn = self.edge.digest_turn.lock().await;
            self.digests_now(request).await
        };
        let digests = tokio::time::timeout(within, digests).await;
        digests.unwrap_or_else(|_| {
            let message = "the digest was not finished before the deadline; request a single \
                           keyspace, allow more time, or retry when no other digest is being \
                           computed";
            let refusal = Refusal::not_applied(Reason::DeadlineExceeded, message);
            Err(Failure::of(self.edge.names().cluster(), refusal))
        })
    }

    async fn digests_now(&self, request: v1::DigestRequest) -> Result<v1::DigestReply, Failure> {
        let names = &self.edge.names();
        if !request.keyspace.is_empty() && names.keyspace(&request.keyspace).is_none() {
            return Err(Failure::unknown_keyspace());
        }
        let mut keyspaces = Vec::new();
        for (id, keyspace) in names.named_keyspaces() {
            if request.keyspace.is_empty() || request.keyspace == keyspace.name {
                let digest = self.keyspace_digest(id, &keyspace.name, request.shards);
                keyspaces.push(digest.await?);
            }
        }
        Ok(v1::DigestReply { keyspaces })
    }
}

/// What is wrong with a node's clock, for people; empty when nothing is.
fn clock_trouble(status: &replica::Status) -> String {
    let mut wrong = Vec::new();
    if let Some(off_ms) = status
        .clock_off_ms
        .filter(|off| off.unsigned_abs() > CLOCK_AHEAD_MAX_MS)
    {
        wrong.push(format!(
            "the node's clock is {:.1} s {} the clocks of a majority of regions; correct the \
             clock (until then, the node uses the majority's time)",
            off_ms.unsigned_abs() as f64 / 1000.0,
            if off_ms > 0 { "ahead of" } else { "behind" },
        ));
    }
    if status.clock_ahead > Duration::ZERO {
        wrong.push(format!(
            "the node wrote data while its clock was ahead, so other nodes will not accept its \
             writes for another {} s",
            status.clock_ahead.as_secs() + 1
        ));
    }
    wrong.join("; ")
}

/// Returns a status reply with only the fields that describe the cluster's membership.
fn membership(names: &Names, node: NodeId) -> v1::StatusReply {
    let mut reply = v1::StatusReply {
        configuration_version: names.version(),
        removed: !names.takes_part(node),
        ..v1::StatusReply::default()
    };
    if let Some(under_way) = names.under_way() {
        let only_in = |one: &Topology, other: &Topology| -> Vec<String> {
            let nodes = one.nodes().filter(|it| !other.has(*it));
            nodes.map(|it| names.node_name(it).to_owned()).collect()
        };
        reply.removed |= under_way.given_up.contains(&node);
        reply.move_stage = under_way.stage.name().to_owned();
        reply.joining = only_in(names.topology(), &under_way.from);
        reply.leaving = only_in(&under_way.from, names.topology());
    }
    reply
}

fn standing(standing: &Standing) -> v1::Standing {
    match standing {
        Standing::Asking { .. } => v1::Standing::Asking,
        Standing::Voting => v1::Standing::Voting,
        Standing::Lost => v1::Standing::Lost,
    }
}

#[tonic::async_trait]
impl Admin for NodeAdmin {
    async fn status(
        &self,
        request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        Ok(Response::new(self.status_reply(&shown(&request).who)))
    }

    async fn topology(
        &self,
        _: Request<v1::TopologyRequest>,
    ) -> Result<Response<v1::TopologyReply>, Status> {
        Ok(Response::new(self.topology_reply()))
    }

    async fn metrics(
        &self,
        _: Request<v1::MetricsRequest>,
    ) -> Result<Response<v1::MetricsReply>, Status> {
        let metrics = &self.edge.metrics;
        self.edge.refresh(metrics);
        let text = metrics.encode();
        let text = text.map_err(|error| self.edge.refusal(Failure::internal(error.to_string())))?;
        Ok(Response::new(v1::MetricsReply { text }))
    }

    async fn digest(
        &self,
        request: Request<v1::DigestRequest>,
    ) -> Result<Response<v1::DigestReply>, Status> {
        let within = transport_deadline(request.metadata());
        let reply = self.digests(request.into_inner(), within).await;
        self.edge.answer(reply)
    }

    async fn conflicts(
        &self,
        request: Request<v1::ConflictsRequest>,
    ) -> Result<Response<v1::ConflictsReply>, Status> {
        let asker = self.edge.asker(&request);
        let page = self.edge.conflicts(&asker, request.into_inner()).await;
        self.edge.answer(page)
    }

    async fn set_link(
        &self,
        _: Request<v1::SetLinkRequest>,
    ) -> Result<Response<v1::SetLinkReply>, Status> {
        let message = "only a demo can cut and heal links; send this request to the admin \
                       address that `hansa demo` prints";
        Err(self.edge.refusal(Failure::not_served(message)))
    }

    async fn repair(
        &self,
        request: Request<v1::RepairRequest>,
    ) -> Result<Response<v1::RepairReply>, Status> {
        let reply = self
            .edge
            .repair(&self.edge.asker(&request), request.get_ref())
            .await;
        self.edge.answer(reply)
    }

    async fn evict_region(
        &self,
        request: Request<v1::EvictRegionRequest>,
    ) -> Result<Response<v1::EvictRegionReply>, Status> {
        let names = self.edge.names();
        let asker = self.edge.asker(&request);
        let known = names
            .regions()
            .iter()
            .find(|it| **it == request.get_ref().region);
        let what = ("evict_region", None, known.cloned().unwrap_or_default());
        let evicted = self
            .edge
            .recorded(&asker, what, self.edge.evict_region(request.get_ref()))
            .await;
        evicted
            .map(|()| Response::new(v1::EvictRegionReply {}))
            .map_err(|failure| self.edge.refusal(failure))
    }

    async fn set_default_level(
        &self,
        request: Request<v1::SetDefaultLevelRequest>,
    ) -> Result<Response<v1::SetDefaultLevelReply>, Status> {
        let reply = self
            .edge
            .set_default_level(&self.edge.asker(&request), request.get_ref())
            .await;
        self.edge.answer(reply)
    }

    async fn drain(
        &self,
        request: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::DrainReply>, Status> {
        let drained = !request.get_ref().resume;
        let drain = async {
            if self.edge.drained.swap(drained, Ordering::SeqCst) != drained {
                tracing::info!(drained, "drain state changed");
                self.edge.following.closing.notify_waiters();
            }
            let open_requests = self.edge.serving.load(Ordering::SeqCst) as u64;
            Ok(v1::DrainReply { open_requests })
        };
        let what = ("drain", None, if drained { "on" } else { "off" }.to_owned());
        self.edge.answer(
            self.edge
                .recorded(&self.edge.asker(&request), what, drain)
                .await,
        )
    }

    async fn hot_keys(
        &self,
        request: Request<v1::HotKeysRequest>,
    ) -> Result<Response<v1::HotKeysReply>, Status> {
        Ok(Response::new(
            self.hot_keys_reply(&self.edge.asker(&request)),
        ))
    }

    type ReadShardStream = Pages;

    async fn read_shard(
        &self,
        request: Request<v1::ReadShardRequest>,
    ) -> Result<Response<Pages>, Status> {
        let (asker, request) = (self.edge.asker(&request), request.into_inner());
        let pages = async {
            let id = self
                .edge
                .may_back_up(&asker, "read_shard", &request.keyspace)?;
            let what = ("read_shard", Some(id), format!("shard {}", request.shard));
            self.edge
                .recorded(&asker, what, self.edge.read_shard(request))
                .await
        };
        self.edge.answer(pages.await)
    }

    async fn merge_page(
        &self,
        request: Request<v1::MergePageRequest>,
    ) -> Result<Response<v1::MergePageReply>, Status> {
        let within = transport_deadline(request.metadata());
        let (asker, request) = (self.edge.asker(&request), request.into_inner());
        let reply = async {
            let id = self
                .edge
                .may_back_up(&asker, "merge_page", &request.keyspace)?;
            let what = (
                "merge_page",
                Some(id),
                format!("{} bytes", request.page.len()),
            );
            self.edge
                .recorded(&asker, what, self.edge.merge_page(request, within))
                .await
        };
        self.edge.answer(reply.await)
    }
}

/// A change of links, checked as far as the wire goes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkChange {
    /// The region whose links are meant.
    pub region: String,
    /// Only those with this region; `None` = with all others.
    pub peer_region: Option<String>,
    /// Whether what the region receives is meant.
    pub inbound: bool,
    /// Whether what the region sends is meant.
    pub outbound: bool,
    /// Whether they are cut, or healed.
    pub cut: bool,
}

/// Somebody who controls links: `hansa demo`.
#[tonic::async_trait]
pub trait Links: Send + Sync + 'static {
    /// Makes the change and returns how many links were changed, each direction for itself.
    ///
    /// # Errors
    /// What is wrong with it and what to do: an unknown region. Nothing was changed.
    async fn set(&self, change: LinkChange) -> Result<u32, String>;
}

/// The service `hansa.v1.Admin` of a demo: links only.
struct LinkAdmin {
    links: Arc<dyn Links>,
}

/// Serves [`Links`] over gRPC, with reflection, until `shutdown` is done.
///
/// # Errors
/// The transport's, and damaged descriptors.
pub async fn serve_links(
    listener: TcpListener,
    links: Arc<dyn Links>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(hansa_proto::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    tonic::transport::Server::builder()
        .add_service(AdminServer::new(LinkAdmin { links }))
        .add_service(reflection)
        .serve_with_incoming_shutdown(TcpListenerStream::new(listener), shutdown)
        .await?;
    Ok(())
}

fn link_change(request: v1::SetLinkRequest) -> Result<LinkChange, Failure> {
    let cut = match request.state() {
        v1::LinkState::Cut => true,
        v1::LinkState::Healed => false,
        v1::LinkState::Unspecified => {
            return Err(Failure::invalid(
                "state",
                "the link state is required; set it to cut or healed",
            ));
        }
    };
    let direction = v1::LinkDirection::try_from(request.direction)
        .map_err(|_| Failure::invalid("direction", "the value is not a known link direction"))?;
    if request.region.is_empty() {
        return Err(Failure::invalid("region", "a region name is required"));
    }
    Ok(LinkChange {
        region: request.region,
        peer_region: (!request.peer_region.is_empty()).then_some(request.peer_region),
        inbound: direction != v1::LinkDirection::Outbound,
        outbound: direction != v1::LinkDirection::Inbound,
        cut,
    })
}

/// A refusal of a demo's links, which have no hybrid clock.
fn without_clock(failure: Failure) -> Status {
    failure.into_status(Hlc::ZERO)
}

fn only_links<T>() -> Result<Response<T>, Status> {
    let message = "this address is not a node and only controls the links of a demo; send the \
                   request to one of the nodes";
    Err(without_clock(Failure::not_served(message)))
}

#[tonic::async_trait]
impl Admin for LinkAdmin {
    async fn status(
        &self,
        _: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        only_links()
    }

    async fn topology(
        &self,
        _: Request<v1::TopologyRequest>,
    ) -> Result<Response<v1::TopologyReply>, Status> {
        only_links()
    }

    async fn metrics(
        &self,
        _: Request<v1::MetricsRequest>,
    ) -> Result<Response<v1::MetricsReply>, Status> {
        only_links()
    }

    async fn digest(
        &self,
        _: Request<v1::DigestRequest>,
    ) -> Result<Response<v1::DigestReply>, Status> {
        only_links()
    }

    async fn repair(
        &self,
        _: Request<v1::RepairRequest>,
    ) -> Result<Response<v1::RepairReply>, Status> {
        only_links()
    }

    async fn evict_region(
        &self,
        _: Request<v1::EvictRegionRequest>,
    ) -> Result<Response<v1::EvictRegionReply>, Status> {
        only_links()
    }

    async fn set_default_level(
        &self,
        _: Request<v1::SetDefaultLevelRequest>,
    ) -> Result<Response<v1::SetDefaultLevelReply>, Status> {
        only_links()
    }

    async fn drain(
        &self,
        _: Request<v1::DrainRequest>,
    ) -> Result<Response<v1::DrainReply>, Status> {
        only_links()
    }

    async fn hot_keys(
        &self,
        _: Request<v1::HotKeysRequest>,
    ) -> Result<Response<v1::HotKeysReply>, Status> {
        only_links()
    }

    type ReadShardStream = Pages;

    async fn read_shard(
        &self,
        _: Request<v1::ReadShardRequest>,
    ) -> Result<Response<Pages>, Status> {
        only_links()
    }

    async fn merge_page(
        &self,
        _: Request<v1::MergePageRequest>,
    ) -> Result<Response<v1::MergePageReply>, Status> {
        only_links()
    }

    async fn conflicts(
        &self,
        _: Request<v1::ConflictsRequest>,
    ) -> Result<Response<v1::ConflictsReply>, Status> {
        only_links()
    }

    async fn set_link(
        &self,
        request: Request<v1::SetLinkRequest>,
    ) -> Result<Response<v1::SetLinkReply>, Status> {
        let change = link_change(request.into_inner()).map_err(without_clock)?;
        let set = self.links.set(change).await;
        let links = set.map_err(|why| without_clock(Failure::invalid("region", why)))?;
        Ok(Response::new(v1::SetLinkReply { links }))
    }
}

/// The regions that vote on a keyspace, where another one is read-only for it.
fn voting_regions(names: &Names, id: KeyspaceId) -> Vec<String> {
    // The previous topology's voters are needed until the last stage of rebalancing.
    let under_way = names.under_way().filter(|it| it.stage < Stage::Moved);
    let topology = under_way.map_or(names.topology(), |it| &it.from);
    let has_read_only = topology.read_only.iter().any(|(it, _)| *it == id);
    let voting = topology.voting_regions(id).filter(|_| has_read_only);
    voting.map(|it| names.region_name(it).to_owned()).collect()
}
