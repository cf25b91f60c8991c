//! Gives a new cluster the access rules of the archive.
//!
//! Rules can name keyspaces and regions that no longer exist, and a node accepts no new reference of that kind. Such references are removed
//! in a way that never allows more.
//!
//! A cluster that already has the same users and roles keeps its credentials, and gains the saved tokens. Access keys are never restored,
//! because the archive lacks their secrets.

use anyhow::{Context as _, anyhow, ensure};
use hansa_client::admin::{AccessReply, TopologyReply};
use serde_json::Value;

use crate::archive::Archive;
use crate::archive::settings::Kind;
use crate::nodes::Nodes;
use crate::restore::calls::Caller;

/// The number of tokens that a user may have, which a test compares with `node/src/limits.rs`. The sink does not link the node.
const TOKENS_MAX: usize = 8;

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

/// A user's `tokens` or `keys`.
fn credentials<'a>(user: &'a Value, field: &str) -> &'a [Value] {
    match &user[field] {
        Value::Array(list) => list.as_slice(),
        _ => &[],
    }
}

fn users_mut(rules: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    let users = rules.get_mut("users").and_then(Value::as_object_mut);
    users.into_iter().flatten()
}

/// Replaces the rules. Returns `false` if they have changed, which an earlier attempt whose reply was lost may have done.
async fn replace(caller: &Caller, rules: &Value) -> anyhow::Result<bool> {
    let set = caller.call(rules.to_string(), |node, rules| async move {
        node.set_access(rules).await
    });
    match set.await {
        Ok(_) => Ok(true),
        Err(error) if error.reason() == "CONDITION_FAILED" => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl Rules {
    fn parse(json: &str) -> anyhow::Result<Rules> {
        let mut rules: Value = serde_json::from_str(json)?;
        let version = rules.get_mut("version");
        *version.context("the access rules have no version")? = Value::from(0_u64);
        // An empty prefix means the same as none, and a node rejects it in new rules.
        let roles = rules.get_mut("roles").and_then(Value::as_object_mut);
        let lists = roles
            .into_iter()
            .flatten()
            .filter_map(|(_, it)| it.as_array_mut());
        for grant in lists.flatten().filter_map(Value::as_object_mut) {
            grant.retain(|field, value| field != "prefix" || *value != "");
        }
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
        rules.read_current(&Caller::any(nodes)?).await?;
        Ok(Some(rules))
    }

    /// The rules without these fields of the users.
    fn without(&self, fields: &[&str]) -> Value {
        let mut rules = self.0.clone();
        for user in users_mut(&mut rules).filter_map(|(_, it)| it.as_object_mut()) {
            user.retain(|field, _| !fields.contains(&field.as_str()));
        }
        rules
    }

    /// Returns the cluster's rules, if it has any. Fails if they differ in more than tokens and access keys.
    async fn read_current(&self, caller: &Caller) -> anyhow::Result<Option<Value>> {
        let read = caller.call((), |node, ()| async move { node.access(true).await });
        let current: AccessReply = read
            .await
            .context("cannot read the cluster's access rules")?;
        if current.version == 0 {
            return Ok(None);
        }
        let ignored = ["tokens", "keys"];
        ensure!(
            Rules::parse(&current.rules)?.without(&ignored) == self.without(&ignored),
            "the cluster already has other access rules; apply the access.toml of the restored time, or add --without-access to keep \
             the rules and lose the saved tokens"
        );
        Ok(Some(serde_json::from_str(&current.rules)?))
    }

    /// Adds the saved tokens to the `current` rules. If a user has no room for all of them, the newest are added.
    fn with_tokens(&self, mut current: Value) -> Value {
        for (name, user) in users_mut(&mut current) {
            let mut tokens = credentials(user, "tokens").to_vec();
            let saved = credentials(&self.0["users"][name], "tokens");
            for token in saved.iter().rev() {
                if tokens.len() < TOKENS_MAX && !tokens.contains(token) {
                    tokens.insert(0, token.clone());
                    user["tokens"] = Value::Array(tokens.clone());
                }
            }
        }
        current
    }

    /// Adds the saved tokens if the cluster already has rules. Call this at most once for a cluster: afterwards, a missing token may
    /// have been revoked. For the same reason, a conflict is not retried, and `apply` reports the tokens that are missing.
    pub(super) async fn add_tokens(&self, nodes: &Nodes) -> anyhow::Result<()> {
        let caller = Caller::any(nodes)?;
        if let Some(current) = self.read_current(&caller).await? {
            let next = self.with_tokens(current.clone());
            if next != current {
                replace(&caller, &next).await?;
            }
        }
        Ok(())
    }

    /// Describes the saved credentials that the `current` rules neither have nor replace.
    fn missing_credentials(&self, current: &Value) -> Vec<String> {
        let mut missing = Vec::new();
        for (name, saved) in self.0["users"].as_object().into_iter().flatten() {
            let user = &current["users"][name];
            let (wanted, tokens) = (credentials(saved, "tokens"), credentials(user, "tokens"));
            if wanted.iter().any(|it| !tokens.contains(it)) {
                missing.push(format!(
                    "user `{name}` lacks saved tokens, because they may have been revoked in this cluster or exceed the limit of \
                     {TOKENS_MAX}; replace them with `hansa access token {name}`"
                ));
            }
            if !credentials(saved, "keys").is_empty() && credentials(user, "keys").is_empty() {
                missing.push(format!(
                    "user `{name}` needs a new access key, because no backup has the secrets; run `hansa access key {name}`"
                ));
            }
        }
        missing
    }

    /// Gives the rules to a cluster that has none, and warns about the credentials that users must replace.
    pub(super) async fn apply(&self, nodes: &Nodes) -> anyhow::Result<()> {
        let caller = Caller::any(nodes)?;
        let first = self.without(&["keys"]);
        let current = match self.read_current(&caller).await? {
            Some(current) => current,
            None => match replace(&caller, &first).await? {
                true => first,
                false => {
                    let current = self.read_current(&caller).await?;
                    current.context("the access rules were changed concurrently")?
                }
            },
        };
        for missing in self.missing_credentials(&current) {
            note!("warning: {missing}");
        }
        Ok(())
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

    #[test]
    fn saved_empty_prefix_is_restored_as_no_prefix() {
        let grants = json!([{"may": ["read"], "prefix": ""}, {"may": ["put"], "prefix": "a/"}]);
        let saved = json!({"version": 7, "roles": {"r": grants}});
        let rules = Rules::parse(&saved.to_string()).unwrap();
        let expected = json!([{"may": ["read"]}, {"may": ["put"], "prefix": "a/"}]);
        assert_eq!(rules.0["roles"]["r"], expected);
    }

    #[test]
    fn token_limit_equals_that_of_the_node() {
        let limits = include_str!("../../../../node/src/limits.rs");
        let definition = format!("pub const TOKENS_MAX: usize = {TOKENS_MAX};");
        assert!(limits.contains(&definition), "the node has another limit");
    }

    #[test]
    fn saved_tokens_never_displace_those_of_the_cluster() {
        let saved = Rules(json!({"users": {
            "app": {"tokens": ["older", "newer"]},
            "infra": {"tokens": ["same"], "keys": ["dead"]}
        }}));
        let current = json!({"version": 3, "users": {
            "app": {"tokens": [1, 2, 3, 4, 5, 6, 7]},
            "infra": {"tokens": ["same"], "keys": ["live"]}
        }});
        let mut expected = current.clone();
        expected["users"]["app"]["tokens"] = json!(["newer", 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(saved.with_tokens(current), expected);
        let missing = saved.missing_credentials(&expected);
        assert_eq!(missing.len(), 1, "{missing:?}");
        assert!(missing[0].starts_with("user `app` lacks saved tokens"));
    }
}
