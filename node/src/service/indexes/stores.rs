//! Rejects a new index, or a new placement of an indexed keyspace, if the store of a node cannot hold the index.
//!
//! Encryption at rest and the storage engine are settings of each node. The checks use the last report of each peer, so they do not wait
//! for a node that is down. A node whose report is missing or outdated protects itself (`withheld.rs`).

use hansa_consistency::key::NodeId;

use super::catalog::{Catalog, Definition};
use super::progress::holders;
use crate::failure::Failure;
use crate::service::Service;
use crate::settings::Names;
use crate::store::Engine;

/// The settings of a node that limit its indexes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StoreSettings {
    pub(super) encrypts: bool,
    pub(super) uses_sled: bool,
}

/// The reason why an index does not suit a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Conflict {
    /// The store is encrypted, but the index would reveal values, and lacks `order_unencrypted`.
    NoConsent,
    /// The entries could exceed the key length that sled stores durably.
    TooLong,
}

impl StoreSettings {
    pub(super) fn conflict(self, definition: &Definition) -> Option<Conflict> {
        if self.uses_sled && !definition.suits_sled() {
            return Some(Conflict::TooLong);
        }
        (self.encrypts && definition.lacks_unencrypted_consent()).then_some(Conflict::NoConsent)
    }
}

impl Conflict {
    /// Describes the conflict as a sentence about a node, without the subject.
    pub(super) fn problem(self) -> &'static str {
        match self {
            Conflict::NoConsent => {
                "uses encryption at rest, which does not cover an index's `order` fields or the hashes of its unique values"
            }
            Conflict::TooLong => {
                "uses the storage engine sled, for which the entries of the index could be too long"
            }
        }
    }

    /// The fix for an index that already exists.
    pub(super) fn advice(self) -> &'static str {
        match self {
            Conflict::NoConsent => {
                "drop the index, or accept this by repeating its `hansa index create` command with --order-unencrypted (for a \
                 DynamoDB table, run `hansa dynamodb init --plain-index-keys`)"
            }
            Conflict::TooLong => "drop the index, or replace the node with one that uses fjall",
        }
    }
}

/// The definitions whose keyspace is not dropped. The other definitions cannot be changed, and their rows get no writes.
pub(super) fn live_definitions<'a>(
    catalog: &'a Catalog,
    names: &'a Names,
) -> impl Iterator<Item = &'a Definition> {
    catalog.definitions().filter(move |definition| {
        let named = names.keyspace(names.keyspace_name(definition.keyspace()));
        named.is_some_and(|(id, ..)| id == definition.keyspace())
    })
}

fn check_creation(
    names: &Names,
    definition: &Definition,
    store_of: impl Fn(NodeId) -> StoreSettings,
) -> Result<(), Failure> {
    for node in holders(names, definition.keyspace()).into_keys() {
        let Some(conflict) = store_of(node).conflict(definition) else {
            continue;
        };
        let (field, advice) = match conflict {
            Conflict::NoConsent => (
                "create.order_unencrypted",
                "set `order_unencrypted` to accept that, or use an index that has only `match` fields and is not unique",
            ),
            Conflict::TooLong => (
                "create.order",
                "use at most three `order` fields that are not numbers, and a `map_field` of at most 512 bytes",
            ),
        };
        let message = format!(
            "node `{}` stores this keyspace and {}; {advice}",
            names.node_name(node),
            conflict.problem()
        );
        return Err(Failure::invalid(field, message));
    }
    Ok(())
}

/// Checks only the members that would get their first shard of a keyspace, so that an existing conflict does not block other changes.
fn check_placement(
    catalog: &Catalog,
    names: &Names,
    next: &Names,
    store_of: impl Fn(NodeId) -> StoreSettings,
) -> Result<(), Failure> {
    for definition in live_definitions(catalog, next) {
        // A new node has not reported yet, and its number may have belonged to a removed node.
        let conflicts: Vec<(NodeId, Conflict)> = names
            .members()
            .filter_map(|(node, _)| Some((node, store_of(node).conflict(definition)?)))
            .collect();
        if conflicts.is_empty() {
            continue;
        }
        let id = definition.keyspace();
        let (before, after) = (holders(names, id), holders(next, id));
        let gains_keyspace = |node: &NodeId| {
            let mut held = after.get(node).into_iter().flat_map(|it| it.keys());
            held.any(|part| before.get(node).is_none_or(|it| !it.contains_key(part)))
        };
        if let Some((node, conflict)) = conflicts.iter().find(|it| gains_keyspace(&it.0)) {
            return Err(Failure::change_refused(format!(
                "keyspace `{}` has the index `{}`, and would move to node `{}`, which {}; nothing was changed. First {}",
                next.keyspace_name(id),
                definition.name,
                names.node_name(*node),
                conflict.problem(),
                conflict.advice()
            )));
        }
    }
    Ok(())
}

impl Service {
    /// The settings of this node, or the settings that a peer has last reported.
    pub(super) fn store_settings(&self, node: NodeId) -> StoreSettings {
        if node == self.node {
            return StoreSettings {
                encrypts: self.safeguards().keys.is_some(),
                uses_sled: self.safeguards().engine == Engine::Sled,
            };
        }
        let report = self.heard().of(node).unwrap_or_default();
        StoreSettings {
            encrypts: report.encrypts,
            uses_sled: report.uses_sled,
        }
    }

    /// Checks a new index against every node that stores its keyspace or a part of that keyspace.
    pub(super) fn check_store_suits(&self, definition: &Definition) -> Result<(), Failure> {
        check_creation(&self.names(), definition, |it| self.store_settings(it))
    }

    /// Rejects a topology that moves an indexed keyspace to a member whose store does not suit the index.
    pub(in crate::service) fn check_index_placement(
        &self,
        names: &Names,
        next: &Names,
    ) -> Result<(), Failure> {
        let applied = self.applied_catalog();
        check_placement(&applied.catalog, names, next, |it| self.store_settings(it))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use hansa_proto::v1;

    use super::*;
    use crate::settings::{Reuse, TopologySpec};

    const TOPOLOGY: &str = r#"
        cluster_id = "test"
        epoch = 1
        regions = [
            { name = "eu", nodes = [{ name = "eu-1", peer_address = "a:1", client_address = "a:2" }] },
            { name = "us", nodes = [{ name = "us-1", peer_address = "b:1", client_address = "b:2" }] },
        ]
        keyspaces = [
            { name = "both", type = "register", mixing = "strong_only" },
            { name = "notes", type = "register", regions = ["us"] },
            { name = "people", type = "register", regions = ["us"] },
            { name = "people-eu", type = "register", regions = ["eu"], part_of = "people", prefix = "eu/" },
        ]
    "#;

    pub(in crate::service::indexes) const ENCRYPTED: StoreSettings = StoreSettings {
        encrypts: true,
        uses_sled: false,
    };

    pub(in crate::service::indexes) const SLED: StoreSettings = StoreSettings {
        encrypts: false,
        uses_sled: true,
    };

    fn parse(text: &str) -> TopologySpec {
        TopologySpec::from_text("t".as_ref(), text).unwrap()
    }

    /// An index with these `order` fields, and with one `match` field from the value.
    pub(in crate::service::indexes) fn spec(order: &[&str]) -> v1::IndexSpec {
        let field = |source: &&str| v1::IndexField {
            source: (*source).to_owned(),
            r#type: "string".to_owned(),
        };
        v1::IndexSpec {
            r#match: vec![field(&"/m")],
            order: order.iter().map(field).collect(),
            ..v1::IndexSpec::default()
        }
    }

    pub(in crate::service::indexes) fn define(keyspace: &str, spec: &v1::IndexSpec) -> Definition {
        let names = parse(TOPOLOGY).names().unwrap();
        Definition::new(&names, names.keyspace(keyspace).unwrap().0, "i", spec).unwrap()
    }

    /// Gives these settings to `eu-1`, and the defaults to the other node.
    fn in_europe(names: &Names, store: StoreSettings) -> impl Fn(NodeId) -> StoreSettings {
        move |node| match names.node_name(node) {
            "eu-1" => store,
            _ => StoreSettings::default(),
        }
    }

    #[test]
    fn index_creation_checks_exactly_the_nodes_that_store_the_keyspace_or_a_part() {
        let names = parse(TOPOLOGY).names().unwrap();
        let (mut accepted, mut unique) = (spec(&["/a"]), spec(&[]));
        accepted.order_unencrypted = true;
        unique.unique = true;
        let (long, consent) = (["/a", "/b", "/c", "/d"], Some("create.order_unencrypted"));
        for (keyspace, spec, store, field) in [
            ("both", spec(&["/a"]), ENCRYPTED, consent),
            ("both", unique, ENCRYPTED, consent),
            ("people", spec(&["/a"]), ENCRYPTED, consent),
            ("notes", spec(&["/a"]), ENCRYPTED, None),
            ("both", accepted, ENCRYPTED, None),
            ("both", spec(&["key"]), ENCRYPTED, None),
            ("people", spec(&long), SLED, Some("create.order")),
            ("notes", spec(&long), SLED, None),
            ("both", spec(&long[..3]), SLED, None),
        ] {
            let result = check_creation(&names, &define(keyspace, &spec), in_europe(&names, store));
            let failure = result.err();
            assert_eq!(
                failure.as_ref().map(|it| it.field),
                field,
                "{keyspace} {spec:?}"
            );
            assert!(failure.is_none_or(|it| it.message.contains("node `eu-1`")));
        }
    }

    #[test]
    fn index_without_consent_keeps_its_keyspace_from_moving_to_an_encrypting_node() {
        let names = parse(TOPOLOGY).names().unwrap();
        let wanted = parse(&TOPOLOGY.replacen(r#"["us"]"#, r#"["us", "eu"]"#, 1));
        let next = names.applying(&wanted, &[], 0, &Reuse::default());
        let next = next.unwrap().0;
        let check = |catalog: &Catalog, store: StoreSettings| {
            check_placement(catalog, &names, &next, in_europe(&names, store))
        };
        let (mut catalog, mut spec) = (Catalog::default(), spec(&["/a"]));
        assert!(catalog.add(&names, &define("both", &spec)).unwrap());
        check(&catalog, ENCRYPTED).unwrap();

        assert!(catalog.add(&names, &define("notes", &spec)).unwrap());
        check(&catalog, SLED).unwrap();
        assert!(!catalog.add_consent_of(&define("notes", &spec)));
        let message = check(&catalog, ENCRYPTED).unwrap_err().message;
        assert!(message.contains("`notes`") && message.contains("--order-unencrypted"));

        spec.order_unencrypted = true;
        assert!(catalog.add_consent_of(&define("notes", &spec)));
        assert!(!catalog.add_consent_of(&define("notes", &spec)));
        check(&catalog, ENCRYPTED).unwrap();
    }
}
