//! A store that is full, slow or unavailable.

use super::*;
use crate::archive::layout::RESERVE;
use crate::capture::upload::Upload;

#[tokio::test(start_paused = true)]
async fn writer_prunes_a_full_disk_and_continues_without_a_gap() {
    // The second case is a disk without a reserve, as version 0.2.0 leaves it.
    for has_reserve in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let mut world = World::new();
        world.storage.folder = Some(folder.path().to_owned());
        let _instance = world.start();
        pass(695).await;
        let before = world.check().await;
        if !has_reserve {
            world.destination().delete(&RESERVE.into()).await.unwrap();
        }
        let used = world.faults.used_bytes().await;
        world.faults.settings().capacity = Some(used);
        for _ in 0..10 {
            pass(30).await;
            world.check().await;
        }
        let after = world.check().await;
        assert!(after.term == before.term && oldest_ms(&after) > oldest_ms(&before));
        // Changes are saved only while the disk also has space for the reserve.
        assert_eq!(after.newest_ms() > before.newest_ms() + 60_000, has_reserve);

        world.faults.settings().capacity = None;
        pass(100).await;
        let catalog = world.check().await;
        assert!(catalog.gaps(KEYSPACE).is_empty() && world.at_risk(&catalog) < 15);
    }
}

#[tokio::test(start_paused = true)]
async fn full_backup_survives_a_slow_link_and_an_outage_without_repeating_a_part() {
    let mut world = World::new();
    world.settings.full_every = Duration::from_secs(86_400);
    world.settings.keep = world.settings.full_every;
    // The shard has four parts. Each part takes as long as one of four uploads at 2 Mbit/s.
    world.model.conditions().large_pages = 28;
    world.faults.settings().part_time = Duration::from_secs(134);
    world.faults.settings().loses_completion = true;
    let _instances = (world.start(), world.start());
    pass(200).await;
    world.faults.settings().is_down = true;
    pass(3600).await;
    world.faults.settings().is_down = false;
    pass(600).await;

    let archive = world.archive().await;
    assert!(verify(&archive).await.unwrap().is_intact());
    let (catalog, fulls) = (archive.catalog(), &archive.catalog().chains[0].fulls);
    assert!(fulls.len() == 1 && fulls[0].bytes > 28 << 20, "{fulls:?}");
    assert!(catalog.term == 1 && world.at_risk(catalog) < 15);
    assert_eq!(world.model.conditions().large_shard_reads, 1);
    assert_eq!(world.faults.settings().stored_parts, 4);
}

#[tokio::test(start_paused = true)]
async fn writer_keeps_its_term_while_a_segment_is_slow() {
    let world = World::new();
    let _instances = (world.start(), world.start());
    pass(60).await;
    world.faults.settings().segment_time = Duration::from_secs(134);
    pass(600).await;
    let catalog = world.check().await;
    assert!(catalog.term == 1 && world.at_risk(&catalog) < 300);
}

#[tokio::test]
async fn upload_to_a_directory_joins_its_parts() {
    let folder = tempfile::tempdir().unwrap();
    let location = ArchiveLocation::Folder(folder.path().to_owned());
    let destination = Destination::new(location.open().unwrap(), None, Health::new("test"));
    let mut upload = Upload::new(&destination, "file".into());
    upload.send("one ".into()).await.unwrap();
    upload.send("two ".into()).await.unwrap();
    upload.finish("three".into()).await.unwrap();
    let text = fs::read_to_string(folder.path().join("file")).unwrap();
    assert_eq!(text, "one two three");
    assert!(folder.path().join(RESERVE).is_file());
}
