//! Tests of clusters that create and purge many keyspaces.

use std::ops::Range;
use std::sync::Arc;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Configuration, may_follow};
use hansa_consistency::request::Level;

use super::*;
use crate::defaults::Chosen;
use crate::settings::{KeyspaceSettings, Protections, Reuse, TopologySpec};

const FILE: &str = r#"cluster_id = "c"
    epoch = 1
    regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] }]
    keyspaces = [{ name = "first", type = "register" }, { name = "old", type = "set" }]"#;

/// The keyspaces that `after_drills` creates in one change.
const BATCH: usize = 250;

fn founded() -> Names {
    let file = TopologySpec::from_text("t".as_ref(), FILE).unwrap();
    file.names().unwrap()
}

/// Applies `wanted`, encodes the result as a configuration, and decodes that configuration again.
fn applied(names: &Names, wanted: &TopologySpec, purge: &[String]) -> Result<Names, String> {
    let next = names.applying(wanted, purge, 0, &Reuse::default());
    let (next, _) = next.map_err(|it| it.to_string())?;
    assert!(may_follow(names.topology(), next.topology()));
    assert!(next.layout().starts_with(names.layout()));
    let configuration = Configuration {
        version: names.version() + 1,
        description: next.description().unwrap().into(),
        ..Configuration::of_files(Arc::clone(next.topology()))
    };
    let decoded = Configuration::from_record(&configuration.to_record()).unwrap();
    let decoded = Names::configured(&Arc::new(decoded), &Protections::new()).unwrap();
    assert_eq!(decoded.topology(), next.topology());
    Ok(decoded)
}

/// Names of the greatest length, so that the configuration is as large as possible.
fn drills(numbers: Range<usize>) -> Vec<String> {
    numbers.map(|it| format!("drill-{it:058}")).collect()
}

fn create(names: &Names, new: &[String]) -> Result<Names, String> {
    let mut wanted = names.decided().clone();
    let first = wanted.topology.keyspaces[0].clone();
    for name in new {
        wanted.topology.keyspaces.push(KeyspaceSettings {
            name: name.clone(),
            value_type: "distinct".to_owned(),
            ..first.clone()
        });
    }
    applied(names, &wanted, &[])
}

fn drop_keyspaces(names: &Names, dropped: &[String], purge: &[String]) -> Result<Names, String> {
    let mut wanted = names.decided().clone();
    let keyspaces = &mut wanted.topology.keyspaces;
    keyspaces.retain(|it| !dropped.contains(&it.name));
    applied(names, &wanted, purge)
}

/// Creates and purges keyspaces until the cluster has used `numbers` numbers.
fn after_drills(mut names: Names, numbers: usize) -> Names {
    while names.keyspaces().len() < numbers {
        let used = names.keyspaces().len();
        let batch = drills(used..numbers.min(used + BATCH));
        names = create(&names, &batch).unwrap();
        names = drop_keyspaces(&names, &batch, &batch).unwrap();
    }
    names
}

/// A cluster that has used `numbers` numbers. Applying that many changes would be slow, so this edits the stored configuration.
fn with_placeholders(numbers: usize) -> Names {
    let names = after_drills(founded(), 3);
    let description = names.description().unwrap();
    let (text, stored) = description.split_once('\0').unwrap();
    let mut stored: serde_json::Value = serde_json::from_str(stored).unwrap();
    let dropped = stored["dropped"].as_array_mut().unwrap();
    dropped.extend((3..numbers).map(|it| serde_json::json!([it, "distinct", 4096])));
    let configuration = Configuration {
        version: 1,
        description: format!("{text}\0{stored}").into(),
        ..Configuration::of_files(Arc::clone(names.topology()))
    };
    Names::configured(&Arc::new(configuration), &Protections::new()).unwrap()
}

fn number(names: &Names, name: &str) -> Option<usize> {
    names.keyspace(name).map(|(id, ..)| usize::from(id.0))
}

#[test]
fn a_dropped_keyspace_counts_until_it_is_purged() {
    let full = create(&founded(), &drills(2..KEYSPACES_MAX)).unwrap();
    let (old, new) = (["old".to_owned()], ["new".to_owned()]);
    let dropped = drop_keyspaces(&full, &old, &[]).unwrap();
    let said = create(&dropped, &new).map(drop).unwrap_err();
    assert!(said.contains("not purged yet"), "{said}");
    let purged = drop_keyspaces(&dropped, &[], &old).unwrap();
    let created = create(&purged, &new).unwrap();
    assert_eq!(number(&created, "new"), Some(KEYSPACES_MAX));
}

#[test]
fn only_the_most_recently_purged_keyspaces_keep_their_names() {
    let (old, earliest) = (["old".to_owned()], drills(2..3));
    let names = after_drills(founded(), 600);
    let names = drop_keyspaces(&names, &old, &old).unwrap();
    assert_eq!(names.known_keyspace_names().len(), 1 + KEYSPACES_MAX);
    assert!(names.description().unwrap().contains("[2,\"distinct\",64]"));
    // The keyspace with the lowest number was purged last, so its purge can be repeated.
    let repeated = drop_keyspaces(&names, &[], &old).unwrap();
    assert_eq!(repeated.topology(), names.topology());
    for unknown in [earliest.clone(), vec![String::new()]] {
        let said = drop_keyspaces(&names, &[], &unknown).map(drop).unwrap_err();
        assert!(said.contains("not a dropped keyspace"), "{said}");
    }

    let mut chosen = Chosen::default();
    let keyspaces = ["first", "old", earliest[0].as_str()];
    for name in keyspaces {
        chosen = chosen.with(name, Some(Level::Strong));
    }
    let chosen = chosen.without_unknown_keyspaces(&names);
    let is_kept = keyspaces.map(|it| chosen.level(it).is_some());
    assert_eq!(is_kept, [true, true, false]);

    let again = create(&names, &earliest).unwrap();
    assert_eq!(number(&again, &earliest[0]), Some(600));
}

#[test]
fn the_lifetime_limit_is_announced_and_enforced() {
    let names = with_placeholders(KEYSPACE_NUMBERS_MAX - WARN_BELOW);
    assert_eq!(names.keyspace_number_shortage(), None);
    let names = after_drills(
        with_placeholders(KEYSPACE_NUMBERS_MAX - BATCH),
        KEYSPACE_NUMBERS_MAX - 1,
    );
    let warning = names.keyspace_number_shortage().unwrap();
    assert!(warning.starts_with("only 1 more"), "{warning}");

    let last = ["last".to_owned()];
    let names = create(&names, &last).unwrap();
    assert_eq!(number(&names, "last"), Some(KEYSPACE_NUMBERS_MAX - 1));
    let names = drop_keyspaces(&names, &last, &last).unwrap();
    let said = create(&names, &last).map(drop).unwrap_err();
    assert!(said.contains("at most 16384 keyspaces over"), "{said}");

    // A peer message has 4 MiB, and must also fit the largest topology.
    let bytes = names.configuration().unwrap().to_record().len();
    assert!(bytes < 1 << 20, "{bytes}");
}
