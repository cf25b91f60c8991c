//! Builds one page of changes, from the called node or from several nodes of its region that each supply some shards. If the region has
//! no running replica of a shard, nodes of other regions supply it.

use std::collections::BTreeSet;

use bytes::Bytes;
use hansa_consistency::changes::{self, ChangesError, Cursor, Filter, Page};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::session::Context;

use super::feeds::Feeds;
use super::history::awaits_history;
use super::{Surroundings, store};
use crate::sim::node::Node;

/// The maximum number of reads for the nodes to agree on a page's end times. A real node also gives up after this many.
const ROUNDS: usize = 6;

pub(super) struct Shares<'a>(Vec<(&'a Node, Resolved, Filter)>);

impl<'a> Shares<'a> {
    /// Assigns the shards to nodes. Returns `None` if a shard is not available on any node without unsynced writes.
    pub(super) fn of(
        world: &'a Surroundings<'_>,
        at: NodeId,
        keyspace: KeyspaceId,
        level: ChangeLevel,
        gathers: bool,
    ) -> Option<Shares<'a>> {
        if !gathers && let Some((node, resolved)) = world.tip(at, keyspace, level) {
            let filter = Filter::all(&resolved);
            return Some(Shares(vec![(node, resolved, filter)]));
        }
        let region = world.nodes.get(&at)?.region;
        let all = world
            .nodes
            .keys()
            .filter_map(|it| world.some_shards(*it, keyspace, level));
        let is_down = |it: &Node| it.region == region && (it.replica.is_none() || it.paused);
        let is_incomplete = world.nodes.values().any(is_down);
        let near = all.filter(|it| it.0.region == region || is_incomplete);
        let none = || Filter {
            shards: Vec::new(),
            prefix: Bytes::new(),
        };
        let mut shares: Vec<_> = near.map(|(node, it)| (node, it, none())).collect();
        let shards: BTreeSet<_> = shares.iter().flat_map(|it| it.1.shards.clone()).collect();
        for shard in &shards {
            let holders = shares.iter_mut().filter(|it| it.1.shards.contains(shard));
            let least = holders
                .min_by_key(|it| (it.0.region != region, it.2.shards.len(), it.0.id != at))?;
            least.2.shards.push(*shard);
        }
        shares.retain(|it| !it.2.shards.is_empty());
        (shards.len() == (world.shards)(keyspace)).then_some(Shares(shares))
    }

    fn meet(&self, more: Option<&Context>) -> Context {
        let times: Vec<&Context> = self.0.iter().map(|it| &it.1.times).chain(more).collect();
        changes::meet(&times, |region| {
            self.0.iter().any(|it| it.1.is_written_by(region))
        })
    }

    pub(super) fn now(&self) -> Cursor {
        let times = self.meet(None);
        Cursor { times, place: None }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.0.iter().map(|it| it.0)
    }

    /// A node whose store began empty after the cursor was issued, and the time at which it began.
    pub(super) fn horizon_after(&self, cursor: &Cursor) -> Option<(&'a Node, Hlc)> {
        let mut shares = self.0.iter();
        shares.find_map(|it| Some((it.0, cursor.predates_store(&it.1)?)))
    }

    /// Whether any of the nodes is still copying the change history.
    pub(super) fn await_history(&self) -> bool {
        self.0.iter().any(|it| awaits_history(it.0, &it.1))
    }

    pub(super) fn cover(&self, cursor: &Cursor) -> bool {
        self.0.iter().all(|it| cursor.is_covered(&it.1))
    }

    /// Reads one page. Returns `None` if the nodes do not agree on its end times.
    pub(super) fn read(
        &self,
        feeds: &mut Feeds,
        level: ChangeLevel,
        cursor: &Cursor,
        room: usize,
    ) -> Option<Result<Page, ChangesError>> {
        if let [(node, resolved, _)] = &self.0[..] {
            return Some(feeds.read(node, resolved, level, cursor, room));
        }
        let reached: Vec<&Context> = self.0.iter().map(|it| &it.1.times).collect();
        let mut until = match self.cover(cursor) {
            true => changes::next_end(&cursor.times, &reached),
            false => self.meet(Some(&cursor.times)),
        };
        for _ in 0..ROUNDS {
            let read = |(node, resolved, filter): &(&Node, Resolved, Filter)| {
                let resolved = resolved.between(&cursor.times, &until);
                store::read(node, &resolved, cursor, filter, room, &mut feeds.violations)
            };
            let pages = match self.0.iter().map(read).collect() {
                Ok(pages) => pages,
                Err(error) => return Some(Err(error)),
            };
            match changes::join(pages, self.0.first()?.1.rules) {
                Ok(page) => {
                    store::check_order(&page, &mut feeds.violations);
                    return Some(Ok(page));
                }
                Err(sooner) => until = sooner,
            }
        }
        None
    }
}
