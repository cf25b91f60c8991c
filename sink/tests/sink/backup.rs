//! The commands of docs/operate/continuous-backup.md against a demo cluster. `history.rs` checks the restored data.

use std::fs;

use serde_json::Value;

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
