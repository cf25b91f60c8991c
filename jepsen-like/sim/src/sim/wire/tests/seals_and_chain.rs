use std::sync::Arc;

use hansa_consistency::configuration::{Chain, Configuration};
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Heartbeat, Message, SealStep, Sealing, Tail};

use super::{Cluster, SHARD, ballot, heartbeat, origin, topology};

fn seal_with(step: SealStep, n: u64, tail: Tail) -> Message {
    Message::Seal(Sealing {
        writer: NodeId(2),
        ballot: ballot(n),
        step,
        tails: vec![tail],
    })
}

fn seal(step: SealStep, n: u64) -> Message {
    seal_with(step, n, Tail::of(SHARD))
}

fn seal_promised(n: u64, accepted: u64) -> Message {
    let mut tail = Tail::of(SHARD);
    tail.ballot = ballot(accepted);
    seal_with(SealStep::Promised, n, tail)
}

fn seal_ends(step: SealStep, end: u64) -> Message {
    let mut tail = Tail::of(SHARD);
    tail.ends.push((origin(2), end));
    seal_with(step, 5, tail)
}

fn configuration(description: &'static str) -> Arc<Configuration> {
    let mut next = Configuration::of_files(topology(&[0, 1, 2]));
    (next.version, next.description) = (1, description.into());
    Arc::new(next)
}

fn chain_prepare(n: u64) -> Message {
    Message::Chain(Chain::Prepare {
        version: 1,
        ballot: ballot(n),
    })
}

fn chain_promised(n: u64, accepted: Option<u64>) -> Message {
    Message::Chain(Chain::Promised {
        ballot: ballot(n),
        store: 1,
        accepted: accepted.map(|it| (ballot(it), configuration("a"))),
    })
}

fn chain_accept(n: u64, description: &'static str) -> Message {
    Message::Chain(Chain::Accept {
        ballot: ballot(n),
        next: configuration(description),
    })
}

fn chain_accepted(n: u64) -> Message {
    Message::Chain(Chain::Accepted { ballot: ballot(n) })
}

/// Pairs of a promise and an acceptance that breaks it.
fn broken_promises() -> [(Message, Message); 2] {
    [
        (seal_promised(6, 0), seal(SealStep::Accepted, 5)),
        (chain_promised(6, None), chain_accepted(5)),
    ]
}

#[test]
fn messages_bind_their_sender_across_a_restart() {
    use SealStep::{Accept, Accepted, Chosen, Prepare};
    for (first, second, violated) in [
        (seal_promised(6, 0), seal(Accepted, 5), "W1"),
        (seal_promised(6, 0), seal_promised(5, 0), "W2"),
        (seal_promised(6, 0), seal_promised(6, 0), ""),
        (seal(Accepted, 5), seal_promised(6, 4), "W3"),
        (seal_ends(Accept, 41), seal_ends(Chosen, 42), "W4"),
        (seal_ends(Accept, 41), seal_ends(Chosen, 41), ""),
        (seal_ends(Accept, 41), seal(Chosen, 5), ""),
        (seal(Prepare, 5), seal(Prepare, 5), "W5"),
        (chain_promised(6, None), chain_accepted(5), "W1"),
        (chain_promised(6, Some(5)), chain_accepted(5), ""),
        (chain_promised(6, None), chain_promised(6, None), "W2"),
        (chain_accepted(5), chain_promised(6, None), "W3"),
        (chain_accept(5, "b"), chain_promised(6, Some(5)), "W4"),
        (chain_accept(5, "a"), chain_promised(6, Some(5)), ""),
        (chain_prepare(5), chain_prepare(4), "W5"),
    ] {
        let mut cluster = Cluster::new();
        cluster.send(first.clone()).restart().send(second.clone());
        assert_eq!(cluster.violated(), violated, "{first:?}, {second:?}");
    }
}

#[test]
fn votes_bind_again_only_after_recovery() {
    for (promise, acceptance) in broken_promises() {
        let lost = Heartbeat {
            votes: false,
            lost: true,
            ..heartbeat()
        };
        let mut cluster = Cluster::new();
        cluster.send(promise.clone()).send(Message::Heartbeat(lost));
        cluster.send(promise.clone()).send(acceptance.clone());
        cluster.send(Message::Heartbeat(heartbeat()));
        assert_eq!(cluster.send(acceptance.clone()).violated(), "");
        let mut cluster = Cluster::new();
        cluster.send(Message::Heartbeat(Heartbeat {
            votes: false,
            lost: true,
            ..heartbeat()
        }));
        cluster.send(Message::Heartbeat(heartbeat()));
        assert_eq!(cluster.send(promise).send(acceptance).violated(), "W1");
    }
}

#[test]
fn promises_do_not_span_a_new_stage() {
    for (promise, acceptance) in broken_promises() {
        let mut cluster = Cluster::new();
        cluster.send(promise).move_to(&[0, 1]).send(acceptance);
        assert_eq!(cluster.violated(), "");
    }
}
