//! Atomic writes: changes to several rows of one partition key that take effect together or not at all.
//!
//! The rows of a partition key are in one shard, so all changes fit in one log entry. Every replica applies all changes of an entry at
//! once, and stores them in one atomic batch. Readers therefore never see a partial write, and no commit protocol is needed. The `strong`
//! level does not use this path. There, a transaction (`transaction.rs`) changes several registers together, and a bundle keeps the
//! registers of a partition key in one row.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::{Row, partition_prefix};
use crate::limits::{ATOMIC_BYTES_MAX, ATOMIC_CHANGES_MAX};
use crate::mutants::Mutant;
use crate::record::Change;
use crate::request::{Answer, Command, Level, Reason, Refusal, Request};
use crate::topology::Topology;
use crate::version::Dot;

use crate::replica::Replica;
use crate::replica::admission;
use crate::replica::replies::strong_level_name;
use crate::replica::step::Step;

/// Validates each change separately, and then the atomic write as a whole.
pub(crate) fn check(
    topology: &Topology,
    request: &Request,
    key: &Row,
    changes: &[Command],
) -> Result<(), Refusal> {
    let refuse = |reason, message: String| Err(Refusal::not_applied(reason, message));
    if request.level == Level::Strong {
        let strong = strong_level_name(topology, key.shard().keyspace);
        let message = format!(
            "atomic writes to several rows do not support level {strong} in this keyspace; nothing was applied; \
            request level eventual or session, or use a keyspace of type register or bundle"
        );
        return refuse(Reason::LevelNotSupported, message);
    }
    let count = changes.len();
    if !(1..=ATOMIC_CHANGES_MAX).contains(&count) {
        let message = format!(
            "an atomic write must have 1 to {ATOMIC_CHANGES_MAX} changes, but this request has {count}"
        );
        return refuse(Reason::Invalid, message);
    }
    let mut rows = BTreeSet::new();
    let mut bytes = 0;
    for (number, change) in (1..).zip(changes) {
        let Some(row) = change.row().filter(|_| is_change(change)) else {
            let message =
                format!("change {number} is an operation that an atomic write does not support");
            return refuse(Reason::Invalid, message);
        };
        if partition_prefix(row.as_bytes()) != partition_prefix(key.as_bytes()) {
            let message = format!(
                "change {number} has a different partition key than the first change; all changes must \
                have the same partition key"
            );
            return refuse(Reason::Invalid, message);
        }
        if !rows.insert(row) {
            let message = format!(
                "change {number} modifies the same row as an earlier change; each row can appear only once"
            );
            return refuse(Reason::Invalid, message);
        }
        bytes += row.as_bytes().len() + payload(change);
        admission::check(topology, &alone(request, change)).map_err(|it| numbered(number, it))?;
    }
    if bytes > ATOMIC_BYTES_MAX {
        let message = format!(
            "the names and values in this atomic write total {bytes} bytes, but the limit is {ATOMIC_BYTES_MAX} bytes"
        );
        return refuse(Reason::Invalid, message);
    }
    // Reject the options for expiry unless at least one change writes a value that can expire.
    let has_put = changes.iter().any(|change| written(change).is_some());
    if request.keeps_ttl && !has_put {
        return refuse(Reason::Invalid, admission::KEEPS_TTL_WITHOUT_VALUE.into());
    }
    match request.ttl.is_some() && !has_put {
        true => refuse(
            Reason::Invalid,
            "a time to live applies only to requests that write a value".into(),
        ),
        false => Ok(()),
    }
}

/// Whether an atomic write can contain this command. It must be a write that does not depend on the row's state on other replicas.
fn is_change(command: &Command) -> bool {
    match command {
        Command::Put(..)
        | Command::Delete(_)
        | Command::Increment(..)
        | Command::AddElement(_)
        | Command::RemoveElement(_)
        | Command::AddItem(..)
        | Command::Merge(..)
        | Command::Copy(..) => true,
        Command::Get(_)
        | Command::GetState(_)
        | Command::Intent(..)
        | Command::Scan(_)
        | Command::QueryIndex(_)
        | Command::CompareAndSet(..)
        | Command::Alter(..)
        | Command::Replace(..)
        | Command::Touch(_)
        | Command::Atomic(..) => false,
    }
}

/// The size of a change in bytes, excluding its row key.
fn payload(change: &Command) -> usize {
    match change {
        Command::Put(_, bytes) | Command::AddItem(_, bytes) => bytes.len(),
        Command::Merge(_, _, state) => state.size(),
        _ => 0,
    }
}

/// The value that a change writes.
fn written(change: &Command) -> Option<&Bytes> {
    match change {
        Command::Put(_, value) => Some(value),
        _ => None,
    }
}

/// Builds a request that contains only one change, so that the code for single writes can validate and compute that change.
fn alone(request: &Request, change: &Command) -> Request {
    Request {
        ack_regions: request.ack_regions,
        ttl: request.ttl.filter(|_| written(change).is_some()),
        keeps_ttl: request.keeps_ttl && written(change).is_some(),
        ..Request::new(change.clone(), request.level, request.deadline)
    }
}

/// Adds the number of the failing change to an error message.
fn numbered(number: usize, refusal: Refusal) -> Refusal {
    Refusal {
        message: format!("change {number}: {}", refusal.message),
        ..refusal
    }
}

impl Replica {
    /// Computes the row changes of an atomic write. Nothing is written yet, so an error in one change rejects all of them.
    pub(crate) fn all_changes(
        &mut self,
        step: &mut Step<'_>,
        request: &Request,
        changes: &[Command],
        dot: Dot,
        mut hlc: Hlc,
    ) -> Result<(Vec<Change>, Answer), Refusal> {
        let mut all = Vec::with_capacity(changes.len());
        for (number, change) in (1..).zip(changes) {
            // `check` has verified that every change has a row.
            let Some(row) = change.row() else {
                continue;
            };
            if self.rules.broken(Mutant::AtomicTicks) {
                hlc = self.clock.tick(step.now);
            }
            let mut part = alone(request, change);
            if self.rules.broken(Mutant::AtomicIgnoresTtl) {
                part.ttl = None;
            }
            let made = self.row_change(step, &part, row, dot, hlc);
            let (change, _) = made.map_err(|refusal| numbered(number, refusal))?;
            all.push(change);
        }
        // No single etag or total describes several rows.
        let answer = Answer::Written {
            etag: Bytes::new(),
            total: 0,
        };
        Ok((all, answer))
    }
}
