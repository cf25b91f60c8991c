//! Kills, pauses and standbys.

use super::*;

#[tokio::test(start_paused = true)]
async fn kills_at_any_moment_leave_an_unbroken_chain() {
    let world = World::new();
    let first = world.start();
    pass(60).await;
    drop(first);
    for round in 0..40 {
        let instance = world.start();
        sleep(Duration::from_millis(30_000 + round * 650)).await;
        drop(instance);
        if round % 4 == 0 {
            assert_eq!(world.check().await.ranges(KEYSPACE).len(), 1);
        }
    }
    let _last = world.start();
    pass(100).await;
    let catalog = world.check().await;
    assert!(catalog.gaps(KEYSPACE).is_empty() && world.at_risk(&catalog) < 15);
    world.assert_no_garbage(&catalog).await;
}

#[tokio::test(start_paused = true)]
async fn standby_takes_over_and_a_paused_writer_cannot_damage_the_chain() {
    // After the longer pause, the catalog that the old writer creates has already been deleted again.
    for pause_s in [70, 300] {
        let world = World::new();
        let (one, other) = (world.start(), world.start());
        pass(95).await;
        let is_writer = |it: &Instance| it.health.backup().is_writer;
        assert_ne!(is_writer(&one), is_writer(&other));
        let (old, new) = if is_writer(&one) {
            (one, other)
        } else {
            (other, one)
        };
        old.delay_writes(Duration::from_secs(pause_s));
        for _ in 0..12 {
            pass(5).await;
            assert!(world.at_risk(world.archive().await.catalog()) < 60);
        }
        assert!(is_writer(&new) && is_writer(&old));
        old.delay_writes(Duration::ZERO);
        let term = world.check().await.term;
        pass(pause_s).await;
        assert!(is_writer(&new) && !is_writer(&old));
        let catalog = world.check().await;
        assert_eq!((catalog.term, catalog.ranges(KEYSPACE).len()), (term, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn writer_in_a_region_that_is_cut_off_yields_to_a_standby() {
    let mut world = World::new();
    let cut_off = world.start();
    pass(45).await;
    let now_ms = world.model.now_ms();
    world.model.conditions().away_since_ms = Some(now_ms);
    world.model.conditions().is_cut_off = true;
    pass(60).await;
    // Without a standby, the writer saves the changes of its own side.
    assert!(world.at_risk(&world.check().await) < 15);

    world.model.conditions = Arc::default();
    let standby = world.start();
    pass(90).await;
    let catalog = world.check().await;
    assert!(standby.health.backup().is_writer && world.at_risk(&catalog) < 15);
    assert!(standby.health.backup().missing.is_empty());
    pass(120).await;
    assert_eq!(world.check().await.term, catalog.term);
    assert!(!cut_off.health.backup().is_writer);
}
