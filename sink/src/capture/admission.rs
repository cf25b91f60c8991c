//! Decides whether a process may write an archive with its settings, and stores those settings.
//!
//! A catalog of format 1 has no policy. The first process that continues such an archive *adopts* it, and stores its own policy. That
//! process may have been given the location by mistake, so the archive's full backups are *held*: they expire as if the retention window
//! were as long as the archive shows it to have been.

use anyhow::{bail, ensure};
use hansa_backup::selection::is_selected;

use super::cluster::Survey;
use super::retention::is_held;
use crate::archive::Catalog;
use crate::archive::policy::Policy;
use crate::archive::timeline::Timeline;

/// The shortest window that is assumed for an adopted archive, which may be too young to show its window. It is the default of `keep`.
const ADOPTED_KEEP_MIN_MS: u64 = 7 * 24 * 3600 * 1000;

/// A chain that is at most this far behind the newest chain was being written when the archive was last committed.
const ACTIVE_WITHIN_MS: u64 = 60_000;

/// The command that stores the settings of the backup with this name.
pub(super) fn configure_command(name: &str) -> String {
    format!("`hansa-sink backup configure FILE {name}`")
}

/// Rejects a process whose settings differ from those of the archive. `name` is the name of the backup in its file.
pub(super) fn check(
    catalog: &Catalog,
    policy: &Policy,
    survey: &Survey,
    name: &str,
) -> anyhow::Result<()> {
    let advice = format!(
        "If this is another backup, set `to` to a new location. To change the stored settings, run {}",
        configure_command(name)
    );
    if let Some(stored) = &catalog.policy {
        ensure!(
            stored == policy,
            "the backup at this location has other settings, so this process does not write or delete it: {}. {advice}",
            stored.differences(policy)
        );
        return Ok(());
    }
    let newest_ms = catalog.newest_ms();
    for info in &survey.topology.keyspaces {
        let chains = catalog.chains_of(&info.name);
        let is_active = chains
            .iter()
            .any(|it| it.end_ms() + ACTIVE_WITHIN_MS >= newest_ms);
        if is_active && !is_selected(info, &policy.keyspaces, &policy.without) {
            bail!(
                "the backup at this location covers keyspace `{}`, but the file does not select it, so this process does not \
                 write or delete the backup. {advice}",
                info.name
            );
        }
    }
    Ok(())
}

/// Stores the policy of a process in a catalog that has none, and holds the full backups that the policy might expire too early.
pub(super) fn adopt(catalog: &mut Catalog, policy: Policy) {
    let (newest_ms, keep_ms) = (catalog.newest_ms(), policy.keep_ms);
    set_policy(catalog, policy);
    let mut windows = Vec::new();
    for chain in &catalog.chains {
        let ranges = catalog.ranges(&chain.keyspace.name);
        let span_ms = ranges.first().map_or(0, |it| newest_ms - it.start());
        windows.push(span_ms.max(ADOPTED_KEEP_MIN_MS));
    }
    for (chain, window_ms) in catalog.chains.iter_mut().zip(windows) {
        if window_ms <= keep_ms {
            continue;
        }
        // A full backup is needed for the times up to the next one.
        let mut needed_until_ms = chain.end_ms();
        for full in chain.fulls.iter_mut().rev() {
            let age_ms = newest_ms - needed_until_ms;
            full.held_until_running_ms = window_ms.saturating_sub(age_ms);
            needed_until_ms = needed_until_ms.min(full.complete_ms);
        }
    }
}

/// Stores a policy, and releases the held full backups.
pub(super) fn set_policy(catalog: &mut Catalog, policy: Policy) {
    if catalog.policy.is_none() && !catalog.chains.is_empty() {
        catalog.timeline = Timeline::starting_at(catalog.newest_ms());
    }
    // The new key store is empty.
    if catalog.policy.as_ref().and_then(|it| it.keys_to.as_ref()) != policy.keys_to.as_ref() {
        catalog.keys.clear();
        for chain in &mut catalog.chains {
            chain.keys_ms = (chain.is_erasable() && policy.keys_to.is_some()).then_some(0);
        }
    }
    catalog.policy = Some(policy);
    for full in catalog.chains.iter_mut().flat_map(|it| &mut it.fulls) {
        full.held_until_running_ms = 0;
    }
}

pub(super) fn has_held_fulls(catalog: &Catalog) -> bool {
    let mut fulls = catalog.chains.iter().flat_map(|it| &it.fulls);
    fulls.any(|it| is_held(it, catalog.timeline.running_ms))
}
