//! Tests of the time that nodes use, driven only by their heartbeats.

use std::sync::Arc;

use super::*;
use crate::key::{ClusterId, RegionId};

const WALL_MS: u64 = 1_700_000_000_000;
const HOUR: i64 = 3_600_000;

/// Nodes that exchange their clocks once a second, over links with a delay of 50 ms.
struct Clocks {
    nodes: Vec<Time>,
    seconds: u64,
}

impl Clocks {
    /// `regions` has the number of nodes in each region.
    fn new(regions: &[u16]) -> Clocks {
        let mut next = 0;
        let regions = (0..).map(RegionId).zip(regions.iter().map(|count| {
            next += count;
            (next - count..next).map(NodeId).collect()
        }));
        let topology = Arc::new(Topology {
            cluster: ClusterId(1),
            regions: regions.collect(),
            system: None,
            former: Default::default(),
            read_only: [].into(),
            keyspaces: Vec::new(),
        });
        let now = at(Duration::ZERO, WALL_MS as i64);
        let time = |node| {
            Time::new(
                NodeId(node),
                &topology,
                Rules::default(),
                Hlc::ZERO,
                Hlc::ZERO,
                now,
            )
        };
        Clocks {
            nodes: (0..next).map(time).collect(),
            seconds: 0,
        }
    }

    /// Runs for `seconds` with each node's clock off by `wrong`. Returns the error of the time that each node then uses.
    fn run(&mut self, seconds: u64, wrong: impl Fn(usize) -> i64) -> Vec<i64> {
        let mut gone = Vec::new();
        for _ in 0..seconds {
            self.seconds += 1;
            let monotonic = Duration::from_secs(self.seconds);
            let now = |node| at(monotonic, WALL_MS as i64 + wrong(node));
            let step = |(node, time): (usize, &mut Time)| {
                time.step_time(now(node)).0.wall_ms as i64 - now(node).wall_ms as i64 + wrong(node)
            };
            gone = self.nodes.iter_mut().enumerate().map(step).collect();
            let told: Vec<HeartbeatTime> = self
                .nodes
                .iter()
                .map(|time| time.heartbeat_time(monotonic))
                .collect();
            for (node, time) in self.nodes.iter_mut().enumerate() {
                for (peer, told) in told.iter().enumerate().filter(|(peer, _)| *peer != node) {
                    let told = HeartbeatTime {
                        clock_ms: told.clock_ms - 50,
                        agreed_ms: told.agreed_ms.saturating_sub(50),
                    };
                    let trip = Duration::from_millis(100);
                    time.record_peer_time(NodeId(peer as u16), told, trip, now(node));
                }
            }
        }
        gone
    }
}

#[test]
fn one_wrong_clock_is_overruled_and_affects_no_other_node() {
    for regions in [&[1, 1, 1][..], &[3], &[3, 3, 3], &[1, 1, 1, 1, 1]] {
        for wrong in [-HOUR, -2000, 2000, HOUR] {
            let gone = Clocks::new(regions).run(5, |node| if node == 0 { wrong } else { 0 });
            assert!(gone[0].abs() <= 150, "{regions:?} {wrong}: {gone:?}");
            assert!(gone[1..].iter().all(|it| *it == 0), "{gone:?}");
        }
    }
}

#[test]
fn a_region_with_a_wrong_source_of_time_is_overruled() {
    let gone = Clocks::new(&[3, 1, 1]).run(5, |node| if node < 3 { HOUR } else { 0 });
    assert!(gone.iter().all(|it| it.abs() <= 150), "{gone:?}");
}

#[test]
fn each_node_uses_its_own_clock_without_a_majority() {
    let mut clocks = Clocks::new(&[1, 1]);
    for ahead in (0..20).map(|second| second * 100) {
        assert_eq!(clocks.run(1, |node| node as i64 * ahead), [0, ahead]);
    }
    // A gradual drift is followed, but node 1 ignores a sudden jump of its clock by an hour.
    let gone = clocks.run(5, |node| node as i64 * HOUR);
    assert!(gone[0] == 0 && gone[1] < 2000, "{gone:?}");
}

#[test]
fn time_slows_down_until_clocks_that_were_set_back_catch_up() {
    let mut clocks = Clocks::new(&[1, 1, 1]);
    assert_eq!(clocks.run(60, |_| HOUR), [HOUR; 3]);
    // Correct the clocks one at a time, a minute apart.
    for right in 1..=3 {
        let gone = clocks.run(60, |node| if node < right { 0 } else { HOUR });
        let (least, most) = (gone.iter().min().unwrap(), gone.iter().max().unwrap());
        assert!(most - least <= APART_MAX, "{gone:?}");
        assert!(*least > HOUR - 20_000, "{gone:?}");
    }
    let gone = clocks.run(5 * 3600, |_| 0);
    assert!((HOUR / 3..HOUR * 2 / 3).contains(&gone[0]), "{gone:?}");
    assert_eq!(clocks.run(6 * 3600, |_| 0), [0; 3]);
}

#[test]
fn a_drifting_clock_affects_no_other_node() {
    let mut clocks = Clocks::new(&[1, 1, 1]);
    for second in 0..100 {
        let gone = clocks.run(1, |node| if node == 0 { second * 100 } else { 0 });
        assert!(gone[0] <= APART_MAX && gone[1..] == [0, 0], "{gone:?}");
    }
}

#[test]
fn an_isolated_node_ignores_a_jump_of_its_clock() {
    let mut clocks = Clocks::new(&[1, 1, 1]);
    clocks.run(5, |_| 0);
    let alone = &mut clocks.nodes[0];
    for (second, jump) in [(60, HOUR), (120, -HOUR), (180, 0)] {
        let monotonic = Duration::from_secs(second);
        let (gone, _) = alone.step_time(at(monotonic, WALL_MS as i64 + jump));
        let right = at(monotonic, WALL_MS as i64);
        assert!(gone.wall_ms.abs_diff(right.wall_ms) <= 20_000, "{second}");
    }
}

/// Two nodes exchange their times over a link without delay, each with its own clock readings.
fn exchange(nodes: &mut [Time], pair: [(usize, Now); 2]) {
    for [(from, left), (to, came)] in [pair, [pair[1], pair[0]]] {
        nodes[from].step_time(left);
        let told = nodes[from].heartbeat_time(left.monotonic);
        nodes[to].record_peer_time(NodeId(from as u16), told, Duration::ZERO, came);
    }
}

/// The difference in milliseconds between the time that a node uses and the correct time. The node's monotonic clock must be correct.
fn wrong_by(time: &mut Time, now: Now) -> i64 {
    offset(time.step_time(now).0) - WALL_MS as i64
}

#[test]
fn a_monotonic_clock_jump_affects_no_other_node() {
    let mut clocks = Clocks::new(&[1, 1, 1]);
    clocks.run(5, |_| 0);
    for second in 6..20 {
        let right = at(Duration::from_secs(second), WALL_MS as i64);
        let monotonic = right.monotonic + Duration::from_secs(3600);
        exchange(
            &mut clocks.nodes,
            [(0, Now { monotonic, ..right }), (1, right)],
        );
        exchange(&mut clocks.nodes, [(2, right), (1, right)]);
        assert_eq!(wrong_by(&mut clocks.nodes[1], right), 0, "{second}");
    }
}

#[test]
fn a_fast_clock_affects_no_other_node_while_one_node_is_down() {
    let mut clocks = Clocks::new(&[1, 1, 1]);
    clocks.run(5, |_| 0);
    for second in 6..600 {
        let right = at(Duration::from_secs(second), WALL_MS as i64);
        let fast = at(
            right.monotonic + Duration::from_millis(80 * (second - 5)),
            WALL_MS as i64,
        );
        exchange(&mut clocks.nodes, [(0, fast), (1, right)]);
        assert_eq!(wrong_by(&mut clocks.nodes[1], right), 0, "{second}");
    }
}

#[test]
fn a_node_whose_clock_is_behind_uses_the_correct_time_while_another_node_is_down() {
    let mut clocks = Clocks::new(&[1, 1, 1]);
    clocks.run(5, |_| 0);
    for second in 6..600 {
        let right = at(Duration::from_secs(second), WALL_MS as i64);
        let behind = at(right.monotonic, WALL_MS as i64 - HOUR);
        exchange(&mut clocks.nodes, [(0, behind), (1, right)]);
        assert!(
            wrong_by(&mut clocks.nodes[0], behind).abs() <= 150,
            "{second}"
        );
    }
}

#[test]
fn an_isolated_region_stays_close_to_the_others_after_all_clocks_are_set_back() {
    let mut clocks = Clocks::new(&[2, 1, 1]);
    clocks.run(5, |_| HOUR);
    let right = |second| at(Duration::from_secs(second), WALL_MS as i64);
    for now in (6..600).map(right) {
        exchange(&mut clocks.nodes, [(0, now), (1, now)]);
        exchange(&mut clocks.nodes, [(2, now), (3, now)]);
    }
    let [near, far] = [0, 2].map(|node| wrong_by(&mut clocks.nodes[node], right(600)));
    assert!((near - far).abs() <= APART_MAX, "{near} {far}");
}
