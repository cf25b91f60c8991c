//! Changes the topology during faults, as an operator would: removes a node and adds it again with an empty disk,
//! reduces a keyspace's replicas or regions, and reapplies the original topology. Some changes are rolled back.
//!
//! Rebalancing may have to wait for a fault to end, so each step only starts an action, and the next step checks its
//! result.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use hansa_client::admin::{Admin, ApplyTopologyReply, ApplyTopologyRequest, TopologyReply};
use hansa_jepsen_check::nemesis::{Effect, NodeIndex, Refused};
use tokio::task::JoinHandle;

use super::PollDeadline;
use crate::cluster::Cluster;

/// How long a step waits for the nodes to report their topologies. The wait also delays other faults.
const LOOK_WITHIN: Duration = Duration::from_millis(300);

/// How long to wait for a node's topology after all faults are healed. Every node must respond, even on a slow machine.
const HEALED_LOOK_WITHIN: Duration = Duration::from_secs(5);

/// The timeout of a topology change. It exceeds the time for which a node tries to commit the change.
const APPLY_WITHIN: Duration = Duration::from_secs(10);

/// The time allowed for restoring the original topology after healing, which can take two rebalancings and a node startup.
const RESTORED_WITHIN: Duration = Duration::from_secs(90);

/// One in this many steps rolls back a rebalancing that is in progress.
const BACK_ONE_IN: u8 = 8;

/// The state that persists between steps.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The latest requests. The task returns whether two changes of the same epoch both succeeded.
    asked: Option<JoinHandle<bool>>,
    /// The newest configuration version seen. An older version may omit a node that has rejoined.
    version: u64,
    /// The epoch in which the nodes that had left were last given an empty disk.
    wiped_in: u64,
    has_begun: bool,
    /// The placement before the first change.
    original: Option<Placement>,
}

/// The parts of a topology that the operator changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Placement {
    nodes: usize,
    /// The numbers of voting regions and of replicas, by keyspace.
    keyspaces: BTreeMap<String, (usize, u32)>,
}

/// The newest topology, and the nodes that reported it.
struct View {
    topology: TopologyReply,
    reported_by: Vec<NodeIndex>,
}

impl Operator {
    /// Starts the next change, if the previous one has been answered. `node` and `choice` select the change.
    pub(super) async fn step(
        &mut self,
        cluster: &mut Cluster,
        node: NodeIndex,
        choice: u8,
    ) -> Result<Effect, Refused> {
        self.has_begun = true;
        if self.asked.as_ref().is_some_and(|it| !it.is_finished()) {
            return Ok(Effect::Nothing);
        }
        self.await_outcome().await?;
        let Some(View {
            topology,
            reported_by,
        }) = self.look(cluster, LOOK_WITHIN).await?
        else {
            return Ok(Effect::Nothing);
        };
        let current = placement(&topology);
        let is_original = *self.original.get_or_insert_with(|| current.clone()) == current;
        let requests = match &topology.moving {
            Some(_) if !choice.is_multiple_of(BACK_ONE_IN) => return Ok(Effect::Nothing),
            Some(_) => vec![ApplyTopologyRequest {
                back: true,
                ..ApplyTopologyRequest::default()
            }],
            None if is_original => two_changes(cluster, &topology, node, choice),
            None => vec![first(cluster)?],
        };
        let asked = requests
            .into_iter()
            .zip(reported_by.iter().cycle().skip(choice.into()));
        let asked: Vec<_> = asked
            .map(|(it, at)| apply(cluster, *at, it, topology.epoch))
            .collect();
        self.asked = Some(tokio::spawn(async move {
            join_all(asked).await.into_iter().flatten().count() > 1
        }));
        Ok(Effect::Changed)
    }

    /// Restores the original topology and waits until all nodes use it.
    pub(super) async fn restore(&mut self, cluster: &mut Cluster) -> Result<(), Refused> {
        self.await_outcome().await?;
        let (patience, mut is_decided) = (PollDeadline::new(RESTORED_WITHIN), false);
        while self.has_begun {
            let view = self.look(cluster, HEALED_LOOK_WITHIN).await?;
            match view.as_ref().filter(|it| it.topology.moving.is_none()) {
                Some(it) if is_decided => {
                    self.has_begun = it.reported_by.len() < cluster.layout().nodes()
                }
                // Apply it even if the topology looks original, because an undecided change could still take effect.
                Some(it) => {
                    let reply = apply(
                        cluster,
                        it.reported_by[0],
                        first(cluster)?,
                        it.topology.epoch,
                    )
                    .await;
                    is_decided = reply.is_some_and(|it| it.changes.is_empty());
                }
                None => {}
            }
            let missing = view.map(|it| (it.topology.moving, it.reported_by));
            let missing =
                format!("the first topology is not back; the move, and who tells: {missing:?}");
            patience.wait(&missing).await.map_err(Refused::Failed)?;
        }
        Ok(())
    }

    async fn await_outcome(&mut self) -> Result<(), Refused> {
        let Some(asked) = self.asked.take() else {
            return Ok(());
        };
        match asked.await {
            Ok(false) => Ok(()),
            Ok(true) => Err(Refused::Failed(
                "two changes of one epoch were both made".to_owned(),
            )),
            Err(error) => Err(Refused::Failed(error.to_string())),
        }
    }

    /// Returns the topology that the members report, unless a newer version was seen earlier. Wipes removed nodes so that they
    /// can rejoin.
    async fn look(
        &mut self,
        cluster: &mut Cluster,
        within: Duration,
    ) -> Result<Option<View>, Refused> {
        let ask = async |node| {
            let admin =
                Admin::connect_with(&cluster.url(node), cluster.certs().as_ref(), within).await;
            let topology = admin.ok()?.topology().await.ok()?;
            has(cluster, &topology, node).then_some((node, topology))
        };
        let told = join_all((0..cluster.layout().nodes()).map(ask)).await;
        let told: Vec<_> = told.into_iter().flatten().collect();
        let versions = told.iter().map(|(_, it)| it.configuration_version);
        self.version = versions.fold(self.version, u64::max);
        let newest = told
            .into_iter()
            .filter(|(_, it)| it.configuration_version == self.version);
        let (reported_by, mut topologies): (Vec<_>, Vec<_>) = newest.unzip();
        let Some(topology) = topologies.pop() else {
            return Ok(None);
        };
        if self.version > 0 {
            cluster.join_from_now_on();
        }
        if topology.moving.is_none()
            && std::mem::replace(&mut self.wiped_in, topology.epoch) != topology.epoch
        {
            for node in 0..cluster.layout().nodes() {
                if !has(cluster, &topology, node) {
                    cluster.begin_anew(node).await?;
                }
            }
        }
        Ok(Some(View {
            topology,
            reported_by,
        }))
    }
}

fn has(cluster: &Cluster, topology: &TopologyReply, node: NodeIndex) -> bool {
    let name = cluster.spec().node_name(node);
    let mut nodes = topology.regions.iter().flat_map(|it| &it.nodes);
    nodes.any(|it| it.name == name)
}

fn placement(topology: &TopologyReply) -> Placement {
    let keyspaces = topology.keyspaces.iter().map(|it| {
        let voting = it.regions.len() - it.read_only.len();
        (it.name.clone(), (voting, it.replicas))
    });
    Placement {
        nodes: topology.regions.iter().map(|it| it.nodes.len()).sum(),
        keyspaces: keyspaces.collect(),
    }
}

fn first(cluster: &Cluster) -> Result<ApplyTopologyRequest, Refused> {
    Ok(ApplyTopologyRequest {
        file: cluster.topology_file()?,
        ..ApplyTopologyRequest::default()
    })
}

/// Returns two competing changes to the original topology, of which at most one can succeed. Both leave every keyspace at
/// least two voting regions.
fn two_changes(
    cluster: &Cluster,
    topology: &TopologyReply,
    node: NodeIndex,
    choice: u8,
) -> Vec<ApplyTopologyRequest> {
    let (spec, layout, choice) = (cluster.spec(), cluster.layout(), usize::from(choice));
    let replicas = |name: &str, count: usize| format!("keyspaces.{name}.replicas={count}");
    let leaves = format!("nodes.{}=none", spec.node_name(node));
    // The regions of a restricted keyspace cannot change.
    let movable: Vec<_> = topology
        .keyspaces
        .iter()
        .filter(|it| !it.restricted)
        .collect();
    let keyspace = movable[choice / 4 % movable.len()];
    let mut changes = Vec::new();
    if layout.nodes_per_region > 1 {
        let fewer = topology
            .keyspaces
            .iter()
            .map(|it| replicas(&it.name, layout.nodes_per_region - 1));
        changes.push(fewer.chain([leaves]).collect());
        if keyspace.replicas > 1 {
            changes.push(vec![replicas(&keyspace.name, 1)]);
        }
    } else if layout.regions > 2 {
        changes.push(vec![leaves]);
    }
    if layout.regions > 2 {
        let (mut others, own) = (
            keyspace.regions.clone(),
            spec.region_name(layout.region_of(node)),
        );
        others.retain(|it| *it != own);
        changes.push(vec![format!("keyspaces.{}.read_only={own}", keyspace.name)]);
        changes.push(vec![format!(
            "keyspaces.{}.regions={}",
            keyspace.name,
            others.join(",")
        )]);
    }
    let request = |set: &Vec<String>| ApplyTopologyRequest {
        set: set.clone(),
        ..ApplyTopologyRequest::default()
    };
    let from = changes.iter().cycle().skip(choice % changes.len().max(1));
    from.take(changes.len().min(2)).map(request).collect()
}

/// Requests a change of this epoch from a node. Yields `None` if the change was rejected or its outcome is unknown.
fn apply(
    cluster: &Cluster,
    node: NodeIndex,
    request: ApplyTopologyRequest,
    if_epoch: u64,
) -> impl Future<Output = Option<ApplyTopologyReply>> + use<> {
    let (url, certs) = (cluster.url(node), cluster.certs());
    async move {
        let admin = Admin::connect_with(&url, certs.as_ref(), APPLY_WITHIN)
            .await
            .ok()?;
        let request = ApplyTopologyRequest {
            if_epoch,
            ..request
        };
        admin.apply_topology(request).await.ok()
    }
}
