//! The keyspaces and the steps of a feature run.

use hansa_jepsen_check::nemesis::{Layout, NodeIndex};
use hansa_jepsen_check::random::Random;

use crate::features::keyspace_text;
use crate::features::runner::step::{fault, node, scaling};
use crate::features::runner::{Op, Step};

/// The keyspace that all regions store.
pub(super) const ORDERS: &str = "orders";

/// The restricted keyspace.
pub(super) const PATIENTS: &str = "patients";

/// The region that must not receive [`PATIENTS`].
pub(in crate::features) const EXCLUDED_REGION: usize = 2;

/// Starts every key and value of [`PATIENTS`]. It has no repeated part, so compression leaves its first occurrence intact.
pub(super) const CANARY: &str = "Zq7Xv2Kp9Wm4";

/// Returns the keyspaces of the topology file.
pub(in crate::features) fn keyspaces() -> String {
    let restricted = "regions = [\"us-east\", \"eu-central\"]\nresidency = \"restricted\"\n";
    keyspace_text(ORDERS, "register", 16, "") + &keyspace_text(PATIENTS, "register", 4, restricted)
}

pub(in crate::features) const RULES: &str = r#"
users.traveler = { roles = ["app"], region = "ap-northeast" }
users.leaked = { roles = ["app"] }
"#;

/// The rules that name the keyspace `drafts`, which exists only during the step [`REVOKE`].
pub(super) const EDITOR_RULES: &str = r#"
roles.editor = [{ may = ["read"], keyspace = "drafts" }]
users.editor = { roles = ["editor"] }
"#;

/// Revokes a token, drops a keyspace that a role names, and revokes another token.
pub(super) const REVOKE: &str = "Revoke";
pub(super) const CREATE_BACKUP: &str = "Backup";

/// Returns the fixed steps, then `random_steps` random steps, and finally the backup. A random pair of scaling steps counts as one.
pub(super) fn steps(seed: u64, random_steps: usize) -> Vec<Step> {
    let mut steps = vec![Step::own(REVOKE)];
    steps.extend(scaling(Op::Kill(2), Op::Cut(EXCLUDED_REGION)));
    steps.push(Step::of([Op::LoseDisk(4)]));
    let random = &mut Random::new(seed);
    let changes = |random: &mut Random, count| {
        Op::Topology(
            (0..count)
                .map(|_| (node(random), random.below(256) as u8))
                .collect(),
        )
    };
    for _ in 0..random_steps {
        match random.below(4) {
            0 => steps.extend(scaling(fault(random), fault(random))),
            1 => steps.push(Step::of([Op::LoseDisk(node(random))])),
            _ => steps.push(Step::of([
                changes(random, 2),
                fault(random),
                changes(random, 4),
            ])),
        }
    }
    steps.push(Step::own(CREATE_BACKUP));
    steps
}

/// Returns the nodes that may serve a keyspace.
pub(super) fn nodes_serving(layout: Layout, keyspace: &str) -> Vec<NodeIndex> {
    let serves =
        |node: &NodeIndex| keyspace != PATIENTS || layout.region_of(*node) != EXCLUDED_REGION;
    (0..layout.nodes()).filter(serves).collect()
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
        assert_eq!(long.last(), Some(&Step::own(CREATE_BACKUP)));
        assert!(long.iter().any(|it| matches!(it.ops[0], Op::Topology(_))));
    }
}
