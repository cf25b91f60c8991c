//! The definition of a table, as the catalog stores it, and the rows that hold its items.
//!
//! | Row | Partition key | Sort key |
//! | --- | --- | --- |
//! | An item | `NAME/GENERATION/KEY` | The item's sort key |
//! | The item's newest records in a logged stream | `NAME/GENERATION.STREAM.CLUSTER/KEY` | The same |
//!
//! The *generation* is random, so a new table never has the rows of a deleted table with the same name.

mod items;
mod regions;

use std::collections::BTreeMap;

use hansa_proto::v1;
use serde::{Deserialize, Serialize};

pub(crate) use self::items::{check_key_value, decode, encode};
use self::regions::Protections;
pub(crate) use self::regions::ReplicaSettings;

/// Unknown fields are rejected, because a node must not ignore or erase what a later version has defined.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) keyspace: String,
    pub(crate) generation: String,
    pub(crate) created_ms: u64,
    pub(crate) status: Status,
    pub(crate) keys: KeySchema,
    pub(crate) indexes: Vec<Index>,
    /// Oldest first. Only the last stream can be enabled.
    pub(crate) streams: Vec<Stream>,
    pub(crate) ttl_attribute: Option<String>,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) capacity: Capacity,
    pub(crate) class: Option<String>,
    pub(crate) is_protected: bool,
    pub(crate) replicas: Vec<String>,
    /// The AWS region for which the first replica's creation was signed.
    pub(crate) source_region: String,
    /// The replicas with deletion protection, which is a setting of each region.
    pub(crate) protected_replicas: Vec<String>,
    /// Whether the keyspace has regional quorums.
    pub(crate) is_regional: bool,
    /// Whether writes are paused, because the table is moving to the regional keyspace.
    pub(crate) is_moving: bool,
    /// Whether the table requests server-side encryption. `table/regions.rs` describes this field and the following ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_encrypted: bool,
    #[serde(default, skip_serializing_if = "Protections::is_none")]
    pub(crate) protections: Protections,
    /// By region. It has entries only for the regions for which [`Table::has_replica_in`] is true.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) replica_settings: BTreeMap<String, ReplicaSettings>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Status {
    Creating,
    #[default]
    Active,
    /// Some nodes may still use the previous definition.
    Updating,
    Deleting,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct KeyAttribute {
    pub(crate) name: String,
    /// `S`, `N` or `B`.
    pub(crate) type_name: String,
}

/// A table has one partition attribute and at most one sort attribute. A global index can have four of each.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeySchema {
    pub(crate) partition: Vec<KeyAttribute>,
    pub(crate) sort: Vec<KeyAttribute>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Index {
    pub(crate) name: String,
    /// The name of the native index, which is never reused.
    pub(crate) native_name: String,
    pub(crate) is_local: bool,
    pub(crate) status: Status,
    pub(crate) keys: KeySchema,
    /// The projected attributes besides the keys, or `None` for all attributes.
    pub(crate) included: Option<Vec<String>>,
    pub(crate) capacity: Capacity,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stream {
    /// Also identifies the stream within its table.
    pub(crate) created_ms: u64,
    pub(crate) view: String,
    pub(crate) is_enabled: bool,
    /// The time after which a disabled stream has no records. It is set once no node writes any.
    pub(crate) closed_ms: Option<u64>,
    /// Whether `created_ms` was once in this cluster's future, so that records can precede it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_postdated: bool,
    /// The time from which the records are in pages (`streams.rs`). Earlier records are *logged* (`streams/recording.rs`). It is 0 for a
    /// stream that was created in stored format 5 or later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) paged_from_ms: Option<u64>,
}

/// Settings that are reported but not enforced, each for reads and then for writes.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Capacity {
    /// `None` for the billing mode `PAY_PER_REQUEST`.
    pub(crate) provisioned: Option<[i64; 2]>,
    pub(crate) on_demand: [Option<i64>; 2],
    pub(crate) warm: [Option<i64>; 2],
}

impl KeySchema {
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        self.partition.iter().chain(&self.sort)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.attributes().any(|it| it.name == name)
    }
}

impl KeyAttribute {
    fn to_field(&self) -> v1::IndexField {
        let kind = match self.type_name.as_str() {
            "N" => "number",
            "B" => "base64",
            _ => "string",
        };
        let escaped = self.name.replace('~', "~0").replace('/', "~1");
        v1::IndexField {
            source: format!("/{escaped}/{}", self.type_name),
            r#type: kind.to_owned(),
        }
    }
}

impl Table {
    /// The prefix for which a client needs a grant.
    pub(crate) fn granted_prefix(&self) -> String {
        [self.name.as_str(), "/"].concat()
    }

    /// The prefix of all rows, including those of streams.
    pub(crate) fn row_prefix(&self) -> String {
        format!("{}/{}", self.name, self.generation)
    }

    pub(crate) fn item_prefix(&self) -> String {
        self.row_prefix() + "/"
    }

    /// The prefix names the cluster, so that the records in another cluster's backup are not delivered again when they are restored.
    pub(crate) fn stream_prefix(&self, stream: &Stream, cluster: &str) -> String {
        format!("{}.{}.{cluster}/", self.row_prefix(), stream.created_ms)
    }

    /// The prefix of the names of the table's native indexes.
    pub(crate) fn index_prefix(&self) -> String {
        format!("dynamodb.{}.", self.generation)
    }

    pub(crate) fn enabled_stream(&self) -> Option<&Stream> {
        self.streams.last().filter(|it| it.is_enabled)
    }

    pub(crate) fn live_indexes(&self) -> impl Iterator<Item = &Index> {
        self.indexes
            .iter()
            .filter(|it| it.status != Status::Deleting)
    }

    /// The key attributes of the table and its indexes, with repetitions.
    pub(crate) fn key_attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        self.keys
            .attributes()
            .chain(self.live_indexes().flat_map(|it| it.keys.attributes()))
    }

    /// Whether a change of the table or of an index is in progress.
    pub(crate) fn is_changing(&self) -> bool {
        self.status != Status::Active || self.indexes.iter().any(|it| it.status != Status::Active)
    }

    /// The name and the definition of the native index. A local index matches on the row's key, so that its queries read one shard.
    pub(crate) fn native_index(
        &self,
        index: &Index,
        order_unencrypted: bool,
    ) -> (String, v1::IndexSpec) {
        let fields = |all: &[KeyAttribute]| all.iter().map(KeyAttribute::to_field).collect();
        let spec = v1::IndexSpec {
            r#match: match index.is_local {
                true => vec![v1::IndexField {
                    source: "key".to_owned(),
                    r#type: "bytes".to_owned(),
                }],
                false => fields(&index.keys.partition),
            },
            order: fields(&index.keys.sort),
            key_prefix: self.item_prefix().into(),
            order_unencrypted,
            ..v1::IndexSpec::default()
        };
        (index.native_name.clone(), spec)
    }
}
