//! Simulated feeds. They run the core's [`Tail`] as a node does, with small limits, and check R13.
//!
//! A simulated disk has no snapshots, so a feed moves to a new tip only while its node has no unsynced writes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hansa_consistency::changes::{ChangesError, Cursor, Filter, Page, Tail};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::session::Context;
use hansa_jepsen_check::random::Random;

use super::{Surroundings, page_bytes, store};
use crate::sim::node::Node;

/// The largest number of pages that a tail caches.
const PAGES_MAX: usize = 24;

/// Identifies a feed.
pub(super) type FeedKey = (NodeId, KeyspaceId, ChangeLevel);

#[derive(Debug)]
struct Tip(Resolved);

impl AsRef<Resolved> for Tip {
    fn as_ref(&self) -> &Resolved {
        &self.0
    }
}

#[derive(Debug)]
struct Feed {
    /// Identifies the node's process. A feed does not survive a restart.
    process: (u64, Hlc),
    tail: Tail<Tip>,
    /// The checker's own list of the latest pages since the tail was restarted, each with the timestamps at which it begins.
    pages: VecDeque<(Context, Arc<Page>)>,
    /// The timestamps up to which the store could be read at the last tip. They are behind the tip while the stream pauses for a region.
    readable: Context,
}

/// The feeds of all nodes.
#[derive(Debug)]
pub(super) struct Feeds {
    random: Random,
    all: BTreeMap<FeedKey, Feed>,
    pub(super) violations: Vec<String>,
}

impl Feeds {
    pub(super) fn new(seed: u64) -> Feeds {
        Feeds {
            random: Random::new(seed ^ 0xfeed),
            all: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    /// Stops the feeds that no reader uses.
    pub(super) fn retain(&mut self, is_used: impl Fn(&FeedKey) -> bool) {
        self.all.retain(|key, _| is_used(key));
    }

    /// Moves a feed to its node's current tip, if there is one.
    pub(super) fn follow(&mut self, world: &Surroundings<'_>, key: FeedKey) {
        if let Some((node, resolved)) = world.some_shards(key.0, key.1, key.2) {
            self.advance(node, resolved, key.2);
        }
    }

    /// Reads a page as a node does: from the feed's cache if possible, and otherwise from the store.
    pub(super) fn read(
        &mut self,
        node: &Node,
        resolved: &Resolved,
        level: ChangeLevel,
        cursor: &Cursor,
        room: usize,
    ) -> Result<Page, ChangesError> {
        self.advance(node, resolved.clone(), level);
        let (filter, wrong) = (Filter::all(resolved), &mut self.violations);
        let feed = self.all.get(&(node.id, resolved.keyspace, level));
        match feed.and_then(|it| it.cached(cursor, &filter, room, wrong)) {
            Some(page) => Ok(page),
            None => store::read(node, resolved, cursor, &filter, room, wrong),
        }
    }

    fn advance(&mut self, node: &Node, resolved: Resolved, level: ChangeLevel) {
        let (key, random) = ((node.id, resolved.keyspace, level), &mut self.random);
        let process = (node.life, node.greeted);
        if self.all.get(&key).is_some_and(|it| it.process != process) {
            self.all.remove(&key);
        }
        let feed = self.all.entry(key).or_insert_with(|| Feed {
            process,
            tail: Tail::new(
                random.between(1, PAGES_MAX as u64) as usize,
                random.below(20_000) as usize,
            ),
            pages: VecDeque::new(),
            readable: Context::new(),
        });
        let (tip, wrong) = (Arc::new(Tip(resolved)), &mut self.violations);
        if feed.go_to(node, &tip, page_bytes(random), wrong).is_none() {
            feed.tail.restart(Some(Arc::clone(&tip)));
            feed.pages.clear();
            feed.readable.clone_from(&tip.0.times);
        }
        // The readers follow whole keyspaces, so this also tests the cache with a filter.
        let index = random.below(feed.pages.len() as u64) as usize;
        if let Some((times, _)) = feed.pages.get(index).filter(|_| random.chance(200)) {
            let mut filter = Filter::all(&tip.0);
            filter.shards.retain(|_| random.chance(500));
            let cursor = Cursor {
                times: times.clone(),
                place: None,
            };
            feed.cached(&cursor, &filter, page_bytes(random), wrong);
        }
    }
}

impl Feed {
    /// Adds the pages up to a tip. Returns `None` if the feed must restart there.
    fn go_to(
        &mut self,
        node: &Node,
        tip: &Arc<Tip>,
        room: usize,
        wrong: &mut Vec<String>,
    ) -> Option<()> {
        let (resolved, all) = (&tip.0, Filter::all(&tip.0));
        loop {
            let from = self.tail.position(resolved)?;
            let read = store::read(node, resolved, &from, &all, room, wrong);
            let page = match from.skip_to(resolved, None) {
                Some(page) => {
                    let is_damaged = matches!(read, Err(ChangesError::Damaged(_)));
                    if read.as_ref() != Ok(&page) && !is_damaged {
                        wrong.push(format!(
                            "R13: a feed skips to {page:?}, but the store has {read:?}"
                        ));
                    }
                    page
                }
                None => read.ok()?,
            };
            let page = Arc::new(page);
            self.add(tip, from.times, &page, wrong);
            if !page.more {
                self.readable.clone_from(&page.cursor.times);
                return Some(());
            }
            // A node also serves readers between two tips. This reader has room for only the page before the new one.
            if let Some((times, _)) = self.pages.iter().nth_back(1) {
                let cursor = Cursor {
                    times: times.clone(),
                    place: None,
                };
                self.cached(&cursor, &all, 0, wrong);
            }
        }
    }

    fn add(&mut self, tip: &Arc<Tip>, from: Context, page: &Arc<Page>, wrong: &mut Vec<String>) {
        let before = self.tail.tip().map_or(&tip.0, |it| &it.0);
        if page.again || before.shards != tip.0.shards {
            wrong.push(format!(
                "R13: a feed continues with {page:?}, although its node has gone back or reads other shards"
            ));
        }
        let concerns_all =
            !page.lost.is_empty() || before.without_quorum() != tip.0.without_quorum();
        if !self.tail.add(tip, page) && concerns_all {
            wrong.push(format!(
                "R13: a feed does not wake all readers for {page:?}"
            ));
        }
        if from != page.cursor.times {
            self.pages.push_back((from, Arc::clone(page)));
        }
        if self.pages.len() > PAGES_MAX {
            self.pages.pop_front();
        }
    }

    /// Takes a page from the cache, if the cursor can use the cache.
    fn cached(
        &self,
        cursor: &Cursor,
        filter: &Filter,
        room: usize,
        wrong: &mut Vec<String>,
    ) -> Option<Page> {
        let page = self.tail.cached(cursor, room)?.page(filter);
        let expected = self.expected(cursor, &page.cursor.times, filter);
        if expected.as_ref() != Some(&page) {
            wrong.push(format!(
                "R13: after {cursor:?}, a feed returns {page:?} instead of {expected:?}"
            ));
        }
        Some(page)
    }

    /// The page that the cache must return between a cursor and some later timestamps. `None` if it must not return such a page.
    fn expected(&self, cursor: &Cursor, until: &Context, filter: &Filter) -> Option<Page> {
        let mut all = Page::empty(cursor.clone());
        let mut unread = self.pages.iter().skip_while(|it| it.0 != cursor.times);
        for (_, page) in unread.by_ref() {
            let before = all.changes.len();
            let followed = page.changes.iter().filter(|it| filter.passes(&it.row));
            all.changes.extend(followed.cloned());
            if all.changes.len() > before {
                all.seen.join(&page.seen);
            }
            all.lost.extend(&page.lost);
            all.cursor.times.clone_from(&page.cursor.times);
            if page.cursor.times == *until {
                break;
            }
        }
        all.more = unread.next().is_some();
        // A reader that is left to wait must have everything that the store had at the tip.
        let has_all = until.covers(&self.readable) && until.stage() >= self.readable.stage();
        ((all.more || has_all) && cursor.place.is_none()).then_some(all)
    }
}
