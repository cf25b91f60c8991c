//! Executes the steps of a feature run, and checks all properties after each step.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hansa_jepsen_check::nemesis::{Action, Data, NodeIndex};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checks::{Answer, DATA_STAYS_HOME, DiskLoss, Record, TOKEN_STAYS_REVOKED, Violation};
use super::cli::{Cli, PATIENCE, retry};
use super::clients::{App, Durability, Forbidden, Probe, Reader, Shared, StreamLevel, lock};
use super::plan::{
    ACCESS_RULES, BACKUP, CANARY, EXCLUDED_REGION, Fault, LAYOUT, ORDERS, PATIENTS, Step,
    nodes_serving,
};
use super::scaling::{inject, scale_in, scale_out};
use crate::cluster::Cluster;
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// How long clients write before a step begins, and between two requests to the topology nemesis.
const LOAD_TIME: Duration = Duration::from_secs(1);

/// How long a fault lasts during scaling. It is long enough for the nodes to detect the fault.
const FAULT_TIME: Duration = Duration::from_secs(4);

/// The number of writes to `orders` that every reader must receive to show progress. They reach shards on both nodes of a region.
const MARKERS: usize = 16;

const CONSUMER: &str = "audit";

/// A cluster with its clients.
pub(super) struct Scenario<'a> {
    target: &'a mut HansaTarget,
    cli: Cli,
    record: Shared<Record>,
    /// A client of `orders` in each region.
    orders: Vec<App>,
    patients: App,
    readers: Vec<Reader>,
    probes: Vec<Probe>,
}

impl<'a> Scenario<'a> {
    /// Applies the access rules, and starts the readers and the probes.
    pub(super) async fn set_up(
        target: &'a mut HansaTarget,
        folder: &Path,
        record: Shared<Record>,
    ) -> Result<Scenario<'a>> {
        let cli = Cli::new(target.cluster(), folder)?;
        cli.succeed("topology apply --set keyspaces.drafts.type=register --set keyspaces.drafts.shards=1 --wait 60s").await?;
        target.cluster_mut().join_from_now_on();
        fs::write(folder.join("access.toml"), ACCESS_RULES)?;
        cli.succeed("access apply access.toml --yes").await?;
        cli.succeed(&format!("consumer create {CONSUMER} {ORDERS}"))
            .await?;
        let (app, traveler) = (cli.token("app").await?, cli.token("traveler").await?);

        let cluster = target.cluster();
        let mut orders = Vec::new();
        for region in 0..LAYOUT.regions {
            orders.push(App::connect(cluster, &app.secret, ORDERS, region, &record).await?);
        }
        let patients = App::connect(cluster, &app.secret, PATIENTS, 1, &record).await?;
        let mut readers = Vec::new();
        // The two stable readers also show that every replica has the writes of a step, so a later disk loss cannot destroy them.
        for (app, level) in [
            (&orders[0], StreamLevel::Stable),
            (&orders[1], StreamLevel::Strong),
            (&orders[2], StreamLevel::Eventual),
            (&patients, StreamLevel::Stable),
        ] {
            readers.push(app.bookmark(level).await?.follow("live"));
        }
        readers.push(orders[0].consume(CONSUMER));
        let mut probes = Vec::new();
        for forbidden in restricted_reads(app.secret, traveler.secret) {
            let clients = forbidden.clients(cluster).await?;
            probes.push(Probe::start(forbidden, clients));
        }
        let scenario = Scenario {
            target,
            cli,
            record,
            orders,
            patients,
            readers,
            probes,
        };
        scenario.await_readers(&[]).await?;
        let cluster = scenario.target.cluster();
        ensure!(
            nodes_serving(PATIENTS)
                .into_iter()
                .any(|it| cluster.stores(it, CANARY)),
            "the search for restricted data does not work: it finds nothing in the regions that store the data"
        );
        Ok(scenario)
    }

    /// Executes a step under load, and then checks all properties.
    pub(super) async fn play(&mut self, step: &Step) -> Result<()> {
        let first_write = self.writes_begun();
        let bookmarks = [
            self.orders[0].bookmark(StreamLevel::Eventual).await?,
            self.orders[1].bookmark(StreamLevel::Stable).await?,
            self.patients.bookmark(StreamLevel::Eventual).await?,
        ];
        let mut writers = JoinSet::new();
        for app in self.orders.iter().chain([&self.patients]) {
            writers.spawn(app.clone().keep_writing());
        }
        if matches!(step, Step::ScaleIn(_) | Step::ScaleOut(_)) {
            // Entries that every replica has applied remain only in the history. The paused readers need them after the move.
            self.await_readers(&[]).await?;
        }
        sleep(LOAD_TIME).await;
        match step {
            Step::Revoke => self.revoke_around_drop().await?,
            Step::ScaleIn(fault) => scale_in(self.target, &self.cli, *fault, hold_fault()).await?,
            Step::ScaleOut(fault) => {
                scale_out(self.target, &self.cli, *fault, hold_fault()).await?
            }
            Step::LoseDisk(node) => self.lose_disk(*node, first_write).await?,
            Step::Nemesis(requests, fault) => self.run_nemesis(requests, *fault).await?,
            Step::Backup => {
                lock(&self.record).backed_up = first_write;
                self.cli.succeed(&format!("backup create {BACKUP}")).await?;
            }
        }
        writers.shutdown().await;
        // The check expects all nodes to be members.
        if !matches!(step, Step::ScaleIn(_)) {
            self.target
                .catch_up(PATIENCE)
                .await
                .map_err(anyhow::Error::msg)?;
        }
        let paused = bookmarks.map(|it| it.follow("paused"));
        self.await_readers(&paused).await?;
        self.check_security().await?;
        let deaths = self.target.deaths();
        ensure!(deaths.is_empty(), "{}", deaths.join("\n"));
        Ok(())
    }

    fn writes_begun(&self) -> usize {
        lock(&self.record).writes.len()
    }

    /// Makes new writes, and waits until the live readers and the `paused` readers have all writes so far.
    async fn await_readers(&self, paused: &[Reader]) -> Result<()> {
        retry(async || self.patients.write(Durability::Strong).await).await?;
        for app in self.orders.iter().cycle().take(MARKERS) {
            retry(async || app.write(Durability::Strong).await).await?;
        }
        let end = self.writes_begun();
        let readers: Vec<&Reader> = self.readers.iter().chain(paused).collect();
        let check = || -> Result<()> {
            let record = lock(&self.record);
            let violations: Vec<String> = readers
                .iter()
                .filter_map(|it| it.check(&record, end).err())
                .map(|it| it.to_string())
                .collect();
            ensure!(violations.is_empty(), "\n{}", violations.join("\n"));
            Ok(())
        };
        // A reader that has ended cannot recover, so the verdict is already known.
        retry(async || match readers.iter().any(|it| it.has_ended()) {
            true => Ok(check()),
            false => check().map(Ok),
        })
        .await?
    }

    async fn check_security(&self) -> Result<()> {
        let cluster = self.target.cluster();
        for probe in &self.probes {
            retry(async || Ok(probe.forbidden.check(cluster).await?)).await?;
            probe.check()?;
        }
        check_stores(cluster, &self.cli).await
    }

    async fn revoke_around_drop(&mut self) -> Result<()> {
        let before = self.valid_token("before").await?;
        let after = self.valid_token("after").await?;
        self.revoke(before).await?;
        self.cli
            .succeed("topology apply --set keyspaces.drafts=none --wait 60s")
            .await?;
        self.revoke(after).await
    }

    /// Creates a token that every node accepts. Returns its ID, and the read that its revocation will forbid.
    async fn valid_token(&self, when: &str) -> Result<(String, Forbidden)> {
        let token = self.cli.token("leaked").await?;
        let forbidden = Forbidden {
            property: TOKEN_STAYS_REVOKED,
            name: format!("a read with the token that is revoked {when} the drop of a keyspace"),
            token: token.secret,
            keyspace: ORDERS,
            nodes: nodes_serving(ORDERS),
        };
        retry(async || {
            let answers = forbidden.answers(self.target.cluster()).await;
            let is_accepted = answers.iter().all(|it| it.1 == Answer::Served);
            ensure!(is_accepted, "a new token is not accepted: {answers:?}");
            Ok(())
        })
        .await?;
        Ok((token.id, forbidden))
    }

    async fn revoke(&mut self, (id, forbidden): (String, Forbidden)) -> Result<()> {
        let cluster = self.target.cluster();
        // The revocation must also apply to connections that are already open.
        let clients = forbidden.clients(cluster).await?;
        let command = format!("access token leaked --revoke {id}");
        // The nodes' answers decide, because the command also fails if an earlier attempt took effect.
        retry(async || {
            let output = self.cli.run(&command).await;
            let output = output.unwrap_or_else(|error| format!("{error:#}"));
            forbidden.check(cluster).await.context(output)
        })
        .await?;
        self.probes.push(Probe::start(forbidden, clients));
        Ok(())
    }

    async fn run_nemesis(&mut self, requests: &[(NodeIndex, u8)], fault: Fault) -> Result<()> {
        for (index, &(node, choice)) in requests.iter().enumerate() {
            self.target.act(Action::Topology(node, choice)).await?;
            if index == 1 {
                inject(self.target, fault).await?;
            }
            sleep(LOAD_TIME).await;
        }
        self.target.heal().await
    }

    /// Destroys a node's disk. The writes before the index `first_write` are known to be replicated.
    async fn lose_disk(&mut self, node: NodeIndex, first_write: usize) -> Result<()> {
        self.target.act(Action::Kill(node)).await?;
        let loss = DiskLoss {
            region: self.target.region_name(LAYOUT.region_of(node)),
            writes: first_write..self.writes_begun(),
        };
        lock(&self.record).losses.push(loss);
        self.target.act(Action::Data(node, Data::Wipe)).await?;
        self.target.act(Action::Start(node)).await?;
        hold_fault().await
    }
}

async fn hold_fault() -> Result<()> {
    sleep(FAULT_TIME).await;
    Ok(())
}

/// Returns the reads of the restricted keyspace that must be denied.
fn restricted_reads(app_token: String, traveler_token: String) -> [Forbidden; 2] {
    [
        Forbidden {
            property: DATA_STAYS_HOME,
            name: "a read at a node outside the allowed regions".to_owned(),
            token: app_token,
            keyspace: PATIENTS,
            nodes: LAYOUT.nodes_of(EXCLUDED_REGION).collect(),
        },
        Forbidden {
            property: DATA_STAYS_HOME,
            name: "a read by a user outside the allowed regions".to_owned(),
            token: traveler_token,
            keyspace: PATIENTS,
            nodes: nodes_serving(PATIENTS),
        },
    ]
}

/// Checks that no restricted data has reached the excluded region, both in its files and in the nodes' signed reports.
pub(super) async fn check_stores(cluster: &Cluster, cli: &Cli) -> Result<()> {
    let violation = |evidence: String| Violation {
        property: DATA_STAYS_HOME,
        evidence,
    };
    for node in cluster.layout().nodes_of(EXCLUDED_REGION) {
        if cluster.stores(node, CANARY) {
            let name = cluster.spec().node_name(node);
            return Err(
                violation(format!("the data directory of {name} contains {CANARY}")).into(),
            );
        }
    }
    match cli.succeed("residency verify").await {
        Ok(_) => Ok(()),
        Err(error) => Err(violation(format!("{error:#}")).into()),
    }
}
