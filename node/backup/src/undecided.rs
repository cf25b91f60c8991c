//! Chooses among the undecided strong writes that several replicas of a shard report.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_proto::v1::ShardPage;

/// For each row, the accepted write with the highest ballot. Only that write has seen all writes that were decided before it.
#[derive(Default, Debug)]
pub struct Accepted(BTreeMap<Bytes, (Bytes, ShardPage)>);

impl Accepted {
    /// Keeps the page of an undecided write, and returns any other page.
    pub fn hold_back(&mut self, page: ShardPage) -> Option<ShardPage> {
        let Some(undecided) = page.undecided.clone() else {
            return Some(page);
        };
        let known = self.0.get(&undecided.row);
        if known.is_none_or(|(ballot, _)| *ballot < undecided.ballot) {
            self.0.insert(undecided.row, (undecided.ballot, page));
        }
        None
    }

    /// The pages that were kept, one for each row.
    pub fn pages(self) -> impl Iterator<Item = ShardPage> {
        self.0.into_values().map(|(_, page)| page)
    }
}
