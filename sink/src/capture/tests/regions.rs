//! A region that is away, and changes that arrive out of order.

use super::*;
use crate::archive::coverage::Missing;
use crate::capture::cluster::is_beyond;

/// Makes the far region go away now, and returns that time.
fn lose_region(world: &World) -> u64 {
    let now_ms = world.model.now_ms();
    world.model.conditions().away_since_ms = Some(now_ms);
    now_ms
}

/// The regions that the newest restorable time lacks.
fn missing(catalog: &Catalog) -> Vec<Missing> {
    let chain = catalog.chains.last().unwrap();
    chain.missing_at(chain.end_ms())
}

#[tokio::test(start_paused = true)]
async fn backup_continues_without_a_region_and_is_completed_when_it_returns() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    let since_ms = lose_region(&world);
    pass(45).await;
    let catalog = world.check().await;
    assert!(world.at_risk(&catalog) < 15);
    let region = "far".to_owned();
    assert_eq!(missing(&catalog), [Missing { region, since_ms }]);

    let gauges = instance.health.backup();
    assert_eq!(
        (gauges.complete_ms, gauges.missing["far"]),
        (since_ms, since_ms)
    );
    assert!(gauges.newest_ms > since_ms + 20_000);
    let text = inspect::list_text(&catalog);
    assert!(
        text.contains("incomplete: the writes of region far after"),
        "{text}"
    );
    let json = inspect::list_json(&catalog);
    let range = &json["keyspaces"][0]["restorable"][0];
    assert_eq!(range["to_ms"], catalog.newest_ms());
    assert_eq!(range["complete_to_ms"], since_ms);
    assert_eq!(range["missing_regions"][0]["region"], "far");
    let report = verify(&world.archive().await).await.unwrap();
    assert!(report.is_intact());

    // Full backups are taken during the outage, so the region's changes arrive after several of them.
    pass(250).await;
    assert_eq!(world.check().await.chains[0].fulls.len(), 3);
    world.model.conditions().away_since_ms = None;
    pass(45).await;
    let catalog = world.check().await;
    assert!(missing(&catalog).is_empty() && instance.health.backup().missing.is_empty());
    assert!(catalog.chains.len() == 1 && world.at_risk(&catalog) < 15);
    assert!(oldest_ms(&catalog) < since_ms);
}

#[tokio::test(start_paused = true)]
async fn region_that_returns_without_its_changes_leaves_incomplete_times_but_no_gap() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    let since_ms = lose_region(&world);
    pass(140).await;
    let returned_ms = world.model.now_ms();
    *world.model.conditions() = Conditions {
        far_history_from_ms: returned_ms - 1000,
        ..Conditions::default()
    };
    pass(90).await;
    let catalog = world.check().await;
    assert!(catalog.chains.len() == 1 && world.at_risk(&catalog) < 15);
    assert!(missing(&catalog).is_empty() && instance.health.backup().complete_ms > returned_ms);
    assert!(verify(&world.archive().await).await.unwrap().is_intact());
    let filled_ms = catalog.chains[0].fulls.last().unwrap().complete_ms;
    for (time_ms, count) in [
        (since_ms, 0),
        (since_ms + 1, 1),
        (filled_ms - 1, 1),
        (filled_ms, 0),
    ] {
        let point = catalog.point(KEYSPACE, time_ms).unwrap();
        assert_eq!(point.missing().len(), count, "{time_ms}");
    }
    let text = inspect::list_text(&catalog);
    assert!(text.contains("incomplete before"), "{text}");
    let json = inspect::list_json(&catalog);
    let period = &json["keyspaces"][0]["restorable"][0]["incomplete_periods"][0];
    assert_eq!(period["from_ms"], since_ms);
    assert_eq!(period["to_ms"], filled_ms);

    pass(KEEP_S + 100).await;
    assert!(world.check().await.chains[0].holes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn outage_of_an_evicted_region_with_late_writes_stays_incomplete() {
    let world = World::new();
    let _instance = world.start();
    pass(45).await;
    let since_ms = lose_region(&world);
    pass(45).await;
    let to_ms = world.model.now_ms();
    *world.model.conditions() = Conditions {
        lost: vec![LostWrites {
            region: "far".to_owned(),
            from_ms: since_ms + 1,
            to_ms,
        }],
        ..Conditions::default()
    };
    pass(55).await;
    let catalog = world.check().await;
    assert!(catalog.gaps(KEYSPACE).is_empty() && missing(&catalog).is_empty());
    let (point, region) = (catalog.point(KEYSPACE, to_ms).unwrap(), "far".to_owned());
    assert_eq!(point.missing(), [Missing { region, since_ms }]);
    let text = inspect::list_text(&catalog);
    assert!(text.contains("merged after an eviction"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn missing_region_does_not_hide_a_gap_in_the_other_regions() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    lose_region(&world);
    pass(60).await;
    drop(instance);
    pass(100).await;
    *world.model.conditions() = Conditions {
        history_from_ms: world.model.now_ms(),
        ..Conditions::default()
    };
    let _instance = world.start();
    pass(120).await;
    let catalog = world.check().await;
    assert!(catalog.gaps(KEYSPACE).len() == 1 && catalog.chains[0].holes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn retention_continues_while_a_region_is_away() {
    let world = World::new();
    let _instance = world.start();
    pass(60).await;
    lose_region(&world);
    pass(3 * KEEP_S).await;
    world.assert_window(&world.check().await);
    assert!(world.files().await.len() < 102);
    world.model.conditions().away_since_ms = None;
    pass(60).await;
    let catalog = world.check().await;
    world.assert_window(&catalog);
    assert!(missing(&catalog).is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_archive_becomes_restorable_while_a_region_is_away() {
    let world = World::new();
    pass(30).await;
    let since_ms = lose_region(&world);
    pass(30).await;
    let _instance = world.start();
    pass(60).await;
    let catalog = world.check().await;
    assert!(world.at_risk(&catalog) < 15 && missing(&catalog)[0].since_ms == since_ms);
    let json = inspect::list_json(&catalog);
    assert!(json["keyspaces"][0]["restorable"][0]["complete_to"].is_null());
    world.model.conditions().away_since_ms = None;
    pass(45).await;
    assert!(missing(&world.check().await).is_empty());
}

#[tokio::test(start_paused = true)]
async fn full_backups_start_from_the_anchor_if_only_a_lost_region_has_the_cursor() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    // The backup has saved writes that no other region has received.
    let since_ms = world.model.now_ms() - 14_000;
    world.model.conditions().away_since_ms = Some(since_ms);
    drop(instance);
    let _standby = world.start();
    pass(2 * KEEP_S).await;
    let catalog = world.check().await;
    assert!(missing(&catalog)[0].since_ms > since_ms && world.at_risk(&catalog) < 15);
    let fulls = &catalog.chains[0].fulls;
    assert!(fulls.len() >= 2 && oldest_ms(&catalog) > since_ms);
    assert!(fulls.iter().all(|it| it.started_ms <= since_ms));

    world.model.conditions().away_since_ms = None;
    pass(2 * KEEP_S).await;
    let catalog = world.check().await;
    assert!(missing(&catalog).is_empty() && catalog.chains[0].fulls[0].started_ms > since_ms);
}

#[tokio::test(start_paused = true)]
async fn chain_without_a_full_backup_begins_again_if_no_node_has_its_start() {
    let world = World::new();
    let _instance = world.start();
    let has_chain = |it: Archive| !it.catalog().chains.is_empty();
    while !Archive::load(world.storage.clone())
        .await
        .is_ok_and(has_chain)
    {
        assert!(world.model.now_ms() < START_MS + 60_000);
        pass(1).await;
    }
    world.model.conditions().away_since_ms = Some(START_MS - 10_000);
    pass(KEEP_S).await;
    let catalog = world.check().await;
    assert!(world.at_risk(&catalog) < 15 && catalog.gaps(KEYSPACE).is_empty());
    assert_eq!(missing(&catalog)[0].since_ms, START_MS - 10_000);
}

#[tokio::test(start_paused = true)]
async fn full_backup_waits_for_a_node_that_has_the_anchor() {
    let world = World::new();
    let _instance = world.start();
    pass(60).await;
    // The other regions have received nothing since before the backup began.
    world.model.conditions().away_since_ms = Some(START_MS - 10_000);
    pass(2 * KEEP_S).await;
    let catalog = world.check().await;
    assert!(catalog.chains[0].fulls.len() == 1 && world.at_risk(&catalog) < 15);
    world.model.conditions().away_since_ms = None;
    pass(120).await;
    let catalog = world.check().await;
    assert!(catalog.chains[0].fulls.len() >= 2 && missing(&catalog).is_empty());
}

#[test]
fn position_proves_the_cursor_only_if_it_is_later_in_every_region() {
    let mut chain = Chain::new(1);
    chain.regions = [("near".to_owned(), 200), ("far".to_owned(), 100)].into();
    for (times, expected) in [([201, 101], true), ([201, 100], false), ([200, 300], false)] {
        let mut position = ReadLogReply::default();
        set_regions(&mut position, times);
        assert_eq!(is_beyond(&position, &chain), expected, "{times:?}");
    }
    // A chain of version 0.2.0 has only the stable time.
    chain.regions.clear();
    chain.through_ms = 200;
    for (through_ms, expected) in [(200, false), (201, true)] {
        let position = ReadLogReply {
            through_ms,
            ..ReadLogReply::default()
        };
        assert_eq!(is_beyond(&position, &chain), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_is_logged_late_counts_at_its_own_time() {
    let world = World::new();
    let _instance = world.start();
    // The second full backup begins and ends between the write and its entry.
    pass(200).await;
    let (time_ms, entry_ms) = (START_MS + 100_000, world.model.now_ms());
    world.model.conditions().late = Some((time_ms, entry_ms));
    pass(30).await;
    assert_eq!(world.check().await.chains[0].fulls.len(), 2);
    let archive = world.archive().await;
    for (at_ms, rows) in [(time_ms - 1, 2), (time_ms, 3), (entry_ms - 1, 3)] {
        assert_eq!(restore(&archive, at_ms).await.unwrap().len(), rows);
    }
}
