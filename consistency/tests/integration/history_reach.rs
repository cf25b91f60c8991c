//! Tests the *reach* of a node's change history: how far back in time the history goes, as the node's status reports it. The *change
//! history* consists of the log entries that a node retains for change streams. The node discards the oldest entries in *segments*, each of
//! which can span several logs.

use std::ops::ControlFlow;

use hansa_consistency::key::NodeId;
use hansa_consistency::port::{Family, Reader as _};

use crate::support::Play;

fn reach_seconds(play: &Play) -> u64 {
    let node = NodeId(0);
    let replica = play.cluster.machines[&node].replica.as_ref().unwrap();
    replica.status(play.cluster.now_at(node)).history.as_secs()
}

#[test]
fn history_reach_covers_only_retained_changes_and_survives_a_restart() {
    let mut play = Play::new();
    play.run("cluster history=60m history_bytes=400");
    play.run("tick 60s");
    // The history of a new cluster starts at its first startup, so the reach is about 60 s although the age limit is 60 minutes.
    assert!((60..80).contains(&reach_seconds(&play)));

    for _ in 0..3 {
        play.run(&format!("b put registers/k {}", "x".repeat(200)));
    }
    play.run("tick 20s");
    let trimmed = reach_seconds(&play);
    assert!((5..25).contains(&trimmed), "{trimmed}");

    for line in ["crash a", "start a", "tick 3s"] {
        play.run(line);
    }
    let restarted = reach_seconds(&play);
    assert!((trimmed..trimmed + 6).contains(&restarted), "{restarted}");
}

#[test]
fn history_reach_follows_the_shard_with_the_shortest_history() {
    let mut play = Play::new();
    play.run("cluster history=60m keep=1");
    play.run("tick 60s");
    // Node `a` misses more writes to one keyspace than the logs retain. It copies that keyspace's rows instead of the log entries, so its
    // history of that shard starts again.
    play.run("isolate a");
    for _ in 0..3 {
        play.run("b incr counters/visits 1");
    }
    for line in ["tick 4s", "heal", "b put registers/k 1", "tick 10s"] {
        play.run(line);
    }
    let reach = reach_seconds(&play);
    assert!((9..16).contains(&reach), "{reach}");
}

#[test]
fn a_full_history_stays_close_to_its_size_limit_across_logs_and_restarts() {
    const LIMIT: usize = 40_000;
    let mut play = Play::new();
    play.run(&format!("cluster history=60m history_bytes={LIMIT}"));
    play.run("tick 2s");
    let mut percentages = Vec::new();
    for number in 0..800 {
        // The regions write in bursts of different lengths, so each history segment has a different mix of logs.
        let writer = ["a", "b", "b", "c"][number / 7 % 4];
        play.run(&format!("{writer} put registers/k {}", "x".repeat(200)));
        play.run("tick 250ms");
        if number % 150 == 149 {
            for line in ["crash a", "start a", "tick 1s"] {
                play.run(line);
            }
        }
        let (disk, mut bytes) = (&play.cluster.machines[&NodeId(0)].disk, 0);
        let scanned = disk.scan(Family::Log, b"", None, &mut |_, entry| {
            bytes += entry.len();
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        percentages.push(bytes * 100 / LIMIT);
    }
    // The bounds are wide, because the store also holds the entries that replication still needs, and because history is discarded a
    // whole segment at a time.
    let full = &percentages[200..];
    assert!(full.iter().all(|it| (70..170).contains(it)), "{full:?}");
    let mean = full.iter().sum::<usize>() / full.len();
    assert!((100..125).contains(&mean), "{mean}");
}

#[test]
fn history_size_limit_counts_large_entries_from_before_a_restart() {
    let mut play = Play::new();
    play.run("cluster history=60m history_bytes=160000");
    play.run("changes a registers reader");
    // Each value is too small to close a segment before the next restart.
    for _ in 0..20 {
        for line in ["b put registers/k x*9000", "tick 4s", "crash a", "start a"] {
            play.run(line);
        }
    }
    play.run("tick 15s");
    assert_eq!(play.run("changes a registers reader"), "too old");
}
