//! A change stream that starts while the nodes of a new cluster are still starting can continue at any node.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::changes::Cursor;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::mutants::Rules;
use hansa_consistency::replica::{Resolved, Retention};
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::session::Context;

use crate::support::cluster::{Cluster, topology};
use crate::support::words;

const LEVELS: [ChangeLevel; 2] = [ChangeLevel::Eventual, ChangeLevel::Stable];

/// The resolved timestamps of each running node, for streams and for continuous backups.
fn resolved(cluster: &Cluster, level: ChangeLevel) -> Vec<Resolved> {
    let of_node = |node: &NodeId| {
        let replica = cluster.machines[node].replica.as_ref()?;
        let resolved = replica.resolved_times(cluster.now_at(*node), KeyspaceId(0), level);
        resolved.ok()
    };
    let all = cluster.machines.keys().filter_map(of_node);
    all.flat_map(|it| [it.for_backup(&Context::new()), it])
        .collect()
}

/// Starts a node and sends it a strong read, which takes a ballot from the node's clock.
fn start_and_read(cluster: &mut Cluster, node: NodeId) {
    cluster.start(node);
    let get = Command::Get(words::row("registers/x", None).unwrap());
    let deadline = cluster.now + Duration::from_secs(5);
    cluster.ask(node, Request::new(get, Level::Strong, deadline));
}

/// Starts three regions, with one node `delay` after the others. Returns the levels at which any node has rejected any node's cursor.
fn rejected_levels(nodes_per_region: u16, delay: Duration) -> BTreeSet<ChangeLevel> {
    let topology = topology(3, nodes_per_region);
    let retention = Retention {
        history: Duration::from_secs(60),
        ..Retention::default()
    };
    let mut cluster = Cluster::unstarted(retention, Rules::default(), topology);
    let (late_start, mut rejected) = (cluster.now + delay, BTreeSet::new());
    (1..3 * nodes_per_region).for_each(|it| start_and_read(&mut cluster, NodeId(it)));
    while cluster.now < late_start + Duration::from_secs(5) {
        if cluster.now == late_start {
            start_and_read(&mut cluster, NodeId(0));
        }
        cluster.run_until(cluster.now + Duration::from_millis(10));
        rejected.extend(LEVELS.into_iter().filter(|level| {
            let all = resolved(&cluster, *level);
            let is_rejected = |it: Cursor| all.iter().any(|at| it.predates_store(at).is_some());
            all.iter().map(Cursor::now).any(is_rejected)
        }));
    }
    for level in LEVELS {
        let all = resolved(&cluster, level);
        assert_eq!(all.len(), 2 * cluster.machines.len());
        assert!(all.iter().all(|it| !it.times.is_empty()), "{level:?}");
    }
    rejected
}

#[test]
fn no_cursor_is_older_than_the_cluster() {
    for nodes in [1, 3] {
        for ms in [0, 500, 1200, 3000] {
            let rejected = rejected_levels(nodes, Duration::from_millis(ms));
            assert_eq!(rejected, BTreeSet::new(), "{nodes} nodes, {ms} ms");
        }
    }
}
