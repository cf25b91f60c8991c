//! Point-in-time restores equal a model of the history, although nodes and backup processes were killed, while a node, a zone or a
//! region stays down, and after all nodes are lost.
//!
//! `history/workload.rs` writes every value type from several nodes, and `history/model.rs` computes the states that are possible
//! at a time. The tests wait for events only, so a slow machine changes the history but not the verdict.

mod cluster;
mod model;
mod workload;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::future::join_all;
use hansa_client::{Client, Consistency, Error, Row};
use serde_json::Value as Json;
use tokio::task::JoinSet;

use self::cluster::{
    ARCHIVE_KEY, COMMAND_PAUSE, Cluster, HOME, REGIONS, THREE_REGIONS, THREE_ZONES,
};
use self::model::Write;
use self::workload::Recorder;
use crate::weed;
use crate::world::until;

/// The keyspaces that are backed up, with their settings.
const KEYSPACES: [(&str, &str); 9] = [
    ("registers", "type = 'register'"),
    ("patients", "type = 'register', encrypted_by = 'people'"),
    ("maps", "type = 'map'"),
    ("counters", "type = 'counter'"),
    ("quotas", "type = 'quota'"),
    ("sets", "type = 'set'"),
    ("multis", "type = 'multi'"),
    ("distincts", "type = 'distinct'"),
    ("bundles", "type = 'bundle'"),
];

/// The data subject that is erased. The model does not know it, so every restore must omit it.
const ERASED: &str = "erased";

const RULES: &str = "roles.reader = [{ may = ['read'], keyspace = 'patients', from = ['eu'] }]\nusers.clinic.roles = ['reader']";

/// How long a node may take to show all rows that another node has acknowledged.
const CONVERGES_WITHIN: Duration = Duration::from_secs(20);

/// The keyspaces of the topology file, for restores to this number of times. It declares most targets, because each new keyspace costs a
/// topology change. `home` has the regions that hold the keys of data subjects.
fn topology(times: usize, home: &[&str], replicas: u8) -> Vec<String> {
    let table = |name: &str, settings: &str, shards: u8| {
        format!("{{ name = '{name}', {settings}, shards = {shards}, replicas = {replicas} }}")
    };
    let mut tables = vec![
        table("clocks", "type = 'register'", 1),
        table("people", &format!("type = 'keys', regions = {home:?}"), 1),
    ];
    for (index, (name, settings)) in KEYSPACES.into_iter().enumerate() {
        tables.push(table(name, settings, 3));
        // For each time, one restore has to create its target.
        for time in (0..times).filter(|it| *it != index) {
            tables.push(table(&format!("{name}-{time}"), settings, 1));
        }
    }
    tables
}

/// Waits until each of the regions has made a new acknowledged write to each of its keyspaces.
async fn await_writes(recorder: &Recorder, regions: &[&str]) {
    let since_ms = recorder.clock_ms();
    for region in regions {
        for (keyspace, _) in KEYSPACES {
            if keyspace == "patients" && !HOME.contains(region) {
                continue;
            }
            until(&format!("a write to {keyspace} in {region}"), async || {
                let history = recorder.history.lock().unwrap();
                let mut recent = history
                    .iter()
                    .filter(|it| it.earliest_ms > since_ms && it.latest_ms.is_some());
                recent.any(|it| it.region == *region && it.keyspace == keyspace)
            })
            .await;
        }
    }
}

/// Makes the writers finish their rounds, and waits until at most this number of them is left.
async fn stop_writers(recorder: &Recorder, writers: &mut JoinSet<()>, left: usize) {
    recorder.stop();
    until("the writers", async || {
        if let Some(ended) = writers.try_join_next() {
            ended.unwrap();
        }
        writers.len() <= left
    })
    .await;
}

/// The times to which all keyspaces can be restored.
struct Restorable {
    from_ms: u64,
    to_ms: u64,
    /// The last time that has the writes of all regions, or 0.
    complete_to_ms: u64,
    /// The regions that the last time lacks in some keyspace.
    missing: BTreeSet<String>,
}

/// Panics if the archive has a gap.
async fn restorable(cluster: &Cluster) -> Option<Restorable> {
    let line = format!("backup list {} --json", cluster.archive);
    let list: Json = serde_json::from_str(&cluster.sink(&line).await).unwrap();
    let mut all = Restorable {
        from_ms: 0,
        to_ms: u64::MAX,
        complete_to_ms: u64::MAX,
        missing: BTreeSet::new(),
    };
    for (name, _) in KEYSPACES {
        let mut keyspaces = list["keyspaces"].as_array().unwrap().iter();
        let keyspace = keyspaces.find(|it| it["name"] == name)?;
        let ranges = keyspace["restorable"].as_array().unwrap();
        assert!(
            ranges.len() <= 1 && keyspace["gaps"].as_array().unwrap().is_empty(),
            "{keyspace}"
        );
        let range = ranges.first()?;
        all.from_ms = all.from_ms.max(range["from_ms"].as_u64().unwrap());
        all.to_ms = all.to_ms.min(range["to_ms"].as_u64().unwrap());
        let complete_to_ms = range["complete_to_ms"].as_u64().unwrap_or(0);
        all.complete_to_ms = all.complete_to_ms.min(complete_to_ms);
        for missing in range["missing_regions"].as_array().unwrap() {
            let region = missing["region"].as_str().unwrap();
            all.missing.insert(region.to_owned());
        }
    }
    Some(all)
}

/// Waits until the restorable times meet a condition.
async fn await_archive(cluster: &Cluster, holds: impl Fn(&Restorable) -> bool) -> Restorable {
    let mut times = None;
    until("the archive to advance", async || {
        tokio::time::sleep(COMMAND_PAUSE).await;
        times = restorable(cluster).await;
        times.as_ref().is_some_and(&holds)
    })
    .await;
    times.unwrap()
}

async fn scan(client: &Client, keyspace: &str) -> Result<Vec<Row>, Error> {
    let (mut pages, mut rows) = (client.scan(keyspace).pages(), Vec::new());
    while let Some(page) = pages.next().await {
        rows.extend(page?.rows);
    }
    Ok(rows)
}

/// Checks that the keyspace `scanned` converges to a state that `keyspace` can have had at a time.
async fn assert_state(
    client: &Client,
    history: &[Write],
    scanned: &str,
    keyspace: &str,
    time_ms: u64,
) {
    let began = Instant::now();
    until("a scan", async || {
        let is_last_try = began.elapsed() > CONVERGES_WITHIN;
        let Ok(rows) = scan(client, scanned).await else {
            return false;
        };
        let differences = model::differences(history, keyspace, time_ms, &rows);
        assert!(
            differences.is_empty() || !is_last_try,
            "{scanned} differs from the model:\n{}",
            differences.join("\n")
        );
        differences.is_empty()
    })
    .await;
}

fn format_time(time_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms)).to_string()
}

/// Loses all nodes, restores the whole cluster to a time, and compares it with the history.
async fn assert_rebuild(cluster: &mut Cluster, history: &[Write], time_ms: u64) {
    let rules = cluster.hansa("access show").await;
    cluster.rebuild().await;
    let (archive, time) = (&cluster.archive, format_time(time_ms));
    let line = format!("restore-cluster {archive} --at {time} --decrypt-with {ARCHIVE_KEY}");
    let output = cluster.sink(&line).await;
    assert!(output.contains("2 rows (subject erased)"), "{output}");
    let client = cluster.client("eu-1").await;
    for (name, _) in KEYSPACES {
        assert_state(&client, history, name, name, time_ms).await;
    }
    until("the access rules and the default level", async || {
        let list = cluster.hansa("keyspace list -o jsonl").await;
        let list: Json = serde_json::from_str(&list).unwrap();
        let mut keyspaces = list["keyspaces"].as_array().unwrap().iter();
        let clocks = keyspaces.find(|it| it["keyspace"] == "clocks").unwrap();
        clocks["default_level"] == "session" && cluster.hansa("access show").await == rules
    })
    .await;
}

/// Restores all keyspaces to each of the times, and compares them with the history. Returns the output for the last time.
async fn assert_restores(
    cluster: &Cluster,
    client: &Client,
    history: &[Write],
    times: &[u64],
) -> Vec<String> {
    let (archive, mut outputs) = (&cluster.archive, Vec::new());
    cluster.sink(&format!("backup verify {archive}")).await;
    for (index, time_ms) in times.iter().copied().enumerate() {
        let time = format_time(time_ms);
        let restore = async |name: &str| {
            let target = format!("{name}-{index}");
            let line = format!(
                "restore {archive} {name} --at {time} --into {target} --decrypt-with {ARCHIVE_KEY}"
            );
            let output = cluster.sink(&line).await;
            assert_state(client, history, &target, name, time_ms).await;
            output
        };
        outputs = join_all(KEYSPACES.iter().map(|it| restore(it.0))).await;
    }
    outputs
}

#[tokio::test]
async fn restores_equal_the_history_despite_kills_rebalancing_a_lost_region_and_the_loss_of_all_nodes()
 {
    let Some(binary) = weed::binary("point-in-time restores from S3") else {
        return;
    };
    let (names, keyspaces) = (KEYSPACES.map(|it| it.0), topology(4, &HOME, 1));
    let mut cluster = Cluster::start(THREE_REGIONS, Some(binary.as_path()), &keyspaces).await;
    let (recorder, mut writers) = (Arc::new(Recorder::default()), JoinSet::new());
    for region in REGIONS {
        let client = cluster.client(&format!("{region}-1")).await;
        writers.spawn(workload::write(
            region,
            HOME.contains(&region),
            client,
            Arc::clone(&recorder),
        ));
    }
    let client = cluster.client("eu-1").await;
    let write_erased = async |sort: &str| {
        until("a write of the subject", async || {
            let put = client.put("patients", (ERASED, sort), "secret");
            put.level(Consistency::Strong).await.is_ok()
        })
        .await;
    };

    // Some rows are only in the first full backup.
    write_erased("in the full backup").await;
    await_writes(&recorder, &REGIONS).await;
    cluster.write_file("access.toml", RULES);
    cluster.hansa("access apply access.toml --yes").await;
    cluster.hansa("tune apply clocks session --yes").await;
    cluster.await_store().await;
    let first = cluster.start_backup("eu", &names);
    let from_ms = await_archive(&cluster, |_| true).await.from_ms;
    let standby = cluster.start_backup("us", &names);
    write_erased("in the changes").await;
    until("the clock", async || recorder.clock_ms() >= from_ms).await;

    // The first time is during the outage of a region, so it becomes complete only after the backup process has died.
    cluster.kill_node("ap-1");
    await_writes(&recorder, &HOME).await;
    let during_outage = recorder.clock_ms();
    drop(first);
    cluster.start_node("ap-1");
    await_writes(&recorder, &REGIONS).await;
    let after_outage = recorder.clock_ms();
    await_archive(&cluster, |it| it.complete_to_ms >= after_outage).await;

    // The second time is halfway through the addition of a node.
    let before_rebalancing = recorder.clock_ms();
    cluster.add_node().await;
    let during_rebalancing = before_rebalancing.midpoint(recorder.clock_ms());

    // The third time follows the crash of a whole site. The writers continue, so that later writes must be left out.
    drop(standby);
    cluster.kill_node("us-2");
    cluster.kill_node("eu-1");
    cluster.start_node("us-2");
    cluster.start_node("eu-1");
    let last = cluster.start_backup("eu", &names);
    await_writes(&recorder, &REGIONS).await;
    let after_restarts = recorder.clock_ms();
    let erase = format!("erase people {ERASED}");
    tokio::join!(cluster.hansa(&erase), await_writes(&recorder, &REGIONS));
    await_archive(&cluster, |it| it.complete_to_ms >= after_restarts).await;

    // The fourth time is during an outage that outlasts all restores. The region's writer waits for its node.
    cluster.kill_node("ap-1");
    await_writes(&recorder, &HOME).await;
    let without_region = recorder.clock_ms();
    await_writes(&recorder, &HOME).await;
    stop_writers(&recorder, &mut writers, 1).await;
    let reached = await_archive(&cluster, |it| {
        it.to_ms >= without_region && it.missing.iter().eq(["ap"])
    })
    .await;
    drop(last);

    // The first three times are complete, so this changes only the states that are possible at the fourth time.
    let mut history = recorder.writes();
    model::allow_missing(&mut history, "ap", reached.complete_to_ms);
    let times = [
        during_outage,
        during_rebalancing,
        after_restarts,
        without_region,
    ];
    for output in assert_restores(&cluster, &client, &history, &times).await {
        assert!(output.contains("the writes of region ap after"), "{output}");
    }

    // The live data checks the model.
    cluster.start_node("ap-1");
    stop_writers(&recorder, &mut writers, 0).await;
    let history = recorder.writes();
    for name in names {
        assert_state(&client, &history, name, name, u64::MAX).await;
    }

    // The subject was erased after this time, and must still be left out.
    assert_rebuild(&mut cluster, &history, after_restarts).await;
}

#[tokio::test]
async fn restores_equal_the_history_while_a_node_and_then_its_zone_stay_down() {
    let (names, keyspaces) = (KEYSPACES.map(|it| it.0), topology(2, &["eu"], 3));
    let mut cluster = Cluster::start(THREE_ZONES, None, &keyspaces).await;
    let (recorder, mut writers) = (Arc::new(Recorder::default()), JoinSet::new());
    // Both writers are in one region. Their names only keep their keys apart.
    for (name, node) in HOME.into_iter().zip(["eu-1", "eu-2"]) {
        let client = cluster.client(node).await;
        writers.spawn(workload::write(name, true, client, Arc::clone(&recorder)));
    }
    await_writes(&recorder, &HOME).await;
    // The first change of a topology needs all voters.
    cluster
        .hansa("topology apply --set keyspaces.first.type=register --set keyspaces.first.shards=1 --wait 1m")
        .await;
    let backup = cluster.start_backup("eu", &names);
    let from_ms = await_archive(&cluster, |_| true).await.from_ms;
    until("the clock", async || recorder.clock_ms() >= from_ms).await;

    let mut times = Vec::new();
    for node in ["eu-3", "eu-4"] {
        cluster.kill_node(node);
        await_writes(&recorder, &HOME).await;
        let time_ms = recorder.clock_ms();
        await_archive(&cluster, |it| it.complete_to_ms >= time_ms).await;
        times.push(time_ms);
    }
    stop_writers(&recorder, &mut writers, 0).await;
    drop(backup);

    let (client, history) = (cluster.client("eu-1").await, recorder.writes());
    for name in names {
        assert_state(&client, &history, name, name, u64::MAX).await;
    }
    for output in assert_restores(&cluster, &client, &history, &times).await {
        assert!(!output.contains("incomplete"), "{output}");
    }
}
