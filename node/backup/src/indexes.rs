//! The definitions of secondary indexes. A backup has no index entries, because nodes derive them from the restored rows.
//!
//! Restored rows can violate a unique index, so a restore ends by reporting the index's check for duplicates.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use hansa_proto::v1::{AwaitedNode, IndexField, IndexInfo, IndexSpec};
use serde::{Deserialize, Serialize};

/// How long a restore waits for the checks of unique indexes. A check waits for unreachable nodes, so it can take any time.
pub const CHECK_WAIT: Duration = Duration::from_secs(60);

/// The field that an encrypting cluster rejects if an index would store values unencrypted.
const CONSENT_FIELD: &str = "create.order_unencrypted";

/// The definition of one index.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SavedIndex {
    /// The indexed keyspace.
    pub keyspace: String,
    /// The index's name.
    pub name: String,
    r#match: Vec<SavedField>,
    order: Vec<SavedField>,
    key_prefix: String,
    map_field: Option<String>,
    order_unencrypted: bool,
    #[serde(default)]
    unique: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    require_json: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    require_types: bool,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
struct SavedField {
    source: String,
    r#type: String,
}

impl SavedIndex {
    /// Takes the definition from a listing.
    pub fn of(info: &IndexInfo) -> SavedIndex {
        let spec = info.spec.clone().unwrap_or_default();
        let saved = |IndexField { source, r#type }| SavedField { source, r#type };
        SavedIndex {
            keyspace: info.keyspace.clone(),
            name: info.name.clone(),
            r#match: spec.r#match.into_iter().map(saved).collect(),
            order: spec.order.into_iter().map(saved).collect(),
            // Nodes accept only prefixes that are UTF-8.
            key_prefix: String::from_utf8_lossy(&spec.key_prefix).into_owned(),
            map_field: spec.map_field,
            order_unencrypted: spec.order_unencrypted,
            unique: spec.unique,
            require_json: spec.require_json,
            require_types: spec.require_types,
        }
    }

    /// The definition for a request that creates the index.
    pub fn spec(&self) -> IndexSpec {
        let field = |SavedField { source, r#type }| IndexField { source, r#type };
        IndexSpec {
            r#match: self.r#match.iter().cloned().map(field).collect(),
            order: self.order.iter().cloned().map(field).collect(),
            key_prefix: self.key_prefix.clone().into(),
            map_field: self.map_field.clone(),
            order_unencrypted: self.order_unencrypted,
            unique: self.unique,
            require_json: self.require_json,
            require_types: self.require_types,
        }
    }

    /// Whether the index is unique.
    pub fn is_unique(&self) -> bool {
        self.unique
    }

    /// Whether a listing has an index with this name. A unique index must also have the same definition, but may have gained
    /// `require_json` or `require_types`.
    pub fn is_in(&self, listed: &[IndexInfo]) -> bool {
        listed.iter().map(SavedIndex::of).any(|mut other| {
            other.order_unencrypted = self.order_unencrypted;
            other.require_json &= self.require_json;
            other.require_types &= self.require_types;
            match self.unique {
                true => other == *self,
                false => other.keyspace == self.keyspace && other.name == self.name,
            }
        })
    }

    /// Like [`SavedIndex::command`], but adds the consent that an encrypting cluster has requested by rejecting this field.
    pub fn command_after_error_in(&self, field: &str) -> String {
        let order_unencrypted = self.order_unencrypted || field == CONSENT_FIELD;
        SavedIndex {
            order_unencrypted,
            ..self.clone()
        }
        .command()
    }

    /// The shell command that creates the index.
    pub fn command(&self) -> String {
        let mut options = String::new();
        for (name, fields) in [("--match", &self.r#match), ("--order", &self.order)] {
            for it in fields {
                options += &option(name, &format!("{}:{}", it.source, it.r#type));
            }
        }
        if !self.key_prefix.is_empty() {
            options += &option("--key-prefix", &self.key_prefix);
        }
        if let Some(field) = &self.map_field {
            options += &option("--map-field", field);
        }
        if self.order_unencrypted {
            options += " --order-unencrypted";
        }
        if self.unique {
            options += " --unique";
        }
        self.command_with("create", &options)
    }

    fn command_with(&self, verb: &str, options: &str) -> String {
        let (keyspace, name) = (quoted(&self.keyspace), quoted(&self.name));
        match name.starts_with('-') {
            true => format!("hansa index {verb}{options} -- {keyspace} {name}"),
            false => format!("hansa index {verb} {keyspace} {name}{options}"),
        }
    }
}

/// Whether an error with this reason and field rejects the creation of an index permanently. After any other error, a retry can succeed,
/// because the node may not know a new keyspace, its settings or the stored format of a new cluster yet.
pub fn is_final_rejection(reason: &str, field: &str) -> bool {
    matches!(
        reason,
        "ACCESS_DENIED" | "UNAUTHENTICATED" | "RESIDENCY" | "INDEX_EXISTS"
    ) || field == CONSENT_FIELD
}

/// Joins the listings of the nodes that have answered. If none has, returns the last error.
pub fn join_listings<E>(
    replies: impl IntoIterator<Item = Result<Vec<IndexInfo>, E>>,
) -> Result<Vec<IndexInfo>, E> {
    let (mut listings, mut failed) = (Vec::new(), None);
    for reply in replies {
        match reply {
            Ok(indexes) => listings.push(indexes),
            Err(error) => failed = Some(error),
        }
    }
    match failed {
        Some(error) if listings.is_empty() => Err(error),
        _ => Ok(listings.concat()),
    }
}

/// Whether a unique index of these keyspaces is being checked for duplicates.
pub fn has_running_check(listed: &[IndexInfo], keyspaces: &[String]) -> bool {
    listed
        .iter()
        .any(|it| it.checking && keyspaces.contains(&it.keyspace))
}

/// Follows the builds of restored indexes. A build can take any time, so a restore waits for as long as one advances.
#[derive(Default)]
pub struct Builds {
    /// The most work that a listing has reported, and the time of the first such listing.
    furthest: Option<(u64, Instant)>,
}

impl Builds {
    /// Whether one of the `expected` indexes is being built, and some build has advanced within [`CHECK_WAIT`].
    pub fn are_advancing(
        &mut self,
        listed: &[IndexInfo],
        expected: &[SavedIndex],
        now: Instant,
    ) -> bool {
        let building = building(listed, expected);
        let all = listed.iter().flat_map(|it| &it.nodes);
        let work: u64 = all
            .map(|it| it.backfilled_rows + u64::from(it.complete_shards))
            .sum();
        if self.furthest.is_none_or(|(most, _)| most < work) {
            self.furthest = Some((work, now));
        }
        let since = self.furthest.map_or(now, |it| it.1);
        !building.is_empty() && now.duration_since(since) < CHECK_WAIT
    }

    /// Describes each of the `expected` indexes that is still being built.
    pub fn problems(listed: &[IndexInfo], expected: &[SavedIndex]) -> Vec<String> {
        let describe = |it: &SavedIndex| {
            let (keyspace, name) = (quoted(&it.keyspace), quoted(&it.name));
            format!(
                "the index `{name}` of `{keyspace}` is not ready, and its build has not advanced for a minute; \
                 `hansa index list {keyspace}` shows the reason"
            )
        };
        building(listed, expected)
            .into_iter()
            .map(describe)
            .collect()
    }
}

/// The `expected` indexes that are not ready for another reason than their check for duplicates.
fn building<'a>(listed: &[IndexInfo], expected: &'a [SavedIndex]) -> Vec<&'a SavedIndex> {
    let is_building = |saved: &&SavedIndex| {
        let mut own = listed
            .iter()
            .filter(|it| it.keyspace == saved.keyspace && it.name == saved.name);
        own.any(|it| !it.ready && !it.checking && it.duplicates == 0)
    };
    expected.iter().filter(is_building).collect()
}

/// The unique indexes of these keyspaces that are being checked or have duplicates.
///
/// `listed` should join the listings of all nodes, because the node that has restarted a check knows that before the others.
pub fn unconfirmed(mut listed: Vec<IndexInfo>, keyspaces: &[String]) -> Vec<IndexInfo> {
    listed.retain(|it| (it.checking || it.duplicates > 0) && keyspaces.contains(&it.keyspace));
    listed.sort_by_key(|it| (it.keyspace.clone(), it.name.clone(), Reverse(it.checking)));
    listed.dedup_by(|a, b| a.keyspace == b.keyspace && a.name == b.name);
    listed
}

/// The nodes for which the check of a unique index waits, each with its region and the reason. `None` if the check does not wait.
pub fn awaited(info: &IndexInfo) -> Option<String> {
    let describe = |it: &AwaitedNode| format!("{} ({})", it.node, it.message);
    let nodes: Vec<String> = info.awaited.iter().map(describe).collect();
    (!nodes.is_empty()).then(|| nodes.join(", "))
}

/// The reason why a unique index does not guarantee uniqueness, with the next steps. `None` for any other index.
pub fn uniqueness_problem(info: &IndexInfo) -> Option<String> {
    if !info.checking {
        return duplicates_problem(info, "its last check", info.duplicates);
    }
    let waiting = awaited(info).map_or_else(String::new, |it| format!(", and waits for {it}"));
    Some(format!(
        "{} is still checking its rows for duplicates{waiting}; `hansa index list {}` shows the result",
        title(info),
        quoted(&info.keyspace)
    ))
}

/// Describes the duplicates that `finder` has found, with the next steps. `None` if their count is 0.
pub fn duplicates_problem(info: &IndexInfo, finder: &str, count: u64) -> Option<String> {
    let duplicates = match count {
        0 => return None,
        1 => "1 duplicate".to_owned(),
        count => format!("{count} duplicates"),
    };
    let saved = SavedIndex::of(info);
    let list = saved.command_with("query", " --duplicates --level strong");
    Some(format!(
        "{} is not ready, because {finder} found {duplicates}. List the duplicates with:\n  {list}\n\
         Change or delete those rows, and repeat the check with:\n  {}",
        title(info),
        saved.command()
    ))
}

fn title(info: &IndexInfo) -> String {
    let (keyspace, name) = (quoted(&info.keyspace), quoted(&info.name));
    format!("the unique index `{name}` of `{keyspace}`")
}

/// An option with its value, after a space.
fn option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!(" {name}{separator}{}", quoted(value))
}

/// Quotes a word for the shell, if necessary. The result is printable ASCII.
fn quoted(word: &str) -> String {
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"/:._-".contains(&it);
    match !word.is_empty() && word.bytes().all(is_plain) {
        true => word.to_owned(),
        false => format!("$'{}'", word.as_bytes().escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::IndexNode;

    use super::*;

    #[test]
    fn restore_waits_for_a_build_while_it_advances() {
        let listing = |backfilled_rows, ready| {
            [IndexInfo {
                ready,
                nodes: vec![IndexNode {
                    backfilled_rows,
                    ..Default::default()
                }],
                ..IndexInfo::default()
            }]
        };
        let expected = [SavedIndex::of(&IndexInfo::default())];
        let (mut builds, began) = (Builds::default(), Instant::now());
        for (minutes, rows, is_advancing) in [(0, 5, true), (1, 9, true), (2, 9, false)] {
            let (listed, now) = (listing(rows, false), began + CHECK_WAIT * minutes);
            assert_eq!(builds.are_advancing(&listed, &expected, now), is_advancing);
        }
        assert_eq!(Builds::problems(&listing(9, false), &expected).len(), 1);
        assert!(Builds::problems(&listing(9, true), &expected).is_empty());
    }

    #[test]
    fn a_saved_index_keeps_its_definition_and_quotes_it_in_the_command() {
        let field = |source: &str, kind: &str| IndexField {
            source: source.to_owned(),
            r#type: kind.to_owned(),
        };
        let spec = IndexSpec {
            r#match: vec![field("/status", "string")],
            order: vec![field("/it's\x1b", "number")],
            key_prefix: "eu/".into(),
            map_field: Some(String::new()),
            order_unencrypted: true,
            unique: true,
            require_json: true,
            require_types: true,
        };
        let saved = SavedIndex::of(&IndexInfo {
            keyspace: "orders".to_owned(),
            name: "by-status".to_owned(),
            spec: Some(spec.clone()),
            ..IndexInfo::default()
        });
        assert_eq!(saved.spec(), spec);
        let plain = SavedIndex {
            order_unencrypted: false,
            ..saved.clone()
        };
        assert_eq!(plain.command_after_error_in("name"), plain.command());
        assert_eq!(plain.command_after_error_in(CONSENT_FIELD), saved.command());
        assert_eq!(
            saved.command(),
            r"hansa index create orders by-status --match /status:string --order $'/it\'s\x1b:number' --key-prefix eu/ --map-field $'' --order-unencrypted --unique"
        );
    }

    #[test]
    fn a_definition_without_the_field_unique_loads_and_does_not_replace_a_unique_index() {
        let old = r#"{"keyspace":"k","name":"-i","match":[],"order":[],"key_prefix":"-p","map_field":null,"order_unencrypted":false}"#;
        let mut saved: SavedIndex = serde_json::from_str(old).unwrap();
        assert_eq!(
            saved.command(),
            "hansa index create --key-prefix=-p -- k -i"
        );
        let listed = [IndexInfo {
            keyspace: "k".to_owned(),
            name: "-i".to_owned(),
            spec: Some(saved.spec()),
            ..IndexInfo::default()
        }];
        assert!(saved.is_in(&listed));
        saved.unique = true;
        assert!(!saved.is_in(&listed));
    }

    #[test]
    fn a_restore_adds_require_json_to_an_index_but_accepts_an_index_that_has_gained_it() {
        let index = |require_json| IndexInfo {
            spec: Some(IndexSpec {
                unique: true,
                require_json,
                ..IndexSpec::default()
            }),
            ..IndexInfo::default()
        };
        let saved = |require_json| {
            let json = serde_json::to_string(&SavedIndex::of(&index(require_json))).unwrap();
            serde_json::from_str::<SavedIndex>(&json).unwrap()
        };
        assert!(saved(true).is_in(&[index(true)]) && saved(false).is_in(&[index(true)]));
        assert!(!saved(true).is_in(&[index(false)]));
    }

    #[test]
    fn a_wait_names_each_node_with_the_reason() {
        let node = |(node, message): (&str, &str)| AwaitedNode {
            node: node.to_owned(),
            message: message.to_owned(),
            ..AwaitedNode::default()
        };
        let mut info = IndexInfo::default();
        assert_eq!(awaited(&info), None);
        info.awaited = [("n1", "is sending"), ("n2", "is down")].map(node).to_vec();
        assert_eq!(awaited(&info).unwrap(), "n1 (is sending), n2 (is down)");
    }

    #[test]
    fn joined_listings_fail_only_if_a_node_has_failed_and_none_has_answered() {
        let listed = || Ok(vec![IndexInfo::default()]);
        let down = || Err("UNREACHABLE".to_owned());
        let join = |replies: [Result<Vec<IndexInfo>, String>; 2]| join_listings(replies);
        assert_eq!(join([listed(), listed()]).unwrap().len(), 2);
        assert_eq!(join([listed(), down()]), listed());
        assert_eq!(join([down(), down()]), down());
    }

    #[test]
    fn a_check_is_unfinished_while_any_node_lists_it_as_running() {
        let index = |keyspace: &str, checking, duplicates| IndexInfo {
            keyspace: keyspace.to_owned(),
            checking,
            duplicates,
            ..IndexInfo::default()
        };
        let listed = vec![
            index("a", false, 0),
            index("a", false, 1),
            index("b", false, 0),
            index("other", false, 1),
            index("a", true, 0),
        ];
        let keyspaces = ["a", "b"].map(str::to_owned);
        assert!(has_running_check(&listed, &keyspaces));
        assert!(!has_running_check(&listed, &keyspaces[1..]));
        assert_eq!(unconfirmed(listed, &keyspaces), [index("a", true, 0)]);
    }
}
