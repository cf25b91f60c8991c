//! The writer's side of saving the keys of data subjects.
//!
//! A subject's key is durable before any row is encrypted with it. A pass therefore finds the keys of all changes that were copied before
//! the pass began, and only the times up to those changes become restorable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Event, Writer};
use crate::archive::Chain;
use crate::archive::keys::KeyStore;
use crate::backoff::Backoff;
use crate::capture::cluster::Cluster;
use crate::capture::keys::{KeyPass, PassReport, Written};

/// The time between passes while no erasable keyspace changes. Such a pass finds the erasure of a subject that had no rows.
const IDLE_PASS_EVERY: Duration = Duration::from_secs(60);

/// How far a chain had come.
#[derive(Clone, Copy)]
struct Position {
    end_ms: u64,
    next_segment: u64,
}

#[derive(Default)]
pub(super) struct KeyState {
    pub(super) is_running: bool,
    /// Whether the next pass also writes the unchanged shards, which replaces damaged files.
    pub(super) is_refresh_due: bool,
    /// The reason why the last pass has failed.
    pub(super) trouble: Option<String>,
    passes: u64,
    written: Written,
    /// The start of the last pass, and the position of each erasable chain at that moment, by its ID.
    began: Option<Instant>,
    positions: BTreeMap<u64, Position>,
    backoff: Backoff,
    retry_at: Option<Instant>,
}

impl KeyState {
    /// Whether the chain has no change that the last pass has not covered. A missing region may have created keys.
    fn covers(&self, chain: &Chain) -> bool {
        let position = self.positions.get(&chain.id);
        position.is_some_and(|it| it.next_segment == chain.next_segment)
            && chain.missing_at(chain.end_ms()).is_empty()
    }
}

impl<C: Cluster> Writer<C> {
    /// Starts a pass if one is needed. Otherwise, the saved keys also cover the newest times.
    pub(super) fn start_key_pass(&mut self) {
        let (state, catalog) = (&mut self.keys, &mut self.lease.catalog);
        let Some(storage) = self.job.key_storage.clone() else {
            return;
        };
        let is_paused = state.retry_at.is_some_and(|it| Instant::now() < it);
        if state.is_running || is_paused || self.survey_trouble.is_some() {
            return;
        }
        let is_idle = !state.is_refresh_due
            && state.trouble.is_none()
            && state.began.is_some_and(|it| it.elapsed() < IDLE_PASS_EVERY)
            && catalog
                .chains
                .iter()
                .all(|it| !it.is_erasable() || state.covers(it));
        // The keys of a keyspace that has left the backup must still follow erasures.
        let mut names: BTreeSet<String> = catalog.keys.keys().cloned().collect();
        let mut positions = BTreeMap::new();
        for chain in catalog.chains.iter_mut().filter(|it| it.is_erasable()) {
            if is_idle {
                chain.keys_ms = Some(chain.end_ms());
            }
            names.insert(chain.keyspace.encrypted_by.clone());
            let position = Position {
                end_ms: chain.end_ms(),
                next_segment: chain.next_segment,
            };
            positions.insert(chain.id, position);
        }
        if is_idle || names.is_empty() {
            return;
        }
        if std::mem::take(&mut state.is_refresh_due) {
            state.written.clear();
        }
        state.is_running = true;
        state.began = Some(Instant::now());
        state.positions = positions;
        state.passes += 1;
        let pass = KeyPass {
            job: Arc::clone(&self.job),
            store: KeyStore::new(storage, catalog.id),
            key: Arc::clone(&self.lease.key),
            term: catalog.term,
            pass: state.passes,
            names,
            readable: self.selection.keys.clone(),
            nodes: catalog.nodes.clone(),
            saved: catalog.keys.clone(),
            written: state.written.clone(),
        };
        self.tasks
            .spawn(async move { Event::KeysSaved(pass.run().await) });
    }

    pub(super) fn on_keys_saved(&mut self, report: PassReport) {
        let (state, catalog) = (&mut self.keys, &mut self.lease.catalog);
        for chain in &mut catalog.chains {
            if report.saved.contains_key(&chain.keyspace.encrypted_by)
                && let Some(position) = state.positions.get(&chain.id)
            {
                chain.keys_ms = Some(position.end_ms);
            }
        }
        catalog.keys.extend(report.saved);
        state.is_running = false;
        state.written = report.written;
        state.trouble = report.error.map(|error| {
            format!(
                "the keys of data subjects are not saved, and erasures do not reach `keys_to`: {error:#}"
            )
        });
        if state.trouble.is_some() {
            state.retry_at = Some(Instant::now() + state.backoff.next_delay());
        } else {
            state.backoff = Backoff::default();
        }
    }
}
