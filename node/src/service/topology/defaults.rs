//! `Admin.SetDefaultLevel`: stores the keyspaces' default consistency levels in the cluster configuration, and applies them. The
//! *configuration* is the versioned metadata that all nodes agree on.

use std::sync::Arc;

use hansa_consistency::configuration::{Change, Configuration};
use hansa_consistency::request::{Level, Reason};
use hansa_proto::v1;

use crate::access::Principal;
use crate::defaults::Chosen;
use crate::failure::Failure;
use crate::health::is_site_id;
use crate::limits::DEFAULT_LEVELS_INTERVAL;
use crate::lock::lock;
use crate::service::indexes::Catalog;
use crate::service::proposals::levels::levels_in;
use crate::service::proposals::{ChangeTurn, undecided};
use crate::service::{Service, now};
use crate::settings::{Names, level_from};
use crate::wire::Target;

impl Service {
    /// Sets the default level of a keyspace. Other nodes apply it shortly afterwards.
    pub(crate) async fn set_default_level(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::SetDefaultLevelRequest,
    ) -> Result<v1::SetDefaultLevelReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let level = wanted(
            target,
            self.names().topology().is_regional(target.id),
            &request.level,
        )?;
        let about = level.map_or("topology", Level::name).to_owned();
        let change = |newest: Chosen| match request.if_version {
            Some(version) if version != newest.version => Err(changed(newest.version)),
            _ if newest.level(&request.keyspace) == level => Ok(newest),
            _ => {
                let next = newest.with(&request.keyspace, level);
                Ok(next.without_unknown_keyspaces(&self.names()))
            }
        };
        let chosen = self.change_levels(change);
        let version = self
            .recorded(
                principal,
                "set_default_level",
                Some(target.id),
                about,
                chosen,
            )
            .await?
            .version;
        Ok(v1::SetDefaultLevelReply { version })
    }

    /// Replaces the default levels with the result of `change`, and keeps the indexes. Even an empty change is proposed, to confirm that
    /// this node knew the newest levels.
    async fn change_levels(
        self: &Arc<Service>,
        change: impl Fn(Chosen) -> Result<Chosen, Failure>,
    ) -> Result<Chosen, Failure> {
        let mut turn = self.lock_for_change().await?;
        loop {
            let known = turn.newest();
            self.check_can_configure()?;
            let next = change(self.newest_levels(known.as_deref()).await?)?;
            let catalog = known.as_deref().map(Catalog::of).transpose()?;
            let encoded = catalog.unwrap_or_default().encode_with(&next);
            let after = known.map_or(0, |it| it.version);
            turn.propose(after, Change::DefaultLevels(encoded)).await?;
            match turn.newest().as_deref().and_then(levels_in).transpose()? {
                Some(now) if now == next => return Ok(next),
                Some(now) if now.version > next.version => {
                    let why = "the default levels were changed several times during this request";
                    return Err(undecided(Reason::UnknownOutcome, why));
                }
                _ => {}
            }
        }
    }

    /// Proposes to remove the levels that were set for purged keyspaces, if `next` gives their names to new keyspaces. Returns whether
    /// there were any.
    pub(super) async fn remove_levels_of_purged(
        &self,
        turn: &mut ChangeTurn<'_>,
        known: &Configuration,
        before: &Names,
        next: &Names,
    ) -> Result<bool, Failure> {
        let Some(levels) = levels_in(known).transpose()? else {
            return Ok(false);
        };
        let created = next.keyspaces().iter().skip(before.keyspaces().len());
        let reused = created.filter(|it| levels.level(&it.name).is_some());
        let cleared = reused.fold(levels.clone(), |levels, it| levels.with(&it.name, None));
        if cleared == levels {
            return Ok(false);
        }
        let encoded = Catalog::of(known)?.encode_with(&cleared);
        turn.propose(known.version, Change::DefaultLevels(encoded))
            .await?;
        Ok(true)
    }

    /// A warning for each keyspace and index that is less safe than a new one would be, unless the user has chosen that.
    pub(crate) fn weak_default_warnings(&self) -> Vec<String> {
        let mut cached = lock(&self.topology.default_warnings);
        cached
            .get_or_insert_with(|| self.find_weak_defaults())
            .clone()
    }

    fn find_weak_defaults(&self) -> Vec<String> {
        let names = self.names();
        let (spec, tuned) = (names.decided(), self.default_levels().chosen());
        // The copies at an edge site cannot serve level strong.
        let is_site = is_site_id(names.cluster_id());
        let mut warnings = Vec::new();
        for keyspace in &spec.topology.keyspaces {
            if !is_site && tuned.level(&keyspace.name).is_none() {
                warnings.extend(spec.weak_level_warning(keyspace));
            }
            warnings.extend(spec.few_replicas_warning(keyspace));
        }
        warnings.extend(self.lenient_index_warnings());
        warnings
    }

    /// Applies the default levels of a configuration, unless the node knows newer ones.
    pub(super) async fn take_decided_levels(self: &Arc<Service>, version: &Configuration) {
        match levels_in(version) {
            Some(Ok(decided)) => self.take_levels(decided).await,
            Some(Err(Failure { message, .. })) => tracing::error!(message),
            None => {}
        }
    }

    /// Applies these levels unless the node has newer ones, and saves them to disk.
    async fn take_levels(self: &Arc<Service>, levels: Chosen) {
        let take = move |it: &Service| it.default_levels().take(&levels, || now(&it.driver));
        if let Ok(Err(error)) = self.blocking(take).await {
            tracing::warn!(%error, "cannot save the default levels to disk; after a restart, this node may briefly use older levels");
        }
    }

    /// Periodically stores the default levels in the configuration if it lacks them or has older ones than this node. Runs until the future
    /// is dropped. As a side effect, the node with the lowest ID creates the first configuration as soon as all regions are up.
    pub(in crate::service) async fn keep_default_levels(self: Arc<Service>) {
        loop {
            tokio::time::sleep(DEFAULT_LEVELS_INTERVAL).await;
            let is_due = match self.configuration().as_deref().and_then(levels_in) {
                Some(Ok(decided)) if decided.version < self.default_levels().version() => true,
                Some(Ok(decided)) => {
                    // Apply the levels again, because an earlier attempt to save them to disk may have failed.
                    self.take_levels(decided).await;
                    false
                }
                Some(Err(_)) => false,
                None => self.names().topology().nodes().min() == Some(self.node),
            };
            if is_due
                && self.check_can_configure().is_ok()
                && let Err(Failure { message, .. }) = self.change_levels(Ok).await
            {
                tracing::debug!(
                    message,
                    "cannot store the default levels in the cluster configuration yet; retrying"
                );
            }
        }
    }
}

/// Parses the level in a request. `None` restores the default from the topology file.
fn wanted(target: Target, is_regional: bool, word: &str) -> Result<Option<Level>, Failure> {
    if word.is_empty() {
        return Ok(None);
    }
    let Some(level) = level_from(word) else {
        let message = "invalid default level; use eventual, session or strong, or omit the \
                       level to restore the default from the topology";
        return Err(Failure::invalid("level", message));
    };
    if is_regional && level == Level::Strong {
        let message = "this keyspace has regional quorums, so it does not offer level strong; use eventual or session, or set `default_level` to regional in the topology";
        return Err(Failure::invalid("level", message));
    }
    if !is_regional && target.is_strong_only() && level != Level::Strong {
        let message = "this keyspace accepts only strong writes, so its default level must be \
                       strong; to read at a weaker level, set the level in the read request";
        return Err(Failure::invalid("level", message));
    }
    Ok(Some(level))
}

fn changed(version: u64) -> Failure {
    let message = format!(
        "the default levels were changed concurrently and are now at version {version}; review \
         them before you try again"
    );
    Failure::rejected(Reason::ConditionFailed, message).at("if_version")
}
