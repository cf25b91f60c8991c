//! The key store of erasable keyspaces.

use super::*;
use crate::archive::keys::KeyStore;
use crate::archive::verify::{Report, verify_keys};

/// Each subject is in its own shard.
const SUBJECTS: [&str; 2] = ["anna", "ben"];

fn erasable_world() -> World {
    let mut world = World::new();
    world.settings.keys_to = Some("file:///keys".to_owned());
    world.model.conditions().is_erasable = true;
    world.model.conditions().subjects = SUBJECTS.map(|it| (it, true)).into();
    world
}

fn key_store(world: &World, archive: &Archive) -> KeyStore {
    KeyStore::new(world.key_storage(), archive.catalog().id)
}

/// The subjects that a restore would load.
async fn saved_subjects(world: &World) -> Vec<Bytes> {
    let archive = world.archive().await;
    let (store, key) = (key_store(world, &archive), archive.key().unwrap());
    let (mut listing, mut subjects) = (store.list().await.unwrap(), Vec::new());
    for shard in 0..2 {
        let pages = store.read(&mut listing, "people", shard, &key).await;
        for page in pages.unwrap() {
            let (_, rows) = hansa_backup::page::rows(&page.page).unwrap();
            subjects.extend(rows.into_iter().map(|it| it.0.partition));
        }
    }
    subjects
}

/// All files in the key store, with their contents.
async fn key_files(world: &World) -> BTreeMap<Path, Bytes> {
    let (storage, mut files) = (world.key_storage(), BTreeMap::new());
    let mut objects = storage.objects.list(None);
    while let Some(object) = objects.try_next().await.unwrap() {
        let bytes = storage.read_text(&object.location).await.unwrap();
        files.insert(object.location, bytes);
    }
    files
}

async fn is_stored(world: &World, text: &str) -> bool {
    let files = key_files(world).await;
    let mut contents = files.values();
    contents.any(|bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
}

#[tokio::test(start_paused = true)]
async fn erasure_reaches_the_key_store_despite_downtime_and_a_late_writer() {
    // Without a provider, the files show which subjects they contain.
    let world = erasable_world();
    let instance = world.start();
    pass(65).await;
    assert_eq!(saved_subjects(&world).await, SUBJECTS);
    let old_files = key_files(&world).await;
    world.model.conditions().subjects.insert("anna", false);
    pass(15).await;
    assert_eq!(saved_subjects(&world).await, ["ben"]);
    assert!(!is_stored(&world, "anna").await);

    // The tombstone is collected before the backup runs again.
    drop(instance);
    world.model.conditions().subjects.remove("ben");
    let _instance = world.start();
    pass(65).await;
    assert!(saved_subjects(&world).await.is_empty());

    for (path, bytes) in old_files {
        world.keys.put(&path, bytes.into()).await.unwrap();
    }
    assert!(saved_subjects(&world).await.is_empty() && is_stored(&world, "ben").await);
    pass(15).await;
    assert!(!is_stored(&world, "anna").await && !is_stored(&world, "ben").await);
}

#[tokio::test(start_paused = true)]
async fn idle_keyspace_stays_restorable_with_few_passes_and_still_follows_erasures() {
    let world = erasable_world();
    world.model.conditions().idle_from_ms = Some(START_MS + 30_000);
    let instance = world.start();
    pass(65).await;
    let reads = world.model.conditions().key_reads;
    world.model.conditions().subjects.remove("anna");
    pass(70).await;
    assert_eq!(saved_subjects(&world).await, ["ben"]);
    assert!(world.model.conditions().key_reads <= reads + 4);
    assert!(instance.health.backup().newest_ms + 15_000 > world.model.now_ms());
}

#[tokio::test(start_paused = true)]
async fn rows_are_restorable_only_as_far_as_their_keys_are_saved() {
    let world = erasable_world();
    world.keys.settings().is_down = true;
    let instance = world.start();
    pass(60).await;
    let catalog = world.check().await;
    assert!(world.at_risk(&catalog) < 15 && instance.health.backup().newest_ms == 0);
    assert!(inspect::list_text(&catalog).contains("not restorable yet"));

    world.keys.settings().is_down = false;
    pass(65).await;
    let catalog = world.check().await;
    assert_eq!(catalog.ranges_with_keys(KEYSPACE), catalog.ranges(KEYSPACE));
    assert!(catalog.lacks().is_empty());

    // The last time that has its keys does not expire.
    world.keys.settings().is_down = true;
    let down_ms = world.model.now_ms();
    pass(2 * KEEP_S).await;
    let catalog = world.check().await;
    let last_ms = *catalog.ranges_with_keys(KEYSPACE)[0].end();
    assert!((down_ms - 15_000..down_ms).contains(&last_ms));
    assert!(inspect::list_text(&catalog).contains("data subjects only up to"));
}

#[tokio::test(start_paused = true)]
async fn keys_are_encrypted_and_verified() {
    let (mut world, directory) = (erasable_world(), tempfile::tempdir().unwrap());
    world.settings.provider = Some(key_provider(directory.path(), 1));
    let instance = world.start();
    pass(65).await;
    drop(instance);
    assert_eq!(saved_subjects(&world).await, SUBJECTS);
    assert!(!is_stored(&world, "anna").await);

    let archive = world.archive().await;
    let first = key_files(&world).await.into_keys().next().unwrap();
    world.keys.put(&first, "damaged".into()).await.unwrap();
    let (store, mut report) = (key_store(&world, &archive), Report::default());
    verify_keys(&archive, &store, &mut report).await.unwrap();
    assert_eq!(report.damaged.len(), 1, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn no_key_is_written_to_a_store_with_versioning() {
    let world = erasable_world();
    world.keys.settings().has_versioning = true;
    let instance = world.start();
    pass(60).await;
    assert!(!is_stored(&world, "anna").await);
    assert!(world.at_risk(&world.check().await) < 15 && instance.health.backup().newest_ms == 0);
}

#[tokio::test(start_paused = true)]
async fn lost_or_other_cluster_deletes_no_saved_key() {
    let world = erasable_world();
    let instance = world.start();
    pass(65).await;
    let files = key_files(&world).await;

    // Only the nodes that store the keys have lost their disks.
    world.model.conditions().subjects.clear();
    world.model.conditions().home_incarnation = 1;
    pass(200).await;
    assert_eq!(key_files(&world).await, files);

    world.model.wipe();
    assert!(instance.error().await.contains("on an empty disk"));
    assert_eq!(key_files(&world).await, files);

    // The backup of a new cluster is given the same key store.
    let mut other = erasable_world();
    other.keys = Arc::clone(&world.keys);
    let _other = other.start();
    pass(60).await;
    assert_eq!(key_files(&world).await, files);
    assert!(other.check().await.ranges_with_keys(KEYSPACE).is_empty());
}

#[tokio::test(start_paused = true)]
async fn keys_that_move_to_new_nodes_stay_saved() {
    let world = erasable_world();
    let instance = world.start();
    pass(65).await;
    world.model.conditions().subjects.insert("anna", false);
    world.model.conditions().home_incarnation = 1;
    pass(30).await;
    assert_eq!(saved_subjects(&world).await, ["ben"]);
    assert!(instance.health.backup().newest_ms + 15_000 > world.model.now_ms());
}

#[tokio::test(start_paused = true)]
async fn backup_without_a_key_store_says_that_it_cannot_replace_the_cluster() {
    let mut world = erasable_world();
    let keys_to = world.settings.keys_to.take();
    let instance = world.start();
    pass(60).await;
    drop(instance);
    let text = inspect::list_text(&world.check().await);
    assert!(text.contains("restorable from"), "{text}");
    assert!(text.contains("`stock` cannot be restored after the loss of all nodes"));

    world.settings.keys_to = keys_to;
    assert!(world.start().error().await.contains("`keys_to` is none"));
    world.configure().await;
    let _instance = world.start();
    pass(90).await;
    assert!(world.check().await.lacks().is_empty());
    assert_eq!(saved_subjects(&world).await, SUBJECTS);
}
