//! Follows a change stream at level `stable`, which delivers each change once and in the same order on every node.

mod history;
mod restores;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hansa_client::{Applied, Change, ChangePage, Changes, Client, Error, Start};

use crate::fields::Fields;
use crate::health::{Dependency, Health};
use crate::pseudonym::Pseudonyms;
pub(crate) use history::{
    HistoryProbe, STABLE_LAG, cluster_time, cursor_time_ms, is_caught_up, is_too_old,
};
pub(crate) use restores::{Restore, Restores, is_restored};

/// The pause before a call is retried. It equals the pause of the SDK's change streams.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);

/// The longest time for which the check of the fields may delay the start of a sink.
const FIELDS_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A sink's name, and the changes that it follows.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) keyspace: String,
    /// Empty for all keys.
    pub(crate) key_prefix: String,
    /// Whether level `stable` waits only for the regions that write the keyspace.
    pub(crate) writers_only: bool,
    pub(crate) health: Arc<Health>,
    /// `None` if the sink delivers the real keys.
    pub(crate) pseudonyms: Option<Arc<Pseudonyms>>,
    pub(crate) fields: Fields,
    /// The values of `--accept-restore`.
    pub(crate) accepted_restores: Vec<String>,
}

/// Reads pages of changes, and retries after temporary errors.
pub(crate) struct Follower<'a> {
    source: &'a Source,
    changes: Changes,
}

impl Source {
    pub(crate) fn follow(&self, client: &Client, start: Start) -> Follower<'_> {
        let changes = self.changes(client).stable().from(start);
        Follower {
            source: self,
            changes: match self.writers_only {
                true => changes.writers_only(),
                false => changes,
            },
        }
    }

    /// Follows the changes without their values, at level `eventual`.
    pub(crate) fn follow_keys(&self, client: &Client, start: Start) -> Follower<'_> {
        Follower {
            source: self,
            changes: self.changes(client).keys_only().from(start),
        }
    }

    /// Replaces the keys of a change that has just arrived, if the sink uses pseudonyms.
    pub(crate) fn hide_keys(&self, change: &mut Change) {
        if let Some(pseudonyms) = &self.pseudonyms {
            pseudonyms.apply(change);
        }
    }

    /// Identifies the sink's secret and key prefix, if the sink uses pseudonyms.
    pub(crate) fn pseudonym_scope(&self) -> Option<String> {
        let pseudonyms = self.pseudonyms.as_ref()?;
        Some(pseudonyms.scope(&self.key_prefix))
    }

    /// Checks the projection that a node has reported, and warns about requested fields that it lacks.
    pub(crate) fn check_fields(&self, projection: Option<&[String]>) -> anyhow::Result<()> {
        if let Some(warning) = self.fields.warning(projection) {
            self.health.log(&warning);
        }
        self.fields.check(projection)
    }

    /// Warns about requested fields that are not granted. A consumer of a map cannot rely on its deliveries for that, because it
    /// receives none for such fields.
    pub(crate) async fn warn_about_fields(&self, client: &Client) {
        if self.fields.requested.is_none() {
            return;
        }
        let mut changes = self.changes(client).keys_only();
        let first = tokio::time::timeout(FIELDS_CHECK_TIMEOUT, changes.next()).await;
        if let Ok(Some(Ok(page))) = first
            && let Some(warning) = self.fields.warning(page.projection.as_deref())
        {
            self.health.log(&warning);
        }
    }

    /// The stream of the sink's keys, without its field limit.
    pub(crate) fn changes_of_keys(&self, client: &Client) -> Changes {
        let changes = client.changes(&self.keyspace);
        match self.key_prefix.is_empty() {
            true => changes,
            false => changes.key_prefix(self.key_prefix.clone()),
        }
    }

    fn changes(&self, client: &Client) -> Changes {
        let changes = self.changes_of_keys(client);
        match &self.fields.requested {
            Some(names) => changes.fields(names),
            None => changes,
        }
    }
}

impl Follower<'_> {
    /// Returns the next page. Dropping the future does not lose a page.
    pub(crate) async fn next(&mut self) -> anyhow::Result<ChangePage> {
        let health = &self.source.health;
        loop {
            match self
                .changes
                .next()
                .await
                .context("the change stream ended unexpectedly")?
            {
                Ok(mut page) => {
                    self.source.check_fields(page.projection.as_deref())?;
                    for change in &mut page.changes {
                        self.source.hide_keys(change);
                    }
                    for lost in &page.lost {
                        let until = humantime::format_rfc3339_seconds(lost.to);
                        note!(
                            "sink {}: region {} lost some writes that it acknowledged before \
                             {until}",
                            self.source.name,
                            lost.region
                        );
                    }
                    if page.waits_for.is_empty() {
                        health.reached(Dependency::Cluster);
                    } else {
                        health.waiting(
                            Dependency::Cluster,
                            &format!(
                                "waiting for these replicas to catch up: {}",
                                page.waits_for.join(", ")
                            ),
                        );
                    }
                    return Ok(page);
                }
                Err(error) if Changes::goes_on_after(&error) => {
                    health.waiting(
                        Dependency::Cluster,
                        &format!("retrying after an error: {error}"),
                    );
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Whether a [`Follower`] failed because its cursor belongs neither to the keyspace nor to the one that it was restored from.
pub(crate) fn is_unrelated(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<Error>();
    error.is_some_and(|it| it.reason() == "CURSOR_INVALID")
}

/// Whether an idempotent call should be retried after this error.
pub(crate) fn may_pass(error: &Error) -> bool {
    Changes::goes_on_after(error) || error.applied() == Applied::Maybe
}
