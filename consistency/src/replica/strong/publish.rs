//! Appends the values of a committed transaction (`transaction.rs`) to the local log.

use bytes::Bytes;

use super::intents::step_answer;
use crate::key::Row;
use crate::record::{Change, Entry};
use crate::register::StrongValue;
use crate::replica::Replica;
use crate::replica::pending::JobId;
use crate::replica::step::Step;
use crate::request::{Level, Reason, Reply};
use crate::transaction::{Intent, IntentStep, TransactionId, TransactionTag};
use crate::value::State;
use crate::version::Ballot;

impl Replica {
    /// Serves a publish step if this node's slot has the intent, and returns whether it did.
    ///
    /// Without the intent, the row may have been finished, deleted and collected, and the old value would bring it back. The step is then
    /// proposed, and publishes the intent only if the chosen value has it.
    pub(crate) fn publish_from_slot(
        &mut self,
        step: &mut Step<'_>,
        job: JobId,
        row: &Row,
        id: TransactionId,
        etag: Bytes,
    ) -> bool {
        // The proposal reports a damaged slot.
        let value = self
            .load_accepted(step, row)
            .ok()
            .flatten()
            .map(|it| it.value);
        let may_log = self.votes_in(step.now.monotonic, row.shard())
            && self.region_reachable(step.now.monotonic, row.shard());
        let Some(value) = value.filter(|_| may_log) else {
            return false;
        };
        // The slot may have an execution of the prepare that was never chosen, and whose stamp differs from the chosen one.
        let is_chosen = |it: &&Intent| it.etag() == etag;
        let Some(intent) = value.intent(id).filter(is_chosen) else {
            return false;
        };
        let mut reply = Reply::new(
            step_answer(&IntentStep::Publish(id, etag), &value),
            Level::Strong,
        );
        reply.hlc = self.reply_hlc(step);
        reply.context = value.deps.clone();
        reply.receipt.staleness = self.quorum_staleness(row.shard());
        self.publish(step, job, row, &value, intent, reply);
        true
    }

    /// Appends the states of a committed intent to the local log, and replies once the entries are durable in this region.
    pub(crate) fn publish(
        &mut self,
        step: &mut Step<'_>,
        job: JobId,
        row: &Row,
        value: &StrongValue,
        intent: &Intent,
        reply: Reply,
    ) {
        let mut states: Vec<_> = intent.states().collect();
        let Some((tag, state)) = states.pop() else {
            return self.finish(step, job, Ok(reply));
        };
        if !self.logs_strong_values(row.shard()) {
            let why = "this node has stopped serving the key; retry";
            return self.refuse(step, job, Reason::NotHere, why);
        }
        self.begun(job);
        // A log commits its entries in order, so the reply waits only for the last one.
        for (tag, state) in states {
            let entry = self.published_entry(step, row, value, tag, state);
            self.append(step, row.shard(), entry, Vec::new());
        }
        let entry = self.published_entry(step, row, value, tag, state);
        let hlc = entry.hlc;
        self.append_and_answer(step, row, entry, hlc, vec![(job, Ok(reply))]);
    }

    fn published_entry(
        &mut self,
        step: &Step<'_>,
        row: &Row,
        value: &StrongValue,
        tag: TransactionTag,
        state: &State,
    ) -> Entry {
        Entry {
            hlc: self.entry_time(step, state),
            deps: value.deps.clone(),
            request: None,
            // No ballot has chosen this state yet. The next strong operation absorbs it like an eventual write.
            changes: vec![Change {
                row: row.clone(),
                state: state.clone(),
                chosen: Ballot::ZERO,
            }],
            extension: tag.extension(),
        }
    }
}
