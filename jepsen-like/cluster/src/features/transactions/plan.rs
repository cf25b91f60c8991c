//! The rows and the steps of a transaction run.

use hansa_client::Item;

use crate::features::faults::{self, Step};
use crate::features::plan::Fault;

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

/// Returns the fixed steps, then `random_steps` random steps, and finally [`Step::Finish`].
pub(super) fn steps(seed: u64, random_steps: usize) -> Vec<Step> {
    // The disk is lost first, because a restore rejects the minute before a loss.
    let fixed = [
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
    let mut steps = faults::with_random_steps(&fixed, seed, random_steps);
    steps.push(Step::Finish);
    steps
}
