//! The rows of the catalog's keyspace. The partition key is the kind of the row, and the value is JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_node::endpoint::{Address, Query};
use hansa_proto::v1::{self, Level};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::native::{Native, PAGE_ROWS_MAX, at, value_of};

/// The keyspace of the catalog.
pub const KEYSPACE: &str = "dynamodb-catalog";

/// The keyspace of the tables that do not select another one.
pub const DEFAULT_KEYSPACE: &str = "dynamodb";

/// The keyspace of the tables that get eventually consistent replicas.
pub const REGIONAL_KEYSPACE: &str = "dynamodb-regional";

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// A table's definition, by name.
    Table,
    /// The [`Settings`].
    Settings,
    /// An empty row. Its fencing number is the *version* of the catalog.
    Version,
    /// The version that a node has loaded, by the node's name.
    Node,
    /// The last definition of a deleted table whose rows may remain, by generation.
    Deleted,
    /// A table's [`Statistics`], by generation.
    Statistics,
    /// An expiring row that reserves a background job for one node, and then delays the job's next run.
    Job,
    /// The names of the nodes that encrypt their stores, by the hash of the cluster's ID.
    Encryption,
}

impl Kind {
    pub(crate) fn key(self) -> &'static str {
        match self {
            Kind::Table => "table",
            Kind::Settings => "settings",
            Kind::Version => "version",
            Kind::Node => "node",
            Kind::Deleted => "deleted",
            Kind::Statistics => "statistics",
            Kind::Job => "job",
            Kind::Encryption => "encryption",
        }
    }
}

/// The options of `hansa dynamodb init`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Replaces [`DEFAULT_KEYSPACE`].
    pub default_keyspace: Option<String>,
    /// Whether indexes may store their sort keys unencrypted.
    pub plain_index_keys: bool,
    /// Only nodes of version 0.5.0 use this field, so it is kept for a rollback.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    accepts_aws_settings: bool,
    /// Hansa's region for each AWS region. A key that ends with `*` matches every name with its prefix.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aws_regions: BTreeMap<String, String>,
}

impl Settings {
    /// Hansa's region for an AWS region. An exact entry takes precedence, and then the longest prefix.
    pub(crate) fn region_for(&self, aws_region: &str) -> Option<&String> {
        let by_prefix = self.aws_regions.iter().filter(|(pattern, _)| {
            let prefix = pattern.strip_suffix('*');
            prefix.is_some_and(|it| aws_region.starts_with(it))
        });
        let longest = by_prefix.max_by_key(|it| it.0.len()).map(|it| it.1);
        self.aws_regions.get(aws_region).or(longest)
    }
}

/// The number and the total size of the items of a table, under the empty name, and of each index.
pub(crate) type Statistics = BTreeMap<String, [u64; 2]>;

pub(crate) fn address(kind: Kind, name: &str) -> Address {
    Address::new(KEYSPACE, kind.key().into(), name.to_owned().into())
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Bytes> {
    serde_json::to_vec(value)
        .map(Bytes::from)
        .map_err(Error::internal)
}

pub(crate) fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T> {
    serde_json::from_slice(value).map_err(|error| {
        Error::internal(format!("cannot decode a row of keyspace `{KEYSPACE}`: {error}; if a later version wrote it, upgrade this node"))
    })
}

pub(crate) async fn read<T: DeserializeOwned>(
    native: &Native,
    kind: Kind,
    name: &str,
    level: Level,
) -> Result<Option<T>> {
    let (version, _) = native.get(&address(kind, name), at(level)).await?;
    version.value.as_deref().map(decode).transpose()
}

pub(crate) async fn write(
    native: &Native,
    kind: Kind,
    name: &str,
    value: &impl Serialize,
    ttl: Duration,
) -> Result<v1::ReplyHeader> {
    native
        .set(&address(kind, name), Some(encode(value)?), ttl)
        .await
}

/// Lists the rows of one kind in the order of their names. A row that cannot be decoded must not stop all other tables, so it is left out.
/// A request for that row reports the error.
pub(crate) async fn list<T: DeserializeOwned>(
    native: &Native,
    kind: Kind,
    level: Level,
) -> Result<Vec<T>> {
    let scan = Query::Scan(v1::ScanRequest {
        keyspace: KEYSPACE.to_owned(),
        key: kind.key().into(),
        ..Default::default()
    });
    let (mut all, mut token) = (Vec::new(), Bytes::new());
    loop {
        let page = native.page(&scan, token, PAGE_ROWS_MAX, at(level)).await?;
        let decoded = page.rows.iter().map(|it| decode::<T>(value_of(it)));
        all.extend(
            decoded.filter_map(|it| it.inspect_err(|it| tracing::warn!("{}", it.message)).ok()),
        );
        token = page.next;
        if token.is_empty() {
            return Ok(all);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_settings_have_only_the_fields_of_version_0_4_0() {
        let stored = serde_json::to_string(&Settings::default()).unwrap();
        assert_eq!(
            stored,
            r#"{"default_keyspace":null,"plain_index_keys":false}"#
        );
    }

    #[test]
    fn settings_of_version_0_5_0_are_stored_unchanged() {
        let json =
            r#"{"default_keyspace":null,"plain_index_keys":false,"accepts_aws_settings":true}"#;
        let settings: Settings = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&settings).unwrap(), json);
    }

    #[test]
    fn settings_map_an_aws_region_by_its_most_specific_entry() {
        let json = r#"{"aws_regions": {"eu-*": "a", "eu-west-*": "b", "eu-west-2": "c"}}"#;
        let settings: Settings = serde_json::from_str(json).unwrap();
        let regions = ["eu-north-1", "eu-west-1", "eu-west-2", "us-east-1"];
        assert_eq!(
            regions.map(|it| settings.region_for(it).map(String::as_str)),
            [Some("a"), Some("b"), Some("c"), None]
        );
    }
}
