//! The invariants of cluster time and calendar time.
//!
//! | Invariant | Statement |
//! | --- | --- |
//! | H1 | No message has a hybrid clock beyond the *ceiling*. |
//! | H2 | No established cluster time is beyond the ceiling. |
//! | H3 | An established cluster time neither goes back nor runs more slowly than the slew permits. |
//! | H4 | A node's hybrid clock is not too far ahead for its peers for more than a few seconds. |
//! | H5 | The time that has certainly passed is not later than a majority's wall clocks, or the node's own, have shown lately. |
//! | H6 | At the end, all nodes have established the same cluster time, and their calendar time is that of the majority. |
//! | H7 | Cluster time then approaches calendar time at the rate of the slew, unless the clocks have jumped ahead. |
//!
//! Times are compared by their *lead* over the true time. The ceiling is never above the largest lead of any wall clock, and rises only at
//! the rate of the slew, apart from a margin for skew and restarts. It steps ahead for two reasons:
//!
//! - An operator confirms a time.
//! - A majority starts at about the same time. Those nodes may hear each other before they hear a node with an established time.
//!
//! No run lasts long enough to adopt a jump without an operator.
//!
//! A starting node may *commit* to a fast clock if it accepts a write alone. That raises its own ceiling, and exempts it
//! from H3, H4 and H6 until the cluster reaches that time.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::limits::{
    CLOCK_AHEAD_MAX_MS, CLOCK_JUMP_MS, CLOCK_SLEW, CLOCKS_APART_MAX_MS, CLOCKS_HEARD_MS,
};
use hansa_consistency::quorum::majority;
use hansa_consistency::request::Level;
use hansa_consistency::topology::Topology;

use super::World;
use crate::sim::node::{CLOCK_REPORT_VALID_US, EPOCH_MS, Node};
use crate::sim::random_faults::FIRST_FAULT_US;
use crate::sim::stores::{await_none, first_at_any_node};

/// The interval at which the status of a node is checked, in microseconds.
const SAMPLE_US: u64 = 250_000;
/// For how long peers may still take a node's time for a guess, in microseconds: half a second in transit, plus the time until the node
/// counts as silent.
const GUESS_VALID_US: u64 = (500 + CLOCKS_HEARD_MS) * 1000;
/// The margin of all comparisons, in milliseconds. It covers the skew, the small steps that nodes follow, and the transit of heartbeats.
const MARGIN_MS: i64 = CLOCKS_APART_MAX_MS as i64;

/// The time for which H7 watches the slew, in microseconds.
const SLEW_WATCHED_US: u64 = 160_000_000;
/// The margin of H7, in milliseconds. A node reports a peer's time if that is later, and knows that time only to within a round trip.
const SLEW_MARGIN_MS: i64 = 400;

/// The state of the checks. All leads are in milliseconds.
#[derive(Debug, Default)]
pub(super) struct ClockMonitor {
    nodes: BTreeMap<NodeId, NodeRecord>,
    /// The largest lead of any wall clock so far.
    fastest_ms: i64,
    /// The smallest lead of any wall clock so far.
    slowest_ms: i64,
    /// The largest lead of a majority of the wall clocks so far.
    majority_max_ms: i64,
    /// The largest lead of a majority that nodes may still assume from their peers' reports.
    majority_lately_ms: i64,
    /// The largest lead to which cluster time has had a reason to step.
    stepped_ms: i64,
    /// The lead of the cluster time that was checked last.
    cluster_ms: i64,
    /// The largest total by which restarts may have advanced the hybrid clock of one node, in milliseconds.
    reserved_ms: u64,
    /// Only the first violation is reported, because a wrong time stays wrong.
    has_failed: bool,
}

#[derive(Debug, Default)]
struct NodeRecord {
    /// The largest lead to which the node has committed.
    committed_ms: i64,
    /// When the cluster reaches the committed time, in microseconds of run time.
    exempt_until_us: u64,
    /// Until when peers may take its time for a guess, in microseconds of run time.
    guesses_until_us: u64,
    process: ProcessRecord,
}

/// The part of a node's record that each startup resets.
#[derive(Debug, Default)]
struct ProcessRecord {
    is_established: bool,
    /// Whether a write has arrived before the time was established.
    has_early_write: bool,
    sample_due_us: u64,
    /// The largest sum so far of the lead of its cluster time and the slew since the start of the run.
    peak_ms: Option<i64>,
    /// Since when its hybrid clock has been too far ahead, in microseconds of run time.
    ahead_since_us: Option<u64>,
}

/// The kind of event that a step handles.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StepKind {
    Startup,
    /// A request that needs a timestamp: a write, or any strong request.
    Write,
    Message,
    Other,
}

impl StepKind {
    pub(super) fn of(event: &Event) -> StepKind {
        match event {
            Event::Started => StepKind::Startup,
            Event::Received(_) => StepKind::Message,
            Event::Request { request, .. }
                if request.level == Level::Strong || !request.command.is_read() =>
            {
                StepKind::Write
            }
            _ => StepKind::Other,
        }
    }
}

/// The lead of a time over the true time, in milliseconds.
fn lead_ms(time_ms: u64, now_us: u64) -> i64 {
    time_ms as i64 - (EPOCH_MS + now_us / 1000) as i64
}

/// The most that the slew can have moved cluster time since the start of the run, in milliseconds.
fn slew_ms(now_us: u64) -> i64 {
    (now_us / 1000) as i64 / CLOCK_SLEW
}

/// The highest value that a majority of regions reaches, each with a majority of its nodes.
fn of_majority(topology: &Topology, mut value: impl FnMut(&NodeId) -> i64) -> i64 {
    let most = |mut values: Vec<i64>| {
        values.sort_unstable_by(|a, b| b.cmp(a));
        values[majority(values.len()) - 1]
    };
    let regions = topology.regions.values();
    let regions = regions.map(|nodes| most(nodes.iter().map(&mut value).collect()));
    most(regions.collect())
}

/// The lead of a running node's cluster time.
fn cluster_lead_ms(node: &Node, now_us: u64) -> Option<i64> {
    let now = node.now(now_us);
    let time = node.replica.as_ref()?.status(now).time(now);
    Some(lead_ms(time.wall_ms, now_us))
}

impl ClockMonitor {
    fn is_exempt(&self, id: NodeId, now_us: u64) -> bool {
        self.nodes
            .get(&id)
            .is_some_and(|it| now_us < it.exempt_until_us)
    }
}

impl World {
    /// Updates the largest lead of each wall clock, and of a majority of the wall clocks.
    pub fn look_at_clocks(&mut self) {
        let (now_us, nodes, clocks) = (self.now_us, &mut self.nodes, &mut self.clocks);
        let majority_ms = of_majority(&self.topology, |id| {
            let ahead_ms = nodes.get_mut(id).map_or(0, |it| it.look_at_clock(now_us));
            clocks.fastest_ms = clocks.fastest_ms.max(ahead_ms);
            clocks.slowest_ms = clocks.slowest_ms.min(ahead_ms);
            ahead_ms
        });
        clocks.majority_lately_ms = majority_ms;
        clocks.majority_max_ms = clocks.majority_max_ms.max(majority_ms);
    }

    /// An upper bound of the jumps that nodes have seen so far. It is zero if the wall clocks have always been too close for a jump.
    pub(in crate::sim) fn longest_jump(&self) -> Duration {
        let spread_ms = (self.clocks.fastest_ms - self.clocks.slowest_ms + MARGIN_MS) as u64;
        Duration::from_millis(spread_ms * u64::from(spread_ms > CLOCK_JUMP_MS))
    }

    /// Returns the ceiling of a node, in milliseconds since 1970.
    pub(super) fn clock_ms_max(&mut self, id: NodeId) -> u64 {
        self.look_at_clocks();
        let clocks = &self.clocks;
        let committed_ms = clocks.nodes.get(&id).map_or(0, |it| it.committed_ms);
        let steady_ms = clocks.stepped_ms.max(committed_ms) + slew_ms(self.now_us) + MARGIN_MS;
        let ahead_ms = steady_ms.min(clocks.fastest_ms);
        let now_ms = EPOCH_MS + self.now_us / 1000;
        now_ms.saturating_add_signed(ahead_ms) + CLOCK_AHEAD_MAX_MS + clocks.reserved_ms
    }

    /// Lets an operator confirm a time at a node: usually the time of the majority's clocks, and otherwise the true time.
    pub(super) fn confirm_time(&mut self, id: NodeId) {
        if self.nodes.get(&id).is_none_or(|it| it.paused) {
            return;
        }
        let ahead_ms = match self.random.chance(800) {
            true => of_majority(&self.topology, |it| self.wall_lead_ms(*it)),
            false => 0,
        };
        // The node steps to its own calendar time, if that is close to the confirmed time.
        let stepped_ms = (ahead_ms + CLOCK_JUMP_MS as i64).min(self.clocks.fastest_ms);
        self.clocks.stepped_ms = self.clocks.stepped_ms.max(stepped_ms);
        self.note_drawn(format!("a lead of {ahead_ms} ms is confirmed at n{}", id.0));
        let calendar_ms = (EPOCH_MS + self.now_us / 1000).saturating_add_signed(ahead_ms);
        self.deliver(id, Event::ConfirmTime(calendar_ms));
    }

    fn wall_lead_ms(&self, id: NodeId) -> i64 {
        let node = self.nodes.get(&id);
        node.map_or(0, |it| it.clock_ahead_ms(self.now_us))
    }

    /// Checks a node after a step. Call this before the messages of the step leave.
    pub(super) fn check_time(&mut self, id: NodeId, kind: StepKind) {
        let now_us = self.now_us;
        let Some(node) = self.nodes.get(&id) else {
            return;
        };
        let Some(replica) = &node.replica else {
            return;
        };
        let record = self.clocks.nodes.entry(id).or_default();
        let process = &mut record.process;
        if kind == StepKind::Startup {
            *process = ProcessRecord::default();
            self.clocks.reserved_ms = self.clocks.reserved_ms.max(node.reserved_ms);
        }
        let is_established = replica.time_status().is_established;
        let was_guess = !std::mem::replace(&mut process.is_established, is_established);
        let is_due = is_established && now_us >= process.sample_due_us;
        if is_due {
            process.sample_due_us = now_us + SAMPLE_US;
        }
        if was_guess && now_us >= FIRST_FAULT_US {
            record.guesses_until_us = now_us + GUESS_VALID_US;
            process.has_early_write |= kind == StepKind::Write;
            let is_alone = !is_established || kind != StepKind::Message;
            let was_fast = node.ahead_ms_max > CLOCK_AHEAD_MAX_MS as i64;
            if is_alone && was_fast {
                let now = node.now(now_us);
                let status = replica.status(now);
                let used_ms = match is_established {
                    true => lead_ms(status.time(now).wall_ms, now_us),
                    false => lead_ms(status.hlc.ms(), now_us),
                };
                let ahead_ms = used_ms - self.clocks.cluster_ms;
                if ahead_ms > MARGIN_MS && process.has_early_write {
                    record.committed_ms = record.committed_ms.max(used_ms);
                    let reached_us = now_us + ahead_ms.unsigned_abs() * 1000;
                    record.exempt_until_us = record.exempt_until_us.max(reached_us);
                }
            }
            self.allow_step_if_majority_starts();
        }
        if is_due
            && !self.clocks.has_failed
            && let Some(text) = self.wrong_time(id)
        {
            self.clocks.has_failed = true;
            let text = format!("{text} (node {} at {} ms)", id.0, now_us / 1000);
            self.invariants.report(text);
        }
    }

    fn allow_step_if_majority_starts(&mut self) {
        let clocks = &self.clocks;
        let leads = clocks.nodes.values().map(|it| it.committed_ms);
        let stepped_ms = leads.fold(clocks.majority_max_ms, Ord::max);
        let guesses = |id: &NodeId| {
            let record = clocks.nodes.get(id);
            i64::from(record.is_some_and(|it| it.guesses_until_us >= self.now_us))
        };
        if stepped_ms > clocks.stepped_ms && of_majority(&self.topology, guesses) == 1 {
            self.clocks.stepped_ms = stepped_ms;
        }
    }

    /// Checks H2 to H5 at a node whose time is established.
    fn wrong_time(&mut self, id: NodeId) -> Option<String> {
        let now_us = self.now_us;
        let ceiling_ms = lead_ms(self.clock_ms_max(id), now_us);
        let node = self.nodes.get_mut(&id)?;
        let own_ms = node.look_at_clock(now_us);
        let (replica, now) = (node.replica.as_ref()?, node.now(now_us));
        let status = replica.status(now);
        let cluster_ms = lead_ms(status.time(now).wall_ms, now_us);
        if cluster_ms > ceiling_ms {
            return Some(format!(
                "H2: cluster time has a lead of {cluster_ms} ms, but the faults explain only {ceiling_ms} ms"
            ));
        }
        let clocks = &mut self.clocks;
        let passed_ms = cluster_ms - replica.time_status().unconfirmed_ms as i64;
        let shown_ms = clocks.majority_lately_ms.max(own_ms);
        if passed_ms > shown_ms + MARGIN_MS {
            return Some(format!(
                "H5: a time with a lead of {passed_ms} ms counts as passed, but clocks have lately shown a lead of only {shown_ms} ms"
            ));
        }
        let record = clocks.nodes.get_mut(&id)?;
        if now_us >= record.exempt_until_us {
            clocks.cluster_ms = cluster_ms;
        }
        // A node that has just established its time may still fall back to the time of the others.
        if now_us < record.exempt_until_us.max(record.guesses_until_us) {
            return None;
        }
        let process = &mut record.process;
        let unslewed_ms = cluster_ms + slew_ms(now_us);
        let peak_ms = process.peak_ms.unwrap_or(unslewed_ms).max(unslewed_ms);
        process.peak_ms = Some(peak_ms);
        let lost_ms = peak_ms - unslewed_ms;
        if lost_ms > MARGIN_MS + clocks.reserved_ms as i64 {
            return Some(format!(
                "H3: cluster time has lost {lost_ms} ms more than the slew explains"
            ));
        }
        let ahead = status.clock_ahead;
        let since_us = process.ahead_since_us.unwrap_or(now_us);
        process.ahead_since_us = (!ahead.is_zero()).then_some(since_us);
        (!ahead.is_zero() && now_us > since_us + CLOCK_REPORT_VALID_US).then(|| {
            format!(
                "H4: the hybrid clock has been too far ahead since {} ms, now by {ahead:?}, although the node has not committed to that time",
                since_us / 1000
            )
        })
    }

    /// Waits until H6 holds, and checks H7. Call this after the replicas have converged.
    pub(in crate::sim) fn await_agreed_time(&mut self) {
        if let Some(text) = await_none(self, |it| first_at_any_node(it, World::disagreement)) {
            return self.invariants.report(format!("H6: {text}"));
        }
        self.watch_slew();
    }

    /// Checks H7 at the nodes whose cluster time is far enough from calendar time.
    fn watch_slew(&mut self) {
        let is_counted =
            |it: &&Node| self.topology.has(it.id) && !self.clocks.is_exempt(it.id, self.now_us);
        let start_of = |node: &Node| {
            let lead_ms = node.replica.as_ref()?.time_status().lead_ms;
            let slews = lead_ms.abs() > 2 * MARGIN_MS && lead_ms > MARGIN_MS - CLOCK_JUMP_MS as i64;
            let cluster_ms = cluster_lead_ms(node, self.now_us).filter(|_| slews)?;
            Some((node.id, lead_ms.signum(), cluster_ms))
        };
        let starts: Vec<_> = self
            .nodes
            .values()
            .filter(is_counted)
            .filter_map(start_of)
            .collect();
        if starts.is_empty() {
            return;
        }
        self.run_until(self.now_us + SLEW_WATCHED_US);
        let least_ms = slew_ms(SLEW_WATCHED_US) - SLEW_MARGIN_MS;
        let slow = starts.into_iter().find_map(|(id, direction, start_ms)| {
            let end_ms = cluster_lead_ms(self.nodes.get(&id)?, self.now_us)?;
            Some((id.0, (start_ms - end_ms) * direction)).filter(|it| it.1 < least_ms)
        });
        if let Some((node, moved_ms)) = slow {
            self.invariants.report(format!(
                "H7: the cluster time of node {node} has approached calendar time by {moved_ms} ms instead of {least_ms} ms"
            ));
        }
    }

    /// Describes how a node violates H6.
    fn disagreement(&self, node: &Node) -> Option<String> {
        let counts =
            |it: &Node| self.topology.has(it.id) && !self.clocks.is_exempt(it.id, self.now_us);
        let replica = node.replica.as_ref().filter(|_| counts(node))?;
        let time = replica.time_status();
        let cluster_ms = cluster_lead_ms(node, self.now_us)?;
        let peers = self.nodes.values();
        for peer in peers.filter(|it| it.id != node.id && counts(it)) {
            if !time.is_established {
                return Some("has not established its time".into());
            }
            let apart_ms = cluster_lead_ms(peer, self.now_us).map_or(0, |it| cluster_ms - it);
            if apart_ms > MARGIN_MS {
                return Some(format!("is {apart_ms} ms ahead of node {}", peer.id.0));
            }
        }
        // Calendar time is defined only if the clocks of a majority agree.
        let majority_ms = of_majority(&self.topology, |it| self.wall_lead_ms(*it));
        let agrees = |id: &NodeId| {
            i64::from(self.wall_lead_ms(*id).abs_diff(majority_ms) <= CLOCK_AHEAD_MAX_MS)
        };
        let off_ms = cluster_ms - time.lead_ms - majority_ms;
        (off_ms.abs() > MARGIN_MS && of_majority(&self.topology, agrees) == 1)
            .then(|| format!("has a calendar time that is {off_ms} ms from the majority's clocks"))
    }
}
