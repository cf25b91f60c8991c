//! Decides which data a node must discard because of damaged tables. That data is the *cure*, which this table shows
//! for each kind of lost record. "No cure" means that the node cannot heal itself.
//!
//! | Lost records | If other nodes vote on the shard | If this node is its only voter |
//! | --- | --- | --- |
//! | None, or only entries of the conflict log | Nothing | Nothing |
//! | Index entries | Nothing, because every healing rebuilds the indexes | The same |
//! | Rows | The shard | The lost rows, with the operator's consent |
//! | Log entries | The shard | The shard's log, with the operator's consent |
//! | Votes | The shard | No cure |
//! | Metadata | The whole store | No cure |

use std::collections::BTreeSet;

use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::port::Family;
use hansa_consistency::replica::{Discard, only_voter_shards};

use crate::settings::Names;
use crate::store::damage::DamagedTable;

/// The data that a node discards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Cure {
    Discard(Discard),
    /// The whole store.
    Rebuild,
}

/// What a set of damaged tables costs the node: the data that it must discard, and the shards that no peer can restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Remedy {
    /// The data to discard. `None` if the node cannot continue with this store, and its peers cannot replace the store.
    pub(crate) cure: Option<Cure>,
    /// The affected shards that have no other voter.
    pub(crate) only_copy: BTreeSet<ShardId>,
}

/// The shards of the topology, and of the previous topology during rebalancing.
pub(crate) fn all_shards(names: &Names) -> BTreeSet<ShardId> {
    let previous = names
        .under_way()
        .into_iter()
        .flat_map(|it| it.from.shards());
    previous.chain(names.topology().shards()).collect()
}

/// The shards of which `node` is the only voter.
pub(crate) fn own_shards(node: NodeId, names: &Names) -> BTreeSet<ShardId> {
    only_voter_shards(
        node,
        names.topology(),
        names.configuration().map(|it| &**it),
    )
}

/// Lists the keyspaces of some shards, for a message.
pub(crate) fn keyspaces_of(shards: &BTreeSet<ShardId>, names: &Names) -> String {
    // The system keyspace, which holds the cluster's own settings, is stored on the same nodes as the first keyspace. So list its shard
    // under the first keyspace's name.
    let id = |it: &ShardId| {
        Some(it.keyspace)
            .filter(|it| *it != KeyspaceId::SYSTEM)
            .unwrap_or(KeyspaceId(0))
    };
    let ids: BTreeSet<KeyspaceId> = shards.iter().map(id).collect();
    let listed: Vec<&str> = ids.iter().map(|it| names.keyspace_name(*it)).collect();
    format!(
        "keyspace{} {}",
        if listed.len() == 1 { "" } else { "s" },
        listed.join(", ")
    )
}

impl Remedy {
    pub(crate) fn of(tables: &[DamagedTable], node: NodeId, names: &Names) -> Remedy {
        let (shards, own) = (all_shards(names), own_shards(node, names));
        let (mut discard, mut only_copy, mut lacks_votes) =
            (Discard::default(), BTreeSet::new(), false);
        for range in tables.iter().flat_map(|it| &it.lost) {
            let family = match range.family {
                Family::Ledger => continue,
                Family::Meta => {
                    return Remedy {
                        cure: own.is_empty().then_some(Cure::Rebuild),
                        only_copy: own,
                    };
                }
                family => family,
            };
            for shard in shards.iter().copied().filter(|it| range.overlaps(*it)) {
                if !own.contains(&shard) {
                    discard.shards.insert(shard);
                    continue;
                }
                only_copy.insert(shard);
                discard
                    .logs
                    .extend((family == Family::Log).then_some(shard));
                lacks_votes |= family == Family::Slot;
            }
        }
        // A node that recovers during rebalancing cannot keep the shards of which it is the only voter.
        if !own.is_empty() && !discard.shards.is_empty() && names.under_way().is_some() {
            return Remedy {
                cure: None,
                only_copy: own,
            };
        }
        Remedy {
            cure: (!lacks_votes).then_some(Cure::Discard(discard)),
            only_copy,
        }
    }

    /// Whether the node may heal without its operator, because peers have everything that it discards.
    pub(crate) fn is_automatic(&self) -> bool {
        self.cure.is_some() && self.only_copy.is_empty()
    }

    /// Describes the damage without revealing the key of any row.
    pub(crate) fn describe(&self, tables: &[DamagedTable], names: &Names) -> String {
        let Some(first) = tables.first() else {
            return String::new();
        };
        let state = if first.path.exists() {
            "damaged"
        } else {
            "missing"
        };
        let mut what = format!("the file {} is {state}", first.path.display());
        if tables.len() > 1 {
            what += &format!(" ({} files are affected)", tables.len());
        }
        let cost = match &self.cure {
            _ if !self.only_copy.is_empty() => {
                format!(
                    "this node has the only voting replica of the affected data in {}",
                    keyspaces_of(&self.only_copy, names)
                )
            }
            Some(Cure::Discard(it)) if it.shards.is_empty() => "no row is affected".to_owned(),
            Some(Cure::Discard(it)) => format!(
                "that affects {} of the shards of {}",
                it.shards.len(),
                keyspaces_of(&it.shards, names)
            ),
            Some(Cure::Rebuild) | None => "that affects the node's metadata".to_owned(),
        };
        format!("{what}; {cost}")
    }

    /// What the operator of a running node has to do.
    pub(crate) fn advice(&self) -> &'static str {
        match (self.is_automatic(), self.cure.is_some()) {
            (true, _) => {
                "the node heals itself by restarting, as soon as its peers are healthy and its disk has room"
            }
            (false, true) => {
                "stop the node, and save its readable rows with `hansa salvage`; then start it once with `hansa serve --rebuild`, \
                 which keeps those rows and gives up the unreadable ones"
            }
            (false, false) => {
                "stop the node, save its readable rows with `hansa salvage`, and restore them as a backup"
            }
        }
    }
}
