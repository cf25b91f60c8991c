//! The script commands that define and inspect indexes. `ranges.rs` has the queries.
//!
//! Like a real node, a node receives the newest list of indexes whenever it starts.
//!
//! ```text
//! index NAME KEYSPACE                  defines an index, and sends the new list to all running nodes
//!      match=FIELD,.. order=FIELD,..   FIELD is SOURCE:TYPE, and SOURCE is a JSON pointer, `value`, `key` or `sort`
//!      key_prefix=P map_field=NAME     the covered partition keys; the indexed register of a map
//!      on=NODES                        sends the list only to these nodes
//!      unique                          all later transactions check the index; a plain write is not checked, like a restore
//!      unique requires_json            the same, and those transactions reject values that are not valid JSON
//!      unique requires_types           the same, and those transactions reject fields of a wrong type
//!      via=NODE                        NODE proposes a catalog with the unique index, which raises a barrier (`barriers.rs`);
//!                                      only the transactions that are planned under that version or a later one check the index
//! duplicates NAME yes|no               sets whether later transactions assume that the unique index has duplicates
//! NODE register_first NAME KEY VALUE   creates the owner row, as if the check of a unique index had scanned this value
//! drop_index NAME                      drops an index; also: on, via
//! announce NODES                       sends the newest list; with version=N, the list after the Nth definition or drop
//! progress NODE                        prints the state of each index on the node
//! entries NODE NAME                    prints the row of each stored entry, and the numbers of missing and stale entries
//! damage_index NODE NAME KEY           makes the row's entries unreadable
//! lose_index NODE NAME KEY             silently removes the row's entries
//! scrub NODE                           reports the node's damaged rows and entries to its replica
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::event::Event;
use hansa_consistency::index::{
    FieldKind, Index, IndexField, IndexId, IndexList, IndexProgress, Source, StoredIndex,
    UniqueIndex, verify,
};
use hansa_consistency::key::{NodeId, Row, ShardId, is_index_entry};
use hansa_consistency::request::Request;
use hansa_consistency::topology::Topology;

use super::cluster::Cluster;
use super::disk::Disk;
use super::words::{self, ClusterSize, Words};
use super::{barriers, render};

/// The indexes that a script has defined.
#[derive(Default)]
pub(super) struct Definitions {
    /// The newest index of each name, even if it is dropped.
    named: BTreeMap<String, Index>,
    /// The indexes after each definition or drop.
    lists: Vec<Vec<Index>>,
    /// The unique indexes that are not dropped.
    unique: Vec<UniqueIndex>,
    /// For each index in the catalog, the configuration version that was proposed for it.
    listed_since: BTreeMap<IndexId, u64>,
}

impl Definitions {
    pub(super) fn get(&self, name: &str) -> &Index {
        let index = self.named.get(name);
        index.unwrap_or_else(|| panic!("the script has not defined the index {name}"))
    }

    /// The event that sends a version of the list, by default the newest. `None` before the first definition.
    pub(super) fn event(&self, node: NodeId, version: Option<usize>) -> Option<Event> {
        let version = version.unwrap_or(self.lists.len());
        Some(Event::Indexes(Arc::new(IndexList {
            version: version as u64,
            indexes: self.lists[version.checked_sub(1)?].clone(),
            secret: (node.0.into(), version as u64),
        })))
    }

    /// The unique indexes that a transaction checks if it is planned under this configuration version.
    pub(super) fn unique_in(&self, version: u64) -> Vec<UniqueIndex> {
        let is_known = |it: &&UniqueIndex| {
            let since = self.listed_since.get(&it.index.id);
            since.is_none_or(|it| *it <= version)
        };
        self.unique.iter().filter(is_known).cloned().collect()
    }

    /// The unique indexes that belong in the catalog.
    pub(super) fn listed_unique(&self) -> impl Iterator<Item = &Index> {
        let all = self.unique.iter().map(|it| &it.index);
        all.filter(|it| self.listed_since.contains_key(&it.id))
    }

    fn define(&mut self, words: &Words<'_>, topology: &Topology) {
        let fields = |role| words.list(role).map(field).collect();
        let index = Index {
            id: IndexId {
                keyspace: words::keyspace(words.at(2)),
                number: self.lists.len() as u32 + 1,
            },
            key_prefix: words::bytes(words.named("key_prefix").unwrap_or_default()),
            map_field: words.named("map_field").map(words::bytes),
            matched: fields("match"),
            ordered: fields("order"),
        };
        index.validate().expect("a valid definition");
        if matches!(
            words.from(3),
            ["unique"] | ["unique", "requires_json" | "requires_types"]
        ) {
            let keyspace = topology.keyspace(index.id.keyspace).expect("a keyspace");
            self.unique.push(UniqueIndex {
                name: words.at(1).to_owned(),
                index: index.clone(),
                salt: (1, 2),
                shards: keyspace.shards,
                default_ttl: keyspace.ttl,
                requires_json: words.from(4) == ["requires_json"],
                requires_types: words.from(4) == ["requires_types"],
                has_duplicates: false,
            });
        }
        let mut list = self.lists.last().cloned().unwrap_or_default();
        list.push(index.clone());
        self.lists.push(list);
        self.named.insert(words.at(1).to_owned(), index);
    }

    fn remove(&mut self, name: &str) {
        let id = self.get(name).id;
        let others = self.lists.last().into_iter().flatten();
        let others = others.filter(|it| it.id != id).cloned().collect();
        self.lists.push(others);
        self.unique.retain(|it| it.index.id != id);
    }

    /// The request that makes a row the owner of a value that never expires.
    pub(super) fn first_registration(
        &self,
        name: &str,
        key: &str,
        value: &str,
        deadline: Duration,
    ) -> Request {
        let index = self.unique.iter().find(|it| it.name == name);
        let (row, value) = (words::row(key, None).expect("a key"), words::bytes(value));
        let index = index.expect("a unique index");
        let request = index.first_registration(&row, &value, (Hlc::ZERO, Hlc::ZERO), deadline);
        request.expect("an indexed value")
    }

    fn name_of(&self, id: IndexId) -> &str {
        let named = self.named.iter().find(|(_, it)| it.id == id);
        named.map_or("replaced", |(name, _)| name)
    }
}

/// Parses `SOURCE:TYPE`.
fn field(word: &str) -> IndexField {
    let (source, kind) = word.rsplit_once(':').expect("SOURCE:TYPE");
    let kind = FieldKind::ALL.into_iter().find(|it| it.name() == kind);
    IndexField {
        source: match source {
            "value" => Source::Value,
            "key" => Source::Key,
            "sort" => Source::Sort,
            pointer => Source::Json(pointer.to_owned()),
        },
        kind: kind.expect("the type of a field"),
    }
}

/// Runs `index`, `drop_index`, `duplicates` or `announce`.
pub(super) fn change(cluster: &mut Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    let mut nodes = words.named("on").unwrap_or("*");
    let proposer = words.named("via");
    let proposer = proposer.map(|it| words::node(it, size.per_region));
    match words.at(0) {
        "index" => {
            words.allow(&["match", "order", "key_prefix", "map_field", "on", "via"]);
            cluster.indexes.define(words, &cluster.topology);
            if let Some(node) = proposer {
                let id = cluster.indexes.get(words.at(1)).id;
                let version = cluster.version_at(node) + 1;
                cluster.indexes.listed_since.insert(id, version);
            }
        }
        "drop_index" => {
            words.allow(&["on", "via"]);
            cluster.indexes.remove(words.at(1));
        }
        "duplicates" => {
            words.allow(&[]);
            let mut all = cluster.indexes.unique.iter_mut();
            let index = all.find(|it| it.name == words.at(1));
            index.expect("a unique index").has_duplicates = words.at(2) == "yes";
            return Vec::new();
        }
        _ => {
            words.allow(&["version"]);
            nodes = words.at(1);
        }
    }
    for node in cluster.joined_nodes(nodes, size) {
        let event = cluster.indexes.event(node, words.number("version"));
        cluster.feed(node, event.expect("a list of indexes"));
    }
    if let Some(node) = proposer {
        barriers::propose_catalog(cluster, node);
    }
    cluster.run_until(cluster.now);
    Vec::new()
}

/// Runs one of the commands for a single node.
pub(super) fn on_node(cluster: &mut Cluster, node: NodeId, words: &Words<'_>) -> Vec<String> {
    words.allow(&[]);
    let index = || cluster.indexes.get(words.at(2));
    let disk = &cluster.machines[&node].disk;
    match words.at(0) {
        "progress" => return progress(cluster, node),
        "entries" => return vec![entries(disk, index())],
        "scrub" => {
            for key in disk.damaged_data() {
                let event = match is_index_entry(&key) {
                    true => Event::DamagedIndexEntry(key),
                    false => Event::DamagedRow(Row::from_bytes(key).expect("a row")),
                };
                cluster.feed(node, event);
            }
        }
        verb => {
            let row = words::row(words.at(3), None).expect("a key");
            let mut entries = stored_entries(disk, index());
            entries.retain(|(_, of)| of.as_bytes().starts_with(row.as_bytes()));
            if entries.is_empty() {
                return vec!["no such entry".to_owned()];
            }
            let disk = &mut cluster.machines.get_mut(&node).expect("a node").disk;
            for (key, _) in entries {
                match verb {
                    "damage_index" => disk.damage_data(key),
                    _ => disk.alter_data(key, None),
                }
            }
        }
    }
    Vec::new()
}

fn progress(cluster: &Cluster, node: NodeId) -> Vec<String> {
    let Some(replica) = &cluster.machines[&node].replica else {
        return vec!["down".to_owned()];
    };
    let line = |it: &IndexProgress| {
        let name = cluster.indexes.name_of(it.id);
        match it.is_dropped {
            true => format!("{name}: dropped"),
            false => format!(
                "{name}: {} of {} shards complete, {} rows backfilled",
                it.complete_shards, it.shards, it.backfilled_rows
            ),
        }
    };
    match &replica.index_progress()[..] {
        [] => vec!["none".to_owned()],
        all => all.iter().map(line).collect(),
    }
}

/// The storage key and the row of each entry. It also finds damaged entries, and those of an index whose record is deleted.
fn stored_entries(disk: &Disk, index: &Index) -> Vec<(Bytes, Row)> {
    let shard = ShardId::index_entries(index.id.keyspace).prefix();
    let prefix = [&shard[..], &index.id.number.to_be_bytes()].concat();
    let entry = |key: Bytes| {
        let row = index.row_at(&key[prefix.len() + size_of::<u64>()..]);
        (key, row.expect("a valid entry"))
    };
    disk.data_keys(&prefix).into_iter().map(entry).collect()
}

fn entries(disk: &Disk, index: &Index) -> String {
    let entries = stored_entries(disk, index);
    let mut rows: Vec<String> = entries.iter().map(|it| render::key(&it.1)).collect();
    // The stored order depends on the node's secret.
    rows.sort();
    format!("[{}] {}", rows.join(" "), verified(disk, index.id))
}

fn verified(disk: &Disk, id: IndexId) -> String {
    let all = StoredIndex::load_all(disk).expect("intact metadata");
    let Some(stored) = all.iter().find(|it| it.index.id == id) else {
        return "unknown".to_owned();
    };
    let (mut missing, mut stale, mut next) = (0, 0, Some(Bytes::new()));
    while let Some(from) = next {
        // Pages of two records also test how a verification continues.
        let Ok(page) = verify(disk, stored, &from, 2) else {
            return "damaged".to_owned();
        };
        (missing, stale, next) = (missing + page.missing, stale + page.stale, page.next);
    }
    format!("missing={missing} stale={stale}")
}
