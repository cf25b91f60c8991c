//! The scrub's check of the engine's files.
//!
//! The check runs slowly at the start of each pass. It runs at full speed after a read or a compaction has failed, because the
//! node may be unable to serve until it has healed. It also runs at full speed when a peer wants to heal and depends on this
//! node's files.
//!
//! The *scrub* verifies the whole store in the background, in repeated *passes* (`scrub.rs`). A node *heals* by restarting, replacing its
//! damaged tables, and copying the affected shards from its peers (`open/heal.rs`).

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use hansa_consistency::key::ShardId;
use hansa_consistency::port::Family;

use super::{PAUSE_PER_READ, WATCH_INTERVAL, Worker, pause_after};
use crate::metrics::verification::Verdict;
use crate::open::heal::remedy::{Cure, Remedy, all_shards, keyspaces_of, own_shards};
use crate::open::heal::report;
use crate::store::damage::{self, DamagedTable};

/// The slow check is paced to take the period of a pass divided by this number.
const PERIOD_DIVISOR: u32 = 10;

/// Damaged tables that the node can replace without its operator.
#[derive(Clone, Debug)]
pub(crate) struct Healable {
    pub(crate) tables: Vec<DamagedTable>,
    /// The shards that the node then has to copy from its peers.
    pub(crate) shards: BTreeSet<ShardId>,
    /// About how much disk space the healing takes, in bytes.
    pub(crate) bytes: u64,
}

pub(super) struct FileChecks {
    /// Whether the last check found damage.
    pub(super) has_damage: bool,
    /// Whether a check at full speed is needed, because something has failed or a peer has requested a check.
    is_due: bool,
    /// The earliest time at which a persisting failure triggers another check.
    rests_until: Instant,
    was_poisoned: bool,
    /// Whether the data directory had any directories of replaced damaged files when `report_healed` last listed it.
    has_healed: bool,
}

impl FileChecks {
    pub(super) fn new(is_due: bool) -> FileChecks {
        FileChecks {
            has_damage: false,
            is_due,
            rests_until: Instant::now(),
            was_poisoned: false,
            has_healed: false,
        }
    }
}

fn verdict_on(tables: &[DamagedTable], shards: &BTreeSet<ShardId>) -> Verdict {
    let mut verdict = Verdict::default();
    for table in tables {
        // Set `has_other_damage` for any loss outside the rows. Also set it for a damaged table that has lost no records, because the
        // node is about to restart and replace that table.
        verdict.has_other_damage |=
            table.lost.is_empty() || table.lost.iter().any(|it| it.family != Family::Data);
        let has_lost_rows = |shard: &&ShardId| table.lost.iter().any(|it| it.overlaps(**shard));
        verdict
            .damaged_rows
            .extend(shards.iter().filter(has_lost_rows));
    }
    verdict
}

impl Worker {
    /// Checks the files at full speed if a failure or a peer's request makes that necessary. Breaks when the node stops.
    pub(super) fn watch_files(&mut self) -> ControlFlow<()> {
        if self.files.has_healed {
            self.report_healed();
        }
        match self.is_check_due() {
            true => self.check_files(false),
            false => ControlFlow::Continue(()),
        }
    }

    fn is_check_due(&mut self) -> bool {
        let (files, now) = (&mut self.files, Instant::now());
        if let Some(store) = self
            .parts
            .store
            .upgrade()
            .filter(|_| files.rests_until <= now)
        {
            // A compaction that meets a damaged block poisons the store, which then rejects writes until it is reopened. So check the
            // files when the store becomes poisoned.
            let is_poisoned = store.is_poisoned();
            files.is_due |= store.take_suspicion() || (is_poisoned && !files.was_poisoned);
            files.was_poisoned = is_poisoned;
        }
        files.is_due |= self
            .parts
            .metrics
            .verification
            .is_check_wanted
            .load(Ordering::Relaxed);
        files.is_due
    }

    /// Verifies all tables, and reports any damage. Breaks when the node stops.
    pub(super) fn check_files(&mut self, is_paced: bool) -> ControlFlow<()> {
        let Some((engine, total_bytes)) = self
            .parts
            .store
            .upgrade()
            .map(|it| (it.engine(), it.table_bytes()))
        else {
            return ControlFlow::Break(());
        };
        let is_paced = is_paced && !self.files.is_due;
        let (path, period) = (
            self.parts.dir.join("store"),
            self.parts.period / PERIOD_DIVISOR,
        );
        let (began, mut read_at, mut is_stopped) = (Instant::now(), Instant::now(), false);
        self.files.is_due = false;
        let mut pace = |bytes| {
            let pause = match is_paced && bytes > 0 {
                true => pause_after(bytes, read_at.elapsed(), total_bytes, period),
                false => Duration::ZERO,
            };
            is_stopped = self.stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
            read_at = Instant::now();
            match is_stopped || (is_paced && self.is_check_due()) {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        let verdict = match damage::find(engine, &path, &mut pace) {
            Ok(None) if is_stopped => return ControlFlow::Break(()),
            Ok(None) => return self.check_files(false),
            Ok(Some(tables)) => {
                let verdict = verdict_on(&tables, &all_shards(&self.parts.names.get()));
                self.report_tables(tables, total_bytes);
                verdict
            }
            Err(error) => {
                if error.condemns() {
                    self.files.has_damage = true;
                    self.report_unhealable(&error.to_string());
                } else {
                    tracing::warn!(%error, "the scrub cannot read the store's files");
                }
                Verdict {
                    has_other_damage: true,
                    ..Verdict::default()
                }
            }
        };
        if !is_paced {
            self.parts
                .metrics
                .verification
                .set_verdict(verdict, began.elapsed());
            self.files.rests_until =
                Instant::now() + WATCH_INTERVAL.max(began.elapsed() * PAUSE_PER_READ);
        }
        ControlFlow::Continue(())
    }

    fn report_tables(&mut self, tables: Vec<DamagedTable>, table_bytes: u64) {
        let had_damage = std::mem::replace(&mut self.files.has_damage, !tables.is_empty());
        if tables.is_empty() {
            // No table is damaged now. Clear any earlier report, because a compaction may have dropped the damaged table since the last
            // check.
            if had_damage {
                self.parts.metrics.verification.set_damage(None);
                self.parts.healable.send_replace(None);
            }
            return;
        }
        let names = self.parts.names.get();
        let remedy = Remedy::of(&tables, self.parts.node, &names);
        let what = remedy.describe(&tables, &names);
        let is_automatic = remedy.is_automatic() && tables.iter().all(|it| it.path.exists());
        match remedy.is_automatic() && !is_automatic {
            true => self.report_unhealable(&what),
            false => self.report(&what, remedy.advice()),
        }
        let held = all_shards(&names).into_iter().filter(|it| {
            names
                .topology()
                .replicas(*it)
                .values()
                .flatten()
                .any(|it| *it == self.parts.node)
        });
        let held: BTreeSet<ShardId> = held.collect();
        // Estimate the space that healing needs. A rebuild moves the old store aside and fetches every shard again, so it needs space
        // for all shards that the node holds.
        let shards = match remedy.cure {
            Some(Cure::Discard(discard)) => discard.shards,
            _ => held.clone(),
        };
        let files = tables.iter().filter_map(|it| it.path.metadata().ok());
        let copies =
            table_bytes / held.len().max(1) as u64 * shards.intersection(&held).count() as u64;
        let bytes = files.map(|it| it.len()).sum::<u64>() + copies;
        self.parts
            .healable
            .send_replace(is_automatic.then_some(Healable {
                tables,
                shards,
                bytes,
            }));
    }

    /// Reports damage that the node cannot limit to some of its shards.
    pub(super) fn report_unhealable(&mut self, what: &str) {
        let names = self.parts.names.get();
        let own = own_shards(self.parts.node, &names);
        let advice = match own.is_empty() {
            true => {
                "check the disk, then start the node once with `hansa serve --rebuild`".to_owned()
            }
            false => format!(
                "this node has the only voting replica of data in {}; stop the node, save its readable rows with `hansa salvage`, \
                 and restore them as a backup",
                keyspaces_of(&own, &names)
            ),
        };
        self.report(what, &advice);
    }

    fn report(&mut self, what: &str, advice: &str) {
        self.has_damage = true;
        self.mark_if_damaged();
        let (metrics, damage) = (
            &self.parts.metrics.verification,
            Some(format!("{what}; {advice}")),
        );
        if metrics.damage() != damage {
            tracing::error!(
                what,
                advice,
                "the scrub found damage that repair cannot fix"
            );
            metrics.set_damage(damage);
        }
    }

    /// Reports the directories in which healing has kept the damaged files. They stay until the operator deletes them.
    pub(super) fn report_healed(&mut self) {
        let directories = report::directories(&self.parts.dir);
        self.files.has_healed = !directories.is_empty();
        self.parts.metrics.verification.set_healed(&directories);
    }
}
