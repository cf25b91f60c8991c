//! Keeps the clocks that peers have reported, and finds the time that a majority of regions shows.
//!
//! The transit time of a heartbeat is unknown, but at most one round trip, so each heartbeat gives a lower and an upper bound for the
//! sender's clocks. Each clock is represented as an offset from the local monotonic clock, so a reading remains usable as time passes.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CONTACT_INTERVAL, Offset, millis, offset};
use crate::clock::ClockReport;
use crate::key::NodeId;
use crate::mutants::{Mutant, Rules};
use crate::quorum::majority;
use crate::topology::Topology;

/// The times in a received heartbeat, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HeartbeatTime {
    /// The sender's cluster time.
    pub(crate) clock_ms: u64,
    /// The agreed time, or 0 if the sender does not know it.
    pub(crate) agreed_ms: u64,
    pub(crate) report: ClockReport,
}

/// The lower and upper bound of a clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Bounds {
    pub(super) least: Offset,
    pub(super) most: Offset,
}

impl Bounds {
    fn overlaps(self, other: Bounds) -> bool {
        self.least <= other.most && other.least <= self.most
    }

    /// Combines two readings. If they contradict each other, the clock was set in between, and the newer reading wins.
    fn then(self, newer: Bounds) -> Bounds {
        match self.overlaps(newer) {
            true => Bounds {
                least: self.least.max(newer.least),
                most: self.most.min(newer.most),
            },
            false => newer,
        }
    }

    /// The value within the bounds that is closest to `value`.
    pub(super) fn nearest(self, value: Offset) -> Offset {
        value.clamp(self.least.min(self.most), self.most)
    }
}

/// The clocks of one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reading {
    pub(super) time: Bounds,
    pub(super) wall: Bounds,
    /// Whether `time` is established.
    pub(super) is_established: bool,
    /// When the last heartbeat arrived.
    at: Duration,
}

impl Reading {
    /// The reading from a heartbeat that was sent at most `trip` before `now`.
    pub(super) fn new(sent: HeartbeatTime, trip: Duration, now: Duration) -> Reading {
        let bounds = |ms| {
            let least = offset(ms, now);
            let most = least.saturating_add(millis(trip) + 1);
            Bounds { least, most }
        };
        Reading {
            time: bounds(sent.clock_ms),
            wall: bounds(sent.report.wall_ms),
            is_established: sent.report.is_established,
            at: now,
        }
    }

    /// The peer's cluster time, unless it is only a guess.
    pub(super) fn established(&self) -> Option<Bounds> {
        self.is_established.then_some(self.time)
    }
}

/// The latest reading of each peer.
#[derive(Clone, Debug)]
pub(super) struct Readings {
    me: NodeId,
    rules: Rules,
    /// The nodes of each region.
    regions: Vec<Vec<NodeId>>,
    peers: BTreeMap<NodeId, Reading>,
}

impl Readings {
    pub(super) fn new(me: NodeId, topology: &Topology, rules: Rules) -> Readings {
        Readings {
            me,
            rules,
            regions: topology.regions.values().cloned().collect(),
            peers: BTreeMap::new(),
        }
    }

    pub(super) fn set_regions(&mut self, regions: Vec<Vec<NodeId>>) {
        self.regions = regions;
    }

    pub(super) fn is_contradicted(&self, peer: NodeId, by: Reading) -> bool {
        let known = self.peers.get(&peer);
        known.is_some_and(|it| !it.time.overlaps(by.time) || !it.wall.overlaps(by.wall))
    }

    pub(super) fn record(&mut self, peer: NodeId, newer: Reading) {
        let known = self.recent(peer, newer.at).unwrap_or(&newer);
        let combined = Reading {
            time: known.time.then(newer.time),
            wall: known.wall.then(newer.wall),
            ..newer
        };
        self.peers.insert(peer, combined);
    }

    /// A peer's reading, unless the peer has been silent for so long that its clocks may have been changed.
    fn recent(&self, node: NodeId, now: Duration) -> Option<&Reading> {
        self.peers
            .get(&node)
            .filter(|it| now <= it.at + CONTACT_INTERVAL)
    }

    /// Whether every other node has a recent reading.
    pub(super) fn is_complete(&self, now: Duration) -> bool {
        let mut nodes = self.regions.iter().flatten();
        nodes.all(|node| *node == self.me || self.recent(*node, now).is_some())
    }

    /// The latest established time among the recent readings.
    pub(super) fn latest_established(&self, now: Duration) -> Option<Bounds> {
        let recent = self.peers.keys().filter_map(|node| self.recent(*node, now));
        recent
            .filter_map(Reading::established)
            .max_by_key(|it| it.least)
    }

    /// The highest value that a majority of regions reaches, each with a majority of its nodes. `own` is this node's value, if it counts.
    pub(super) fn majority_floor(
        &self,
        now: Duration,
        own: Option<Offset>,
        value: impl Fn(&Reading) -> Option<Offset>,
    ) -> Option<Offset> {
        let of = |node: &NodeId| match *node == self.me {
            true => own,
            false => value(self.recent(*node, now)?),
        };
        let region = |nodes: &Vec<NodeId>| reached_by_most(nodes.iter().map(of).collect());
        reached_by_most(self.regions.iter().map(region).collect())
    }

    /// The lowest value that a majority of regions does not exceed. It is above [`Self::majority_floor`] only in a tie, for example if
    /// two of three regions are known and differ.
    pub(super) fn majority_ceiling(
        &self,
        now: Duration,
        own: Option<Offset>,
        value: impl Fn(&Reading) -> Option<Offset>,
    ) -> Option<Offset> {
        let negated = |reading: &Reading| value(reading).map(|it| -it);
        let floor = self.majority_floor(now, own.map(|it| -it), negated);
        floor.map(|it| -it)
    }

    /// The bounds of the wall clocks of a majority. `own` is this node's wall clock, if it counts.
    pub(super) fn wall_clocks(&self, now: Duration, own: Option<Offset>) -> Option<Bounds> {
        if self.rules.broken(Mutant::FastestClockRules) {
            let all = self.peers.values().map(|it| it.wall.least).chain(own);
            return all.max().map(|most| Bounds { least: most, most });
        }
        Some(Bounds {
            least: self.majority_floor(now, own, |it| Some(it.wall.least))?,
            most: self.majority_ceiling(now, own, |it| Some(it.wall.most))?,
        })
    }
}

/// The highest value that more than half of `values` reach. `None` is lower than any value.
fn reached_by_most(mut values: Vec<Option<Offset>>) -> Option<Offset> {
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(majority(values.len()) - 1).copied().flatten()
}
