//! Crashes nodes in the middle of background work.
//!
//! Random faults rarely hit work that lasts less than a second. This module recognizes such work by the records that a node writes and
//! the messages that it receives, and crashes the node soon afterwards. Each kind of work has a limited number of crashes, so they can
//! continue after the other faults have healed, when much of the work takes place.
//!
//! It also crashes nodes immediately after they have sent a promise that is not synced yet. `interruptions/probes.rs` then tests
//! whether the restarted node keeps that promise.

mod probes;

use std::collections::BTreeMap;

use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Envelope, Message};
use hansa_jepsen_check::nemesis::{Action, Data};
use hansa_jepsen_check::random::Random;

use super::{Scheduled, World};
use crate::sim::node::BackgroundWork;
use crate::sim::random_faults::FIRST_FAULT_US;

/// Crashes per kind of work in one run.
const CRASHES_MAX: u64 = 3;
/// The shortest and the longest time for which a node stays down, in microseconds.
const DOWN_US: (u64, u64) = (50_000, 500_000);

/// The chance that a node shuts down gracefully instead of crashing, and the longest time that this takes in microseconds.
const SHUTDOWN_PERMILLE: u64 = 200;
const DRAIN_US_MAX: u64 = 200_000;

/// The state of these crashes.
#[derive(Debug)]
pub(super) struct Interruptions {
    random: Random,
    crashes: BTreeMap<BackgroundWork, u64>,
    /// The time of the next crash in microseconds, the node, and the work that it was doing.
    next: Option<(u64, NodeId, BackgroundWork)>,
    probes: probes::Probes,
}

/// The chance of a crash after a step of this work, in permille. Frequent work has a low chance, so that its crashes are spread over
/// the run.
fn chance(work: BackgroundWork) -> u64 {
    match work {
        BackgroundWork::ShardDeletion | BackgroundWork::LossRecovery => 700,
        BackgroundWork::RowCopy | BackgroundWork::TombstoneCollection | BackgroundWork::Stage => 50,
        BackgroundWork::Seal | BackgroundWork::History | BackgroundWork::Transfer => 10,
        BackgroundWork::Promise | BackgroundWork::IndexPass => 20,
    }
}

impl World {
    /// Enables the crashes.
    pub(in crate::sim) fn allow_interruptions(&mut self, seed: u64) {
        self.interruptions = Some(Interruptions {
            random: Random::new(seed ^ 0x1e77),
            crashes: BTreeMap::new(),
            next: None,
            probes: probes::Probes::default(),
        });
    }

    /// Disables the crashes, including a crash that is already planned.
    pub(in crate::sim) fn end_interruptions(&mut self) {
        self.interruptions = None;
    }

    /// May plan a crash of a node that has just done a step of this work.
    pub(super) fn plan_interruption(&mut self, id: NodeId, work: BackgroundWork) {
        let Some(state) = &mut self.interruptions else {
            return;
        };
        // The deletion of a shard is rare and short, so it replaces any other plan.
        let is_free = state
            .next
            .is_none_or(|(.., planned)| work == BackgroundWork::ShardDeletion && planned != work);
        let crashes = state.crashes.get(&work).copied().unwrap_or(0);
        if is_free
            && crashes < CRASHES_MAX
            && self.now_us >= FIRST_FAULT_US
            && state.random.chance(chance(work))
        {
            // The shortest delays end before the step is durable, and the longest after many further steps.
            let within_us = match work {
                BackgroundWork::Promise => 1,
                _ => 2000 << state.random.below(11),
            };
            state.next = Some((self.now_us + state.random.below(within_us), id, work));
        }
    }

    /// Schedules the probes that are due after a message has left its node.
    pub(super) fn probe_promises(&mut self, envelope: &Envelope) {
        let Some(state) = &mut self.interruptions else {
            return;
        };
        let id = envelope.from;
        let probes = if let Some((vote, ballot)) = self.observer.promise_in(&envelope.message) {
            state.probes.after_promise(envelope, vote, ballot)
        } else if matches!(&envelope.message, Message::Heartbeat(it) if it.votes)
            && self.nodes.get(&id).is_some_and(|it| !it.lost_data)
        {
            state.probes.after_heartbeat(envelope)
        } else {
            return;
        };
        for (delay_us, probe) in probes {
            self.schedule(delay_us, Scheduled::Arrive(id, Box::new(probe)));
        }
    }

    /// Executes the planned crash if it is due.
    pub(super) fn interrupt_if_due(&mut self) {
        let Some(state) = &mut self.interruptions else {
            return;
        };
        let Some((_, id, work)) = state.next.take_if(|it| it.0 <= self.now_us) else {
            return;
        };
        if self.nodes.get(&id).is_none_or(|it| it.replica.is_none()) {
            return;
        }
        *state.crashes.entry(work).or_default() += 1;
        let down_us = state.random.between(DOWN_US.0, DOWN_US.1);
        let is_brief = matches!(
            work,
            BackgroundWork::Promise | BackgroundWork::ShardDeletion
        );
        if !is_brief && state.random.chance(SHUTDOWN_PERMILLE) {
            let drain_us = state.random.below(DRAIN_US_MAX);
            self.note_drawn(format!("n{} shuts down during {work:?}", id.0));
            self.deliver(id, Event::BeginShutdown);
            self.schedule(drain_us, Scheduled::Drawn(Action::Stop(id.0.into())));
            self.schedule(
                drain_us + down_us,
                Scheduled::Drawn(Action::Start(id.0.into())),
            );
            return;
        }
        self.note_drawn(format!("n{} crashes during {work:?}", id.0));
        let node = id.0.into();
        self.do_drawn(Action::Kill(node));
        self.do_drawn(Action::Data(node, Data::DropUnsynced));
        self.schedule(down_us, Scheduled::Drawn(Action::Start(node)));
    }
}
