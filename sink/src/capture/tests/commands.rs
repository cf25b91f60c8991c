//! The commands `backup full` and `backup prune`, with and without a writer.

use super::*;
use crate::archive::layout::is_garbage;

async fn assert_no_request(world: &World) {
    let requests = world.storage.list_catalogs(0).await.unwrap().requests;
    assert!(requests.is_empty(), "{requests:?}");
}

/// Checks that the archive has no files other than those of its catalog.
async fn assert_swept(world: &World, catalog: &Catalog) {
    for path in world.files().await {
        assert!(!is_garbage(path.as_ref(), catalog), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn writer_takes_one_full_backup_for_each_request() {
    let mut world = World::new();
    world.settings.full_every = Duration::from_secs(86_400);
    let _instance = world.start();
    pass(60).await;
    let destination = world.destination();
    for (name, fulls) in [(None, 2), (Some(KEYSPACE.to_owned()), 3)] {
        let requested_ms = world.model.now_ms();
        let text = control::take_full(&destination, name).await.unwrap();
        assert!(text.starts_with("stock: full backup of 2 rows"), "{text}");
        let taken = world.check().await.chains.remove(0).fulls;
        assert!(
            taken.len() == fulls && taken[fulls - 1].scheduled_ms >= requested_ms,
            "{taken:?}"
        );
    }
    for (name, expected) in [("typo", "no such keyspace"), ("", "not a keyspace name")] {
        let outcome = control::take_full(&destination, Some(name.to_owned())).await;
        let error = outcome.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    pass(60).await;
    let catalog = world.check().await;
    assert_eq!((catalog.term, catalog.chains[0].fulls.len()), (1, 3));
    assert_no_request(&world).await;
}

#[tokio::test(start_paused = true)]
async fn request_for_a_full_backup_is_withdrawn_without_a_writer() {
    let world = World::new();
    let instance = world.start();
    pass(65).await;
    drop(instance);
    let outcome = control::take_full(&world.destination(), None).await;
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("no process is writing"), "{error}");
    assert_no_request(&world).await;
}

#[tokio::test(start_paused = true)]
async fn writer_prunes_on_request_what_downtime_has_kept() {
    let world = World::new();
    let instance = world.start();
    pass(200).await;
    drop(instance);
    let first_ms = oldest_ms(&world.check().await);
    pass(2 * KEEP_S).await;
    let _instance = world.start();
    pass(120).await;
    let before = world.check().await;
    assert_eq!(oldest_ms(&before), first_ms);

    let destination = world.destination();
    control::prune_at(&destination, world.model.now_ms())
        .await
        .unwrap();
    let after = world.check().await;
    assert!(oldest_ms(&after) > first_ms && after.term == before.term);
    assert!(oldest_ms(&after) + KEEP_S * 1000 <= world.model.now_ms());
    assert_swept(&world, &after).await;
}

#[tokio::test(start_paused = true)]
async fn command_prunes_a_full_disk_without_a_writer_and_distrusts_its_own_clock() {
    let folder = tempfile::tempdir().unwrap();
    let mut world = World::new();
    world.storage.folder = Some(folder.path().to_owned());
    let instance = world.start();
    pass(KEEP_S + 5).await;
    drop(instance);
    let before = world.check().await;
    let used = world.faults.used_bytes().await;
    world.faults.settings().capacity = Some(used);

    let (destination, wrong_ms) = (world.destination(), 2 * START_MS);
    control::prune_at(&destination, wrong_ms).await.unwrap();
    assert_eq!(
        world.check().await.ranges(KEYSPACE),
        before.ranges(KEYSPACE)
    );

    world.settings.keep = Duration::from_secs(100);
    world.configure().await;
    control::prune_at(&destination, wrong_ms).await.unwrap();
    let after = world.check().await;
    assert_eq!(after.chains[0].fulls, before.chains[0].fulls[1..]);
    assert_swept(&world, &after).await;
    assert_no_request(&world).await;
}
