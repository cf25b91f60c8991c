//! etcd as a test target, to validate the checkers against a database with known behavior.
//!
//! etcd's linearizable reads need a quorum, while its serializable reads return the local state of one member.
//! [`Reads`] selects which kind the clients use. The history labels both kinds as strong, so a run must pass with
//! linearizable reads, and the `linearizable` checker must report a violation with serializable reads.
//!
//! The harness starts one `etcd` process per region on loopback (Debian package `etcd-server`), connected through the
//! link proxies of a [`Network`]. It does not need root.
//!
//! The files in `etcd/`, in reading order:
//!
//! - `member.rs`: one etcd process.
//! - `doors.rs`: routes peer traffic through the emulated network.
//! - `client.rs` and `ask.rs`: send operations and record their results.
//! - `state.rs`: convergence and the final state.
//! - `replace.rs`: replaces a member that lost its data.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use hansa_jepsen_check::history::Record;
use hansa_jepsen_check::nemesis::{
    Action, Clock, Data, Disk, Effect, Layout, Nemesis, NodeIndex, Program, Refused, Wire,
};
use hansa_jepsen_check::workload::{Levels, Workload};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::process::in_path;
use crate::network::ports::Ports;
use crate::network::{self, Network};
use crate::target::{RunClock, Target, Usage};

/// Generated code for the package `etcdserverpb`, exempt from the project's lints.
#[allow(warnings)]
pub mod api {
    include!("generated/etcdserverpb.rs");
}

mod ask;
mod client;
mod doors;
mod member;
mod replace;
mod state;

pub use client::EtcdClient;

use api::cluster_client::ClusterClient;
use doors::TunnelListener;
use member::{Launch, Member};

/// A connection to one member, which connects lazily and reconnects after failures.
type Api = api::kv_client::KvClient<Channel>;

/// The maximum number of members, as etcd recommends.
pub const MEMBERS_MAX: usize = 7;
/// The minimum heartbeat interval. With a shorter interval, a busy machine would appear dead.
const HEARTBEAT_MIN: Duration = Duration::from_millis(50);
/// The number of missed heartbeats before an election. etcd recommends ten round trips.
const ELECTION_HEARTBEATS: u32 = 10;
/// The time allowed for replacing a member that lost its data during faults. A failed attempt is repeated after
/// healing.
const REPLACE_WITHIN: Duration = Duration::from_secs(8);
/// The time allowed for replacing a member after healing. etcd requires the other members to be connected for 5 s
/// first.
const REPLACE_HEALED_WITHIN: Duration = Duration::from_secs(30);
/// The longest election timeout that etcd accepts.
const ELECTION_MAX: Duration = Duration::from_secs(50);

/// How clients read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Through a majority: linearizable.
    Linearizable,
    /// From the local state of the contacted member. The history wrongly labels these reads as linearizable.
    Serializable,
}

/// The parameters of an etcd cluster.
#[derive(Clone, Debug)]
pub struct EtcdOptions {
    /// Members, each a region of its own: odd, 3 to [`MEMBERS_MAX`].
    pub members: usize,
    /// How clients read.
    pub reads: Reads,
    /// The round trips of the member pairs (0, 1), (0, 2), (1, 2), and so on. A short list repeats, and an empty list
    /// means no delay.
    pub round_trips: Vec<Duration>,
}

impl Default for EtcdOptions {
    /// Three regions of which the pairs are 90, 150 and 220 ms apart, and linearizable reads.
    fn default() -> EtcdOptions {
        EtcdOptions {
            members: 3,
            reads: Reads::Linearizable,
            round_trips: pairs(3).map(|(a, b)| network::round_trip(a, b)).collect(),
        }
    }
}

/// Checks that etcd supports a workload at these levels.
///
/// # Errors
/// Returns the feature that etcd lacks.
pub fn supports(workload: Workload, levels: Levels) -> Result<(), String> {
    if levels != Levels::Strong {
        let name = levels.name();
        return Err(format!(
            "etcd has no level {name}: ask it at --levels strong"
        ));
    }
    match workload {
        Workload::Register | Workload::ManyKeys | Workload::MixedKey | Workload::Contended => {
            Ok(())
        }
        Workload::All
        | Workload::Counter
        | Workload::CounterIds
        | Workload::Set
        | Workload::Sessions
        | Workload::Scan
        | Workload::Quota
        | Workload::Siblings
        | Workload::Atomic
        | Workload::Map
        | Workload::Bundle
        | Workload::Distinct => Err(format!(
            "etcd has registers only, and the workload {} needs other types: choose register, contended, \
             mixed-key or many-keys",
            workload.name()
        )),
    }
}

/// Searches `PATH` for the `etcd` binary.
#[must_use]
pub fn installed() -> Option<PathBuf> {
    in_path("etcd")
}

/// A running cluster of etcd.
pub struct EtcdTarget {
    reads: Reads,
    addresses: Vec<SocketAddr>,
    /// Connections for the harness's own requests.
    apis: Vec<Api>,
    members: Vec<Member>,
    doors: Vec<TunnelListener>,
    network: Network,
    /// Keeps the ports of stopped members reserved.
    _ports: Ports,
    /// Declared last, so that the processes are dropped before the directory is removed.
    folder: TempDir,
}

/// Starts a cluster. Does not wait until it has a leader: [`Target::settle`] does.
///
/// # Errors
/// Fails if `etcd` is not installed, the options are invalid, an address or directory is unavailable, or a process
/// cannot be started.
pub async fn start(options: EtcdOptions) -> anyhow::Result<EtcdTarget> {
    let program = installed().context(
        "there is no etcd in PATH: install it (Debian: apt-get install etcd-server) and try again",
    )?;
    let count = options.members;
    anyhow::ensure!(
        count % 2 == 1 && (1..=MEMBERS_MAX).contains(&count),
        "{count} members: etcd needs an odd number of them, 1 to {MEMBERS_MAX}"
    );
    let (heartbeat, election) = pace(&options.round_trips);
    let ports = Ports::take(count)?;
    let listen = (0..count).map(|member| (ports.of(member).client, ports.of(member).peer));
    let (clients, peers): (Vec<_>, Vec<_>) = listen.unzip();
    let between = |a, b| round_trip(count, &options.round_trips, a, b);
    let network = Network::proxies(&peers, between).await?;
    let folder = tempfile::Builder::new().prefix("hansa-etcd-").tempdir()?;
    let names = (0..count).map(|member| {
        format!(
            "{}=https://{}",
            node_name(member),
            doors::advertised(member)
        )
    });
    let cluster = names.collect::<Vec<_>>().join(",");
    let (mut members, mut doors) = (Vec::new(), Vec::new());
    for member in 0..count {
        let name = node_name(member);
        let own = folder.path().join(&name);
        std::fs::create_dir(&own)?;
        let door = TunnelListener::open(&network, member, count).await?;
        let mut member = Member::new(Launch {
            program: program.clone(),
            name,
            folder: own,
            clients: clients[member],
            peers: peers[member],
            advertised: doors::advertised(member),
            door: door.address,
            cluster: cluster.clone(),
            heartbeat,
            election,
        });
        member.start()?;
        members.push(member);
        doors.push(door);
    }
    Ok(EtcdTarget {
        reads: options.reads,
        apis: apis(&clients)?,
        addresses: clients,
        members,
        doors,
        network,
        _ports: ports,
        folder,
    })
}

/// The pairs of members, in the order of [`EtcdOptions::round_trips`].
fn pairs(members: usize) -> impl Iterator<Item = (NodeIndex, NodeIndex)> {
    (0..members).flat_map(move |a| (a + 1..members).map(move |b| (a, b)))
}

/// Returns the round trip between two members.
fn round_trip(members: usize, round_trips: &[Duration], a: NodeIndex, b: NodeIndex) -> Duration {
    let mut all = pairs(members).zip(round_trips.iter().cycle());
    let found = all.find(|(pair, _)| *pair == (a.min(b), a.max(b)));
    found.map_or(Duration::ZERO, |(_, time)| *time)
}

/// Returns the heartbeat interval and the election timeout.
fn pace(round_trips: &[Duration]) -> (Duration, Duration) {
    let longest = round_trips.iter().max().copied().unwrap_or_default();
    let most = ELECTION_MAX / ELECTION_HEARTBEATS;
    let heartbeat = longest.clamp(HEARTBEAT_MIN, most);
    (heartbeat, heartbeat * ELECTION_HEARTBEATS)
}

fn channel_to(address: SocketAddr) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint.connect_lazy())
}

fn api_at(address: SocketAddr) -> anyhow::Result<Api> {
    Ok(Api::new(channel_to(address)?))
}

fn apis(addresses: &[SocketAddr]) -> anyhow::Result<Vec<Api>> {
    addresses.iter().map(|address| api_at(*address)).collect()
}

fn node_name(member: NodeIndex) -> String {
    format!("etcd-{member}")
}

fn region_name(region: usize) -> String {
    format!("region-{region}")
}

impl EtcdTarget {
    /// Where a member listens for clients.
    pub fn address(&self, node: NodeIndex) -> SocketAddr {
        self.addresses[node]
    }

    /// The processes of the members that run.
    pub fn process_ids(&self) -> Vec<u32> {
        self.members.iter().filter_map(Member::process_id).collect()
    }

    /// Waits until every member serves requests and has the newest revision. The cost does not depend on the number of
    /// keys.
    ///
    /// # Errors
    /// Returns a description of the unmet condition after `within`.
    pub async fn catch_up(&self, within: Duration) -> Result<Duration, String> {
        state::await_agreement(&self.apis, within, false).await
    }

    fn member(&mut self, node: NodeIndex) -> Result<&mut Member, Refused> {
        let count = self.members.len();
        let member = self.members.get_mut(node);
        member.ok_or_else(|| Refused::Failed(format!("there is no member {node} of {count}")))
    }

    /// Starts a stopped member, and first replaces it if it lost its data.
    async fn start_member(&mut self, node: NodeIndex, within: Duration) -> anyhow::Result<()> {
        let count = self.members.len();
        if !self.members[node].is_lost() {
            return self.members[node].start();
        }
        let url = format!("https://{}", doors::advertised(node));
        let through = ClusterClient::new(channel_to(self.addresses[(node + 1) % count])?);
        let replaced = replace::replace(&through, &url, within).await;
        let name = node_name(node);
        replaced.map_err(|why| anyhow::anyhow!("{name} can not be replaced: {why}"))?;
        self.members[node].was_added();
        self.members[node].start()?;
        // A new member fetches the member list from its peers, and exits if it is cut off in the meantime.
        state::serves(&self.apis[node], node, within)
            .await
            .map_err(anyhow::Error::msg)
    }

    /// Like [`EtcdTarget::start_member`], but during faults. If the faults prevent a replacement, it waits until
    /// healing.
    async fn restart(&mut self, node: NodeIndex) -> Result<(), Refused> {
        if !self.member(node)?.is_lost() {
            return self.member(node)?.start().map_err(|it| failed(&it));
        }
        let others = self.members.iter_mut().enumerate();
        let mut others = others.filter(|(other, _)| *other != node);
        if others.all(|(_, member)| member.runs()) && !self.network.is_faulty() {
            // Healing repeats a failed attempt, and reports the error if it fails again.
            let _ = self.start_member(node, REPLACE_WITHIN).await;
        }
        Ok(())
    }
}

/// Explains why the etcd target does not support an action.
fn not_here(action: &Action) -> Refused {
    let why = match action {
        Action::Processor(..) => "a member of etcd can not be given a part of a processor",
        Action::Clock(..) => {
            "the clock of a member of etcd can not be changed: Go does not ask a library for the time"
        }
        Action::Disk(..) | Action::Data(_, Data::DropUnsynced | Data::Tear | Data::LoseTail(_)) => {
            "the data of a member of etcd is not on a disk that obeys the harness"
        }
        Action::Program(..) => "there is one version of etcd here",
        Action::Clone(_) => "a member of etcd can not be started twice",
        Action::Topology(..) => "the members of etcd stay the same here",
        Action::RenewCerts => "the members of etcd have no certificates here",
        _ => "etcd does not promise to notice that its data is not what it wrote",
    };
    Refused::NotHere(why.to_owned())
}

/// Checks that the etcd target supports a kind of fault.
///
/// # Errors
/// Returns the missing prerequisite.
pub fn suffers(nemesis: Nemesis) -> Result<(), String> {
    // Reject the whole kind in advance, so that a fault is never abandoned after its first action.
    let refused = match nemesis {
        Nemesis::SlowCpu => not_here(&Action::Processor(0, 1)),
        Nemesis::ClockJump | Nemesis::ClockDrift | Nemesis::ClockFreeze => {
            not_here(&Action::Clock(0, Clock::True))
        }
        Nemesis::PowerCut | Nemesis::TornWrite | Nemesis::FailedSync | Nemesis::LostTail => {
            not_here(&Action::Data(0, Data::DropUnsynced))
        }
        Nemesis::DiskFull | Nemesis::SlowDisk => not_here(&Action::Disk(0, Disk::Healthy)),
        Nemesis::BitFlip | Nemesis::MisdirectedBlock | Nemesis::OldCopy => {
            not_here(&Action::Data(0, Data::Restore))
        }
        Nemesis::ClonedNode => not_here(&Action::Clone(0)),
        Nemesis::Upgrade => not_here(&Action::Program(0, Program::Next)),
        Nemesis::Topology => not_here(&Action::Topology(0, 0)),
        Nemesis::Certificates => not_here(&Action::RenewCerts),
        Nemesis::Duplication => {
            let carried = network::settings_for(Wire::Duplication(1), Duration::ZERO);
            return carried.map(drop).map_err(|refused| refused.to_string());
        }
        _ => return Ok(()),
    };
    Err(refused.to_string())
}

fn failed(error: &impl std::fmt::Display) -> Refused {
    Refused::Failed(format!("{error:#}"))
}

impl Target for EtcdTarget {
    type Client = EtcdClient;

    fn layout(&self) -> Layout {
        crate::one_node_per_region(self.members.len())
    }

    fn region_name(&self, region: usize) -> String {
        region_name(region)
    }

    fn node_name(&self, node: NodeIndex) -> String {
        node_name(node)
    }

    fn client(&self, process: u64, node: NodeIndex) -> anyhow::Result<EtcdClient> {
        let apis = apis(&self.addresses)?;
        Ok(EtcdClient::new(process, node, apis, self.reads))
    }

    async fn act(&mut self, action: Action) -> Result<Effect, Refused> {
        match action {
            Action::Wire(from, to, wire) => return self.network.set(from, to, wire),
            Action::HealWires => return self.network.heal(),
            Action::Start(node) => self.restart(node).await?,
            Action::Kill(node) | Action::Stop(node) | Action::Pause(node) => {
                let member = self.member(node)?;
                if !member.runs() {
                    return Ok(Effect::Nothing);
                }
                let done = match action {
                    Action::Kill(_) => member.kill().await,
                    Action::Pause(_) => member.pause().await,
                    _ => {
                        member.stop().await;
                        Ok(())
                    }
                };
                done.map_err(|it| failed(&it))?;
            }
            Action::Data(node, Data::Wipe) => {
                self.member(node)?.wipe().map_err(|it| failed(&it))?;
            }
            Action::Resume(node) => self.member(node)?.resume().await,
            Action::AwaitVote(_) => return Ok(Effect::Nothing),
            Action::Processor(..)
            | Action::Clock(..)
            | Action::Disk(..)
            | Action::Data(..)
            | Action::Program(..)
            | Action::Clone(_)
            | Action::Topology(..)
            | Action::RenewCerts => return Err(not_here(&action)),
        }
        Ok(Effect::Changed)
    }

    async fn heal(&mut self) -> anyhow::Result<()> {
        self.network.heal()?;
        for member in &mut self.members {
            member.resume().await;
        }
        // Start members that lost their data last, because replacing them needs all other members.
        let mut order: Vec<NodeIndex> = (0..self.members.len()).collect();
        order.sort_by_key(|node| self.members[*node].is_lost());
        for node in order {
            self.start_member(node, REPLACE_HEALED_WITHIN).await?;
        }
        Ok(())
    }

    async fn settle(&mut self, within: Duration) -> Result<Duration, String> {
        let settled = state::await_agreement(&self.apis, within, true).await;
        settled.map_err(|missing| {
            let members = self.members.iter_mut();
            let down = members.filter_map(|it| (!it.runs()).then(|| it.launch.name.clone()));
            let down: Vec<String> = down.collect();
            match down.is_empty() {
                true => missing,
                false => format!("{missing}; not running: {}", down.join(", ")),
            }
        })
    }

    async fn finals(&mut self, keys: &[String], clock: RunClock) -> Vec<Record> {
        state::finals(&self.apis, keys, clock).await
    }

    async fn probes(&mut self) -> BTreeMap<String, u64> {
        let starts = self.members.iter().map(|member| member.starts).sum();
        let term = state::term(&self.apis).await;
        BTreeMap::from([
            ("starts".to_owned(), starts),
            ("raft_terms".to_owned(), term),
        ])
    }

    async fn usage(&mut self) -> Vec<Usage> {
        let all = self.members.iter_mut().enumerate();
        let used = all.filter_map(|(node, member)| {
            let (memory, disk, files) = member.usage()?;
            Some(Usage {
                node,
                memory,
                disk,
                files,
            })
        });
        used.collect()
    }

    fn deaths(&mut self) -> Vec<String> {
        self.members.iter_mut().flat_map(Member::deaths).collect()
    }

    async fn stop(mut self) -> Vec<String> {
        let mut wrong = self.deaths();
        for member in &mut self.members {
            // An error means that the process has already exited.
            let _ = member.kill().await;
        }
        for door in self.doors {
            door.close().await;
        }
        wrong.extend(self.network.stop().await);
        // Leftovers in the temporary directory are harmless.
        let _ = self.folder.close();
        wrong
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use hansa_jepsen_check::nemesis::Plan;
    use hansa_jepsen_check::random::Random;

    use super::*;

    #[test]
    fn only_strong_registers_are_supported() {
        let all = Workload::value_variants().iter().copied();
        let able = all.filter(|workload| supports(*workload, Levels::Strong).is_ok());
        for workload in able.clone() {
            let recipe = workload.recipe();
            assert_eq!((recipe.counters, recipe.sets), (0, 0), "{workload:?}");
        }
        assert_eq!(able.count(), 4);
        let why = supports(Workload::Register, Levels::Mixed).unwrap_err();
        assert!(why.contains("no level mixed"), "{why}");
        let why = supports(Workload::Scan, Levels::Strong).unwrap_err();
        assert!(why.contains("the workload scan needs"), "{why}");
    }

    #[test]
    fn round_trips_are_assigned_to_pairs_cyclically() {
        let all = EtcdOptions::default().round_trips;
        let ms = |members, of, a, b| round_trip(members, of, a, b).as_millis();
        let three = [(0, 1), (2, 0), (2, 1)].map(|(a, b)| ms(3, &all, a, b));
        assert_eq!(three, [90, 150, 220]);
        assert!(pairs(5).all(|(a, b)| ms(5, &all[..1], a, b) == 90 && ms(5, &[], a, b) == 0));
    }

    #[test]
    fn election_timeout_is_ten_round_trips_within_the_limits_of_etcd() {
        let ms = Duration::from_millis;
        assert_eq!(
            pace(&EtcdOptions::default().round_trips),
            (ms(220), ms(2200))
        );
        assert_eq!(pace(&[]), (ms(50), ms(500)));
        assert_eq!(pace(&[ms(9000)]), (ms(5000), ELECTION_MAX));
    }

    #[test]
    fn a_kind_of_fault_is_possible_exactly_if_all_its_actions_are() {
        let layout = crate::one_node_per_region(3);
        let refused = |action: &Action| match *action {
            Action::Wire(_, _, wire) => network::settings_for(wire, Duration::ZERO).is_err(),
            Action::Data(_, data) => data != Data::Wipe,
            Action::Processor(..)
            | Action::Clock(..)
            | Action::Disk(..)
            | Action::Program(..)
            | Action::Clone(_)
            | Action::Topology(..)
            | Action::RenewCerts => true,
            _ => false,
        };
        for nemesis in Nemesis::value_variants() {
            let mut random = Random::new(1);
            let plan = Plan::new(layout, &[*nemesis], Duration::from_secs(20), &mut random);
            let possible = !plan.planned().iter().any(|it| refused(&it.action));
            assert_eq!(suffers(*nemesis).is_ok(), possible, "{nemesis:?}");
        }
    }

    #[tokio::test]
    async fn an_even_cluster_is_refused() {
        let options = EtcdOptions {
            members: 4,
            ..EtcdOptions::default()
        };
        let why = start(options).await.err().unwrap().to_string();
        let expected = match installed() {
            Some(_) => "4 members: etcd needs an odd number of them, 1 to 7",
            None => "apt-get install etcd-server",
        };
        assert!(why.contains(expected), "{why}");
    }
}
