//! Predicts the median latency of each operation.
//!
//! A model adds up the round trips, disk syncs and local work of an uncontended request. Recent requests of the same kind then correct the
//! model, because only they show contention, value sizes and which node wrote a key last.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_client::admin::{KeyspaceInfo, RecentLatencies, RequestLatency};

use super::ClusterMeasurements;
use super::operation::{Level, Operation};
use super::scenario::Routes;

/// The assumed time of a request's local work, if the region has served no recent read.
const WORK: Duration = Duration::from_micros(200);
/// The assumed time of a disk sync, if no node has reported one.
const SYNC: Duration = Duration::from_millis(1);
/// The number of recent requests from which their median counts.
const REQUESTS_MIN: u64 = 5;
/// With more voting regions, a write needs a separate round trip to prepare.
const ONE_TRIP_REGIONS_MAX: usize = 3;
/// If round trips take this many times as long as the local work, a difference from the model counts as further round trips.
const NETWORK_DOMINATES: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Estimate {
    pub(super) median: Duration,
    /// Whether recent requests have corrected the model.
    pub(super) is_calibrated: bool,
}

/// The estimates for one keyspace in one region.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct RegionEstimates {
    pub(super) region: String,
    /// An operation that would be rejected has no entry.
    pub(super) operations: BTreeMap<Operation, Estimate>,
    /// The median of all of the keyspace's requests since the nodes started.
    pub(super) now: Option<Duration>,
}

impl RegionEstimates {
    pub(super) fn of(&self, operation: Operation) -> Option<Duration> {
        self.operations.get(&operation).map(|it| it.median)
    }

    /// The latency of a read or a write at the named level.
    pub(super) fn at(&self, kind: fn(Level) -> Operation, level: &str) -> Option<Duration> {
        self.of(kind(Level::named(level)?))
    }
}

/// The times of the steps within a region.
struct LocalCosts {
    work: Duration,
    sync: Duration,
    /// A round trip to another replica. Zero if the region has only one.
    hop: Duration,
}

/// The modeled time of a request.
#[derive(Clone, Copy)]
struct Cost {
    network: Duration,
    local: Duration,
}

fn model(operation: Operation, level: Level, routes: Routes, costs: &LocalCosts) -> Option<Cost> {
    let LocalCosts { work, sync, hop } = *costs;
    let commit = work + sync + hop;
    let (network, local) = if level.is_weak() {
        match operation {
            Operation::Read(_) => (routes.reader?, work),
            _ => (routes.writer?, commit),
        }
    } else {
        let away = routes.writer?;
        let quorum = match level {
            Level::Regional => away.is_zero().then_some(Duration::ZERO)?,
            _ => routes.quorum?,
        };
        let trips = if routes.voting_regions > ONE_TRIP_REGIONS_MAX {
            2
        } else {
            1
        };
        // A write waits for a prepare, which is not synced, an acceptance and its log entry. A transaction also publishes its values.
        match operation {
            Operation::Read(_) => (away + quorum, work + hop),
            Operation::Write(_) => (away + quorum * trips, hop + commit * 2),
            Operation::Transaction => (away * 2 + quorum * trips, hop + commit * 3),
        }
    };
    Some(Cost { network, local })
}

/// Carries a median that was measured at the cost `now` over to the cost `then`.
fn calibrate(measured: Duration, now: Cost, then: Cost) -> Duration {
    if now.network <= now.local * NETWORK_DOMINATES {
        return (measured + then.network).saturating_sub(now.network);
    }
    let local = now.local.min(measured);
    local + (measured - local).mul_f64(then.network.div_duration_f64(now.network))
}

/// The median of microseconds that each have a weight.
fn weighted_median(values: impl Iterator<Item = (u32, u64)>, weight_min: u64) -> Option<Duration> {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    let (all, mut below) = (values.iter().map(|it| it.1).sum::<u64>(), 0);
    let middle = values.iter().find(|it| {
        below += it.1;
        below * 2 >= all
    });
    middle
        .filter(|_| all >= weight_min)
        .map(|it| Duration::from_micros(it.0.into()))
}

impl ClusterMeasurements {
    /// Estimates the latencies of a keyspace's requests in each region that accepts clients.
    pub(super) fn estimates(&self, keyspace: &KeyspaceInfo) -> Vec<RegionEstimates> {
        let (route_now, route_then) = (self.now.router(keyspace), self.then.router(keyspace));
        let in_region = |region: &String| {
            let (now, then, costs) = (
                route_now(region),
                route_then(region),
                self.local_costs(keyspace, region),
            );
            let estimate = |operation: Operation| {
                let level = operation.level(keyspace);
                let then = model(operation, level, then, &costs)?;
                let recent =
                    |wanted| self.recent_median(region, wanted, |it| it.keyspace == keyspace.name);
                // A session request does the same work as an eventual request, unless it must wait.
                let measured = recent(operation).or_else(|| match operation {
                    Operation::Read(Level::Session) => recent(Operation::Read(Level::Eventual)),
                    Operation::Write(Level::Session) => recent(Operation::Write(Level::Eventual)),
                    _ => None,
                });
                let calibrated = measured
                    .zip(model(operation, level, now, &costs))
                    .map(|(measured, now)| calibrate(measured, now, then));
                let median = calibrated.unwrap_or(then.network + then.local);
                Some((
                    operation,
                    Estimate {
                        median,
                        is_calibrated: calibrated.is_some(),
                    },
                ))
            };
            let offered = Operation::all().filter(|it| self.offers(*it, keyspace, region));
            let samples = self.regions.get(region);
            RegionEstimates {
                region: region.clone(),
                operations: offered.filter_map(estimate).collect(),
                now: samples.and_then(|it| {
                    it.quantile(
                        0.5,
                        "hansa_operation_seconds",
                        &[("keyspace", &keyspace.name)],
                    )
                }),
            }
        };
        let matrix = &self.then.matrix;
        let is_known = |it: &String| {
            self.regions.contains_key(it)
                || self.recent.contains_key(it)
                || self.then.added.contains(it)
        };
        let mut regions: Vec<&String> = matrix
            .regions
            .iter()
            .filter(|it| is_known(it) && self.then.accepts_clients(it))
            .collect();
        regions.sort();
        regions.into_iter().map(in_region).collect()
    }

    fn recent_median(
        &self,
        region: &str,
        operation: Operation,
        is_wanted: impl Fn(&RequestLatency) -> bool,
    ) -> Option<Duration> {
        let requests = self.recent.get(region)?.iter().flat_map(|it| &it.requests);
        let wanted = requests.filter(|it| {
            is_wanted(it) && Operation::of_labels(&it.command, &it.level) == Some(operation)
        });
        weighted_median(wanted.map(|it| (it.median_us, it.count)), REQUESTS_MIN)
    }

    fn local_costs(&self, keyspace: &KeyspaceInfo, region: &String) -> LocalCosts {
        // A hypothetical region is assumed to resemble the others.
        let like = self
            .recent
            .iter()
            .filter(|it| it.0 == region || !self.recent.contains_key(region));
        let of_nodes = |pick: fn(&RecentLatencies) -> Option<u32>| {
            weighted_median(
                like.clone()
                    .flat_map(|it| it.1)
                    .filter_map(pick)
                    .map(|it| (it, 1)),
                1,
            )
        };
        let is_local =
            |it: &RequestLatency| it.keyspace == keyspace.name && keyspace.regions.contains(region);
        LocalCosts {
            work: self
                .recent_median(region, Operation::Read(Level::Eventual), is_local)
                .unwrap_or(WORK),
            sync: of_nodes(|it| it.sync_us).unwrap_or(SYNC),
            hop: of_nodes(|it| it.neighbor_rtt_us)
                .filter(|_| keyspace.replicas > 1)
                .unwrap_or_default(),
        }
    }
}
