//! The writer's side of saving the topology and the access rules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Event, Writer};
use crate::archive::settings::{Kind, Version};
use crate::capture::cluster::{Cluster, Survey};
use crate::capture::settings::SettingsCopy;

/// How often a user that may not read the access rules tries again. The nodes count each denied call in their audit logs.
const DENIED_RETRY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct SettingsState {
    is_running: bool,
    pub(super) is_refresh_due: bool,
    rules_read_at: Option<Instant>,
    /// The warnings about what the backup lacks that this writer has logged.
    logged: BTreeSet<String>,
}

impl<C: Cluster> Writer<C> {
    /// Compares the settings in a survey that began at this moment with the archive.
    pub(super) fn start_settings_copy(&mut self, survey: Survey, surveyed_at: Instant) {
        let (state, catalog) = (&mut self.settings, &self.lease.catalog);
        if std::mem::replace(&mut state.is_running, true) {
            return;
        }
        let last_rules = catalog.rules.last().copied();
        let reads_rules = last_rules.is_none_or(|it| !it.is_denied)
            || state
                .rules_read_at
                .is_none_or(|it| it.elapsed() >= DENIED_RETRY);
        if reads_rules {
            state.rules_read_at = Some(Instant::now());
        }
        let copy = SettingsCopy {
            job: Arc::clone(&self.job),
            key: Arc::clone(&self.lease.key),
            archive: catalog.id,
            term: catalog.term,
            last_topology: catalog.topologies.last().copied(),
            last_rules,
            topology: survey.topology,
            clock_ms: survey.clock_ms,
            surveyed_at,
            is_refresh: std::mem::take(&mut state.is_refresh_due),
            reads_rules,
        };
        self.tasks
            .spawn(async move { Event::SettingsCopied(copy.run().await) });
    }

    pub(super) fn on_settings_copied(&mut self, versions: Vec<(Kind, Version)>) {
        self.settings.is_running = false;
        for (kind, version) in versions {
            self.lease.catalog.versions_mut(kind).push(version);
        }
    }

    /// Logs once each part of the cluster that the backup will not save until an operator acts.
    pub(super) fn log_lacks(&mut self) {
        for lack in self.lease.catalog.lacks() {
            if !lack.is_pending && self.settings.logged.insert(lack.message.clone()) {
                self.job.health.log(&format!("warning: {}", lack.message));
            }
        }
    }
}
