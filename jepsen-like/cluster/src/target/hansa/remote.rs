//! An existing Hansa cluster as a target. The harness runs its usual load and checkers, but does not inject faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use hansa_client::Admin;
use hansa_client::admin::{NodeInfo, TopologyReply};
use hansa_jepsen_check::history::Record;
use hansa_jepsen_check::nemesis::{Action, Effect, Layout, NodeIndex, Refused};
use hansa_jepsen_check::workload::Workload;
use hansa_jepsen_check::workload::keyspaces::{self, Keyspace};

use super::state::{Admins, Expected};
use super::{CONNECT_WITHIN, HansaClient, NodeClient, PollDeadline, finals, seat};
use crate::target::{RunClock, Target, Usage};

/// A cluster that the harness did not start. It needs the keyspaces `registers`, `counters` and `sets`, and for some
/// workloads others.
pub struct RemoteTarget {
    layout: Layout,
    regions: Vec<String>,
    seats: Arc<Vec<NodeClient>>,
    urls: Vec<Option<String>>,
    admins: Admins,
}

impl RemoteTarget {
    /// Learns the topology from one node.
    ///
    /// # Errors
    /// Fails if the node does not respond, the regions have different numbers of nodes, or a keyspace is missing. For a
    /// missing keyspace, the error shows what to add to the topology.
    pub async fn connect(url: &str) -> Result<RemoteTarget> {
        let topology = topology(url).await?;
        check_keyspaces(&topology, &keyspaces::ALL[..keyspaces::FIRST])?;
        let sizes: BTreeSet<usize> = topology.regions.iter().map(|it| it.nodes.len()).collect();
        let [size] = Vec::from_iter(sizes)[..] else {
            bail!("regions with different numbers of nodes can not be tested");
        };
        ensure!(size > 0, "the topology names no node");
        let (mut seats, mut urls) = (Vec::new(), Vec::new());
        for region in &topology.regions {
            for NodeInfo {
                name,
                client_address,
                ..
            } in &region.nodes
            {
                let url = format!("http://{client_address}");
                seats.push(seat(&region.name, name, &url, None).await?);
                urls.push(Some(url));
            }
        }
        Ok(RemoteTarget {
            layout: Layout {
                regions: topology.regions.len(),
                nodes_per_region: size,
            },
            regions: topology.regions.into_iter().map(|it| it.name).collect(),
            admins: Admins::new(urls.len(), None),
            seats: Arc::new(seats),
            urls,
        })
    }
}

/// The topology of the cluster that a node belongs to.
async fn topology(url: &str) -> Result<TopologyReply> {
    let admin = Admin::connect(url, CONNECT_WITHIN).await;
    let admin = admin.with_context(|| format!("{url} does not answer"))?;
    let topology = admin.topology().await;
    topology.context("its topology can not be had")
}

/// Removes and reports the workloads whose keyspaces the cluster lacks.
///
/// # Errors
/// Fails if the node does not respond or no workload remains. In the second case, the error shows what to add to the
/// topology.
pub async fn leave_out(url: &str, workloads: &mut Vec<Workload>) -> Result<()> {
    let topology = topology(url).await?;
    let mut lacking = Ok(());
    workloads.retain(|workload| {
        let checked = check_keyspaces(&topology, &workload.recipe().keyspaces());
        if let Err(error) = &checked {
            println!("not done there: {}: {error}", workload.name());
        }
        let possible = checked.is_ok();
        lacking = std::mem::replace(&mut lacking, Ok(())).and(checked);
        possible
    });
    match workloads.is_empty() {
        true => lacking,
        false => Ok(()),
    }
}

fn check_keyspaces(topology: &TopologyReply, wanted: &[Keyspace]) -> Result<()> {
    let held = |name: &str| topology.keyspaces.iter().any(|it| it.name == name);
    let missing = wanted.iter().filter(|(name, ..)| !held(name));
    let lines: Vec<String> = missing
        .map(|(name, kind, _)| format!("[[keyspaces]]\nname = \"{name}\"\ntype = \"{kind}\"\n"))
        .collect();
    ensure!(
        lines.is_empty(),
        "the cluster lacks keyspaces that the workloads need; append to its topology:\n\n{}",
        lines.join("\n")
    );
    Ok(())
}

impl Target for RemoteTarget {
    type Client = HansaClient;

    fn layout(&self) -> Layout {
        self.layout
    }

    fn region_name(&self, region: usize) -> String {
        self.regions[region].clone()
    }

    fn node_name(&self, node: NodeIndex) -> String {
        self.seats[node].name.clone()
    }

    fn brings_faults(&self) -> bool {
        false
    }

    fn client(&self, process: u64, node: NodeIndex) -> Result<HansaClient> {
        ensure!(node < self.seats.len(), "there is no node {node}");
        Ok(HansaClient::new(process, self.seats.clone(), node))
    }

    async fn act(&mut self, _: Action) -> Result<Effect, Refused> {
        let why = "the harness did not start this cluster: bring faults about yourself";
        Err(Refused::NotHere(why.to_owned()))
    }

    async fn heal(&mut self) -> Result<()> {
        Ok(())
    }

    async fn settle(&mut self, within: Duration) -> Result<Duration, String> {
        let RemoteTarget {
            admins,
            urls,
            seats,
            layout,
            ..
        } = self;
        let expected = Expected {
            names: seats.iter().map(|seat| seat.name.as_str()).collect(),
            harmed: BTreeSet::new(),
            spares: BTreeSet::new(),
            layout: *layout,
        };
        let patience = PollDeadline::new(within);
        while let Some(missing) = admins.unsettled(urls, &expected).await {
            patience.wait(&missing).await?;
        }
        Ok(patience.began.elapsed())
    }

    async fn finals(&mut self, keys: &[String], clock: RunClock) -> Vec<Record> {
        finals::all(
            &self.seats,
            self.layout,
            &mut self.admins,
            &self.urls,
            keys,
            clock,
        )
        .await
    }

    async fn probes(&mut self) -> BTreeMap<String, u64> {
        BTreeMap::new()
    }

    async fn usage(&mut self) -> Vec<Usage> {
        Vec::new()
    }

    fn deaths(&mut self) -> Vec<String> {
        Vec::new()
    }

    async fn stop(self) -> Vec<String> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::KeyspaceInfo;

    use super::*;

    #[test]
    fn missing_keyspaces_are_printed_as_topology_text() {
        let keyspace = |name: &str| KeyspaceInfo {
            name: name.to_owned(),
            ..KeyspaceInfo::default()
        };
        let topology = TopologyReply {
            keyspaces: ["registers", "sets"].map(keyspace).to_vec(),
            ..TopologyReply::default()
        };
        let wanted = Workload::All.recipe().keyspaces();
        let error = check_keyspaces(&topology, &wanted).unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains("[[keyspaces]]\nname = \"counters\"\ntype = \"counter\"\n"),
            "{error}"
        );
        assert!(!error.contains("registers"), "{error}");
    }
}
