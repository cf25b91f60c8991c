//! Defers the step that finishes a committed transaction on a contended row. Only speed depends on this file.
//!
//! The intent no longer blocks anything, and the next transaction is about to prepare the row. A ballot for the finish would make that
//! prepare take three round trips in another region, and two on this node. The finish therefore joins this node's next batch for the row.

use crate::key::Row;
use crate::replica::pending::JobId;
use crate::replica::step::Step;
use crate::replica::{Replica, Timer};
use crate::request::Command;
use crate::transaction::{IntentStep, TransactionId};

impl Replica {
    /// Defers a job if it is such a finish, and returns whether it did.
    pub(super) fn defer_finish(&mut self, step: &mut Step<'_>, job: JobId, row: &Row) -> bool {
        let Some(Command::Intent(
            _,
            IntentStep::Finish {
                id, commit: true, ..
            },
        )) = self.jobs.get(&job).map(|it| &it.request.command)
        else {
            return false;
        };
        let is_proposed = self.open_batch(row).is_some();
        let Some(until) = self
            .strong
            .intents
            .finish_by_if_contended(row, *id, is_proposed)
        else {
            return false;
        };
        if step.now.monotonic >= until
            || self.strong.deferred.contains_key(row)
            || !self.is_harmless(step, row, *id)
        {
            return false;
        }
        self.strong.deferred.insert(row.clone(), job);
        self.set_timer(until, Timer::Deferred(row.clone(), job));
        true
    }

    /// Whether an intent can stay without delaying other requests. A damaged record is left to the proposal.
    fn is_harmless(&self, step: &Step<'_>, row: &Row, id: TransactionId) -> bool {
        let accepted = self.load_accepted(step, row).ok().flatten();
        !self.topology.is_regional(row.shard().keyspace)
            && accepted.is_some_and(|it| it.value.can_keep_committed(id))
    }

    /// Ends the wait of a finish. Returns `false` if the finish has already joined a batch.
    pub(crate) fn end_deferral(&mut self, row: &Row, job: JobId) -> bool {
        self.strong.deferred.get(row) == Some(&job) && self.strong.deferred.remove(row).is_some()
    }
}
