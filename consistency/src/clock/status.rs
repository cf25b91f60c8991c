//! The two times of a cluster, as one node reports them to its peers and to its caller.
//!
//! *Cluster time* orders writes and measures durations. It runs steadily and never goes back. *Calendar time* is the time that the wall
//! clocks of a majority of regions show now, and it can jump in either direction. The two are equal unless clocks are or were wrong.

use std::time::Duration;

/// The part of a heartbeat that describes the sender's wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockReport {
    /// The sender's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Whether the sender's cluster time is established, as opposed to being a guess after startup.
    pub is_established: bool,
    /// The jump of the wall clocks that the sender has not adopted yet.
    pub jump: Option<JumpSchedule>,
}

/// When cluster time adopts a jump of the wall clocks. All times are in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JumpSchedule {
    /// The current calendar time, which identifies the jump.
    pub calendar_ms: u64,
    /// The cluster time from which the jump counts as proven.
    pub due_ms: u64,
    /// The cluster time by which the durations that the adoption waits for have ended, or 0.
    pub held_ms: u64,
}

/// How a node's cluster time relates to calendar time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TimeStatus {
    /// How far cluster time is ahead of calendar time, in milliseconds. It is negative if cluster time is behind.
    pub lead_ms: i64,
    /// How far cluster time is ahead of the latest time that has certainly passed, in milliseconds. That time is not later than cluster
    /// time or calendar time. Irreversible actions, such as deleting an expired item, use it.
    pub unconfirmed_ms: u64,
    /// If calendar time has jumped ahead, the time until the node adopts it without an operator.
    pub jump_adopted_in: Option<Duration>,
    /// Whether the jump is proven, and its adoption waits only for durations that have started since the jump.
    pub is_jump_held: bool,
    /// How long cluster time needs to reach calendar time by running slightly faster or slower.
    pub converges_in: Duration,
    /// Whether the node has learned cluster time from its peers since startup. Until then, its time is a guess.
    pub is_established: bool,
    /// Whether the node has recent readings of the wall clocks of a majority of regions. Without them, it cannot adopt a jump.
    pub hears_majority: bool,
}
