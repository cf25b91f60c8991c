//! Restores the bank from its continuous backups, at every time at which an account changed (T6).

use std::collections::BTreeSet;

use bytes::Bytes;
use hansa_consistency::changes::{LoggedChange, RowState, TransactionCounter};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;

use super::Transactions;
use super::report::Count;
use super::setup::collects_early;
use super::workload::balance;
use crate::sim::readers::SavedRows;
use crate::sim::world::World;

/// Checks T6. `archives` has the backups that have read all logs to their ends, without a report of lost writes.
pub(in crate::sim) fn check_restores(world: &mut World, archives: &[Option<SavedRows>]) {
    world.with_transactions(|it, world| {
        if it.settings.is_bank && it.counts.get(Count::Finished) > 0 {
            it.restore_all_times(world, archives);
        }
    });
}

/// A point-in-time restore.
struct Restore<'a> {
    /// The backup of each keyspace.
    archives: &'a [&'a SavedRows],
    time: Hlc,
    /// The restore reads only the log entries up to this time.
    end: Hlc,
}

impl Transactions {
    fn restore_all_times(&mut self, world: &World, archives: &[Option<SavedRows>]) {
        let needed = archives.iter().take(self.settings.keyspaces as usize);
        let Some(archives) = &needed.map(Option::as_ref).collect::<Option<Vec<_>>>() else {
            return self.counts.add(Count::RestoreStopped);
        };
        let accounts: Vec<Row> = self.workload.accounts().collect();
        let saved = accounts
            .iter()
            .flat_map(|row| archives.iter().filter_map(move |it| it.get(row)))
            .flatten();
        let times: BTreeSet<Hlc> = saved.flat_map(|it| [it.change.logged, it.entry]).collect();
        for time in times {
            self.check_restore(
                world,
                &Restore {
                    archives,
                    time,
                    end: Hlc(u64::MAX),
                },
            );
            // Rows are counted by keyspace, so an archive that ends early is safe only within one keyspace.
            if archives.len() == 1 {
                self.check_restore(
                    world,
                    &Restore {
                        archives,
                        time,
                        end: time,
                    },
                );
            }
        }
    }

    fn check_restore(&mut self, world: &World, restore: &Restore<'_>) {
        let Restore { time, end, .. } = *restore;
        if restore.archives.iter().any(|it| restore.is_partial(it)) {
            if end > time && !world.drawn.lost_data && !world.profile.evicts {
                self.violations.push(format!("T6: a restore to {time:?} reports a partial transaction, although no data was lost"));
            }
            return self.counts.add(Count::RestoreStopped);
        }
        self.counts.add(Count::RestoreWhole);
        let value = |row: Row| restore.value(&row, collects_early(&world.profile));
        let balances: Vec<Option<i64>> = self
            .workload
            .accounts()
            .map(|it| balance(value(it).as_ref()))
            .collect();
        let total = value(self.workload.marker()).map_or(0, |_| self.workload.bank.total());
        if balances.iter().copied().sum::<Option<i64>>() != Some(total) {
            self.violations.push(format!(
                "T6: a restore to {time:?} from the entries up to {end:?} has the balances {balances:?}, whose total is not {total}"
            ));
        }
    }
}

impl Restore<'_> {
    /// Whether the restore stops, because it lacks rows of a transaction.
    fn is_partial(&self, archive: &SavedRows) -> bool {
        let mut counter = TransactionCounter::new(Hlc::ZERO, self.time);
        let saved = archive.values().flatten().filter(|it| it.entry <= self.end);
        let keys: BTreeSet<Bytes> = saved.filter_map(|it| counter.key(&it.change)).collect();
        keys.iter().any(|it| counter.add(it).is_err()) || counter.finish().partial > 0
    }

    fn value(&self, row: &Row, collects_early: bool) -> Option<Bytes> {
        let saved = self.archives.iter().find_map(|it| it.get(row))?;
        let included = saved
            .iter()
            .filter(|it| it.entry <= self.end && it.change.logged <= self.time);
        let mut changes: Vec<&LoggedChange> = included.map(|it| &it.change).collect();
        changes.sort_by_key(|it| it.logged);
        let mut state = RowState::from_change(changes.first()?);
        for change in changes {
            // As in R15, a write can replace a delete to which it lost, if it is logged half of the tombstone's retention later.
            if !(collects_early && change.state.stamp() < state.state().stamp()) {
                state.apply(change);
            }
        }
        state.state().bytes().cloned()
    }
}
