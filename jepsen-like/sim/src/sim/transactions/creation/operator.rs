//! The operator makes the keyspace `strong_only`, creates and drops indexes, and removes the duplicates that a check finds.

use std::collections::BTreeSet;
use std::sync::Arc;

use hansa_consistency::configuration::{Change, Configuration};
use hansa_consistency::key::Row;
use hansa_consistency::topology::{Mixing, Topology};

use super::catalog::{Catalog, Check, configuration_of, is_strong_only};
use super::monitor::{Duplicate, Method};
use super::operations::Kind;
use super::workload::SHARED_ROWS;
use super::{CHANGE_US, Creation};
use crate::sim::transactions::hosts::Host;
use crate::sim::transactions::report::Count;
use crate::sim::transactions::unique::KEYSPACE;
use crate::sim::world::World;

/// The time between two proposals of the operator, in microseconds.
const PROPOSE_EVERY_US: u64 = 400_000;
/// The number of times that the operator lists the duplicates. Any duplicates that remain must stay reported.
const LISTINGS_MAX: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Operator {
    next_proposal_us: u64,
    /// The number of changes in the newest catalog, and the time of the next change in microseconds.
    next_change: (u32, u64),
    cleanup: Cleanup,
    listings: u32,
}

/// The step of the removal of duplicates. The numbers are those of operations.
#[derive(Debug, Default)]
enum Cleanup {
    #[default]
    Idle,
    Listing(usize),
    /// The first row of the duplicate gives up its value.
    Removing(usize, Duplicate),
    /// A third row tries to take the value, which the second row still has.
    Taking(usize),
    /// The operator proposes the next round for the index with this number and check.
    Restarting(u32, Check),
}

impl Operator {
    /// Whether the operator has duplicates left to remove under this catalog.
    pub(super) fn is_busy(&self, catalog: &Catalog) -> bool {
        !matches!(self.cleanup, Cleanup::Idle)
            || (catalog.violated().is_some() && self.listings < LISTINGS_MAX)
    }
}

fn make_strong_only(known: &Configuration) -> Change {
    let mut topology = Topology::clone(&known.topology);
    topology.keyspaces[usize::from(KEYSPACE.0)].mixing = Mixing::StrongOnly;
    Change::Topology {
        topology: Arc::new(topology),
        description: "strong_only".into(),
        given_up: BTreeSet::new(),
        max_rate: None,
    }
}

impl Creation {
    pub(super) fn run_operator(&mut self, world: &mut World, hosts: &[Host]) {
        let (now_us, settings) = (world.now_us, self.settings);
        let Some(newest) = world.barriers.newest.clone() else {
            return self.request_change(world, hosts, Change::DefaultLevels("empty".into()));
        };
        let catalog = Catalog::of(&newest);
        if self.operator.next_change.0 < catalog.changes {
            let pause_us = self.random.below(3 * CHANGE_US);
            self.operator.next_change = (catalog.changes, now_us + pause_us);
        }
        let is_due = now_us >= settings.index_us.max(self.operator.next_change.1);
        let change = match is_strong_only(&newest) {
            false if now_us >= settings.strong_only_us => make_strong_only(&newest),
            true if is_due && self.has_changes_left(&catalog) => self.draw_change(catalog),
            _ => return self.clean_up(world, hosts, catalog),
        };
        self.request_change(world, hosts, change);
    }

    pub(super) fn has_changes_left(&self, catalog: &Catalog) -> bool {
        catalog.changes <= self.settings.further_changes || catalog.is_empty()
    }

    /// Creates an index or drops one. The catalog has at most two.
    fn draw_change(&mut self, catalog: Catalog) -> Change {
        let numbers = catalog.numbers();
        let drops = numbers.len() > 1 || self.random.chance(500);
        match self.random.pick(&numbers).filter(|_| drops) {
            Some(number) => catalog.drop_index(*number),
            None => catalog.create_index(),
        }
    }

    /// Proposes a change of the newest configuration at a node that knows it.
    fn request_change(&mut self, world: &mut World, hosts: &[Host], change: Change) {
        if world.now_us < self.operator.next_proposal_us {
            return;
        }
        let avoided = self.faults.victim.filter(|_| hosts.len() > 2);
        let avoided = avoided.filter(|_| world.now_us < world.profile.load_us);
        let mut current = hosts.to_vec();
        current.retain(|it| {
            let known = configuration_of(&world.nodes[&it.node]);
            known == world.barriers.newest.as_ref() && Some(it.node) != avoided
        });
        if let Some(&host) = self.random.pick(&current) {
            self.operator.next_proposal_us = world.now_us + PROPOSE_EVERY_US;
            self.propose(world, host, change);
        }
    }

    fn clean_up(&mut self, world: &mut World, hosts: &[Host], catalog: Catalog) {
        let (is_busy, now_us) = (self.operator.is_busy(&catalog), world.now_us);
        let result = |number: usize| self.operations[number].result(now_us);
        self.operator.cleanup = match &self.operator.cleanup {
            Cleanup::Idle if is_busy => self.list_duplicates(world, hosts),
            Cleanup::Idle => return,
            Cleanup::Listing(number) | Cleanup::Removing(number, _) | Cleanup::Taking(number)
                if result(*number).is_none() =>
            {
                return;
            }
            &Cleanup::Listing(number) if result(number) == Some(Ok(())) => {
                self.remove_duplicate(world, number, &catalog)
            }
            Cleanup::Removing(number, duplicate) if result(*number) == Some(Ok(())) => {
                let (host, duplicate) = (self.operations[*number].host, duplicate.clone());
                self.take_duplicated_value(world, host, &duplicate)
            }
            &Cleanup::Restarting(index, check) if catalog.check(index) == Some(check) => {
                let restart = catalog.set_check(index, Check::running(check.round + 1));
                return self.request_change(world, hosts, restart);
            }
            _ => Cleanup::Idle,
        };
    }

    fn list_duplicates(&mut self, world: &mut World, hosts: &[Host]) -> Cleanup {
        let host = self.random.pick(hosts).copied();
        let is_informed = |it: &Host| self.applied_catalog(*it).violated().is_some();
        match host.filter(is_informed) {
            Some(host) => Cleanup::Listing(self.start(world, host, Kind::Snapshot)),
            None => Cleanup::Idle,
        }
    }

    /// Deletes or changes one row of a listed duplicate, or starts the next round if the list is empty.
    fn remove_duplicate(
        &mut self,
        world: &mut World,
        listing: usize,
        catalog: &Catalog,
    ) -> Cleanup {
        self.operator.listings += 1;
        let listing = &self.operations[listing];
        let host = listing.host;
        let Some(mut duplicate) = world.barriers.duplicates(&listing.found).pop() else {
            let violated = catalog.violated();
            return violated.map_or(Cleanup::Idle, |(index, check)| {
                Cleanup::Restarting(index, check)
            });
        };
        if !host.is_running(world) {
            return Cleanup::Idle;
        }
        if self.random.chance(500) {
            duplicate.rows.reverse();
        }
        let row = duplicate.rows[0].clone();
        let kind = match self.random.chance(500) {
            true => Kind::Delete(row),
            false => Kind::Put(row, self.fresh_value(), Method::Transaction),
        };
        Cleanup::Removing(self.start(world, host, kind), duplicate)
    }

    fn take_duplicated_value(
        &mut self,
        world: &mut World,
        host: Host,
        duplicate: &Duplicate,
    ) -> Cleanup {
        world.barriers.counts.add(Count::DuplicateRemoved);
        let mut others: Vec<Row> = self.rows[SHARED_ROWS].to_vec();
        others.retain(|it| !duplicate.rows.contains(it));
        match self.random.pick(&others).filter(|_| host.is_running(world)) {
            Some(row) => {
                let put = Kind::Put(row.clone(), duplicate.field, Method::Transaction);
                Cleanup::Taking(self.start(world, host, put))
            }
            None => Cleanup::Idle,
        }
    }
}
