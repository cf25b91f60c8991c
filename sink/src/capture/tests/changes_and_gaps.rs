//! A change stream that is idle, paused, exhausted or incomplete.

use super::*;

#[tokio::test(start_paused = true)]
async fn idle_keyspace_stays_restorable_without_segments() {
    let world = World::new();
    world.model.conditions().idle_from_ms = Some(START_MS + 30_000);
    let _instance = world.start();
    pass(60).await;
    let segments = world.check().await.chains[0].next_segment;
    pass(300).await;
    let catalog = world.check().await;
    assert_eq!(catalog.chains[0].next_segment, segments);
    assert!(world.at_risk(&catalog) < 15);
}

#[tokio::test(start_paused = true)]
async fn exhausted_history_leaves_a_named_gap_until_it_expires() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    drop(instance);
    pass(100).await;
    let inside_ms = world.model.now_ms();
    world.model.conditions().history_from_ms = inside_ms;
    let instance = world.start();
    pass(120).await;
    let catalog = world.check().await;
    assert_eq!(
        (
            catalog.ranges(KEYSPACE).len(),
            instance.health.backup().gaps
        ),
        (2, 1)
    );
    let archive = world.archive().await;
    let error = archive.point(KEYSPACE, inside_ms).unwrap_err().to_string();
    assert!(
        error.contains("gap between") && error.contains("the history ran out"),
        "{error}"
    );
    assert!(!verify(&archive).await.unwrap().is_intact());
    pass(KEEP_S).await;
    let catalog = world.check().await;
    assert_eq!(catalog.chains.len(), 1);
    world.assert_no_garbage(&catalog).await;
}

#[tokio::test(start_paused = true)]
async fn paused_stream_keeps_its_last_time_and_full_backups_continue() {
    let world = World::new();
    let instance = world.start();
    pass(60).await;
    let paused_ms = world.model.now_ms();
    world.model.conditions().paused_at_ms = Some(paused_ms);
    pass(3 * KEEP_S).await;
    let catalog = world.check().await;
    assert_eq!(*catalog.ranges(KEYSPACE)[0].end(), paused_ms);
    assert!(catalog.chains[0].fulls.len() <= 5);
    for (time_ms, is_behind) in [(paused_ms + 1, true), (START_MS, false)] {
        let error = catalog.point(KEYSPACE, time_ms).unwrap_err().to_string();
        assert_eq!(error.contains("is behind"), is_behind, "{error}");
    }
    assert!(instance.health.backup().full_ms + 200_000 > world.model.now_ms());
    world.model.conditions().paused_at_ms = None;
    pass(60).await;
    let catalog = world.check().await;
    assert!(catalog.gaps(KEYSPACE).is_empty() && world.at_risk(&catalog) < 15);
}

#[tokio::test(start_paused = true)]
async fn rejected_cursor_does_not_end_the_chain_without_a_quorum() {
    let world = World::new();
    let _instance = world.start();
    pass(45).await;
    world.model.conditions().is_cut_off = true;
    pass(15).await;
    world.model.conditions().history_from_ms = u64::MAX;
    pass(100).await;
    *world.model.conditions() = Conditions::default();
    pass(40).await;
    let catalog = world.check().await;
    assert!(catalog.chains.len() == 1 && world.at_risk(&catalog) < 15);
}

#[tokio::test(start_paused = true)]
async fn lost_writes_are_recorded_and_start_a_full_backup() {
    let world = World::new();
    let _instance = world.start();
    pass(45).await;
    let to_ms = world.model.now_ms();
    world.model.conditions().lost = vec![LostWrites {
        region: "eu".to_owned(),
        from_ms: 0,
        to_ms,
    }];
    pass(45).await;
    let catalog = world.check().await;
    assert_eq!(
        (
            catalog.chains[0].lost_writes.len(),
            catalog.chains[0].fulls.len()
        ),
        (1, 2)
    );
}
