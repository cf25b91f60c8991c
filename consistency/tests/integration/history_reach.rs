//! A node's status reports how far back its change history reaches.

use hansa_consistency::key::NodeId;
use hansa_consistency::mutants::Rules;

use crate::support::Play;

fn reach_seconds(play: &Play) -> u64 {
    let node = NodeId(0);
    let replica = play.cluster.machines[&node].replica.as_ref().unwrap();
    replica.status(play.cluster.now_at(node)).history.as_secs()
}

#[test]
fn history_reach_covers_only_retained_changes_and_survives_a_restart() {
    let mut play = Play::new(Rules::default());
    play.run("cluster history=60m history_bytes=400");
    play.run("tick 60s");
    // A new cluster has no changes from before its first startup.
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
