//! `Kv.Indexes`: creates, lists, verifies and drops secondary indexes.
//!
//! The definitions form the *catalog*, which is stored in the cluster's configuration. Whenever a configuration takes effect, the node
//! passes its catalog to the core, which maintains the entries. A *part* is a keyspace that stores those keys of a parent keyspace that
//! have a given prefix. Each part has its own copy of the parent's indexes, under the same names and numbers.
//!
//! An edge site is a cluster of its own, so it has its own catalog and does not copy the hub's.
//!
//! # Reading order
//!
//! 1. `indexes/catalog.rs`: the definitions and their limits.
//! 2. This file: applying the catalog, and creating and dropping indexes. `indexes/changing.rs` proposes the changes.
//! 3. `indexes/progress.rs`: listing indexes with each node's progress.
//! 4. `indexes/verify.rs`: comparing entries with rows on all nodes.
//! 5. `indexes/unique.rs`: unique indexes.
//! 6. `indexes/outdated.rs`: nodes whose catalog may be outdated.
//! 7. `indexes/endpoint.rs`: the indexes of DynamoDB tables.
//! 8. `indexes/stores.rs` and `indexes/withheld.rs`: nodes whose store does not suit an index.
//! 9. `indexes/barriers.rs`: waiting for the writes from before a unique index or a change to `strong_only`.

mod barriers;
pub(super) mod catalog;
mod changing;
mod endpoint;
mod outdated;
mod progress;
mod stores;
mod unique;
mod verify;
mod withheld;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use hansa_consistency::configuration::Configuration;
use hansa_consistency::index::{Index, IndexList, UniqueIndex};
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::indexes_request::Action;
use tokio::time::{Instant, timeout_at};

pub(super) use self::catalog::Catalog;
use self::catalog::restores::RestoreRecords;
use self::catalog::{Definition, check_name, with_parts};
use self::unique::UniqueState;
pub(super) use self::unique::checked_row;
use self::verify::Cursors;
use self::withheld::WithheldState;
use super::Service;
use super::proposals::undecided;
use crate::access::Principal;
use crate::failure::Failure;
use crate::wire;

/// The part of a [`Service`] that knows the indexes.
#[derive(Default)]
pub(super) struct IndexState {
    applied: RwLock<Arc<AppliedCatalog>>,
    cursors: Cursors,
    unique: UniqueState,
    withheld: WithheldState,
}

/// The catalog that is in effect on this node.
#[derive(Default)]
struct AppliedCatalog {
    /// The version of the catalog's configuration, or 0 before the first one.
    version: u64,
    /// That configuration.
    configuration: Option<Arc<Configuration>>,
    catalog: Catalog,
    /// The indexes of each keyspace and part, by name.
    indexes: BTreeMap<KeyspaceId, BTreeMap<String, Arc<Index>>>,
    /// The unique indexes of each keyspace that has any.
    unique: BTreeMap<KeyspaceId, Vec<UniqueIndex>>,
}

impl Service {
    fn applied_catalog(&self) -> Arc<AppliedCatalog> {
        // Poisoning is harmless: the value is only ever replaced as a whole.
        let applied = self.indexes.applied.read();
        Arc::clone(&applied.unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads the restore records that are in effect on this node.
    pub(super) fn with_restores<T>(&self, read: impl FnOnce(&RestoreRecords) -> T) -> T {
        read(&self.applied_catalog().catalog.restores)
    }

    /// Looks up an index. For a part, returns the part's own copy.
    pub(crate) fn index(&self, keyspace: KeyspaceId, name: &str) -> Option<Arc<Index>> {
        let applied = self.applied_catalog();
        applied.indexes.get(&keyspace)?.get(name).cloned()
    }

    /// Puts the catalog of a configuration into effect. The node must already use that configuration's topology.
    pub(super) fn apply_catalog(&self, configuration: &Arc<Configuration>) {
        let applied = match self.expand_catalog(configuration) {
            Ok(applied) => applied,
            Err(Failure { message, .. }) => {
                return tracing::error!(message, "keeping the previous indexes");
            }
        };
        self.driver.set_indexes(IndexList {
            version: configuration.version,
            indexes: self.indexes_to_build(&applied),
            // The thread's generator is cryptographically secure.
            secret: rand::random(),
        });
        let current = self.indexes.applied.write();
        *current.unwrap_or_else(PoisonError::into_inner) = Arc::new(applied);
    }

    fn expand_catalog(
        &self,
        configuration: &Arc<Configuration>,
    ) -> Result<AppliedCatalog, Failure> {
        let (names, catalog) = (self.names(), Catalog::of(configuration)?);
        let mut indexes = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut unique = BTreeMap::<_, Vec<_>>::new();
        for definition in catalog.definitions() {
            if let Some(index) = definition.unique_index(&names)? {
                unique.entry(definition.keyspace()).or_default().push(index);
            }
            let parts = with_parts(&names, definition.keyspace());
            // A purged keyspace has no regions.
            for id in parts.filter(|it| !names.holders(*it).is_empty()) {
                let index = Arc::new(definition.index(id)?);
                let by_name = indexes.entry(id).or_default();
                by_name.insert(definition.name.clone(), index);
            }
        }
        Ok(AppliedCatalog {
            version: configuration.version,
            configuration: Some(Arc::clone(configuration)),
            catalog,
            indexes,
            unique,
        })
    }

    /// Serves `Kv.Indexes`. The caller has checked the permissions.
    pub(crate) async fn indexes(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::IndexesRequest,
        within: Option<Duration>,
    ) -> Result<v1::IndexesReply, Failure> {
        self.check_joined()?;
        let deadline_ms = request.options.as_ref().map_or(0, |it| it.deadline_ms);
        let deadline = Instant::now() + wire::in_time(wire::budget(deadline_ms, within)?);
        if request.action.is_some() || !request.name.is_empty() {
            check_name(&request.name)?;
        }
        if !request.page_token.is_empty() && !matches!(request.action, Some(Action::Verify(_))) {
            let message = "only `verify` has pages; omit the page token";
            return Err(Failure::invalid("page_token", message));
        }
        let changed = match &request.action {
            None => {
                self.check_can_list(&request)?;
                false
            }
            Some(Action::Create(spec)) => {
                self.create_index(principal, &request, spec, deadline)
                    .await?
            }
            Some(Action::Drop(true)) => {
                return Ok(v1::IndexesReply {
                    changed: self.drop_index(principal, &request, deadline).await?,
                    ..v1::IndexesReply::default()
                });
            }
            Some(Action::Verify(true)) => {
                return self.verify_index(principal, &request, deadline).await;
            }
            Some(Action::Drop(false) | Action::Verify(false)) => {
                let message =
                    "`drop` and `verify` must be true if they are set; to list indexes, omit them";
                return Err(Failure::invalid("action", message));
            }
        };
        Ok(v1::IndexesReply {
            indexes: self.list_indexes(&request, deadline).await?,
            changed,
            ..v1::IndexesReply::default()
        })
    }

    /// Fails with a temporary error if a listing could omit indexes only because this node's catalog is outdated.
    fn check_can_list(&self, request: &v1::IndexesRequest) -> Result<(), Failure> {
        let applied = self.applied_catalog();
        let names = self.names();
        let is_selected = |it: &Definition| {
            let named = names.keyspace(&request.keyspace);
            it.name == request.name
                && named.is_none_or(|(id, ..)| names.whole_of(id) == it.keyspace())
        };
        match request.name.is_empty() || applied.catalog.definitions().any(is_selected) {
            true => self.check_has_catalog(),
            false => self.check_catalog_is_newest(),
        }
    }

    /// Returns whether the index is new, has gained an option, or its check for duplicates has started again.
    async fn create_index(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::IndexesRequest,
        spec: &v1::IndexSpec,
        deadline: Instant,
    ) -> Result<bool, Failure> {
        let id = self.parent_keyspace(&request.keyspace)?;
        let definition = Definition::new(&self.names(), id, &request.name, spec)?;
        self.check_store_suits(&definition)?;
        if spec.unique {
            // A keyspace that is linked to a hub also gets rows from there.
            let left = deadline.saturating_duration_since(Instant::now());
            self.check_transaction_at_site(&[id], self.after(left))
                .await?;
        }
        let (mut is_new, mut round) = (false, None);
        let add = move |catalog: &mut Catalog| {
            if catalog.add(&self.names(), &definition)? {
                catalog.note_unique_change(&definition, self.request_ids_until_ms());
                is_new = true;
                return Ok(true);
            }
            let has_gained =
                catalog.add_consent_of(&definition) | catalog.add_requirements_of(&definition);
            Ok((!is_new && catalog.repeat_failed_check(&definition, &mut round)) || has_gained)
        };
        let created = within(deadline, self.change_catalog(add));
        let about = request.name.clone();
        let created = self.recorded(principal, "create_index", Some(id), about, created);
        let is_changed = created.await?;
        if spec.unique {
            let version = self.applied_catalog().version;
            self.await_catalog_on_peers(version, deadline).await;
        }
        Ok(is_changed)
    }

    /// Returns whether the index existed.
    async fn drop_index(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::IndexesRequest,
        deadline: Instant,
    ) -> Result<bool, Failure> {
        let id = self.parent_keyspace(&request.keyspace)?;
        // Remember the number, so that a further attempt does not drop a newer index with the same name.
        let mut number = None;
        let remove = move |catalog: &mut Catalog| {
            number = number.or(catalog.find(id, &request.name).map(|it| it.number));
            let removed = number.and_then(|it| catalog.remove(it));
            if let Some(removed) = &removed {
                catalog.note_unique_change(removed, self.request_ids_until_ms());
            }
            Ok(removed.is_some())
        };
        let dropped = within(deadline, self.change_catalog(remove));
        let about = request.name.clone();
        let dropped = self.recorded(principal, "drop_index", Some(id), about, dropped);
        let is_changed = dropped.await?;
        let changed_ms = self.applied_catalog().catalog.unique_changed_ms(id);
        if changed_ms.is_some() {
            let version = self.applied_catalog().version;
            self.await_catalog_on_peers(version, deadline).await;
        }
        Ok(is_changed)
    }

    /// Looks up a keyspace, and rejects a part.
    fn parent_keyspace(&self, keyspace: &str) -> Result<KeyspaceId, Failure> {
        let names = self.names();
        let id = wire::target(&names, keyspace)?.id;
        if names.whole_of(id) == id {
            return Ok(id);
        }
        let parent = names.keyspace_name(names.whole_of(id));
        let message = format!(
            "keyspace `{keyspace}` is a part of `{parent}` and inherits its indexes; create or drop the index in `{parent}`"
        );
        Err(Failure::invalid("keyspace", message))
    }
}

/// Limits the wait for a change of the catalog.
async fn within(
    deadline: Instant,
    change: impl Future<Output = Result<bool, Failure>>,
) -> Result<bool, Failure> {
    let why = "the deadline passed before a majority of regions confirmed the change";
    let outcome = timeout_at(deadline, change).await;
    outcome.unwrap_or_else(|_| Err(undecided(Reason::DeadlineExceeded, why)))
}
