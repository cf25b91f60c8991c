//! Closed timestamps: W10 and W11.
//!
//! A complete heartbeat of a voting writer closes the envelope's clock. The writer's later heartbeats must not have an older clock, and
//! an entry that no heartbeat has listed must have a newer timestamp. Neither rule spans a data loss of the writer. W11 also does not
//! span configuration versions, because a heartbeat covers only the shards that its receiver holds. It does not apply to an evicted
//! store, whose heartbeats are acknowledged but not read.
//!
//! The reply to a pull *states* the closed timestamp of each writer, with log ends. Every committed entry beyond those ends must have a
//! newer timestamp, whether it was sent before or after the statement. This covers the closed timestamps that replicas derive from
//! pushes and from vouching. Statements may go back, and are checked only until the first data loss, rebalancing or eviction in the
//! cluster. A statement that depends on a roster is not checked.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::message::{Append, Heartbeat, Message, Run, Statement};
use hansa_consistency::record::Entry;
use hansa_consistency::version::{Origin, Seq};

use super::logs::{Logs, runs_in};
use super::marks::Marks;
use super::senders::Sent;
use super::{Check, Rule};

/// The announced closed timestamps.
#[derive(Debug, Default)]
pub(super) struct ClosedTimestamps {
    /// The closed timestamp of the heartbeats from each writer to each receiver.
    heartbeats: Marks<(NodeId, NodeId), Hlc>,
    /// The highest position of each log that its writer has listed in a heartbeat.
    listed: BTreeMap<(ShardId, Origin), Seq>,
    /// The statement with the highest timestamp for each shard and writer.
    statements: BTreeMap<(ShardId, NodeId), (Statement, Sent)>,
}

/// The timestamp of an entry's first change.
fn timestamp(record: &Bytes) -> Option<Hlc> {
    Some(Entry::from_record(record).ok()?.first_hlc())
}

/// The position and timestamp of a run's first entry beyond `end`. Timestamps rise along a log, so the later entries need no check.
fn first_beyond(run: &Run, end: Seq) -> Option<(Seq, Hlc)> {
    let (seq, record) = (run.first..).zip(&run.entries).find(|it| it.0 > end)?;
    Some((seq, timestamp(record)?))
}

fn stated_end(statement: &Statement, origin: Origin) -> Seq {
    let end = statement.ends.iter().find(|it| it.0 == origin);
    end.map_or(0, |it| it.1)
}

fn uncovered(shard: ShardId, origin: Origin, seq: Seq, hlc: Hlc, statement: &Statement) -> String {
    format!(
        "entry {seq} of {origin:?} in {shard:?} has the timestamp {hlc:?}, but is beyond the ends of {statement:?}"
    )
}

impl ClosedTimestamps {
    /// Checks a message whose entries `logs` has already recorded.
    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message, logs: &Logs) {
        match message {
            Message::Heartbeat(heartbeat) => self.check_heartbeat(check, heartbeat),
            Message::Append(append) => self.check_push(check, append, logs),
            _ => {}
        }
        let Some((shard, runs, committed)) = runs_in(message) else {
            return;
        };
        if check.senders.has_losses() || check.placements.have_roles_changed() {
            return;
        }
        for run in runs {
            self.check_run(check, shard, run, committed);
        }
        if let Message::Entries { statements, .. } = message {
            for statement in statements.iter().filter(|it| it.roster == 0) {
                self.check_statement(check, shard, statement, logs);
            }
        }
    }

    fn check_heartbeat(&mut self, check: &mut Check<'_>, heartbeat: &Heartbeat) {
        let now = check.sent;
        for (shard, origin, seq) in heartbeat.assigned.iter().filter(|it| it.1.node == now.node) {
            let listed = self.listed.entry((*shard, *origin)).or_default();
            *listed = (*listed).max(*seq);
        }
        // A heartbeat that builds on the highest number lists nothing, and no receiver believes it.
        if !heartbeat.votes || heartbeat.more || heartbeat.since == u64::MAX {
            return;
        }
        let (key, hlc) = ((now.node, check.sent.to), now.hlc);
        let is_higher = |it: Hlc, at: &Sent| it > hlc && at.precedes(&now);
        let binds = |at: &Sent| at.losses == now.losses;
        if let Some((closed, at)) = self.heartbeats.contradicted(&key, is_higher, binds) {
            let problem = format!("the closed timestamp goes back from {closed:?} to {hlc:?}");
            check.report(Rule::ClosedTimestamp, &problem, Some(at));
        }
        self.heartbeats.raise(&key, hlc, now);
    }

    fn check_push(&mut self, check: &mut Check<'_>, append: &Append, logs: &Logs) {
        let (now, shard, origin) = (check.sent, append.shard, append.run.origin);
        let listed = self.listed.get(&(shard, origin)).copied().unwrap_or(0);
        let Some((seq, hlc)) = first_beyond(&append.run, listed) else {
            return;
        };
        let is_closed = |it: Hlc, at: &Sent| it >= hlc && at.precedes(&now);
        let binds = |at: &Sent| {
            at.losses == now.losses
                && at.version == now.version
                && !check.placements.is_evicted(now.node, now.version)
                && logs.began_with(shard, origin, now.losses)
        };
        if let Some((closed, at)) =
            self.heartbeats
                .contradicted(&(now.node, check.sent.to), is_closed, binds)
        {
            let problem = format!(
                "entry {seq} of {origin:?} in {shard:?} has the timestamp {hlc:?}, but heartbeats closed {closed:?} at position {listed}"
            );
            check.report(Rule::LateEntry, &problem, Some(at));
        }
    }

    /// Checks committed entries against an earlier statement.
    fn check_run(&self, check: &mut Check<'_>, shard: ShardId, run: &Run, committed: Seq) {
        if let Some((statement, at)) = self.statements.get(&(shard, run.origin.node))
            && let Some((seq, hlc)) = first_beyond(run, stated_end(statement, run.origin))
            && seq <= committed
            && hlc <= statement.hlc
        {
            let problem = uncovered(shard, run.origin, seq, hlc, statement);
            check.report(Rule::LateEntry, &problem, Some(*at));
        }
    }

    /// Checks a statement against the earlier committed entries.
    fn check_statement(
        &mut self,
        check: &mut Check<'_>,
        shard: ShardId,
        statement: &Statement,
        logs: &Logs,
    ) {
        for (origin, log) in logs.of_writer(shard, statement.node) {
            let first = stated_end(statement, origin).saturating_add(1);
            if let Some((seq, (record, at))) = log.entries.range(first..).next()
                && let Some(hlc) = timestamp(record)
                && hlc <= statement.hlc
            {
                let problem = uncovered(shard, origin, *seq, hlc, statement);
                check.report(Rule::LateEntry, &problem, Some(*at));
            }
        }
        let key = (shard, statement.node);
        if self
            .statements
            .get(&key)
            .is_none_or(|it| it.0.hlc < statement.hlc)
        {
            self.statements.insert(key, (statement.clone(), check.sent));
        }
    }
}
