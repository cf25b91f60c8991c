//! The selection of keyspaces, the stored settings, and archives of format 1.

use hansa_backup::format::TextFormat;

use super::*;
use crate::archive::layout;

/// The oldest and the newest restorable time of the stored archive, with its number of rows at each time.
const FORMAT_1_TIMES: [(u64, usize); 2] = [(1_738_138_298_107, 1), (1_738_138_308_455, 2)];

#[test]
fn selection_omits_subject_keys_and_keyspaces_of_other_regions() {
    let part = KeyspaceInfo {
        part_of: "users".to_owned(),
        restricted: true,
        regions: vec!["eu".to_owned()],
        ..keyspace("users-de", "register")
    };
    let mut survey = Survey {
        topology: TopologyReply {
            keyspaces: vec![
                keyspace("users", "register"),
                part,
                keyspace("people", KEYS_TYPE),
            ],
            ..TopologyReply::default()
        },
        ..Survey::default()
    };
    let words = |text: &str| {
        text.split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    for (region, keyspaces, without, readable, blocked) in [
        ("eu", "", "", "users users-de", ""),
        ("us", "users", "", "users", "users-de"),
        ("us", "", "users-de", "users", ""),
        ("eu", "people typo", "", "", "people typo"),
    ] {
        survey.near = words(region);
        let settings = Backup {
            keyspaces: words(keyspaces),
            without: words(without),
            ..World::settings()
        };
        let selection = Selection::new(&settings, &survey);
        assert_eq!(
            selection.names(),
            [words(readable), words(blocked)].concat()
        );
        assert_eq!(selection.blocked.len(), words(blocked).len());
    }
}

#[tokio::test(start_paused = true)]
async fn full_backup_stores_no_shard_of_a_keyspace_that_became_restricted() {
    let world = World::new();
    world.model.conditions().is_restricted = true;
    let _instance = world.start();
    for _ in 0..10 {
        pass(10).await;
        assert!(
            world
                .files()
                .await
                .iter()
                .all(|it| it.extension() != Some("rows"))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn process_with_other_settings_neither_takes_over_nor_deletes() {
    let mut world = World::new();
    let instance = world.start();
    pass(200).await;
    drop(instance);
    let (files, stored) = (world.files().await, world.settings.clone());
    for setting in ["keyspaces", "without", "full_every", "keep"] {
        world.settings = stored.clone();
        match setting {
            "keyspaces" => world.settings.keyspaces.push("clicks".to_owned()),
            "without" => world.settings.without.push(KEYSPACE.to_owned()),
            "full_every" => world.settings.full_every = Duration::from_secs(3),
            _ => world.settings.keep = Duration::from_secs(3),
        }
        let error = world.start().error().await;
        assert!(error.contains(&format!("`{setting}` is ")), "{error}");
        assert!(
            error.contains("hansa-sink backup configure FILE test"),
            "{error}"
        );
        assert_eq!(world.files().await, files);
    }
}

#[test]
fn order_of_names_is_not_a_setting() {
    let policy = |names: &str| {
        let mut settings = World::settings();
        settings.keyspaces = names.split(' ').map(str::to_owned).collect();
        settings.policy()
    };
    assert_eq!(policy("a b"), policy("b a b"));
}

#[tokio::test(start_paused = true)]
async fn configure_stops_a_writer_with_the_old_settings_and_admits_the_new_ones() {
    let mut world = World::new();
    let old = world.start();
    pass(KEEP_S).await;
    let term = world.check().await.term;
    assert!(world.configure().await.contains("already has"));
    assert_eq!(world.check().await.term, term);

    world.settings.keep = Duration::from_secs(20);
    assert!(world.configure().await.contains("keep = 20s"));
    let error = old.error().await;
    assert!(
        error.contains("`keep` is 20s in the backup and 400s in the file"),
        "{error}"
    );
    let _new = world.start();
    pass(100).await;
    let catalog = world.check().await;
    assert!(catalog.gaps(KEYSPACE).is_empty() && world.at_risk(&catalog) < 15);
    assert!(world.model.now_ms() - oldest_ms(&catalog) < 250_000);
}

/// A world whose archive is a copy of the stored archive of format 1.
async fn format_1() -> World {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored/format-1");
    let stored = ArchiveLocation::Folder(folder.into()).open().unwrap();
    let (world, mut files) = (World::new(), stored.objects.list(None));
    while let Some(file) = files.try_next().await.unwrap() {
        let bytes = stored.read_text(&file.location).await.unwrap();
        world.write(&file.location, bytes).await;
    }
    world
}

async fn assert_format_1_is_restorable(world: &World) {
    let archive = world.archive().await;
    assert!(verify(&archive).await.unwrap().is_intact());
    for (time_ms, rows) in FORMAT_1_TIMES {
        assert_eq!(restore(&archive, time_ms).await.unwrap().len(), rows);
    }
}

#[tokio::test(start_paused = true)]
async fn archive_of_format_1_is_continued_and_outlives_a_short_keep() {
    let mut world = format_1().await;
    assert_format_1_is_restorable(&world).await;
    world.settings.keep = Duration::from_secs(3);
    world.settings.full_every = Duration::from_secs(20);
    let _instance = world.start();
    pass(300).await;
    assert_format_1_is_restorable(&world).await;
    let catalog = world.archive().await.catalog().clone();
    assert!(world.at_risk(&catalog) < 15);
    // The new full backups expire as usual.
    assert!(catalog.chains[0].fulls.len() <= 5, "{catalog:?}");

    // Version 0.2.0 must reject the catalog, instead of dropping its new fields.
    let bytes = world.read(&layout::catalog(catalog.sequence)).await;
    let decoded = TextFormat::new("archive", 1).decode::<Catalog>("catalog", &bytes);
    assert!(decoded.unwrap_err().contains("use a newer version"));

    world.configure().await;
    pass(100).await;
    assert!(oldest_ms(world.archive().await.catalog()) > START_MS);
}

#[tokio::test(start_paused = true)]
async fn archive_of_format_1_is_not_adopted_for_other_keyspaces() {
    let mut world = format_1().await;
    let files = world.files().await;
    world.settings.keyspaces.push("clicks".to_owned());
    let error = world.start().error().await;
    assert!(error.contains("covers keyspace `stock`"), "{error}");
    let error = control::prune_at(&world.destination(), START_MS).await;
    assert!(error.unwrap_err().to_string().contains("earlier version"));
    assert_eq!(world.files().await, files);
}

#[test]
fn extra_full_backups_of_format_1_are_loaded_and_expire() {
    let (mut catalog, mut chain) = (Catalog::new("home".to_owned(), None), Chain::new(1));
    chain.define(&keyspace(KEYSPACE, "counter"));
    chain.through_ms = 100;
    for id in [10, 300, 500] {
        chain.fulls.push(Full {
            id,
            complete_ms: id,
            ..Full::default()
        });
    }
    catalog.chains.push(chain);
    let mut json = serde_json::to_value(&catalog).unwrap();
    for index in 0..3_usize {
        json["chains"][0]["fulls"][index]["is_extra"] = (index > 0).into();
    }
    let text = TextFormat::new("archive", 1).encode(1, &json).unwrap();
    let mut catalog = Catalog::decode(text.as_bytes()).unwrap();
    for (through_ms, expected) in [(100, vec![10, 500]), (700, vec![500])] {
        catalog.chains[0].through_ms = through_ms;
        retention::expire(&mut catalog, 600, &[KEYSPACE]);
        let ids: Vec<u64> = catalog.chains[0].fulls.iter().map(|it| it.id).collect();
        assert_eq!(ids, expected);
    }
}

#[test]
fn adopted_full_backups_expire_by_the_window_that_the_archive_shows() {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    let (mut catalog, mut chain) = (Catalog::new("home".to_owned(), None), Chain::new(1));
    chain.define(&keyspace(KEYSPACE, "counter"));
    chain.through_ms = 130 * DAY_MS;
    for day in [100, 110, 120, 129] {
        chain.fulls.push(Full {
            id: day,
            complete_ms: day * DAY_MS,
            ..Full::default()
        });
    }
    catalog.chains.push(chain);
    admission::adopt(&mut catalog, World::settings().policy());
    for (days, oldest) in [(0, 100), (9, 100), (10, 110), (20, 120), (29, 129)] {
        catalog.timeline.running_ms = days * DAY_MS;
        retention::expire(&mut catalog, (130 + days) * DAY_MS, &[KEYSPACE]);
        assert_eq!(catalog.chains[0].fulls[0].id, oldest);
    }
}
