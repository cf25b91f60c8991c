//! Runs that follow a fixed sequence of faults and requests, for rules that random faults almost never reach.
//!
//! Consecutive seeds cycle through the sequences, except for `failover.rs`, which has its own focus. The seed also selects the nodes, the
//! pauses, the clock skew and the message faults. A violation of the property `sequences` names one of these rules:
//!
//! - D1: a session reads its own write at `session` and at `strong`, unless it receives `SESSION_LOST` after a data loss.
//! - D2: after the faults, a change stream has delivered each acknowledged write, or has reported a loss that covers the write.
//! - D3: each request, delivery and configuration change that a sequence requires succeeds within 30 seconds, or within the sequence's
//!   own shorter limit.
//! - D4: a `stable` stream delivers only writes that a majority of the replicas stores in every region that is not evicted.
//! - D5: a region in which all disks are full acknowledges no put.
//!
//! | File in `sequences/` | Contents |
//! | --- | --- |
//! | `driver.rs` | Faults, waits and configuration changes |
//! | `session.rs` | Writes and reads, and D1 |
//! | `stream.rs` | The reader of a change stream, and D2 and D4 |
//! | All other files | One sequence each |

mod deaf_writer;
mod driver;
mod eviction;
mod failed_replica;
mod failover;
mod full_disk;
mod late_writer;
mod lost_disk;
mod mixing;
mod rollback;
mod session;
mod stream;

use hansa_jepsen_check::workload::Workload;

use self::driver::Driver;
use super::focus::Setup;
use super::network::Weather;
use super::outages::{self, Outage};
use super::profile::{Profile, Shape, WHOLE_HISTORY};
use super::world::World;

/// The time in which the nodes start and decide their first configuration, in microseconds.
const STARTUP_US: u64 = 4_000_000;

/// The error describes the first violation, which ends the sequence.
type Checked<T = ()> = Result<T, String>;

/// A sequence of faults and requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sequence {
    Mixing,
    Rollback,
    LateWriter,
    Eviction,
    DeafWriter,
    FullDisk,
    FailedReplica,
    LostDisk,
    Failover,
}

/// Sets up the run of a seed. A sequence needs its own cluster, so no shape applies.
pub(super) fn setup(seed: u64) -> Setup {
    let sequence = match seed % 8 {
        1 => Sequence::Mixing,
        2 => Sequence::Rollback,
        3 => Sequence::LateWriter,
        4 => Sequence::Eviction,
        5 => Sequence::DeafWriter,
        6 => Sequence::FullDisk,
        7 => Sequence::FailedReplica,
        _ => Sequence::LostDisk,
    };
    setup_of(sequence, seed)
}

/// Like [`setup`], for a given sequence.
pub(super) fn setup_of(sequence: Sequence, seed: u64) -> Setup {
    let mut profile = Profile::of(seed, Some(Shape::Busy));
    outages::adapt(&mut profile);
    (profile.replicas, profile.processes, profile.load_us) = (1, 0, STARTUP_US);
    (profile.retention.history, profile.whole_trace) = (WHOLE_HISTORY, false);
    profile.recipe = Workload::Register.recipe();
    let mut outage = Outage::without_faults(usize::from(sequence == Sequence::LateWriter));
    match sequence {
        Sequence::Mixing | Sequence::Rollback | Sequence::LateWriter => {}
        Sequence::Eviction => {
            // The world follows evictions only in runs with rebalancing. It proposes no topology once the load has ended.
            (profile.replicas, profile.evicts, profile.move_us) = (3, true, profile.load_us);
        }
        Sequence::FullDisk => profile.replicas = 3,
        // The network must drop only the one request.
        Sequence::LostDisk => profile.weather = Weather::default(),
        // These sequences depend on the timing of seals, which message faults would change.
        Sequence::DeafWriter | Sequence::FailedReplica => {
            (profile.replicas, profile.weather) = (3, Weather::default());
        }
        Sequence::Failover => outage = failover::adapt(&mut profile, seed),
    }
    Setup {
        outage,
        sequence: Some(sequence),
        ..Setup::from(profile)
    }
}

impl Sequence {
    /// Plays the sequence in a world that has not started yet.
    pub(super) fn play(self, world: &mut World, seed: u64) -> Checked {
        world.run_until(STARTUP_US);
        let driver = &mut Driver::new(world, seed);
        // The first configuration needs a ballot in which no message to or from any node is lost.
        driver.world.network.calm();
        driver.await_first_configuration()?;
        driver
            .world
            .network
            .set_weather(driver.world.profile.weather);
        match self {
            Sequence::Mixing => mixing::play(driver),
            Sequence::Rollback => rollback::play(driver),
            Sequence::LateWriter => late_writer::play(driver),
            Sequence::Eviction => eviction::play(driver),
            Sequence::DeafWriter => deaf_writer::play(driver),
            Sequence::FullDisk => full_disk::play(driver),
            Sequence::FailedReplica => failed_replica::play(driver),
            Sequence::LostDisk => lost_disk::play(driver),
            Sequence::Failover => failover::play(driver, seed),
        }
    }
}
