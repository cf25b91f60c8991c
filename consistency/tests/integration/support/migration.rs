//! Stores of format 1, whose regions end a writer's logs with *rosters* instead of seals. The core cannot run that format. A cluster whose
//! messages about rosters are held back never switches to seals, so it writes the same logs. These commands add the other records.
//!
//! ```text
//! format1 run                              starts the cluster again on empty disks, under `hold roster *>*`
//! format1 stop                             crashes all nodes, drops the held messages, and deletes the records of the stored format
//! format1 close|begin NODE promised=A,B accepted=A
//!                                          stores votes on the next roster in stopped nodes; it closes NODE, or starts its next term
//! format1 migrate without=A,B              starts all other nodes
//! rosters NODE                             prints the stored roster of the node's region, and the roster that the node has accepted
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::codec::Encode;
use hansa_consistency::key::NodeId;
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Reader, Write};
use hansa_consistency::quorum::ReplicaSet;
use hansa_consistency::replica::inspection::logged_positions;
use hansa_consistency::roster::{Acceptor, Roster, longest};
use hansa_consistency::version::{Ballot, Origin};

use super::cluster::Cluster;
use super::words::{self, ClusterSize, Words};

impl Cluster {
    /// The replica set of a node, which is its whole region.
    fn set_of(&self, node: NodeId) -> ReplicaSet {
        let nodes = &self.topology.regions[&self.region_of(node)];
        ReplicaSet {
            generation: 0,
            nodes: nodes.to_vec(),
        }
    }

    fn stored<T: Encode>(&self, node: NodeId, key: &[u8]) -> Option<T> {
        let record = self.machines[&node].disk.get(Family::Meta, key);
        let record = record.expect("an intact disk")?;
        Some(T::from_record(&record).expect("a valid record"))
    }

    fn edit(&mut self, node: NodeId, key: Bytes, value: Option<Bytes>) {
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        assert!(machine.replica.is_none(), "the node must be stopped");
        let family = Family::Meta;
        machine.disk.write(vec![Write { family, key, value }]);
        machine.disk.sync();
    }
}

/// Executes one of the commands.
pub(super) fn run(cluster: &mut Cluster, size: ClusterSize, words: &Words<'_>) -> Vec<String> {
    words.allow(&["promised", "accepted", "without"]);
    let all = Vec::from_iter(cluster.machines.keys().copied());
    match (words.at(0), words.at(1)) {
        ("rosters", node) => {
            return show_rosters(cluster, words::node(node, size.per_region), size);
        }
        (_, "run") => {
            let topology = (*cluster.topology).clone();
            *cluster = Cluster::unstarted(cluster.retention, cluster.rules, topology);
            cluster.post.hold(words::pattern("roster", "*>*", size));
            all.into_iter().for_each(|it| cluster.start(it));
            cluster.run_until(cluster.now + Duration::from_secs(3));
            cluster.post.held.clear();
            cluster.notes.clear();
        }
        (_, "stop") => {
            for node in all {
                cluster.crash(node);
                cluster.edit(node, layout::FORMAT.into(), None);
            }
            cluster.post.held.clear();
        }
        (_, "migrate") => {
            let absent = listed(words, "without", size);
            let present = all.into_iter().filter(|it| !absent.contains(it));
            present.for_each(|it| cluster.start(it));
        }
        _ => store_proposal(cluster, words, size),
    }
    Vec::new()
}

fn listed(words: &Words<'_>, option: &str, size: ClusterSize) -> Vec<NodeId> {
    let names = words.list(option);
    names.map(|it| words::node(it, size.per_region)).collect()
}

fn store_proposal(cluster: &mut Cluster, words: &Words<'_>, size: ClusterSize) {
    let promised = listed(words, "promised", size);
    let accepted = listed(words, "accepted", size);
    let writer = words::node(words.at(2), size.per_region);
    let set = cluster.set_of(writer);
    let known = cluster.stored(promised[0], &layout::roster_of(&set));
    let known = known.unwrap_or_else(|| Roster::first(set.nodes.clone()));
    let held_by = |node: &NodeId| {
        let mut held = logged_positions(&cluster.machines[node].disk).expect("an intact disk");
        held.retain(|(_, origin), _| origin.node == writer);
        held
    };
    let ends = longest(promised.iter().flat_map(held_by));
    assert!(
        accepted.iter().all(|it| held_by(it) == ends),
        "a replica accepts a roster only if it has the entries"
    );
    let roster = Arc::new(match words.at(1) {
        "close" => known.closing(writer, ends),
        "begin" => known.opening(writer, ends),
        other => panic!("`{other}` is not `close` or `begin`"),
    });
    for node in &promised {
        let key = layout::fence_of(&set);
        let mut acceptor: Acceptor = cluster.stored(*node, &key).unwrap_or_default();
        let origin = Origin {
            node: promised[0],
            incarnation: 1,
        };
        let n = acceptor.promised.n + 1;
        acceptor.promised = Ballot { n, origin };
        acceptor.fences.insert(writer, known.version());
        if accepted.contains(node) {
            acceptor.accepted = Some((acceptor.promised, roster.clone()));
        }
        cluster.edit(*node, key, Some(acceptor.to_record()));
    }
}

fn show_rosters(cluster: &Cluster, node: NodeId, size: ClusterSize) -> Vec<String> {
    let describe = |roster: &Roster| {
        let name = |node| words::node_name(node, size.per_region);
        let state = |node: &NodeId| match roster.term(*node) {
            Some(term) => format!(" {}:term={term}", name(*node)),
            None => format!(" {}:closed", name(*node)),
        };
        let states: String = roster.members().keys().map(state).collect();
        let ends = roster.ends().iter();
        let ends = ends.map(|((_, origin), end)| format!(" {}:end={end}", name(origin.node)));
        format!("{}{states}{}", roster.version(), ends.collect::<String>())
    };
    let set = cluster.set_of(node);
    let chosen: Option<Roster> = cluster.stored(node, &layout::roster_of(&set));
    let acceptor: Option<Acceptor> = cluster.stored(node, &layout::fence_of(&set));
    let accepted = acceptor.and_then(|it| it.accepted);
    let chosen = chosen.map_or("none".to_owned(), |it| describe(&it));
    let accepted = accepted.map(|it| format!(" | accepted {}", describe(&it.1)));
    vec![format!("chosen {chosen}{}", accepted.unwrap_or_default())]
}
