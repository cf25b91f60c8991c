//! Tests of giving the numeric IDs (*numbers*) of removed nodes to new nodes. In these tests, each
//! rebalancing ends before the next topology change.

use std::sync::Arc;

use hansa_consistency::configuration::Configuration;

use super::*;
use crate::settings::{Names, Protections};

const FILE: &str = r#"cluster_id = "c"
    epoch = 1
    regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] },
               { name = "us", nodes = [{ name = "b", peer_address = "b:1", client_address = "b:2" }] }]
    keyspaces = [{ name = "k", type = "register", shards = 1 }]"#;

fn all_informed() -> Reuse {
    Reuse {
        known_to_all: u64::MAX,
        ..Reuse::default()
    }
}

fn founded() -> Names {
    let file = TopologySpec::from_text("t".as_ref(), FILE).unwrap();
    file.names().unwrap()
}

/// Applies `--set` overrides, encodes the result as a configuration, and decodes that configuration again.
fn applied(names: &Names, values: &[String], reuse: &Reuse) -> Names {
    let wanted = names.decided().with_values(values).unwrap();
    let (next, _) = names.applying(&wanted, &[], 0, reuse).unwrap();
    let configuration = Configuration {
        version: names.version() + 1,
        description: next.description().unwrap().into(),
        ..Configuration::of_files(Arc::clone(next.topology()))
    };
    Names::configured(&Arc::new(configuration), &Protections::new()).unwrap()
}

/// Adds the nodes `x0`, `x1` and so on to a region.
fn joined(names: &Names, region: &str, count: usize, reuse: &Reuse) -> Names {
    let node = |n| {
        [
            format!("nodes.x{n}.region={region}"),
            format!("nodes.x{n}.peer_address=x{n}:1"),
            format!("nodes.x{n}.client_address=x{n}:2"),
        ]
    };
    let values: Vec<String> = (0..count).flat_map(node).collect();
    applied(names, &values, reuse)
}

fn left(names: &Names, count: usize, reuse: &Reuse) -> Names {
    let values: Vec<String> = (0..count).map(|n| format!("nodes.x{n}=none")).collect();
    applied(names, &values, reuse)
}

/// A cluster in which `NODES_BEFORE_REUSE` nodes have joined the region `eu` and left again, which is enough for reuse to begin.
fn after_many_joins(reuse: &Reuse) -> Names {
    let many = joined(&founded(), "eu", NODES_BEFORE_REUSE, reuse);
    left(&many, NODES_BEFORE_REUSE, reuse)
}

fn number_of_next(names: &Names, region: &str, reuse: &Reuse) -> usize {
    usize::from(joined(names, region, 1, reuse).node("x0").unwrap().0)
}

#[test]
fn node_list_stops_growing_and_names_resolve_to_their_newest_node() {
    let (mut names, reuse) = (founded(), all_informed());
    for _ in 0..12 {
        names = joined(&names, "eu", 100, &reuse);
        let newest = names.node("x99").unwrap();
        assert!(names.takes_part(newest));
        names = left(&names, 100, &reuse);
        assert_eq!(names.node("x99"), Some(newest));
    }
    assert_eq!(names.nodes().len(), NODES_BEFORE_REUSE);
}

#[test]
fn number_is_reused_only_in_its_region_and_when_all_members_know_of_the_removal() {
    let (names, unused) = (after_many_joins(&all_informed()), NODES_BEFORE_REUSE + 2);
    assert_eq!(number_of_next(&names, "eu", &all_informed()), 2);
    assert_eq!(number_of_next(&names, "us", &all_informed()), unused);
    let lagging = Reuse {
        known_to_all: names.version() - 1,
        ..all_informed()
    };
    assert_eq!(number_of_next(&names, "eu", &lagging), unused);
}

#[test]
fn number_of_a_force_removed_node_is_not_reused() {
    let forced = Reuse {
        given_up: [NodeId(2)].into(),
        ..all_informed()
    };
    assert_eq!(
        number_of_next(&after_many_joins(&forced), "eu", &all_informed()),
        3
    );
}

#[test]
fn number_of_a_node_that_left_before_stored_format_3_is_reused() {
    let names = after_many_joins(&all_informed());
    let mut numbers = names.numbers();
    for it in &mut numbers.nodes {
        (it.joined, it.release) = (0, Release::Unrecorded);
    }
    let next = joined(&founded(), "eu", 1, &all_informed());
    let takes_part = |id| names.takes_part(id);
    let numbers = numbers.followed_by(
        next.decided(),
        &takes_part,
        names.version(),
        None,
        &all_informed(),
    );
    assert_eq!(numbers.newest_by_name()["x0"], NodeId(2));
    assert_eq!(numbers.nodes.len(), NODES_BEFORE_REUSE + 2);
}

#[test]
fn both_sides_of_a_handshake_detect_a_node_whose_number_was_reused() {
    let reuse = all_informed();
    let stale = joined(&founded(), "eu", NODES_BEFORE_REUSE, &reuse);
    let current = joined(&left(&stale, NODES_BEFORE_REUSE, &reuse), "eu", 1, &reuse);
    let (a, x0) = (NodeId(0), NodeId(2));
    assert_eq!([stale.node("x0"), current.node("x0")], [Some(x0); 2]);
    assert!(stale.has_superseded_side(x0, &current, "a"));
    assert!(current.has_superseded_side(a, &stale, "x0"));
    // Nodes `a` and `b` still hold their numbers, so they can connect although one of them has an outdated topology.
    assert!(!stale.has_superseded_side(a, &current, "b"));
    assert!(!current.has_superseded_side(a, &stale, "b"));
}

#[test]
fn retry_may_name_an_unknown_node_once_node_numbers_are_reused() {
    assert_eq!(founded().first_node_of_retry("gone"), None);
    let names = after_many_joins(&all_informed());
    let gone = names.first_node_of_retry("gone").unwrap();
    assert_eq!(names.topology().region_of(gone), None);
    assert_eq!(names.first_node_of_retry("b"), Some(NodeId(1)));
    assert_eq!(names.first_node_of_retry(""), None);
}

#[test]
fn number_shortage_warning_names_a_region_without_reusable_numbers() {
    // The members lag, so no number is reused.
    let lagging = Reuse::default();
    let churn = |names: &Names| left(&joined(names, "eu", 225, &lagging), 225, &lagging);
    let names = churn(&churn(&churn(&founded())));
    assert_eq!(names.number_shortage(), None);
    let warning = churn(&names).number_shortage().unwrap();
    assert!(warning.starts_with("only 122 more nodes can join region us"));
}

#[test]
fn shortage_counts_the_numbers_of_force_removed_nodes_as_used() {
    let mut names = founded();
    for _ in 0..4 {
        assert_eq!(names.number_shortage(), None);
        names = joined(&names, "eu", 225, &all_informed());
        let added = names.members().map(|(node, _)| node);
        let forced = Reuse {
            given_up: added.filter(|it| it.0 > 1).collect(),
            ..all_informed()
        };
        names = left(&names, 225, &forced);
    }
    let warning = names.number_shortage().unwrap();
    assert!(warning.starts_with("only 122 more nodes can join region eu"));
}
