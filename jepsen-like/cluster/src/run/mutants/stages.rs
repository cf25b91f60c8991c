//! Fixed fault sequences whose order and timing a random plan rarely produces.
//!
//! All sequences use three regions, A, B and C, with one node each.

use std::time::Duration;

use hansa_jepsen_check::nemesis::{Action, Data, Disk, Nemesis, NodeIndex, Planned, Wire};

const A: NodeIndex = 0;
const B: NodeIndex = 1;
const C: NodeIndex = 2;

/// A builder for a fixed fault sequence.
#[derive(Default)]
struct Stage(Vec<Planned>);

impl Stage {
    /// Begins a fault with these actions, `ms` milliseconds after the load starts and after all earlier actions.
    fn begin(self, ms: u64, of: Nemesis, actions: &[Action]) -> Stage {
        let first = self.0.len();
        let mut stage = self.then(ms, of, actions);
        if let Some(planned) = stage.0.get_mut(first) {
            planned.begins = true;
        }
        stage
    }

    /// Continues or ends a fault with these actions.
    fn then(mut self, ms: u64, of: Nemesis, actions: &[Action]) -> Stage {
        let planned = |action: &Action| Planned {
            at: Duration::from_millis(ms),
            action: *action,
            of,
            begins: false,
        };
        self.0.extend(actions.iter().map(planned));
        self
    }
}

/// Sets both directions between two nodes.
fn between(a: NodeIndex, b: NodeIndex, wire: Wire) -> [Action; 2] {
    [Action::Wire(a, b, wire), Action::Wire(b, a, wire)]
}

/// Sets all directions between C and the other nodes.
fn without_c(wire: Wire) -> Vec<Action> {
    [between(A, C, wire), between(B, C, wire)].concat()
}

/// A loses power, along with its last `tail_ms` of synced data and the votes in it.
pub(super) fn forgotten_votes(tail_ms: u64) -> Vec<Planned> {
    lose_votes(Stage::default(), Nemesis::LostTail, Data::LoseTail(tail_ms))
}

/// A starts from an old copy of its data, which lacks its latest votes.
pub(super) fn votes_of_old_copy() -> Vec<Planned> {
    let kept = [
        Action::Kill(A),
        Action::Data(A, Data::Keep),
        Action::Start(A),
    ];
    let stage = Stage::default().begin(300, Nemesis::OldCopy, &kept);
    lose_votes(stage, Nemesis::OldCopy, Data::Restore)
}

/// A and B choose values without C, and then `loss` strikes A's disk. B is cut off, so A and C form a majority in which neither knows
/// the latest values.
fn lose_votes(stage: Stage, of: Nemesis, loss: Data) -> Vec<Planned> {
    use Nemesis::{RegionIsolation, Reset};
    stage
        .begin(1_500, RegionIsolation, &without_c(Wire::Blackhole))
        .begin(4_500, of, &[Action::Kill(A), Action::Data(A, loss)])
        // A's earlier messages have reached B, and will never reach C.
        .begin(4_700, Reset, &between(A, C, Wire::Reset))
        .then(4_700, RegionIsolation, &between(A, B, Wire::Blackhole))
        .then(4_800, Reset, &between(A, C, Wire::Open))
        .then(4_800, of, &[Action::Start(A)])
        .0
}

/// The extra delay of a slow link, in milliseconds.
const LATE_MS: u64 = 1_000;

/// C's messages arrive late, so A and B choose values without C's latest writes.
pub(super) fn late_writes() -> Vec<Planned> {
    let late = [A, B].map(|to| Action::Wire(C, to, Wire::Delay(LATE_MS)));
    Stage::default().begin(300, Nemesis::Delay, &late).0
}

/// A and C are cut off from each other. Each chooses values with B, which only B's promise reveals to the other.
pub(super) fn overlapping_majorities() -> Vec<Planned> {
    let cut = between(A, C, Wire::Blackhole);
    Stage::default()
        .begin(300, Nemesis::PartialPartition, &cut)
        .0
}

/// A starts twice from the same copy of its data. B knows of the first start, but replies late and returns A's log even
/// later. In between, B is cut off, so A and C form a majority in which neither knows the values that A and B chose.
pub(super) fn started_twice() -> Vec<Planned> {
    use Nemesis::{Delay, OldCopy, RegionIsolation, Reset};
    let kept = Action::Data(A, Data::Keep);
    let restored = Action::Data(A, Data::Restore);
    let late = Action::Wire(B, A, Wire::Delay(LATE_MS));
    let again = [Action::Kill(A), restored, Action::Start(A)];
    Stage::default()
        .begin(800, RegionIsolation, &without_c(Wire::Blackhole))
        .begin(800, OldCopy, &[Action::Kill(A), kept, Action::Start(A)])
        .begin(3_000, Delay, &[late])
        .then(3_000, OldCopy, &again)
        // Connecting takes one trip from B to A, B's reply takes another, and A's log takes two more.
        .begin(6_000, Reset, &between(A, C, Wire::Reset))
        .then(6_000, RegionIsolation, &between(A, B, Wire::Blackhole))
        .then(6_100, Reset, &between(A, C, Wire::Open))
        .0
}

/// The delay of B's syncs, in milliseconds. It exceeds the interval at which nodes query each other's log positions.
const HELD_MS: u64 = 1_200;

/// C is cut off. B's syncs are slow, and B loses power during one. Then A's disk is replaced. The writes that A
/// acknowledged on B's premature confirmation are then on no disk.
pub(super) fn premature_confirmation() -> Vec<Planned> {
    use Nemesis::{PowerCut, Reset, SlowDisk, WipedNode};
    let slow = Action::Disk(B, Disk::Slow(HELD_MS));
    let cut = Action::Data(B, Data::DropUnsynced);
    let wiped = Action::Data(A, Data::Wipe);
    Stage::default()
        // Use a reset instead of a black hole, so that nothing reaches C after healing.
        .begin(4_500, Reset, &without_c(Wire::Reset))
        .begin(4_500, SlowDisk, &[slow])
        .begin(6_000, PowerCut, &[Action::Kill(B), cut])
        // B's earlier messages have reached A, and A has replied to its clients.
        .begin(6_200, WipedNode, &[Action::Kill(A), wiped])
        .then(6_200, SlowDisk, &[Action::Disk(B, Disk::Healthy)])
        .then(6_400, Reset, &[Action::HealWires])
        .then(6_400, PowerCut, &[Action::Start(B)])
        .then(6_400, WipedNode, &[Action::Start(A)])
        .0
}

/// Each node in turn loses power during a sync, and keeps part of its unsynced data.
pub(super) fn torn_often() -> Vec<Planned> {
    restart_in_turn(Stage::default(), Nemesis::TornWrite, Data::Tear)
}

/// All nodes are cut off from each other, so each has the only copy of its writes. Each node in turn then loses power.
pub(super) fn cut_often_in_isolation() -> Vec<Planned> {
    let wires = [without_c(Wire::Reset), between(A, B, Wire::Reset).into()];
    let stage = Stage::default().begin(300, Nemesis::Reset, &wires.concat());
    restart_in_turn(stage, Nemesis::PowerCut, Data::DropUnsynced)
}

/// Adds ten restarts. Each applies `data` to the disk of the next node.
fn restart_in_turn(stage: Stage, of: Nemesis, data: Data) -> Vec<Planned> {
    const EVERY_MS: u64 = 900;
    (1..=10)
        .fold(stage, |stage, number| {
            let node = (number % 3) as NodeIndex;
            let all = [
                Action::Kill(node),
                Action::Data(node, data),
                Action::Start(node),
            ];
            stage.begin(number * EVERY_MS, of, &all)
        })
        .0
}
