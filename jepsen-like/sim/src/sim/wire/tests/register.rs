use std::sync::Arc;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::message::{Delegate, Delegated, Message, Page, Transfer, Vote, Voted};
use hansa_consistency::register::{
    Executed, Promise, Promises, ReadAnswer, StrongValue, Watermark,
};
use hansa_consistency::tombstone::{Collect, Step, Tombstone};
use hansa_consistency::version::{Ballot, ShardEpoch};
use hansa_jepsen_check::nemesis::Data;

use super::{Cluster, SHARD, ballot};

/// A vote in round 0, which may carry any number of ballots.
fn vote() -> Vote {
    Vote {
        row: Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap(),
        epoch: ShardEpoch::default(),
        round: 0,
    }
}

fn value(strong_version: u32) -> Arc<StrongValue> {
    let mut value = StrongValue::default();
    value.strong_version = strong_version;
    Arc::new(value)
}

fn state(accepted: u64) -> Promise {
    Promise {
        accepted: ballot(accepted),
        value: (accepted > 0).then(|| value(1)),
        eventual: None,
    }
}

fn prepare(n: u64) -> Message {
    Message::Prepare {
        vote: vote(),
        ballot: ballot(n),
    }
}

fn promised(n: u64, accepted: u64) -> Message {
    Message::Promised {
        vote: vote(),
        ballot: ballot(n),
        promise: state(accepted),
    }
}

fn accept(n: u64, strong_version: u32, next: Option<u64>) -> Message {
    Message::Accept {
        vote: vote(),
        ballot: ballot(n),
        value: value(strong_version),
        next: next.map(ballot),
    }
}

fn accepted(n: u64, along: bool) -> Message {
    Message::Accepted {
        vote: vote(),
        ballot: ballot(n),
        along,
    }
}

fn read_answer(accepted: u64) -> Message {
    let answer = ReadAnswer {
        accepted: ballot(accepted),
        chosen: Ballot::ZERO,
        value: None,
        eventual: None,
    };
    Message::ReadAnswer {
        vote: vote(),
        answer,
    }
}

fn delegate(n: u64, accepted: u64, by: &[u16]) -> Message {
    Message::Delegate(Delegate {
        vote: vote(),
        ballot: ballot(n),
        next: None,
        promises: Promises {
            by: by.iter().copied().map(NodeId).collect(),
            joined: state(accepted),
        },
        ahead: Vec::new(),
        errands: Vec::new(),
    })
}

/// The result of a delegation that node 0 has executed.
fn delegated(n: u64) -> Message {
    Message::Delegated(Delegated {
        vote: vote(),
        ballot: ballot(n),
        next: None,
        executed: Executed {
            value: value(1),
            outcomes: Vec::new(),
            absorbed: false,
            recalled: false,
            moment: Hlc::ZERO,
        },
        accepted: vec![NodeId(0)],
        back: Vec::new(),
    })
}

fn in_epoch(n: u64, mut message: Message) -> Message {
    if let Message::Promised { vote, .. } | Message::Accepted { vote, .. } = &mut message {
        vote.epoch.n = n;
    }
    message
}

fn collect() -> Message {
    let tombstone = Tombstone {
        row: vote().row,
        state: 0,
        accepted: ballot(5),
    };
    Message::Collect(Collect {
        shard: SHARD,
        round: 1,
        step: Step::Retire,
        moment: Hlc::ZERO,
        rows: vec![tombstone],
        promised: ballot(5),
        without: Vec::new(),
        logged: Vec::new(),
    })
}

/// A page of a shard transfer with one vote.
fn page(n: u64) -> Message {
    let voted = Voted {
        row: vote().row,
        ballot: ballot(n),
        value: Some(value(1)),
        bare: None,
    };
    Message::Transfer(Transfer::Page(Page {
        shard: SHARD,
        round: 1,
        epoch: ShardEpoch::default(),
        votes: vec![voted],
        next: None,
        logs: Vec::new(),
        watermark: Watermark::default(),
        retired: Hlc::ZERO,
        statements: Vec::new(),
        seen: Vec::new(),
        remains: None,
    }))
}

#[test]
fn votes_bind_an_acceptor_across_a_restart() {
    for (first, second, violated) in [
        (promised(6, 3), accepted(5, false), "W1"),
        (delegate(6, 3, &[0]), accepted(5, false), "W1"),
        (accepted(6, false), accepted(5, false), "W1"),
        (promised(6, 3), accepted(6, false), ""),
        (promised(6, 3), accepted(3, false), ""),
        (promised(6, 3), promised(5, 3), "W2"),
        (promised(6, 3), promised(6, 3), "W2"),
        (promised(6, 3), delegate(5, 3, &[1, 0]), "W2"),
        (promised(6, 3), promised(7, 3), ""),
        (accepted(5, false), promised(7, 3), "W3"),
        (accepted(5, false), read_answer(0), "W3"),
        (read_answer(5), delegate(7, 3, &[1, 0]), "W3"),
        (delegate(7, 5, &[1, 0]), read_answer(3), ""),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(first.clone()).restart().send(second.clone());
        assert_eq!(cluster.violated(), violated, "{first:?}, {second:?}");
    }
}

#[test]
fn overtaken_votes_are_ordered_by_their_clocks() {
    let mut cluster = Cluster::new();
    cluster.at(200).send(promised(7, 0));
    cluster.at(199).send(promised(5, 0));
    cluster.at(200).send(promised(6, 0));
    assert_eq!(cluster.violated(), "");
    assert_eq!(cluster.at(200).send(accepted(6, false)).violated(), "W1");
}

#[test]
fn reserved_ballot_is_a_promise() {
    for (along, violated) in [(true, "W2"), (false, "")] {
        let mut cluster = Cluster::new();
        cluster.send(promised(5, 0));
        cluster.send_from(1, accept(5, 1, Some(9)));
        cluster.send(accepted(5, along)).send(accepted(5, along));
        assert_eq!(cluster.send(promised(7, 5)).violated(), violated);
    }
}

#[test]
fn only_a_new_store_or_a_new_epoch_ends_a_promise() {
    for (data, incarnation, epoch, violated) in [
        (Data::LoseTail(0), 1, 0, "W1"),
        (Data::LoseTail(0), 2, 0, ""),
        (Data::FlipBit, 1, 1, ""),
        (Data::Wipe, 1, 0, ""),
        (Data::Restore, 1, 0, ""),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(promised(6, 0)).restart_after(data).incarnation = incarnation;
        cluster.send(in_epoch(epoch, accepted(5, false)));
        assert_eq!(cluster.violated(), violated, "{data:?}");
    }
}

#[test]
fn rebalancing_ends_votes_only_if_the_shard_left_the_node() {
    for (regions, violated) in [([0, 1], "W3"), ([1, 2], "")] {
        let mut cluster = Cluster::new();
        cluster.send(accepted(5, false));
        cluster.move_to(&regions).move_to(&[0, 1, 2]);
        assert_eq!(cluster.send(read_answer(0)).violated(), violated);
    }
}

#[test]
fn copied_vote_may_be_below_a_promise_from_before_a_restart() {
    for (copied, violated) in [(5, ""), (4, "W1")] {
        let mut cluster = Cluster::new();
        cluster
            .send_from(1, promised(6, 0))
            .restart()
            .send(page(copied));
        cluster.send_from(1, accepted(5, false));
        assert_eq!(cluster.violated(), violated);
    }
}

#[test]
fn vote_may_be_discarded_only_after_its_row_has_shown_a_higher_ballot() {
    for (shown, message, violated) in [
        (6, read_answer(0), ""),
        (5, read_answer(0), "W3"),
        (6, read_answer(3), "W3"),
        (6, accepted(4, false), "W1"),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(accepted(5, false));
        let row = message.register_row().unwrap().clone();
        let register = &mut cluster.observer.register;
        register.note_chosen(NodeId(0), row, ballot(shown));
        assert_eq!(cluster.send(message).violated(), violated);
    }
}

#[test]
fn tombstone_collection_drops_the_value_and_keeps_the_promise() {
    for (message, violated) in [
        (read_answer(0), ""),
        (read_answer(3), "W3"),
        (accepted(4, false), "W1"),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(accepted(5, false)).send_from(1, collect());
        assert_eq!(cluster.send(message).violated(), violated);
    }
    let mut alone = Cluster::new();
    alone.move_to(&[0]).send(accepted(5, false));
    assert_eq!(alone.send(read_answer(0)).violated(), "");
}

#[test]
fn reported_value_is_the_proposed_value() {
    for (strong_version, violated) in [(1, ""), (2, "W4")] {
        let mut cluster = Cluster::new();
        cluster.send_from(1, accept(5, strong_version, None));
        assert_eq!(cluster.send(promised(6, 5)).violated(), violated);
    }
}

#[test]
fn ballots_after_a_restart_are_above_the_reserved_ballot() {
    for (data, message, violated) in [
        (Data::DropUnsynced, prepare(9), "W5"),
        (Data::DropUnsynced, delegate(7, 0, &[0]), "W5"),
        (Data::DropUnsynced, prepare(10), ""),
        (Data::DropUnsynced, accept(5, 1, None), ""),
        (Data::LoseTail(0), prepare(9), ""),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(prepare(5)).send_from(1, promised(5, 0));
        cluster.send(accept(5, 1, Some(9))).restart_after(data);
        assert_eq!(cluster.send(message).violated(), violated);
    }
}

#[test]
fn proposal_needs_a_quorum_of_promises_in_its_epoch() {
    for (promise, proposal, violated) in [
        (promised(5, 0), accept(5, 1, Some(6)), ""),
        (promised(4, 0), accept(5, 1, Some(6)), "W6"),
        (in_epoch(1, promised(5, 0)), accept(5, 1, Some(6)), "W6"),
        (delegate(5, 0, &[1]), delegated(5), ""),
        (delegate(4, 0, &[1]), delegated(5), "W6"),
    ] {
        let mut cluster = Cluster::new();
        cluster.send_from(1, promise).send(proposal);
        assert_eq!(cluster.violated(), violated);
    }
}

#[test]
fn reserved_ballot_needs_a_quorum_of_promises() {
    for (along, violated) in [(true, ""), (false, "W6")] {
        let mut cluster = Cluster::new();
        cluster
            .send_from(1, promised(5, 0))
            .send(accept(5, 1, Some(6)));
        cluster.send_from(1, accepted(5, along));
        assert_eq!(cluster.send(accept(6, 2, Some(8))).violated(), violated);
    }
}

#[test]
fn acceptor_does_not_return_to_an_older_epoch() {
    for (data, violated) in [(Data::DropUnsynced, "W7"), (Data::Wipe, "")] {
        let mut cluster = Cluster::new();
        cluster
            .send(in_epoch(2, promised(5, 0)))
            .restart_after(data);
        cluster.send(in_epoch(1, promised(6, 0)));
        assert_eq!(cluster.violated(), violated);
    }
}

#[test]
fn a_round_names_one_ballot() {
    let in_round = |round, n| Message::Prepare {
        vote: Vote { round, ..vote() },
        ballot: ballot(n),
    };
    for (round, n, violated) in [(1, 5, ""), (2, 6, ""), (1, 6, "W14")] {
        let mut cluster = Cluster::new();
        cluster.send(in_round(1, 5)).send(in_round(round, n));
        assert_eq!(cluster.violated(), violated);
    }
}
