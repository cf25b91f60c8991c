//! Handlers that change the cluster's configuration: its topology, the keyspaces' default consistency levels, and the evictions of regions
//! that are down for a long time.
//!
//! The *topology* lists the regions, nodes and keyspaces. The *configuration* is the versioned metadata that all nodes agree on, and it
//! contains the topology. The *core* (the crate `hansa-consistency`) runs the consensus on each version (`docs/internals/membership.md`),
//! `settings/topology/apply.rs` computes and validates the next topology, and `configuration.rs` applies each decided version to the node.
//! This directory turns operator requests into proposals, which `proposals.rs` submits.
//!
//! This file serves `Cluster.ApplyTopology`. It derives the next topology from the newest version and proposes it. If
//! another change is decided first, it starts again from that version. A node proposes only one change at a time.
//!
//! # Reading order
//!
//! 1. This file: topology changes.
//! 2. `topology/joining.rs`: nodes that wait to join.
//! 3. `topology/eviction.rs`: evicting a region.
//! 4. `topology/defaults.rs`: setting default levels.
//! 5. `topology/offer.rs`: restarting with a peer's configuration instead of the topology file.
//! 6. `topology/lost.rs`: changes that would move a lost keyspace.
//! 7. `topology/tables.rs`: changes that would damage DynamoDB tables.
//! 8. `topology/keyspaces.rs`: the changes that applications make to keyspaces.

mod defaults;
mod eviction;
mod joining;
mod keyspaces;
mod lost;
mod offer;
mod tables;

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hansa_consistency::configuration::{Change, Configuration, MoveRefused};
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::{self, PeerStatus, Standing};
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use self::joining::JoiningNodes;
pub(crate) use self::offer::Offer;
use super::Service;
use super::proposals::{ChangeTurn, undecided};
use crate::access::Principal;
use crate::cipher::sha256;
use crate::failure::Failure;
use crate::limits::{
    DROPPED_LOOK_EVERY, FILE_NAME_BYTES_MAX, TOPOLOGY_BYTES_MAX, TOPOLOGY_PROBLEMS_MAX,
    TOPOLOGY_VALUES_MAX,
};
use crate::lock::lock;
use crate::settings::{
    Cause, ChangeRefused, Names, NodePool, Place, Problem, RequestedTopology, Reuse, SettingsError,
    TopologySpec, UNDROP,
};

/// The state for tracking and changing the cluster's configuration. It is part of [`Service`].
#[derive(Default)]
pub(super) struct TopologyState {
    /// Held while a change is planned, because the memory budget does not cover a parsed topology file.
    plan_turn: Arc<tokio::sync::Mutex<()>>,
    /// A peer's configuration with which this node may have to restart.
    offered: watch::Sender<Option<Offer>>,
    joining: JoiningNodes,
    /// The result of [`Service::weak_default_warnings`] for the configuration in effect, once it has been requested.
    default_warnings: Mutex<Option<Vec<String>>>,
}

/// The source of the topology that a change is to reach.
enum Source {
    /// The request's file and overrides.
    Request,
    /// An edited copy of the current topology.
    Edited(Box<TopologySpec>),
}

/// A validated successor of the current topology.
struct PlannedTopology {
    names: Names,
    description: Bytes,
    given_up: BTreeSet<NodeId>,
    reply: v1::ApplyTopologyReply,
}

/// The nodes that cannot be relied on to vote.
#[derive(Default)]
struct UnavailableVoters {
    lost: BTreeSet<NodeId>,
    evicted: BTreeSet<NodeId>,
}

impl UnavailableVoters {
    /// Collects the nodes that have lost their data or are evicted, according to the local node's status. The local node is not in its own
    /// list of peers, so its data loss is checked separately.
    fn of(status: &replica::Status) -> UnavailableVoters {
        let peers = |is: fn(&&PeerStatus) -> bool| status.peers.iter().filter(is).map(|it| it.node);
        let own = (status.standing == Standing::Lost).then_some(status.node);
        UnavailableVoters {
            lost: peers(|it| it.lost).chain(own).collect(),
            evicted: peers(|it| it.evicted).collect(),
        }
    }
}

fn wrong(field: &'static str) -> impl Fn(SettingsError) -> Failure {
    move |mut error: SettingsError| {
        let more = match error.problems.len().saturating_sub(TOPOLOGY_PROBLEMS_MAX) {
            0 => String::new(),
            count => format!("\nfurther problems: {count}"),
        };
        error.problems.truncate(TOPOLOGY_PROBLEMS_MAX);
        Failure::invalid(field, format!("{error}{more}"))
    }
}

/// Plans the change from the current topology to `wanted`, with the purges, accepted losses and copy rate of a request.
fn plan_topology(
    names: &Names,
    wanted: &RequestedTopology,
    request: &v1::ApplyTopologyRequest,
    unable: &UnavailableVoters,
    now_ms: u64,
    mut reuse: Reuse,
) -> Result<PlannedTopology, Failure> {
    let number = |name: &String| {
        names.node(name).ok_or_else(|| {
            Failure::invalid(
                "accept_loss",
                format!("the topology has no node named `{name}`"),
            )
        })
    };
    reuse.given_up = request
        .accept_loss
        .iter()
        .map(number)
        .collect::<Result<_, _>>()?;
    let (mut next, changes) = names
        .applying(&wanted.spec, &request.purge, now_ms, &reuse)
        .map_err(|it| Failure::change_refused(it.to_string()))?;
    let cause = match &wanted.file {
        Some((name, file)) => Cause::File(name, file),
        None if request.back => Cause::Rollback,
        None => Cause::Command,
    };
    next.record_change(names, cause);
    let given_up = reuse.given_up;
    let is_moving = may_move(names, &next, &given_up, unable)?;
    let is_kept = |names: &Names, name: &String| {
        names.keyspace(name).is_some() || names.dropped().any(|(it, _)| it == name)
    };
    let purged = request
        .purge
        .iter()
        .filter(|it| is_kept(names, it) && !is_kept(&next, it));
    let purged = purged.map(|name| format!("- the data of keyspaces.{name}"));
    let lost = given_up.iter().filter(|it| is_active_member(names, **it));
    let lost = lost.map(|it| format!("- data stored only on nodes.{}", names.node_name(*it)));
    let rate = names.under_way().map(|it| it.max_rate.get());
    let rate = rate.filter(|it| ![0, *it].contains(&request.max_rate));
    let rate = rate.map(|it| format!("~ max_rate: {it} -> {} bytes per second", request.max_rate));
    let unused_rate = (request.max_rate > 0 && !is_moving).then(|| {
        "the copy rate was not stored, because it applies to one rebalancing and no data is \
         moving; pass --max-rate with the change that moves data, or while the data is moving"
            .to_owned()
    });
    let reply = v1::ApplyTopologyReply {
        epoch: next.epoch(),
        changes: changes
            .iter()
            .map(ToString::to_string)
            .chain(purged)
            .chain(lost)
            .chain(rate)
            .collect(),
        configuration_version: names.version(),
        kept_keyspaces: wanted.kept.clone(),
        warnings: unused_rate.into_iter().collect(),
    };
    Ok(PlannedTopology {
        description: next.description().map_err(wrong("file"))?.into(),
        names: next,
        given_up,
        reply,
    })
}

/// Whether a node is a member and has not been force-removed.
fn is_active_member(names: &Names, node: NodeId) -> bool {
    names.takes_part(node) && !names.moves().is_some_and(|it| it.gives_up(node))
}

/// Rejects a change that the core would not propose, with an error that uses names instead of IDs. Otherwise, returns whether a
/// rebalancing is in progress after the change.
fn may_move(
    names: &Names,
    next: &Names,
    given_up: &BTreeSet<NodeId>,
    unable: &UnavailableVoters,
) -> Result<bool, Failure> {
    let (moves, both) = (
        names.moves().cloned().unwrap_or_default(),
        (&**names.topology(), &**next.topology()),
    );
    let moves = moves.followed_by(both, given_up, names.version() + 1);
    let moves = moves.map_err(|refused| {
        let why = ChangeRefused::of_move(refused, next).to_string();
        match refused {
            MoveRefused::UnderWay | MoveRefused::TooLateToGoBack => Failure::change_under_way(why),
            _ => Failure::change_refused(why),
        }
    })?;
    let is_evicted = |node| unable.evicted.contains(&node);
    let is_lost = |node| unable.lost.contains(&node);
    let gives_up_more = given_up
        .iter()
        .any(|node| !names.moves().is_some_and(|it| it.gives_up(*node)));
    if gives_up_more && moves.strands_lost(both.1, is_lost, is_evicted, |_| false) {
        return Err(Failure::change_refused(
            "a node named in --accept-loss is still needed, because another node lost its data and must recover \
             its votes from it; start the named node and keep it running until `hansa admin readmit` reports \
             that the recovering node is voting, or see `hansa admin recover --help`"
                .to_owned(),
        ));
    }
    match moves.needs_evicted(both, given_up, is_evicted) {
        true => Err(Failure::change_refused(
            "after this change, the cluster or a keyspace would need an evicted region for its \
             majority, and that region could then never rejoin; wait until the region is back, \
             or remove it from the topology first"
                .to_owned(),
        )),
        false => Ok(moves.under_way.is_some()),
    }
}

/// Validates a request's size and expected epoch, and returns the topology that it describes.
fn requested_topology(
    names: &Names,
    fleet: &NodePool,
    request: &v1::ApplyTopologyRequest,
) -> Result<RequestedTopology, Failure> {
    if request.file.len() + request.set.iter().map(String::len).sum::<usize>() > TOPOLOGY_BYTES_MAX
        || request.set.len() + request.accept_loss.len() + request.purge.len() + request.leave.len()
            > TOPOLOGY_VALUES_MAX
    {
        let message = format!(
            "the request is too large; the topology file and the values may have at most \
             {TOPOLOGY_BYTES_MAX} bytes in total, and there may be at most {TOPOLOGY_VALUES_MAX} \
             values"
        );
        return Err(Failure::invalid("file", message));
    }
    if request.if_epoch != 0 && request.if_epoch != names.epoch() {
        let message = format!(
            "the topology on this node is at epoch {}, not at the expected epoch; review the \
             current topology before you try again",
            names.epoch()
        );
        return Err(Failure::rejected(Reason::ConditionFailed, message).at("if_epoch"));
    }
    let name = match request.file_name.as_str() {
        "" => "file",
        name => &name[..name.floor_char_boundary(FILE_NAME_BYTES_MAX)],
    };
    let file = (!request.file.is_empty()).then_some((Path::new(name), &*request.file));
    let running = match (file, request.back) {
        (_, false) => names.decided().clone(),
        (None, true) => names.before_move(),
        (Some(_), true) => {
            return Err(Failure::invalid(
                "back",
                "a rollback cannot be combined with a topology file; set either `file` or `back`",
            ));
        }
    };
    let requested = fleet.requested(&running, &names.history(), file, &request.set);
    requested.map_err(|error| {
        let is_of_override = |it: &Problem| matches!(it.place, Place::Flag(_));
        match error.problems.iter().any(is_of_override) {
            true => wrong("set")(error),
            false => wrong("file")(error),
        }
    })
}

/// The request that purges the dropped keyspaces whose retention has ended. It fails if the topology changes first, for example because an
/// operator restores a dropped keyspace.
fn purge_due(names: &Names, now_ms: u64) -> Option<v1::ApplyTopologyRequest> {
    let due = names.dropped().filter(|(_, until_ms)| now_ms >= *until_ms);
    let purge: Vec<String> = due.map(|(name, _)| name.to_owned()).collect();
    (!purge.is_empty() && names.under_way().is_none()).then(|| v1::ApplyTopologyRequest {
        purge,
        if_epoch: names.epoch(),
        ..v1::ApplyTopologyRequest::default()
    })
}

/// Keeps only the names of existing nodes, without duplicates, so that arbitrary client text does not reach the audit log.
fn known_nodes<'a>(names: &Names, named: &'a [String]) -> BTreeSet<&'a String> {
    named.iter().filter(|it| names.node(it).is_some()).collect()
}

/// The nodes that were unreachable during a current or past rebalancing, which continued without them, and that have not caught up.
pub(crate) fn absent(names: &Names) -> Vec<String> {
    let absences = names.moves().map(|it| &it.absences).into_iter();
    let nodes = absences.flat_map(|it| it.absent.iter().chain(it.missed.keys()));
    let names: BTreeSet<&str> = nodes.map(|it| names.node_name(*it)).collect();
    names.into_iter().map(str::to_owned).collect()
}

impl Service {
    /// Puts a newer configuration into effect on this node, including its default consistency levels and indexes. The caller must already
    /// have switched the node to that configuration's topology.
    pub(crate) async fn follow(self: &Arc<Service>, newest: Arc<Configuration>) {
        self.take_decided_levels(&newest).await;
        self.apply_catalog(&newest);
        *lock(&self.topology.default_warnings) = None;
        self.publish_configuration(newest);
    }

    pub(super) fn joining(&self) -> &JoiningNodes {
        &self.topology.joining
    }

    /// Changes the topology, or only reports the changes if `plan_only` is set.
    pub(crate) async fn apply_topology(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::ApplyTopologyRequest,
    ) -> Result<v1::ApplyTopologyReply, Failure> {
        if request.plan_only {
            return Ok(self.validate(&self.names(), request).await?.reply);
        }
        // The audit line has only a hash of the request. Every node records the resulting configuration in its own audit log, as
        // `use_configuration`.
        let input = [request.file.as_str(), &request.set.join("\n")].concat();
        let mut about = format!("sha256 {} of file and values", sha256(input.as_bytes()));
        if request.back {
            about += ", back";
        }
        let names = self.names();
        for node in known_nodes(&names, &request.accept_loss) {
            about = format!("{about}, accepts the loss of {node}");
        }
        for node in known_nodes(&names, &request.leave) {
            about = format!("{about}, lets {node} leave");
        }
        let is_known = |name: &&String| names.keyspaces().iter().any(|it| it.name == **name);
        for name in request
            .purge
            .iter()
            .filter(is_known)
            .collect::<BTreeSet<_>>()
        {
            about = format!("{about}, purges {name}");
        }
        let work = self.record_losses_and_decide(request);
        self.recorded(principal, "apply_topology", None, about, work)
            .await
    }

    /// Computes the next topology on another thread, for one request at a time.
    async fn plan_in_turn(
        &self,
        names: &Arc<Names>,
        request: &v1::ApplyTopologyRequest,
        source: Source,
    ) -> Result<PlannedTopology, Failure> {
        let turn = Arc::clone(&self.topology.plan_turn).lock_owned().await;
        let (fleet, now_ms) = (self.fleet(names, &request.leave), self.driver.now().wall_ms);
        let unable = UnavailableVoters::of(&self.driver.status());
        let reuse = self.reuse(names);
        let (names, request) = (Arc::clone(names), request.clone());
        let planned = spawn_blocking(move || {
            // The work continues if its request is cancelled, so it holds the turn.
            let _turn = turn;
            let mut wanted = match source {
                Source::Request => requested_topology(&names, &fleet, &request)?,
                Source::Edited(spec) => RequestedTopology::from(*spec),
            };
            let undrop = request.set.iter().filter_map(|it| it.strip_prefix(UNDROP));
            let undropped = names.undropping(&mut wanted.spec, &Vec::from_iter(undrop));
            undropped.map_err(|it| Failure::change_refused(it.to_string()))?;
            plan_topology(&names, &wanted, &request, &unable, now_ms, reuse)
        });
        planned.await.map_err(|error| {
            Failure::internal(format!(
                "this node could not plan the topology change: {error}; retry on another node"
            ))
        })?
    }

    /// Runs every check of a change. Planning and applying share this function, so a plan fails whenever the change would be rejected.
    async fn validate(
        &self,
        names: &Arc<Names>,
        request: &v1::ApplyTopologyRequest,
    ) -> Result<PlannedTopology, Failure> {
        self.validate_from(names, request, Source::Request).await
    }

    /// Like [`Self::validate`], for any source of the next topology.
    async fn validate_from(
        &self,
        names: &Arc<Names>,
        request: &v1::ApplyTopologyRequest,
        source: Source,
    ) -> Result<PlannedTopology, Failure> {
        let mut next = self.plan_in_turn(names, request, source).await?;
        self.check_can_configure()?;
        self.check_tables_stay_intact(names, &next.names).await?;
        self.check_site_topology(names, &next.names)?;
        self.check_force_removal(names, &next.given_up)?;
        self.reject_move_of_lost_keyspace(names, &next.names)?;
        self.check_unique_keyspaces(&next.names)?;
        // A rollback only returns shards to their previous nodes.
        if !request.back {
            self.check_index_placement(names, &next.names)?;
        }
        let site_warnings = self.site_warnings_for_change(names, &next.names);
        next.reply.warnings.extend(site_warnings);
        Ok(next)
    }

    /// Returns a warning if few *numbers* are left for new nodes or new keyspaces. Stored data identifies each of them by such a number.
    pub(super) fn number_shortage(&self) -> Option<String> {
        let names = self.names();
        let of_nodes = names.number_shortage();
        let warnings = of_nodes.into_iter().chain(names.keyspace_number_shortage());
        warnings.reduce(|first, second| format!("{first}; {second}"))
    }

    /// Collects the facts that decide which numeric IDs of removed nodes can be given to new nodes.
    fn reuse(&self, names: &Names) -> Reuse {
        // The newest configuration version that a member is known to have. Besides the member's own report, use the last rebalancing stage
        // that it completed: the member must have known the version that began that stage. The configuration records completed stages, so
        // this works even while the member is down.
        let known_to = |node: NodeId| {
            let reported = self
                .heard()
                .of(node)
                .map_or(0, |it| it.configuration_version);
            reported.max(names.moves().map_or(0, |it| it.done_by(node)))
        };
        let members = names.members().map(|(node, _)| node);
        let others = members.filter(|node| *node != self.node);
        Reuse {
            format: self.stored_format(),
            known_to_all: others.map(known_to).fold(names.version(), u64::min),
            given_up: BTreeSet::new(),
        }
    }

    /// Purges dropped keyspaces when their retention ends, until the future is dropped. Every node runs this loop, and the first proposal
    /// to be decided carries out the purge.
    pub(super) async fn purge_dropped_keyspaces(self: &Arc<Service>) {
        loop {
            tokio::time::sleep(DROPPED_LOOK_EVERY).await;
            let due = purge_due(&self.names(), self.driver.now().wall_ms);
            // Purge only while this node accepts writes. A node whose clock is ahead of the others does not accept them, so it cannot
            // purge too early.
            let Some(request) = due.filter(|_| self.driver.status().writable) else {
                continue;
            };
            match self.record_losses_and_decide(&request).await {
                Ok(_) => {
                    tracing::info!(keyspaces = ?request.purge, "purged the data of dropped keyspaces")
                }
                Err(why) => {
                    tracing::warn!(keyspaces = ?request.purge, ?why, "cannot purge the data of dropped keyspaces yet; retrying")
                }
            }
        }
    }

    /// Every purge must record the losses first, so that it does not inherit what a rejected purge has recorded.
    async fn record_losses_and_decide(
        self: &Arc<Service>,
        request: &v1::ApplyTopologyRequest,
    ) -> Result<v1::ApplyTopologyReply, Failure> {
        self.record_lost_keyspaces(&request.purge).await?;
        self.decide(request).await
    }

    /// Proposes the change until it is decided. Even an empty change is proposed, to confirm that this node knew the newest
    /// topology.
    pub(super) async fn decide(
        &self,
        request: &v1::ApplyTopologyRequest,
    ) -> Result<v1::ApplyTopologyReply, Failure> {
        let mut turn = self.lock_for_change().await?;
        if !request.purge.is_empty() {
            let names = self.names();
            let next = self.validate(&names, request).await?.names;
            self.quiesce_for_purge(&names, &next).await?;
        }
        let max_rate = NonZeroU64::new(request.max_rate);
        loop {
            let (known, before) = (turn.newest(), self.names());
            let planned = self.validate(&before, request).await?;
            let proposal = self.propose_topology(&mut turn, known, &before, &planned, max_rate);
            if let Some(configuration_version) = proposal.await? {
                return Ok(v1::ApplyTopologyReply {
                    configuration_version,
                    ..planned.reply
                });
            }
            if !planned.reply.changes.is_empty() && self.names().epoch() > planned.reply.epoch {
                // The topology is already past the epoch of this change. Intermediate versions are not retained, so it is unknown
                // whether this change was one of them.
                return Err(undecided(
                    Reason::UnknownOutcome,
                    "the topology was changed several times during this request",
                ));
            }
        }
    }

    /// Proposes a topology that was planned from `before`, which was read after `known`. Returns the configuration version if that
    /// topology is now in effect, or `None` if another change was decided.
    async fn propose_topology(
        &self,
        turn: &mut ChangeTurn<'_>,
        known: Option<Arc<Configuration>>,
        before: &Names,
        planned: &PlannedTopology,
        max_rate: Option<NonZeroU64>,
    ) -> Result<Option<u64>, Failure> {
        let (next, given_up) = (&planned.names, &planned.given_up);
        if let Some(known) = &known
            && self
                .remove_levels_of_purged(turn, known, before, next)
                .await?
        {
            return Ok(None);
        }
        let change = Change::Topology {
            topology: Arc::clone(next.topology()),
            description: planned.description.clone(),
            given_up: given_up.clone(),
            max_rate,
        };
        // Find the configuration version on which the proposal is based. Once an operator has applied a topology, `before` comes from
        // the configuration, and its version may be newer than that of `known`. Until then, `before` comes from the topology file and
        // has no version, so use the version of `known`.
        let unapplied = known.filter(|it| !it.is_applied());
        let after = unapplied.map_or(before.version(), |it| it.version);
        turn.propose(after, change).await?;
        let now = self.names();
        let is_in_effect = now.version() > after
            && now.is_decided_as(next)
            && !given_up.iter().any(|it| is_active_member(&now, *it))
            && now
                .under_way()
                .zip(max_rate)
                .is_none_or(|(it, rate)| it.max_rate == rate);
        Ok(is_in_effect.then(|| now.version()))
    }

    /// Rejects the force-removal of a reachable node, which can leave without data loss.
    fn check_force_removal(&self, names: &Names, nodes: &BTreeSet<NodeId>) -> Result<(), Failure> {
        let status = self.driver.status();
        let answers = |node: &&NodeId| {
            **node == self.node
                || status
                    .peers
                    .iter()
                    .any(|it| it.node == **node && it.reachable)
        };
        let is_new = |node: &&NodeId| is_active_member(names, **node);
        match nodes.iter().filter(is_new).find(answers) {
            Some(node) => Err(Failure::change_refused(format!(
                "node `{}` is reachable, so it can leave without data loss; remove it without \
                 accepting its loss",
                names.node_name(*node)
            ))),
            None => Ok(()),
        }
    }

    /// The rebalancing in progress, if any.
    pub(super) fn moving(&self, names: &Names) -> Option<v1::TopologyMove> {
        let (under_way, status) = (names.under_way()?, self.driver.status());
        let named = |nodes: &mut dyn Iterator<Item = NodeId>| {
            nodes.map(|it| names.node_name(it).to_owned()).collect()
        };
        Some(v1::TopologyMove {
            stage: under_way.stage.name().to_owned(),
            max_rate: under_way.max_rate.get(),
            awaited: named(&mut status.moves.awaited.iter().copied()),
            bytes_copied: status.moves.bytes_copied,
            shards_left: status.moves.shards_left as u64,
            leaving: named(
                &mut under_way
                    .from
                    .nodes()
                    .filter(|it| !names.topology().has(*it)),
            ),
            given_up: named(&mut under_way.given_up.iter().copied()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::DROPPED_KEPT_FOR;
    use crate::settings::TOPOLOGY_EXAMPLE;

    fn plan(names: &Names, request: &v1::ApplyTopologyRequest, now_ms: u64) -> PlannedTopology {
        let wanted = requested_topology(names, &NodePool::default(), request);
        let (wanted, unable) = (wanted.unwrap(), UnavailableVoters::default());
        plan_topology(names, &wanted, request, &unable, now_ms, Reuse::default()).unwrap()
    }

    #[test]
    fn dropped_keyspace_is_purged_when_its_retention_ends() {
        let file = TopologySpec::from_text(Path::new("t"), TOPOLOGY_EXAMPLE).unwrap();
        let name = &file.topology.keyspaces[1].name;
        let drop = v1::ApplyTopologyRequest {
            set: vec![format!("keyspaces.{name}=none")],
            ..v1::ApplyTopologyRequest::default()
        };
        let dropped = plan(&file.names().unwrap(), &drop, 7).names;
        let due_ms = 7 + DROPPED_KEPT_FOR.as_millis() as u64;
        assert_eq!(purge_due(&dropped, due_ms - 1), None);
        let purged = plan(&dropped, &purge_due(&dropped, due_ms).unwrap(), due_ms);
        assert_eq!(
            purged.reply.changes,
            [format!("- the data of keyspaces.{name}")]
        );
        assert_eq!(purge_due(&purged.names, due_ms), None);
    }
}
