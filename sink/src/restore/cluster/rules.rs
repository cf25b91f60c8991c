//! Gives a new cluster the access rules of the archive.
//!
//! Rules can name keyspaces and regions that no longer exist, and a node accepts no new reference of that kind. Such references are removed
//! in a way that never allows more.

use anyhow::{Context as _, anyhow, ensure};
use hansa_client::admin::{AccessReply, TopologyReply};
use serde_json::Value;

use crate::archive::Archive;
use crate::archive::settings::Kind;
use crate::nodes::Nodes;
use crate::restore::calls::Caller;

/// The rules as JSON, with the version 0 that the first rules of a cluster replace.
pub(super) struct Rules(Value);

/// The names that exist in the new cluster.
struct Names<'a> {
    keyspaces: Vec<&'a str>,
    regions: Vec<&'a str>,
}

impl Names<'_> {
    fn has_region(&self, name: &Value) -> bool {
        name.as_str().is_some_and(|it| self.regions.contains(&it))
    }

    /// Removes the unknown regions from a grant. Returns whether the grant still allows anything.
    fn narrow(&self, grant: &mut Value) -> bool {
        let keyspace = grant.get("keyspace").and_then(Value::as_str);
        let mut is_left = keyspace.is_none_or(|it| self.keyspaces.contains(&it));
        for field in ["from", "held_in"] {
            if let Some(regions) = grant.get_mut(field).and_then(Value::as_array_mut) {
                regions.retain(|it| self.has_region(it));
                is_left &= !regions.is_empty();
            }
        }
        is_left
    }
}

impl Rules {
    fn parse(json: &str) -> anyhow::Result<Rules> {
        let mut rules: Value = serde_json::from_str(json)?;
        let version = rules.get_mut("version");
        *version.context("the access rules have no version")? = Value::from(0_u64);
        Ok(Rules(rules))
    }

    /// Returns a description of each change.
    fn fit(&mut self, names: &Names<'_>) -> Vec<String> {
        let mut changes = Vec::new();
        let roles = self.0.get_mut("roles").and_then(Value::as_object_mut);
        for (role, grants) in roles.into_iter().flatten() {
            let before = grants.clone();
            if let Some(list) = grants.as_array_mut() {
                list.retain_mut(|it| names.narrow(it));
            }
            if *grants != before {
                changes.push(format!(
                    "role `{role}` loses its grants for keyspaces and regions that the cluster does not have"
                ));
            }
        }
        if let Some(users) = self.0.get_mut("users").and_then(Value::as_object_mut) {
            // A user without a region would count as calling from the region of each node.
            users.retain(|name, user| {
                let region = user.get("region").filter(|it| !it.is_null());
                let is_kept = region.is_none_or(|it| names.has_region(it));
                if !is_kept {
                    changes.push(format!(
                        "user `{name}` is not restored, because the cluster does not have its region"
                    ));
                }
                is_kept
            });
        }
        changes
    }

    /// Reads the rules of a time, and checks that the cluster has no others. Returns `None` if the old cluster had no rules.
    pub(super) async fn prepare(
        archive: &Archive,
        time_ms: u64,
        topology: &TopologyReply,
        nodes: &Nodes,
    ) -> anyhow::Result<Option<Rules>> {
        let json = archive.rules_at(time_ms).await.map_err(|error| {
            anyhow!(
                "{error:#}; add --without-access, and apply your access.toml before clients connect"
            )
        })?;
        let catalog = archive.catalog();
        let number = catalog.version_at(Kind::Rules, time_ms).map(|it| it.number);
        let last = catalog.rules.last();
        if last.is_some_and(|it| it.is_denied || Some(it.number) != number) {
            note!(
                "warning: the access rules may have changed after that time; revoke again any token, certificate or grant that was \
                 revoked later"
            );
        }
        if number == Some(0) {
            return Ok(None);
        }
        let keyspaces = topology.keyspaces.iter().chain(&nodes.topology.keyspaces);
        let regions = nodes.topology.regions.iter();
        let names = Names {
            keyspaces: keyspaces.map(|it| it.name.as_str()).collect(),
            regions: regions.map(|it| it.name.as_str()).collect(),
        };
        let mut rules = Rules::parse(&json)?;
        for change in rules.fit(&names) {
            note!("warning: {change}");
        }
        rules.are_in_effect(&Caller::any(nodes)?).await?;
        Ok(Some(rules))
    }

    /// Returns `false` if the cluster has no rules, and fails if it has other rules.
    async fn are_in_effect(&self, caller: &Caller) -> anyhow::Result<bool> {
        let read = caller.call((), |node, ()| async move { node.access(true).await });
        let current: AccessReply = read
            .await
            .context("cannot read the cluster's access rules")?;
        ensure!(
            current.version == 0 || Rules::parse(&current.rules)?.0 == self.0,
            "the cluster already has other access rules; add --without-access to keep them"
        );
        Ok(current.version > 0)
    }

    pub(super) async fn apply(&self, nodes: &Nodes) -> anyhow::Result<()> {
        let caller = Caller::any(nodes)?;
        if self.are_in_effect(&caller).await? {
            return Ok(());
        }
        let set = caller.call(self.0.to_string(), |node, rules| async move {
            node.set_access(rules).await
        });
        match set.await {
            Ok(_) => Ok(()),
            // An earlier attempt whose reply was lost may have applied the rules.
            Err(error) if error.reason() == "CONDITION_FAILED" => {
                ensure!(self.are_in_effect(&caller).await?, "{error}");
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn references_to_missing_keyspaces_and_regions_are_removed_without_allowing_more() {
        let saved = json!({
            "format": 1,
            "version": 7,
            "roles": {
                "all": [{"may": ["read"]}],
                "shop": [
                    {"may": ["read"], "keyspace": "orders", "from": ["eu", "gone"]},
                    {"may": ["read"], "keyspace": "dropped"},
                    {"may": ["write"], "held_in": ["gone"]}
                ]
            },
            "users": {"here": {"region": "eu"}, "away": {"region": "gone"}, "any": {}}
        });
        let mut rules = Rules::parse(&saved.to_string()).unwrap();
        let names = Names {
            keyspaces: vec!["orders"],
            regions: vec!["eu"],
        };
        assert_eq!(rules.fit(&names).len(), 2);
        let expected = json!({
            "format": 1,
            "version": 0,
            "roles": {
                "all": [{"may": ["read"]}],
                "shop": [{"may": ["read"], "keyspace": "orders", "from": ["eu"]}]
            },
            "users": {"here": {"region": "eu"}, "any": {}}
        });
        assert_eq!(rules.0, expected);
    }
}
