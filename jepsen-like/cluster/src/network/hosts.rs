//! A packet-level emulation of a wide-area network (WAN) between network namespaces.
//!
//! Each node runs on a *host*: a network namespace with one interface, the TUN device `wan0`. A thread of the harness
//! reads the packets of all devices, and delays, drops or forwards each packet. The processes use real TCP, so this
//! emulation shows effects that a stream proxy cannot: retransmission, reordering, loss, duplication and the round trip
//! of a handshake. The harness is also a host, in its original namespace. It has no delay and is never cut off.
//!
//! The emulation needs root, `/dev/net/tun` and the `ip` program; [`possible`] checks for them. Call [`Wan::start`],
//! start processes with [`Host::command`], and inject faults with [`Wan::set`]. Stop the processes before
//! [`Wan::stop`]. `docs/internals/benchmarks.md` reports the accuracy.
//!
//! The files in `hosts/`, in reading order:
//!
//! - `engine.rs`: decides the fate of each packet, without I/O.
//! - `router.rs`: the thread that moves packets between the devices and the engine.
//! - `packet.rs`: the IPv4 and TCP headers.
//! - `namespace.rs`: creates and removes namespaces.

use std::ffi::OsStr;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use hansa_jepsen_check::nemesis::{Layout, NodeIndex, Refused, Wire};
use tun_rs::{DeviceBuilder, SyncDevice};

use super::{WireState, state_for};

mod engine;
mod namespace;
mod packet;
mod router;

pub use engine::{BROKEN_FLOWS_MAX, DELAY_MAX, IN_FLIGHT_MAX, QUEUE_MAX, WanCounters};
pub use namespace::clean;

use engine::Engine;
use namespace::{Namespaces, claim_block, ip};
use router::Router;

/// The maximum number of nodes. An address block has 254 addresses, and the harness uses one.
pub const NODES_MAX: usize = 253;

/// The maximum packet size in bytes, as on the internet.
pub const MTU: usize = 1500;

/// The queue length of an interface, in packets. It exceeds the kernel's default of 500, because an overflow would be
/// an unplanned fault.
const INTERFACE_QUEUE: usize = 10_000;

/// The interface of every node's host.
const INTERFACE: &str = "wan0";

/// How long [`possible`] waits for a reply over a path without delay.
const TRY: Duration = Duration::from_secs(3);

/// The network namespace in which a node's processes run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The name of the network namespace, for `ip netns exec`.
    pub namespace: String,
    /// The address at which the other hosts and the harness reach this host.
    pub address: Ipv4Addr,
}

impl Host {
    /// Returns a command that runs a program on this host. The spawned process executes the program, so it has the
    /// program's process ID. It has its own mount namespace, with the harness's mounts at the time of the spawn.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.namespace])
            .arg(program);
        command
    }
}

/// A running WAN. Dropping it removes everything it made; processes that still run on its hosts lose their network.
pub struct Wan {
    // Dropped in this order: the router holds the devices, which hold the namespaces.
    router: Router,
    namespaces: Namespaces,
    layout: Layout,
    hosts: Vec<Host>,
    harness: Ipv4Addr,
    one_way: Vec<Duration>,
}

impl Wan {
    /// Starts a host for each node, with fault-free paths between them. `one_way` gives the delay from one node to
    /// another. The seed determines all random choices.
    ///
    /// Blocks for tens of milliseconds per node. First removes the namespaces that exited processes left behind.
    ///
    /// # Errors
    /// Fails if there are too many nodes, or this machine does not support the emulation (see [`possible`]).
    pub fn start(
        layout: Layout,
        one_way: impl Fn(NodeIndex, NodeIndex) -> Duration,
        seed: u64,
    ) -> anyhow::Result<Wan> {
        let nodes = layout.nodes();
        ensure!(
            nodes <= NODES_MAX,
            "{nodes} nodes are too many: the emulated WAN supports at most {NODES_MAX}"
        );
        clean()?;
        let device = open_device()?;
        let name = device.name().context("a TUN device has no name")?;
        ip(&["link", "set", &name, "up"], "")?;
        let block = u32::from(claim_block(&name)?);
        // The block's addresses: the harness, then the nodes.
        let address = |number: usize| Ipv4Addr::from(block + 1 + number as u32);
        let harness = address(0);
        let configuration = format!(
            "address add {harness}/32 dev {name}\nlink set {name} mtu {MTU} txqueuelen {INTERFACE_QUEUE}\n"
        );
        ip(&["-batch", "-"], &configuration)?;

        let (mut namespaces, mut hosts) = (Namespaces::new()?, Vec::new());
        let (mut addresses, mut devices) = (Vec::new(), Vec::new());
        for node in 0..nodes {
            let (namespace, address) = (namespaces.add()?, address(1 + node));
            devices.push(join(&namespace, address)?);
            addresses.push(address);
            hosts.push(Host { namespace, address });
        }
        devices.push(device);
        addresses.push(harness);

        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let one_way: Vec<_> = pairs.map(|(from, to)| one_way(from, to)).collect();
        let state = |from, to| match from < nodes && to < nodes {
            true => WireState::delayed(one_way[from * nodes + to]),
            // From and to the harness.
            false => WireState::default(),
        };
        let engine = Engine::new(&addresses, state, seed);
        let router = Router::start(devices, engine)
            .context("cannot start the router of the emulated WAN")?;
        Ok(Wan {
            router,
            namespaces,
            layout,
            hosts,
            harness,
            one_way,
        })
    }

    /// The host of a node.
    ///
    /// # Panics
    /// When the layout has no such node.
    #[must_use]
    pub fn host(&self, node: NodeIndex) -> &Host {
        &self.hosts[node]
    }

    /// Returns the address from which the harness's clients connect.
    #[must_use]
    pub fn harness(&self) -> Ipv4Addr {
        self.harness
    }

    /// The delay from one node to another without faults.
    ///
    /// # Panics
    /// When the layout has no such node.
    #[must_use]
    pub fn one_way(&self, from: NodeIndex, to: NodeIndex) -> Duration {
        self.one_way[from * self.layout.nodes() + to]
    }

    /// Sets the state of one direction. The change is in effect when this returns.
    ///
    /// # Errors
    /// [`Refused::Failed`] when there is no such node, or the router has ended.
    pub fn set(&self, from: NodeIndex, to: NodeIndex, state: WireState) -> Result<(), Refused> {
        let nodes = self.layout.nodes();
        if from >= nodes || to >= nodes {
            let wrong = format!("no link from node {from} to node {to} of {nodes}");
            return Err(Refused::Failed(wrong));
        }
        let change = |engine: &mut Engine| engine.set(from, to, state, Instant::now());
        self.router.with(change).map_err(Refused::Failed)
    }

    /// Applies a fault plan's wire to one direction, on top of the path's base delay.
    ///
    /// # Errors
    /// As [`Wan::set`].
    pub fn act(&self, from: NodeIndex, to: NodeIndex, wire: Wire) -> Result<(), Refused> {
        let nodes = self.layout.nodes();
        let base = self.one_way.get(from * nodes + to).copied();
        self.set(from, to, state_for(wire, base.unwrap_or_default()))
    }

    /// Returns the state of one direction.
    ///
    /// # Errors
    /// [`Refused::Failed`] when the router has ended.
    ///
    /// # Panics
    /// When the layout has no such node.
    pub fn state(&self, from: NodeIndex, to: NodeIndex) -> Result<WireState, Refused> {
        assert!(from.max(to) < self.layout.nodes(), "no such node");
        let state = |engine: &mut Engine| engine.state(from, to);
        self.router.with(state).map_err(Refused::Failed)
    }

    /// Ends all faults. Connections that a half-open direction broke stay broken.
    ///
    /// # Errors
    /// [`Refused::Failed`] when the router has ended.
    pub fn heal(&self) -> Result<(), Refused> {
        let nodes = self.layout.nodes();
        let mut pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        pairs.try_for_each(|(from, to)| self.act(from, to, Wire::Open))
    }

    /// The counters since the start.
    ///
    /// # Errors
    /// [`Refused::Failed`] when the router has ended.
    pub fn counters(&self) -> Result<WanCounters, Refused> {
        let counters = |engine: &mut Engine| engine.counters;
        self.router.with(counters).map_err(Refused::Failed)
    }

    /// Stops the router and removes the devices, routes and namespaces. Stop the processes on the hosts first.
    ///
    /// # Errors
    /// Fails if a resource cannot be removed.
    pub fn stop(self) -> anyhow::Result<()> {
        let Wan {
            router, namespaces, ..
        } = self;
        drop(router);
        namespaces.remove()
    }
}

/// Creates a TUN device in this namespace, down and without addresses. Dropping it removes the device.
fn open_device() -> anyhow::Result<SyncDevice> {
    DeviceBuilder::new()
        .name("hansa%d") // the kernel finds a free number
        .enable(false)
        .build_sync()
        .context("cannot create a TUN device: this requires /dev/net/tun and CAP_NET_ADMIN")
}

/// Gives a namespace its interface.
fn join(namespace: &str, address: Ipv4Addr) -> anyhow::Result<SyncDevice> {
    let device = open_device()?;
    let name = device.name().context("a TUN device has no name")?;
    ip(
        &["link", "set", &name, "netns", namespace, "name", INTERFACE],
        "",
    )?;
    let configuration = format!(
        "link set lo up\n\
         address add {address}/24 dev {INTERFACE}\n\
         link set {INTERFACE} mtu {MTU} txqueuelen {INTERFACE_QUEUE} up\n"
    );
    ip(&["-netns", namespace, "-batch", "-"], &configuration)?;
    Ok(device)
}

/// Checks whether this machine supports the emulation. Starts a WAN with one host, and expects the host's TCP stack to
/// refuse a connection to a closed port. The check takes tens of milliseconds and runs once per process.
///
/// # Errors
/// Returns a description of the missing prerequisite.
pub fn possible() -> Result<(), String> {
    static TRIED: OnceLock<Result<(), String>> = OnceLock::new();
    TRIED.get_or_init(try_one).clone()
}

fn try_one() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("hosts in network namespaces need root".to_owned());
    }
    let layout = crate::one_node_per_region(1);
    let wan = Wan::start(layout, |_, _| Duration::ZERO, 0).map_err(|error| format!("{error:#}"))?;
    let nobody = SocketAddr::from((wan.host(0).address, 9));
    let tried = TcpStream::connect_timeout(&nobody, TRY);
    wan.stop().map_err(|error| format!("{error:#}"))?;
    match tried {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
        Err(error) => Err(format!(
            "packets cannot travel from this namespace to a host and back (check for a firewall): {error}"
        )),
        Ok(_) => Err(format!("another host already responds at {nobody}")),
    }
}
