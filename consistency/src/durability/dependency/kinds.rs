//! Tests that a message is sent only after its sender's writes are durable, if the receiver treats the message as evidence of the sender's
//! stored state.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::Hlc;
use crate::configuration::Chain;
use crate::key::{ClusterId, KeyspaceId, NodeId, Row, ShardId};
use crate::message::{
    Append, Delegate, Delegated, Envelope, Heartbeat, History, HistoryPage, Message, Page, Repair,
    Run, SealStep, Sealing, Snapshot, Transfer, Vote,
};
use crate::register::{Batch, Combined, Executed, Promise, Promises, ReadAnswer};
use crate::request::{Command, Level, Reason, Refusal, Request};
use crate::roster::Decree;
use crate::tombstone::{Collect, Collected, Step};
use crate::version::{Ballot, Origin, ShardEpoch};
use bytes::Bytes;

use super::{Dependency, dependency_of};

const SHARD: ShardId = ShardId {
    keyspace: KeyspaceId(0),
    index: 0,
};
const ORIGIN: Origin = Origin {
    node: NodeId(0),
    incarnation: 1,
};

fn row() -> Row {
    Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap()
}

fn vote() -> Vote {
    Vote {
        row: row(),
        epoch: ShardEpoch::default(),
        round: 1,
    }
}

fn heartbeat() -> Message {
    Message::Heartbeat(Heartbeat {
        ping: 1,
        echo: None,
        since: 0,
        assigned: Vec::new(),
        digest: None,
        votes: true,
        lost: false,
        urgent: false,
        quorum_us: None,
        rosters: Vec::new(),
        accepted: Vec::new(),
        evicted: Vec::new(),
        renewed: Vec::new(),
        remembers: false,
        more: false,
        clock_ms: None,
        agreed_ms: 0,
        stage_done: 0,
        applied: None,
        store: 0,
    })
}

fn append() -> Message {
    Message::Append(Append {
        shard: SHARD,
        run: Run {
            origin: ORIGIN,
            first: 1,
            entries: Vec::new(),
        },
        committed: 0,
        silent: false,
        others: Vec::new(),
        place: None,
        term: 0,
        roster: 0,
    })
}

fn forward() -> Message {
    let request = Request::new(
        Command::Put(row(), Bytes::new()),
        Level::Eventual,
        Duration::from_secs(1),
    );
    Message::Forward {
        id: 1,
        start: 1,
        request,
    }
}

fn executed() -> Executed {
    Executed {
        value: Arc::default(),
        outcomes: Vec::new(),
        absorbed: false,
        recalled: false,
        moment: Hlc::ZERO,
    }
}

fn forwarded() -> Message {
    Message::Forwarded {
        id: 1,
        result: Err(Refusal::not_applied(Reason::NotHere, "")),
    }
}

fn promise() -> Promise {
    Promise {
        accepted: Ballot::ZERO,
        value: None,
        eventual: None,
    }
}

fn delegate() -> Message {
    Message::Delegate(Delegate {
        vote: vote(),
        ballot: Ballot::ZERO,
        next: None,
        promises: Promises::of(NodeId(1), promise()),
        ahead: Vec::new(),
        errands: Vec::new(),
    })
}

fn relayed() -> Message {
    Message::Relayed(Box::new(Envelope {
        cluster: ClusterId(1),
        from: NodeId(1),
        start: 1,
        incarnation: 1,
        store_sequence: 1,
        configuration: 0,
        hlc: Hlc(1),
        clocks: None,
        marks_weak_writes: false,
        omitted: Vec::new(),
        also: Vec::new(),
        message: append(),
    }))
}

/// Given a message of one kind, returns an example of the next kind, or `None` after the last kind. The test calls this repeatedly to
/// visit the kinds of message.
fn next(message: &Message) -> Option<Message> {
    let (vote, ballot, origin, shard) = (vote(), Ballot::ZERO, ORIGIN, SHARD);
    Some(match message {
        Message::Heartbeat(_) => Message::Progress(crate::message::Progress::default()),
        Message::Progress(_) => append(),
        Message::Append(_) => Message::Committed {
            shard,
            origin,
            seq: 1,
            continuation: 0,
        },
        Message::Committed { .. } => Message::Acknowledge {
            shard,
            origin,
            seq: 1,
            continuation: 0,
        },
        Message::Acknowledge { .. } => Message::ExchangeRequest {
            digests: Vec::new(),
        },
        Message::ExchangeRequest { .. } => Message::ExchangeReply {
            vectors: Vec::new(),
        },
        Message::ExchangeReply { .. } => Message::Pull {
            retired: None,
            after: None,
            shard,
            have: Vec::new(),
        },
        Message::Pull { .. } => Message::Entries {
            shard,
            runs: Vec::new(),
            statements: Vec::new(),
            more: false,
        },
        Message::Entries { .. } => Message::Prepare { vote, ballot },
        Message::Prepare { .. } => Message::Promised {
            vote,
            ballot,
            promise: promise(),
        },
        Message::Promised { .. } => Message::Accept {
            vote,
            ballot,
            value: Arc::default(),
            next: None,
        },
        Message::Accept { .. } => Message::Accepted {
            vote,
            ballot,
            along: false,
        },
        Message::Accepted { .. } => delegate(),
        Message::Delegate(_) => Message::Delegated(Delegated {
            vote,
            ballot,
            next: None,
            executed: executed(),
            accepted: Vec::new(),
            back: Vec::new(),
        }),
        Message::Delegated(_) => Message::Combine {
            vote,
            errand: Batch {
                proposer: ballot.origin,
                group: 1,
                oldest: 1,
                operations: Vec::new(),
                eventual: None,
            },
        },
        Message::Combine { .. } => Message::Combined {
            vote,
            ballot,
            combined: Combined {
                executed: executed(),
                voters: Vec::new(),
                round_trips: 1,
                busy: false,
            },
        },
        Message::Combined { .. } => Message::Nack {
            vote,
            ballot,
            promised: ballot,
        },
        Message::Nack { .. } => Message::Read { vote, have: ballot },
        Message::Read { .. } => Message::ReadAnswer {
            vote,
            answer: ReadAnswer {
                accepted: ballot,
                chosen: ballot,
                value: None,
                eventual: None,
            },
        },
        Message::ReadAnswer { .. } => Message::StaleEpoch {
            vote,
            epoch: ShardEpoch::default(),
        },
        Message::StaleEpoch { .. } => forward(),
        Message::Forward { .. } => forwarded(),
        Message::Forwarded { .. } => Message::Roster(Decree::Accepted { ballot }),
        Message::Roster(_) => Message::StartAsk,
        Message::StartAsk => Message::StartAnswer {
            seen: 1,
            seen_start: 1,
            lost: false,
        },
        Message::StartAnswer { .. } => Message::ClockRefused { ahead_ms: 1 },
        Message::ClockRefused { .. } => relayed(),
        other => return next_of_pages(other),
    })
}

/// Continues [`next`] for the remaining kinds of message.
fn next_of_pages(message: &Message) -> Option<Message> {
    let (ballot, shard) = (Ballot::ZERO, SHARD);
    Some(match message {
        Message::Relayed(envelope) => Message::Returned(envelope.clone()),
        Message::Returned(_) => Message::Snapshot(Snapshot {
            shard,
            after: Bytes::new(),
            rows: Vec::new(),
            ends: Vec::new(),
            more: false,
            retired: Hlc::ZERO,
        }),
        Message::Snapshot(_) => Message::Repair(Repair::Later { number: 1 }),
        Message::Repair(_) => Message::Collect(Collect {
            shard,
            round: 1,
            step: Step::Agree,
            moment: Hlc::ZERO,
            rows: Vec::new(),
            promised: ballot,
            without: Vec::new(),
            logged: Vec::new(),
        }),
        Message::Collect(_) => Message::Collected(
            Collected {
                shard,
                round: 1,
                step: Step::Agree,
                findings: Vec::new(),
                promised: ballot,
                logged: Vec::new(),
            },
            Vec::new(),
        ),
        Message::Collected(..) => Message::AskShare {
            row: vote().row,
            amount: 1,
        },
        Message::AskShare { .. } => Message::Chain(Chain::Accepted { ballot }),
        Message::Chain(_) => {
            Message::Transfer(Transfer::Page(Page::empty(SHARD, 1, ShardEpoch::default())))
        }
        Message::Transfer(_) => {
            let page = HistoryPage {
                round: 1,
                horizons: (Hlc::ZERO, Hlc::ZERO),
                runs: Vec::new(),
            };
            Message::History(History::Page(SHARD, page))
        }
        Message::History(_) => Message::Seal(Sealing {
            writer: NodeId(1),
            ballot,
            step: SealStep::Promised,
            tails: Vec::new(),
        }),
        Message::Seal(_) => Message::RangeReport(crate::message::range::RangeReport {
            round: 1,
            keyspace: SHARD.keyspace,
            shards: vec![SHARD],
            rows: Vec::new(),
            next: None,
            obstacle: None,
            omitted: None,
        }),
        _ => return None,
    })
}

#[test]
fn messages_that_report_stored_state_wait_for_the_store() {
    let mut telling = 0;
    for message in std::iter::successors(Some(heartbeat()), next) {
        let name = message.name();
        let dependency = dependency_of(&message);
        if message.is_vote() {
            assert_eq!(dependency, Dependency::Vote, "{name}");
        }
        if message.tells_of_the_store() {
            assert!(
                matches!(dependency, Dependency::Stored | Dependency::Vote),
                "{name}"
            );
            telling += 1;
        }
    }
    assert!(telling >= 9, "only {telling} kinds tell of the store");
}
