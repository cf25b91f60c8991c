//! The stored forms that `hansa dynamodb` reads and writes through the native API.

use bytes::Bytes;
use serde::Deserialize;

use crate::catalog::rows::{self, Kind};
pub use crate::catalog::rows::{
    DEFAULT_KEYSPACE, KEYSPACE as CATALOG_KEYSPACE, REGIONAL_KEYSPACE, Settings,
};
use crate::error::Result;
use crate::item::{self, Item};
use crate::table::{Status, Table, encode};

/// The partition key of the [`Settings`] in the catalog.
pub fn settings_key() -> &'static str {
    Kind::Settings.key()
}

/// The partition key and the sort key of a table's definition in the catalog.
pub fn table_key(name: &str) -> (&'static str, &str) {
    (Kind::Table.key(), name)
}

/// A table into which items can be written directly.
pub struct ImportTarget(Table);

impl ImportTarget {
    /// Reads a table's definition, and checks that an import cannot bypass a stream.
    pub fn new(definition: &[u8]) -> std::result::Result<ImportTarget, String> {
        let table: Table = rows::decode(definition).map_err(|it| it.message)?;
        match table.status {
            _ if table.enabled_stream().is_some() => Err(format!(
                "table `{}` has a stream, which would lack the imported items; disable the stream, and enable it after the import",
                table.name
            )),
            _ if table.is_moving => Err(format!(
                "table `{}` is becoming regional; wait until it is active",
                table.name
            )),
            Status::Deleting => Err(format!(
                "table `{}` is being deleted; create it again",
                table.name
            )),
            _ => Ok(ImportTarget(table)),
        }
    }

    /// The keyspace of the items.
    pub fn keyspace(&self) -> &str {
        &self.0.keyspace
    }

    /// Whether the items need level `regional` in place of `strong`.
    pub fn is_regional(&self) -> bool {
        self.0.is_regional
    }

    /// Distinguishes the table from all others, including earlier tables with its name.
    pub fn id(&self) -> String {
        self.0.row_prefix()
    }

    /// Converts a line of an export in the format `DYNAMODB_JSON` to a row's partition key, sort key and value.
    pub fn row(&self, line: &[u8]) -> std::result::Result<[Bytes; 3], String> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Line {
            item: Item,
        }
        let convert = || -> Result<[Bytes; 3]> {
            let Line { item } = item::parse(line)?;
            let address = self.0.address_of_item(&item)?;
            // DynamoDB keeps items that violate a newer index, so an export can have them too.
            Table::default().check_item(&item)?;
            Ok([address.key, address.sort, encode(&item)?])
        };
        convert().map_err(|it| it.message)
    }
}
