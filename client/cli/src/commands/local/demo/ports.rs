//! The demo's ports. They are fixed, so that the demo can print commands that work as shown. `--port-base` shifts them
//! all.
//!
//! A *link* is a TCP proxy that delays the traffic from one node to a node in another region.
//!
//! | Purpose | Default | Offset from the base |
//! | --- | --- | --- |
//! | Demo admin | 7100 | 0 |
//! | Clients, one per node | 7101.. | 1.. |
//! | Clients, one per edge site | 7151.. | 51.. |
//! | Metrics, one per node | 7201.. | 101.. |
//! | Metrics, one per edge site | 7251.. | 151.. |
//! | Peers, one per node, then one per link, then one per edge site's link | 7301.. | 201.. |
//! | DynamoDB API, one per node | 8001.. | 901.. |

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::{Result, bail};

use super::shape::{NODES_PER_REGION_MAX, REGIONS, SITES_MAX};

/// The default base port.
pub(crate) const BASE_DEFAULT: u16 = 7100;

/// The lowest base port. Lower ports require privileges that a demo should not have.
const BASE_MIN: u16 = 1024;

// Each kind of port has a range of 100 numbers, whose upper half belongs to the sites.
const _: () = assert!(NODES_PER_REGION_MAX as usize * REGIONS.len() < SITES as usize);
const _: () = assert!(SITES + SITES_MAX < 100);

const CLIENTS: u16 = 1;
const METRICS: u16 = 101;
const PEERS: u16 = 201;
const SITES: u16 = 50;
const DYNAMODB: u16 = 901;

/// The port assignment of a demo.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ports {
    base: u16,
    nodes: u16,
    links: u16,
    sites: u16,
    has_dynamodb: bool,
}

impl Ports {
    /// Ports for this many nodes (at most 49) and links, from `base` upward.
    ///
    /// # Errors
    /// When the base is below 1024 or the last port would be above 65535.
    pub(crate) fn new(base: u16, nodes: usize, links: usize) -> Result<Ports> {
        let last = usize::from(base) + usize::from(PEERS) + nodes + links - 1;
        if base < BASE_MIN || last > usize::from(u16::MAX) {
            let highest = usize::from(u16::MAX) - (last - usize::from(base));
            bail!(
                "--port-base {base} is out of range: choose {BASE_MIN} to {highest}; nothing was \
                 started"
            );
        }
        // Both counts fit in a u16, because their sum does.
        let (nodes, links) = (nodes as u16, links as u16);
        Ok(Ports {
            base,
            nodes,
            links,
            sites: 0,
            has_dynamodb: false,
        })
    }

    /// Adds the ports of this many edge sites.
    ///
    /// # Errors
    /// When the last port would be above 65535.
    pub(crate) fn with_sites(self, sites: u16) -> Result<Ports> {
        let links = usize::from(self.links) + usize::from(sites);
        Ports::new(self.base, usize::from(self.nodes), links)?;
        Ok(Ports { sites, ..self })
    }

    /// Adds the ports of the DynamoDB API if all of them are free. The demo also runs without them.
    pub(crate) fn with_dynamodb(self) -> Ports {
        let is_free = |node| {
            self.base
                .checked_add(DYNAMODB + node)
                .is_some_and(|port| TcpListener::bind(local(port)).is_ok())
        };
        Ports {
            has_dynamodb: (0..self.nodes).all(is_free),
            ..self
        }
    }

    /// Where a node serves the DynamoDB API.
    pub(crate) fn dynamodb(self, node: usize) -> Option<SocketAddr> {
        self.has_dynamodb
            .then(|| local(self.base + DYNAMODB + node as u16))
    }

    /// The number of edge sites.
    pub(crate) fn sites(self) -> usize {
        usize::from(self.sites)
    }

    /// Where an edge site serves clients.
    pub(crate) fn site_client(self, site: usize) -> SocketAddr {
        self.client(usize::from(SITES) + site)
    }

    /// Where an edge site serves metrics.
    pub(crate) fn site_metrics(self, site: usize) -> SocketAddr {
        self.metrics(usize::from(SITES) + site)
    }

    /// Where the link from an edge site to the hub listens.
    pub(crate) fn site_link(self, site: usize) -> SocketAddr {
        self.link(usize::from(self.links) + site)
    }

    /// Where `hansa admin cut` and `heal` are served.
    pub(crate) fn admin(self) -> SocketAddr {
        local(self.base)
    }

    /// Where a node serves clients.
    pub(crate) fn client(self, node: usize) -> SocketAddr {
        local(self.base + CLIENTS + node as u16)
    }

    /// Where a node serves metrics.
    pub(crate) fn metrics(self, node: usize) -> SocketAddr {
        local(self.base + METRICS + node as u16)
    }

    /// Where a node serves its peers.
    pub(crate) fn peer(self, node: usize) -> SocketAddr {
        local(self.base + PEERS + node as u16)
    }

    /// Where a link listens.
    pub(crate) fn link(self, link: usize) -> SocketAddr {
        local(self.base + PEERS + self.nodes + link as u16)
    }

    /// All addresses, each with its purpose.
    fn all(self) -> impl Iterator<Item = (SocketAddr, &'static str)> {
        let nodes = move || 0..usize::from(self.nodes);
        let sites = move || 0..self.sites();
        let links = 0..usize::from(self.links) + self.sites();
        std::iter::once((self.admin(), "the demo's admin port"))
            .chain(nodes().map(move |node| (self.client(node), "a node's client port")))
            .chain(nodes().map(move |node| (self.metrics(node), "a node's metrics port")))
            .chain(nodes().map(move |node| (self.peer(node), "a node's peer port")))
            .chain(sites().map(move |site| (self.site_client(site), "a site's client port")))
            .chain(sites().map(move |site| (self.site_metrics(site), "a site's metrics port")))
            .chain(links.map(move |link| (self.link(link), "a simulated WAN link")))
    }

    /// Checks that every port is free, before anything is started.
    ///
    /// # Errors
    /// If a port is in use. The error names the first such port, and the flag that shifts the ports.
    pub(crate) fn check_free(self) -> Result<()> {
        for (address, what) in self.all() {
            if let Err(error) = TcpListener::bind(address) {
                let port = address.port();
                bail!(
                    "cannot listen on port {port} ({what}): {error}. Is another demo running? Use \
                     --port-base to choose different ports, for example --port-base {}",
                    if self.base < 17_100 {
                        self.base + 10_000
                    } else {
                        BASE_DEFAULT
                    }
                );
            }
        }
        Ok(())
    }
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_default_ports_are_the_documented_ones() {
        let ports = Ports::new(BASE_DEFAULT, 3, 6).unwrap();
        assert_eq!(ports.admin().port(), 7100);
        assert_eq!(
            [0, 1, 2].map(|node| ports.client(node).port()),
            [7101, 7102, 7103]
        );
        assert_eq!(ports.metrics(0).port(), 7201);
        assert_eq!((ports.peer(0).port(), ports.link(0).port()), (7301, 7304));
    }

    #[test]
    fn no_port_is_assigned_twice() {
        let ports = Ports::new(9000, 15, 150).unwrap();
        let ports = ports.with_sites(SITES_MAX).unwrap();
        let all: BTreeSet<_> = ports.all().map(|(address, _)| address).collect();
        assert_eq!(all.len(), 1 + 3 * 15 + 150 + 3 * usize::from(SITES_MAX));
    }

    #[test]
    fn a_base_out_of_range_is_rejected() {
        for base in [0, 80, 1023, 65_327, 65_400] {
            let error = Ports::new(base, 3, 6).unwrap_err().to_string();
            assert!(error.contains("choose 1024 to 65326"), "{error}");
        }
        for base in [1024, 65_326] {
            assert!(Ports::new(base, 3, 6).is_ok());
        }
    }

    #[test]
    fn error_names_the_busy_port_and_the_flag() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        // The occupied port becomes the demo's admin port. The other ports may or may not be free.
        let Ok(ports) = Ports::new(port, 3, 6) else {
            // The system chose a port that is too high for a base, so there is nothing to test.
            return;
        };
        let error = ports.check_free().unwrap_err().to_string();
        assert!(error.contains(&port.to_string()), "{error}");
        assert!(error.contains("--port-base"), "{error}");
    }
}
