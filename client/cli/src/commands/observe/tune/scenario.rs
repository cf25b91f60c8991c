//! The cluster as it is, or as it would be after the changes of `--what-if`.

use std::time::Duration;

use hansa_client::admin::KeyspaceInfo;
use hansa_consistency::availability::ReplicaCount;
use hansa_consistency::quorum::majority_time;

use super::outage::Outage;
use crate::commands::observe::latency::RoundTripMatrix;
use crate::terminal::exit::Failure;

#[derive(Clone, Debug, Default)]
pub(super) struct Scenario {
    pub(super) matrix: RoundTripMatrix,
    pub(super) outage: Outage,
    /// The hypothetical regions.
    pub(super) added: Vec<String>,
}

/// The round trips between regions that the requests to a keyspace need from one region. `None` means that there is no route.
#[derive(Clone, Copy, Debug)]
pub(super) struct Routes {
    /// To the nearest replica.
    pub(super) reader: Option<Duration>,
    /// To the nearest region that accepts writes and has a majority of its replicas.
    pub(super) writer: Option<Duration>,
    /// From that region to its nearest quorum.
    pub(super) quorum: Option<Duration>,
    pub(super) voting_regions: usize,
}

impl Scenario {
    pub(super) fn new(matrix: RoundTripMatrix, outage: Outage) -> Scenario {
        let mut scenario = Scenario {
            matrix,
            outage,
            added: Vec::new(),
        };
        scenario.disconnect_empty_regions();
        scenario
    }

    /// Assumes the loss of a region, zone or node.
    pub(super) fn lose(&mut self, target: &str) -> Result<(), Failure> {
        let region = target.strip_prefix("region ").unwrap_or(target).to_owned();
        match self.added.contains(&region) {
            true => self.matrix.lose(&region),
            false => self.outage.lose(target)?,
        }
        self.disconnect_empty_regions();
        Ok(())
    }

    /// Whether a region has a node that is neither down nor drained.
    pub(super) fn accepts_clients(&self, region: &String) -> bool {
        self.matrix.between(region, region).is_some()
            && (self.added.contains(region) || self.outage.accepts_clients(region))
    }

    fn disconnect_empty_regions(&mut self) {
        for (region, _) in self.outage.regions().into_iter().filter(|it| it.1.up == 0) {
            self.matrix.lose(region);
        }
    }

    /// Assumes a new region with these round trips to the other regions.
    pub(super) fn add_region(
        &mut self,
        region: &String,
        times: &[Duration],
    ) -> Result<(), Failure> {
        let regions = &self.matrix.regions;
        if regions.contains(region) {
            return Err(Failure::local(format!(
                "cannot simulate adding region `{region}`: it already exists"
            )));
        }
        if times.len() != regions.len() {
            return Err(Failure::local(format!(
                "to simulate adding {region}, give one round-trip time for each existing region, in this order: {}",
                regions.join(", ")
            )));
        }
        self.matrix.found(region, times);
        self.added.push(region.clone());
        Ok(())
    }

    /// Returns a function that finds a region's routes for most of a keyspace's shards.
    pub(super) fn router(&self, keyspace: &KeyspaceInfo) -> impl Fn(&str) -> Routes {
        let mut holders = keyspace.regions.clone();
        // A new region would store the keyspaces that every region stores.
        if !keyspace.restricted && holders.len() + self.added.len() == self.matrix.regions.len() {
            holders.extend_from_slice(&self.added);
        }
        let mut voters = holders.clone();
        voters.retain(|it| !keyspace.read_only.contains(it));
        let passing = |regions: &[String], test: fn(&ReplicaCount) -> bool| -> Vec<String> {
            let failing = self.outage.failing_regions(&keyspace.name, test);
            regions
                .iter()
                .filter(|it| !failing.contains(it.as_str()))
                .cloned()
                .collect()
        };
        let readers = passing(&holders, |it| it.up > 0);
        let intact = passing(&voters, ReplicaCount::has_majority);
        move |from| {
            let writer = self.matrix.nearest(from, &intact);
            let quorum = writer.and_then(|(at, _)| {
                let mut times: Vec<Duration> = intact
                    .iter()
                    .filter_map(|to| self.matrix.between(at, to))
                    .collect();
                times.sort_unstable();
                majority_time(&times, voters.len())
            });
            Routes {
                reader: self.matrix.nearest(from, &readers).map(|it| it.1),
                writer: writer.map(|it| it.1),
                quorum,
                voting_regions: voters.len(),
            }
        }
    }
}
