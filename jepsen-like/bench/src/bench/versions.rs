//! Compares two Hansa binaries by running the same loads on a cluster of each in alternating rounds.
//!
//! Loads without delay saturate the CPU, and compare throughput and CPU time. Loads over a delayed link have few
//! clients, and compare the latency that a node adds to the link.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use hansa_client::Consistency::{Eventual, Session, Strong};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;
use serde::Serialize;

use super::document::{Facts, version_of};
use super::figures::median;
use super::peer::Setup;
use super::turns::{
    Action, Cluster, Document, DriverRounds, Figures, Load, Operation, Samples, stop,
};

/// The minimum throughput, relative to the earlier binary.
pub(super) const THROUGHPUT_RATIO_MIN: f64 = 0.98;
/// The round trip of the delayed link. It is short, so that a round has many samples.
const LINK: Duration = Duration::from_millis(20);
/// The number of clients per node over the delayed link. With more, the latency would include queueing.
const DELAYED_CLIENTS: usize = 2;

/// The index of the current binary's cluster and load.
const NOW: usize = 0;
/// The index of the earlier binary's cluster and load.
const BEFORE: usize = 1;

/// A load that runs on both binaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    /// Eventual puts without delay.
    EventualPut,
    /// Eventual gets without delay.
    EventualGet,
    /// Session puts without delay.
    SessionPut,
    /// Session gets without delay.
    SessionGet,
    /// Strong puts without delay.
    StrongPut,
    /// Strong gets without delay.
    StrongGet,
    /// Strong puts over a delayed link, to keys that the same node wrote last.
    DelayedPut,
    /// Strong puts over a delayed link, to new keys.
    DelayedInsert,
    /// Strong gets over a delayed link.
    DelayedGet,
}

impl Workload {
    pub(super) fn is_delayed(self) -> bool {
        matches!(
            self,
            Workload::DelayedPut | Workload::DelayedInsert | Workload::DelayedGet
        )
    }

    /// The names of the load on the current binary and on the earlier binary.
    fn names(self) -> [&'static str; 2] {
        match self {
            Workload::EventualPut => ["put, eventual", "put, eventual, before"],
            Workload::EventualGet => ["get, eventual", "get, eventual, before"],
            Workload::SessionPut => ["put, session", "put, session, before"],
            Workload::SessionGet => ["get, session", "get, session, before"],
            Workload::StrongPut => ["put, strong", "put, strong, before"],
            Workload::StrongGet => ["get, strong", "get, strong, before"],
            Workload::DelayedPut => ["put, strong, delayed", "put, strong, delayed, before"],
            Workload::DelayedInsert => {
                ["insert, strong, delayed", "insert, strong, delayed, before"]
            }
            Workload::DelayedGet => ["get, strong, delayed", "get, strong, delayed, before"],
        }
    }

    /// The load on the current binary and on the earlier binary.
    fn loads(self) -> [Load; 2] {
        let (level, action) = match self {
            Workload::EventualPut => (Eventual, Action::Put),
            Workload::EventualGet => (Eventual, Action::Get),
            Workload::SessionPut => (Session, Action::Put),
            Workload::SessionGet => (Session, Action::Get),
            Workload::StrongPut | Workload::DelayedPut => (Strong, Action::Put),
            Workload::StrongGet | Workload::DelayedGet => (Strong, Action::Get),
            Workload::DelayedInsert => (Strong, Action::Insert),
        };
        let operation = Operation {
            keyspace: REGISTERS,
            level,
            action,
        };
        [NOW, BEFORE].map(|side| {
            let mut load = Load::new(self.names()[side], side, operation);
            if self.is_delayed() {
                load.clients_per_node = DELAYED_CLIENTS;
            }
            load
        })
    }
}

/// Two loads that were measured in alternating turns.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair {
    /// The load that a [`Comparison`] calls `now`, and the load that it calls `before`.
    pub(super) names: [&'static str; 2],
    /// Whether the loads ran over the delayed link.
    pub(super) is_delayed: bool,
    /// The target for the ratio of the throughputs.
    pub(super) throughput_min: Option<f64>,
}

/// A figure that is compared between the binaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Metric {
    PerSecond,
    ServerCpuUs,
    DriverCpuUs,
    P50OverLinkMs,
}

impl Metric {
    fn label(self) -> &'static str {
        match self {
            Metric::PerSecond => "operations per second",
            Metric::ServerCpuUs => "server CPU, us/op",
            Metric::DriverCpuUs => "driver CPU, us/op",
            Metric::P50OverLinkMs => "p50 over the link, ms",
        }
    }

    /// The figure of a load in each round. `None` if it is missing in any round.
    fn by_round(self, samples: &Samples, load: &str) -> Option<Vec<f64>> {
        let figure: fn(&Figures) -> f64 = match self {
            Metric::PerSecond => |it| it.per_second,
            Metric::ServerCpuUs => |it| it.cpu_us,
            Metric::P50OverLinkMs => |it| it.p50_ms - LINK.as_secs_f64() * 1000.0,
            Metric::DriverCpuUs => {
                return samples.driver_cpu_us.get(load)?.iter().copied().collect();
            }
        };
        Some(samples.rounds.get(load)?.iter().map(figure).collect())
    }
}

/// One figure of the current binary, relative to the earlier binary.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Ratio {
    /// The name of the load on the current binary.
    load: &'static str,
    metric: Metric,
    /// The median figure of the earlier binary.
    before: f64,
    /// The median figure of the current binary.
    now: f64,
    /// The median of the rounds' ratios.
    median: f64,
    /// The lowest ratio of any round.
    min: f64,
    /// The highest ratio of any round.
    max: f64,
}

impl Ratio {
    fn new(names: [&'static str; 2], metric: Metric, samples: &Samples) -> Option<Ratio> {
        let now = metric.by_round(samples, names[NOW])?;
        let before = metric.by_round(samples, names[BEFORE])?;
        let ratios = || now.iter().zip(&before).map(|(a, b)| a / b);
        Some(Ratio {
            load: names[NOW],
            metric,
            before: median(before.iter().copied()),
            now: median(now.iter().copied()),
            median: median(ratios()),
            min: ratios().reduce(f64::min)?,
            max: ratios().reduce(f64::max)?,
        })
    }
}

/// The JSON output of `bench versions`: the fields of a [`Document`], the CPU time of the driver threads, and the ratios.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    #[serde(flatten)]
    pub(crate) document: Document,
    /// The round trip of the delayed loads.
    link_ms: f64,
    /// The CPU time of all driver threads per operation in each round, by the name of the load.
    driver_cpu_us: DriverRounds,
    ratios: Vec<Ratio>,
}

impl Comparison {
    fn new(facts: Facts, workloads: &[Workload], samples: Samples) -> Comparison {
        let pair = |workload: &Workload| Pair {
            names: workload.names(),
            is_delayed: workload.is_delayed(),
            throughput_min: (!workload.is_delayed()).then_some(THROUGHPUT_RATIO_MIN),
        };
        let pairs: Vec<Pair> = workloads.iter().map(pair).collect();
        Comparison::of_pairs(facts, &pairs, samples)
    }

    pub(super) fn of_pairs(facts: Facts, pairs: &[Pair], samples: Samples) -> Comparison {
        let mut ratios = Vec::new();
        for pair in pairs {
            let speed = match pair.is_delayed {
                true => Metric::P50OverLinkMs,
                false => Metric::PerSecond,
            };
            let metrics = [speed, Metric::ServerCpuUs, Metric::DriverCpuUs].into_iter();
            ratios.extend(metrics.filter_map(|metric| Ratio::new(pair.names, metric, &samples)));
        }
        let mut document = Document::new(facts, samples.rounds);
        for pair in pairs {
            if let Some(bound) = pair.throughput_min {
                document.add_bar("throughput", |it| it.per_second, pair.names, bound);
            }
        }
        Comparison {
            document,
            link_ms: LINK.as_secs_f64() * 1000.0,
            driver_cpu_us: samples.driver_cpu_us,
            ratios,
        }
    }

    /// The figures of each load, and a table of the ratios.
    pub(crate) fn text(&self) -> String {
        let mut out = self.document.text();
        out += &format!(
            "\n{:<24} {:<22} {:>10} {:>10} {:>6}  range of the rounds\n",
            "load", "measurement", "before", "now", "ratio"
        );
        for ratio in &self.ratios {
            let decimals = match ratio.metric {
                Metric::PerSecond => 0,
                Metric::ServerCpuUs | Metric::DriverCpuUs => 1,
                Metric::P50OverLinkMs => 2,
            };
            out += &format!(
                "{:<24} {:<22} {:>10.decimals$} {:>10.decimals$} {:>6.2}  {:.2} to {:.2}\n",
                ratio.load,
                ratio.metric.label(),
                ratio.before,
                ratio.now,
                ratio.median,
                ratio.min,
                ratio.max,
            );
        }
        if self.driver_cpu_us.values().flatten().any(Option::is_none) {
            out += "driver CPU was not measured, because a server process has no driver thread\n";
        }
        out + "\n"
    }
}

/// Measures `count` rounds of these loads on both binaries. In each round, each load runs for `time`.
///
/// # Errors
/// When a cluster does not start, or rejects an operation.
pub(crate) async fn compare(
    setup: &Setup,
    mut facts: Facts,
    before: &Path,
    workloads: &[Workload],
    count: u64,
    time: Duration,
) -> Result<Comparison> {
    let mut samples = Samples::default();
    for (delayed, round_trip) in [(false, Duration::ZERO), (true, LINK)] {
        if !workloads.iter().any(|it| it.is_delayed() == delayed) {
            continue;
        }
        let current = setup.spec().with_round_trip(round_trip);
        let earlier = Spec {
            program: Some(before.to_owned()),
            ..current.clone()
        };
        earlier.binary()?;
        let mut clusters = vec![Cluster::start(current, None).await?];
        clusters.push(Cluster::start(earlier, None).await?);
        for workload in workloads.iter().filter(|it| it.is_delayed() == delayed) {
            samples
                .measure(&mut clusters, &workload.loads(), count, time)
                .await?;
        }
        stop(clusters).await?;
    }
    facts
        .versions
        .extend(version_of(before).map(|version| ("hansa, before", version)));
    Ok(Comparison::new(facts, workloads, samples))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three rounds of a load, in each of which all figures have the same value.
    fn samples(workload: Workload, now: [f64; 3], before: [f64; 3]) -> Samples {
        let mut samples = Samples::default();
        for (name, values) in workload.names().into_iter().zip([now, before]) {
            let figures = values.map(|value| Figures {
                per_second: value,
                p50_ms: value,
                p99_ms: value,
                cpu_us: value,
            });
            samples.rounds.insert(name, figures.to_vec());
            samples
                .driver_cpu_us
                .insert(name, values.map(Some).to_vec());
        }
        samples
    }

    #[test]
    fn ratios_pair_the_rounds_and_report_their_range() {
        let workload = Workload::EventualPut;
        let samples = samples(workload, [10.0, 40.0, 30.0], [20.0, 10.0, 40.0]);
        let comparison = Comparison::new(Facts::default(), &[workload], samples);
        let json = serde_json::to_value(&comparison).unwrap();
        let expected = serde_json::json!({
            "load": "put, eventual", "metric": "driver_cpu_us",
            "before": 20.0, "now": 30.0, "median": 0.75, "min": 0.5, "max": 4.0,
        });
        assert_eq!(json["ratios"][2], expected);
        assert_eq!(json["bars"][0]["measured"], 0.75);
        assert!(comparison.text().contains("0.75  0.50 to 4.00"));
    }

    #[test]
    fn delayed_loads_compare_the_latency_above_the_link_and_have_no_target() {
        let workload = Workload::DelayedPut;
        let mut samples = samples(workload, [22.0; 3], [24.0; 3]);
        samples
            .driver_cpu_us
            .insert(workload.names()[BEFORE], vec![None; 3]);
        let comparison = Comparison::new(Facts::default(), &[workload], samples);
        let metrics: Vec<Metric> = comparison.ratios.iter().map(|it| it.metric).collect();
        assert_eq!(metrics, [Metric::P50OverLinkMs, Metric::ServerCpuUs]);
        assert!((comparison.ratios[0].median - 0.5).abs() < 1e-9);
        assert!(comparison.document.bars.is_empty());
        assert!(comparison.text().contains("driver CPU was not measured"));
    }
}
