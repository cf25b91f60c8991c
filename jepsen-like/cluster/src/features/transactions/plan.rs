//! The rows and the steps of a transaction run.

use hansa_client::Item;

use crate::features::runner::step::{random_steps, scaling};
use crate::features::runner::{Op, Step};
use crate::features::{STRONG_ONLY, keyspace_text};

/// Each kind of row alternates between these keyspaces.
pub(super) const KEYSPACES: [&str; 2] = ["even", "odd"];

/// Returns the keyspaces of the topology file. They have few shards, which keeps a move short.
pub(in crate::features) fn keyspaces() -> String {
    let [even, odd] = KEYSPACES;
    keyspace_text(even, "register", 4, "") + &keyspace_text(odd, "register", 4, STRONG_ONLY)
}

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

/// Returns the fixed steps, followed by `count` random steps.
pub(super) fn steps(seed: u64, count: usize) -> Vec<Step> {
    let clocks = Op::Clocks {
        region: 0,
        offset_ms: -400,
    };
    // The disk is lost first, because a restore rejects the minute before a loss.
    let first = [Op::LoseDisk(4), Op::Kill(1), Op::Pause(2), clocks];
    let mut steps = Vec::from(first.map(|it| Step::of([it])));
    steps.extend(scaling(Op::Kill(2), Op::Cut(2)));
    steps.push(Step::of([Op::KillAll]));
    steps.extend(random_steps(seed, count));
    steps
}
