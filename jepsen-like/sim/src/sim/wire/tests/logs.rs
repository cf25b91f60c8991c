use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Append, Heartbeat, Message, Prefix, Run, Statement};
use hansa_consistency::record::Entry;
use hansa_consistency::session::Context;
use hansa_jepsen_check::nemesis::Data;

use super::{Cluster, SHARD, heartbeat, origin};

/// One entry of the log of node 0.
fn run(seq: u64, hlc: u64) -> Run {
    let entry = Entry {
        hlc: Hlc(hlc),
        deps: Context::new(),
        request: None,
        changes: Vec::new(),
        extension: Bytes::new(),
    };
    Run {
        origin: origin(0),
        first: seq,
        entries: vec![entry.to_record()],
    }
}

fn push(seq: u64, hlc: u64, committed: u64) -> Message {
    Message::Append(Append {
        shard: SHARD,
        run: run(seq, hlc),
        committed,
        silent: false,
        others: Vec::new(),
        place: None,
        term: 0,
        roster: 0,
    })
}

fn entries(runs: Vec<Run>, statements: Vec<Statement>) -> Message {
    Message::Entries {
        shard: SHARD,
        runs,
        statements,
        more: false,
    }
}

/// A statement about the log of node 0.
fn statement(end: u64, hlc: u64) -> Message {
    let statement = Statement {
        node: NodeId(0),
        hlc: Hlc(hlc),
        ends: vec![(origin(0), end)],
        roster: 0,
    };
    entries(Vec::new(), vec![statement])
}

fn acknowledge(writer: u16, seq: u64, continuation: u64) -> Message {
    Message::Acknowledge {
        shard: SHARD,
        origin: origin(writer),
        seq,
        continuation,
    }
}

fn committed(seq: u64) -> Message {
    Message::Committed {
        shard: SHARD,
        origin: origin(0),
        seq,
        continuation: 0,
    }
}

fn vector(seq: u64) -> Message {
    let prefix = Prefix {
        origin: origin(0),
        seq,
    };
    Message::ExchangeReply {
        vectors: vec![(SHARD, vec![prefix])],
    }
}

#[test]
fn log_position_has_one_committed_entry() {
    for (first, data, violated) in [
        (push(3, 20, 3), Data::DropUnsynced, ""),
        (push(3, 10, 3), Data::DropUnsynced, "W8"),
        (push(3, 10, 2), Data::DropUnsynced, ""),
        (push(3, 10, 3), Data::LoseTail(0), ""),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(first).restart_after(data);
        cluster.send_from(2, entries(vec![run(3, 20)], Vec::new()));
        assert_eq!(cluster.violated(), violated);
    }
}

#[test]
fn positions_do_not_go_back() {
    for (first, second, violated) in [
        (acknowledge(1, 5, 0), acknowledge(1, 4, 0), "W9"),
        (acknowledge(1, 5, 0), acknowledge(1, 5, 0), ""),
        (acknowledge(1, 5, 7), acknowledge(1, 4, 7), "W9"),
        (acknowledge(1, 5, 7), acknowledge(1, 4, 8), ""),
        (acknowledge(0, 5, 0), acknowledge(0, 4, 0), ""),
        (committed(5), vector(4), "W9"),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(first.clone()).restart().send(second.clone());
        assert_eq!(cluster.violated(), violated, "{first:?}, {second:?}");
    }
}

#[test]
fn positions_start_again_after_a_loss_or_a_move() {
    let mut cluster = Cluster::new();
    cluster.send(vector(5)).restart_after(Data::LoseTail(0));
    cluster.send(vector(4)).move_to(&[1, 2]).move_to(&[0, 1, 2]);
    assert_eq!(cluster.send(vector(3)).violated(), "");
    assert_eq!(cluster.send(vector(2)).violated(), "W9");
}

#[test]
fn closed_timestamp_survives_a_restart() {
    for (data, violated) in [(Data::DropUnsynced, "W10"), (Data::Wipe, "")] {
        let mut cluster = Cluster::new();
        cluster.at(200).send(Message::Heartbeat(heartbeat()));
        cluster.restart_after(data).at(150);
        cluster.send(Message::Heartbeat(heartbeat()));
        assert_eq!(cluster.violated(), violated);
    }
}

#[test]
fn entry_that_no_heartbeat_listed_is_above_the_closed_timestamp() {
    for (listed, more, hlc, violated) in [
        (2, false, 200, "W11"),
        (2, false, 201, ""),
        (3, false, 200, ""),
        (2, true, 200, ""),
    ] {
        let heartbeat = Heartbeat {
            assigned: vec![(SHARD, origin(0), listed)],
            more,
            ..heartbeat()
        };
        let mut cluster = Cluster::new();
        cluster.at(200).send(Message::Heartbeat(heartbeat));
        assert_eq!(cluster.send(push(3, hlc, 0)).violated(), violated);
    }
}

#[test]
fn statement_covers_the_committed_entries_in_either_order() {
    for (entry, statement, violated) in [
        (push(3, 50, 3), statement(2, 50), "W11"),
        (push(3, 50, 3), statement(2, 49), ""),
        (push(3, 50, 3), statement(3, 50), ""),
        (push(3, 50, 2), statement(2, 50), ""),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(entry.clone()).send_from(2, statement.clone());
        assert_eq!(cluster.violated(), violated);
        let mut cluster = Cluster::new();
        cluster.send_from(2, statement).send(entry);
        assert_eq!(cluster.violated(), violated);
    }
}

#[test]
fn statement_may_pass_the_entries_of_a_lost_disk() {
    let mut cluster = Cluster::new();
    cluster.send(push(3, 50, 3)).restart_after(Data::Wipe);
    assert_eq!(cluster.send_from(2, statement(2, 60)).violated(), "");
}
