//! The cluster and the steps of a feature run.

use hansa_jepsen_check::nemesis::{Layout, NodeIndex};
use hansa_jepsen_check::random::Random;

/// Each region has more nodes than replicas, so a node must gather a change stream from its neighbor.
pub(super) const LAYOUT: Layout = Layout {
    regions: 3,
    nodes_per_region: 2,
};

/// The keyspace that all regions store.
pub(super) const ORDERS: &str = "orders";

/// The restricted keyspace.
pub(super) const PATIENTS: &str = "patients";

/// The region that must not receive [`PATIENTS`].
pub(super) const EXCLUDED_REGION: usize = 2;

/// Starts every key and value of [`PATIENTS`]. It has no repeated part, so compression leaves its first occurrence intact.
pub(super) const CANARY: &str = "Zq7Xv2Kp9Wm4";

/// The directory of the cluster, inside the output directory.
pub(super) const CLUSTER: &str = "cluster";

/// The directory of the backup, inside the output directory.
pub(super) const BACKUP: &str = "backup";

/// The keyspaces of the topology file.
pub(super) const KEYSPACES: &str = r#"
[[keyspaces]]
name = "orders"
type = "register"
shards = 16
replicas = 1

[[keyspaces]]
name = "patients"
type = "register"
shards = 4
replicas = 1
regions = ["us-east", "eu-central"]
residency = "restricted"
"#;

/// The access rules. The keyspace `drafts` exists only until [`Step::Revoke`] drops it.
pub(super) const ACCESS_RULES: &str = r#"
roles.app = [{ may = ["read", "write"] }]
roles.editor = [{ may = ["read"], keyspace = "drafts" }]
users.app = { roles = ["app"] }
users.traveler = { roles = ["app"], region = "ap-northeast" }
users.leaked = { roles = ["app"] }
users.editor = { roles = ["editor"] }
"#;

/// The number of requests to the topology nemesis in one step.
const NEMESIS_REQUESTS: usize = 6;

/// A fault that is injected during a topology change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Kills this node.
    Kill(NodeIndex),
    /// Cuts this region off from the other regions.
    Cut(usize),
}

/// An operation on the cluster. Clients write during each step, and all properties are checked after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Revokes a token, drops a keyspace that a role names, and revokes another token.
    Revoke,
    /// Removes the second node of every region in one change, so that no region keeps all its shards in place.
    ScaleIn(Fault),
    /// Adds the removed nodes again, with empty disks. Always follows [`Step::ScaleIn`].
    ScaleOut(Fault),
    /// Kills this node and restarts it with an empty disk.
    LoseDisk(NodeIndex),
    /// Runs the topology nemesis with these arguments, and then restores the original topology.
    Nemesis(Vec<(NodeIndex, u8)>, Fault),
    /// Creates the backup.
    Backup,
}

/// Returns the fixed steps, then `random_steps` random steps, and finally the backup. A random pair of scaling steps counts as one.
pub(super) fn steps(seed: u64, random_steps: usize) -> Vec<Step> {
    let mut steps = vec![
        Step::Revoke,
        Step::ScaleIn(Fault::Kill(2)),
        Step::ScaleOut(Fault::Cut(EXCLUDED_REGION)),
        Step::LoseDisk(4),
    ];
    let random = &mut Random::new(seed);
    for _ in 0..random_steps {
        match random.below(4) {
            0 => steps.extend([Step::ScaleIn(fault(random)), Step::ScaleOut(fault(random))]),
            1 => steps.push(Step::LoseDisk(node(random))),
            _ => {
                let requests =
                    (0..NEMESIS_REQUESTS).map(|_| (node(random), random.below(256) as u8));
                let requests = requests.collect();
                steps.push(Step::Nemesis(requests, fault(random)));
            }
        }
    }
    steps.push(Step::Backup);
    steps
}

pub(super) fn node(random: &mut Random) -> NodeIndex {
    random.below(LAYOUT.nodes() as u64) as usize
}

pub(super) fn fault(random: &mut Random) -> Fault {
    let node = node(random);
    match random.chance(500) {
        true => Fault::Kill(node),
        false => Fault::Cut(LAYOUT.region_of(node)),
    }
}

/// Returns the nodes that may serve a keyspace.
pub(super) fn nodes_serving(keyspace: &str) -> Vec<NodeIndex> {
    let serves =
        |node: &NodeIndex| keyspace != PATIENTS || LAYOUT.region_of(*node) != EXCLUDED_REGION;
    (0..LAYOUT.nodes()).filter(serves).collect()
}

/// Returns whether [`Step::ScaleIn`] removes a node.
pub(super) fn is_removable(node: NodeIndex) -> bool {
    LAYOUT.nodes_of(LAYOUT.region_of(node)).start != node
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_plan_starts_with_the_fixed_steps_and_ends_with_the_backup() {
        let short = steps(1, 0);
        assert_eq!(short, steps(2, 0));
        let long = steps(1, 40);
        assert_eq!(long, steps(1, 40));
        assert_ne!(long, steps(2, 40));
        assert!(long.starts_with(&short[..short.len() - 1]));
        assert_eq!(long.last(), Some(&Step::Backup));
        assert!(long.iter().any(|it| matches!(it, Step::Nemesis(..))));
    }

    #[test]
    fn removed_nodes_are_added_again_in_the_next_step() {
        for pair in steps(3, 100).windows(2) {
            assert_eq!(
                matches!(pair[0], Step::ScaleIn(_)),
                matches!(pair[1], Step::ScaleOut(_))
            );
        }
    }
}
