//! Compares Hansa's results with the performance targets for data that is larger than the cache.

use std::time::Duration;

use hansa_jepsen_cluster::MEMORY_ABOVE_CACHE_MIB;

use super::plan::{Database, Part, Plan, Workload};
use super::results::{CACHED_GET, Results, STRONG_GET, STRONG_PUT};
use crate::bench::bars::{Bar, MS, Threshold, Verdict};

/// The size for which the targets are stated.
const TARGET_ROWS: u64 = 2_000_000;
/// The rate at which a new replica must copy until it votes, in MB/s.
pub(in crate::bench) const COPY_MB_PER_SECOND_MIN: f64 = 150.0;
/// The rate of short scans (YCSB workload E), relative to MongoDB.
const SCANS_PER_MONGODB_MIN: f64 = 1.5;

const TIMES: &str = "times";

/// Returns a verdict for each target that was measured. With other settings than the targets', it is `undecided`.
pub(super) fn judge(plan: &Plan, all: &[Results]) -> Vec<Bar> {
    let standard = plan.value_bytes == 1000
        && plan.cache_mib == 256
        && plan.clients == 32
        && plan.read_latency(Part::Gets) == Duration::from_millis(2);
    let mut bars = Vec::new();
    for hansa in all.iter().filter(|it| it.database == Database::Hansa) {
        let rows = hansa.rows;
        let find = |database: Database, rows: u64| {
            let mut all = all.iter();
            all.find(|it| it.database == database && it.rows == rows)
        };
        let mongodb = find(Database::Mongodb, rows);
        let smaller = find(Database::Hansa, rows / 10);
        let ratio = |a: Option<f64>, b: Option<f64>| Some(a? / b?);
        let slowdown = |probe| Some(hansa.loaded_ms(probe)? - hansa.unloaded_ms(probe)?);
        let mut add = |name: &str, threshold: Threshold, measured: Option<f64>, applies: bool| {
            if measured.is_none() {
                return;
            }
            let mut bar = Bar::new(format!("{rows} rows: {name}"), threshold, measured, None);
            if !(standard && applies) {
                let why = "the target is for another size or other settings".to_owned();
                bar.verdict = Verdict::Undecided { why };
            }
            bars.push(bar);
        };

        let at_target_size = [
            (
                "gets of all clients, relative to one client",
                Threshold::at_least(20.0, TIMES),
                ratio(hansa.all_clients_rate(), hansa.one_client_rate()),
            ),
            (
                "gets of all clients, relative to MongoDB",
                Threshold::at_least(1.0, TIMES),
                ratio(
                    hansa.all_clients_rate(),
                    mongodb.and_then(Results::all_clients_rate),
                ),
            ),
            (
                "median get of a cached key under load",
                Threshold::at_most(2.0, MS),
                hansa.loaded_ms(CACHED_GET),
            ),
            (
                "latency that the load adds to a strong get",
                Threshold::at_most(10.0, MS),
                slowdown(STRONG_GET),
            ),
            (
                "latency that the load adds to a strong put",
                Threshold::at_most(10.0, MS),
                slowdown(STRONG_PUT),
            ),
            (
                "written per byte stored",
                Threshold::at_most(3.5, "bytes"),
                hansa.write_amplification(),
            ),
            (
                "load time, relative to MongoDB",
                Threshold::at_most(1.0, TIMES),
                ratio(
                    hansa.load_seconds(),
                    mongodb.and_then(Results::load_seconds),
                ),
            ),
            (
                "copy rate of a new replica",
                Threshold::at_least(COPY_MB_PER_SECOND_MIN, "MB/s"),
                hansa.vote_mb_per_second(),
            ),
        ];
        for (name, threshold, measured) in at_target_size {
            add(name, threshold, measured, rows == TARGET_ROWS);
        }
        for &distribution in &plan.distributions {
            let rate = |results: &Results| results.ycsb_rate(Workload::E, distribution);
            add(
                &format!("YCSB E {}, relative to MongoDB", distribution.name()),
                Threshold::at_least(SCANS_PER_MONGODB_MIN, TIMES),
                ratio(rate(hansa), mongodb.and_then(rate)),
                rows == TARGET_ROWS && plan.delayed.contains(&Part::Ycsb),
            );
        }
        add(
            "restart time, relative to a tenth of the rows",
            Threshold::at_most(2.0, TIMES),
            ratio(
                hansa.restart_seconds(),
                smaller.and_then(Results::restart_seconds),
            ),
            rows >= TARGET_ROWS,
        );
        add(
            "peak memory",
            Threshold::at_most((plan.cache_mib + MEMORY_ABOVE_CACHE_MIB) as f64, "MiB"),
            hansa.peak_memory_mib(),
            rows >= TARGET_ROWS,
        );
    }
    bars
}

#[cfg(test)]
mod tests {
    use super::super::plan::{Distribution, LoadWith};
    use super::super::results::{Copied, Loaded, Measurement, Restarted};
    use super::super::slow_reads::Reads;
    use super::*;

    fn plan() -> Plan {
        Plan {
            programs: Vec::new(),
            rows: Vec::new(),
            value_bytes: 1000,
            parts: Vec::new(),
            delayed: vec![Part::Gets],
            read_latency_ms: 2.0,
            cache_mib: 256,
            history_mib: None,
            load_with: LoadWith::Put,
            workloads: Vec::new(),
            distributions: Vec::new(),
            clients: 32,
            seconds: 1.0,
            warm_up_seconds: 0.0,
            within_seconds: 1,
            folder: ".".into(),
        }
    }

    /// Returns results in which the load and the restart both take `seconds`.
    fn results(database: Database, rows: u64, seconds: f64) -> Results {
        let load = Loaded {
            seconds,
            written_bytes: 3000 * rows,
            ..Loaded::default()
        };
        let reads = Reads::default();
        Results {
            load: Some(load),
            restart: Some(Restarted { seconds, reads }),
            ..Results::new(database, rows, 1000 * rows)
        }
    }

    fn decided(plan: &Plan, all: &[Results]) -> Vec<String> {
        let lines = judge(plan, all).into_iter().map(|bar| bar.line());
        lines.filter(|it| !it.starts_with("undecided")).collect()
    }

    #[test]
    fn only_measured_targets_with_the_standard_settings_are_decided() {
        let all = [
            results(Database::Hansa, TARGET_ROWS / 10, 1.0),
            results(Database::Hansa, TARGET_ROWS, 3.0),
            results(Database::Mongodb, TARGET_ROWS, 4.0),
        ];
        let lines = decided(&plan(), &all);
        let expected = [
            "met       2000000 rows: written per byte stored <= 3.50 bytes: 3.00",
            "met       2000000 rows: load time, relative to MongoDB <= 1.00 times: 0.75",
            "MISSED    2000000 rows: restart time, relative to a tenth of the rows <= 2.00 times: 3.00",
            "met       2000000 rows: peak memory <= 512.00 MiB",
        ];
        assert_eq!(lines.len(), expected.len(), "{lines:?}");
        for (line, start) in lines.iter().zip(expected) {
            assert!(line.starts_with(start), "{line}");
        }
        let larger_cache = Plan {
            cache_mib: 4096,
            ..plan()
        };
        assert!(decided(&larger_cache, &all).is_empty());
    }

    #[test]
    fn copy_is_judged_until_the_vote_and_scans_against_mongodb() {
        let with_scans = |database, per_second| Results {
            ycsb: vec![Measurement {
                workload: Workload::E,
                distribution: Distribution::Zipfian,
                clients: 32,
                per_second,
                operations: Vec::new(),
                probes: Vec::new(),
                reads_per_op: 0.0,
                read_bytes_per_op: 0.0,
                blocking_reads: None,
                written_bytes: 0,
                server_cpu_us_per_op: 0.0,
                generator_busy: 0.0,
            }],
            ..Results::new(database, TARGET_ROWS, 1000 * TARGET_ROWS)
        };
        let mut hansa = with_scans(Database::Hansa, 1400.0);
        hansa.copy = Some(Copied {
            seconds: 100.0,
            vote_seconds: 10.0,
            rows_seconds: None,
            has_history: true,
            reads: Reads::default(),
            vote_reads: Reads::default(),
            disk_bytes: 0,
            peak_memory_bytes: 0,
        });
        let plan = Plan {
            delayed: vec![Part::Gets, Part::Ycsb],
            distributions: vec![Distribution::Uniform, Distribution::Zipfian],
            ..plan()
        };
        let expected = [
            "met       2000000 rows: copy rate of a new replica >= 150.00 MB/s: 200.00 MB/s, 50.00 to spare",
            "MISSED    2000000 rows: YCSB E zipfian, relative to MongoDB >= 1.50 times: 1.40 times, by 0.10",
        ];
        let all = [hansa, with_scans(Database::Mongodb, 1000.0)];
        assert_eq!(decided(&plan, &all), expected);
    }
}
