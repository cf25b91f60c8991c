//! Reads the sink's Delta table with DuckDB and delta-rs.

mod history;
mod s3;
mod tiering;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value as Json;

use crate::world::{World, has_python, python, recipe, until};

/// The manual's query for the latest values.
fn query() -> &'static str {
    let manual = include_str!("../../../docs/build/delta-tables.md");
    let mut blocks = manual
        .split("```")
        .filter_map(|it| it.strip_prefix("python\n"));
    blocks.find(|it| it.contains("duckdb")).unwrap()
}

/// The newest commit, and the number of changes in the table after that commit.
fn newest(table: &Path) -> Option<(PathBuf, u64)> {
    let files = fs::read_dir(table.join("_delta_log"))
        .ok()?
        .map(|it| it.unwrap().path());
    let commit = files
        .filter(|it| it.extension().is_some_and(|it| it == "json"))
        .max()?;
    let first: Json =
        serde_json::from_str(fs::read_to_string(&commit).unwrap().lines().next()?).unwrap();
    Some((commit, first["commitInfo"]["hansa"]["position"].as_u64()?))
}

#[tokio::test]
async fn each_change_appears_once_after_kills_and_with_two_sinks() {
    if !has_python("the lake") {
        return;
    }
    let world = World::start(false).await;
    let table = world.folder.path().join("orders");
    let here = |text: String| text.replace("/data/orders", table.to_str().unwrap());
    let sinks = here(recipe("toml", "\"lake\"")).replace("5m", "1s");
    let holds = async |count| {
        until("a commit", async || {
            newest(&table).is_some_and(|it| it.1 >= count)
        })
        .await
    };

    // A write that is not yet stable on the sink's node would appear twice: as an existing row, and as a put. The sink may choose any node.
    let mut streams = Vec::new();
    for client in world.node_clients().await {
        let mut stable = client.changes("profiles").key("orders/old").stable();
        stable.next().await.unwrap().unwrap();
        streams.push(stable);
    }
    world.put("orders/old", "before").await;
    for mut stable in streams {
        until("level stable", async || {
            !stable.next().await.unwrap().unwrap().changes.is_empty()
        })
        .await;
    }
    let (mut running, mut written) = (vec![world.run(&sinks)], 1);
    holds(written).await;

    // This row expires after its commit, and the query must leave it out.
    let expiring = world.client.put("profiles", "orders/expiring", "soon gone");
    expiring.ttl(Duration::from_secs(4)).await.unwrap();
    written += 1;

    for round in 0..6 {
        for order in 0..50 {
            world
                .put(
                    &format!("orders/{}", order % 20),
                    &format!("{round}/{order}"),
                )
                .await;
        }
        world
            .client
            .delete("profiles", format!("orders/{round}"))
            .await
            .unwrap();
        written += 51;
        if round % 3 != 2 {
            holds(written).await;
        }
        running.clear();
        if round % 3 == 0 {
            // Simulates a kill between writing the data files and committing them.
            fs::remove_file(newest(&table).unwrap().0).unwrap();
        }
        running.extend([world.run(&sinks), world.run(&sinks)]);
    }
    holds(written).await;
    assert!(
        running
            .iter_mut()
            .all(|it| it.0.try_wait().unwrap().is_none())
    );
    drop(running);
    until("the expiration", async || {
        world.get("orders/expiring").await.is_none()
    })
    .await;

    let report = "\nimport glob, json\n\
        counts = duckdb.sql('SELECT count(*), count(DISTINCT id), count(DISTINCT position) FROM changes').fetchall()[0]\n\
        repeated = duckdb.sql('SELECT kind, decode(key), position FROM changes QUALIFY count(*) OVER (PARTITION BY id) > 1').fetchall()\n\
        assert not repeated, repeated\n\
        print(json.dumps([counts, len(glob.glob('orders/*/*.parquet')) - len(files), dict(newest)]))";
    let said = python(world.folder.path(), &(here(query().to_owned()) + report));
    let (counts, uncommitted, values): ([u64; 3], u64, BTreeMap<String, String>) =
        serde_json::from_str(&said).unwrap();
    assert_eq!(counts, [written; 3]);
    assert!(uncommitted >= 1, "{uncommitted}");
    let mut database = BTreeMap::new();
    for key in (0..20)
        .map(|it| format!("orders/{it}"))
        .chain(["orders/old".to_owned()])
    {
        database.extend(world.get(&key).await.map(|value| (key, value)));
    }
    assert_eq!(database.len(), 20);
    assert_eq!(values, database);

    let other = world.run(&sinks.replace("\"orders/\"", "\"other/\""));
    assert_eq!(other.code().await, Some(1));
}
