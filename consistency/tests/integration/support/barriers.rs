//! The catalog of unique indexes in the configuration, and the script commands for barriers and unchecked rows.
//!
//! An index enters the catalog only with the option `via` (`indexes.rs`). Its check never ends, so the replicas always settle their rows.
//!
//! ```text
//! barrier NODE KEYSPACE                prints the report of each node that NODE can reach, and the awaited nodes for each goal
//! unchecked NODE KEYSPACE              prints the node's queue of unchecked rows, and the count that the replica reports
//! checked NODE KEYSPACE N              confirms the first N rows of that queue
//! ```

use std::collections::BTreeMap;

use hansa_consistency::configuration::{Change, Configuration};
use hansa_consistency::event::Event;
use hansa_consistency::index::{BarrierGoal, IndexId, ListedUnique, awaited_nodes, unchecked_rows};
use hansa_consistency::key::{KeyspaceId, NodeId};

use super::cluster::Cluster;
use super::words::{self, ClusterSize, Words};
use super::{configure, render};

/// The start of a catalog in [`Configuration::default_levels`]. A word of the form `KEYSPACE.NUMBER` follows for each index.
const CATALOG: &str = "unique";

/// Makes a node propose a catalog that lists the unique indexes of the script.
pub(super) fn propose_catalog(cluster: &mut Cluster, node: NodeId) {
    let mut catalog = vec![CATALOG.to_owned()];
    catalog.extend(cluster.indexes.listed_unique().map(|it| {
        let prefix = String::from_utf8_lossy(&it.key_prefix);
        format!("{}.{}.{prefix}", it.id.keyspace.0, it.id.number)
    }));
    let change = Change::DefaultLevels(catalog.join(" ").into());
    configure::propose(cluster, node, change);
}

/// The `CatalogReader` of all nodes.
pub(super) fn read_catalog(configuration: &Configuration) -> Vec<ListedUnique> {
    let text = String::from_utf8_lossy(&configuration.default_levels);
    let listed = |word: &str| {
        let parts: Vec<&str> = word.splitn(3, '.').collect();
        let [keyspace, number, prefix] = parts.try_into().expect("KEYSPACE.NUMBER.PREFIX");
        ListedUnique {
            id: IndexId {
                keyspace: KeyspaceId(keyspace.parse().expect("a keyspace number")),
                number: number.parse().expect("an index number"),
            },
            key_prefix: prefix.to_owned().into(),
            is_checking: true,
        }
    };
    let catalog = text.strip_prefix(CATALOG).unwrap_or_default();
    catalog.split_whitespace().map(listed).collect()
}

/// Runs one of these commands.
pub(super) fn run(cluster: &mut Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    words.allow(&[]);
    let node = words::node(words.at(1), size.per_region);
    let keyspace = words::keyspace(words.at(2));
    if words.at(0) == "barrier" {
        return barrier(cluster, size, node, keyspace);
    }
    let machine = &cluster.machines[&node];
    let queue = unchecked_rows(&machine.disk, keyspace, usize::MAX).expect("an intact disk");
    if words.at(0) == "checked" {
        let count: usize = words.at(3).parse().expect("a number of rows");
        let Some(last) = queue.get(count - 1).map(|it| it.number) else {
            return vec!["too few rows are queued".to_owned()];
        };
        cluster.feed(node, Event::RowsChecked { keyspace, last });
        return Vec::new();
    }
    let counts = machine
        .replica
        .as_ref()
        .expect("a running node")
        .unchecked_rows();
    let count = counts.get(&keyspace).copied().unwrap_or(0);
    let rows: Vec<String> = queue.iter().map(|it| render::key(&it.row)).collect();
    vec![format!("[{}] count={count}", rows.join(" "))]
}

/// Every node counts as a holder of the keyspace.
fn barrier(
    cluster: &Cluster,
    size: ClusterSize,
    caller: NodeId,
    keyspace: KeyspaceId,
) -> Vec<String> {
    let name = |node: NodeId| words::node_name(node, size.per_region);
    let names = |nodes: Vec<NodeId>| match nodes.is_empty() {
        true => "-".to_owned(),
        false => nodes.into_iter().map(name).collect::<Vec<_>>().join(","),
    };
    let (mut lines, mut reports) = (Vec::new(), BTreeMap::new());
    for (&node, machine) in &cluster.machines {
        let cuts = &cluster.post.cuts;
        let is_cut = cuts.contains(&(caller, node)) || cuts.contains(&(node, caller));
        // A report is valid only once the replica's writes are durable.
        let responds = !is_cut && !machine.disk.is_pending();
        let replica = machine.replica.as_ref().filter(|_| responds);
        let Some(report) = replica.and_then(|it| it.barrier_report(keyspace)) else {
            lines.push(format!("{}: no report", name(node)));
            continue;
        };
        lines.push(format!(
            "{}: version={} settled={} missing={}",
            name(node),
            report.version,
            if report.is_settled { "yes" } else { "no" },
            names(report.missing_writers.clone()),
        ));
        reports.insert(node, report);
    }
    let known = configure::known(cluster, caller).expect("a configuration");
    let awaited = |goal: BarrierGoal| {
        let nodes = awaited_nodes(&known, cluster.machines.keys().copied(), &reports, goal);
        names(nodes.into_iter().collect())
    };
    lines.push(format!(
        "awaited: weak_writes={} all_writes={}",
        awaited(BarrierGoal::WeakWrites),
        awaited(BarrierGoal::AllWrites),
    ));
    lines
}
