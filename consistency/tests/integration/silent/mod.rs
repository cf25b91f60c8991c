//! The latency of a strong read when the nearest region stops responding without notice.
//!
//! The read queries all voting replicas at once, so it takes one round trip to the next nearest majority and does not wait for a timeout.
//! Time is virtual, so the measurement is exact.

use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::request::{Command, Level, Path, Receipt, Request};

use super::support::cluster::Cluster;

/// Runs a strong request at a node, and returns its latency and receipt.
fn ask(cluster: &mut Cluster, node: NodeId, command: Command) -> (Duration, Receipt) {
    let asked = cluster.now;
    let request = Request::new(command, Level::Strong, asked + Duration::from_secs(5));
    let id = cluster.ask(node, request);
    cluster.run_until_answered(id, asked + Duration::from_secs(5));
    let (at, result) = cluster.outcomes.remove(&id).expect("an answer");
    (at - asked, result.expect("no refusal").receipt)
}

/// For each region: the nearest other region, and the round trip in milliseconds to a majority without that region.
type Detour = [(u16, u64)];

#[test]
fn a_strong_read_does_not_wait_for_an_unresponsive_region() {
    let three: &Detour = &[(1, 150), (0, 220), (0, 220)];
    let five: &Detour = &[(3, 90), (4, 140), (3, 210), (0, 130), (1, 130)];
    for (regions, nodes, detours) in [(3, 1, three), (3, 3, three), (5, 1, five)] {
        let row = Row::new(KeyspaceId(0), 1, b"k", b"", None).unwrap();
        for (region, (nearest, detour)) in (0..).zip(detours) {
            let mut cluster = Cluster::new(regions, nodes);
            let node = NodeId(region * nodes);
            // Make the last write in the region that will stop responding, so that the read must confirm the value without its writer.
            let writer = NodeId(nearest * nodes);
            let put = Command::Put(row.clone(), vec![7].into());
            ask(&mut cluster, writer, put);
            cluster.run_until(cluster.now + Duration::from_secs(1));
            for silent in (0..nodes).map(|n| NodeId(nearest * nodes + n)) {
                let others = (0..u16::from(regions) * nodes).map(NodeId);
                let links = others.flat_map(|other| [(silent, other), (other, silent)]);
                cluster.post.cuts.extend(links);
            }
            let (took, receipt) = ask(&mut cluster, node, Command::Get(row.clone()));
            let what = format!("{regions} regions of {nodes}, from {region}: {receipt:?}");
            // Allow 2 ms more for the hops inside a region that has several nodes.
            let bar = Duration::from_millis(detour + 2);
            assert!(took >= Duration::from_millis(*detour), "nobody was silent");
            assert!(took <= bar, "{took:?}, {what}");
            assert_eq!(
                (receipt.path, receipt.wan_round_trips),
                (Some(Path::Proven), 1),
                "{what}"
            );
        }
    }
}
