//! Tests of zones in topology files and in topology changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::{NodeId, RegionId};

use super::*;
use crate::settings::{Names, NodePool, NodeSettings, Procedure, Protections, Reuse, TopologySpec};

const FILE: &str = r#"cluster_id = "c"
    epoch = 1
    regions = [{ name = "eu", nodes = [
        { name = "a", peer_address = "a:1", client_address = "a:2" },
        { name = "b", peer_address = "b:1", client_address = "b:2" },
        { name = "c", peer_address = "c:1", client_address = "c:2" },
        { name = "d", peer_address = "d:1", client_address = "d:2" }] }]
    keyspaces = [{ name = "carts", type = "register", replicas = 3 }]"#;

/// Returns `FILE` with one letter of `zones` as the zone of each node. For example, `xyxz` puts the nodes `a` and `c` in zone `x`.
fn zoned(zones: &str) -> TopologySpec {
    let assign = |(node, zone): (char, char)| format!("nodes.{node}.zone={zone}");
    let set: Vec<String> = "abcd".chars().zip(zones.chars()).map(assign).collect();
    let file = TopologySpec::from_text("t".as_ref(), FILE).unwrap();
    file.with_values(&set).unwrap()
}

/// Applies `wanted` to `names`, encodes the result as a configuration, and decodes that configuration again.
fn applied(names: &Names, wanted: &TopologySpec) -> Names {
    let (next, _) = names.applying(wanted, &[], 0, &Reuse::default()).unwrap();
    let (moves, version) = (
        names.moves().cloned().unwrap_or_default(),
        names.version() + 1,
    );
    let both = (&**names.topology(), &**next.topology());
    let configuration = Configuration {
        version,
        description: next.description().unwrap().into(),
        moves: moves.followed_by(both, &BTreeSet::new(), version).unwrap(),
        ..Configuration::of_files(Arc::clone(next.topology()))
    };
    let configured = Names::configured(&Arc::new(configuration), &Protections::new()).unwrap();
    assert_eq!(configured.topology(), next.topology());
    configured
}

#[test]
fn zones_in_a_file_group_the_nodes_and_survive_printing_and_parsing() {
    let file = zoned("xyxz");
    let text = file.to_editable_text().unwrap();
    assert_eq!(TopologySpec::from_text("t".as_ref(), &text).unwrap(), file);
    let names = file.names().unwrap();
    let zones: Vec<&[NodeId]> = names.topology().zones(RegionId(0)).collect();
    assert_eq!(
        zones,
        [&[NodeId(3)][..], &[NodeId(1)], &[NodeId(0), NodeId(2)]]
    );
    assert_eq!(names.zone(NodeId(3)), Some("z"));
    assert!(!zoned("").to_editable_text().unwrap().contains("zone"));
}

#[test]
fn a_region_has_valid_zones_for_all_nodes_or_for_none() {
    for (file, value, expected) in [
        ("", "nodes.a.zone=x", "node `b` has no zone"),
        ("xyxz", "nodes.c.zone=none", "node `c` has no zone"),
        ("xyxz", "nodes.c.zone=X", "`X` is not a valid name"),
    ] {
        let error = zoned(file).with_values(&[value.to_owned()]).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn editing_zones_in_the_file_needs_a_new_cluster_unless_the_same_nodes_share_zones() {
    for (old, new, expected) in [
        ("", "xxxx", Procedure::Restart),
        ("xyxz", "pqpr", Procedure::Restart),
        ("", "xyxz", Procedure::NewCluster),
        ("xyxz", "xyyz", Procedure::NewCluster),
    ] {
        assert_eq!(
            zoned(old).procedure_to(&zoned(new)).unwrap(),
            expected,
            "{old} {new}"
        );
    }
}

#[test]
fn a_change_of_zones_rebalances_and_a_rollback_restores_their_names() {
    for old in ["", "pqpr"] {
        let first = zoned(old).names().unwrap();
        let moving = applied(&first, &zoned("xxyz"));
        assert!(moving.under_way().is_some());
        assert_eq!(moving.layout(), first.layout());
        let changes = first.decided().drift_of(moving.decided());
        assert!(changes.len() == 4 && changes.iter().all(|it| it.moves_data()));
        // A second change during the rebalancing must not overwrite the saved zones that the rollback restores.
        let other = moving
            .decided()
            .with_values(&["keyspaces.carts.ttl=1h".to_owned()]);
        let moving = applied(&moving, &other.unwrap());
        let back = applied(&moving, &moving.before_move());
        assert!(back.under_way().is_none());
        assert_eq!(back.decided().zones, zoned(old).zones);
        assert_eq!(back.topology().regions, first.topology().regions);
    }
}

#[test]
fn renaming_zones_moves_no_data() {
    let first = zoned("xyxz").names().unwrap();
    let renamed = applied(&first, &zoned("pqpr"));
    assert!(renamed.under_way().is_none());
    assert_eq!(
        (renamed.layout(), renamed.zone(NodeId(0))),
        (first.layout(), Some("p"))
    );
}

#[test]
fn a_node_count_keeps_the_zones_of_running_and_joining_nodes() {
    let running = zoned("xyxz");
    let joining = RegionSettings {
        name: "eu".to_owned(),
        nodes: vec![NodeSettings {
            name: "e".to_owned(),
            peer_address: "e:1".to_owned(),
            client_address: "e:2".to_owned(),
        }],
    };
    let mut pool = NodePool {
        running: running.topology.regions.clone(),
        joining: vec![joining],
        leaving: Vec::new(),
        zones: running.zones.clone(),
    };
    pool.zones.insert("e".to_owned(), "y".to_owned());
    let zones = |spec: TopologySpec| spec.zones.into_values().collect::<String>();
    for (count, expected) in [(3, "xyx"), (5, "xyxzy")] {
        let set = [format!("regions.eu.nodes={count}")];
        assert_eq!(zones(pool.with_values(&running, &set).unwrap()), expected);
        let file = format!(
            "cluster_id = \"c\"\nepoch = 1\nregions = [{{ name = \"eu\", nodes = {count} }}]"
        );
        assert_eq!(zones(pool.parse("t".as_ref(), &file).unwrap()), expected);
    }
}
