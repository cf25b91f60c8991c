//! The history of the topology and the access rules, and a cluster that loses all of its disks.

use super::*;
use crate::archive::layout;
use crate::archive::settings::Kind;

#[tokio::test(start_paused = true)]
async fn archive_has_the_settings_of_each_restorable_time() {
    let world = World::new();
    let _instance = world.start();
    pass(65).await;
    let before_ms = world.model.now_ms();
    world.model.conditions().changes = 2;
    pass(25).await;
    // A node that is behind must not bring back older settings.
    world.model.conditions().changes = 1;
    pass(30).await;
    let archive = world.archive().await;
    for (time_ms, changes) in [(before_ms, 0), (before_ms + 11_000, 2), (u64::MAX, 2)] {
        let topology = archive.topology_at(time_ms).await.unwrap();
        assert_eq!(topology.keyspaces[0].ttl_ms, changes * 1000);
        let rules = archive.rules_at(time_ms).await.unwrap();
        assert_eq!(rules, format!("secret-rules-{changes}"));
    }
    let catalog = archive.catalog();
    assert_eq!((catalog.topologies.len(), catalog.rules.len()), (2, 2));
    assert!(catalog.lacks().is_empty());

    world.model.conditions().changes = 2;
    pass(2 * KEEP_S).await;
    let archive = world.archive().await;
    let catalog = archive.catalog();
    for kind in Kind::ALL {
        let versions = catalog.versions(kind);
        assert!(versions.len() <= 6 && versions[0].since_ms <= oldest_ms(catalog));
        assert!(versions.iter().all(|it| it.number == 2));
    }
    let first_ms = oldest_ms(catalog);
    let oldest = catalog.version_at(Kind::Rules, first_ms).unwrap();
    let path = layout::settings(Kind::Rules, oldest);
    world.write(&path, "damaged".into()).await;
    assert_eq!(verify(&archive).await.unwrap().damaged[0].0, path);
    assert_eq!(archive.rules_at(first_ms).await.unwrap(), "secret-rules-2");
}

#[tokio::test(start_paused = true)]
async fn backup_that_may_not_read_the_rules_continues_and_reports_it() {
    let world = World::new();
    world.model.conditions().denies_rules = true;
    let _instance = world.start();
    pass(60).await;
    let (catalog, denied_ms) = (world.check().await, world.model.now_ms());
    assert!(world.at_risk(&catalog) < 15);
    assert!(inspect::list_text(&catalog).contains("does not have the `access` permission"));

    world.model.conditions().denies_rules = false;
    pass(90).await;
    let archive = world.archive().await;
    let error = archive.rules_at(denied_ms).await.unwrap_err();
    assert!(error.to_string().contains("lacks the access rules"));
    assert_eq!(archive.rules_at(u64::MAX).await.unwrap(), "secret-rules-0");
    let lacks = archive.catalog().lacks();
    assert!(lacks.len() == 1 && lacks[0].message.contains("did not have"));
}

#[tokio::test(start_paused = true)]
async fn backup_stops_at_a_wiped_cluster_and_keeps_its_last_time() {
    let world = World::new();
    let instance = world.start();
    pass(65).await;
    let wiped_ms = world.model.wipe();
    assert!(instance.error().await.contains("on an empty disk"));
    let files = world.files().await;
    pass(2 * KEEP_S).await;
    assert!(world.start().error().await.contains("on an empty disk"));
    assert_eq!(world.files().await, files);
    let catalog = world.check().await;
    assert!(catalog.chains.len() == 1 && catalog.gaps(KEYSPACE).is_empty());
    assert!((wiped_ms - 15_000..wiped_ms).contains(&catalog.newest_ms()));
}

#[tokio::test(start_paused = true)]
async fn backup_continues_if_replaced_nodes_serve_its_cursor() {
    let world = World::new();
    let instance = world.start();
    pass(65).await;
    drop(instance);
    world.model.conditions().incarnation = 1;
    let _instance = world.start();
    pass(90).await;
    let catalog = world.check().await;
    assert!(catalog.chains.len() == 1 && world.at_risk(&catalog) < 15);
    assert_eq!(catalog.nodes, world.model.nodes());
}

#[test]
fn node_is_recorded_only_if_a_known_node_sees_it_vote() {
    let nodes = |all: &[(&str, u32)]| -> Incarnations {
        all.iter().map(|it| (it.0.to_owned(), it.1)).collect()
    };
    let mut known = nodes(&[("survivor", 1), ("wiped", 1), ("removed", 1)]);
    let incarnations = nodes(&[("survivor", 1), ("wiped", 2), ("added", 2)]);
    let survey = Survey {
        voters: incarnations.keys().cloned().collect(),
        voting_peers: BTreeMap::from([("survivor".to_owned(), vec!["added".to_owned()])]),
        incarnations,
        ..Survey::default()
    };
    identity::record_nodes(&mut known, &survey);
    assert_eq!(known, nodes(&[("survivor", 1), ("wiped", 1), ("added", 2)]));
}
