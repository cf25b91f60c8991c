//! Released items that use the core's released types. They only convert and delegate, and no other code may use them.

#![deprecated(since = "0.3.0", note = "run whole simulations with `sim::run`")]
#![allow(missing_docs, reason = "the successors are documented")]
#![allow(deprecated, reason = "these items use the released types of the core")]

pub mod client;

use bytes::Bytes;
use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::message::Envelope;
use hansa_consistency::port::Reader;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::request::{Applied, Refusal, Reply, Request};
use hansa_consistency::topology::Topology;
use hansa_consistency::unstable as new;
use hansa_jepsen_check::history::Record;
use hansa_jepsen_check::nemesis::Action;

use crate::sim::faults::{Faults, disk_failure};
use crate::sim::forgotten::collected_by;
use crate::sim::invariants::Invariants;
use crate::sim::node::{Batch, Node};
use crate::sim::several::{Progress, Several};
use crate::sim::world::{Scheduled, World};

/// Converts the values that the released type can represent.
fn released<N, R: TryFrom<N>>(values: Vec<N>) -> Vec<R> {
    values
        .into_iter()
        .filter_map(|it| it.try_into().ok())
        .collect()
}

fn successors(effects: Vec<Effect>) -> Vec<new::Effect> {
    effects.into_iter().map(Into::into).collect()
}

#[derive(Debug)]
pub enum Todo {
    Arrive(NodeId, Box<Envelope>),
    Release(NodeId, u64, Box<Said>),
    Ask(NodeId, u64, Box<Request>),
    Answer(u64, Box<Result<Reply, Refusal>>),
    Wake(NodeId, u64),
    Act(usize),
    GiveUp(u64, &'static str),
    Strike(Option<Vec<NodeId>>),
    Drawn(Action),
    Restart(NodeId),
    Link(NodeId, NodeId, bool),
    Planned(usize),
    Tick(NodeId, u64),
    Noticed(NodeId, NodeId),
    Rot(NodeId, u64),
    Healed,
    Compare,
    Configure,
    Move,
    MergeLate(NodeId, u64),
    Read,
}

#[doc(hidden)]
impl World {
    pub fn after(&mut self, delay_us: u64, todo: Todo) {
        let scheduled = match todo {
            Todo::Arrive(a, b) => Scheduled::Arrive(a, Box::new((*b).into())),
            Todo::Release(a, b, said) => {
                let batch = Batch {
                    group: said.group,
                    effects: successors(said.effects),
                    sequence: said.sequence,
                    accepted: said.accepted,
                    ..Batch::default()
                };
                Scheduled::Release(a, b, Box::new(batch))
            }
            Todo::Ask(a, b, c) => Scheduled::Ask(a, b, Box::new((*c).into())),
            Todo::Answer(a, b) => Scheduled::Answer(a, Box::new(Reply::outcome_to_successor(*b))),
            Todo::Wake(a, b) => Scheduled::Wake(a, b),
            Todo::Act(a) => Scheduled::Act(a),
            Todo::GiveUp(a, b) => Scheduled::GiveUp(a, b),
            Todo::Strike(a) => Scheduled::Strike(a),
            Todo::Drawn(a) => Scheduled::Drawn(a),
            Todo::Restart(a) => Scheduled::Restart(a),
            Todo::Link(a, b, c) => Scheduled::Link(a, b, c),
            Todo::Planned(a) => Scheduled::Planned(a),
            Todo::Tick(a, b) => Scheduled::Tick(a, b),
            Todo::Noticed(a, b) => Scheduled::Noticed(a, b),
            Todo::Rot(a, b) => Scheduled::Rot(a, b),
            Todo::Healed => Scheduled::Healed,
            Todo::Compare => Scheduled::Compare,
            Todo::Configure => Scheduled::Configure,
            Todo::Move => Scheduled::Move,
            Todo::MergeLate(a, b) => Scheduled::MergeLate(a, b),
            Todo::Read => Scheduled::Read,
        };
        self.schedule(delay_us, scheduled);
    }

    pub fn feed(&mut self, id: NodeId, event: Event) {
        self.deliver(id, event.into());
    }

    pub fn read_at_end(&mut self, record: Record, request: Request, id: NodeId) {
        self.send_final_read(record, request.into(), id);
    }
}

#[derive(Debug)]
pub struct Said {
    pub group: u64,
    pub effects: Vec<Effect>,
    pub sequence: Option<u64>,
    pub accepted: Vec<(Row, Accepted)>,
}

#[doc(hidden)]
impl Node {
    /// Takes a step and runs its tasks, as a batch of their own.
    pub fn step(&mut self, now_us: u64, event: Event) -> (Vec<Effect>, Option<Said>) {
        if self.disk.is_clean() {
            self.end_sync();
        }
        let (mut events, mut at_once) = (vec![event.into()], Vec::new());
        while let Some(event) = events.pop() {
            for effect in self.handle(now_us, event) {
                match effect {
                    new::Effect::Task(task) => events.push(new::Event::Task(task)),
                    other => at_once.push(other),
                }
            }
        }
        // The caller syncs the batches, and may have several in flight.
        let said = self.close_batch(now_us).map(|batch| Said {
            group: batch.group,
            effects: released(batch.effects),
            sequence: batch.sequence,
            accepted: batch.accepted,
        });
        (released(at_once), said)
    }
}

#[derive(Debug)]
pub enum Step {
    Wait,
    Ask(Box<Request>, bool),
    Done(Box<Result<Reply, Refusal>>),
}

#[doc(hidden)]
impl Several {
    pub fn begin(&mut self, number: impl FnMut() -> u64) -> Vec<(u64, Request)> {
        let requests = self.first_requests(number).into_iter();
        requests
            .filter_map(|(number, it)| Some((number, it.try_into().ok()?)))
            .collect()
    }

    #[must_use]
    pub fn shown(&self, number: u64, reply: &Reply) -> Vec<(Row, Bytes)> {
        self.rows_shown(number, &reply.clone().into())
    }

    pub fn answered(&mut self, number: u64, result: &Result<Reply, Refusal>) -> Step {
        match self.on_reply(number, &Reply::outcome_to_successor(result.clone())) {
            Progress::Wait => Step::Wait,
            Progress::Ask(request, is_next_page) => (*request)
                .try_into()
                .map_or(Step::Wait, |it| Step::Ask(Box::new(it), is_next_page)),
            Progress::Done(result) => Step::Done(Box::new(Reply::outcome_from_successor(*result))),
        }
    }
}

#[doc(hidden)]
impl Faults {
    pub fn hold(&mut self, direction: (NodeId, NodeId), envelope: Envelope) {
        self.withhold(direction, envelope.into());
    }
}

#[doc(hidden)]
impl Invariants {
    pub fn sent(&mut self, topology: &Topology, envelope: &Envelope, clock_ms_max: u64) {
        self.check_message(topology, &envelope.clone().into(), clock_ms_max);
    }
}

#[must_use]
pub fn stranded(applied: Applied) -> Refusal {
    disk_failure(applied).into()
}

pub fn forgotten_by(effects: &[Effect], disk: &dyn Reader) -> Vec<(Row, u32)> {
    collected_by(&successors(effects.to_vec()), disk)
}
