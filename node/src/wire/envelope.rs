//! Converts the messages that nodes exchange between the types of the *core* (the crate `hansa-consistency`) and protobuf, field by field.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::clock::{ClockReport, Hlc, JumpSchedule};
use hansa_consistency::codec::Encode;
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, Row, ShardId};
use hansa_consistency::message::{
    Append, Delegate, Delegated, Envelope, Message, Place, Prefix, Progress, Receiver, Run,
    Statement, Vote,
};
use hansa_consistency::register::proposer::Eventual;
use hansa_consistency::register::{Batches, Promise, Promises, ReadAnswer, StrongValue};
use hansa_consistency::version::{Ballot, Origin, ShardEpoch};
use hansa_proto::v1;
use hansa_proto::v1::envelope::Message as Body;

use super::forward::{request_from, request_to, result_from, result_to};
use super::heartbeat::{heartbeat_from, heartbeat_to};
use super::snapshot::{snapshot_from, snapshot_to};
use super::{WireError, detach};

/// The result of decoding a peer's message.
pub(super) type Read<T> = Result<T, WireError>;

/// Unwraps a required field.
pub(super) fn need<T>(field: Option<T>, what: &'static str) -> Read<T> {
    field.ok_or(WireError { what })
}

/// Converts a number to a narrower type.
pub(super) fn small<T: TryFrom<u32>>(number: u32, what: &'static str) -> Read<T> {
    T::try_from(number).map_err(|_| WireError { what })
}

/// Decodes a value from its stored encoding.
pub(super) fn stored<T: Encode>(bytes: &Bytes, what: &'static str) -> Read<T> {
    T::from_record(&detach(bytes)).map_err(|_| WireError { what })
}

/// Decodes a row's storage key.
pub(super) fn row(bytes: Bytes) -> Read<Row> {
    need(Row::from_bytes(detach(&bytes)), "row")
}

/// Encodes a message that is to be sent to a peer.
pub(crate) fn encode_envelope(envelope: Envelope) -> v1::Envelope {
    let mut message = body_to(envelope.message);
    if let Some(Body::Heartbeat(heartbeat)) = &mut message {
        heartbeat.configuration = envelope.configuration;
        heartbeat.wall_ms = envelope.clocks.map(|it| it.wall_ms);
        heartbeat.is_time_established = envelope.clocks.is_some_and(|it| it.is_established);
        let jump = envelope.clocks.and_then(|it| it.jump);
        heartbeat.jump = jump.map(|it| v1::JumpSchedule {
            calendar_ms: it.calendar_ms,
            due_ms: it.due_ms,
            held_ms: it.held_ms,
        });
        heartbeat.marks_weak_writes = envelope.marks_weak_writes;
    }
    v1::Envelope {
        cluster: envelope.cluster.0,
        from: u32::from(envelope.from.0),
        start: envelope.start,
        incarnation: envelope.incarnation,
        store_sequence: envelope.store_sequence,
        configuration: envelope.configuration,
        hlc: envelope.hlc.0,
        also: envelope.also.into_iter().map(receiver_to).collect(),
        omitted: envelope.omitted,
        message,
    }
}

/// Decodes a message that arrived from a peer.
///
/// # Errors
/// [`WireError`] if a field is missing or malformed.
pub(crate) fn decode_envelope(envelope: v1::Envelope) -> Result<Envelope, WireError> {
    let configuration = match &envelope.message {
        Some(Body::Heartbeat(heartbeat)) => envelope.configuration.max(heartbeat.configuration),
        _ => envelope.configuration,
    };
    let clocks = match &envelope.message {
        Some(Body::Heartbeat(heartbeat)) => heartbeat.wall_ms.map(|wall_ms| ClockReport {
            wall_ms,
            is_established: heartbeat.is_time_established,
            jump: heartbeat.jump.map(|it| JumpSchedule {
                calendar_ms: it.calendar_ms,
                due_ms: it.due_ms,
                held_ms: it.held_ms,
            }),
        }),
        _ => None,
    };
    Ok(Envelope {
        cluster: ClusterId(envelope.cluster),
        from: node(envelope.from)?,
        start: envelope.start,
        incarnation: envelope.incarnation,
        store_sequence: envelope.store_sequence,
        configuration,
        hlc: Hlc(envelope.hlc),
        clocks,
        marks_weak_writes: matches!(&envelope.message, Some(Body::Heartbeat(it)) if it.marks_weak_writes),
        omitted: envelope.omitted,
        also: envelope
            .also
            .into_iter()
            .map(receiver_from)
            .collect::<Read<_>>()?,
        message: body_from(need(envelope.message, "message")?)?,
    })
}

fn receiver_to(receiver: Receiver) -> v1::PeerReceiver {
    v1::PeerReceiver {
        node: u32::from(receiver.node.0),
        place: receiver.place.map(place_to),
    }
}

fn receiver_from(receiver: v1::PeerReceiver) -> Read<Receiver> {
    Ok(Receiver {
        node: node(receiver.node)?,
        place: receiver.place.map(place_from),
    })
}

fn place_to(place: Place) -> v1::Place {
    v1::Place {
        after: place.after,
        number: place.number,
        complete: place.complete.0,
    }
}

fn place_from(place: v1::Place) -> Place {
    Place {
        after: place.after,
        number: place.number,
        complete: Hlc(place.complete),
    }
}

/// Encodes the body through a chain of functions, each of which handles one family of messages and passes on the rest. Returns `None` if no
/// function handles the message, in which case the peer rejects the envelope. The tests check that this happens for no kind of message.
fn body_to(message: Message) -> Option<Body> {
    Some(match message {
        Message::Heartbeat(heartbeat) => Body::Heartbeat(heartbeat_to(heartbeat)),
        Message::Progress(progress) => Body::Progress(progress_to(progress)),
        Message::ReadRange(request) => Body::ReadRange(request.to_record()),
        Message::RangeReport(report) => Body::RangeReport(report.to_record()),
        Message::Forward { id, start, request } => Body::Forward(v1::PeerForward {
            id,
            start,
            request: Some(request_to(request)),
        }),
        Message::Forwarded { id, result } => Body::Forwarded(v1::PeerForwarded {
            id,
            result: Some(result_to(result)),
        }),
        Message::AskShare { row, amount } => Body::AskShare(v1::PeerAskShare {
            row: row.as_bytes().clone(),
            amount,
        }),
        Message::Transfer(word) => Body::Transfer(v1::PeerTransfer {
            word: word.to_record(),
        }),
        Message::History(history) => Body::Transfer(v1::PeerTransfer {
            word: history.to_transfer().to_record(),
        }),
        Message::Seal(word) => Body::Seal(v1::PeerSeal {
            word: word.to_record(),
        }),
        Message::Chain(word) => Body::Chain(v1::PeerChain {
            word: word.to_record(),
        }),
        Message::Roster(decree) => Body::Roster(v1::PeerRoster {
            decree: decree.to_record(),
        }),
        Message::Collect(peer_request) => Body::Collect(v1::PeerCollect {
            step: peer_request.to_record(),
        }),
        Message::Collected(answer, ballots) => Body::Collected(v1::PeerCollected {
            answer: answer.to_record(),
            ballots: ballots.iter().map(Ballot::to_record).collect(),
        }),
        Message::Relayed(envelope) => Body::Relayed(Box::new(v1::PeerRelayed {
            envelope: Some(Box::new(encode_envelope(*envelope))),
        })),
        Message::Returned(envelope) => Body::Returned(Box::new(encode_envelope(*envelope))),
        Message::StartAsk => Body::StartAsk(v1::PeerStartAsk {}),
        Message::StartAnswer {
            seen,
            seen_start,
            lost,
        } => Body::StartAnswer(v1::PeerStartAnswer {
            seen,
            seen_start,
            lost,
        }),
        Message::ClockRefused { ahead_ms } => Body::ClockRefused(v1::PeerClockRefused { ahead_ms }),
        other => return log_to(other),
    })
}

fn log_to(message: Message) -> Option<Body> {
    Some(match message {
        Message::Append(Append {
            shard,
            run,
            committed,
            silent,
            others,
            place,
            term,
            roster,
        }) => Body::Append(v1::PeerAppend {
            shard: shard_to(shard),
            run: Some(run_to(run)),
            committed,
            silent,
            others: prefixes_to(others),
            place: place.map(place_to),
            term,
            roster,
        }),
        Message::Committed {
            shard,
            origin,
            seq,
            continuation,
        } => Body::Committed(v1::PeerCommitted {
            shard: shard_to(shard),
            end: Some(prefix_to(Prefix { origin, seq })),
            continuation,
        }),
        Message::Acknowledge {
            shard,
            origin,
            seq,
            continuation,
        } => Body::Acknowledge(v1::PeerAcknowledge {
            shard: shard_to(shard),
            end: Some(prefix_to(Prefix { origin, seq })),
            continuation,
        }),
        other => return exchange_to(other),
    })
}

fn exchange_to(message: Message) -> Option<Body> {
    Some(match message {
        Message::ExchangeRequest { digests } => {
            Body::ExchangeRequest(v1::PeerExchangeRequest { digests })
        }
        Message::ExchangeReply { vectors } => {
            let vector = |(shard, prefixes)| v1::ShardVector {
                shard: shard_to(shard),
                prefixes: prefixes_to(prefixes),
            };
            let vectors = vectors.into_iter().map(vector).collect();
            Body::ExchangeReply(v1::PeerExchangeReply { vectors })
        }
        Message::Pull {
            shard,
            have,
            after,
            retired,
        } => Body::Pull(v1::PeerPull {
            shard: shard_to(shard),
            have: prefixes_to(have),
            after,
            retired: retired.map(|hlc| hlc.0),
        }),
        Message::Snapshot(page) => Body::Snapshot(snapshot_to(page)),
        Message::Repair(what) => Body::Repair(v1::PeerRepair {
            repair: what.to_record(),
        }),
        Message::Entries {
            shard,
            runs,
            statements,
            more,
        } => Body::Entries(v1::PeerEntries {
            shard: shard_to(shard),
            runs: runs.into_iter().map(run_to).collect(),
            statements: statements.into_iter().map(statement_to).collect(),
            more,
        }),
        other => return vote_body_to(other),
    })
}

fn vote_body_to(message: Message) -> Option<Body> {
    Some(match message {
        Message::Prepare { vote, ballot } => Body::Prepare(v1::PeerPrepare {
            vote: Some(vote_to(vote)),
            ballot: ballot_to(ballot),
        }),
        Message::Promised {
            vote,
            ballot,
            promise,
        } => Body::Promised(promised_to(vote, ballot, promise)),
        Message::Accept {
            vote,
            ballot,
            value,
            next,
        } => Body::Accept(v1::PeerAccept {
            vote: Some(vote_to(vote)),
            ballot: ballot_to(ballot),
            value: value.to_record(),
            next: next.and_then(ballot_to),
        }),
        Message::Accepted {
            vote,
            ballot,
            along,
        } => Body::Accepted(v1::PeerAccepted {
            vote: Some(vote_to(vote)),
            ballot: ballot_to(ballot),
            along,
        }),
        Message::Nack {
            vote,
            ballot,
            promised,
        } => Body::Nack(v1::PeerNack {
            vote: Some(vote_to(vote)),
            ballot: ballot_to(ballot),
            promised: ballot_to(promised),
        }),
        Message::Read { vote, have } => Body::Read(v1::PeerRead {
            vote: Some(vote_to(vote)),
            have: ballot_to(have),
        }),
        Message::ReadAnswer { vote, answer } => Body::ReadAnswer(read_answer_to(vote, answer)),
        Message::StaleEpoch { vote, epoch } => Body::StaleEpoch(v1::PeerStaleEpoch {
            vote: Some(vote_to(vote)),
            epoch: Some(epoch_to(epoch)),
        }),
        other => return batch_body_to(other),
    })
}

fn batch_body_to(message: Message) -> Option<Body> {
    Some(match message {
        Message::Delegate(group) => Body::Delegate(delegate_to(group)),
        Message::Delegated(group) => Body::Delegated(v1::PeerDelegated {
            vote: Some(vote_to(group.vote)),
            ballot: ballot_to(group.ballot),
            executed: group.executed.to_record(),
            accepted: nodes_to(&group.accepted),
            back: nodes_to(&group.back),
            next: group.next.and_then(ballot_to),
        }),
        Message::Combine {
            vote,
            errand: batch,
        } => Body::Combine(v1::PeerCombine {
            vote: Some(vote_to(vote)),
            errand: batch.to_record(),
        }),
        Message::Combined {
            vote,
            ballot,
            combined,
        } => Body::Combined(v1::PeerCombined {
            vote: Some(vote_to(vote)),
            ballot: ballot_to(ballot),
            combined: combined.to_record(),
        }),
        _ => return None,
    })
}

fn progress_to(progress: Progress) -> v1::PeerProgress {
    let applied = progress
        .applied
        .into_iter()
        .map(|(keyspace, hlc)| v1::PeerApplied {
            keyspace: keyspace.0.into(),
            hlc: hlc.0,
        });
    v1::PeerProgress {
        stage: progress.stage,
        applied: applied.collect(),
    }
}

fn progress_from(body: v1::PeerProgress) -> Read<Progress> {
    let applied =
        |it: v1::PeerApplied| Ok((KeyspaceId(small(it.keyspace, "keyspace")?), Hlc(it.hlc)));
    Ok(Progress {
        stage: body.stage,
        applied: body.applied.into_iter().map(applied).collect::<Read<_>>()?,
    })
}

fn body_from(body: Body) -> Read<Message> {
    Ok(match body {
        Body::Heartbeat(body) => Message::Heartbeat(heartbeat_from(body)?),
        Body::Progress(body) => Message::Progress(progress_from(body)?),
        Body::ReadRange(body) => Message::ReadRange(Box::new(stored(&body, "range request")?)),
        Body::RangeReport(body) => Message::RangeReport(stored(&body, "range report")?),
        Body::Forward(body) => Message::Forward {
            id: body.id,
            start: body.start,
            request: request_from(need(body.request, "request")?)?,
        },
        Body::Forwarded(body) => Message::Forwarded {
            id: body.id,
            result: result_from(need(body.result, "result")?)?,
        },
        Body::AskShare(body) => Message::AskShare {
            row: row(body.row)?,
            amount: body.amount,
        },
        Body::Transfer(body) => need(
            Message::from_transfer(stored(&body.word, "word")?).ok(),
            "history",
        )?,
        Body::Seal(body) => Message::Seal(stored(&body.word, "word")?),
        Body::Chain(body) => Message::Chain(stored(&body.word, "word")?),
        Body::Roster(body) => Message::Roster(stored(&body.decree, "decree")?),
        Body::Collect(body) => Message::Collect(stored(&body.step, "step")?),
        Body::Collected(body) => {
            let ballots = body.ballots.iter().map(|it| stored(it, "ballot"));
            Message::Collected(
                stored(&body.answer, "answer")?,
                ballots.collect::<Read<_>>()?,
            )
        }
        Body::Relayed(body) => {
            let envelope = need(body.envelope, "envelope")?;
            Message::Relayed(Box::new(decode_envelope(*envelope)?))
        }
        Body::Returned(envelope) => Message::Returned(Box::new(decode_envelope(*envelope)?)),
        Body::StartAsk(_) => Message::StartAsk,
        Body::StartAnswer(body) => Message::StartAnswer {
            seen: body.seen,
            seen_start: body.seen_start,
            lost: body.lost,
        },
        Body::ClockRefused(body) => Message::ClockRefused {
            ahead_ms: body.ahead_ms,
        },
        other => return log_from(other),
    })
}

fn log_from(body: Body) -> Read<Message> {
    Ok(match body {
        Body::Append(body) => Message::Append(Append {
            shard: shard_from(body.shard)?,
            run: run_from(need(body.run, "run")?)?,
            committed: body.committed,
            silent: body.silent,
            others: prefixes_from(body.others)?,
            place: body.place.map(place_from),
            term: body.term,
            roster: body.roster,
        }),
        Body::Committed(body) => {
            let Prefix { origin, seq } = prefix_from(need(body.end, "end")?)?;
            Message::Committed {
                shard: shard_from(body.shard)?,
                origin,
                seq,
                continuation: body.continuation,
            }
        }
        Body::Acknowledge(body) => {
            let Prefix { origin, seq } = prefix_from(need(body.end, "end")?)?;
            Message::Acknowledge {
                shard: shard_from(body.shard)?,
                origin,
                seq,
                continuation: body.continuation,
            }
        }
        Body::ExchangeRequest(body) => Message::ExchangeRequest {
            digests: body.digests,
        },
        Body::ExchangeReply(body) => {
            let vector = |vector: v1::ShardVector| {
                Ok((shard_from(vector.shard)?, prefixes_from(vector.prefixes)?))
            };
            let vectors = body.vectors.into_iter().map(vector);
            Message::ExchangeReply {
                vectors: vectors.collect::<Read<_>>()?,
            }
        }
        Body::Pull(body) => Message::Pull {
            shard: shard_from(body.shard)?,
            have: prefixes_from(body.have)?,
            after: body.after,
            retired: body.retired.map(Hlc),
        },
        Body::Snapshot(body) => Message::Snapshot(snapshot_from(body)?),
        Body::Repair(body) => Message::Repair(stored(&body.repair, "repair")?),
        Body::Entries(body) => Message::Entries {
            shard: shard_from(body.shard)?,
            runs: body.runs.into_iter().map(run_from).collect::<Read<_>>()?,
            statements: body
                .statements
                .into_iter()
                .map(statement_from)
                .collect::<Read<_>>()?,
            more: body.more,
        },
        other => return vote_body_from(other),
    })
}

fn vote_body_from(body: Body) -> Read<Message> {
    Ok(match body {
        Body::Prepare(body) => Message::Prepare {
            vote: vote_from(body.vote)?,
            ballot: ballot_from(body.ballot)?,
        },
        Body::Promised(body) => Message::Promised {
            vote: vote_from(body.vote)?,
            ballot: ballot_from(body.ballot)?,
            promise: promise_from(body.accepted, body.value.as_ref(), body.eventual)?,
        },
        Body::Accept(body) => Message::Accept {
            vote: vote_from(body.vote)?,
            ballot: ballot_from(body.ballot)?,
            value: Arc::new(stored(&body.value, "value")?),
            next: next_from(body.next)?,
        },
        Body::Accepted(body) => Message::Accepted {
            vote: vote_from(body.vote)?,
            ballot: ballot_from(body.ballot)?,
            along: body.along,
        },
        Body::Delegate(body) => Message::Delegate(delegate_from(body)?),
        Body::Delegated(body) => Message::Delegated(Delegated {
            vote: vote_from(body.vote)?,
            ballot: ballot_from(body.ballot)?,
            executed: stored(&body.executed, "executed")?,
            accepted: nodes_from(&body.accepted)?,
            back: nodes_from(&body.back)?,
            next: next_from(body.next)?,
        }),
        Body::Combine(body) => Message::Combine {
            vote: vote_from(body.vote)?,
            errand: stored(&body.errand, "errand")?,
        },
        Body::Combined(body) => Message::Combined {
            vote: vote_from(body.vote)?,
            ballot: ballot_from(body.ballot)?,
            combined: stored(&body.combined, "combined")?,
        },
        Body::Nack(body) => Message::Nack {
            vote: vote_from(body.vote)?,
            ballot: ballot_from(body.ballot)?,
            promised: ballot_from(body.promised)?,
        },
        Body::Read(body) => Message::Read {
            vote: vote_from(body.vote)?,
            have: ballot_from(body.have)?,
        },
        Body::ReadAnswer(body) => Message::ReadAnswer {
            vote: vote_from(body.vote)?,
            answer: ReadAnswer {
                accepted: ballot_from(body.accepted)?,
                chosen: ballot_from(body.chosen)?,
                value: value_from(body.value.as_ref())?,
                eventual: body.eventual.map(eventual_from).transpose()?,
            },
        },
        Body::StaleEpoch(body) => Message::StaleEpoch {
            vote: vote_from(body.vote)?,
            epoch: epoch_from(body.epoch)?,
        },
        _ => return Err(WireError { what: "kind" }),
    })
}

fn promised_to(vote: Vote, ballot: Ballot, promise: Promise) -> v1::PeerPromised {
    v1::PeerPromised {
        vote: Some(vote_to(vote)),
        ballot: ballot_to(ballot),
        accepted: ballot_to(promise.accepted),
        value: promise.value.map(|value| value.to_record()),
        eventual: promise.eventual.map(eventual_to),
    }
}

fn delegate_to(group: Delegate) -> v1::PeerDelegate {
    let promise = group.promises.joined;
    v1::PeerDelegate {
        vote: Some(vote_to(group.vote)),
        ballot: ballot_to(group.ballot),
        accepted: ballot_to(promise.accepted),
        value: promise.value.map(|value| value.to_record()),
        eventual: promise.eventual.map(eventual_to),
        errand: Batches(group.errands).to_record(),
        promised: nodes_to(&group.promises.by),
        ahead: nodes_to(&group.ahead),
        next: group.next.and_then(ballot_to),
    }
}

fn delegate_from(body: v1::PeerDelegate) -> Read<Delegate> {
    Ok(Delegate {
        vote: vote_from(body.vote)?,
        ballot: ballot_from(body.ballot)?,
        next: next_from(body.next)?,
        promises: Promises {
            by: nodes_from(&body.promised)?,
            joined: promise_from(body.accepted, body.value.as_ref(), body.eventual)?,
        },
        ahead: nodes_from(&body.ahead)?,
        errands: stored::<Batches>(&body.errand, "errand")?.0,
    })
}

fn nodes_to(nodes: &[NodeId]) -> Vec<u32> {
    nodes.iter().map(|node| u32::from(node.0)).collect()
}

fn nodes_from(nodes: &[u32]) -> Read<Vec<NodeId>> {
    let node = |number: &u32| small(*number, "node").map(NodeId);
    nodes.iter().map(node).collect()
}

fn next_from(next: Option<v1::Ballot>) -> Read<Option<Ballot>> {
    next.map(|next| ballot_from(Some(next))).transpose()
}

fn read_answer_to(vote: Vote, answer: ReadAnswer) -> v1::PeerReadAnswer {
    v1::PeerReadAnswer {
        vote: Some(vote_to(vote)),
        accepted: ballot_to(answer.accepted),
        chosen: ballot_to(answer.chosen),
        value: answer.value.map(|value| value.to_record()),
        eventual: answer.eventual.map(eventual_to),
    }
}

fn promise_from(
    accepted: Option<v1::Ballot>,
    value: Option<&Bytes>,
    eventual: Option<v1::Eventual>,
) -> Read<Promise> {
    Ok(Promise {
        accepted: ballot_from(accepted)?,
        value: value_from(value)?,
        eventual: eventual.map(eventual_from).transpose()?,
    })
}

fn value_from(value: Option<&Bytes>) -> Read<Option<Arc<StrongValue>>> {
    value
        .map(|value| stored(value, "value").map(Arc::new))
        .transpose()
}

fn eventual_to(eventual: Eventual) -> v1::Eventual {
    v1::Eventual {
        state: eventual.state.to_record(),
        context: eventual.context.to_record(),
    }
}

fn eventual_from(eventual: v1::Eventual) -> Read<Eventual> {
    Ok(Eventual {
        state: stored(&eventual.state, "state")?,
        context: stored(&eventual.context, "context")?,
    })
}

fn vote_to(vote: Vote) -> v1::Vote {
    v1::Vote {
        row: vote.row.as_bytes().clone(),
        epoch: Some(epoch_to(vote.epoch)),
        round: vote.round,
    }
}

fn vote_from(vote: Option<v1::Vote>) -> Read<Vote> {
    let vote = need(vote, "vote")?;
    Ok(Vote {
        row: row(vote.row)?,
        epoch: epoch_from(vote.epoch)?,
        round: vote.round,
    })
}

fn epoch_to(epoch: ShardEpoch) -> v1::ShardEpoch {
    v1::ShardEpoch {
        n: epoch.n,
        proposer: u32::from(epoch.proposer),
    }
}

fn epoch_from(epoch: Option<v1::ShardEpoch>) -> Read<ShardEpoch> {
    let epoch = need(epoch, "epoch")?;
    Ok(ShardEpoch {
        n: epoch.n,
        proposer: small(epoch.proposer, "epoch proposer")?,
    })
}

/// The zero ballot is encoded as an absent field.
fn ballot_to(ballot: Ballot) -> Option<v1::Ballot> {
    (ballot != Ballot::ZERO).then(|| v1::Ballot {
        n: ballot.n,
        origin: Some(origin_to(ballot.origin)),
    })
}

fn ballot_from(ballot: Option<v1::Ballot>) -> Read<Ballot> {
    let Some(ballot) = ballot else {
        return Ok(Ballot::ZERO);
    };
    Ok(Ballot {
        n: ballot.n,
        origin: origin_from(ballot.origin)?,
    })
}

fn origin_to(origin: Origin) -> v1::Origin {
    v1::Origin {
        node: u32::from(origin.node.0),
        incarnation: origin.incarnation,
    }
}

fn origin_from(origin: Option<v1::Origin>) -> Read<Origin> {
    let origin = need(origin, "origin")?;
    Ok(Origin {
        node: node(origin.node)?,
        incarnation: origin.incarnation,
    })
}

/// A node's number.
pub(super) fn node(number: u32) -> Read<NodeId> {
    small(number, "node").map(NodeId)
}

pub(super) fn shard_to(shard: ShardId) -> Option<v1::Shard> {
    Some(v1::Shard {
        keyspace: u32::from(shard.keyspace.0),
        index: u32::from(shard.index),
    })
}

pub(super) fn shard_from(shard: Option<v1::Shard>) -> Read<ShardId> {
    let shard = need(shard, "shard")?;
    Ok(ShardId {
        keyspace: KeyspaceId(small(shard.keyspace, "keyspace")?),
        index: small(shard.index, "shard")?,
    })
}

pub(super) fn prefix_to(prefix: Prefix) -> v1::Prefix {
    v1::Prefix {
        origin: Some(origin_to(prefix.origin)),
        seq: prefix.seq,
    }
}

pub(super) fn prefix_from(prefix: v1::Prefix) -> Read<Prefix> {
    Ok(Prefix {
        origin: origin_from(prefix.origin)?,
        seq: prefix.seq,
    })
}

fn prefixes_to(prefixes: Vec<Prefix>) -> Vec<v1::Prefix> {
    prefixes.into_iter().map(prefix_to).collect()
}

fn prefixes_from(prefixes: Vec<v1::Prefix>) -> Read<Vec<Prefix>> {
    prefixes.into_iter().map(prefix_from).collect()
}

fn run_to(run: Run) -> v1::Run {
    v1::Run {
        origin: Some(origin_to(run.origin)),
        first: run.first,
        entries: run.entries,
    }
}

fn run_from(run: v1::Run) -> Read<Run> {
    Ok(Run {
        origin: origin_from(run.origin)?,
        first: run.first,
        entries: run.entries.iter().map(detach).collect(),
    })
}

fn statement_to(statement: Statement) -> v1::Statement {
    let end = |(origin, seq)| prefix_to(Prefix { origin, seq });
    v1::Statement {
        node: u32::from(statement.node.0),
        hlc: statement.hlc.0,
        ends: statement.ends.into_iter().map(end).collect(),
        roster: statement.roster,
    }
}

fn statement_from(statement: v1::Statement) -> Read<Statement> {
    let end = |prefix| prefix_from(prefix).map(|prefix| (prefix.origin, prefix.seq));
    Ok(Statement {
        node: node(statement.node)?,
        hlc: Hlc(statement.hlc),
        ends: statement.ends.into_iter().map(end).collect::<Read<_>>()?,
        roster: statement.roster,
    })
}
