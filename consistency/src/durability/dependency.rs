//! Classifies each peer message by the state that must be durable before the message leaves.
//!
//! The replica in memory is ahead of the disk by the *pending* writes, which are not synced yet. A message built from memory can
//! therefore report state that a crash would lose, even if the *step* (the handling of one event) that produced it wrote nothing and
//! read no pending write.
//!
//! The *store sequence* is a counter that increases as the node writes. The *sequence file* holds a copy of it outside the store, which
//! reveals a store that has lost its newest writes. `durability.rs` applies the classification, and `dependency/kinds.rs` tests it.

use crate::message::{History, Message, Transfer};
use crate::request::{Answer, Level, Refusal, Reply};

/// The state that must be durable before a message leaves, provided that its step wrote nothing and read no
/// pending write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Dependency {
    /// Nothing. The message is a request, or reports only durable records. If a crash makes the node forget a
    /// request, the answer is merely wasted.
    Nothing,
    /// The stored upper bound of the clock. Ballots are clock values, so this bound keeps the node from reusing the message's ballot
    /// after a crash.
    Clock,
    /// The writes of all earlier steps, because the message describes the replica's state in memory.
    Stored,
    /// Like `Stored`, and the sequence file must also have reached the message's store sequence.
    Vote,
}

/// Classifies a message. The match has no wildcard arm, so every new kind of message needs a decision.
pub(super) fn dependency_of(message: &Message) -> Dependency {
    match message {
        Message::Pull { .. }
        | Message::ExchangeRequest { .. }
        | Message::Forward { .. }
        | Message::ReadRange(_)
        | Message::AskShare { .. }
        | Message::ClockRefused { .. }
        | Message::Returned(_)
        // A `Nack` reports only a promised ballot that its step read from the store, so that ballot is already durable.
        | Message::Nack { .. } => Dependency::Nothing,
        // These messages wait for all earlier writes, unless `durability.rs` releases them sooner. It does so once the write that their
        // envelope names as their dependency is durable.
        Message::Read { .. } | Message::Prepare { .. } | Message::Accept { .. } => Dependency::Stored,
        // This node only passes a relayed message on, so the message depends only on the store of its original sender.
        Message::Relayed(_) => Dependency::Nothing,
        Message::Append(_)
        | Message::Committed { .. }
        | Message::Acknowledge { .. }
        | Message::ExchangeReply { .. }
        | Message::Entries { .. }
        | Message::Snapshot(_)
        | Message::Repair(_)
        | Message::Collect(_)
        | Message::StaleEpoch { .. }
        // `Combined` reports a chosen value, but is not itself a vote. The votes that chose the value were durable before they were
        // counted.
        | Message::Combined { .. }
        // The receiver of a startup message concludes that this node's store is not empty, so the store must be durable first.
        | Message::StartAsk
        | Message::StartAnswer { .. } => Dependency::Stored,
        Message::Roster(decree) if !decree.is_vote() => Dependency::Stored,
        // A node that is recovering lost data sends a new ballot and a new shard epoch in these requests. Both are clock values, which the
        // node must not reuse after a crash.
        Message::Transfer(Transfer::Fetch(_)) => Dependency::Clock,
        Message::History(History::Request(..)) => Dependency::Nothing,
        Message::Seal(word) if !word.is_vote() => Dependency::Stored,
        Message::Chain(word) if !word.is_vote() => Dependency::Stored,
        Message::Forwarded { result, .. } => outcome(result),
        // The number of this batch of strong operations is a clock value, which the node must not reuse after a crash.
        Message::Combine { errand, .. } if errand.eventual.is_none() => Dependency::Clock,
        Message::Heartbeat(_)
        | Message::Progress(_)
        | Message::Roster(_)
        | Message::Seal(_)
        | Message::Chain(_)
        | Message::Combine { .. }
        | Message::Promised { .. }
        | Message::Accepted { .. }
        | Message::Delegate(_)
        | Message::Delegated(_)
        | Message::ReadAnswer { .. }
        | Message::RangeReport(_)
        | Message::Transfer(Transfer::Page(_))
        | Message::History(History::Page(..))
        | Message::Collected(..) => Dependency::Vote,
    }
}

/// Classifies the reply to a forwarded request. The reply to an eventual or session read depends only on the rows that its step read,
/// like a reply to a local client.
fn outcome(result: &Result<Reply, Refusal>) -> Dependency {
    match result {
        Ok(Reply {
            answer: Answer::Read { .. } | Answer::Page { .. } | Answer::IndexPage(_),
            level: Level::Eventual | Level::Session,
            ..
        }) => Dependency::Nothing,
        _ => Dependency::Stored,
    }
}

#[cfg(test)]
mod kinds;
#[cfg(test)]
mod tests {
    use crate::clock::Hlc;
    use crate::key::{KeyspaceId, Row};
    use crate::message::Vote;
    use crate::request::{Found, Receipt};
    use crate::session::Context;
    use crate::version::{Ballot, ShardEpoch};

    use super::*;

    #[test]
    fn strong_requests_wait_for_the_store_and_acceptances_also_wait_for_the_sequence_file() {
        let vote = Vote {
            row: Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap(),
            epoch: ShardEpoch::default(),
            round: 1,
        };
        let ballot = Ballot::ZERO;
        let read = Message::Read {
            vote: vote.clone(),
            have: ballot,
        };
        assert_eq!(dependency_of(&read), Dependency::Stored);
        let prepare = Message::Prepare {
            vote: vote.clone(),
            ballot,
        };
        assert_eq!(dependency_of(&prepare), Dependency::Stored);
        let accepted = Message::Accepted {
            vote,
            ballot,
            along: false,
        };
        assert!(accepted.is_vote());
        assert_eq!(dependency_of(&accepted), Dependency::Vote);
    }

    #[test]
    fn a_forwarded_reply_skips_the_sync_only_for_an_eventual_or_session_read() {
        let forwarded = |answer, level| {
            let reply = Reply {
                answer,
                level,
                context: Context::new(),
                hlc: Hlc::ZERO,
                receipt: Receipt::default(),
            };
            dependency_of(&Message::Forwarded {
                id: 1,
                result: Ok(reply),
            })
        };
        let etag = bytes::Bytes::new();
        let read = Answer::Read {
            found: Found::Nothing,
            etag: etag.clone(),
            expires_at: Hlc::ZERO,
        };
        assert_eq!(forwarded(read.clone(), Level::Session), Dependency::Nothing);
        assert_eq!(forwarded(read, Level::Strong), Dependency::Stored);
        let written = Answer::Written { etag, total: 0 };
        assert_eq!(forwarded(written, Level::Eventual), Dependency::Stored);
    }
}
