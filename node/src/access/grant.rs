//! A grant and the requests that it covers. Grants only allow: a request is rejected unless one of the user's grants covers it.
//!
//! A *part* is a keyspace that stores those keys of a parent keyspace that have a given prefix. A *data subject* is a partition key whose
//! values are encrypted with their own key, so that they can be erased together.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use hansa_consistency::key::{KeyspaceId, RegionId};
use hansa_consistency::topology::ValueType;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Deserializer, Serialize};

use crate::mutant::{DiskMutant, DiskRules};
use crate::residency::permits;
use crate::settings::Names;

/// In the prefix of a `download` or `upload` grant, the placeholder for the user's name.
pub(super) const USER_PLACEHOLDER: &str = "{user}";

/// A permission.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// Read single rows, and use their values in conditions.
    Get,
    /// List rows, members and fields.
    Scan,
    /// Count the elements that two sets share. Implied by `scan`.
    Overlap,
    /// Write registers.
    Put,
    /// Change counters, sets and flags.
    Update,
    /// Delete rows.
    Delete,
    /// `get` and `scan`.
    Read,
    /// `put`, `update` and `delete`.
    Write,
    /// Read the status of nodes and the topology. Implied by `operate`, `backup`, `erase`, `audit` and `access`, whose commands
    /// first discover the nodes.
    Status,
    /// Read metrics.
    Metrics,
    /// Drain nodes, evict regions, start repairs, rotate keys and set default levels.
    Operate,
    /// Read whole shards for a backup, and merge the pages of a backup into shards.
    Backup,
    /// Erase data subjects.
    Erase,
    /// Read audit logs, and the nodes' statements about data residency.
    Audit,
    /// Read and change the access rules. A user with this permission can grant itself any other.
    Access,
    /// Create, change and delete DynamoDB tables.
    Tables,
    /// As an edge site, copy rows from this cluster.
    Download,
    /// As an edge site, send local writes to this cluster.
    Upload,
    /// Connect as an edge site. Implied by `download` and `upload`, and cannot be granted directly.
    #[serde(skip_deserializing)]
    Link,
}

impl Verb {
    fn includes(self, needed: Verb) -> bool {
        use Verb::{
            Access, Audit, Backup, Delete, Download, Erase, Get, Link, Operate, Overlap, Put, Read,
            Scan, Status, Update, Upload, Write,
        };
        self == needed
            || matches!(
                (self, needed),
                (Read, Get | Scan | Overlap)
                    | (Scan, Overlap)
                    | (Write, Put | Update | Delete)
                    | (Operate | Backup | Erase | Audit | Access, Status)
                    | (Download | Upload, Link)
            )
    }

    /// Whether the permission is for reads or writes of clients, which a grant can limit to some fields.
    pub(super) fn is_for_data(self) -> bool {
        use Verb::{Delete, Get, Overlap, Put, Read, Scan, Update, Write};
        matches!(
            self,
            Get | Scan | Overlap | Put | Update | Delete | Read | Write
        )
    }

    /// Whether the permission applies to the whole cluster and not to a keyspace.
    pub fn is_global(self) -> bool {
        matches!(
            self,
            Verb::Status | Verb::Metrics | Verb::Operate | Verb::Audit | Verb::Access
        )
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Verb {
    type Err = Error;

    fn from_str(word: &str) -> Result<Verb, Error> {
        Verb::deserialize(StrDeserializer::new(word))
    }
}

/// The consistency levels that grants distinguish. A read with bounded staleness counts as `eventual`. A read that lists several acceptable
/// levels in order of preference needs a grant for each of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GrantLevel {
    /// Requests that involve only the local region.
    Eventual,
    /// Requests that see everything that their session has seen.
    Session,
    /// Requests that involve a quorum. A keyspace offers either `strong` or `regional`, so both names mean this level.
    #[serde(alias = "regional")]
    Strong,
}

impl fmt::Display for GrantLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for GrantLevel {
    type Err = Error;

    fn from_str(word: &str) -> Result<GrantLevel, Error> {
        GrantLevel::deserialize(StrDeserializer::new(word))
    }
}

/// A set of permissions in a role, with optional limits. An absent field does not limit the grant, but an empty list allows
/// nothing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The permissions.
    pub may: Vec<Verb>,
    /// Only in this keyspace and its parts.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// Only for partition keys with this prefix. In a `download` or `upload` grant, `{user}` expands to the user's name.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Only at these levels.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub levels: Option<Vec<GrantLevel>>,
    /// Only for callers in these regions.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Vec<String>>,
    /// Only in keyspaces that are stored in no regions other than these.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_in: Option<Vec<String>>,
    /// The smallest count that `Kv.Overlap`, which counts the elements that two sets share, reveals to the user. Overrides
    /// `OVERLAP_LEAST`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_least: Option<u32>,
    /// Only these fields of a map, or these top-level members of a register that holds a JSON object.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fields: Option<Vec<String>>,
}

/// Reads a limit of a grant. JSON's `null` is an error, because it would remove the limit.
fn not_null<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    T::deserialize(deserializer).map(Some)
}

/// One permission that a call requires.
#[derive(Clone, Copy, Debug)]
pub struct Need<'a> {
    /// The required permission.
    pub verb: Verb,
    /// The keyspace or part that stores the rows, and their partition key or key prefix. With `None`, a grant of the permission for
    /// any rows is enough.
    pub rows: Option<(KeyspaceId, &'a [u8])>,
    /// The consistency level, or `None` if the call has no level.
    pub level: Option<GrantLevel>,
}

impl<'a> Need<'a> {
    /// A permission without specific rows or a level.
    pub fn to(verb: Verb) -> Need<'a> {
        Need {
            verb,
            rows: None,
            level: None,
        }
    }

    /// Whether the call accesses values as clients see them. Backups and erasures instead work on rows as they are stored.
    fn is_of_values(self) -> bool {
        !matches!(self.verb, Verb::Backup | Verb::Erase)
    }

    /// Whether the call would give a client access to the encryption keys of data subjects, which no grant allows.
    pub fn touches_keys(self, names: &Names) -> bool {
        self.is_of_values() && self.rows.is_some_and(|(id, _)| names.holds_keys(id))
    }

    /// Whether the rows are registers, which a put or a delete replaces as a whole.
    pub fn is_of_registers(self, names: &Names) -> bool {
        let policy = self.rows.and_then(|(id, _)| names.topology().keyspace(id));
        policy.is_some_and(|it| it.value_type == ValueType::Register)
    }

    /// Returns the keyspace whose residency restriction forbids the call, given the regions of the node and the caller. If a keyspace's
    /// values are encrypted with keys that another keyspace holds (`encrypted_by`), a call that reads or writes those values must satisfy
    /// the restrictions of both keyspaces.
    pub fn barred_by(self, names: &Names, regions: [RegionId; 2]) -> Option<KeyspaceId> {
        let (id, _) = self.rows?;
        let mut needed = names
            .keys_of(id)
            .filter(|_| self.is_of_values())
            .into_iter()
            .chain([id]);
        needed.find(|it| !regions.iter().all(|region| permits(names, *it, *region)))
    }

    /// The same permission for these rows.
    #[must_use]
    pub fn of(self, keyspace: KeyspaceId, key: &'a [u8]) -> Need<'a> {
        Need {
            rows: Some((keyspace, key)),
            ..self
        }
    }
}

impl Grant {
    /// Whether this grant allows `need` for the user with the name `user`, who calls from the region `from`. The grant's `fields`
    /// may limit the request further.
    pub fn covers(&self, user: &str, names: &Names, from: RegionId, need: Need<'_>) -> bool {
        let levels = self.levels.as_ref().zip(need.level);
        self.may.iter().any(|verb| verb.includes(need.verb))
            && self.covers_caller(names, from)
            && levels.is_none_or(|(levels, level)| levels.contains(&level))
            && need.rows.is_none_or(|(keyspace, key)| {
                self.covers_keyspace(names, keyspace) && self.covers_key(user, key)
            })
            && self.can_enforce_fields(names, need)
    }

    /// Whether the node can limit `need` to the grant's fields. A valid grant can fail this check later, if its keyspace is dropped and
    /// created again with another type. The grant then allows nothing.
    fn can_enforce_fields(&self, names: &Names, need: Need<'_>) -> bool {
        self.fields.as_ref().is_none_or(|fields| {
            !fields.is_empty()
                && need.verb.is_for_data()
                && need.rows.is_none_or(|(id, _)| has_fields(names, id))
        })
    }

    /// Whether the grant has `download` or `upload`, and so links a keyspace to an edge site.
    pub(super) fn is_link(&self) -> bool {
        self.may.iter().any(|verb| verb.includes(Verb::Link))
    }

    /// The prefix for the user with this name. Grants that are not links keep `{user}` as text, because they were released that way.
    pub(super) fn prefix_for(&self, user: &str) -> Cow<'_, str> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        match self.is_link() && self.has_placeholder() {
            true => Cow::Owned(prefix.replace(USER_PLACEHOLDER, user)),
            false => Cow::Borrowed(prefix),
        }
    }

    pub(super) fn has_placeholder(&self) -> bool {
        let prefix = self.prefix.as_deref();
        prefix.is_some_and(|it| it.contains(USER_PLACEHOLDER))
    }

    pub(super) fn covers_caller(&self, names: &Names, from: RegionId) -> bool {
        is_among(names, from, self.from.as_deref())
    }

    pub(super) fn covers_keyspace(&self, names: &Names, id: KeyspaceId) -> bool {
        let whole = names.whole_of(id);
        let is_named = |name| {
            [id, whole]
                .iter()
                .any(|it| names.keyspace_name(*it) == name)
        };
        self.keyspace.as_deref().is_none_or(is_named)
            && names
                .holders(id)
                .iter()
                .all(|region| is_among(names, *region, self.held_in.as_deref()))
    }

    fn covers_key(&self, user: &str, key: &[u8]) -> bool {
        let expanded = self.prefix_for(user);
        let prefix = expanded.as_bytes();
        key.starts_with(prefix)
            || (DiskRules::of_process().broken(DiskMutant::PrefixEndIgnored)
                && prefix.starts_with(key))
    }
}

/// The key prefixes under which a caller has a permission in one keyspace.
pub(crate) struct KeyPrefixes(pub(super) Vec<String>);

impl KeyPrefixes {
    pub(crate) fn all() -> KeyPrefixes {
        KeyPrefixes(vec![String::new()])
    }

    /// Whether the caller has the permission for all keys with this prefix.
    pub(crate) fn cover(&self, key_prefix: &[u8]) -> bool {
        let mut granted = self.0.iter();
        granted.any(|it| key_prefix.starts_with(it.as_bytes()))
    }

    pub(crate) fn first(&self) -> Option<&[u8]> {
        self.0.first().map(String::as_bytes)
    }
}

/// Whether the values of a keyspace can be limited to some fields.
pub(crate) fn has_fields(names: &Names, id: KeyspaceId) -> bool {
    let value_type = names.topology().keyspace(id).map(|it| it.value_type);
    matches!(value_type, Some(ValueType::Register | ValueType::Map)) && !names.holds_keys(id)
}

fn is_among(names: &Names, region: RegionId, listed: Option<&[String]>) -> bool {
    listed.is_none_or(|listed| listed.iter().any(|it| it == names.region_name(region)))
}
