//! Handlers for operator requests. Most of them report the state of the node that receives the request. This is the highest
//! layer: it collects reports from the features, and no feature calls it.
//!
//! This file serves the node's status, the topology, hot keys and *digests*, which are hashes of a shard's rows that
//! show whether replicas agree. Requests that change the cluster's configuration are in `service/topology.rs`. The
//! other files are independent of each other:
//!
//! - `admin/health.rs`: the consistency levels that the node can serve now.
//! - `admin/check.rs`: the health of the whole cluster, and the resources of every node.
//! - `admin/placement.rs`: the replicas of all shards, and the quorums that they have left.
//! - `admin/backup.rs`: reading shards for a backup, and merging them back in.
//! - `admin/repair.rs`: starting a repair and reporting its progress.
//! - `admin/compact.rs`: starting a compaction and reporting its progress.
//! - `admin/clocks.rs`: describing wrong clocks.
//! - `admin/links.rs`: describing busy links.
//! - `admin/confirm_time.rs`: adopting a jump of the clocks.
//! - `admin/healing.rs`: waiting until the node may discard damaged shards.
//! - `admin/conflicts.rs`: reading the conflict log.
//! - `admin/erase.rs`: erasure of a data subject.
//! - `admin/residency.rs`: the statement of where this node's data is stored.
//! - `admin/table_claims.rs`: the protections that DynamoDB tables request, but the cluster lacks.
//! - `admin/trips.rs`: round-trip times between other regions.

pub(crate) mod backup;
mod check;
mod clocks;
mod compact;
mod confirm_time;
mod conflicts;
mod erase;
mod healing;
pub(crate) mod health;
mod links;
mod placement;
mod repair;
mod residency;
mod table_claims;
mod trips;

use std::sync::Arc;
use std::sync::atomic::AtomicI32;
use std::time::{Duration, Instant};

use hansa_consistency::configuration::Stage;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::replica::{self, Obstacle, Standing};
use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::topology::Topology;
use hansa_proto::v1;
use tokio::sync::{Mutex, Semaphore};

use self::healing::HealingWait;
use self::health::DriverWatchdog;
use self::trips::Trips;
use super::Service;
use super::base::reports::standing;
use crate::access::{Principal, Who};
use crate::driver::{Condition, DriverHandle};
use crate::failure::Failure;
use crate::health::HubProblems;
use crate::limits::{BACKUP_CALLS_MAX, DIGEST_WITHIN};
use crate::service::request::description::{level_name, offered_level};
use crate::settings::{
    KEYS_TYPE, Names, NodeSettings, RegionSettings, mixing_name, value_type_name,
};
use crate::wire;

/// The part of a [`Service`] that serves operators.
pub(super) struct AdminState {
    watchdog: DriverWatchdog,
    /// Held while a digest is computed, so that only one runs at a time.
    digest_turn: Mutex<()>,
    /// Limits the concurrent shard reads and page merges of backups and restores.
    backup_capacity: Arc<Semaphore>,
    trips: Trips,
    healing: HealingWait,
    /// The `v1::RepairStart` of the last repair that a caller has started.
    last_repair_start: AtomicI32,
}

impl AdminState {
    pub(super) fn new(driver: &DriverHandle) -> AdminState {
        AdminState {
            watchdog: DriverWatchdog::new(driver.status(), Instant::now()),
            digest_turn: Mutex::default(),
            backup_capacity: Arc::new(Semaphore::new(BACKUP_CALLS_MAX)),
            trips: Trips::default(),
            healing: HealingWait::default(),
            last_repair_start: AtomicI32::default(),
        }
    }
}

impl Service {
    pub(crate) fn trips(&self) -> &Trips {
        &self.admin.trips
    }

    #[cfg(test)]
    pub(crate) fn digest_turn(&self) -> &Mutex<()> {
        &self.admin.digest_turn
    }

    /// Returns the node's status. `caller` shows whether the caller connected without TLS, which affects the reported certificate
    /// problems.
    pub(crate) fn status_reply(&self, caller: &Who) -> v1::StatusReply {
        let names = &self.names();
        let (status, disk) = (self.driver.status(), self.driver.condition());
        let time = self.driver.time_status();
        let answers = self.disk_answers();
        let votes = status.standing == Standing::Voting && disk == Condition::Serving && answers;
        let hub = self.hub_status();
        let hub = hub.as_ref().map(HubProblems::of).unwrap_or_default();
        let (link_warnings, link_notes) = self.link_findings(&status.peers);
        v1::StatusReply {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.node).to_owned(),
            region: names.region_name(status.region).to_owned(),
            epoch: names.epoch(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            stored_format: self.stored_format().into(),
            uptime_ms: self.started.elapsed().as_millis() as u64,
            standing: standing(&status.standing).into(),
            levels: self
                .level_names()
                .unwrap_or_default()
                .into_iter()
                .map(str::to_owned)
                .collect(),
            open_requests: status.open_requests as u64,
            peers: status
                .peers
                .iter()
                .map(|peer| self.peer_status(peer))
                .collect(),
            start: status.start,
            server_hlc: self.hlc().0,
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
                Some(obstacle) => self.awaiting(obstacle, &status.peers),
                None => self.join_obstacle().unwrap_or_default(),
            },
            waits_to_join: status.obstacle.is_none() && self.is_joining(),
            lost_keyspaces: self.lost_keyspaces(),
            stuck_keyspaces: self.stuck_keyspaces(),
            index_warnings: [self.index_warnings(), self.unique_warnings()].concat(),
            table_warnings: [
                names.table_warnings(self.table_keyspaces().iter().map(String::as_str)),
                self.claim_warnings(names),
            ]
            .concat(),
            default_warnings: self.weak_default_warnings(),
            link_warnings,
            link_notes,
            restore_warnings: [self.restore_warnings(), self.consumer_warnings()].concat(),
            node_numbers_trouble: self.number_shortage().unwrap_or_default(),
            zone: names.zone(self.node).unwrap_or_default().to_owned(),
            damage: self.damage(&status),
            healed: self.metrics.verification.healed(),
            hub_warnings: [hub.warnings, self.site_warnings()].concat(),
            hub_failures: hub.failures,
            disk_trouble: self.disk_trouble(&disk, answers),
            slow_sync_ms: self
                .metrics
                .slow_sync_time()
                .map_or(0, |it| it.as_millis() as u32),
            clock_trouble: clocks::clock_trouble(status.clock_off_ms, status.clock_ahead, &time),
            time_trouble: clocks::time_trouble(&time, status.peers.is_empty()),
            time_lead_ms: Some(time.lead_ms),
            calendar_time_ms: self.driver.calendar_ms(),
            time_jump_adopted_in_ms: time.jump_adopted_in.map(|it| it.as_millis() as u64),
            certs_trouble: self
                .metrics
                .certs_trouble(self.certificate_time(), *caller == Who::Anybody),
            incarnation: self.opened.incarnation,
            trips: self.admin.trips.between(names, &status),
            drained: self.is_drained(),
            witness: self.is_witness(names),
            keyspaces: self.keyspace_statuses(names, &status.peers, votes),
            ..membership(names, self.node)
        }
    }

    /// Describes why the disk does not accept writes. The text is empty if it does.
    fn disk_trouble(&self, disk: &Condition, answers: bool) -> String {
        match disk {
            Condition::Serving if answers => String::new(),
            Condition::Serving => "the disk is not responding".to_owned(),
            Condition::DiskFull => {
                format!("the disk is full{}", self.driver.shortage_figures())
            }
            Condition::DiskFailed(why) => why.to_string(),
            Condition::Outdated(_) => {
                "the node's region was evicted, so the node is rebuilding its data from scratch"
                    .to_owned()
            }
        }
    }

    /// Describes each keyspace. `votes` says whether this node counts toward its quorums.
    fn keyspace_statuses(
        &self,
        names: &Names,
        peers: &[replica::PeerStatus],
        votes: bool,
    ) -> Vec<v1::KeyspaceStatus> {
        let down = peers
            .iter()
            .filter(|it| !it.reachable || !it.votes || it.evicted);
        let down = down
            .map(|it| it.node)
            .chain((!votes).then_some(self.node))
            .collect();
        names
            .named_keyspaces()
            .map(|(id, keyspace)| v1::KeyspaceStatus {
                keyspace: keyspace.name.clone(),
                shards: self.held_shards(id).count() as u32,
                voting_regions: voting_regions(names, id),
                regions: names.listed_holders(id),
                replicas: names
                    .topology()
                    .keyspace(id)
                    .map_or(0, |it| it.replicas.into()),
                quorum: placement::keyspace_quorum(names, id, &down),
            })
            .collect()
    }

    /// The names of the keyspaces with locks of a transaction that this node has recently failed to recover.
    fn stuck_keyspaces(&self) -> Vec<String> {
        let (names, intents) = (self.names(), self.driver.intents());
        let stuck = intents
            .held()
            .into_keys()
            .filter(|id| intents.is_stuck(*id));
        stuck.map(|id| names.keyspace_name(id).to_owned()).collect()
    }

    /// Describes the damage that the background verification (`scrub.rs`) or the core has found in the store.
    fn damage(&self, status: &replica::Status) -> String {
        let awaited = self.admin.healing.awaited();
        match self.metrics.verification.damage() {
            Some(damage) if !awaited.is_empty() => {
                format!("{damage} (waiting for {})", awaited.join(" and "))
            }
            damage => damage.or_else(|| status.damage.clone()).unwrap_or_default(),
        }
    }

    /// Explains why a node that lost data does not vote yet.
    fn awaiting(&self, obstacle: &Obstacle, peers: &[replica::PeerStatus]) -> String {
        let names = self.names();
        let named = |nodes: &[NodeId]| {
            let each = nodes.iter().map(|node| names.node_name(*node));
            each.collect::<Vec<_>>().join(", ")
        };
        let is_evicted = |node: &NodeId| peers.iter().any(|it| it.node == *node && it.evicted);
        match obstacle {
            Obstacle::Fetching => {
                "the node is fetching its lost data from other replicas and will vote again when \
                 it has caught up"
                    .to_owned()
            }
            Obstacle::Damaged => {
                "a stored record is corrupted; if the node does not heal itself, stop it and start it with `hansa serve \
                 --rebuild` (first run `hansa salvage` if it has the only replica of a keyspace)"
                    .to_owned()
            }
            Obstacle::Silent(nodes) => format!(
                "the node must recover its earlier votes from nodes that are not responding \
                 ({}); start those nodes or restore the network connection to them",
                named(nodes)
            ),
            Obstacle::TooManyLost(nodes) if nodes.iter().any(is_evicted) => format!(
                "too many nodes lost their data or were evicted ({}), so no majority can confirm \
                 which strong writes were committed, even if the evicted nodes return; keep their \
                 data directories; if only some keyspaces depend on these nodes, export, drop and \
                 purge those keyspaces; otherwise, stop the evicted nodes and run `hansa admin \
                 recover` (see \"A disk is lost during an eviction\" in docs/operate/recovery.md)",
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

    fn peer_status(&self, peer: &replica::PeerStatus) -> v1::PeerStatus {
        let names = &self.names();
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
            zone: names.zone(peer.node).unwrap_or_default().to_owned(),
        }
    }

    pub(crate) fn hot_keys_reply(&self, principal: &Principal) -> v1::HotKeysReply {
        let mut keys = self.hot_keys().hottest(&self.names(), Instant::now());
        keys.retain(|it| self.shows(principal, &it.keyspace, &it.key));
        v1::HotKeysReply { keys }
    }

    pub(crate) fn topology_reply(&self) -> v1::TopologyReply {
        let names = &self.names();
        let (joining, joining_zones) = self.joining().by_region(names, Instant::now());
        let zone_of = |node: &String| {
            names
                .decided()
                .zones
                .get(node)
                .or(joining_zones.get(node))
                .cloned()
        };
        let node_info = |node: &NodeSettings| v1::NodeInfo {
            zone: zone_of(&node.name).unwrap_or_default(),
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
        let dropped = |(name, kept_until_ms): (&str, u64)| v1::DroppedKeyspace {
            name: name.to_owned(),
            kept_until_ms,
        };
        v1::TopologyReply {
            cluster_id: names.cluster_id().to_owned(),
            epoch: names.epoch(),
            digest: format!("{:032x}", names.digest()),
            default_levels_version: self.default_levels().version(),
            configuration_version: names.version(),
            moving: self.moving(names),
            store_bytes: self.metrics.store_bytes(),
            table_keyspaces: self.table_keyspaces(),
            history: String::new(),
            absent: super::topology::absent(names),
            dropped: names.dropped().map(dropped).collect(),
            may_apply: true,
            regions: described.topology.regions.iter().map(region_info).collect(),
            joining: joining.iter().map(region_info).collect(),
            keyspaces: self.keyspace_infos(names),
        }
    }

    fn keyspace_infos(&self, names: &Names) -> Vec<v1::KeyspaceInfo> {
        let described = names.described();
        let read_only = |name: &String| {
            let own = described.protections.get(name).into_iter();
            own.flat_map(|it| it.read_only.iter().cloned()).collect()
        };
        let stated = |name| {
            described
                .keyspace(name)
                .map(|it| it.stated)
                .unwrap_or_default()
        };
        let with_policy = |(id, it)| Some((id, (names.topology().keyspace(id)?, it)));
        let policies = names.named_keyspaces().filter_map(with_policy);
        let name_of =
            |id: Option<KeyspaceId>| id.map_or("", |id| names.keyspace_name(id)).to_owned();
        policies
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
                regional: names.topology().is_regional(id),
                replicas: u32::from(policy.replicas),
                shards: u32::from(policy.shards),
                default_level: level_name(offered_level(names, id, self.default_levels().of(id)))
                    .to_owned(),
                topology_level: level_name(offered_level(names, id, keyspace.default_level))
                    .to_owned(),
                omits_level: !stated(&keyspace.name).level,
                omits_replicas: !stated(&keyspace.name).replicas,
                mixing: mixing_name(policy.mixing).to_owned(),
                ttl_ms: policy.ttl.map_or(0, |ttl| ttl.as_millis() as u64),
                restore: self.restore_of(id),
                number: Some(u32::from(id.0)),
            })
            .collect()
    }

    async fn keyspace_digest(
        &self,
        id: KeyspaceId,
        name: &str,
        with_shards: bool,
    ) -> Result<v1::KeyspaceDigest, Failure> {
        let cluster = self.names().cluster();
        let (mut sum, mut shards) = (0u128, Vec::new());
        for shard in self.held_shards(id) {
            let digest = self.driver.shard_digest(shard).await;
            let digest = digest.map_err(|refusal| Failure::from_refusal(cluster, refusal))?;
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

    /// Computes digests. Requests run one at a time, and each fails at its deadline.
    pub(crate) async fn digests(
        &self,
        request: v1::DigestRequest,
        within: Option<Duration>,
    ) -> Result<v1::DigestReply, Failure> {
        let within = within.map_or(DIGEST_WITHIN, |time| wire::in_time(time).min(DIGEST_WITHIN));
        let digests = async {
            let _turn = self.admin.digest_turn.lock().await;
            self.digests_now(request).await
        };
        let digests = tokio::time::timeout(within, digests).await;
        digests.unwrap_or_else(|_| {
            let message = "the digest was not finished before the deadline; request a single \
                           keyspace, allow more time, or retry when no other digest is being \
                           computed";
            let refusal = Refusal::not_applied(Reason::DeadlineExceeded, message);
            Err(Failure::from_refusal(self.names().cluster(), refusal))
        })
    }

    async fn digests_now(&self, request: v1::DigestRequest) -> Result<v1::DigestReply, Failure> {
        let names = &self.names();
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

/// The regions that vote on a keyspace. The list is filled only if the keyspace has a read-only region, because otherwise all of its
/// regions vote.
fn voting_regions(names: &Names, id: KeyspaceId) -> Vec<String> {
    // Until rebalancing reaches its last stage, the voters of the previous topology are still needed, so report those voters.
    let under_way = names.under_way().filter(|it| it.stage < Stage::Moved);
    let topology = under_way.map_or(names.topology(), |it| &it.from);
    let has_read_only = topology.read_only.iter().any(|(it, _)| *it == id);
    let voting = topology.voting_regions(id).filter(|_| has_read_only);
    voting.map(|it| names.region_name(it).to_owned()).collect()
}
