//! Lets the puts of a batch write to one shard share one step, one log entry and one reply.
//!
//! The request has the form of an atomic write, but its puts are independent, and each has its own request ID
//! ([`Request::item_sessions`]). Sharing is only a shortcut for the usual case, in which this replica can accept all puts at once. If any
//! put would have to be forwarded, rejected or answered as a retry, or would wait for its session, the replica applies none of them. The
//! caller then sends each put separately.
//!
//! # Invariants
//!
//! - A shared entry contains only puts that this replica has not accepted or forwarded before.
//! - The writer remembers the request ID of each put, and the entry tells all other replicas about each ID. A put is therefore retried like
//!   one that was sent alone.
//! - Each put has its own timestamp, and so its own etag. The entry has the last of these timestamps. Puts of siblings share no
//!   entry, because the etag of a sibling depends only on its log position.
//! - Only the sole writer of a shard in its region shares entries. A change stream delivers the writes of one region by timestamp, and a
//!   neighbor's write could have a timestamp between those of two puts.

use crate::clock::Hlc;
use crate::configuration::Placement;
use crate::key::{Row, ShardId};
use crate::limits::{ATOMIC_BYTES_MAX, ATOMIC_CHANGES_MAX};
use crate::mutants::Mutant;
use crate::record::{Change, RequestId};
use crate::request::{Answer, Command, Found, Level, Reason, Refusal, Request, ScannedRow};
use crate::session::Context;
use crate::topology::ValueType;
use crate::version::Dot;

use crate::replica::Replica;
use crate::replica::admission;
use crate::replica::step::Step;

/// The error after which the caller sends each put separately.
pub(crate) fn not_shared() -> Refusal {
    Refusal::not_applied(
        Reason::NotHere,
        "these puts cannot share a log entry, so none was applied; send each of them separately",
    )
}

/// Validates the form of a request whose puts share an entry. Each put is validated when its change is computed.
pub(crate) fn check(request: &Request) -> Result<(), Refusal> {
    let (shard, puts) = (request.command.shard(), request.command.parts());
    let size = |put: &Command| match put {
        Command::Put(row, value) if row.shard() == shard => {
            Some(row.as_bytes().len() + value.len())
        }
        _ => None,
    };
    let bytes: Option<usize> = puts.iter().map(size).sum();
    let sessions = &request.item_sessions;
    let is_valid = request.level != Level::Strong
        && request.retry_of.is_none()
        && request
            .request_id
            .is_none_or(|it| sessions.first() == Some(&it.session))
        && puts.len() == sessions.len()
        && puts.len() <= ATOMIC_CHANGES_MAX
        && bytes.is_some_and(|it| it <= ATOMIC_BYTES_MAX)
        && puts.windows(2).all(|pair| pair[0].row() < pair[1].row());
    match is_valid {
        true => Ok(()),
        false => Err(not_shared()),
    }
}

/// The request ID of the put that has this session.
fn id_of(request: &Request, session: u64) -> Option<RequestId> {
    request.request_id.map(|id| RequestId { session, ..id })
}

impl Replica {
    /// Whether another node of this region may write to the shard. During a move, the old and the new replica may both serve writes, because
    /// they learn of the last stage at different times.
    fn has_other_local_writer(&self, shard: ShardId) -> bool {
        self.local_nodes(shard, Placement::writers)
            .any(|it| it != self.me.node)
    }

    /// Computes the changes of a shared entry, and an answer that lists each row with its etag. Nothing is written yet.
    ///
    /// `hlc` is the timestamp of the first put, and is advanced to that of the last put.
    pub(super) fn shared_changes(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        dot: Dot,
        hlc: &mut Hlc,
    ) -> Result<(Vec<Change>, Answer), Refusal> {
        let has_neighbors = self.has_other_local_writer(request.command.shard());
        if has_neighbors && !self.rules.broken(Mutant::SharedEntryAmongNeighbors) {
            return Err(not_shared());
        }
        let puts = request.command.parts();
        let (mut changes, mut rows) = (
            Vec::with_capacity(puts.len()),
            Vec::with_capacity(puts.len()),
        );
        let mut alone = Request {
            ack_regions: request.ack_regions,
            ttl: request.ttl,
            keeps_ttl: request.keeps_ttl,
            ..Request::new(Command::Get(Row::FIRST), request.level, request.deadline)
        };
        for (put, session) in puts.iter().zip(&request.item_sessions) {
            let row = put.row().ok_or_else(not_shared)?;
            alone.command = put.clone();
            alone.request_id = id_of(request, *session);
            let is_new =
                self.is_new_request(&alone) || self.rules.broken(Mutant::SharedEntryRepeatsPut);
            let is_register = self.topology.holds(row) == Some(ValueType::Register);
            if !is_new || !is_register || admission::check(&self.topology, &alone).is_err() {
                return Err(not_shared());
            }
            if !changes.is_empty() && !self.rules.broken(Mutant::SharedEntryRepeatsEtag) {
                *hlc = self.clock.tick(step.now);
            }
            let Ok((change, Answer::Written { etag, .. })) =
                self.row_change(step, &alone, row, dot, *hlc)
            else {
                return Err(not_shared());
            };
            rows.push(ScannedRow {
                row: row.clone(),
                found: Found::Nothing,
                etag,
                expires_at: Hlc::ZERO,
            });
            changes.push(change);
        }
        Ok((changes, Answer::Page { rows, next: None }))
    }

    /// Remembers each put of a shared entry with the answer that it would have had alone.
    pub(super) fn remember_shared(
        &mut self,
        request: &Request,
        rows: &[ScannedRow],
        dot: Dot,
        context: &Context,
    ) {
        debug_assert_eq!(
            rows.len(),
            request.item_sessions.len(),
            "each put of a shared entry must be remembered under its own request ID"
        );
        for (written, session) in rows.iter().zip(&request.item_sessions) {
            let Some(id) = id_of(request, *session) else {
                return;
            };
            let answer = Answer::Written {
                etag: written.etag.clone(),
                total: 0,
            };
            self.eventual
                .recent
                .remember_here(&written.row, id, dot, answer, context.clone());
        }
    }
}
