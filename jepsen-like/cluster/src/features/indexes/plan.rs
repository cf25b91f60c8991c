//! The keyspaces, the indexes and the steps of an index run.

use hansa_client::{IndexSpec, IndexType};

use crate::features::runner::step::{random_steps, scaling};
use crate::features::runner::{Op, Step};
use crate::features::{STRONG_ONLY, keyspace_text};

pub(super) const ITEMS: &str = "items";
pub(super) const USERS: &str = "users";

/// Returns the keyspaces of the topology file. They have few shards, which keeps a move short.
pub(in crate::features) fn keyspaces() -> String {
    keyspace_text(ITEMS, "register", 4, "") + &keyspace_text(USERS, "register", 4, STRONG_ONLY)
}

/// An index with one `match` field, which is a string.
pub(super) struct Index {
    pub(super) keyspace: &'static str,
    pub(super) name: &'static str,
    /// The JSON pointer of the `match` field.
    pub(super) matched: &'static str,
    /// The JSON pointer of the `order` field, which is a number.
    pub(super) order: Option<&'static str>,
    is_unique: bool,
    /// The values of the `match` field that many writes share.
    pub(super) values: &'static [&'static str],
}

pub(super) const BY_COLOR: Index = Index {
    keyspace: ITEMS,
    name: "by-color",
    matched: "/color",
    order: Some("/rank"),
    is_unique: false,
    // One value is a prefix of another.
    values: &["red", "reddish", "blue"],
};

pub(super) const BY_NAME: Index = Index {
    keyspace: USERS,
    name: "by-name",
    matched: "/name",
    order: None,
    is_unique: true,
    values: &["ada", "bob", "cem", "dan", "eve"],
};

pub(super) const INDEXES: [&Index; 2] = [&BY_COLOR, &BY_NAME];

impl Index {
    pub(super) fn spec(&self) -> IndexSpec {
        let mut spec = IndexSpec::new().match_field(self.matched, IndexType::String);
        if let Some(order) = self.order {
            spec = spec.order_field(order, IndexType::Number);
        }
        if self.is_unique { spec.unique() } else { spec }
    }
}

/// Returns the fixed steps, followed by `count` random steps.
pub(super) fn steps(seed: u64, count: usize) -> Vec<Step> {
    let mut steps = vec![Step::own("CreateIndex")];
    steps.extend([Op::Cut(2), Op::Kill(1), Op::LoseDisk(4)].map(|it| Step::of([it])));
    steps.extend(scaling(Op::Kill(2), Op::Cut(1)));
    steps.extend(random_steps(seed, count));
    steps
}
