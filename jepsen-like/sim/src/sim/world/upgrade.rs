//! The switch of the stored format in a running cluster, which follows the upgrade of its last node.
//!
//! Each node switches when it learns that all nodes read the new format. The nodes therefore switch one at a time, under the run's faults,
//! and without a restart. The older upgrade in `Profile::upgraded_us` instead takes effect at a node's next restart.

use hansa_consistency::configuration::{FORMAT_4, FORMAT_5, FORMAT_6};
use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_jepsen_check::random::Random;

use super::{Scheduled, World};
use crate::sim::profile::Profile;

/// The share of the runs that start in an older format, in permille.
const CHANCE: u64 = 200;

/// The time in which all nodes switch, in microseconds.
const SPREAD_US: u64 = 2_000_000;

/// The plan of an upgrade.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Upgrade {
    from: u8,
    begins_us: u64,
}

impl Upgrade {
    /// Decides whether the run of a seed has an upgrade. Format 6 changes nothing in the core, so most runs start in format 4.
    pub(in crate::sim) fn draw(
        seed: u64,
        profile: &Profile,
        needs_format_5: bool,
    ) -> Option<Upgrade> {
        let mut random = Random::new(seed ^ 0xf0a7);
        (random.chance(CHANCE) && profile.upgraded_us == 0).then(|| Upgrade {
            from: if random.chance(800) && !needs_format_5 {
                FORMAT_4
            } else {
                FORMAT_5
            },
            begins_us: random.between(profile.load_us / 5, profile.load_us * 3 / 5),
        })
    }

    /// The time at which a node switches. The order of the nodes differs between runs.
    fn time_of(self, node: NodeId) -> u64 {
        self.begins_us + Random::new(self.begins_us ^ u64::from(node.0)).below(SPREAD_US)
    }
}

impl World {
    /// The format that a node writes now.
    pub(in crate::sim) fn format_of(&self, node: NodeId) -> u8 {
        let pending = self.upgrade.filter(|it| self.now_us < it.time_of(node));
        pending.map_or(FORMAT_6, |it| it.from)
    }

    /// Gives a node its format at startup, and plans its switch.
    pub(super) fn start_format(&mut self, node: NodeId) {
        let format = self.format_of(node);
        self.deliver(node, Event::Format(format));
        if let Some(upgrade) = self.upgrade.filter(|_| format < FORMAT_6) {
            self.schedule(upgrade.time_of(node) - self.now_us, Scheduled::Switch(node));
        }
    }

    pub(super) fn switch_format(&mut self, node: NodeId) {
        self.note_drawn(format!("n{} switches to stored format {FORMAT_6}", node.0));
        self.deliver(node, Event::Format(FORMAT_6));
    }
}
