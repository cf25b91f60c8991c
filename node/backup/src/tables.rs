//! The parts of the DynamoDB API's catalog that a restore must understand. `node/dynamodb/src/catalog/rows.rs` defines its rows, whose
//! partition key is their kind.

use std::time::Duration;

use serde::Deserialize;

/// The keyspace of the catalog.
pub const CATALOG: &str = "dynamodb-catalog";

/// The kind of a table's definition.
pub const TABLE: &[u8] = b"table";

/// The kind of the options of `hansa dynamodb init`.
pub const SETTINGS: &[u8] = b"settings";

/// The kind of a row that makes the nodes remove the items and indexes of a deleted table.
pub const DELETED: &[u8] = b"deleted";

/// No node uses a replaced definition for longer than this, which exceeds the lease in `node/dynamodb/src/catalog/lease.rs`.
pub const REPLACED_WITHIN: Duration = Duration::from_millis(6200);

/// The kind of the row whose writes make the nodes reload the catalog.
pub const VERSION: &[u8] = b"version";

/// Whether the nodes write rows of this kind for themselves. Such rows describe the running cluster, so a restore or undo skips them.
pub fn is_node_state(kind: &[u8]) -> bool {
    kind == VERSION || matches!(kind, b"node" | b"job" | b"statistics" | b"encryption")
}

/// The fields of a table's definition that locate its items.
#[derive(Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Table {
    /// The table's name.
    pub name: String,
    /// The keyspace of the items.
    pub keyspace: String,
    /// Distinguishes the table from other tables with its name.
    pub generation: String,
}

impl Table {
    /// Returns `None` if the value is not a definition.
    pub fn parse(value: &[u8]) -> Option<Table> {
        serde_json::from_slice(value).ok()
    }

    /// The start of the partition keys of the items.
    pub fn item_prefix(&self) -> String {
        format!("{}/{}/", self.name, self.generation)
    }
}
