//! The baseline for the repair benchmark: a Merkle tree over row hashes, with a fan-out of 16 and about one row per
//! leaf.
//!
//! One side requests the children of tree nodes, and the other replies with a 64-bit hash for each non-empty child. At
//! the leaves, it lists the items. To keep the comparison fair, a request uses one bit per tree node, empty nodes cost
//! nothing more, and each level takes one exchange.

use anyhow::{Result, ensure};
use hansa_consistency::sketch::{Differing, Item};
use xxhash_rust::xxh3::xxh3_64;

use super::{ComparisonCost, Replicas};
use crate::bench::machine::cpu_of_thread;

/// Children of a node.
const CHILDREN: usize = 16;
/// One bit for each child.
const MARKS_BYTES: usize = CHILDREN / 8;
/// The hash of a node.
const HASH_BYTES: usize = 8;
/// The identifier of an item: 48 bits each for its row and its state.
const ITEM_BYTES: usize = 12;
/// Bits of the hash of a row.
const ROW_BITS: u32 = 48;

/// The hashes of all nodes by level, starting at the root. An empty node has the hash 0.
struct Tree<'a> {
    levels: Vec<Vec<u64>>,
    /// Sorted, so that the items of a leaf are adjacent.
    items: &'a [Item],
}

impl Tree<'_> {
    fn new(items: &[Item], depth: u32) -> Tree<'_> {
        let mut leaves = vec![0u64; CHILDREN.pow(depth)];
        for item in items {
            let mut name = [0; 16];
            name[..8].copy_from_slice(&item.row().to_le_bytes());
            name[8..].copy_from_slice(&item.state().to_le_bytes());
            let leaf = &mut leaves[leaf_of(*item, depth)];
            *leaf = leaf.wrapping_add(xxh3_64(&name));
        }
        let mut levels = vec![leaves];
        while let Some(children) = levels.last().filter(|it| it.len() > 1) {
            // Sums work as well as hashes of hashes here, and are cheaper to update.
            let sum = |it: &[u64]| it.iter().fold(0, |all: u64, hash| all.wrapping_add(*hash));
            let parents = children.chunks(CHILDREN).map(sum).collect();
            levels.push(parents);
        }
        levels.reverse();
        Tree { levels, items }
    }

    fn items_of(&self, leaf: usize) -> &[Item] {
        let depth = self.levels.len() as u32 - 1;
        let from = |leaf| self.items.partition_point(|it| leaf_of(*it, depth) < leaf);
        &self.items[from(leaf)..from(leaf + 1)]
    }
}

fn leaf_of(item: Item, depth: u32) -> usize {
    (item.row() >> (ROW_BITS - depth * CHILDREN.ilog2())) as usize
}

/// Levels below the root, for about one row in each leaf.
fn depth(rows: usize) -> u32 {
    let mut depth = 1;
    while CHILDREN.pow(depth) < rows {
        depth += 1;
    }
    depth
}

/// Finds the differences, and counts the cost.
///
/// # Errors
/// When the result does not match the actual differences.
pub(super) fn compare(replicas: &Replicas) -> Result<ComparisonCost> {
    let depth = depth(replicas.there.len());
    let ours = Tree::new(&replicas.here, depth);
    let begun = cpu_of_thread();
    let theirs = Tree::new(&replicas.there, depth);
    let mut spent = ComparisonCost {
        encode: cpu_of_thread() - begun,
        ..ComparisonCost::default()
    };
    let begun = cpu_of_thread();
    // The first request contains the root hash.
    spent.bytes += HASH_BYTES;
    let mut asked = vec![0];
    for (ours, theirs) in ours.levels.iter().zip(&theirs.levels).skip(1) {
        spent.rounds += 1;
        let mut differ = Vec::new();
        for parent in &asked {
            let children = parent * CHILDREN..(parent + 1) * CHILDREN;
            let held = theirs[children.clone()].iter().filter(|hash| **hash != 0);
            // The reply, and the bit mask in the next request.
            spent.bytes += MARKS_BYTES + held.count() * HASH_BYTES + MARKS_BYTES;
            differ.extend(children.filter(|child| ours[*child] != theirs[*child]));
        }
        asked = differ;
    }
    spent.rounds += 1;
    let mut found = Differing::default();
    for leaf in asked {
        let (ours, theirs) = (ours.items_of(leaf), theirs.items_of(leaf));
        // The count, followed by the items.
        spent.bytes += 1 + theirs.len() * ITEM_BYTES;
        found
            .here
            .extend(ours.iter().filter(|it| !theirs.contains(it)));
        found
            .there
            .extend(theirs.iter().filter(|it| !ours.contains(it)));
    }
    spent.decode = cpu_of_thread() - begun;
    ensure!(
        found == replicas.differing,
        "a Merkle tree reported an unexpected difference"
    );
    Ok(spent)
}
