//! Follows the changes of the register keyspace from the start of its history (D2 and D4).

use std::collections::BTreeSet;

use hansa_consistency::changes::{self, Cursor, Filter};
use hansa_consistency::clock::Hlc;
use hansa_consistency::gap::Gap;
use hansa_consistency::key::{NodeId, RegionId, Row};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::quorum::is_majority;
use hansa_consistency::request::ChangeLevel;

use super::Checked;
use super::driver::Driver;
use super::session::Acknowledged;
use crate::sim::clients::REGISTERS;
use crate::sim::world::World;

/// The reader of a change stream. Its nodes must hold all shards.
pub(super) struct Stream {
    level: ChangeLevel,
    /// The region that D4 excludes.
    pub(super) evicted: Option<RegionId>,
    /// `None` before the first read.
    cursor: Option<Cursor>,
    delivered: BTreeSet<Row>,
    lost: Vec<(RegionId, Gap)>,
}

impl Stream {
    pub(super) fn new(level: ChangeLevel) -> Stream {
        Stream {
            level,
            evicted: None,
            cursor: None,
            delivered: BTreeSet::new(),
            lost: Vec::new(),
        }
    }

    /// Reads one page. Does nothing while the node is down, has unsynced writes, or is behind the cursor.
    pub(super) fn read(&mut self, world: &World, id: NodeId) -> Checked {
        let Some(node) = world.nodes.get(&id).filter(|it| it.disk.is_clean()) else {
            return Ok(());
        };
        let (replica, now) = (node.replica.as_ref(), node.now(world.now_us));
        let resolved = replica.and_then(|it| it.resolved_times(now, REGISTERS, self.level).ok());
        let Some(resolved) = resolved else {
            return Ok(());
        };
        let start = || Cursor::now(&resolved).before(Hlc::ZERO);
        let cursor = self.cursor.clone().unwrap_or_else(start);
        if !cursor.is_covered(&resolved) {
            return Ok(());
        }
        let filter = Filter::all(&resolved);
        let page = changes::read(&node.disk, &resolved, (&cursor, &filter), None, usize::MAX)
            .map_err(|error| format!("D2: node {} rejects {cursor:?}: {error}", id.0))?;
        for change in page.changes {
            if self.level.is_stable()
                && let Some(region) = self.region_without(world, &change.row)
            {
                return Err(format!(
                    "D4: node {} delivers {change:?}, which no majority in region {} stores",
                    id.0, region.0
                ));
            }
            self.delivered.insert(change.row);
        }
        self.lost.extend(page.lost);
        self.cursor = Some(page.cursor);
        Ok(())
    }

    /// Finds a region that is not evicted, and in which no majority of the replicas stores a row.
    fn region_without(&self, world: &World, row: &Row) -> Option<RegionId> {
        let has = |id: NodeId| {
            let node = world.nodes.get(&id);
            node.is_some_and(|it| matches!(it.disk.get(Family::Data, row.as_bytes()), Ok(Some(_))))
        };
        let mut regions = world.topology().replicas(row.shard()).into_iter();
        let found = regions.find(|it| Some(it.0) != self.evicted && !is_majority(&it.1, has));
        found.map(|it| it.0)
    }

    pub(super) fn has_delivered(&self, row: &Row) -> bool {
        self.delivered.contains(row)
    }

    /// Reads at a node until the stream has delivered a row.
    pub(super) fn await_row(
        &mut self,
        driver: &mut Driver<'_>,
        node: NodeId,
        row: &Row,
    ) -> Checked {
        let level = self.level;
        let goal = format!("the delivery of {row:?} at {level:?} by node {}", node.0);
        driver.require(&goal, |driver| {
            self.read(driver.world, node)?;
            Ok(self.has_delivered(row))
        })
    }

    /// Reads at a node until D2 holds. Call this after the faults have ended.
    pub(super) fn finish(mut self, driver: &mut Driver<'_>, node: NodeId) -> Checked {
        driver.repeat(|driver| {
            self.read(driver.world, node)?;
            Ok(driver.acknowledged.iter().all(|it| self.accounts_for(it)))
        })?;
        match driver.acknowledged.iter().find(|it| !self.accounts_for(it)) {
            None => Ok(()),
            Some(write) => Err(format!(
                "D2: the stream at node {} has neither delivered {write:?} nor reported its loss; it has reported {:?}, and is at {:?}",
                node.0, self.lost, self.cursor
            )),
        }
    }

    fn accounts_for(&self, write: &Acknowledged) -> bool {
        let covers = |(region, gap): &(RegionId, Gap)| {
            *region == write.region && gap.from < write.hlc && write.hlc <= gap.to
        };
        self.has_delivered(&write.row) || self.lost.iter().any(covers)
    }
}
