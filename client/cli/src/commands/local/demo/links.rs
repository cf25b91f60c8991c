//! The demo's simulated wide-area network: one TCP proxy (a *link*) for each ordered pair of nodes in different
//! regions.
//!
//! A *cut* stops the delivery of a region's traffic to simulate a network partition, until the cut is *healed*.
//!
//! Every node connects to each of its peers, so a pair of nodes has two connections, and each connection has its own
//! link. A link delays each direction by half the round-trip time. Nodes in the same region connect without a proxy.
//! Each edge site has one link, to a node of the hub. The tests are in `links/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_linkproxy::{Cut, Direction, DirectionSettings, Link, LinkSettings};

use super::ports::Ports;
use super::shape::{CutTarget, REGIONS, Shape, site_name};

/// The delay of each direction between an edge site and its hub node.
const SITE_ONE_WAY: Duration = Duration::from_millis(15);

/// The nodes, addresses and delay of one link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PlannedLink {
    /// The node that dials.
    pub(crate) from: usize,
    /// The node that is dialled.
    pub(crate) to: usize,
    /// The proxy's address, which `from` dials.
    pub(crate) listen: SocketAddr,
    /// Where `to` listens for peers.
    pub(crate) target: SocketAddr,
    /// Delay of each direction.
    pub(crate) one_way: Duration,
}

/// How many links a cluster with these regions and nodes needs.
pub(crate) fn count(shape: &Shape) -> usize {
    pairs(shape).count()
}

/// The ordered pairs of nodes that are in different regions.
fn pairs(shape: &Shape) -> impl Iterator<Item = (usize, usize)> {
    let nodes = shape.nodes();
    let all = (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)));
    all.filter(|(from, to)| shape.region_of(*from) != shape.region_of(*to))
}

/// Plans all links, in ascending order of their listening ports.
pub(crate) fn plan(shape: &Shape, ports: Ports) -> Vec<PlannedLink> {
    let planned = |(link, (from, to))| PlannedLink {
        from,
        to,
        listen: ports.link(link),
        target: ports.peer(to),
        one_way: shape.round_trip(shape.region_of(from), shape.region_of(to)) / 2,
    };
    pairs(shape).enumerate().map(planned).collect()
}

/// The direction of a cut, relative to the region that is cut or healed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CutDirection {
    Both,
    /// The traffic that the region receives.
    Inbound,
    /// The traffic that the region sends.
    Outbound,
}

/// The active cuts. Each cut records the region that it was requested for, so that healing one region does not remove the cuts of
/// another region.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Cuts {
    /// (region that the cut was requested for, sending region, receiving region).
    made: BTreeSet<(usize, usize, usize)>,
}

impl Cuts {
    fn change(&mut self, region: usize, peer: Option<usize>, way: CutDirection, cut: bool) {
        let peers = (0..REGIONS.len()).filter(|other| *other != region);
        for other in peers.filter(|other| peer.is_none_or(|peer| peer == *other)) {
            let inbound = (way != CutDirection::Outbound).then_some((region, other, region));
            let outbound = (way != CutDirection::Inbound).then_some((region, region, other));
            for path in inbound.into_iter().chain(outbound) {
                if cut {
                    self.made.insert(path);
                } else {
                    self.made.remove(&path);
                }
            }
        }
    }

    /// Whether the traffic from one region to another is cut.
    fn covers(&self, from: usize, to: usize) -> bool {
        self.made.iter().any(|(_, a, b)| (*a, *b) == (from, to))
    }

    /// The states of the forward and backward directions of a link that region `from` dials to reach region `to`.
    fn of(&self, from: usize, to: usize) -> [Cut; 2] {
        [(from, to), (to, from)].map(|(from, to)| match self.covers(from, to) {
            true => Cut::Blackhole,
            false => Cut::Open,
        })
    }
}

struct RunningLink {
    planned: PlannedLink,
    from: usize,
    to: usize,
    link: Link,
}

/// All running links. Dropping this stops them.
pub(crate) struct Links {
    links: Vec<RunningLink>,
    /// The link of each edge site. Its forward direction leads to the hub.
    sites: Vec<Link>,
    cuts: Mutex<Cuts>,
}

impl Links {
    /// Starts every link. The nodes need not be up.
    ///
    /// # Errors
    /// If a port cannot be bound.
    pub(crate) async fn start(shape: &Shape, plan: &[PlannedLink]) -> Result<Links> {
        let mut links = Vec::with_capacity(plan.len());
        for planned in plan {
            let link = start_link(planned.listen, planned.target, planned.one_way).await?;
            links.push(RunningLink {
                planned: *planned,
                from: shape.region_of(planned.from),
                to: shape.region_of(planned.to),
                link,
            });
        }
        Ok(Links {
            links,
            sites: Vec::new(),
            cuts: Mutex::default(),
        })
    }

    /// Starts the link of the next edge site. `hub` is the client address of a node.
    ///
    /// # Errors
    /// If the port cannot be bound.
    pub(crate) async fn add_site(&mut self, listen: SocketAddr, hub: SocketAddr) -> Result<()> {
        let link = start_link(listen, hub, SITE_ONE_WAY).await?;
        self.sites.push(link);
        Ok(())
    }

    /// The number of edge sites.
    pub(crate) fn sites(&self) -> usize {
        self.sites.len()
    }

    /// Cuts or heals all links of a region or an edge site. Returns the number of link directions that changed.
    pub(crate) fn set_all(&self, target: CutTarget, way: CutDirection, cut: bool) -> u32 {
        let link = match target {
            CutTarget::Region(region) => return self.set(region, None, way, cut),
            CutTarget::Site(site) => self.sites.get(site),
        };
        let Some(link) = link else { return 0 };
        // Hold the lock, so that concurrent changes are applied one after the other.
        let _cuts = self.cuts.lock().unwrap_or_else(PoisonError::into_inner);
        let state = if cut { Cut::Blackhole } else { Cut::Open };
        let mut changed = 0;
        if way != CutDirection::Inbound {
            changed += u32::from(set_cut(link, Direction::Forward, state));
        }
        if way != CutDirection::Outbound {
            changed += u32::from(set_cut(link, Direction::Backward, state));
        }
        changed
    }

    /// Cuts or heals a region's links: all of them, or only the links to `peer`. Returns the number of link directions that
    /// changed. A cut is a black hole: connections stay open, and their data is held back until the cut is healed.
    pub(crate) fn set(
        &self,
        region: usize,
        peer: Option<usize>,
        way: CutDirection,
        cut: bool,
    ) -> u32 {
        // Hold the lock until the end, so that concurrent changes are applied one after the other.
        let mut cuts = self.cuts.lock().unwrap_or_else(PoisonError::into_inner);
        cuts.change(region, peer, way, cut);
        let mut changed = 0;
        for running in &self.links {
            let wanted = cuts.of(running.from, running.to);
            for (direction, cut) in [Direction::Forward, Direction::Backward]
                .into_iter()
                .zip(wanted)
            {
                changed += u32::from(set_cut(&running.link, direction, cut));
            }
        }
        changed
    }

    /// The bytes that the links have read in both directions since they started, by pair of nodes (lower number first).
    pub(crate) fn bytes_by_pair(&self) -> BTreeMap<(usize, usize), u64> {
        let mut pairs = BTreeMap::new();
        for RunningLink { planned, link, .. } in &self.links {
            let (from, to) = (planned.from, planned.to);
            let counters = link.counters();
            let bytes = counters.forward.bytes_in + counters.backward.bytes_in;
            *pairs.entry((from.min(to), from.max(to))).or_default() += bytes;
        }
        pairs
    }

    /// Describes the active cuts, such as `ap-northeast`, or `us-east (inbound)` for a partial cut.
    pub(crate) fn cut_now(&self) -> Vec<String> {
        let cuts = self.cuts.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all = describe(&cuts);
        for (site, link) in self.sites.iter().enumerate() {
            let is_cut = |direction| link.settings().direction(direction).cut != Cut::Open;
            let part = match (is_cut(Direction::Backward), is_cut(Direction::Forward)) {
                (false, false) => continue,
                (true, true) => "",
                (true, false) => " (inbound)",
                (false, true) => " (outbound)",
            };
            all.push(site_name(site) + part);
        }
        all
    }

    /// Stops all links and frees their ports.
    pub(crate) async fn shutdown(self) {
        for running in self.links {
            running.link.shutdown().await;
        }
        for link in self.sites {
            link.shutdown().await;
        }
    }
}

async fn start_link(listen: SocketAddr, target: SocketAddr, one_way: Duration) -> Result<Link> {
    let settings = LinkSettings::symmetric(DirectionSettings::delayed(one_way));
    let started = Link::start(listen, target, settings).await;
    started.with_context(|| {
        format!(
            "cannot start a simulated WAN link on {listen}; use --port-base to choose different \
             ports"
        )
    })
}

/// Cuts or opens one direction of a link. Returns whether that changed the link.
fn set_cut(link: &Link, direction: Direction, cut: Cut) -> bool {
    let settings = link.settings().direction(direction);
    let differs = settings.cut != cut;
    if differs {
        link.set(direction, DirectionSettings { cut, ..settings });
    }
    differs
}

fn describe(cuts: &Cuts) -> Vec<String> {
    let mut by_region: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
    for (region, _, to) in &cuts.made {
        let (inbound, outbound) = by_region.entry(*region).or_default();
        *(if to == region { inbound } else { outbound }) += 1;
    }
    let all = REGIONS.len() - 1;
    let word = |(inbound, outbound)| match (inbound, outbound) {
        _ if inbound == all && outbound == all => "",
        (_, 0) => " (inbound)",
        (0, _) => " (outbound)",
        _ => " (partial)",
    };
    let text = |(region, counts)| format!("{}{}", REGIONS[region], word(counts));
    by_region.into_iter().map(text).collect()
}

#[cfg(test)]
mod tests;
