//! Forwards the writes that a replica must not accept because its disk is nearly full.
//!
//! The replica forwards a client's write, like a node that holds no replica (`waiting.rs`). It rejects a write that a peer has forwarded,
//! and that peer then serves the write itself or tries its next replica. Each replica is tried once.
//!
//! All forwarding nodes follow the same rules. A full replica may soon drop the entries of its peers, so a region's other replicas must be a
//! majority without it. Otherwise the write goes to the nearest region that can commit it, as it does when the replica is down.

use std::time::Duration;

use crate::key::{KeyspaceId, NodeId};
use crate::mutants::Mutant;
use crate::request::{Applied, Command, Reason, Refusal, Reply};

use crate::replica::Replica;
use crate::replica::internal_events::InternalEvent;
use crate::replica::pending::{Job, JobId, JobStage, Requester};
use crate::replica::step::Step;

const HOLDER_IS_FULL: &str = "the disk of the node that holds the key is full, and the write was not applied; try another region, or \
    free space by deleting rows or purging a keyspace";

/// The error for a forwarded write that a full replica has rejected.
pub(super) fn holder_is_full() -> Refusal {
    Refusal::not_applied(Reason::StoreFailed, HOLDER_IS_FULL)
}

/// The largest endpoint row that a full disk accepts.
const SMALL_ROW_BYTES: usize = 1024;

/// Whether a command can add more than a few bytes.
fn needs_space(command: &Command) -> bool {
    match command {
        _ if command.shard().keyspace == KeyspaceId::SYSTEM => false,
        Command::Get(_)
        | Command::GetState(_)
        | Command::Scan(_)
        | Command::QueryIndex(_)
        | Command::Delete(_)
        | Command::RemoveElement(_) => false,
        Command::Replace(.., value) | Command::CompareAndSet(.., value) => value.is_some(),
        // A transaction must be able to delete rows and to finish. Its record is small, and so is the marker of a delete's request.
        Command::Intent(row, step) => step.value().is_some_and(|value| {
            !row.is_internal() || (row.is_of_endpoint() && value.len() > SMALL_ROW_BYTES)
        }),
        Command::Atomic(_, changes) => changes.iter().any(needs_space),
        _ => true,
    }
}

impl Replica {
    pub(crate) fn on_disk_full(&mut self, refusal: Option<Refusal>) {
        self.sessions.disk_full = refusal;
    }

    /// The error for a job that this replica must not execute because its disk is full.
    pub(crate) fn full_disk_refusal(&self, id: JobId) -> Option<Refusal> {
        let refusal = self.sessions.disk_full.as_ref()?;
        let job = self.jobs.get(&id)?;
        // A retry of a known request only repeats its outcome.
        if !needs_space(&job.request.command)
            || job.stage == JobStage::Begun
            || !self.is_new_request(&job.request)
        {
            return None;
        }
        match job.requester {
            Requester::Client(_) => Some(refusal.clone()),
            Requester::Peer(..) if !self.rules.broken(Mutant::FullDiskAcceptsForwards) => {
                Some(holder_is_full())
            }
            Requester::Peer(..) | Requester::Recovery | Requester::Job(_) => None,
        }
    }

    /// Forwards a write to a replica that may have space for it. If there is none, the write fails with `refusal`.
    pub(crate) fn forward_past_full_disk(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        refusal: Refusal,
    ) {
        match self.replica_with_space(step.now.monotonic, id) {
            Some(node) => self.forward(step, id, node),
            None => self.finish(step, id, Err(refusal)),
        }
    }

    /// Records that a peer has rejected a forwarded write because its disk is full, if its reply says so. Returns the error if the write
    /// may go to another replica.
    pub(super) fn note_full_disk(
        &mut self,
        id: JobId,
        from: NodeId,
        result: &Result<Reply, Refusal>,
    ) -> Option<Refusal> {
        let says_so = |it: &&Refusal| it.reason == Reason::StoreFailed && it.applied == Applied::No;
        let refusal = result.as_ref().err().filter(says_so)?;
        if self
            .node_of_first_attempt(&self.jobs.get(&id)?.request)
            .is_some()
        {
            return None;
        }
        let job = self.jobs.get_mut(&id)?;
        job.stage = JobStage::Clean;
        job.full_replicas.push(from);
        self.sessions.forget(job.request.command.shard(), id);
        Some(refusal.clone())
    }

    /// Continues a write that a full peer has rejected: here if this node can commit it, and otherwise at another replica.
    pub(super) fn resume_after_full_disk(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        refusal: Refusal,
    ) {
        let now = step.now.monotonic;
        if self
            .jobs
            .get(&id)
            .is_some_and(|job| self.can_commit_here(now, job))
        {
            step.emit(InternalEvent::Ready(id));
        } else {
            self.forward_past_full_disk(step, id, refusal);
        }
    }

    /// Whether this node serves a client's write, has space for it, and is in a region that can commit it without the full replicas.
    fn can_commit_here(&self, now: Duration, job: &Job) -> bool {
        let (request, full) = (&job.request, self.known_full_replicas(job));
        let placement = self.placement_of(request.command.shard());
        let near = self.role_for(request)(&placement)
            .regions()
            .get(&self.me.region);
        job.may_forward
            && !request.command.is_read()
            && self.serves_request(request)
            && !full.contains(&self.me.node)
            && near.is_some_and(|it| self.is_intact_without(now, it, &full))
    }

    /// The peers that have rejected a job, and this node if it is a full replica.
    fn known_full_replicas(&self, job: &Job) -> Vec<NodeId> {
        let is_full = self.sessions.disk_full.is_some() && self.serves_request(&job.request);
        let own = is_full.then_some(self.me.node);
        job.full_replicas.iter().copied().chain(own).collect()
    }

    fn replica_with_space(&self, now: Duration, id: JobId) -> Option<NodeId> {
        let job = self.jobs.get(&id).filter(|it| it.may_forward)?;
        let (request, shard) = (&job.request, job.request.command.shard());
        let full = self.known_full_replicas(job);
        if full.contains(&self.me.node) && self.rules.broken(Mutant::FullDiskDoesNotForward) {
            return None;
        }
        let mut servers = self.servers_without(now, request, shard, &full);
        servers.retain(|it| !job.cut_off_replicas.contains(it));
        let distance = |it: &NodeId| (!self.is_near(*it), self.serves_others(now, *it));
        servers.into_iter().min_by_key(distance)
    }
}

#[cfg(test)]
mod tests {
    use crate::clock::Hlc;
    use crate::key::Row;
    use crate::transaction::{IntentStep, Owner, Prepare, Priority, TransactionId, TransactionTag};
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_full_disk_lets_transactions_delete_and_finish_but_not_put() {
        let row = Row::new(KeyspaceId(0), 1, b"a", b"", None).unwrap();
        let record = Row::internal(row.shard(), b"record");
        let id = TransactionId {
            started: Hlc(1),
            session: 1,
            seq: 2,
        };
        let prepare = |row: &Row, value: Option<Bytes>| {
            let prepare = Prepare {
                owner: Owner {
                    tag: TransactionTag { id, rows: 1 },
                    record: record.clone(),
                    timeout_ms: 1,
                    rows: Vec::new(),
                },
                priority: Priority {
                    since: id.started,
                    number: 1,
                },
                expect: None,
                expires_at: None,
                write: Some(value),
                versions: Vec::new(),
            };
            Command::Intent(row.clone(), IntentStep::Prepare(Box::new(prepare)))
        };
        assert!(needs_space(&prepare(&row, Some("value".into()))));
        assert!(!needs_space(&prepare(&row, None)));
        assert!(!needs_space(&prepare(&record, Some("outcome".into()))));
        let of_endpoint = Row::of_endpoint(row.shard(), b"stream");
        let large = vec![0; SMALL_ROW_BYTES + 1];
        assert!(needs_space(&prepare(&of_endpoint, Some(large.into()))));
        assert!(!needs_space(&prepare(&of_endpoint, Some("marker".into()))));
        let finish = IntentStep::Finish {
            id,
            commit: true,
            claim: None,
        };
        assert!(!needs_space(&Command::Intent(row, finish)));
    }
}
