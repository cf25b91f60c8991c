//! The commands of a script about the configuration.
//!
//! ```text
//! cluster keyspaces=1                  the nodes' files have only the first keyspace
//! propose NODE WORD keyspaces=N        the next version, described by a word, with so many keyspaces; as many as now when not named
//! configurations                       the version and word that each node knows
//! ```

use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::configuration::{Configuration, FORMAT_CONFIGURED, Proposal};
use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;

use super::cluster::{Cluster, topology};
use super::words::{self, Words};

/// For so long a node tries to have a proposal decided.
const PROPOSED_FOR: Duration = Duration::from_secs(5);

/// Runs one of them in a cluster of so many regions, and nodes in each.
pub(crate) fn run(cluster: &mut Cluster, shape: (u8, u16), words: &Words<'_>) -> Vec<String> {
    words.allow(&["keyspaces"]);
    if words.at(0) == "configurations" {
        let shown = |node: &NodeId| {
            let name = words::node_name(*node, shape.1);
            match known(cluster, *node) {
                Some(it) => format!("{name}={}:{}", it.version, it.description.escape_ascii()),
                None => format!("{name}=-"),
            }
        };
        let all: Vec<String> = cluster.machines.keys().map(shown).collect();
        return vec![all.join(" ")];
    }
    let node = words::node(words.at(1), shape.1);
    let known = known(cluster, node);
    let mut next = (**known.as_ref().map_or(&cluster.topology, |it| &it.topology)).clone();
    if let Some(count) = words.named("keyspaces") {
        let all = topology(shape.0, shape.1).keyspaces.into_iter();
        let added = all.take(count.parse().expect("a number"));
        next.keyspaces.extend(added.skip(next.keyspaces.len()));
    }
    let proposal = Proposal {
        after: known.map_or(0, |it| it.version),
        topology: Arc::new(next),
        description: words::bytes(words.at(2)),
        deadline: cluster.now + PROPOSED_FOR,
    };
    cluster.feed(node, Event::Format(FORMAT_CONFIGURED));
    cluster.feed(node, Event::Propose(proposal));
    cluster.run_until(cluster.now);
    Vec::new()
}

fn known(cluster: &Cluster, node: NodeId) -> Option<Arc<Configuration>> {
    cluster.machines[&node]
        .replica
        .as_ref()?
        .configuration()
        .cloned()
}
