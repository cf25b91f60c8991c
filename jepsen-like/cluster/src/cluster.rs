//! A local cluster of `hansa serve` processes, and the faults that can be injected into it.
//!
//! Each node has its own directory, settings and ports. By default, every ordered pair of nodes has a link proxy, even
//! within a region, so that each direction can fail separately. The proxies do not need root.
//!
//! Every action is valid in every state, and is idempotent: killing a dead node or resuming a running node does
//! nothing. An action that this machine cannot perform returns [`Refused::NotHere`].
//!
//! The files in `cluster/`, in reading order:
//!
//! - `spec.rs`: the parameters of a cluster.
//! - `files.rs`: the nodes' settings, data directories and logs.
//! - `process.rs`: one child process.
//! - `clock.rs`: clock faults.
//! - `data.rs`: faults in the data directory of a stopped node.
//! - `copies.rs`: cloned nodes.
//! - `replacement.rs`: a new cluster in place of a lost one.
//! - `site.rs`: an edge site that uses the cluster as its hub.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_client::Certs;
use hansa_jepsen_check::nemesis::{
    self, Action, Clock, Data, Effect, Layout, NodeIndex, Program, Refused,
};
use hansa_jepsen_check::random::Random;

use crate::disk::{self, Disk};
use crate::network::{Network, ports};

mod clock;
mod copies;
pub mod data;
mod files;
pub mod process;
mod replacement;
pub(crate) mod site;
mod spec;

pub use ports::{Addresses, Ports};
pub(crate) use spec::{Extras, Version};
pub use spec::{NODES_MAX, Spec, Wires};

use clock::Clocks;
use copies::Copies;
use files::Files;
use process::{Launch, Process, Termination};

/// How long a node may take to shut down. This exceeds the time for which the node waits for its open requests.
const STOP_WITHIN: Duration = Duration::from_secs(12);

/// The environment variable that makes a node act as the next version.
const NEXT_VERSION: &str = "HANSA_NEXT_VERSION";

/// The exit code of a node that found its data damaged and does not serve it.
const EXIT_DAMAGED_DATA: i32 = 3;

/// A node's place in the latest topology.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Membership {
    #[default]
    Member,
    /// The node was removed, and still hands over its shards.
    Leaving,
    /// The node stays stopped. Healing does not start it, and no check waits for it.
    Spare,
}

/// A node's process, if it is running, and the faults that affect the node.
#[derive(Default)]
struct Node {
    process: Option<Process>,
    paused: bool,
    /// The node's CPU share in percent, or `None` for no limit.
    share: Option<u8>,
    /// Whether a fault changed the node's data, so that synced writes may be lost.
    harmed: bool,
    /// Whether the node was already restarted with the option to set damaged data aside.
    rebuilt: bool,
    /// Whether its disk is faulty now.
    faulty: bool,
    /// Whether the disk was faulty at any time since startup, so that the node may be unable to make everything durable.
    had_faulty_disk: bool,
    /// Whether a sync failure was injected since startup, so that the node may reject writes until it restarts.
    unsynced: bool,
    /// Whether the disk was faulty at startup, so that the node may fail to start.
    ill: bool,
    /// Whether the node failed to start on a faulty disk. It is restarted when the disk is healthy again.
    waits: bool,
    /// Whether the node runs the next version after its next restart.
    next: bool,
    /// The version with which the node starts.
    version: Version,
    membership: Membership,
    /// The number of log bytes that have been searched for panics.
    searched: u64,
}

impl Node {
    /// Returns whether the node has a process whose state these settings would change.
    fn differs(&self, paused: bool, share: Option<u8>) -> Effect {
        let differs = (self.paused, self.share) != (paused, share);
        Effect::if_changed(self.process.is_some() && differs)
    }

    /// Pauses, throttles or resumes the process to match the node's settings.
    async fn apply(&mut self) -> Result<(), Refused> {
        let Some(process) = &mut self.process else {
            return Ok(());
        };
        match (self.paused, self.share) {
            (true, _) => process.pause().await.map_err(failed)?,
            (false, Some(share)) => process.throttle(share).await,
            (false, None) => process.resume().await,
        }
        Ok(())
    }
}

/// A running cluster. Dropping it ends its processes without waiting for them.
pub struct Cluster {
    spec: Spec,
    program: PathBuf,
    earlier_program: Option<PathBuf>,
    ports: Ports,
    /// Further ports, whose client addresses serve the DynamoDB endpoint.
    dynamodb_ports: Option<Ports>,
    network: Network,
    clocks: Option<Clocks>,
    copies: Copies,
    nodes: Vec<Node>,
    /// Whether nodes start in join mode.
    joins: bool,
    /// Environment variables for all nodes.
    variables: Vec<(&'static str, &'static str)>,
    /// Whether [`Data::FlipBit`] stands for any damage to one file.
    pub(crate) has_file_faults: bool,
    deaths: Vec<String>,
    random: Random,
    /// One disk per node, or empty. Declared after the nodes, so that the processes are dropped before the disks are
    /// unmounted.
    disks: Vec<Disk>,
    /// Declared last, so that a temporary directory is removed after everything that uses it.
    files: Files,
}

impl Cluster {
    /// Starts links and nodes. Does not wait until the nodes are ready.
    ///
    /// # Errors
    /// Fails if the specification is invalid, the binary is missing, a directory or port is unavailable, or a process cannot
    /// be started.
    pub async fn start(spec: Spec) -> Result<Cluster> {
        Cluster::start_with(spec, &Extras::default()).await
    }

    /// Like [`Cluster::start`], with further settings.
    pub(crate) async fn start_with(spec: Spec, extras: &Extras) -> Result<Cluster> {
        spec.check()?;
        let program = spec.binary()?;
        let files = Files::new(&spec)?;
        let (network, ports) = start_network(&spec, extras).await?;
        files.write(&spec, extras, &ports, &network)?;
        let dynamodb_ports = extras
            .has_dynamodb
            .then(|| Ports::take(spec.layout.nodes()));
        if spec.secure {
            files.make_certs(extras.earlier_program.as_ref().unwrap_or(&program))?;
        }
        let clocks = spec.clocks.then(|| Clocks::prepare(&spec, &files));
        let disks = disks(&spec, &files)?;
        let nodes = std::iter::repeat_with(Node::default);
        let mut cluster = Cluster {
            program,
            earlier_program: extras.earlier_program.clone(),
            ports,
            dynamodb_ports: dynamodb_ports.transpose()?,
            network,
            clocks: clocks.transpose()?,
            copies: Copies::default(),
            nodes: nodes.take(spec.layout.nodes()).collect(),
            joins: false,
            variables: extras.variables.clone(),
            has_file_faults: false,
            deaths: Vec::new(),
            random: Random::new(spec.seed),
            disks,
            files,
            spec,
        };
        for node in 0..cluster.nodes.len() {
            if extras.earlier_program.is_some() {
                cluster.set_version(node, Version::Earlier);
            }
            cluster.spawn(node, false)?;
        }
        Ok(cluster)
    }

    /// Returns the cluster's specification.
    #[must_use]
    pub fn spec(&self) -> &Spec {
        &self.spec
    }

    /// Regions and nodes.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.spec.layout
    }

    /// Returns the addresses on which a node listens.
    ///
    /// # Panics
    /// When there is no such node.
    #[must_use]
    pub fn addresses(&self, node: NodeIndex) -> Addresses {
        self.ports.of(node)
    }

    /// Returns the loopback address of each node's DynamoDB endpoint, or nothing if the nodes do not serve it.
    pub(crate) fn dynamodb_addresses(&self) -> Vec<SocketAddr> {
        let all = |ports: &Ports| {
            (0..self.nodes.len())
                .map(|it| ports.of(it).client)
                .collect()
        };
        self.dynamodb_ports.as_ref().map_or_else(Vec::new, all)
    }

    pub(crate) fn set_membership(&mut self, node: NodeIndex, membership: Membership) {
        self.nodes[node].membership = membership;
    }

    /// Takes effect when the node starts again.
    pub(crate) fn set_version(&mut self, node: NodeIndex, version: Version) {
        self.nodes[node].version = version;
    }

    pub(crate) fn nodes_with(&self, membership: Membership) -> impl Iterator<Item = NodeIndex> {
        (0..self.nodes.len()).filter(move |it| self.nodes[*it].membership == membership)
    }

    /// Returns the client's certificates, or `None` if the cluster does not use TLS.
    #[must_use]
    pub fn certs(&self) -> Option<Certs> {
        let folder = self.files.certs();
        self.spec.secure.then(|| Certs::new(folder).user("root"))
    }

    /// Returns the directory that contains the settings, data and logs of all nodes.
    pub(crate) fn folder(&self) -> &Path {
        self.files.path()
    }

    /// Returns the directory that contains all certificates.
    pub(crate) fn certs_folder(&self) -> PathBuf {
        self.files.certs()
    }

    /// Returns whether any file in a node's data directory contains this text.
    pub(crate) fn stores(&self, node: NodeIndex, text: &str) -> bool {
        data::contains(&self.files.data(&self.spec.node_name(node)), text)
    }

    /// Returns the URL of a node's client port.
    #[must_use]
    pub fn url(&self, node: NodeIndex) -> String {
        let scheme = if self.spec.secure { "https" } else { "http" };
        format!("{scheme}://{}", self.addresses(node).client)
    }

    /// Returns the process ID of a node that is running or has only just exited.
    #[must_use]
    pub fn process_id(&self, node: NodeIndex) -> Option<u32> {
        self.nodes.get(node)?.process.as_ref().map(Process::id)
    }

    /// Returns the process IDs of all nodes.
    #[must_use]
    pub fn process_ids(&self) -> Vec<u32> {
        (0..self.nodes.len())
            .filter_map(|node| self.process_id(node))
            .collect()
    }

    /// Whether a node's process runs and is not paused.
    #[must_use]
    pub fn is_running(&self, node: NodeIndex) -> bool {
        let node = self.nodes.get(node);
        node.is_some_and(|node| node.process.is_some() && !node.paused)
    }

    /// Returns the nodes whose data was changed by a fault, and which may therefore have lost data.
    #[must_use]
    pub fn harmed(&self) -> BTreeSet<NodeIndex> {
        let nodes = self.nodes.iter().enumerate();
        let harmed = nodes.filter(|(_, node)| node.harmed);
        harmed.map(|(index, _)| index).collect()
    }

    /// Returns the disk space allocated to a node's data directory, in bytes.
    #[must_use]
    pub fn data_bytes(&self, node: NodeIndex) -> u64 {
        data::bytes(&self.files.data(&self.spec.node_name(node)))
    }

    /// The last lines of a node's log, indented; for errors.
    #[must_use]
    pub fn log_end(&self, node: NodeIndex) -> String {
        self.files.log_end(&self.spec.node_name(node))
    }

    /// Executes an action and returns whether it changed anything.
    ///
    /// # Errors
    /// Returns [`Refused::NotHere`] if this cluster does not support the action, and [`Refused::Failed`] if the action fails.
    pub async fn act(&mut self, action: Action) -> Result<Effect, Refused> {
        if let Some(node) = subject(action).filter(|node| *node >= self.nodes.len()) {
            return Err(Refused::Failed(format!("there is no node {node}")));
        }
        self.look()?;
        match action {
            Action::Wire(from, to, wire) => self.network.set(from, to, wire),
            Action::HealWires => self.network.heal(),
            Action::Kill(node) => self.kill(node).await,
            Action::Stop(node) => self.stop_node(node).await,
            Action::Start(node) => self.start_node(node).await,
            Action::Pause(node) => self.set(node, |node| node.paused = true).await,
            Action::Resume(node) => self.set(node, |node| node.paused = false).await,
            Action::Processor(node, percent) => {
                let share = (percent < 100).then_some(percent.max(1));
                self.set(node, |node| node.share = share).await
            }
            Action::Clock(node, clock) => self.set_clock(node, clock),
            Action::Disk(node, disk) => self.set_disk(node, disk),
            Action::Data(node, data) => self.change_data(node, data),
            Action::Program(node, program) => self.set_program(node, program),
            Action::Clone(node) => self.clone_node(node).await,
            Action::RenewCerts => self.renew_certs(),
            Action::Topology(..) | Action::AwaitVote(_) => {
                Err(Refused::NotHere("a client of the cluster".to_owned()))
            }
        }
    }

    /// Returns the text of the initial topology file.
    pub fn topology_file(&self) -> Result<String, Refused> {
        let path = self.files.path().join("topology.toml");
        std::fs::read_to_string(path).map_err(|error| failed(error.into()))
    }

    /// Marks the cluster as configured. From now on, a node that starts without data waits to receive the configuration.
    pub fn join_from_now_on(&mut self) {
        self.joins = true;
    }

    /// Gives an empty disk to a node that has left the cluster. This does not count as data loss.
    pub async fn begin_anew(&mut self, node: NodeIndex) -> Result<(), Refused> {
        let was_running = self.kill(node).await? == Effect::Changed;
        self.change_data(node, Data::Wipe)?;
        self.nodes[node].harmed = false;
        if was_running {
            self.start_node(node).await?;
        }
        Ok(())
    }

    /// Ends all faults and starts every node that does not run.
    ///
    /// # Errors
    /// When a process cannot be started or signalled.
    pub async fn heal(&mut self) -> Result<()> {
        self.network.heal()?;
        self.look()?;
        for node in 0..self.nodes.len() {
            if self.copies.end(node).await {
                // The other nodes follow the clone, which started later, and now ignore the original process.
                self.kill(node).await?;
            }
            if self.clocks.is_some() {
                self.set_clock(node, Clock::True)?;
            }
            if !self.disks.is_empty() {
                self.set_disk(node, nemesis::Disk::Healthy)?;
            }
            if self.nodes[node].unsynced {
                // A plan ends a failed sync with a power cut, but a round may be over before that.
                self.kill(node).await?;
                self.change_data(node, Data::DropUnsynced)?;
            }
            self.nodes[node].share = None;
            if self.nodes[node].membership != Membership::Spare {
                self.start_node(node).await?;
            }
        }
        Ok(())
    }

    /// Handles processes that exited unexpectedly. A node that rejects data damaged by a fault is restarted with the option to
    /// set the data aside, as an operator would do. A node that failed to start on a faulty disk waits until the disk is
    /// healthy. Every other exit is recorded as a death.
    ///
    /// # Errors
    /// When the process cannot be started again.
    pub fn look(&mut self) -> Result<(), Refused> {
        for node in 0..self.nodes.len() {
            let slot = &mut self.nodes[node];
            let Some(status) = slot.process.as_mut().and_then(Process::ended) else {
                continue;
            };
            slot.process = None;
            slot.paused = false;
            if slot.harmed && !slot.rebuilt && status.code() == Some(EXIT_DAMAGED_DATA) {
                slot.rebuilt = true;
                self.spawn(node, true).map_err(failed)?;
                continue;
            }
            if slot.ill && status.code() == Some(EXIT_DAMAGED_DATA) {
                slot.waits = true;
                let faulty = slot.faulty;
                self.set_disk_faulty(node, faulty)?;
                continue;
            }
            let name = self.spec.node_name(node);
            let log = self.files.log_end(&name);
            self.deaths.push(format!(
                "{name} exited unexpectedly, {status}; its log ends with{log}"
            ));
        }
        Ok(())
    }

    /// Implements [`Target::deaths`](crate::target::Target::deaths).
    pub fn deaths(&mut self) -> Vec<String> {
        if let Err(refused) = self.look() {
            self.deaths.push(refused.to_string());
        }
        self.collect_panics();
        std::mem::take(&mut self.deaths)
    }

    /// Reports a panicked thread as a bug, even if the process keeps running. Nodes with a damaged disk are exempt, because
    /// storage engines may panic on such a disk and the node guards against that.
    fn collect_panics(&mut self) {
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let name = self.spec.node_name(index);
            let panics = self.files.panics(&name, &mut node.searched);
            if !(node.harmed || node.had_faulty_disk) {
                let told = panics.iter().map(|line| format!("{name} panicked: {line}"));
                self.deaths.extend(told);
            }
        }
    }

    /// Stops all processes with SIGTERM, and with SIGKILL after 12 s. Returns a message for each node that exited earlier, or
    /// did not exit with code 0 in time. No process remains afterward.
    pub async fn stop(mut self) -> Vec<String> {
        let mut wrong = self.deaths();
        for node in 0..self.nodes.len() {
            self.copies.end(node).await;
        }
        for process in self.nodes.iter_mut().filter_map(|it| it.process.as_mut()) {
            process.terminate().await;
        }
        for node in 0..self.nodes.len() {
            if let Some(process) = self.nodes[node].process.take() {
                let ended = process.wait_or_kill(STOP_WITHIN).await;
                wrong.extend(self.incorrect_exit(node, ended));
            }
        }
        self.collect_panics();
        wrong.append(&mut self.deaths);
        wrong.extend(self.network.stop().await);
        wrong
    }

    /// Describes an incorrect exit after SIGTERM. The documented exit code is 0, but a node whose data or disk was damaged may
    /// also exit with the code for damaged data.
    fn incorrect_exit(&self, node: NodeIndex, ended: Termination) -> Option<String> {
        let slot = &self.nodes[node];
        let how = match ended {
            Termination::Unheard => return None,
            Termination::Itself(status) if status.success() => return None,
            Termination::Itself(status)
                if (slot.harmed || slot.had_faulty_disk)
                    && status.code() == Some(EXIT_DAMAGED_DATA) =>
            {
                return None;
            }
            Termination::Itself(status) => {
                format!("exited with {status} after SIGTERM instead of code 0")
            }
            Termination::Killed => {
                let seconds = STOP_WITHIN.as_secs();
                format!("did not exit within {seconds} s of SIGTERM and was killed")
            }
        };
        let name = self.spec.node_name(node);
        let log = self.files.log_end(&name);
        Some(format!("{name} {how}; its log ends with{log}"))
    }

    fn spawn(&mut self, node: NodeIndex, rebuild: bool) -> Result<()> {
        let name = self.spec.node_name(node);
        let mut environment = match &mut self.clocks {
            Some(clocks) => clocks.environment(node)?,
            None => Vec::new(),
        };
        environment.extend(self.mutant());
        // The nodes share one machine.
        environment.push(("HANSA_CACHE", "16MiB".into()));
        // A node in one of the harness's network namespaces does not listen on loopback.
        environment.push(("HANSA_INSECURE", "true".into()));
        for &(variable, value) in &self.variables {
            environment.push((variable, value.into()));
        }
        if let Some(ports) = &self.dynamodb_ports {
            let address = ports.of(node).client.to_string();
            environment.push(("HANSA_DYNAMODB_LISTEN", address.into()));
        }
        let next = self.nodes[node].next.then(|| (NEXT_VERSION, "1".into()));
        environment.extend(next);
        environment.extend(self.joins.then(|| ("HANSA_JOIN", "true".into())));
        // The harness rebuilds a node only when the node rejects its data at startup. A large store would start, and its scrub
        // would report the damage at an unpredictable time.
        let is_harmed = self.nodes[node].harmed;
        environment.extend(is_harmed.then(|| ("HANSA_VERIFY", "full".into())));
        if let Version::Limited(format) = self.nodes[node].version {
            environment.push(("HANSA_FORMAT_MAX", format.to_string().into()));
        }
        let launch = Launch {
            command: self.network.command(node, self.program_of(node)?),
            settings: &self.files.settings(&name),
            folder: self.files.path(),
            log: &self.files.log(&name),
            rebuild,
            environment,
        };
        let process = Process::spawn(launch)
            .with_context(|| format!("the node {name} can not be started"))?;
        if let Some(clocks) = &mut self.clocks {
            clocks.began(node);
        }
        let slot = &mut self.nodes[node];
        slot.process = Some(process);
        (slot.had_faulty_disk, slot.ill, slot.waits) = (slot.faulty, slot.faulty, false);
        slot.unsynced &= slot.faulty;
        Ok(())
    }

    fn program_of(&self, node: NodeIndex) -> Result<&Path> {
        match self.nodes[node].version {
            Version::Earlier => {
                let program = self.earlier_program.as_deref();
                program.context("the cluster was started without an earlier release")
            }
            Version::Limited(_) | Version::Current => Ok(&self.program),
        }
    }

    /// Returns the environment variable that enables the mutant.
    fn mutant(&self) -> Option<(&'static str, OsString)> {
        let mutant = self.spec.mutant.as_ref();
        mutant.map(|name| ("HANSA_MUTANT", OsString::from(name)))
    }

    fn set_program(&mut self, node: NodeIndex, program: Program) -> Result<Effect, Refused> {
        if !cfg!(debug_assertions) {
            let why =
                "a development build of the program: only that can stand for the next version";
            return Err(Refused::NotHere(why.to_owned()));
        }
        let next = program == Program::Next;
        let before = std::mem::replace(&mut self.nodes[node].next, next);
        Ok(Effect::if_changed(before != next))
    }

    /// Returns the node's disk if a kill also cuts its power.
    fn disk_cut_by_kill(&self, node: NodeIndex) -> Option<&Disk> {
        let disk = self.disks.get(node);
        disk.filter(|_| self.spec.kills_cut_power)
    }

    fn renew_certs(&mut self) -> Result<Effect, Refused> {
        if !self.spec.secure {
            let why = "the nodes have no certificates: --secure";
            return Err(Refused::NotHere(why.to_owned()));
        }
        self.files.renew_certs(&self.program).map_err(failed)?;
        Ok(Effect::Changed)
    }

    async fn kill(&mut self, node: NodeIndex) -> Result<Effect, Refused> {
        if let Some(disk) = self.disk_cut_by_kill(node) {
            disk.power_off();
        }
        let slot = &mut self.nodes[node];
        (slot.paused, slot.waits) = (false, false);
        let Some(process) = slot.process.take() else {
            return Ok(Effect::Nothing);
        };
        process.kill().await.map_err(failed)?;
        Ok(Effect::Changed)
    }

    async fn stop_node(&mut self, node: NodeIndex) -> Result<Effect, Refused> {
        let slot = &mut self.nodes[node];
        (slot.paused, slot.waits) = (false, false);
        let Some(mut process) = slot.process.take() else {
            return Ok(Effect::Nothing);
        };
        process.terminate().await;
        let ended = process.wait_or_kill(STOP_WITHIN).await;
        let wrong = self.incorrect_exit(node, ended);
        self.deaths.extend(wrong);
        Ok(Effect::Changed)
    }

    async fn start_node(&mut self, node: NodeIndex) -> Result<Effect, Refused> {
        let goes_on = std::mem::take(&mut self.nodes[node].paused);
        let starts = self.nodes[node].process.is_none();
        if starts {
            // Two processes of one node with the same start number would be indistinguishable, so the clone must stop before
            // the node restarts.
            self.copies.end(node).await;
            if let Some(disk) = self.disk_cut_by_kill(node) {
                disk.act_data(Data::DropUnsynced)?;
            }
            self.spawn(node, false).map_err(failed)?;
        }
        self.nodes[node].apply().await?;
        Ok(Effect::if_changed(starts || goes_on))
    }

    async fn set(
        &mut self,
        node: NodeIndex,
        change: impl FnOnce(&mut Node),
    ) -> Result<Effect, Refused> {
        let slot = &mut self.nodes[node];
        let (paused, share) = (slot.paused, slot.share);
        change(slot);
        if slot.process.is_none() {
            slot.paused = false;
        }
        slot.apply().await?;
        Ok(slot.differs(paused, share))
    }

    fn set_clock(&mut self, node: NodeIndex, clock: Clock) -> Result<Effect, Refused> {
        match &mut self.clocks {
            Some(clocks) => {
                clocks.set(node, clock).map_err(failed)?;
                Ok(Effect::Changed)
            }
            None => Err(Refused::NotHere(
                "clocks of their own: the cluster was started without them".to_owned(),
            )),
        }
    }

    fn set_disk(&mut self, node: NodeIndex, disk: nemesis::Disk) -> Result<Effect, Refused> {
        let own = self.disks.get(node).ok_or_else(no_disk)?;
        own.act_disk(disk);
        self.nodes[node].unsynced |=
            matches!(disk, nemesis::Disk::FailSync | nemesis::Disk::FailSyncs);
        self.set_disk_faulty(node, disk != nemesis::Disk::Healthy)?;
        Ok(Effect::Changed)
    }

    /// Records whether a node's disk is faulty. A node that failed to start on the faulty disk is restarted when the disk is
    /// healthy, as an operator would do.
    fn set_disk_faulty(&mut self, node: NodeIndex, faulty: bool) -> Result<(), Refused> {
        let slot = &mut self.nodes[node];
        slot.faulty = faulty;
        slot.had_faulty_disk |= faulty;
        if slot.waits && !faulty {
            self.spawn(node, false).map_err(failed)?;
        }
        Ok(())
    }

    fn change_data(&mut self, node: NodeIndex, change: Data) -> Result<Effect, Refused> {
        let name = self.spec.node_name(node);
        if self.nodes[node].process.is_some() {
            let why = format!("{name} runs: only the data of a node that does not can be changed");
            return Err(Refused::Failed(why));
        }
        let changed = match self.disks.get(node) {
            Some(disk) => {
                disk.act_data(change)?;
                let done = disk.counters();
                match change {
                    Data::DropUnsynced | Data::LoseTail(_) => done.lost > 0,
                    Data::Tear => done.torn,
                    _ => true,
                }
            }
            None => {
                self.change_files(&name, change)?;
                true
            }
        };
        if change.destroys() {
            self.nodes[node].harmed = true;
            self.nodes[node].rebuilt = false;
        }
        Ok(Effect::if_changed(changed))
    }

    /// Injects a data fault into a node that has no emulated disk.
    fn change_files(&mut self, name: &str, change: Data) -> Result<(), Refused> {
        let (folder, kept) = (self.files.data(name), self.files.kept(name));
        let changed = match change {
            Data::DropUnsynced | Data::Tear | Data::LoseTail(_) => return Err(no_disk()),
            Data::FlipBit if self.has_file_faults => data::damage_file(
                &folder,
                &self.files.data(&format!("{name}-older")),
                &mut self.random,
            ),
            Data::FlipBit => data::flip_bit(&folder, &mut self.random),
            Data::Misdirect => data::misdirect(&folder, &mut self.random),
            Data::Wipe => data::wipe(&folder),
            Data::Keep => data::copy(&folder, &kept),
            Data::Restore => data::copy(&kept, &folder),
        };
        changed.map_err(failed)
    }

    /// Runs a second process with the same name on a copy of the data for 3 s, alongside the original. The original is
    /// restarted by the next [`Cluster::heal`], unless another action stops it first.
    async fn clone_node(&mut self, node: NodeIndex) -> Result<Effect, Refused> {
        let name = self.spec.node_name(node);
        let was_paused = self.nodes[node].paused;
        // Pause the node: a copy taken during writes would be torn, unlike a disk image.
        self.set(node, |node| node.paused = true).await?;
        let copied = self.files.write_copy(&self.spec, node, &self.network);
        self.set(node, |node| node.paused = was_paused).await?;
        let copy = copied.map_err(failed)?;
        let launch = Launch {
            command: self.network.command(node, &self.program),
            settings: &copy.settings,
            folder: self.files.path(),
            log: &self.files.log(&format!("{name}-copy")),
            rebuild: false,
            environment: self.mutant().into_iter().collect(),
        };
        let process = Process::spawn(launch).map_err(failed)?;
        self.copies.watch(node, process, copy);
        self.nodes[node].harmed = true;
        Ok(Effect::Changed)
    }
}

/// Returns the node that an action targets.
fn subject(action: Action) -> Option<NodeIndex> {
    match action {
        Action::HealWires | Action::RenewCerts => None,
        Action::Wire(a, b, _) => Some(a.max(b)),
        Action::Kill(node)
        | Action::Stop(node)
        | Action::Start(node)
        | Action::AwaitVote(node)
        | Action::Pause(node)
        | Action::Resume(node)
        | Action::Processor(node, _)
        | Action::Clock(node, _)
        | Action::Disk(node, _)
        | Action::Data(node, _)
        | Action::Program(node, _)
        | Action::Topology(node, _)
        | Action::Clone(node) => Some(node),
    }
}

/// Starts the specified network and returns it with the nodes' ports.
async fn start_network(spec: &Spec, extras: &Extras) -> Result<(Network, Ports)> {
    let layout = spec.layout;
    let round_trip = |a, b| spec.round_trip(layout.region_of(a), layout.region_of(b));
    if spec.wires == Wires::Hosts {
        return Network::hosts(layout, round_trip, spec.seed);
    }
    let ports = Ports::take(layout.nodes())?;
    let peers: Vec<_> = (0..layout.nodes()).map(|it| ports.of(it).peer).collect();
    let group_of = |node| match extras.has_region_bottlenecks {
        true => layout.region_of(node),
        false => node,
    };
    let network = Network::grouped_proxies(&peers, round_trip, group_of).await?;
    Ok((network, ports))
}

/// Mounts an emulated disk on each node's data directory, if the specification enables disks.
fn disks(spec: &Spec, files: &Files) -> Result<Vec<Disk>, Refused> {
    let nodes = 0..if spec.disks { spec.layout.nodes() } else { 0 };
    let mount = |node| {
        let name = spec.node_name(node);
        // Use different seeds, so that two nodes do not lose the same part of their concurrent writes.
        let seed = spec.seed.wrapping_add(node as u64);
        let settings = disk::Settings {
            entries: match spec.strict_names {
                true => disk::Entries::WithDirectory,
                false => disk::Entries::WithFile,
            },
            ..disk::Settings::default()
        };
        Disk::mount_with(&files.backing(&name), &files.data(&name), seed, settings)
    };
    nodes.map(mount).collect()
}

fn no_disk() -> Refused {
    let why = "a FUSE disk: the cluster was started without disks of its own";
    Refused::NotHere(why.to_owned())
}

fn failed(error: anyhow::Error) -> Refused {
    Refused::Failed(format!("{error:#}"))
}

#[cfg(test)]
pub(crate) mod tests;
