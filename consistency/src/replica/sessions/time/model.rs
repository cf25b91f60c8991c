//! A small model of the rules of time: nodes that only exchange heartbeats, restart and have their clocks set.

use std::sync::Arc;

use super::*;
use crate::key::{ClusterId, RegionId};
use crate::replica::random::Random;

pub(super) const WALL_MS: i64 = 1_700_000_000_000;
pub(super) const HOUR: i64 = 3_600_000;
pub(super) const DAY: i64 = 24 * HOUR;

/// The transit time of a heartbeat. Receivers know only the round trip.
const DELAY_MS: u64 = 50;

pub(super) struct Machine {
    /// `None` while the node is down.
    time: Option<Time>,
    stored: StoredTime,
    /// The stored upper bound of the hybrid clock.
    reserved: Hlc,
    /// The error of the wall clock, in milliseconds.
    pub(super) wall_off: i64,
    /// The error of the monotonic clock, in milliseconds.
    pub(super) monotonic_off: i64,
    pub(super) is_cut_off: bool,
}

/// Nodes that exchange their clocks once a second. Times are given as their error in milliseconds.
pub(super) struct Model {
    topology: Arc<Topology>,
    pub(super) machines: Vec<Machine>,
    elapsed_ms: i64,
}

impl Model {
    /// Starts a cluster whose clocks are all wrong by `wall_off`. `regions` has the number of nodes in each region.
    pub(super) fn new(regions: &[u16], wall_off: i64) -> Model {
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
        let machine = |_| Machine {
            time: None,
            stored: StoredTime::default(),
            reserved: Hlc::ZERO,
            wall_off,
            monotonic_off: 0,
            is_cut_off: false,
        };
        let mut model = Model {
            topology,
            machines: (0..next).map(machine).collect(),
            elapsed_ms: DAY,
        };
        model.all().for_each(|node| model.start(node));
        model.run(3);
        model
    }

    pub(super) fn all(&self) -> Range<usize> {
        0..self.machines.len()
    }

    fn now(&self, node: usize) -> Now {
        let machine = &self.machines[node];
        Now {
            monotonic: Duration::from_millis((self.elapsed_ms + machine.monotonic_off) as u64),
            wall_ms: (WALL_MS + self.elapsed_ms + machine.wall_off) as u64,
        }
    }

    pub(super) fn start(&mut self, node: usize) {
        let (id, rules, now) = (NodeId(node as u16), Rules::default(), self.now(node));
        let (stored, reserved) = (self.machines[node].stored, self.machines[node].reserved);
        let time = Time::new(id, &self.topology, rules, stored, reserved, now);
        self.machines[node].time = Some(time);
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.machines[node].time = None;
    }

    pub(super) fn set_clocks(&mut self, nodes: impl IntoIterator<Item = usize>, off: i64) {
        for node in nodes {
            self.machines[node].wall_off = off;
        }
    }

    /// Lets time pass without any step.
    pub(super) fn skip(&mut self, ms: i64) {
        self.elapsed_ms += ms;
    }

    /// Serves a write at a node whose time is not established.
    pub(super) fn write(&mut self, node: usize) {
        let time = self.machines[node].time.as_mut().expect("a running node");
        time.commit();
    }

    /// Writes a value with a time to live, and returns the cluster time that it lasts.
    pub(super) fn start_duration(&mut self, node: usize, ttl_ms: i64) -> i64 {
        let time = self.machines[node].time.as_mut().expect("a running node");
        let ttl = Duration::from_millis(ttl_ms as u64);
        time.start_duration(ttl);
        millis(time.lifetime(ttl))
    }

    pub(super) fn confirm(&mut self, node: usize, off: i64) {
        let (now, calendar_ms) = (self.now(node), WALL_MS + self.elapsed_ms + off);
        let time = self.machines[node].time.as_mut().expect("a running node");
        time.confirm(calendar_ms as u64, now);
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.skip(1000 - DELAY_MS as i64);
            let sent: Vec<_> = self.all().map(|node| self.step(node)).collect();
            self.skip(DELAY_MS as i64);
            for to in self.all() {
                for (from, sent) in sent.iter().enumerate() {
                    let is_cut = self.machines[from].is_cut_off || self.machines[to].is_cut_off;
                    let now = self.now(to);
                    if let (Some(sent), Some(time)) = (sent, &mut self.machines[to].time)
                        && from != to
                        && !is_cut
                    {
                        let trip = Duration::from_millis(2 * DELAY_MS);
                        time.record_peer_time(NodeId(from as u16), *sent, trip, now);
                        time.step(now);
                    }
                }
                self.step(to);
            }
        }
    }

    /// Takes a step that issues a timestamp and stores the times. Returns the node's heartbeat.
    fn step(&mut self, node: usize) -> Option<HeartbeatTime> {
        let now = self.now(node);
        let machine = &mut self.machines[node];
        let time = machine.time.as_mut()?;
        let now = time.step(now).monotonic;
        let issued = time.certain(now);
        machine.reserved = machine.reserved.max(issued.plus_ms(CLOCK_RESERVE_MS));
        machine.stored = StoredTime {
            agreed: time.last_established(now),
            wall_lead_ms: time.wall_lead_ms(),
            schedule_ms: time.schedule_ms(),
        };
        Some(HeartbeatTime {
            clock_ms: time.cluster_ms(now),
            agreed_ms: time.agreed_ms(now),
            report: time.clock_report(now),
        })
    }

    pub(super) fn node(&self, node: usize) -> &Time {
        self.machines[node].time.as_ref().expect("a running node")
    }

    fn error(&self, node: usize, time: Offset) -> i64 {
        time + self.machines[node].monotonic_off - WALL_MS
    }

    pub(super) fn cluster_time(&self, node: usize) -> i64 {
        self.error(node, self.node(node).time)
    }

    pub(super) fn calendar(&self, node: usize) -> i64 {
        self.error(node, self.node(node).calendar)
    }

    /// The date that a node treats as certainly passed.
    pub(super) fn passed(&self, node: usize) -> i64 {
        let time = self.node(node);
        self.error(
            node,
            time.present_ms() - time.status().unconfirmed_ms as i64,
        )
    }

    /// The newest timestamp that a node has issued.
    fn issued(&self, node: usize) -> i64 {
        let reserved = self.machines[node].reserved.ms();
        reserved as i64 - CLOCK_RESERVE_MS as i64 - WALL_MS - self.elapsed_ms
    }

    pub(super) fn running(&self) -> Vec<usize> {
        let is_running = |node: &usize| self.machines[*node].time.is_some();
        self.all().filter(is_running).collect()
    }

    /// Applies a random fault. Node 0 keeps running and is never cut off, so that some node always knows cluster time.
    fn inject_fault(&mut self, random: &mut Random) {
        let mut below = |bound: usize| (random.next() % bound as u64) as usize;
        let node = 1 + below(self.machines.len() - 1);
        let sizes = [0, 0, 700, 6000, 59_000, HOUR, DAY, 365 * DAY];
        let off = sizes[below(sizes.len())] * [-1, 1][below(2)];
        match below(8) {
            0 => self.set_clocks(self.all(), off),
            1..4 => {
                let subset: Vec<usize> = self.all().filter(|_| below(2) == 0).collect();
                self.set_clocks(subset, off);
            }
            4 => self.stop(node),
            5 => self.start(node),
            6 => {
                self.machines[node].stored = StoredTime::default();
                self.machines[node].reserved = Hlc::ZERO;
                self.start(node);
            }
            _ => self.machines[node].is_cut_off ^= true,
        }
    }
}

/// Runs random faults on a cluster that is `lead` in the future, and checks the invariants after each fault.
fn check(seed: u64, regions: &[u16], lead: i64) {
    let (mut model, mut random) = (Model::new(regions, lead), Random::new(seed));
    let began = model.elapsed_ms;
    let case = format!("seed {seed}, {regions:?}, lead {lead}");
    for _ in 0..40 {
        model.inject_fault(&mut random);
        model.run(1 + random.next() % 8);
        let drift = (model.elapsed_ms - began) / CLOCK_SLEW + 2 * APART_MAX;
        for node in model.running() {
            let off = model.cluster_time(node) - lead;
            if model.node(node).is_established() {
                assert!(off.abs() <= drift, "{case}: node {node} is off by {off}");
            }
            let ahead = model.issued(node) - lead;
            assert!(ahead <= drift, "{case}: node {node} issued {ahead} ahead");
        }
    }
    for node in model.all() {
        model.machines[node].is_cut_off = false;
        model.machines[node].wall_off = 0;
        if model.machines[node].time.is_none() {
            model.start(node);
        }
    }
    model.run(4);
    for node in model.all() {
        let apart = model.cluster_time(node) - model.cluster_time(0);
        assert!(apart.abs() <= 2 * APART_MAX, "{case}: {apart} apart");
        assert!(model.node(node).is_established(), "{case}");
        assert_eq!(model.calendar(node), 0, "{case}: node {node}");
        assert!(model.passed(node) <= 0, "{case}: node {node}");
    }
}

#[test]
fn cluster_time_stays_steady_under_random_clocks_restarts_and_lost_disks() {
    let layouts: [&[u16]; 5] = [&[1, 1], &[1, 1, 1], &[3], &[2, 2, 2], &[1, 1, 1, 1, 1]];
    for seed in 0..100 {
        let lead = [0, 365 * DAY][seed as usize % 2];
        check(seed, layouts[seed as usize % layouts.len()], lead);
    }
}
