//! Lists the keyspaces that a message refers to. The node uses this for its *residency check*, which keeps a keyspace's data within that
//! keyspace's regions.
//!
//! The matches in this file have no wildcard, so a new message does not compile until it is classified here.

use crate::key::{KeyspaceId, Row};
use crate::message::{Message, Repair};
use crate::request::{Answer, Command, Reply};
use crate::roster::Decree;

type KeyspaceVisitor<'a> = dyn FnMut(KeyspaceId) + 'a;

impl Message {
    /// Calls `each`, possibly several times, for every keyspace whose keys or values the message contains or requests.
    ///
    /// Two kinds of response do not identify their keyspace, and need no residency check. The response to a forwarded read of one row is
    /// sent only if the request itself has passed the residency check. The row summaries that repair compares (`Repair::Symbols`) cover
    /// only shards that both nodes hold.
    pub fn keyspaces(&self, each: &mut dyn FnMut(KeyspaceId)) {
        match self {
            Message::Append(it) => each(it.shard.keyspace),
            Message::Snapshot(it) => each(it.shard.keyspace),
            Message::Collect(it) => each(it.shard.keyspace),
            Message::Collected(it, _) => each(it.shard.keyspace),
            Message::Transfer(it) => each(it.shard().keyspace),
            Message::History(it) => each(it.shard().keyspace),
            Message::Pull { shard, .. } | Message::Entries { shard, .. } => each(shard.keyspace),
            Message::Prepare { vote, .. }
            | Message::Promised { vote, .. }
            | Message::Accept { vote, .. }
            | Message::Accepted { vote, .. }
            | Message::Combine { vote, .. }
            | Message::Combined { vote, .. }
            | Message::Nack { vote, .. }
            | Message::Read { vote, .. }
            | Message::ReadAnswer { vote, .. }
            | Message::StaleEpoch { vote, .. } => of_rows([&vote.row], each),
            Message::Delegate(it) => of_rows([&it.vote.row], each),
            Message::Delegated(it) => of_rows([&it.vote.row], each),
            Message::ReadRange(it) => each(it.query.keyspace()),
            Message::RangeReport(it) => {
                each(it.keyspace);
                of_rows(it.rows.iter().map(|it| &it.row), each);
            }
            Message::Forwarded {
                result:
                    Ok(Reply {
                        answer: Answer::IndexPage(page),
                        ..
                    }),
                ..
            } => {
                each(page.keyspace);
                of_rows(page.rows.iter().map(|it| &it.row.row), each);
            }
            Message::AskShare { row, .. } => of_rows([row], each),
            Message::Repair(repair) => of_repair(repair, each),
            Message::Forward { request, .. } => of_command(&request.command, each),
            Message::Forwarded { result, .. } => {
                if let Ok(Reply {
                    answer: Answer::Page { rows, next },
                    ..
                }) = result
                {
                    of_rows(rows.iter().map(|it| &it.row), each);
                    if let Some(number) = next.as_ref().and_then(|it| it.first_chunk()) {
                        each(KeyspaceId(u16::from_be_bytes(*number)));
                    }
                }
            }
            Message::Seal(it) => {
                let tails = it.tails.iter().filter(|it| !it.runs.is_empty());
                tails.for_each(|it| each(it.shard.keyspace));
            }
            Message::Roster(decree) => of_decree(decree, each),
            Message::Relayed(envelope) | Message::Returned(envelope) => {
                envelope.message.keyspaces(each)
            }
            // These messages contain only timestamps, log positions and membership.
            Message::Heartbeat(_)
            | Message::Progress(_)
            | Message::Chain(_)
            | Message::Committed { .. }
            | Message::Acknowledge { .. }
            | Message::ExchangeRequest { .. }
            | Message::ExchangeReply { .. }
            | Message::StartAsk
            | Message::StartAnswer { .. }
            | Message::ClockRefused { .. } => {}
        }
    }
}

fn of_rows<'a>(rows: impl IntoIterator<Item = &'a Row>, each: &mut KeyspaceVisitor<'_>) {
    for row in rows {
        each(row.shard().keyspace);
    }
}

fn of_repair(repair: &Repair, each: &mut KeyspaceVisitor<'_>) {
    match repair {
        Repair::Rows { rows, .. } => of_rows(rows.iter().map(|(row, _)| row), each),
        Repair::Fetch { rows } => of_rows(rows, each),
        Repair::Fetched { rows, .. } => of_rows(rows.iter().map(|(row, _)| row), each),
        Repair::Compare { .. }
        | Repair::Later { .. }
        | Repair::Symbols { .. }
        | Repair::More { .. }
        | Repair::Send { .. } => {}
    }
}

fn of_decree(decree: &Decree, each: &mut KeyspaceVisitor<'_>) {
    match decree {
        Decree::Tails { tails } => tails.iter().for_each(|it| each(it.shard.keyspace)),
        Decree::Last { .. }
        | Decree::Promised { .. }
        | Decree::Accept { .. }
        | Decree::Accepted { .. }
        | Decree::Refused { .. }
        | Decree::Lacks { .. }
        | Decree::Fenced { .. } => {}
    }
}

fn of_command(command: &Command, each: &mut KeyspaceVisitor<'_>) {
    of_rows(command.row(), each);
    if let Command::Scan(scan) = command {
        each(scan.keyspace);
    }
    if let Command::QueryIndex(query) = command {
        each(query.index.keyspace);
    }
    if let Command::Atomic(_, changes) = command {
        of_rows(changes.iter().filter_map(Command::row), each);
    }
}
