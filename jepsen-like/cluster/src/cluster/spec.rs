//! The parameters of a cluster: its size, round-trip times, storage engine and binary.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum;
use hansa_consistency::limits::REGIONS_MAX;
use hansa_jepsen_check::nemesis::{Layout, NodeIndex};

use crate::network;

/// The maximum number of nodes. Each pair has two proxies with up to four open files each, all in this process.
pub const NODES_MAX: usize = 48;

/// The names of the first regions; later ones are numbered.
const REGIONS: [&str; 3] = ["us-east", "eu-central", "ap-northeast"];

/// The kind of network between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Wires {
    /// TCP proxies on loopback; does not require root.
    Proxies,
    /// Network namespaces connected by an emulated WAN; requires root and supports packet-level faults.
    Hosts,
}

/// The parameters of a cluster.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Regions and nodes.
    pub layout: Layout,
    /// Overrides of the default round trips, keyed by pairs of region indexes with the smaller index first.
    pub round_trips: BTreeMap<(usize, usize), Duration>,
    /// The number of shards per keyspace, or `None` for the topology's default.
    pub shards: Option<u32>,
    /// The storage engine, as `hansa serve` names it.
    pub engine: String,
    /// Whether nodes keep a change history, which is their default.
    pub history: bool,
    /// The `hansa` binary, or `None` for the binary next to this program.
    pub program: Option<PathBuf>,
    /// An empty or new directory in which to keep settings, data and logs, or `None` for a temporary directory.
    pub folder: Option<PathBuf>,
    /// The kind of network between the nodes.
    pub wires: Wires,
    /// Whether wall clocks can be changed. It costs every node some microseconds each time it reads its clock.
    pub clocks: bool,
    /// Whether each node has an emulated disk, which can fail and loses unsynced data in a power cut.
    pub disks: bool,
    /// Whether a name on these disks is durable only when its directory is synced, which is all that POSIX promises.
    pub strict_names: bool,
    /// Whether a kill also cuts the power of the node's disk, so that syncs in progress fail. Power returns at the next
    /// data fault or restart, without the unsynced data.
    pub kills_cut_power: bool,
    /// Whether nodes and clients have certificates, and speak TLS.
    pub secure: bool,
    /// Whether nodes encrypt their stores, and have the keyspace [`Spec::PERSONAL`], whose values are encrypted per
    /// subject.
    pub encrypted: bool,
    /// The mutant to enable in the nodes. The binary must be built with the `mutants` feature.
    pub mutant: Option<String>,
    /// The seed for random choices, such as which bit is flipped and which parts of a torn write survive.
    pub seed: u64,
}

/// The parameters that only the runs of this crate use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extras {
    /// Topology file text that replaces the keyspaces of the workloads.
    pub(crate) keyspaces: Option<String>,
    /// Environment variables for all nodes.
    pub(crate) variables: Vec<(&'static str, &'static str)>,
    /// Whether the nodes serve the DynamoDB endpoint.
    pub(crate) has_dynamodb: bool,
    /// Whether each node of a region is in a zone of its own.
    pub(crate) has_zones: bool,
    /// Whether all proxies from one region to another share their bandwidth limit. Otherwise each pair of nodes has its own.
    pub(crate) has_region_bottlenecks: bool,
    /// The absolute path of an earlier release's `hansa`, which creates the certificates and with which all nodes start.
    pub(crate) earlier_program: Option<PathBuf>,
}

/// The version that a node runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Version {
    /// The binary [`Extras::earlier_program`].
    Earlier,
    /// The binary under test, with this `format_max`.
    Limited(u8),
    /// The binary under test.
    #[default]
    Current,
}

impl Extras {
    pub(crate) fn with_keyspaces(text: impl Into<String>) -> Extras {
        Extras {
            keyspaces: Some(text.into()),
            ..Extras::default()
        }
    }
}

impl Spec {
    /// The keyspace whose values are encrypted per subject.
    pub const PERSONAL: &str = "personal";

    /// Returns the default specification for a layout.
    #[must_use]
    pub fn new(layout: Layout) -> Spec {
        Spec {
            layout,
            round_trips: BTreeMap::new(),
            shards: None,
            engine: "fjall".to_owned(),
            history: true,
            program: None,
            folder: None,
            wires: Wires::Proxies,
            clocks: false,
            disks: false,
            strict_names: false,
            kills_cut_power: false,
            secure: false,
            encrypted: false,
            mutant: None,
            seed: 1,
        }
    }

    /// Sets the same round trip between all pairs of regions.
    #[must_use]
    pub fn with_round_trip(mut self, time: Duration) -> Spec {
        let regions = self.layout.regions;
        let pairs = (0..regions).flat_map(|b| (0..b).map(move |a| (a, b)));
        self.round_trips = pairs.map(|pair| (pair, time)).collect();
        self
    }

    /// The name of a region.
    #[must_use]
    pub fn region_name(&self, region: usize) -> String {
        let known = REGIONS.get(region).map(|name| (*name).to_owned());
        known.unwrap_or_else(|| format!("region-{}", region + 1))
    }

    /// The name of a node: its region and its number there, from 1.
    #[must_use]
    pub fn node_name(&self, node: NodeIndex) -> String {
        let region = self.region_name(self.layout.region_of(node));
        format!("{region}-{}", node % self.layout.nodes_per_region + 1)
    }

    /// The round trip between two regions; zero inside one.
    #[must_use]
    pub fn round_trip(&self, a: usize, b: usize) -> Duration {
        let pair = (a.min(b), a.max(b));
        if a == b {
            return Duration::ZERO;
        }
        let default = network::round_trip(a, b);
        self.round_trips.get(&pair).copied().unwrap_or(default)
    }

    /// Validates the specification.
    ///
    /// # Errors
    /// Returns an error that names the violated limit.
    pub fn check(&self) -> Result<()> {
        let Layout {
            regions,
            nodes_per_region,
        } = self.layout;
        ensure!(
            (1..=REGIONS_MAX).contains(&regions),
            "{regions} regions: choose 1 to {REGIONS_MAX}"
        );
        ensure!(
            nodes_per_region >= 1 && self.layout.nodes() <= NODES_MAX,
            "{nodes_per_region} nodes in each of {regions} regions: choose 1 to {}",
            NODES_MAX / regions
        );
        Ok(())
    }

    /// The `hansa` binary.
    ///
    /// # Errors
    /// Fails if the binary is missing. The error explains how to build it.
    pub fn binary(&self) -> Result<PathBuf> {
        if let Some(program) = &self.program {
            let found = std::fs::canonicalize(program);
            return found.with_context(|| format!("there is no {}", program.display()));
        }
        let own = std::env::current_exe().context("cannot determine the path of this program")?;
        let beside = own.with_file_name("hansa");
        if !beside.is_file() {
            bail!(
                "{} does not exist: build it with `cargo build --release -p hansa`, or pass its path with --bin",
                beside.display()
            );
        }
        Ok(beside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(regions: usize, nodes_per_region: usize) -> Spec {
        Spec::new(Layout {
            regions,
            nodes_per_region,
        })
    }

    #[test]
    fn node_names_follow_region_order_for_any_number_of_regions() {
        let spec = spec(5, 2);
        let names: Vec<String> = [0, 1, 2, 9].map(|node| spec.node_name(node)).into();
        assert_eq!(
            names,
            ["us-east-1", "us-east-2", "eu-central-1", "region-5-2"]
        );
    }

    #[test]
    fn round_trips_have_defaults_and_can_be_replaced() {
        let ms = |spec: &Spec, a, b| spec.round_trip(a, b).as_millis();
        let mut spec = spec(4, 1);
        assert_eq!(ms(&spec, 1, 0), 90);
        assert_eq!(ms(&spec, 2, 1), 220);
        assert_eq!(ms(&spec, 0, 3), 120);
        assert_eq!(ms(&spec, 2, 2), 0);
        spec.round_trips.insert((0, 1), Duration::from_millis(7));
        assert_eq!((ms(&spec, 1, 0), ms(&spec, 0, 2)), (7, 150));
        let spec = spec.with_round_trip(Duration::from_millis(5));
        assert_eq!((ms(&spec, 1, 2), ms(&spec, 3, 0)), (5, 5));
    }

    #[test]
    fn errors_name_invalid_sizes_and_missing_binaries() {
        assert!(spec(3, 16).check().is_ok());
        for (regions, nodes, part) in [
            (0, 1, "choose 1 to 16"),
            (17, 1, "choose 1 to 16"),
            (3, 17, "choose 1 to 16"),
            (3, 0, "0 nodes"),
        ] {
            let error = spec(regions, nodes).check().unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
        let missing = Spec {
            program: Some("/nowhere/hansa".into()),
            ..spec(3, 1)
        };
        let error = missing.binary().unwrap_err().to_string();
        assert!(error.contains("/nowhere/hansa"), "{error}");
        // There is no `hansa` binary next to the test binary.
        let error = spec(3, 1).binary().unwrap_err().to_string();
        assert!(error.contains("cargo build --release -p hansa"), "{error}");
    }
}
