//! Runs with one fault that lasts longer than the stable timestamp waits for a replica. Random faults end sooner.
//!
//! Consecutive seeds cycle through four faults. `stable` change streams must continue during the first two (R14), and must not get ahead
//! of the affected replicas during the other two (R7).

use hansa_consistency::replica::Retention;
use hansa_jepsen_check::nemesis::{Action, NodeIndex};
use hansa_jepsen_check::random::Random;

use super::focus::Setup;
use super::network::CUT;
use super::profile::{Faults, Profile};
use super::world::{Scheduled, World};

/// The start of the fault, in microseconds of run time. It leaves time to decide the first configuration, which needs all nodes.
const BEGINS_US: u64 = 4_000_000;

/// The duration of the load, in microseconds. Faults heal four seconds later, so the fault lasts equally long.
const LOAD_US: u64 = 22_000_000;

/// The number of regions, and the number of replicas in a region that has several.
const SIZE: usize = 3;

/// Sets up a run with a light load, readers, and no random faults.
pub(super) fn setup(mut profile: Profile, seed: u64, random: &mut Random) -> Setup {
    (profile.regions, profile.processes) = (SIZE as u8, 3);
    (profile.load_us, profile.think_us) = (LOAD_US, 300_000);
    (profile.upgraded_us, profile.stays_connected) = (0, false);
    profile.faults = Faults::default();
    profile.retention = Retention::default();
    profile.add_readers_with_history(0);
    let outage = match seed % 4 {
        0 => failed_minority(&mut profile, random),
        1 => failed_region(&mut profile),
        2 => deaf_majority(&mut profile),
        _ => one_way_cut(&mut profile),
    };
    Setup {
        outage,
        ..Setup::from(profile)
    }
}

/// Schedules the actions of an outage. Call this before the run starts.
pub(super) fn schedule(world: &mut World, outage: &[Action]) {
    if !outage.is_empty() {
        world.note_drawn(format!("after {BEGINS_US} us: {outage:?}"));
    }
    for action in outage {
        world.schedule(BEGINS_US, Scheduled::Drawn(*action));
    }
}

/// One replica in the first region, and in some other regions, is killed, cut off from all nodes, or cut off from the other regions.
fn failed_minority(profile: &mut Profile, random: &mut Random) -> Vec<Action> {
    profile.replicas = SIZE as u16;
    let mut actions = Vec::new();
    for region in 0..SIZE {
        let node = region * SIZE + random.below(SIZE as u64) as usize;
        if region > 0 && random.chance(500) {
            continue;
        }
        let keeps_neighbors = match random.below(3) {
            0 => {
                actions.push(Action::Kill(node));
                continue;
            }
            kind => kind == 1,
        };
        for other in others(node).filter(|it| !keeps_neighbors || it / SIZE != region) {
            actions.extend([
                Action::Wire(other, node, CUT),
                Action::Wire(node, other, CUT),
            ]);
        }
    }
    actions
}

/// The last region is down. One keyspace is stored only in the other regions.
fn failed_region(profile: &mut Profile) -> Vec<Action> {
    profile.replicas = 1;
    (profile.idle_shards, profile.idle_regions) = (2, SIZE - 1);
    vec![Action::Kill(SIZE - 1)]
}

/// Two replicas of the second region receive nothing. Their heartbeats still arrive, so the other nodes keep resolving their timestamps.
fn deaf_majority(profile: &mut Profile) -> Vec<Action> {
    // The clients stay in the first region, because an uncommitted write at a deaf replica would stop all streams.
    (profile.replicas, profile.hop, profile.recipe.hop) = (SIZE as u16, 0, None);
    let cut = |node: NodeIndex| others(node).map(move |it| Action::Wire(it, node, CUT));
    [SIZE + 1, SIZE + 2].into_iter().flat_map(cut).collect()
}

/// The second region gets the first region's writes only late, through the third region.
fn one_way_cut(profile: &mut Profile) -> Vec<Action> {
    profile.replicas = 1;
    vec![Action::Wire(0, 1, CUT)]
}

/// All nodes but one, in a cluster with several replicas per region.
fn others(node: NodeIndex) -> impl Iterator<Item = NodeIndex> {
    (0..SIZE * SIZE).filter(move |it| *it != node)
}
