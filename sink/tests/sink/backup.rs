//! The commands of docs/operate/backup.md against a demo cluster. `history.rs` checks the restored data.

use std::fs;

use object_store::ObjectStoreExt as _;
use serde_json::Value;

use crate::node::Node;
use crate::weed::{KEYS, Weed};
use crate::world::{World, sink, until};

fn inspect(world: &World, command: &str) -> (Option<i32>, Value) {
    let mut program = sink(world.folder.path());
    let output = program
        .args(["backup", command, "archive", "--json"])
        .output()
        .unwrap();
    (
        output.status.code(),
        serde_json::from_slice(&output.stdout).unwrap_or_default(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_writes_ordinary_full_backups_and_verify_names_damage() {
    let world = World::start(false).await;
    world.shell(
        "hansa topology apply --wait 60s --set keyspaces.towns.type=register --set keyspaces.towns.shards=1
         hansa kv put towns ada Lyon",
    );
    assert_eq!(inspect(&world, "list").0, Some(1));
    let archive = world.folder.path().join("archive");
    let backup = world.run(&format!(
        "[[backup]]\nname = 'main'\nto = 'file://{}'\nkeyspaces = ['towns']\nevery = '1s'\n",
        archive.display()
    ));
    let towns = || inspect(&world, "list").1["keyspaces"][0].clone();
    until("a restorable time", async || {
        towns()["restorable"][0].is_object()
    })
    .await;
    drop(backup);

    let (code, report) = inspect(&world, "verify");
    assert_eq!((code, report["whole"].as_bool()), (Some(0), Some(true)));
    let towns = towns();
    let full = towns["full_backups"][0]["directory"].as_str().unwrap();
    world.shell(&format!("hansa backup verify archive/{full}"));

    let file = format!("{full}/towns-0000.rows");
    fs::remove_file(archive.join(&file)).unwrap();
    let (code, report) = inspect(&world, "verify");
    assert_eq!(
        (code, report["damaged"][0]["file"].as_str()),
        (Some(2), Some(file.as_str()))
    );
}

/// Checks that a large shard reaches S3 intact in several parts. The node's keyspace `alerts` must be empty.
///
/// This shares the store of another test, because a new SeaweedFS takes many seconds to accept its first large write.
pub(crate) async fn check_multipart_upload(node: &Node, store: &Weed, bucket_name: &str) {
    let (folder, archive) = (node.folder.path(), format!("s3://{bucket_name}/hansa"));
    // One partition key keeps the rows in one shard. They fill two parts of 8 MiB and begin a third.
    for number in 0..18_u8 {
        let key = ("large", format!("{number:02}"));
        let value = vec![number; 1_000_000];
        let put = async || {
            node.client
                .put("alerts", key.clone(), value.clone())
                .await
                .is_ok()
        };
        until("a write", put).await;
    }
    let bucket = store.bucket(bucket_name).await;
    let environment = [
        KEYS[0],
        KEYS[1],
        ("AWS_ENDPOINT", store.endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let settings = format!(
        "[[backup]]\nname = 'main'\nto = '{archive}'\nkeyspaces = ['alerts']\nevery = '1s'\n"
    );
    let backup = node.run(&settings, &environment);
    let report = |command: &str| -> Value {
        let mut program = sink(folder);
        program.envs(environment);
        program.args(["backup", command, archive.as_str(), "--json"]);
        serde_json::from_slice(&program.output().unwrap().stdout).unwrap_or_default()
    };
    let full = || report("list")["keyspaces"][0]["full_backups"][0].clone();
    until("the full backup", async || full().is_object()).await;
    drop(backup);

    let (verified, full) = (report("verify"), full());
    assert_eq!(verified["whole"], true, "{verified}");
    assert_eq!(full["rows"], 18);
    let (directory, mut tags) = (full["directory"].as_str().unwrap(), Vec::new());
    for shard in 0..4 {
        let path = format!("hansa/{directory}/alerts-{shard:04}.rows");
        tags.extend(bucket.head(&path.into()).await.unwrap().e_tag);
    }
    // The ETag of a multipart upload ends with its number of parts.
    let has_three_parts = |tag: &String| tag.trim_matches('"').ends_with("-3");
    assert!(tags.iter().any(has_three_parts), "{tags:?}");
}
