//! Simulated continuous backups, which read the logs of a keyspace from their beginning and switch between nodes.
//!
//! A backup at level `eventual` saves the changes for R15 and R16. A backup at level `stable` only checks R7. A simulated backup takes no
//! full backups, so it stops if no node has the history after its cursor.

use std::collections::BTreeMap;

use hansa_consistency::changes::{self, Cursor, Filter, LoggedChange, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::{ChangeLevel, Found};
use hansa_jepsen_check::random::Random;

use super::facts::Facts;
use super::{Surroundings, page_bytes, stable};
use crate::sim::node::Node;

/// A change in a backup.
#[derive(Clone, Debug)]
pub(in crate::sim) struct Saved {
    pub(in crate::sim) change: LoggedChange,
    /// The region that logged the change.
    pub(super) region: RegionId,
    /// The timestamp of the log entry.
    pub(in crate::sim) entry: Hlc,
}

/// The changes of each row, in the order in which they were read.
pub(in crate::sim) type SavedRows = BTreeMap<Row, Vec<Saved>>;

/// One backup of one keyspace.
#[derive(Debug)]
pub(super) struct Backup {
    pub(super) keyspace: KeyspaceId,
    level: ChangeLevel,
    random: Random,
    at: NodeId,
    cursor: Option<Cursor>,
    pub(super) rows: SavedRows,
    /// Whether a page has reported lost writes.
    has_gap: bool,
    pub(super) violations: Vec<String>,
}

impl Saved {
    fn decode(change: &RowChange) -> Option<Saved> {
        let Found::Value(record) = &change.found else {
            return None;
        };
        Some(Saved {
            change: LoggedChange::from_record(record).ok()?,
            region: change.region?,
            entry: change.logged,
        })
    }
}

impl Backup {
    pub(super) fn new(seed: u64, keyspace: KeyspaceId, level: ChangeLevel) -> Backup {
        let number = 2 * u64::from(keyspace.0) + u64::from(level == ChangeLevel::Stable);
        Backup {
            keyspace,
            level,
            random: Random::new(seed.rotate_left(29) ^ 0xbac0 ^ number),
            at: NodeId(0),
            cursor: None,
            rows: BTreeMap::new(),
            has_gap: false,
            violations: Vec::new(),
        }
    }

    /// Reads one page in some of the rounds, and sometimes switches to another node.
    pub(super) fn read(&mut self, world: &Surroundings<'_>, facts: &Facts) {
        if self.random.chance(700) {
            return;
        }
        let room = match self.random.chance(400) {
            true => usize::MAX,
            false => page_bytes(&mut self.random),
        };
        let tip = world.tip(self.at, self.keyspace, self.level);
        let is_served = tip.is_some_and(|it| self.read_page(world, facts, &it, room));
        if self.random.chance(if is_served { 200 } else { 500 }) {
            let ids: Vec<NodeId> = world.nodes.keys().copied().collect();
            self.at = self.random.pick(&ids).copied().unwrap_or(self.at);
        }
    }

    /// Lets a backup at level `eventual` read to the end of the idle cluster. Returns the node that served it, if any node could.
    pub(super) fn catch_up<'a>(
        &mut self,
        world: &'a Surroundings<'_>,
        facts: &Facts,
    ) -> Option<(&'a Node, Resolved)> {
        let (keyspace, level) = (self.keyspace, self.level);
        let ids = world
            .nodes
            .keys()
            .filter(|_| level == ChangeLevel::Eventual);
        let mut tips = ids.filter_map(|it| world.tip(*it, keyspace, level));
        tips.find(|it| world.is_sound(it) && self.read_page(world, facts, it, usize::MAX))
    }

    /// Reads to the end of the idle cluster. Returns all changes, unless a restore would report that some are missing.
    pub(super) fn archive(&mut self, world: &Surroundings<'_>, facts: &Facts) -> Option<SavedRows> {
        self.catch_up(world, facts)?;
        (!self.has_gap).then(|| self.rows.clone())
    }

    /// Returns whether the node has served a page.
    fn read_page(
        &mut self,
        world: &Surroundings<'_>,
        facts: &Facts,
        (node, resolved): &(&Node, Resolved),
        room: usize,
    ) -> bool {
        let cursor = &*(self.cursor).get_or_insert_with(|| Cursor::at(resolved, Hlc::ZERO));
        let resolved = resolved.for_backup(&cursor.times);
        if cursor.predates_store(&resolved).is_some() || !cursor.is_covered(&resolved) {
            return false;
        }
        let filter = Filter::all(&resolved);
        let Ok(page) = changes::read_log(&node.disk, &resolved, (cursor, &filter), room) else {
            return false;
        };
        self.cursor = Some(page.cursor);
        self.has_gap |= !page.lost.is_empty();
        for change in page.changes {
            self.take(world, facts, change);
        }
        true
    }

    fn take(&mut self, world: &Surroundings<'_>, facts: &Facts, change: RowChange) {
        let Some(saved) = Saved::decode(&change) else {
            self.violations
                .push(format!("R15: {change:?} is not a logged change"));
            return;
        };
        if self.level == ChangeLevel::Eventual {
            self.rows.entry(change.row).or_default().push(saved);
        } else if saved.change.state.stamp().is_some()
            && let Some(node) =
                stable::replica_without(world, facts, &change.row, &saved.change.state.etag())
        {
            self.violations.push(format!(
                "R7: node {} lacks {saved:?}, which a backup read at node {} at {} ms",
                node.0,
                self.at.0,
                world.now_us / 1000
            ));
        }
    }
}
