//! Change streams of real nodes, read through the binary and the SDK.

mod changes;
mod consumers;
mod shards;

use crate::nodes::Cluster;

fn run(cluster: &Cluster, line: &str) -> String {
    cluster.ok(&line.split(' ').collect::<Vec<_>>())
}
