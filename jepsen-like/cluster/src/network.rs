//! The emulated network between the processes of Hansa, etcd or Redis.
//!
//! A fault plan assigns a [`Wire`] to each direction between two nodes. [`state_for`] converts the wire into the state
//! of that direction; the simulator uses the same function. A [`Network`] tracks the wires and applies each state to
//! its *carrier*, which is one of two implementations:
//!
//! - `network/proxies.rs` forwards TCP streams through link proxies, and does not need root.
//! - [`hosts`] forwards IP packets between network namespaces.
//!
//! `network/ports.rs` reserves the nodes' ports. `docs/internals/harness.md` compares the two carriers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_jepsen_check::nemesis::{Effect, Layout, NodeIndex, Refused, Wire, Wiring};
use tokio::process::Command;
use tokio::task::block_in_place;

pub mod hosts;
pub(crate) mod ports;
mod proxies;

pub use hansa_jepsen_check::network::{WireState, round_trip, state_for};
pub use proxies::settings_for;

use hosts::Wan;
use ports::Ports;
use proxies::Proxies;

/// The fault-free delay for each ordered pair of nodes.
type Delays = BTreeMap<(NodeIndex, NodeIndex), Duration>;

/// A running network. Dropping it stops it.
pub struct Network {
    delays: Delays,
    wires: Wiring,
    carrier: Carrier,
}

enum Carrier {
    Proxies(Proxies),
    Hosts(Box<Wan>),
}

impl Network {
    /// Starts link proxies between nodes that listen at these addresses. The nodes need not be up.
    ///
    /// # Errors
    /// When the system has no port left.
    pub async fn proxies(
        listen: &[SocketAddr],
        round_trip: impl Fn(NodeIndex, NodeIndex) -> Duration,
    ) -> Result<Network> {
        Network::grouped_proxies(listen, round_trip, |node| node).await
    }

    /// Like [`Network::proxies`], but a bandwidth limit applies to all wires from one group of nodes to another together.
    pub(crate) async fn grouped_proxies(
        listen: &[SocketAddr],
        round_trip: impl Fn(NodeIndex, NodeIndex) -> Duration,
        group_of: impl Fn(NodeIndex) -> usize,
    ) -> Result<Network> {
        let delays = delays(listen.len(), round_trip);
        let proxies = Proxies::start(listen, &delays, group_of).await?;
        Ok(Network::new(delays, Carrier::Proxies(proxies)))
    }

    /// Starts a host for every node, and returns the addresses on which the nodes must listen. Blocks for tens of milliseconds per
    /// node.
    ///
    /// # Errors
    /// [`Refused::NotHere`] when this machine does not permit it.
    pub fn hosts(
        layout: Layout,
        round_trip: impl Fn(NodeIndex, NodeIndex) -> Duration,
        seed: u64,
    ) -> Result<(Network, Ports)> {
        block_in_place(hosts::possible).map_err(Refused::NotHere)?;
        let delays = delays(layout.nodes(), round_trip);
        let one_way = |from, to| delays.get(&(from, to)).copied().unwrap_or_default();
        let wan = block_in_place(|| Wan::start(layout, one_way, seed))?;
        let ports = Ports::on((0..layout.nodes()).map(|node| wan.host(node).address));
        Ok((Network::new(delays, Carrier::Hosts(Box::new(wan))), ports))
    }

    fn new(delays: Delays, carrier: Carrier) -> Network {
        Network {
            delays,
            wires: Wiring::default(),
            carrier,
        }
    }

    /// Returns the address at which one node dials another, or `None` if it dials the peer's listen address.
    #[must_use]
    pub fn dial(&self, from: NodeIndex, to: NodeIndex) -> Option<SocketAddr> {
        match &self.carrier {
            Carrier::Proxies(proxies) => proxies.dial(from, to),
            Carrier::Hosts(_) => None,
        }
    }

    /// Reserves ports for a clone of a node.
    ///
    /// # Errors
    /// When the system has no port left.
    pub fn ports_of_copy(&self, node: NodeIndex) -> Result<Ports> {
        match &self.carrier {
            Carrier::Proxies(_) => Ports::take(1),
            Carrier::Hosts(wan) => Ok(Ports::beside(wan.host(node).address)),
        }
    }

    /// Returns a command that runs a program on a node's host.
    #[must_use]
    pub fn command(&self, node: NodeIndex, program: &Path) -> Command {
        match &self.carrier {
            Carrier::Proxies(_) => Command::new(program),
            Carrier::Hosts(wan) => wan.host(node).command(program).into(),
        }
    }

    /// Sets the state of the direction from one node to another. Does nothing if both are the same node.
    ///
    /// # Errors
    /// Returns [`Refused::NotHere`] if the carrier does not support the fault, and [`Refused::Failed`] if a node does not exist or the
    /// carrier has stopped.
    pub fn set(&mut self, from: NodeIndex, to: NodeIndex, wire: Wire) -> Result<Effect, Refused> {
        if from == to {
            return Ok(Effect::Nothing);
        }
        let missing = || Refused::Failed(format!("no link from node {from} to node {to}"));
        let delay = self.delays.get(&(from, to)).ok_or_else(missing)?;
        self.carry(from, to, state_for(wire, *delay))?;
        Ok(Effect::if_changed(self.wires.set(from, to, wire) != wire))
    }

    /// Opens every direction.
    ///
    /// # Errors
    /// Returns [`Refused::Failed`] if the carrier has stopped, even if all directions were open.
    pub fn heal(&mut self) -> Result<Effect, Refused> {
        for (&(from, to), &delay) in &self.delays {
            self.carry(from, to, WireState::delayed(delay))?;
        }
        let effect = Effect::if_changed(self.is_faulty());
        self.wires = Wiring::default();
        Ok(effect)
    }

    /// Whether any direction is not open.
    #[must_use]
    pub fn is_faulty(&self) -> bool {
        self.wires.faulty().next().is_some()
    }

    fn carry(&self, from: NodeIndex, to: NodeIndex, state: WireState) -> Result<(), Refused> {
        match &self.carrier {
            Carrier::Proxies(proxies) => proxies.set(from, to, state),
            Carrier::Hosts(wan) => wan.set(from, to, state),
        }
    }

    /// Stops the network. Stop the processes first. Returns an error message if cleanup failed.
    pub async fn stop(self) -> Option<String> {
        let stopped = match self.carrier {
            Carrier::Proxies(proxies) => {
                proxies.stop().await;
                return None;
            }
            Carrier::Hosts(wan) => block_in_place(|| wan.stop()),
        };
        let error = stopped.context("the hosts could not be removed").err()?;
        Some(format!("{error:#}"))
    }
}

/// Each direction takes half the round trip.
fn delays(nodes: usize, round_trip: impl Fn(NodeIndex, NodeIndex) -> Duration) -> Delays {
    let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    let pairs = pairs.filter(|(from, to)| from != to);
    pairs.map(|(a, b)| ((a, b), round_trip(a, b) / 2)).collect()
}
