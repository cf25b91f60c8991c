//! The definitions of secondary indexes. A backup has no index entries, because nodes derive them from the restored rows.

use hansa_proto::v1::{IndexField, IndexInfo, IndexSpec};
use serde::{Deserialize, Serialize};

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
        }
    }

    /// The shell command that creates the index.
    pub fn command(&self) -> String {
        let (keyspace, name) = (quoted(&self.keyspace), quoted(&self.name));
        let mut command = format!("hansa index create {keyspace} {name}");
        for (option, fields) in [("--match", &self.r#match), ("--order", &self.order)] {
            for it in fields {
                let field = quoted(&format!("{}:{}", it.source, it.r#type));
                command += &format!(" {option} {field}");
            }
        }
        if !self.key_prefix.is_empty() {
            command += &format!(" --key-prefix {}", quoted(&self.key_prefix));
        }
        if let Some(field) = &self.map_field {
            command += &format!(" --map-field {}", quoted(field));
        }
        if self.order_unencrypted {
            command += " --order-unencrypted";
        }
        if self.unique {
            command += " --unique";
        }
        command
    }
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
    use super::*;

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
        };
        let saved = SavedIndex::of(&IndexInfo {
            keyspace: "orders".to_owned(),
            name: "by-status".to_owned(),
            spec: Some(spec.clone()),
            ..IndexInfo::default()
        });
        assert_eq!(saved.spec(), spec);
        assert_eq!(
            saved.command(),
            r"hansa index create orders by-status --match /status:string --order $'/it\'s\x1b:number' --key-prefix eu/ --map-field $'' --order-unencrypted --unique"
        );
    }
}
