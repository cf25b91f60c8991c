//! Reads one shard of the keys of data subjects from enough replicas to see every key and every erasure.
//!
//! Keys are created and erased by strong writes, whose quorum is a majority of the replicas in a majority of the home regions. Half of the
//! replicas in half of those regions share a node with every such quorum.

use std::collections::BTreeMap;

use anyhow::ensure;
use futures::future::join_all;
use hansa_backup::subjects::KeyShard;
use hansa_client::Error;
use hansa_client::admin::{KeyspaceInfo, ShardPage, Standing, TopologyReply};

use super::{Failures, KeyRows, SHARD_TIMEOUT};
use crate::archive::catalog::Incarnations;
use crate::nodes::{Node, Nodes};

/// The responses of one region's nodes.
#[derive(Clone, Copy, Default)]
struct Responses {
    replicas: usize,
    /// The nodes that do not store the shard.
    others: usize,
}

pub(super) async fn read(
    nodes: &Nodes,
    keyspace: &KeyspaceInfo,
    shard: u32,
    known: &Incarnations,
) -> anyhow::Result<KeyRows> {
    let mut usable = nodes.within(&keyspace.name);
    usable.retain(|it| {
        it.status.standing() == Standing::Voting
            && known.get(&it.status.node) == Some(&it.status.incarnation)
    });
    let mut reads = Vec::new();
    for node in &usable {
        reads.push(read_replica(node, &keyspace.name, shard));
    }
    let outcomes = join_all(reads).await;
    let (mut keys, mut replicas) = (KeyShard::default(), Incarnations::new());
    let mut regions: BTreeMap<&str, Responses> = BTreeMap::new();
    let mut failures = Failures::default();
    for (node, outcome) in usable.iter().zip(outcomes) {
        let responses = regions.entry(node.status.region.as_str()).or_default();
        match outcome {
            Ok(Some(pages)) => {
                responses.replicas += 1;
                replicas.insert(node.status.node.clone(), node.status.incarnation);
                for page in pages {
                    keys.add(page);
                }
            }
            Ok(None) => {}
            Err(error) if error.reason() == "NOT_HERE" => responses.others += 1,
            Err(error) => failures.add(error),
        }
    }
    let is_enough = meets_every_quorum(&nodes.topology, keyspace, &regions);
    if !is_enough && let Some(error) = failures.error {
        return Err(error.into());
    }
    ensure!(
        is_enough,
        "too few voting nodes in {} are responding",
        keyspace.regions.join(", ")
    );
    Ok(KeyRows {
        pages: keys.finish()?,
        replicas,
    })
}

/// Returns `None` if the node has lost its data since the survey.
async fn read_replica(
    node: &Node,
    keyspace: &str,
    shard: u32,
) -> Result<Option<Vec<ShardPage>>, Error> {
    let admin = node.admin.waiting_at_least(SHARD_TIMEOUT);
    let (mut stream, mut pages) = (admin.read_keys(keyspace, shard).await?, Vec::new());
    while let Some(page) = stream.next().await? {
        pages.push(page);
    }
    let status = admin.status().await?;
    let is_same =
        status.incarnation == node.status.incarnation && status.standing() == Standing::Voting;
    Ok(is_same.then_some(pages))
}

fn meets_every_quorum(
    topology: &TopologyReply,
    keyspace: &KeyspaceInfo,
    regions: &BTreeMap<&str, Responses>,
) -> bool {
    let (mut homes, mut covered) = (0_usize, 0_usize);
    for region in &topology.regions {
        if !keyspace.regions.contains(&region.name) || keyspace.read_only.contains(&region.name) {
            continue;
        }
        let responses = regions.get(region.name.as_str());
        let Responses { replicas, others } = responses.copied().unwrap_or_default();
        // During rebalancing, the topology does not give the number of old replicas.
        let has_half = topology.moving.is_none() && 2 * replicas >= keyspace.replicas as usize;
        let has_all = replicas + others >= region.nodes.len();
        homes += 1;
        covered += usize::from(replicas > 0 && (has_half || has_all));
    }
    covered > 0 && 2 * covered >= homes
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::{NodeInfo, RegionInfo, TopologyMove};

    use super::*;

    /// Each home region has four nodes and three replicas, and these numbers of responding replicas and other nodes.
    fn is_enough(is_moving: bool, responses: &[(usize, usize)]) -> bool {
        let names = &["a", "b", "c"][..responses.len()];
        let region = |name: &&str| RegionInfo {
            name: (*name).to_owned(),
            nodes: vec![NodeInfo::default(); 4],
            ..RegionInfo::default()
        };
        let topology = TopologyReply {
            regions: names.iter().chain(&["elsewhere"]).map(region).collect(),
            moving: is_moving.then(TopologyMove::default),
            ..TopologyReply::default()
        };
        let keyspace = KeyspaceInfo {
            regions: names.iter().map(|it| (*it).to_owned()).collect(),
            replicas: 3,
            ..KeyspaceInfo::default()
        };
        let mut regions = BTreeMap::new();
        for (name, &(replicas, others)) in names.iter().zip(responses) {
            regions.insert(*name, Responses { replicas, others });
        }
        meets_every_quorum(&topology, &keyspace, &regions)
    }

    #[test]
    fn keys_are_read_from_nodes_that_meet_every_quorum() {
        assert!(is_enough(false, &[(2, 0)]));
        assert!(!is_enough(false, &[(1, 1)]));
        assert!(is_enough(false, &[(2, 0), (0, 0)]));
        assert!(is_enough(false, &[(2, 0), (0, 0), (3, 1)]));
        assert!(!is_enough(false, &[(3, 1), (1, 1), (0, 4)]));
        assert!(is_enough(true, &[(1, 3)]));
        assert!(!is_enough(true, &[(2, 1)]));
    }
}
