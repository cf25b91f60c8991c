//! Checks that an export fits the keyspace that `--keyspace` names.
//!
//! An export does not state its keyspace's type, so each write is compared with the target's type. This also allows a copy between
//! types with the same writes, such as from a counter to a quota.

use hansa_client::admin::KeyspaceInfo;

use crate::commands::data::kv::line::{Change, Write};

pub(super) struct CopyCheck {
    target: String,
    /// `None` if the keyspace does not exist, or the user may not list the keyspaces. The node then rejects a write that does not fit.
    target_type: Option<String>,
    /// The cluster's keyspaces of type `multi`.
    multis: Vec<String>,
    /// The keyspace of the first write.
    source: Option<String>,
}

/// The keyspace types that accept a write, or `None` for a delete, which most types accept.
fn types_of(write: &Write) -> Option<&'static [&'static str]> {
    let types: &[&str] = match write.change {
        _ if write.field.is_some() => &["map"],
        Change::TurnOn => &["map"],
        Change::Put(_) => &["register", "multi", "bundle"],
        Change::Increment(_) => &["counter", "quota"],
        Change::Add(_) => &["set", "distinct"],
        Change::Remove(_) => &["set"],
        Change::Delete => return None,
    };
    Some(types)
}

impl CopyCheck {
    pub(super) fn new(target: &str, known: &[KeyspaceInfo]) -> CopyCheck {
        let found = known.iter().find(|it| it.name == target);
        let multis = known.iter().filter(|it| it.r#type == "multi");
        CopyCheck {
            target: target.to_owned(),
            target_type: found.map(|it| it.r#type.clone()),
            multis: multis.map(|it| it.name.clone()).collect(),
            source: None,
        }
    }

    pub(super) fn check(&mut self, write: &Write) -> Result<(), String> {
        let (target, keyspace) = (&self.target, &write.keyspace);
        let source: &String = self.source.get_or_insert_with(|| keyspace.clone());
        if source != keyspace {
            return Err(format!(
                "the input has rows of `{source}` and of `{keyspace}`, which --keyspace would mix in `{target}`: export and \
                 import each keyspace separately"
            ));
        }
        match (self.target_type.as_deref(), types_of(write)) {
            (Some(actual), Some(types)) if !types.contains(&actual) => Err(format!(
                "`{target}` has type {actual}, but this row of `{source}` needs type {}: name a keyspace of that type with \
                 --keyspace",
                types.join(" or ")
            )),
            _ => Ok(()),
        }
    }

    /// Whether several puts of one key are concurrent values (*siblings*), of which the target can keep only one.
    pub(super) fn loses_siblings(&self) -> bool {
        let is_from_multi = self
            .multis
            .iter()
            .any(|it| Some(it) == self.source.as_ref());
        is_from_multi && self.target_type.as_deref().is_some_and(|it| it != "multi")
    }
}
