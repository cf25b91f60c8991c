//! Runs the benchmarks against real processes, and checks their output and cleanup.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use hansa_jepsen_bench::bench::gaps::Fault;
use hansa_jepsen_bench::bench::keys::Share;
use hansa_jepsen_bench::bench::mix::{Kind, Mix, Weighted};
use hansa_jepsen_bench::bench::{self, ALL_REGIONS, Bench, Database, Load, Setup};
use hansa_jepsen_check::history::Level;
use hansa_jepsen_cluster::target::etcd;
use serde_json::Value;

use crate::setup::spec;
use crate::support;

/// The measured seconds of each run.
const TIME: u64 = 3;

/// Returns a command that starts `hansa-jepsen` with these arguments.
fn harness(words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa-jepsen"));
    command.args(words.split_whitespace());
    command
}

fn bench_with(words: &str) -> Output {
    let mut command = harness(&format!("bench --warm-up 1 --time {TIME} {words}"));
    command.arg("--bin").arg(support::program());
    command.output().unwrap()
}

/// The JSON of a run that succeeded, and its tables.
fn measured(words: &str) -> (Value, String) {
    let output = bench_with(words);
    let tables = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{words}: {tables}");
    let text = String::from_utf8(output.stdout).unwrap();
    (serde_json::from_str(&text).expect("one object"), tables)
}

fn rows<'a>(run: &'a Value, operation: &str) -> Vec<&'a Value> {
    let rows = run["rows"].as_array().unwrap().iter();
    rows.filter(|row| row["operation"] == operation).collect()
}

#[test]
fn an_open_loop_on_three_nodes_keeps_its_rate_and_reports_its_costs() {
    let words = "--json --wan 20,30,40 --rate 300 --clients 8 --mix get=1,put=1 --levels strong \
                 --keys 90 --keys-of own";
    let (json, tables) = measured(words);
    let run = &json["runs"][0];
    assert_eq!(run["schedule"], "open");
    assert_eq!(run["wan_ms"], serde_json::json!([20.0, 30.0, 40.0]));
    assert!(tables.contains("open loop, 300 per second"), "{tables}");
    for operation in ["get", "put"] {
        let rows = rows(run, operation);
        let regions: Vec<&str> = rows
            .iter()
            .map(|it| it["region"].as_str().unwrap())
            .collect();
        assert_eq!(regions, ["us-east", "eu-central", "ap-northeast", "all"]);
        for row in &rows {
            assert_eq!(row["level"], "strong");
            assert!(row["count"].as_u64().unwrap() > 0, "{row}");
            let limit = row["limit_ms"].as_f64().unwrap_or(20.0);
            let p50 = row["p50_ms"].as_f64().unwrap();
            // Nothing is faster than the link.
            assert!(p50 >= limit, "{row}");
            assert!(row["max_ms"].as_f64().unwrap() >= p50, "{row}");
        }
    }
    let due: u64 = ["get", "put"]
        .iter()
        .map(|operation| {
            let all = rows(run, operation).pop().unwrap();
            all["count"].as_u64().unwrap() + all["failed"].as_u64().unwrap()
        })
        .sum();
    let left = run["not_begun"].as_u64().unwrap();
    let wanted = 300 * TIME;
    assert!(
        (wanted * 8 / 10..wanted * 12 / 10).contains(&(due + left)),
        "{due} were due and {left} not begun, of about {wanted}"
    );
    for cost in [
        "server_cpu_us_per_op",
        "generator_cpu_us_per_op",
        "sync_p50_ms",
    ] {
        assert!(run[cost].as_f64().unwrap() > 0.0, "{cost}: {run}");
    }
    let drivers = &json["driver_cpu"][0];
    assert_eq!(drivers["series"], run["series"]);
    let busiest = drivers["busiest_us_per_op"].as_f64().unwrap();
    assert!(
        busiest > 0.0 && busiest < drivers["us_per_op"].as_f64().unwrap(),
        "{drivers}"
    );
    assert!(
        tables.contains("CPU time of the driver threads"),
        "{tables}"
    );
    let resident = run["resident_bytes"].as_array().unwrap();
    assert_eq!(resident.len(), 3);
    assert!(resident.iter().all(|it| it.as_u64().unwrap() > 1 << 20));
}

#[test]
fn an_injected_sync_latency_delays_every_durable_put() {
    let (json, _) = measured("--json --wan 0 --clients 1 --keys 9 --mix put --sync-latency 4");
    let run = &json["runs"][0];
    assert_eq!(json["sync_latency_ms"], 4.0);
    assert!(run["sync_p50_ms"].as_f64().unwrap() >= 4.0, "{run}");
    let all = rows(run, "put").pop().unwrap();
    assert!(all["p50_ms"].as_f64().unwrap() >= 4.0, "{all}");
}

#[test]
fn every_operation_is_served() {
    for (words, operations) in [
        (
            "--mix f --levels session",
            &["get", "read-modify-write"][..],
        ),
        ("--mix e --levels eventual --keys 300", &["scan", "insert"]),
        ("--mix e --levels strong --keys 300", &["scan", "insert"]),
        ("--mix d --clients 2,0,0", &["get", "insert"]),
        (
            "--mix cas,incr --levels strong --keys 900 --keys-of elsewhere",
            &["cas", "incr"],
        ),
    ] {
        let (json, tables) = measured(&format!("--json --wan 0 {words}"));
        for operation in operations {
            let rows = rows(&json["runs"][0], operation);
            let all = rows.last().unwrap();
            assert_eq!(all["region"], "all");
            assert!(all["count"].as_u64().unwrap() > 0, "{words}: {tables}");
            assert_eq!(all["failed"], 0, "{words}: {tables}");
        }
    }
}

#[test]
fn repair_is_measured_without_a_cluster() {
    let run = |words: &str| harness(&format!("bench {words}")).output().unwrap();
    let output = run("repair --keys 1000 --json");
    assert!(output.status.success(), "{output:?}");
    let json: Value = serde_json::from_slice(&output.stdout).expect("one object");
    let points = json["points"].as_array().unwrap();
    let sizes: Vec<&Value> = points.iter().map(|it| &it["differences"]).collect();
    assert_eq!(sizes, [10, 100, 1000]);
    assert_eq!(json["bars"][0]["verdict"], "met");
    assert_eq!(json["bars"][4]["verdict"], "undecided");
    let table = String::from_utf8(run("repair --keys 10").stdout).unwrap();
    assert!(
        table.contains("Merkle bytes") && table.contains("met "),
        "{table}"
    );
    // `repair` rejects the options of a load.
    assert_eq!(run("--clients 3 repair").status.code(), Some(2));
}

#[test]
fn two_databases_are_measured_side_by_side() {
    if etcd::installed().is_none() {
        println!("not run: etcd is not installed (Debian: apt-get install etcd-server)");
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let [saved, chart, redrawn] =
        ["saved.json", "chart.svg", "redrawn.svg"].map(|it| folder.path().join(it));
    let words = "--json --target hansa,etcd --wan 5 --mix cas,get --levels strong --keys 300";
    let (json, tables) = measured(&format!("{words} --chart {}", chart.display()));
    assert_eq!(json["driver_cpu"].as_array().unwrap().len(), 1);

    let chart = std::fs::read_to_string(chart).unwrap();
    assert!(chart.contains("Strong get of etcd in us-east"), "{chart}");
    std::fs::write(&saved, json.to_string()).unwrap();
    let mut command = harness("bench chart");
    let output = command.args([&saved, &redrawn]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let redrawn = std::fs::read_to_string(redrawn).unwrap();
    assert!(
        redrawn.contains("Strong get of etcd in us-east"),
        "{redrawn}"
    );

    let targets: Vec<&Value> = json["runs"].as_array().unwrap().iter().collect();
    let names: Vec<&Value> = targets.iter().map(|run| &run["target"]).collect();
    assert_eq!(names, ["hansa", "etcd"]);
    for run in targets {
        for operation in ["cas", "get"] {
            let rows = rows(run, operation);
            let all = rows.last().unwrap();
            assert!(all["count"].as_u64().unwrap() > 0, "{tables}");
            assert_eq!(all["failed"], 0, "{tables}");
        }
    }
    let lines = tables.lines().filter(|line| line.contains("us-east"));
    let lines: Vec<&str> = lines.collect();
    assert_eq!(lines.len(), 4, "{tables}");
    assert!(lines[0].contains("hansa") && lines[1].contains("etcd"));
}

#[test]
fn redis_serves_from_its_replicas_and_writes_through_its_primary() {
    let words = "--json --target redis --wan 60 --clients 2 --mix get,put,cas,incr \
                 --levels eventual,strong --keys 300";
    let output = bench_with(words);
    let told = String::from_utf8(output.stderr).unwrap();
    if told.contains("there is no redis-server in PATH") {
        println!("not run: redis is not installed (Debian: apt-get install redis-server)");
        return;
    }
    assert!(output.status.success(), "{told}");
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    let run = &json["runs"][0];
    let p50 = |operation: &str, level: &str, region: &str| {
        let rows = rows(run, operation).into_iter();
        let found = rows.filter(|it| it["level"] == level && it["region"] == region);
        let found: Vec<&Value> = found.collect();
        assert_eq!(found[0]["failed"], 0, "{told}");
        found[0]["p50_ms"].as_f64().unwrap()
    };
    // A replica answers locally, but the primary in another region is a round trip away.
    assert!(p50("get", "eventual", "eu-central") < 60.0, "{told}");
    assert!(p50("get", "strong", "eu-central") >= 60.0, "{told}");
    // The primary waits for a replica. Other regions also pay the round trip to the primary.
    assert!(p50("put", "strong", "us-east") >= 60.0, "{told}");
    assert!(p50("cas", "strong", "ap-northeast") >= 120.0, "{told}");
    assert!(p50("incr", "eventual", "us-east") < 60.0, "{told}");
    assert_eq!(run["resident_bytes"].as_array().unwrap().len(), 3);
}

#[test]
fn a_series_measures_each_size_on_a_cluster_of_its_own() {
    let (json, tables) = measured("--json --wan 0 --series clients=1,8 --mix c --keys 50");
    let series = &json["series"];
    assert_eq!(series["dimension"], "clients");
    let points = series["points"].as_array().unwrap();
    let values: Vec<&Value> = points.iter().map(|it| &it["value"]).collect();
    assert_eq!(values, [1, 8]);
    for (point, run) in points.iter().zip(json["runs"].as_array().unwrap()) {
        assert!(point["per_second"].as_f64().unwrap() > 0.0, "{tables}");
        assert!(point["resident_bytes"].as_u64().unwrap() > 1 << 20);
        let name = format!("clients {}", point["value"]);
        assert_eq!(run["series"], name);
        assert_eq!(run["clients"], serde_json::json!(vec![&point["value"]; 3]));
    }
    let (json, tables) = measured("--json --wan 0 --series keys=50,60 --within 1");
    assert_eq!(json["series"]["points"], serde_json::json!([]));
    assert!(
        tables.contains("60                hansa  not measured"),
        "{tables}"
    );
}

#[test]
fn a_lost_region_causes_a_gap_in_the_others_and_recovers() {
    let spec = spec().with_round_trip(Duration::from_millis(20));
    let setup = Setup {
        history: true,
        layout: spec.layout,
        round_trips: spec.round_trips,
        engine: spec.engine,
        program: spec.program,
    };
    let load = Load {
        clients: vec![1; setup.layout.regions],
        // Even a debug build on a slow machine sustains this rate while other tests run.
        rate: Some(20.0),
        warm_up: Duration::ZERO,
        time: Duration::from_secs(1),
        seed: 1,
        mix: Mix::only(Kind::Get),
        levels: Weighted::only(Level::Strong),
        keys: 90,
        skew: 0.0,
        share: Share::All,
        value_bytes: 100,
    };
    let generator = bench::generator().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut bench = Bench::start(Database::Hansa, &setup, generator.handle())
            .await
            .unwrap();
        for fault in Fault::ALL {
            let loss = bench.lose(fault, &load).await.unwrap();
            assert_eq!((loss.fault, loss.region.as_str()), (fault, "us-east"));
            // Two operations, two surviving regions, and two key sets (all keys, and the lost region's keys).
            assert_eq!(loss.gaps.len(), 8);
            for gap in &loss.gaps {
                // One of each kind is due every 50 ms.
                assert!(
                    gap.longest_ms >= 10.0 && gap.longest_ms < 12_000.0,
                    "{gap:?}"
                );
                assert!(gap.done > gap.failed, "{gap:?}");
            }
        }
        let (after, _) = bench.measure("after", &load).await.unwrap();
        assert_eq!(after.row(Kind::Get, ALL_REGIONS).unwrap().failed, 0);
        bench.stop().await.unwrap();
    });
    generator.shutdown_background();
}

#[test]
fn a_report_is_written_in_addition_to_the_tables() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("out.html");
    let words = format!("--wan 0 --clients 1 --mix c --report {}", path.display());
    let output = bench_with(&words);
    assert!(output.status.success(), "{output:?}");
    let page = std::fs::read_to_string(&path).unwrap();
    for part in [
        "hansa 0.",
        "eventual get: latency by percentile",
        "Disk sync",
        "busiest driver",
    ] {
        assert!(page.contains(part), "{part}");
    }
}

#[test]
fn unsupported_benchmarks_are_rejected_before_any_process_starts() {
    for (words, part) in [
        ("--target hansa,etcd --mix incr", "no counters"),
        ("--target redis --mix e", "cannot scan keys in order"),
        ("--clients 1,2", "lists 2 regions"),
        ("--keys-of elsewhere --rate 5", "once"),
    ] {
        let output = bench_with(words);
        assert_eq!(output.status.code(), Some(2), "{words}");
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(told.contains(part), "{words}: {told}");
        assert!(output.stdout.is_empty(), "{words}");
    }
}

/// The `--json` output of a `bench` subcommand. Its exit code also depends on timing, which must not decide a test.
fn json_of(words: &str, more: &[PathBuf]) -> Value {
    let mut command = harness(words);
    command.args(more).args(["--json", "--bin"]);
    let output = command.arg(support::program()).output().unwrap();
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
}

#[test]
fn growing_and_copying_are_measured() {
    let json = json_of("bench grow --nodes 1 --time 1 --keys 2000 --rounds 1", &[]);
    assert!(json["steady"]["during"]["per_second"].as_f64().unwrap() > 0.0);
    assert!(json["copies"][0]["copy_seconds"].as_f64().unwrap() > 0.0);
    assert_eq!(json["bars"].as_array().unwrap().len(), 5);
}

#[test]
fn large_measures_every_part_and_deletes_its_data() {
    let folder = tempfile::tempdir().unwrap();
    // With less than 1 MiB, a node that stops would leave the rows in its journal.
    let json = json_of(
        "bench large --target hansa --rows 2000 --load-with atomic --time 0.05 --warm-up 0 --clients 4 --dir",
        &[folder.path().to_owned()],
    );
    assert_eq!(json["not_measured"], serde_json::json!([]));
    let results = &json["results"][0];
    for part in ["load", "restart", "copy"] {
        assert!(results[part]["seconds"].as_f64().unwrap() > 0.0, "{part}");
    }
    let copy = &results["copy"];
    assert!(copy["vote_seconds"].as_f64().unwrap() <= copy["seconds"].as_f64().unwrap());
    assert_eq!(copy["has_history"], true, "{copy}");
    // The history holds each value once more, and the rest of the store holds the rows.
    let bytes = |field: &str| results["load"][field].as_u64().unwrap();
    assert!(bytes("history_bytes") >= 2_000_000, "{results}");
    assert!(
        bytes("disk_bytes") >= bytes("history_bytes") + 2_000_000,
        "{results}"
    );
    // The node's reads pass through the library that delays them.
    assert!(results["restart"]["reads"]["calls"].as_u64().unwrap() > 0);
    assert_eq!(results["probed"]["clients"], 4);
    assert_eq!(results["ycsb"].as_array().unwrap().len(), 8);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn large_lists_what_its_time_limit_cancels_and_deletes_its_data() {
    let folder = tempfile::tempdir().unwrap();
    let json = json_of(
        "bench large --target hansa --rows 100 --parts gets --time 3600 --within 1 --dir",
        &[folder.path().to_owned()],
    );
    let reason = json["not_measured"][0].as_str().unwrap();
    assert!(reason.contains("time limit"), "{reason}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn changes_are_streamed_and_replayed() {
    let json = json_of(
        "bench streams --target hansa --puts 20 --readers 300 --replayed 500",
        &[],
    );
    let measured = &json["measured"]["hansa"];
    assert!(measured["last_reader_ms"].as_f64().unwrap() > 0.0, "{json}");
    assert!(measured["replayed_per_second"].as_f64().unwrap() > 0.0);
    assert_eq!(json["bars"].as_array().unwrap().len(), 2);
}

#[test]
fn versions_are_compared_at_each_level_and_over_a_delayed_link() {
    let loads = "eventual-put,session-get,delayed-insert,delayed-get";
    let words = format!("bench versions --rounds 1 --time 1 --loads {loads}");
    let json = json_of(&words, &[support::program()]);
    let bars = json["bars"].as_array().unwrap();
    assert_eq!(bars.len(), 2);
    assert!(bars.iter().all(|it| it["measured"].as_f64().unwrap() > 0.0));
    // Each load compares its throughput or latency, server CPU and driver CPU.
    let ratios = json["ratios"].as_array().unwrap();
    assert_eq!(ratios.len(), 4 * 3);
    for ratio in ratios {
        assert!(ratio["now"].as_f64().unwrap() > 0.0, "{ratio}");
    }
}

#[test]
fn heartbeats_and_etags_do_not_grow_with_restarts_and_deletions() {
    let json = json_of(
        "bench age --shards 16 --restarts 12 --deletions 300 --rest 1",
        &[],
    );
    assert_eq!(json["old"]["etag_bytes"], json["new"]["etag_bytes"]);
    let sent = |cluster: &str| json[cluster]["idle_bytes"].as_f64().unwrap();
    assert!(sent("old") < 1.5 * sent("new"), "{json}");
}

#[test]
fn transactions_are_measured_in_every_region() {
    let json = json_of(
        "bench transactions --parts latency,fairness,checkout,sale --samples 1 --time 1",
        &[],
    );
    assert_eq!(json["failures"].as_array().unwrap().len(), 0, "{json}");
    assert_eq!(json["bars"].as_array().unwrap().len(), 3 * 4 + 1 + 3 + 1);
    assert_eq!(json["checkout"]["regions"].as_array().unwrap().len(), 3);
    let sold = |field: &str| json["sale"]["sell_out"][field].as_u64().unwrap();
    assert_eq!(sold("orders"), sold("units"));
}

#[test]
fn get_item_is_compared_with_the_native_get() {
    let json = json_of("bench dynamodb --parts native --rounds 1 --clients 2", &[]);
    assert_eq!(json["failures"], serde_json::json!([]));
    for api in ["get_item", "native_get"] {
        for figure in ["per_second", "server_cpu_us"] {
            let value = json["native"][api][0][figure].as_f64().unwrap();
            assert!(value > 0.0, "{api} {figure}: {json}");
        }
    }
    assert_eq!(json["bars"].as_array().unwrap().len(), 2);
}

#[test]
fn dynamodb_import_is_compared_with_the_native_import() {
    let json = json_of("bench dynamodb --parts import --items 50", &[]);
    assert_eq!(json["failures"], serde_json::json!([]));
    for rate in ["dynamodb", "kv_eventual", "kv_strong"] {
        assert!(json["import"][rate].as_f64().unwrap() > 0.0, "{json}");
    }
}

#[test]
fn query_is_compared_with_the_native_scan() {
    let json = json_of("bench dynamodb --parts query --rounds 1 --clients 2", &[]);
    assert_eq!(json["failures"], serde_json::json!([]));
    for api in ["query", "native_scan"] {
        for figure in ["per_second", "server_cpu_us"] {
            let value = json["query"][api][0][figure].as_f64().unwrap();
            assert!(value > 0.0, "{api} {figure}: {json}");
        }
    }
}

#[test]
fn cpu_time_is_measured_without_and_with_a_light_load() {
    let json = json_of(
        "bench idle --parts idle,puts --rate 30 --keys 90 --time 1 --warm-up 0",
        &[],
    );
    assert_eq!(json["failures"], serde_json::json!([]));
    let (idle, puts) = (&json["usage"][0], &json["usage"][1]);
    assert_eq!(idle["part"], "idle");
    assert_eq!(idle["per_second"], 0.0);
    assert!(puts["cpu_percent"].as_f64().unwrap() > 0.0, "{json}");
}

#[test]
fn busy_links_and_idle_tables_are_measured() {
    let json = json_of(
        "bench links --parts import,link-overload,idle-tables --mbit 10 --time 1 --tables 2",
        &[],
    );
    assert_eq!(json["failures"], serde_json::json!([]));
    assert_eq!(json["bars"].as_array().unwrap().len(), 3 + 2 + 1);
    // A transfer cannot beat the limit, however fast the machine is.
    let share = json["transfers"][0]["share_percent"].as_f64().unwrap();
    assert!(share > 0.0 && share <= 100.0, "{json}");
    let overload = |field: &str| json["overloads"][0][field].as_f64().unwrap();
    assert!(
        overload("offered_per_second") > 2.0 * overload("peak_per_second"),
        "{json}"
    );
    assert!(
        json["idle_tables"]["bytes_per_second"].as_f64().unwrap() > 0.0,
        "{json}"
    );
}
