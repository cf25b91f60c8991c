//! The script commands that set and show clocks.
//!
//! ```text
//! clock NODES +TIME, clock NODES -TIME   sets the offset of the wall clocks
//! leap NODES TIME                        advances both clocks, as when a machine resumes and overestimates how long it was suspended
//! confirm NODES +TIME                    an operator confirms that calendar time is this far ahead of the true time
//! time NODES                             prints how far cluster time and calendar time are from the true time, in whole seconds
//! ```

use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;

use super::cluster::{Cluster, WALL_MS};
use super::words::{self, ClusterSize, Words};

/// Runs one of these commands.
pub(super) fn run(cluster: &mut Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    words.allow(&[]);
    let mut lines = Vec::new();
    for node in cluster.joined_nodes(words.at(1), size) {
        let machine = cluster.machines.get_mut(&node).expect("a node");
        match words.at(0) {
            "clock" => machine.skew_ms = signed_ms(words.at(2)),
            "leap" => {
                let by = words::duration(words.at(2));
                machine.monotonic_lead += by;
                machine.skew_ms += by.as_millis() as i64;
            }
            "confirm" => {
                let calendar_ms = true_ms(cluster) + signed_ms(words.at(2));
                cluster.feed(node, Event::ConfirmTime(calendar_ms as u64));
            }
            _ => lines.push(times(cluster, node)),
        }
    }
    cluster.run_until(cluster.now);
    lines.dedup();
    lines
}

fn signed_ms(word: &str) -> i64 {
    let (sign, by) = word.split_at(1);
    let by = words::duration(by).as_millis() as i64;
    if sign == "-" { -by } else { by }
}

fn true_ms(cluster: &Cluster) -> i64 {
    WALL_MS as i64 + cluster.now.as_millis() as i64
}

fn times(cluster: &Cluster, node: NodeId) -> String {
    let Some(replica) = &cluster.machines[&node].replica else {
        return "down".to_owned();
    };
    let (now, status) = (cluster.now_at(node), replica.time_status());
    let off_ms = replica.status(now).time(now).wall_ms as i64 - true_ms(cluster);
    let seconds = |ms: i64| (ms + 500).div_euclid(1000);
    let jump = status.jump_adopted_in.map(|it| it.as_secs().div_ceil(60));
    format!(
        "cluster={:+}s calendar={:+}s{}{}",
        seconds(off_ms),
        seconds(off_ms - status.lead_ms),
        jump.map_or(String::new(), |it| format!(" adopted_in={it}m")),
        if status.is_established { "" } else { " guess" },
    )
}
