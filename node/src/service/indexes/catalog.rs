//! The definitions of the cluster's indexes, their limits and their encoding.
//!
//! The configuration has no field for them, so they share the JSON object of the default levels, under the key `indexes`. That key is
//! absent until the first index is created. It also holds the records of restores, which change in the same way.

mod consent;
mod requirements;
pub(in crate::service) mod restores;
mod unique;

use std::collections::BTreeMap;
use std::iter::once;

use bytes::Bytes;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::index::{
    CLUSTER_INDEXES_MAX, FieldKind, Index, IndexField, IndexId, ROW_INDEXES_MAX, Source,
};
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use serde::{Deserialize, Serialize};

use self::restores::RestoreRecords;
pub(super) use self::unique::Uniqueness;
use crate::defaults::Chosen;
use crate::failure::Failure;
use crate::limits::{CATALOG_BYTES_MAX, NAME_BYTES_MAX};
use crate::settings::Names;

/// The indexes of all keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(in crate::service) struct Catalog {
    /// The number of the newest index, even if that index is dropped.
    last_number: u32,
    definitions: Vec<Definition>,
    /// For each keyspace that has had a unique index, the Unix time in milliseconds by which the last creation or drop took effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unique_changed_ms: BTreeMap<u16, u64>,
    #[serde(default, skip_serializing_if = "RestoreRecords::is_empty")]
    pub(in crate::service) restores: RestoreRecords,
}

/// One index. It refers to its keyspace by number, so a new keyspace with the same name does not inherit it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Definition {
    keyspace: u16,
    /// 0 until the index is added to a catalog.
    pub(super) number: u32,
    pub(super) name: String,
    matched: Vec<Field>,
    ordered: Vec<Field>,
    key_prefix: String,
    map_field: Option<String>,
    order_unencrypted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) unique: Option<Uniqueness>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    require_json: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    require_types: bool,
}

/// The source and the type of a field, as in the API.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Field(String, String);

/// A keyspace, followed by its parts.
pub(super) fn with_parts(names: &Names, id: KeyspaceId) -> impl Iterator<Item = KeyspaceId> {
    once(id).chain(names.parts(id).map(|(part, _)| part))
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let message =
        format!("invalid index name; use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`");
    Err(Failure::invalid("name", message))
}

impl Field {
    fn parse(&self) -> Result<IndexField, Failure> {
        let source = match self.0.as_str() {
            "value" => Source::Value,
            "key" => Source::Key,
            "sort" => Source::Sort,
            pointer if pointer.starts_with('/') => Source::Json(pointer.to_owned()),
            _ => {
                let message = "a field has an invalid source; use a JSON pointer such as `/status`, or one of the words `value`, \
                               `key` and `sort`";
                return Err(Failure::invalid("create", message));
            }
        };
        let message = "a field has an invalid type; use `string`, `bytes`, `base64` or `number`";
        let kind = FieldKind::ALL.into_iter().find(|it| it.name() == self.1);
        let kind = kind.ok_or_else(|| Failure::invalid("create", message))?;
        Ok(IndexField { source, kind })
    }

    fn reads_value(&self) -> bool {
        !["key", "sort"].contains(&self.0.as_str())
    }
}

impl Definition {
    /// Validates a client's definition of an index in keyspace `id`.
    pub(super) fn new(
        names: &Names,
        id: KeyspaceId,
        name: &str,
        spec: &v1::IndexSpec,
    ) -> Result<Definition, Failure> {
        let field = |it: &v1::IndexField| Field(it.source.clone(), it.r#type.clone());
        let key_prefix = str::from_utf8(&spec.key_prefix).map_err(|_| {
            Failure::invalid("create.key_prefix", "the key prefix must be valid UTF-8")
        })?;
        let mut definition = Definition {
            keyspace: id.0,
            number: 0,
            name: name.to_owned(),
            matched: spec.r#match.iter().map(field).collect(),
            ordered: spec.order.iter().map(field).collect(),
            key_prefix: key_prefix.to_owned(),
            map_field: spec.map_field.clone(),
            order_unencrypted: spec.order_unencrypted,
            unique: spec.unique.then(Uniqueness::new),
            require_json: spec.require_json,
            require_types: spec.require_types,
        };
        let validated = definition.index(id)?.validate();
        validated.map_err(|why| Failure::invalid("create", why))?;
        definition.check_requirements()?;
        definition.require_all();
        definition.check_keyspace(names)?;
        definition.check_unique(names)?;
        Ok(definition)
    }

    /// A keyspace never changes its type, parts or `encrypted_by`, so this check stays valid.
    fn check_keyspace(&self, names: &Names) -> Result<(), Failure> {
        let (id, name) = (self.keyspace(), names.keyspace_name(self.keyspace()));
        let policy = names.topology().keyspace(id);
        let value_type = policy.filter(|_| !names.holds_keys(id));
        match (value_type.map(|it| it.value_type), &self.map_field) {
            (Some(ValueType::Register), None) | (Some(ValueType::Map), Some(_)) => {}
            (Some(ValueType::Register), Some(_)) => {
                let message = format!("keyspace `{name}` is not of type map; omit `map_field`");
                return Err(Failure::invalid("create.map_field", message));
            }
            (Some(ValueType::Map), None) => {
                let message = format!(
                    "keyspace `{name}` is of type map; set `map_field` to the name of the register field to index"
                );
                return Err(Failure::invalid("create.map_field", message));
            }
            _ => {
                let message = format!(
                    "keyspace `{name}` cannot have indexes because of its type; use a keyspace of type register or map"
                );
                return Err(Failure::wrong_type("keyspace", message));
            }
        }
        let reads_values = self.reads_values();
        match with_parts(names, id).find(|it| reads_values && names.keys_of(*it).is_some()) {
            Some(encrypted) => Err(Failure::invalid(
                "create",
                format!(
                    "keyspace `{}` has `encrypted_by`, so its replicas cannot read its values; index only the sources `key` and `sort`",
                    names.keyspace_name(encrypted)
                ),
            )),
            None => Ok(()),
        }
    }

    /// Whether a field comes from the value of a row.
    pub(super) fn reads_values(&self) -> bool {
        let mut fields = self.matched.iter().chain(&self.ordered);
        fields.any(Field::reads_value)
    }

    pub(super) fn keyspace(&self) -> KeyspaceId {
        KeyspaceId(self.keyspace)
    }

    /// The core's form of this index, in its keyspace or in one of that keyspace's parts.
    pub(super) fn index(&self, keyspace: KeyspaceId) -> Result<Index, Failure> {
        let parse = |all: &[Field]| all.iter().map(Field::parse).collect::<Result<_, _>>();
        Ok(Index {
            id: IndexId {
                keyspace,
                number: self.number,
            },
            key_prefix: self.key_prefix.clone().into(),
            map_field: self.map_field.clone().map(Bytes::from),
            matched: parse(&self.matched)?,
            ordered: parse(&self.ordered)?,
        })
    }

    pub(super) fn spec(&self) -> v1::IndexSpec {
        let field = |it: &Field| v1::IndexField {
            source: it.0.clone(),
            r#type: it.1.clone(),
        };
        v1::IndexSpec {
            r#match: self.matched.iter().map(field).collect(),
            order: self.ordered.iter().map(field).collect(),
            key_prefix: self.key_prefix.clone().into(),
            map_field: self.map_field.clone(),
            order_unencrypted: self.order_unencrypted,
            unique: self.unique.is_some(),
            require_json: self.require_json,
            require_types: self.require_types,
        }
    }

    /// Whether storage keys contain parts of values or guessable hashes of them, although the creator has not set `order_unencrypted`.
    pub(super) fn lacks_unencrypted_consent(&self) -> bool {
        let hashed = self.matched.iter().filter(|_| self.unique.is_some());
        !self.order_unencrypted && self.ordered.iter().chain(hashed).any(Field::reads_value)
    }

    /// Whether every entry has less than 15.5 KiB, which `store/sled.rs` relies on. Escaping can double the length of a field.
    pub(super) fn suits_sled(&self) -> bool {
        let texts = self.ordered.iter().filter(|it| it.1 != "number");
        texts.count() <= 3 && self.map_field.as_ref().is_none_or(|it| it.len() <= 512)
    }

    fn has_same_entries(&self, other: &Definition) -> bool {
        (&self.matched, &self.ordered) == (&other.matched, &other.ordered)
            && (&self.key_prefix, &self.map_field) == (&other.key_prefix, &other.map_field)
            && self.unique.is_some() == other.unique.is_some()
    }

    /// Whether this index covers all rows that `other` covers.
    fn covers(&self, other: &Definition) -> bool {
        (self.keyspace, &self.map_field) == (other.keyspace, &other.map_field)
            && other.key_prefix.starts_with(&self.key_prefix)
    }
}

impl Catalog {
    /// Decodes the catalog of a configuration.
    pub(in crate::service) fn of(configuration: &Configuration) -> Result<Catalog, Failure> {
        #[derive(Deserialize)]
        struct Stored {
            #[serde(default)]
            indexes: Catalog,
        }
        if configuration.default_levels.is_empty() {
            return Ok(Catalog::default());
        }
        let stored = serde_json::from_slice(&configuration.default_levels);
        stored.map(|it: Stored| it.indexes).map_err(|error| {
            Failure::internal(format!("cannot decode the definitions of indexes: {error}"))
        })
    }

    /// Encodes the catalog together with the default levels, for `Configuration::default_levels`.
    pub(in crate::service) fn encode_with(&self, levels: &Chosen) -> Bytes {
        #[derive(Serialize)]
        struct Stored<'a> {
            #[serde(flatten)]
            levels: &'a Chosen,
            #[serde(skip_serializing_if = "Option::is_none")]
            indexes: Option<&'a Catalog>,
        }
        let indexes = (self.last_number > 0 || !self.restores.is_empty()).then_some(self);
        // Serializing strings and numbers to JSON cannot fail.
        let json = serde_json::to_vec(&Stored { levels, indexes });
        json.unwrap_or_default().into()
    }

    pub(super) fn definitions(&self) -> impl Iterator<Item = &Definition> {
        self.definitions.iter()
    }

    pub(super) fn find(&self, keyspace: KeyspaceId, name: &str) -> Option<&Definition> {
        self.definitions()
            .find(|it| it.keyspace() == keyspace && it.name == name)
    }

    /// Adds an index under a new number. Returns `false` if it already exists. After an error, the catalog must be discarded.
    pub(super) fn add(&mut self, names: &Names, new: &Definition) -> Result<bool, Failure> {
        let keyspace = names.keyspace_name(new.keyspace());
        match self.find(new.keyspace(), &new.name) {
            Some(known) if known.has_same_entries(new) => return Ok(false),
            Some(_) => return Err(Failure::index_exists(keyspace, &new.name)),
            None => {}
        }
        // The indexes of purged keyspaces no longer count. This node may not know a keyspace that was appended to a topology file.
        let is_kept = |id: u16| {
            let policy = names.topology().keyspace(KeyspaceId(id));
            policy.is_none_or(|it| !it.regions.is_empty())
        };
        self.definitions.retain(|it| is_kept(it.keyspace));
        self.unique_changed_ms.retain(|id, _| is_kept(*id));
        let rejected = |limit: String| {
            Failure::change_refused(format!(
                "{limit}; nothing was changed. Drop an index that you no longer need, or purge a dropped keyspace that has indexes"
            ))
        };
        self.last_number = self.last_number.checked_add(1).ok_or_else(|| {
            Failure::change_refused(
                "this cluster has used all index numbers; restore a backup into a new cluster",
            )
        })?;
        self.definitions.push(Definition {
            number: self.last_number,
            ..new.clone()
        });
        if self.definitions.len() > CLUSTER_INDEXES_MAX {
            return Err(rejected(format!(
                "a cluster can have at most {CLUSTER_INDEXES_MAX} indexes"
            )));
        }
        if serde_json::to_vec(self).is_ok_and(|it| it.len() > CATALOG_BYTES_MAX) {
            return Err(rejected(format!(
                "the definitions of all indexes can have at most {CATALOG_BYTES_MAX} bytes"
            )));
        }
        new.check_unique(names)?;
        self.check_unique_count(names, new.keyspace())?;
        let covering = |rows: &Definition| self.definitions().filter(|it| it.covers(rows)).count();
        let mut affected = self.definitions().filter(|it| new.covers(it));
        if affected.any(|it| covering(it) > ROW_INDEXES_MAX) {
            return Err(Failure::change_refused(format!(
                "at most {ROW_INDEXES_MAX} indexes can cover one row of keyspace `{keyspace}`; nothing was changed. Drop an index, or \
                 limit the indexes to different key prefixes"
            )));
        }
        Ok(true)
    }

    /// Removes an index, and returns it if it existed.
    pub(super) fn remove(&mut self, number: u32) -> Option<Definition> {
        let at = self.definitions().position(|it| it.number == number)?;
        Some(self.definitions.remove(at))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hansa_consistency::request::Level;

    use super::*;
    use crate::settings::{Reuse, TopologySpec};

    const TOPOLOGY: &str = r#"
        cluster_id = "test"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "eu-1", peer_address = "a:1", client_address = "a:2" }] }]
        keyspaces = [
            { name = "plain", type = "register" },
            { name = "map", type = "map" },
            { name = "set", type = "set" },
            { name = "keys", type = "keys" },
            { name = "people", type = "register" },
            { name = "people-eu", type = "register", part_of = "people", prefix = "eu/", encrypted_by = "keys" },
        ]
    "#;

    fn names() -> Names {
        let spec = TopologySpec::from_text("t".as_ref(), TOPOLOGY);
        spec.unwrap().names().unwrap()
    }

    fn spec(source: &str, kind: &str, prefix: &str, map_field: Option<&str>) -> v1::IndexSpec {
        v1::IndexSpec {
            r#match: vec![v1::IndexField {
                source: source.to_owned(),
                r#type: kind.to_owned(),
            }],
            key_prefix: prefix.to_owned().into(),
            map_field: map_field.map(str::to_owned),
            ..v1::IndexSpec::default()
        }
    }

    fn definition(names: &Names, keyspace: &str, name: &str, prefix: &str) -> Definition {
        let id = names.keyspace(keyspace).unwrap().0;
        Definition::new(names, id, name, &spec("key", "string", prefix, None)).unwrap()
    }

    #[test]
    fn definitions_must_suit_their_keyspace() {
        let names = names();
        for (keyspace, source, kind, map_field, problem) in [
            ("plain", "/a", "number", None, None),
            ("map", "value", "bytes", Some("f"), None),
            ("people", "sort", "string", None, None),
            ("people", "/a", "string", None, Some("`people-eu` has")),
            ("plain", "a", "string", None, Some("invalid source")),
            ("plain", "/~", "string", None, Some("not a JSON pointer")),
            ("plain", "/a", "text", None, Some("invalid type")),
            ("plain", "/a", "string", Some("f"), Some("omit `map_field`")),
            ("map", "/a", "string", None, Some("set `map_field`")),
            ("set", "key", "string", None, Some("because of its type")),
            ("keys", "key", "string", None, Some("because of its type")),
        ] {
            let id = names.keyspace(keyspace).unwrap().0;
            let spec = spec(source, kind, "", map_field);
            match (Definition::new(&names, id, "i", &spec), problem) {
                (Ok(definition), None) => assert_eq!(definition.spec(), spec),
                (Err(failure), Some(problem)) if failure.message.contains(problem) => {}
                other => panic!("{keyspace} {source}: {other:?}"),
            }
        }
    }

    #[test]
    fn catalog_shares_the_encoding_of_the_default_levels_and_never_reuses_a_number() {
        let names = names();
        let levels = Chosen::default().with("plain", Some(Level::Strong));
        let mut catalog = Catalog::default();
        assert_eq!(catalog.encode_with(&levels), levels.to_bytes());

        let index = definition(&names, "plain", "i", "");
        for number in 1..=2 {
            assert!(catalog.add(&names, &index).unwrap());
            assert!(!catalog.add(&names, &index).unwrap());
            let stored = |catalog: &Catalog| Configuration {
                default_levels: catalog.encode_with(&levels),
                ..Configuration::of_files(Arc::clone(names.topology()))
            };
            let configuration = stored(&catalog);
            assert_eq!(Catalog::of(&configuration).unwrap(), catalog);
            let decoded = Chosen::from_bytes(&configuration.default_levels);
            assert_eq!(decoded.unwrap(), levels);
            assert!(catalog.remove(number).is_some());
            catalog = Catalog::of(&stored(&catalog)).unwrap();
        }
    }

    #[test]
    fn catalog_limits_the_indexes_of_a_row_and_forgets_purged_keyspaces() {
        let (names, mut catalog) = (names(), Catalog::default());
        for at in 0..2 * ROW_INDEXES_MAX {
            let index = definition(&names, "people", &at.to_string(), ["a", "b"][at % 2]);
            assert!(catalog.add(&names, &index).unwrap());
        }
        for prefix in ["", "a", "ab"] {
            let index = definition(&names, "people", "more", prefix);
            let failure = catalog.clone().add(&names, &index).unwrap_err();
            assert!(failure.message.contains("cover one row"), "{failure:?}");
        }

        let apply = |names: &Names, value: &str, purge: &[String]| {
            let wanted = names.decided().with_values(&[value.to_owned()]).unwrap();
            let next = names.applying(&wanted, purge, 0, &Reuse::default());
            next.unwrap().0
        };
        let first = apply(&names, "keyspaces.drill.type=register", &[]);
        let old = definition(&first, "drill", "i", "");
        assert!(catalog.add(&first, &old).unwrap());
        let purged = apply(&first, "keyspaces.drill=none", &["drill".to_owned()]);
        let second = apply(&purged, "keyspaces.drill.type=register", &[]);
        let new = definition(&second, "drill", "i", "");
        assert!(catalog.add(&second, &new).unwrap());
        assert_eq!(catalog.find(old.keyspace(), "i"), None);
    }
}
