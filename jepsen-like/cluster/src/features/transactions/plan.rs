//! The rows and the steps of a transaction run.

use hansa_client::Item;
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::random::Random;

use crate::features::plan::{Fault, LAYOUT, fault, node};

/// Each kind of row alternates between these keyspaces.
pub(super) const KEYSPACES: [&str; 2] = ["even", "odd"];

/// The keyspaces of the topology file. They have few shards, which keeps a move short.
pub(super) const TOPOLOGY_KEYSPACES: &str = r#"
[[keyspaces]]
name = "even"
type = "register"
shards = 4
replicas = 1

[[keyspaces]]
name = "odd"
type = "register"
shards = 4
replicas = 1
mixing = "strong_only"
"#;

pub(super) const ACCESS_RULES: &str = r#"
roles.app = [{ may = ["read", "write"] }]
users.app = { roles = ["app"] }
"#;

/// The number of accounts. It is small, so that concurrent transfers often conflict.
pub(super) const ACCOUNTS: u64 = 12;

/// A row of the workloads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Row {
    List(u64),
    Account(u64),
    /// Counts how often the transfer at this position in the history was applied.
    Tally(u64),
}

impl Row {
    pub(super) fn keyspace(self) -> &'static str {
        let (Row::List(number) | Row::Account(number) | Row::Tally(number)) = self;
        KEYSPACES[number as usize % KEYSPACES.len()]
    }

    pub(super) fn key(self) -> String {
        match self {
            Row::List(number) => format!("list-{number}"),
            Row::Account(number) => format!("account-{number}"),
            Row::Tally(position) => format!("tally-of-line-{}", position + 1),
        }
    }

    pub(super) fn item(self) -> Item {
        Item::new(self.keyspace(), self.key())
    }
}

/// An operation on the cluster. Every node coordinates the transactions of its own clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Kills this node and restarts it with an empty disk.
    LoseDisk(NodeIndex),
    /// Kills a node or cuts off a region, and later heals the fault.
    Fault(Fault),
    /// Pauses this node with SIGSTOP. It resumes after the other nodes have had time to recover its transactions.
    Pause(NodeIndex),
    /// Sets the clocks of a region wrong.
    Clocks { region: usize, offset_ms: i64 },
    /// Removes the second node of every region.
    ScaleIn(Fault),
    /// Adds the removed nodes again. Always follows [`Step::ScaleIn`].
    ScaleOut(Fault),
    /// Kills all nodes, and restarts them.
    KillAll,
    /// Stops the load, and checks the final state.
    Finish,
}

/// Nodes use a clock that is wrong by less than 500 ms, and replace a worse clock with the time of the other nodes.
const CLOCK_OFFSETS_MS: [i64; 4] = [-400, 400, -3_600_000, 3_600_000];

/// Returns the fixed steps, then `random_steps` random steps, and finally [`Step::Finish`]. A pair of scaling steps counts as one.
pub(super) fn steps(seed: u64, random_steps: usize) -> Vec<Step> {
    // The disk is lost first, because a restore rejects the minute before a loss.
    let mut steps = vec![
        Step::LoseDisk(4),
        Step::Fault(Fault::Kill(1)),
        Step::Pause(2),
        Step::Clocks {
            region: 0,
            offset_ms: -400,
        },
        Step::ScaleIn(Fault::Kill(2)),
        Step::ScaleOut(Fault::Cut(2)),
        Step::KillAll,
    ];
    let random = &mut Random::new(seed);
    for _ in 0..random_steps {
        match random.below(12) {
            0 => steps.push(Step::LoseDisk(node(random))),
            1 => steps.push(Step::KillAll),
            2 | 3 => steps.push(Step::Pause(node(random))),
            4 | 5 => steps.extend([Step::ScaleIn(fault(random)), Step::ScaleOut(fault(random))]),
            6 | 7 => steps.push(Step::Clocks {
                region: LAYOUT.region_of(node(random)),
                offset_ms: CLOCK_OFFSETS_MS[random.below(CLOCK_OFFSETS_MS.len() as u64) as usize],
            }),
            _ => steps.push(Step::Fault(fault(random))),
        }
    }
    steps.push(Step::Finish);
    steps
}
