//! The switch of the stored format in a running cluster, which follows the upgrade of its last node.
//!
//! Each node switches when it learns that all nodes read the new format. The nodes therefore switch one at a time, under the run's faults,
//! and without a restart.

use hansa_consistency::configuration::{FORMAT_6, FORMAT_7};
use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_jepsen_check::random::Random;

use super::{Scheduled, World};
use crate::sim::profile::Profile;

/// The share of the runs that start in the format of the previous release, in permille.
const CHANCE: u64 = 200;

/// The time in which all nodes switch, in microseconds.
const SPREAD_US: u64 = 2_000_000;

/// The plan of an upgrade.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Upgrade {
    begins_us: u64,
}

impl Upgrade {
    /// Decides whether the run of a seed has an upgrade.
    pub(in crate::sim) fn draw(seed: u64, profile: &Profile) -> Option<Upgrade> {
        let mut random = Random::new(seed ^ 0xf0a7);
        random.chance(CHANCE).then(|| Upgrade {
            begins_us: random.between(profile.load_us / 5, profile.load_us * 3 / 5),
        })
    }

    /// The time at which a node switches. The order of the nodes differs between runs.
    fn time_of(self, node: NodeId) -> u64 {
        self.begins_us + Random::new(self.begins_us ^ u64::from(node.0)).below(SPREAD_US)
    }
}

impl World {
    /// Whether all nodes have the new format at this time.
    pub(in crate::sim) fn has_switched_by(&self, time_us: u64) -> bool {
        self.upgrade
            .is_none_or(|it| it.begins_us + SPREAD_US <= time_us)
    }

    /// Gives a node its format at startup, and plans its switch.
    pub(super) fn start_format(&mut self, node: NodeId) {
        let switch_us = self.upgrade.map(|it| it.time_of(node));
        match switch_us.filter(|it| *it > self.now_us) {
            Some(switch_us) => {
                self.deliver(node, Event::Format(FORMAT_6));
                self.schedule(switch_us - self.now_us, Scheduled::Switch(node));
            }
            None => self.deliver(node, Event::Format(FORMAT_7)),
        }
    }

    pub(super) fn switch_format(&mut self, node: NodeId) {
        self.note_drawn(format!("n{} switches to stored format {FORMAT_7}", node.0));
        self.deliver(node, Event::Format(FORMAT_7));
    }
}
