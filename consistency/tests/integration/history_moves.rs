//! Tests that copy a long change history, which takes many pages, to a new replica or to a node that has lost its disk. The *change
//! history* consists of the log entries that a node retains for change streams.

use std::ops::ControlFlow;

use hansa_consistency::key::NodeId;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::replica::Standing;

use crate::support::Play;

const WRITES: usize = 600;

/// A single node with one row that was written many times, and two readers of its change stream. The reader `first` starts before all
/// writes, and the reader `recent` starts before the last ten.
fn node_with_history(settings: &str) -> Play {
    let mut play = Play::new();
    play.run(&format!("cluster regions=1 nodes=2 history=60m {settings}"));
    for command in [
        "found a1 keyspaces=1 shards=1",
        "propose a1 first",
        "tick 2s",
        "changes a1 registers first",
    ] {
        play.run(command);
    }
    for number in 0..WRITES {
        if number == WRITES - 10 {
            play.run("changes a1 registers recent");
        }
        play.run(&format!("a1 put registers/k {number}"));
        play.run("tick 50ms");
    }
    play.run("tick 10s");
    play
}

fn values(page: &str) -> Vec<usize> {
    let value = |line: &str| line.split([' ', ',']).nth(2)?.parse().ok();
    page.lines().map(|it| value(it).expect(it)).collect()
}

#[test]
fn a_history_copy_obeys_the_rate_limit_and_resumes_after_a_restart() {
    let mut play = node_with_history("");
    for command in [
        "move a1 a2 rate=4000",
        "tick 1s",
        "join a2",
        "until a2 moved",
        "tick 1s",
    ] {
        assert_eq!(play.run(command), "");
    }
    assert_eq!(play.run("stages"), "a1=moved* a2=moved*");
    for command in ["crash a2", "start a2", "tick 1s"] {
        assert_eq!(play.run(command), "");
    }
    assert_eq!(
        play.run("changes a2 registers first"),
        "history is arriving"
    );
    for command in ["until a2 none", "tick 1s"] {
        assert_eq!(play.run(command), "");
    }
    let page = play.run("changes a2 registers first");
    assert_eq!(values(&page), Vec::from_iter(0..WRITES));
}

#[test]
fn a_history_at_its_size_limit_keeps_its_newest_changes_when_it_is_copied_to_a_new_node() {
    let mut play = node_with_history("history_bytes=8000");
    for command in [
        "move a1 a2",
        "tick 1s",
        "join a2",
        "until a2 none",
        "tick 10s",
    ] {
        assert_eq!(play.run(command), "");
    }
    assert_eq!(play.run("changes a2 registers first"), "too old");
    let page = play.run("changes a2 registers recent");
    assert!(values(&page).ends_with(&Vec::from_iter(WRITES - 10..WRITES)));
}

#[test]
fn a_new_replica_obeys_its_history_limit_while_rebalancing_is_stalled() {
    let mut play = Play::new();
    // The rebalancing stalls in its first stage, `learning`, in which new replicas copy data, because the new node b2 never starts.
    for command in [
        "cluster regions=2 nodes=2 keep=1 history=60m history_bytes=2000",
        "found a1,b1 keyspaces=1 shards=1",
        "propose a1 first",
        "tick 2s",
        "move a1 a2,b2",
        "tick 1s",
        "join a2",
        "tick 3s",
    ] {
        play.run(command);
    }
    for number in 0..WRITES {
        play.run(&format!("a1 put registers/k {number}"));
        play.run("tick 50ms");
    }
    play.run("tick 15s");
    let stages = play.run("stages");
    assert!(stages.contains("a2=learning"), "{stages}");
    let (disk, mut entries) = (&play.cluster.machines[&NodeId(1)].disk, 0);
    let scanned = disk.scan(Family::Log, b"", None, &mut |_, _| {
        entries += 1;
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert!(entries < WRITES / 3, "{entries}");
}

#[test]
fn a_node_with_a_new_disk_votes_without_its_history_and_copies_it_after_a_restart() {
    let mut play = Play::new();
    for command in [
        "cluster history=60m",
        "tick 2s",
        "changes a registers first",
    ] {
        play.run(command);
    }
    for number in 0..20 {
        play.run(&format!("b put registers/k {number}"));
        play.run("tick 50ms");
    }
    for command in ["tick 5s", "crash a", "destroy a", "start a"] {
        play.run(command);
    }
    let votes_again = (0..3000).any(|_| {
        play.run("tick 10ms");
        let replica = play.cluster.machines[&NodeId(0)].replica.as_ref().unwrap();
        replica.status(play.cluster.now_at(NodeId(0))).standing == Standing::Voting
    });
    assert!(votes_again);
    for command in ["hold transfer *>a", "tick 2s"] {
        play.run(command);
    }
    assert_eq!(play.run("changes a registers first"), "history is arriving");
    // Operators compare the nodes to see whether the copy has ended.
    let reach = |play: &Play, node: NodeId| {
        let replica = play.cluster.machines[&node].replica.as_ref().unwrap();
        replica.status(play.cluster.now_at(node)).history
    };
    assert!(reach(&play, NodeId(0)) < reach(&play, NodeId(1)));
    for command in [
        "crash a",
        "drop transfer *>a",
        "release",
        "start a",
        "tick 10s",
    ] {
        play.run(command);
    }
    assert!(reach(&play, NodeId(0)) >= reach(&play, NodeId(1)));
    let page = play.run("changes a registers first");
    assert_eq!(
        values(page.trim_end_matches("\nlost")),
        Vec::from_iter(0..20)
    );
}
