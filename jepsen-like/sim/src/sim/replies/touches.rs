//! Records the `strong` touches and their results, to find out which of them can have set an expiry.
//!
//! The log does not show this, because the entry of a `strong` touch looks like that of any other strong write.

use std::collections::BTreeMap;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::request::{Applied, Command, Level, Refusal, Reply, Request};

use super::Caller;

/// One arrival of a touch at a node.
#[derive(Debug)]
struct Attempt {
    row: Row,
    /// The session and the number of the request ID.
    id: Option<(u64, u32)>,
    outcome: Outcome,
}

#[derive(Debug)]
enum Outcome {
    /// The attempt is running, or has failed and may still take effect.
    Unknown,
    NoEffect,
    /// The expiry in the answer, which the attempt has either set or found.
    Expiry(Hlc),
}

#[derive(Debug, Default)]
pub(super) struct StrongTouches {
    attempts: Vec<Attempt>,
    /// The position in `attempts` of each attempt that has no result yet.
    running: BTreeMap<(NodeId, Caller), usize>,
}

fn id_of(request: &Request) -> Option<(u64, u32)> {
    request.request_id.map(|it| (it.session, it.seq))
}

impl StrongTouches {
    pub(super) fn note_request(&mut self, node: NodeId, caller: Caller, request: &Request) {
        // A caller's number can be used again after a restart.
        self.running.remove(&(node, caller));
        if let (Command::Touch(row), Level::Strong) = (&request.command, request.level) {
            self.running.insert((node, caller), self.attempts.len());
            self.attempts.push(Attempt {
                row: row.clone(),
                id: id_of(request),
                outcome: Outcome::Unknown,
            });
        }
    }

    pub(super) fn note_result(
        &mut self,
        node: NodeId,
        caller: Caller,
        result: &Result<Reply, Refusal>,
    ) {
        let Some(position) = self.running.remove(&(node, caller)) else {
            return;
        };
        self.attempts[position].outcome = match result {
            Ok(reply) => reply
                .answer
                .touched()
                .map_or(Outcome::NoEffect, Outcome::Expiry),
            Err(refusal) if refusal.applied == Applied::No => Outcome::NoEffect,
            Err(_) => Outcome::Unknown,
        };
    }

    /// Whether a touch that is not an attempt of `request` can have set this expiry of a row.
    pub(super) fn other_may_have_set(&self, request: &Request, row: &Row, expiry: Hlc) -> bool {
        let own = id_of(request);
        let is_other = |it: &&Attempt| it.row == *row && (own.is_none() || it.id != own);
        let mut others = self.attempts.iter().filter(is_other);
        others.any(|it| match it.outcome {
            Outcome::Unknown => true,
            Outcome::NoEffect => false,
            Outcome::Expiry(answered) => answered == expiry,
        })
    }
}
