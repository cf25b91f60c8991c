//! The indexes that an endpoint manages on the node's own authority. See `request/endpoint.rs`.

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_proto::v1;
use tokio::time::Instant;

use super::catalog::Definition;
use super::{Catalog, within};
use crate::failure::Failure;
use crate::service::request::endpoint::LocalNode;

impl LocalNode {
    fn definitions(
        &self,
        keyspace: &str,
        specs: &[(String, v1::IndexSpec)],
    ) -> Result<Vec<Definition>, Failure> {
        let id = self.0.parent_keyspace(keyspace)?;
        let define = |(name, spec): &(String, v1::IndexSpec)| {
            let definition = Definition::new(&self.0.names(), id, name, spec)?;
            self.0.check_store_suits(&definition).map(|()| definition)
        };
        specs.iter().map(define).collect()
    }

    /// Checks that these indexes could be created now.
    pub fn check_indexes(
        &self,
        keyspace: &str,
        specs: &[(String, v1::IndexSpec)],
    ) -> Result<(), Failure> {
        let mut catalog = self.0.applied_catalog().catalog.clone();
        let definitions = self.definitions(keyspace, specs)?;
        definitions
            .iter()
            .try_for_each(|it| catalog.add(&self.0.names(), it).map(drop))
    }

    /// The names of a keyspace's indexes that start with `prefix`, as far as this node knows them.
    pub fn index_names(&self, keyspace: &str, prefix: &str) -> Result<Vec<String>, Failure> {
        let (id, applied) = (self.0.parent_keyspace(keyspace)?, self.0.applied_catalog());
        let following = applied
            .indexes
            .get(&id)
            .into_iter()
            .flat_map(|it| it.range(prefix.to_owned()..));
        Ok(following
            .map(|it| it.0.clone())
            .take_while(|it| it.starts_with(prefix))
            .collect())
    }

    /// Creates and drops several indexes in one change of the configuration. The call is idempotent.
    pub fn change_indexes<'a>(
        &'a self,
        keyspace: &'a str,
        created: &'a [(String, v1::IndexSpec)],
        dropped: &'a [String],
        time: Duration,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        async move {
            let (id, definitions) = (
                self.0.parent_keyspace(keyspace)?,
                self.definitions(keyspace, created)?,
            );
            let edit = |catalog: &mut Catalog| {
                let mut is_changed = false;
                for name in dropped {
                    let number = catalog.find(id, name).map(|it| it.number);
                    is_changed |= number.and_then(|it| catalog.remove(it)).is_some();
                }
                for definition in &definitions {
                    is_changed |= catalog.add(&self.0.names(), definition)?;
                }
                Ok(is_changed)
            };
            within(Instant::now() + time, self.0.change_catalog(edit))
                .await
                .map(drop)
        }
        .boxed()
    }

    /// Adds `order_unencrypted` to the existing indexes that need it. Each selector is a keyspace and a prefix of index names.
    pub fn accept_unencrypted_indexes<'a>(
        &'a self,
        selectors: &'a [(String, String)],
        time: Duration,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        async move {
            let names = self.0.names();
            let is_selected = |it: &Definition| {
                selectors.iter().any(|(keyspace, prefix)| {
                    it.name.starts_with(prefix) && names.keyspace_name(it.keyspace()) == keyspace
                })
            };
            let applied = self.0.applied_catalog();
            let is_needed = |it: &Definition| it.lacks_unencrypted_consent() && is_selected(it);
            if !applied.catalog.definitions().any(is_needed) {
                return Ok(());
            }
            let edit = |catalog: &mut Catalog| Ok(catalog.add_consent(is_selected));
            within(Instant::now() + time, self.0.change_catalog(edit))
                .await
                .map(drop)
        }
        .boxed()
    }

    /// Whether an index is complete on every node that responds.
    pub fn is_index_ready(
        &self,
        keyspace: &str,
        name: &str,
        time: Duration,
    ) -> BoxFuture<'_, Result<bool, Failure>> {
        let request = v1::IndexesRequest {
            keyspace: keyspace.to_owned(),
            name: name.to_owned(),
            ..v1::IndexesRequest::default()
        };
        async move {
            let listed = self.0.list_indexes(&request, Instant::now() + time).await?;
            Ok(listed.iter().any(|it| it.ready))
        }
        .boxed()
    }
}
