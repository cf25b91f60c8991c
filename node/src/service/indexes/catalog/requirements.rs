//! The options `require_json` and `require_types`, with which a unique index rejects values that it would omit. An existing index can
//! gain them, but never loses them.
//!
//! An earlier version decodes a catalog that has such an option, but ignores the option and omits it when it changes the catalog. The first
//! use of `require_json` therefore requires that every node has reported its support, and `require_types` requires stored format 6.

use hansa_consistency::unstable::{Capability, Reason};

use super::{Catalog, Definition};
use crate::failure::Failure;
use crate::format::upgrade_needed;
use crate::service::Service;

impl Definition {
    /// Whether a field has a JSON pointer as its source.
    fn reads_json(&self) -> bool {
        let mut fields = self.matched.iter().chain(&self.ordered);
        fields.any(|it| it.0.starts_with('/'))
    }

    pub(super) fn check_requirements(&self) -> Result<(), Failure> {
        if self.require_types && self.unique.is_none() {
            let message =
                "only a unique index can reject writes; set `unique`, or omit `require_types`";
            return Err(Failure::invalid("create.require_types", message));
        }
        let message = if !self.require_json {
            return Ok(());
        } else if self.unique.is_none() {
            "only a unique index can reject writes; set `unique`, or omit `require_json`"
        } else if !self.reads_json() {
            "the index does not parse values, because no field has a JSON pointer as its source; omit `require_json`"
        } else {
            return Ok(());
        };
        Err(Failure::invalid("create.require_json", message))
    }
}

impl Catalog {
    /// Copies the options of a repeated creation to the existing index. Returns whether that index lacked one.
    pub(in crate::service::indexes) fn add_requirements_of(
        &mut self,
        repeated: &Definition,
    ) -> bool {
        let mut all = self.definitions.iter_mut();
        let known = all.find(|it| it.keyspace == repeated.keyspace && it.name == repeated.name);
        known.is_some_and(|known| {
            let before = (known.require_json, known.require_types);
            known.require_json |= repeated.require_json;
            known.require_types |= repeated.require_types;
            before != (known.require_json, known.require_types)
        })
    }
}

/// Checks the report of one node. `is_supported` is `None` if the node has not reported.
fn check_support(node: &str, is_supported: Option<bool>) -> Result<(), Failure> {
    match is_supported {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::change_refused(format!(
            "node `{node}` runs a version that ignores `require_json`; nothing was changed. Upgrade all nodes first, or create the \
             index without this option and add it later"
        ))),
        None => Err(Failure::rejected(
            Reason::NotHere,
            format!(
                "this node does not know whether node `{node}` supports `require_json`, because it has not heard from that node; \
                 nothing was changed. Retry when that node is running, or create the index without this option and add it later"
            ),
        )),
    }
}

impl Service {
    /// Rejects a definition with an option unless all nodes enforce it. An evicted node serves no strong writes, so it does not count.
    pub(in crate::service::indexes) fn check_nodes_enforce_requirements(
        &self,
        definition: &Definition,
    ) -> Result<(), Failure> {
        if definition.require_types && !self.try_allows(Capability::RequireTypes)? {
            let message = upgrade_needed(Capability::RequireTypes);
            return Err(Failure::change_refused(message));
        }
        let applied = self.applied_catalog();
        if !definition.require_json || applied.catalog.definitions().any(|it| it.require_json) {
            return Ok(());
        }
        let (names, status) = (self.names(), self.driver.status());
        for (node, _) in names.members() {
            let is_evicted = status.peers.iter().any(|it| it.node == node && it.evicted);
            if node != self.node && !is_evicted {
                let report = self.heard().of(node);
                check_support(names.node_name(node), report.map(|it| it.checks_values))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn require_json_is_rejected_for_an_older_node_and_delayed_for_an_unknown_node() {
        assert!(check_support("eu-1", Some(true)).is_ok());
        let older = check_support("eu-1", Some(false)).unwrap_err();
        assert_eq!(older.reason, "CHANGE_REFUSED");
        let unknown = check_support("eu-1", None).unwrap_err();
        assert!(unknown.has_reason(Reason::NotHere) && unknown.message.contains("`eu-1`"));
    }
}
