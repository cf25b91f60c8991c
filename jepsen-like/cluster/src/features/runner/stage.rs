//! The running cluster of a run, which executes the operations of its steps.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hansa_client::{Admin, Client, Consistency, Item};
use hansa_consistency::request::Reason;
use hansa_jepsen_check::nemesis::{Action, Clock, Data, Disk, Layout, NodeIndex, Wire};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::{Op, Plan, Situation};
use crate::cluster::{Cluster, Membership, Version};
use crate::features::cli::{Cli, PATIENCE, RETRY_PAUSE};
use crate::features::{Options, clients};
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// The access rules of every run.
const APP_RULES: &str = r#"
roles.app = [{ may = ["read", "write", "tables"] }]
users.app = { roles = ["app"] }
users.neighbor = { roles = ["app"] }
"#;

/// The topology file of the latest move, inside the output directory.
const NEXT_TOPOLOGY: &str = "next.toml";

/// The pause after each request to the topology nemesis.
const NEMESIS_PAUSE: Duration = Duration::from_secs(1);

/// The added delay of a slow link in each direction. The round trip then exceeds that of a satellite link.
const SLOW_LINK_MS: u64 = 350;

/// The bandwidth of a thin link in each direction, in bytes per second: 10 Mbit/s.
const THIN_LINK_RATE: u64 = 1_250_000;

/// The size of the values that fill a thin link, and their number of keys. Overwriting the keys leaves little data for later steps.
const FLOOD_BYTES: usize = 32 << 10;
const FLOOD_KEYS: u64 = 512;

/// The transactions that the neighbor has in flight, their rows, and the size of each value.
const NEIGHBOR_CLIENTS: usize = 4;
const NEIGHBOR_ROWS: usize = 100;
const NEIGHBOR_BYTES: usize = 1000;

pub(in crate::features) struct Stage {
    pub(in crate::features) options: Options,
    pub(in crate::features) target: HansaTarget,
    pub(in crate::features) replicas: usize,
    /// The access rules in effect.
    pub(in crate::features) rules: String,
    /// The token of the user `app`, which may read and write everything.
    pub(in crate::features) token: String,
    neighbor_token: String,
    neighbor: JoinSet<()>,
}

impl Stage {
    /// The keyspace that [`Op::Neighbor`] and [`Op::Overload`] need.
    pub(in crate::features) const NEIGHBOR_KEYSPACE: &str = "neighbor";
    /// The keyspace that [`Op::ThinLinks`] needs.
    pub(in crate::features) const BULK_KEYSPACE: &str = "bulk";

    pub(super) async fn start(options: &Options, plan: &Plan) -> Result<Stage> {
        let mut extras = plan.extras.clone();
        extras.keyspaces = (extras.keyspaces).map(|it| with_replicas(&it, 1, plan.replicas));
        Ok(Stage {
            target: HansaTarget::start_with(plan.spec.clone(), &extras).await?,
            options: options.clone(),
            replicas: plan.replicas,
            rules: format!("{APP_RULES}{}", plan.rules),
            token: String::new(),
            neighbor_token: String::new(),
            neighbor: JoinSet::new(),
        })
    }

    /// Applies the access rules, and creates the tokens.
    pub(in crate::features) async fn grant_access(&mut self) -> Result<()> {
        self.apply_rules("").await?;
        self.token = self.cli()?.token("app").await?.secret;
        self.neighbor_token = self.cli()?.token("neighbor").await?.secret;
        Ok(())
    }

    /// Adds access rules.
    pub(in crate::features) async fn apply_rules(&mut self, more: &str) -> Result<()> {
        self.rules += more;
        fs::write(self.options.folder.join("access.toml"), &self.rules)?;
        self.succeed("access apply access.toml --yes").await?;
        Ok(())
    }

    pub(in crate::features) fn cluster(&self) -> &Cluster {
        self.target.cluster()
    }

    pub(in crate::features) fn layout(&self) -> Layout {
        self.target.layout()
    }

    /// Returns the nodes of the latest topology.
    pub(in crate::features) fn members(&self) -> Vec<NodeIndex> {
        self.cluster().nodes_with(Membership::Member).collect()
    }

    /// Returns the command line, connected to the first running node.
    pub(in crate::features) fn cli(&self) -> Result<Cli> {
        Cli::new(self.cluster(), &self.options.folder)
    }

    /// Connects to a node as `root`.
    pub(in crate::features) async fn admin(&self, node: NodeIndex) -> Result<Admin> {
        let (url, certs) = (self.cluster().url(node), self.cluster().certs());
        Ok(Admin::connect_with(&url, certs.as_ref(), PATIENCE).await?)
    }

    /// Repeats a command at the first running node until it succeeds.
    pub(in crate::features) async fn succeed(&self, arguments: &str) -> Result<String> {
        self.cli()?.succeed(arguments).await
    }

    /// Returns a client of the user `app` that prefers the region `home` and uses only these nodes.
    pub(in crate::features) async fn connect(
        &self,
        home: usize,
        nodes: impl IntoIterator<Item = NodeIndex>,
    ) -> Result<Client> {
        Ok(clients::connect(self.cluster(), &self.token, home, nodes).await?)
    }

    pub(super) fn situation(&self, ops: &[Op]) -> Situation {
        Situation::new(self.layout(), self.replicas, ops)
    }

    async fn act(&mut self, actions: impl IntoIterator<Item = Action>) -> Result<()> {
        for action in actions {
            self.target.act(action).await?;
        }
        Ok(())
    }

    /// Injects a fault, or starts a change.
    pub(in crate::features) async fn begin(&mut self, op: &Op) -> Result<()> {
        let layout = self.layout();
        let all = 0..layout.nodes();
        match *op {
            Op::Kill(node) => self.act([Action::Kill(node)]).await,
            Op::KillAll => {
                // The target would read each node's metrics first, and so kill them one after the other.
                for node in all {
                    self.target.cluster_mut().act(Action::Kill(node)).await?;
                }
                Ok(())
            }
            Op::Pause(node) => self.act([Action::Pause(node)]).await,
            Op::Restart(node) => self.act([Action::Stop(node), Action::Start(node)]).await,
            Op::Deploy(version, ref nodes) => {
                for &node in nodes {
                    self.deploy(node, version).await?;
                }
                Ok(())
            }
            Op::Crash(region) => {
                let nodes = layout.nodes_of(region);
                let nodes = Vec::from_iter(nodes.filter(|it| self.cluster().is_running(*it)));
                self.act(nodes.iter().copied().map(Action::Kill)).await?;
                self.act(nodes.into_iter().map(Action::Start)).await
            }
            Op::LoseDisk(node) => {
                let wipe = Action::Data(node, Data::Wipe);
                self.act([Action::Kill(node), wipe, Action::Start(node)])
                    .await
            }
            Op::FillDisk(node) => self.act([Action::Disk(node, Disk::Full)]).await,
            Op::Cut(region) => self.set_links(region, Wire::Blackhole).await,
            Op::SlowLinks(region) => self.set_links(region, Wire::Delay(SLOW_LINK_MS)).await,
            Op::ThinLinks(region) => {
                self.flood(region, Stage::BULK_KEYSPACE, Consistency::Eventual, 1.5)
                    .await
            }
            Op::Overload(region) => {
                self.flood(region, Stage::NEIGHBOR_KEYSPACE, Consistency::Strong, 3.0)
                    .await
            }
            Op::Clocks { region, offset_ms } => {
                let set = |node| Action::Clock(node, Clock::Offset(offset_ms));
                self.act(layout.nodes_of(region).map(set)).await
            }
            Op::Evict(region) => {
                self.set_links(region, Wire::Blackhole).await?;
                let node = layout.nodes_of((region + 1) % layout.regions).start;
                let command = format!("admin evict-region {}", self.target.region_name(region));
                let cli = Cli::at(self.cluster(), node, &self.options.folder)?;
                cli.succeed(&command).await.map(drop)
            }
            Op::Neighbor(region) => self.start_neighbor(region).await,
            Op::ScaleIn => {
                let is_kept = |it: &NodeIndex| it + 1 != layout.nodes_of(layout.region_of(*it)).end;
                self.start_move(all.filter(is_kept).collect()).await
            }
            Op::ScaleOut => self.start_move(all.collect()).await,
            Op::Replace(ref regions) => {
                let old = self.members();
                let is_member =
                    |it: &NodeIndex| old.contains(it) != regions.contains(&layout.region_of(*it));
                self.start_move(all.filter(is_member).collect()).await
            }
            Op::Topology(ref requests) => {
                for &(node, choice) in requests {
                    self.act([Action::Topology(node, choice)]).await?;
                    sleep(NEMESIS_PAUSE).await;
                }
                Ok(())
            }
            Op::Own(name) => bail!("only a workload can execute {name}"),
        }
    }

    /// Ends the faults of these operations.
    pub(super) async fn heal(&mut self, ops: &[Op]) -> Result<()> {
        self.neighbor.shutdown().await;
        if ops.iter().any(|it| matches!(it, Op::Topology(_))) {
            self.target.heal().await?;
        } else if ops.iter().any(|it| !matches!(it, Op::Own(_))) {
            self.target.cluster_mut().heal().await?;
        }
        Ok(())
    }

    /// Drains a node, restarts it with another version, and waits until it votes.
    async fn deploy(&mut self, node: NodeIndex, version: Version) -> Result<()> {
        let name = self.target.node_name(node);
        let cli = Cli::at(self.cluster(), node, &self.options.folder)?;
        cli.succeed(&format!("node drain {name}")).await?;
        self.target.cluster_mut().set_version(node, version);
        self.act([Action::Stop(node), Action::Start(node)]).await?;
        cli.succeed(&format!("admin readmit {name}"))
            .await
            .map(drop)
    }

    async fn set_links(&mut self, region: usize, wire: Wire) -> Result<()> {
        let layout = self.layout();
        for inside in layout.nodes_of(region) {
            for outside in (0..layout.nodes()).filter(|it| layout.region_of(*it) != region) {
                self.act([
                    Action::Wire(inside, outside, wire),
                    Action::Wire(outside, inside, wire),
                ])
                .await?;
            }
        }
        Ok(())
    }

    async fn connect_neighbor(&self, region: usize) -> Result<Client> {
        let nodes = self.layout().nodes_of(region);
        Ok(clients::connect(self.cluster(), &self.neighbor_token, region, nodes).await?)
    }

    /// Makes the links between regions thin. The neighbor then writes `factor` times their bandwidth, without waiting for replies.
    async fn flood(
        &mut self,
        region: usize,
        keyspace: &'static str,
        level: Consistency,
        factor: f64,
    ) -> Result<()> {
        for it in 0..self.layout().regions {
            self.set_links(it, Wire::Bandwidth(THIN_LINK_RATE)).await?;
        }
        let client = self.connect_neighbor(region).await?;
        let put = move |number: u64| {
            // Compression must not shrink the load.
            let mut value = vec![0; FLOOD_BYTES];
            rand::fill(&mut value[..]);
            let key = format!("flood-{}", number % FLOOD_KEYS);
            client.put(keyspace, key, value).level(level).into_future()
        };
        let first = put(0).await;
        if first.as_ref().is_err_and(|it| !clients::is_expected(it)) {
            first.context("the neighbor's write is invalid")?;
        }
        let gap = FLOOD_BYTES as f64 / (factor * THIN_LINK_RATE as f64);
        self.neighbor.spawn(async move {
            let (mut ticks, mut puts) = (interval(Duration::from_secs_f64(gap)), JoinSet::new());
            for number in 1.. {
                ticks.tick().await;
                puts.spawn(put(number));
                while puts.try_join_next().is_some() {}
            }
        });
        Ok(())
    }

    /// Returns each node's counters of requests that it has rejected for lack of a quorum. They include the errors that the SDK hides by
    /// moving to another region.
    pub(super) async fn quorum_errors(&self) -> Result<BTreeSet<String>> {
        let mut counters = BTreeSet::new();
        for node in self.members() {
            let (name, page) = (
                self.target.node_name(node),
                self.admin(node).await?.metrics().await?,
            );
            let lines = page
                .lines()
                .filter(|it| it.contains(Reason::QuorumUnreachable.name()));
            counters.extend(lines.map(|it| format!("{name}: {it}")));
        }
        Ok(counters)
    }

    async fn start_neighbor(&mut self, region: usize) -> Result<()> {
        let client = self.connect_neighbor(region).await?;
        let row =
            |key: String| Item::new(Stage::NEIGHBOR_KEYSPACE, key).put(vec![b'x'; NEIGHBOR_BYTES]);
        let items =
            |worker| Vec::from_iter((0..NEIGHBOR_ROWS).map(|it| row(format!("{worker}-{it}"))));
        let first = client.transact().items(items(0)).await;
        if first.as_ref().is_err_and(|it| !clients::is_expected(it)) {
            first.context("the neighbor's transaction is invalid")?;
        }
        for worker in 0..NEIGHBOR_CLIENTS {
            let (client, items) = (client.clone(), items(worker));
            self.neighbor.spawn(async move {
                loop {
                    if client.transact().items(items.clone()).await.is_err() {
                        sleep(RETRY_PAUSE).await;
                    }
                }
            });
        }
        Ok(())
    }

    /// Applies a topology with these members, and starts the new ones with empty disks.
    async fn start_move(&mut self, members: Vec<NodeIndex>) -> Result<()> {
        let names = Vec::from_iter(members.iter().map(|it| self.target.node_name(*it)));
        let replicas = self.replicas.min(members.len() / self.layout().regions);
        let file = with_members(&self.cluster().topology_file()?, &names);
        let path = self.options.folder.join(NEXT_TOPOLOGY);
        fs::write(path, with_replicas(&file, self.replicas, replicas))?;
        self.succeed(&format!("topology apply {NEXT_TOPOLOGY}"))
            .await?;
        // A node can join only a cluster whose topology has changed.
        self.target.cluster_mut().join_from_now_on();
        let old = self.members();
        for &node in old.iter().filter(|it| !members.contains(it)) {
            self.target
                .cluster_mut()
                .set_membership(node, Membership::Leaving);
        }
        for node in members.into_iter().filter(|it| !old.contains(it)) {
            self.target
                .cluster_mut()
                .set_membership(node, Membership::Member);
            self.target.cluster_mut().begin_anew(node).await?;
            self.act([Action::Start(node)]).await?;
        }
        Ok(())
    }

    /// Waits until the latest move has finished, and stops the nodes that it has removed.
    pub(in crate::features) async fn finish_move(&mut self) -> Result<()> {
        let members = self.members();
        let cli = Cli::at(self.cluster(), members[0], &self.options.folder)?;
        cli.succeed(&format!("topology apply {NEXT_TOPOLOGY} --wait 60s"))
            .await?;
        for node in 0..self.layout().nodes() {
            if !members.contains(&node) {
                self.target
                    .cluster_mut()
                    .set_membership(node, Membership::Spare);
                self.act([Action::Stop(node)]).await?;
            }
        }
        Ok(())
    }
}

/// Returns the first node of each region. Scaling never removes these nodes.
pub(in crate::features) fn permanent_nodes(layout: Layout) -> Vec<NodeIndex> {
    (0..layout.regions)
        .map(|it| layout.nodes_of(it).start)
        .collect()
}

fn with_replicas(topology: &str, old: usize, new: usize) -> String {
    topology.replace(
        &format!("replicas = {old}\n"),
        &format!("replicas = {new}\n"),
    )
}

/// Returns a topology file of the harness without the nodes that are not in `members`.
fn with_members(file: &str, members: &[String]) -> String {
    let is_kept = |table: &&str| {
        let is_named = |name: &String| table.contains(&format!("name = \"{name}\""));
        !table.starts_with("[[regions.nodes]]") || members.iter().any(is_named)
    };
    let starts = file.match_indices("\n[").map(|(at, _)| at + 1);
    let bounds: Vec<usize> = [0].into_iter().chain(starts).chain([file.len()]).collect();
    let tables = bounds.windows(2).map(|it| &file[it[0]..it[1]]);
    tables.filter(is_kept).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn move_keeps_only_members_in_the_topology() {
        let (region, keyspace) = (
            "epoch = 1\n\n[[regions]]\nname = \"a\"\n",
            "\n[[keyspaces]]\nname = \"k\"\n",
        );
        let node = |name: &str| format!("\n[[regions.nodes]]\nname = \"{name}\"\n");
        let file = format!("{region}{}{}{keyspace}", node("a-1"), node("a-2"));
        for name in ["a-1", "a-2"] {
            let expected = format!("{region}{}{keyspace}", node(name));
            assert_eq!(with_members(&file, &[name.to_owned()]), expected);
        }
        let dense = with_members(&file.replace("\n\n", "\n"), &["a-1".to_owned()]);
        assert!(dense.ends_with(keyspace), "{dense}");
    }
}
