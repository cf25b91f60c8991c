//! Reserves ports, so that no other process takes a node's port while the node is down.
//!
//! A bound socket that never listens holds each port. The node's listener reuses addresses, so it can bind the same
//! port, but the kernel does not assign the port to a caller that requests any free port.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result};
use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::net::TcpSocket;

/// The addresses on which a node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub client: SocketAddr,
    /// For the other nodes.
    pub peer: SocketAddr,
    /// For its metrics.
    pub metrics: SocketAddr,
}

/// The addresses of a set of nodes, reserved until this is dropped.
#[derive(Debug)]
pub struct Ports {
    nodes: Vec<Addresses>,
    _held: Vec<TcpSocket>,
}

impl Ports {
    /// Reserves three loopback ports for each node.
    ///
    /// # Errors
    /// Fails if no port is available.
    pub fn take(nodes: usize) -> Result<Ports> {
        let mut held = Vec::with_capacity(3 * nodes);
        let mut take = || -> Result<SocketAddr> {
            let (socket, address) = hold().context("cannot find a free port")?;
            held.push(socket);
            Ok(address)
        };
        let mut addresses = Vec::with_capacity(nodes);
        for _ in 0..nodes {
            addresses.push(Addresses {
                client: take()?,
                peer: take()?,
                metrics: take()?,
            });
        }
        Ok(Ports {
            nodes: addresses,
            _held: held,
        })
    }

    /// Uses the same three ports on every host, because the hosts have no other listeners.
    pub(super) fn on(hosts: impl Iterator<Item = Ipv4Addr>) -> Ports {
        Ports {
            nodes: hosts.map(|host| all_on(host, HOST_PORT)).collect(),
            _held: Vec::new(),
        }
    }

    /// Uses three further ports on a host, for a cloned node.
    pub(super) fn beside(host: Ipv4Addr) -> Ports {
        Ports {
            nodes: vec![all_on(host, HOST_PORT + 3)],
            _held: Vec::new(),
        }
    }

    /// Returns the addresses of a node.
    ///
    /// # Panics
    /// When there is no such node.
    #[must_use]
    pub fn of(&self, node: NodeIndex) -> Addresses {
        self.nodes[node]
    }
}

/// The first of the ports of a node that has a host of its own.
const HOST_PORT: u16 = 7001;

fn all_on(host: Ipv4Addr, first: u16) -> Addresses {
    Addresses {
        client: (host, first).into(),
        peer: (host, first + 1).into(),
        metrics: (host, first + 2).into(),
    }
}

fn hold() -> std::io::Result<(TcpSocket, SocketAddr)> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = socket.local_addr()?;
    Ok((socket, address))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn reserved_port_can_be_bound_and_refuses_connections_until_then() {
        let ports = Ports::take(2).unwrap();
        let address = ports.of(1).peer;
        assert!(tokio::net::TcpStream::connect(address).await.is_err());
        // Emulate a restart: bind the same port twice, as the standard library and tokio do.
        for _ in 0..2 {
            let listener = TcpListener::bind(address).unwrap();
            assert!(tokio::net::TcpStream::connect(address).await.is_ok());
            drop(listener);
        }
    }

    #[test]
    fn ports_are_not_assigned_twice() {
        let [a, b] = [Ports::take(20).unwrap(), Ports::take(20).unwrap()];
        let all = a.nodes.iter().chain(&b.nodes);
        let mut ports: Vec<u16> = all
            .flat_map(|it| [it.client, it.peer, it.metrics])
            .map(|address| address.port())
            .collect();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 120);
    }
}
