//! Point-in-time restores from S3 equal a model of the history, although nodes and backup processes were killed.
//!
//! `history/workload.rs` writes every value type from three regions, and `history/model.rs` computes the states that are possible
//! at a time. The test waits for events only, so a slow machine changes the history but not the verdict.

mod cluster;
mod model;
mod workload;

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::future::join_all;
use hansa_client::{Client, Consistency, Error, Row};
use serde_json::Value as Json;
use tokio::task::JoinSet;

use self::cluster::{ARCHIVE, ARCHIVE_KEY, COMMAND_PAUSE, Cluster, HOME, REGIONS};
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

/// The number of times to which every keyspace is restored.
const TIMES: usize = 3;

/// The data subject that is erased. The model does not know it, so every restore must omit it.
const ERASED: &str = "erased";

/// How long a node may take to show all rows that another node has acknowledged.
const CONVERGES_WITHIN: Duration = Duration::from_secs(20);

/// The keyspaces of the topology file. It declares most targets, because each new keyspace costs a topology change.
fn topology() -> Vec<String> {
    let mut tables = vec![
        "{ name = 'clocks', type = 'register', shards = 1 }".to_owned(),
        format!("{{ name = 'people', type = 'keys', shards = 1, regions = {HOME:?} }}"),
    ];
    for (index, (name, settings)) in KEYSPACES.iter().enumerate() {
        tables.push(format!("{{ name = '{name}', {settings}, shards = 3 }}"));
        // For each time, one restore has to create its target.
        for time in (0..TIMES).filter(|it| *it != index) {
            tables.push(format!(
                "{{ name = '{name}-{time}', {settings}, shards = 1 }}"
            ));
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

/// The first and the last time to which all keyspaces can be restored. Panics if the archive has a gap.
async fn restorable(cluster: &Cluster) -> Option<(u64, u64)> {
    let output = cluster.sink(&format!("backup list {ARCHIVE} --json")).await;
    let list: Json = serde_json::from_str(&output).unwrap();
    let (mut from_ms, mut to_ms) = (0, u64::MAX);
    for (name, _) in KEYSPACES {
        let mut keyspaces = list["keyspaces"].as_array().unwrap().iter();
        let keyspace = keyspaces.find(|it| it["name"] == name)?;
        let ranges = keyspace["restorable"].as_array().unwrap();
        assert!(
            ranges.len() <= 1 && keyspace["gaps"].as_array().unwrap().is_empty(),
            "{keyspace}"
        );
        let range = ranges.first()?;
        from_ms = from_ms.max(range["from_ms"].as_u64().unwrap());
        to_ms = to_ms.min(range["to_ms"].as_u64().unwrap());
    }
    Some((from_ms, to_ms))
}

/// Waits until the archive reaches a time, and returns its first restorable time.
async fn await_archive(cluster: &Cluster, time_ms: u64) -> u64 {
    let mut range = None;
    until("the archive to advance", async || {
        tokio::time::sleep(COMMAND_PAUSE).await;
        range = restorable(cluster).await;
        range.is_some_and(|(_, to_ms)| to_ms >= time_ms)
    })
    .await;
    range.unwrap().0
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
    recorder: &Recorder,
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
        let differences =
            model::differences(&recorder.history.lock().unwrap(), keyspace, time_ms, &rows);
        assert!(
            differences.is_empty() || !is_last_try,
            "{scanned} differs from the model:\n{}",
            differences.join("\n")
        );
        differences.is_empty()
    })
    .await;
}

#[tokio::test]
async fn restores_equal_the_history_despite_kills_a_takeover_and_rebalancing() {
    let Some(binary) = weed::binary("point-in-time restores from S3") else {
        return;
    };
    let names = KEYSPACES.map(|it| it.0);
    let mut cluster = Cluster::start(&binary, &topology()).await;
    let (recorder, mut writers) = (Arc::new(Recorder::default()), JoinSet::new());
    for region in REGIONS {
        let (is_home, client) = (HOME.contains(&region), cluster.client(region).await);
        writers.spawn(workload::write(
            region,
            is_home,
            client,
            Arc::clone(&recorder),
        ));
    }
    let client = cluster.client("eu").await;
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
    cluster.store.bucket("backups").await;
    let first = cluster.start_backup("eu", &names);
    let from_ms = await_archive(&cluster, 0).await;
    let standby = cluster.start_backup("us", &names);
    write_erased("in the changes").await;
    until("the clock", async || recorder.clock_ms() >= from_ms).await;

    // The first time is during the outage of a region, so the stream reaches it only after the backup process has died.
    cluster.kill_node("ap-1");
    await_writes(&recorder, &HOME).await;
    let during_outage = recorder.clock_ms();
    drop(first);
    cluster.start_node("ap-1");
    await_writes(&recorder, &REGIONS).await;
    await_archive(&cluster, recorder.clock_ms()).await;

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
    tokio::join!(cluster.hansa(&erase), async {
        await_writes(&recorder, &REGIONS).await;
        recorder.stop();
        until("the writers", async || {
            if let Some(ended) = writers.try_join_next() {
                ended.unwrap();
            }
            writers.is_empty()
        })
        .await;
    });
    await_archive(&cluster, after_restarts).await;
    drop(last);

    // If the live data differs, the fault is in the model or the database, and not in the backup.
    for name in names {
        assert_state(&client, &recorder, name, name, u64::MAX).await;
    }
    cluster.sink(&format!("backup verify {ARCHIVE}")).await;

    let times: [u64; TIMES] = [during_outage, during_rebalancing, after_restarts];
    for (index, time_ms) in times.into_iter().enumerate() {
        let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms))
            .to_string();
        let restore = async |name: &str| {
            let target = format!("{name}-{index}");
            let line = format!(
                "restore {ARCHIVE} {name} --at {time} --into {target} --decrypt-with {ARCHIVE_KEY}"
            );
            cluster.sink(&line).await;
            assert_state(&client, &recorder, &target, name, time_ms).await;
        };
        join_all(names.iter().map(|name| restore(name))).await;
    }
}
