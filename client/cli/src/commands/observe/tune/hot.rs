//! The most requested keys of the queried nodes. A node lists only the keys that the caller may read.

use std::collections::{BTreeMap, BTreeSet};

use hansa_client::admin::{HotKey, KeyspaceInfo};
use serde_json::{Map, Value as Json, json};

use crate::terminal::output::put_bytes;
use crate::terminal::text::Encoding;

const SHOWN: usize = 10;

/// The number of characters of a key in the table. JSON output has the whole key.
const KEY_CHARS: usize = 60;

pub(super) const HEAD: [&str; 5] = ["keyspace", "hot key", "sort", "requests/s", "requested in"];

/// A key with its rate on all nodes, and the regions in which it is hot.
pub(super) struct ClusterHotKey<'a> {
    key: &'a HotKey,
    per_second: f64,
    regions: BTreeSet<&'a str>,
}

/// Adds up the keys, each of which comes with the region of its node.
pub(super) fn hottest<'a>(
    keys: &'a [(String, HotKey)],
    keyspaces: &[&KeyspaceInfo],
) -> Vec<ClusterHotKey<'a>> {
    let mut sums = BTreeMap::new();
    for (region, key) in keys
        .iter()
        .filter(|(_, key)| keyspaces.iter().any(|it| it.name == key.keyspace))
    {
        let empty = ClusterHotKey {
            key,
            per_second: 0.0,
            regions: BTreeSet::new(),
        };
        let sum = sums
            .entry((&key.keyspace, &key.key, &key.sort))
            .or_insert(empty);
        sum.per_second += key.per_second;
        sum.regions.insert(region);
    }
    let mut sums: Vec<_> = sums.into_values().collect();
    sums.sort_by(|a, b| b.per_second.total_cmp(&a.per_second));
    sums.truncate(SHOWN);
    sums
}

impl ClusterHotKey<'_> {
    pub(super) fn json(&self) -> Json {
        let mut object = Map::from_iter([("keyspace".to_owned(), json!(self.key.keyspace))]);
        put_bytes(&mut object, "key", &self.key.key);
        put_bytes(&mut object, "sort", &self.key.sort);
        object.insert("per_second".to_owned(), self.per_second.into());
        object.insert("regions".to_owned(), json!(self.regions));
        object.into()
    }

    pub(super) fn row(&self) -> Vec<String> {
        vec![
            self.key.keyspace.clone(),
            shortened(&self.key.key),
            shortened(&self.key.sort),
            format!("{:.0}", self.per_second),
            Vec::from_iter(self.regions.iter().copied()).join(", "),
        ]
    }
}

fn shortened(key: &[u8]) -> String {
    let text = Encoding::Raw.show(key);
    match text.char_indices().nth(KEY_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}
