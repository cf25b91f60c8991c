//! The script commands that control how nodes divide their work into steps. Their settings also apply after a restart.
//!
//! ```text
//! sizes NODES NAME=N..                 sets batch sizes: index_rows, index_marker_bytes, listed_rows, range_reads, scanned_slots
//!                                      or shard_deletion_records; all others have their defaults
//! suspend NODES TASK                   holds back a background task: index_task, slots_task, collect_task, move_task or repair_task
//! step NODES TASK                      runs one step of a suspended task, if one is due
//! proceed NODES TASK                   ends the suspension
//! ```

use hansa_consistency::event::Event;
use hansa_consistency::replica::BatchSizes;

use super::cluster::Cluster;
use super::words::{ClusterSize, Words};

/// Runs one of these commands.
pub(super) fn run(cluster: &mut Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    let verb = words.at(0);
    for node in cluster.joined_nodes(words.at(1), size) {
        let machine = cluster.machines.get_mut(&node).expect("a node");
        if verb == "sizes" {
            let sizes = *machine.sizes.insert(sizes(words));
            cluster.resize(node, sizes);
            continue;
        }
        words.allow(&[]);
        let name = words.at(2);
        let due = match verb {
            "suspend" => {
                machine.suspended.entry(name.to_owned()).or_default();
                None
            }
            "step" => machine
                .suspended
                .get_mut(name)
                .expect("a suspension")
                .take(),
            _ => machine.suspended.remove(name).expect("a suspension"),
        };
        if let Some(task) = due {
            cluster.feed(node, Event::Task(task));
        }
    }
    cluster.run_until(cluster.now);
    Vec::new()
}

fn sizes(words: &Words<'_>) -> BatchSizes {
    let mut sizes = BatchSizes::default();
    let named = [
        ("index_rows", &mut sizes.index_rows),
        ("index_marker_bytes", &mut sizes.index_marker_bytes),
        ("listed_rows", &mut sizes.listed_rows),
        ("range_reads", &mut sizes.range_reads),
        ("scanned_slots", &mut sizes.scanned_slots),
        ("shard_deletion_records", &mut sizes.shard_deletion_records),
    ];
    words.allow(&named.each_ref().map(|it| it.0));
    for (name, size) in named {
        *size = words.number(name).unwrap_or(*size);
    }
    sizes
}
