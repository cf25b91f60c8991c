//! Chooses among the undecided strong writes that several replicas of a shard report. A write is *undecided* if a replica has accepted it,
//! but does not know whether a Paxos quorum has chosen it.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_proto::v1::ShardPage;

/// For each row, the accepted write with the highest ballot. Only that write has seen all writes that were decided before it.
#[derive(Default, Debug)]
pub struct Accepted(BTreeMap<Bytes, (Bytes, ShardPage)>);

impl Accepted {
    /// Returns the page if it is an ordinary page. If it holds an undecided write, returns `None`, and keeps the page if its ballot is
    /// the highest so far for its row.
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
