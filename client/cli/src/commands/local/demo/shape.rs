//! The layout of the demo's cluster: its regions, its nodes and the round-trip times between regions.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hansa_consistency::quorum::majority;

/// The demo's regions, in the order of the topology file.
pub(crate) const REGIONS: [&str; 3] = ["us-east", "eu-central", "ap-northeast"];

/// How many nodes a region may have.
pub(crate) const NODES_PER_REGION_MAX: u16 = 5;

/// How many edge sites a demo may have.
pub(crate) const SITES_MAX: u16 = 40;

/// The longest round-trip time that can be configured, in milliseconds.
pub(crate) const RTT_MS_MAX: u64 = 10_000;

/// The default round-trip times in milliseconds: us-eu, us-ap, eu-ap.
const RTT_MS_DEFAULT: [(usize, usize, u64); 3] = [(0, 1, 90), (0, 2, 150), (1, 2, 220)];

/// One `A:B=MS` of `--rtt`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rtt {
    a: usize,
    b: usize,
    round_trip: Duration,
}

impl FromStr for Rtt {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Rtt> {
        let form = "expected REGION:REGION=MILLISECONDS, for example us-east:eu-central=90";
        let (pair, time) = text.split_once('=').context(form)?;
        let (a, b) = pair.split_once(':').context(form)?;
        let (a, b) = (region_index(a)?, region_index(b)?);
        if a == b {
            bail!("a region does not have a link to itself; {form}");
        }
        let time: u64 = time.parse().ok().context(form)?;
        if time > RTT_MS_MAX {
            bail!("a round-trip time of {time} ms is too long; the maximum is {RTT_MS_MAX} ms");
        }
        let round_trip = Duration::from_millis(time);
        Ok(Rtt { a, b, round_trip })
    }
}

/// The index of a region.
///
/// # Errors
/// If the demo has no such region. The error lists the demo's regions.
pub(crate) fn region_index(name: &str) -> Result<usize> {
    let found = REGIONS.iter().position(|region| *region == name);
    found.with_context(|| {
        let known = REGIONS.join(", ");
        format!("the demo has no region `{name}`; its regions are {known}")
    })
}

/// The name of an edge site.
pub(crate) fn site_name(site: usize) -> String {
    format!("shop-{}", site + 1)
}

/// The region to which an edge site connects. This is also the number of that region's first node.
pub(crate) fn site_home(site: usize) -> usize {
    site % REGIONS.len()
}

/// A region or an edge site whose links are cut or healed, by its index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CutTarget {
    Region(usize),
    /// The demo may have fewer sites than this.
    Site(usize),
}

impl FromStr for CutTarget {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<CutTarget> {
        match (0..usize::from(SITES_MAX)).find(|site| site_name(*site) == name) {
            Some(site) => Ok(CutTarget::Site(site)),
            None => region_index(name).map(CutTarget::Region),
        }
    }
}

impl fmt::Display for CutTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            CutTarget::Region(region) => f.write_str(REGIONS[region]),
            CutTarget::Site(site) => f.write_str(&site_name(site)),
        }
    }
}

/// Regions, nodes and the round trips between them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Shape {
    /// 1 to [`NODES_PER_REGION_MAX`].
    pub(crate) nodes_per_region: u16,
    rtt: [[Duration; REGIONS.len()]; REGIONS.len()],
}

impl Shape {
    /// Uses the default round-trip times, overridden by `rtts`. If a pair is repeated, its last value wins.
    pub(crate) fn new(nodes_per_region: u16, rtts: &[Rtt]) -> Shape {
        let mut rtt = [[Duration::ZERO; REGIONS.len()]; REGIONS.len()];
        let defaults = RTT_MS_DEFAULT.map(|(a, b, ms)| Rtt {
            a,
            b,
            round_trip: Duration::from_millis(ms),
        });
        for pair in defaults.iter().chain(rtts) {
            rtt[pair.a][pair.b] = pair.round_trip;
            rtt[pair.b][pair.a] = pair.round_trip;
        }
        Shape {
            nodes_per_region,
            rtt,
        }
    }

    /// The total number of nodes.
    pub(crate) fn nodes(&self) -> usize {
        usize::from(self.nodes_per_region) * REGIONS.len()
    }

    /// The region of a node. Nodes are assigned to regions round-robin, so the first three nodes are always in different regions. The
    /// three default endpoints of `hansa` commands therefore reach one node in each region, whatever the number of nodes.
    pub(crate) fn region_of(&self, node: usize) -> usize {
        node % REGIONS.len()
    }

    /// A node's name: its region and its number there, from 1.
    pub(crate) fn node_name(&self, node: usize) -> String {
        let number = node / REGIONS.len() + 1;
        format!("{}-{number}", REGIONS[self.region_of(node)])
    }

    /// The numbers of a region's nodes.
    pub(crate) fn nodes_of(&self, region: usize) -> impl Iterator<Item = usize> + use<> {
        (region..self.nodes()).step_by(REGIONS.len())
    }

    /// The round trip between two regions; zero inside one.
    pub(crate) fn round_trip(&self, a: usize, b: usize) -> Duration {
        self.rtt[a][b]
    }

    /// The shortest round trip in which `region` reaches a majority of regions. This is the minimum latency of one round of a
    /// strong operation.
    pub(crate) fn majority_round_trip(&self, region: usize) -> Duration {
        let mut times: Vec<Duration> = (0..REGIONS.len())
            .map(|to| self.round_trip(region, to))
            .collect();
        times.sort();
        times[majority(REGIONS.len()) - 1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn milliseconds(shape: &Shape) -> [u128; 3] {
        [0, 1, 2].map(|region| shape.majority_round_trip(region).as_millis())
    }

    #[test]
    fn default_majority_round_trips_are_90_90_and_150_ms() {
        assert_eq!(milliseconds(&Shape::new(1, &[])), [90, 90, 150]);
    }

    #[test]
    fn the_last_round_trip_override_wins() {
        let rtts = [
            "us-east:eu-central=7",
            "ap-northeast:us-east=5",
            "eu-central:us-east=30",
        ];
        let rtts = rtts.map(|text| text.parse().unwrap());
        let shape = Shape::new(1, &rtts);
        assert_eq!(milliseconds(&shape), [5, 30, 5]);
        assert_eq!(shape.round_trip(1, 2), Duration::from_millis(220));
    }

    #[test]
    fn invalid_round_trips_get_specific_errors() {
        for (text, part) in [
            ("us-east=90", "REGION:REGION"),
            ("us-east:eu-central", "REGION:REGION"),
            ("us-east:mars=90", "no region `mars`"),
            ("us-east:us-east=90", "itself"),
            ("us-east:eu-central=fast", "MILLISECONDS"),
            ("us-east:eu-central=10001", "too long"),
        ] {
            let error = text.parse::<Rtt>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn the_first_three_nodes_are_in_different_regions() {
        let shape = Shape::new(2, &[]);
        let names: Vec<String> = (0..shape.nodes())
            .map(|node| shape.node_name(node))
            .collect();
        assert_eq!(names[..3], ["us-east-1", "eu-central-1", "ap-northeast-1"]);
        assert_eq!(names[3..], ["us-east-2", "eu-central-2", "ap-northeast-2"]);
        assert_eq!(shape.nodes_of(1).collect::<Vec<_>>(), [1, 4]);
    }
}
