//! Compares the session token and the receipt of every reply with the simulated disks.
//!
//! The history checkers notice a wrong token only if its session then moves to a replica that lags, and a wrong receipt only if the right
//! disk is then destroyed. These checks need no such coincidence. They see each request when it reaches a node, so they cover all clients.
//!
//! A reply is compared twice. The step that makes it still has the rows that the reply shows. When the reply leaves its node, the disks
//! must have what its receipt claims.
//!
//! | File | Contents |
//! | --- | --- |
//! | `tokens.rs` | The property `reply_tokens`: rules K1 to K6 |
//! | `receipts.rs` | The property `reply_receipts`: rules P1 to P5 |
//! | `writes.rs` | The property `logged_writes`: rules W1 to W4 |
//! | `facts.rs` | The record of what each node has written, synced and acknowledged |
//! | `entries.rs` | All log entries, by shard and by row |
//! | `touches.rs` | All `strong` touches and their results |
//! | `counts.rs` | The numbers of comparisons |

mod counts;
mod entries;
mod facts;
mod receipts;
mod tokens;
mod touches;
mod writes;

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, OpId, RegionId, Row, ShardId};
use hansa_consistency::layout;
use hansa_consistency::message::Message;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::record::Change;
use hansa_consistency::replica::Replica;
use hansa_consistency::request::{Level, Reason, Refusal, Reply, Request};
use hansa_consistency::session::Context;
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Tag};

pub use self::counts::{Count, Counts};
use self::facts::Facts;
use super::node::Node;

/// The sender of a request, with its number for the request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Caller {
    Client(OpId),
    Peer(NodeId, u64),
}

/// What the checks need to know about a node's last step.
#[derive(Debug, Default)]
pub(super) struct StepOutput {
    /// The results for clients and for forwarding peers, including those that wait for a sync.
    results: Vec<(Caller, Result<Reply, Refusal>)>,
    /// The shards that the node is deleting because they have left it.
    released: Vec<ShardId>,
}

impl StepOutput {
    pub(super) fn of(effects: &[Effect]) -> StepOutput {
        let mut output = StepOutput::default();
        for effect in effects {
            match effect {
                Effect::Reply { id, result, .. } => {
                    output.results.push((Caller::Client(*id), result.clone()));
                }
                Effect::Send { to, envelope } => {
                    if let Message::Forwarded { id, result } = &envelope.message {
                        output
                            .results
                            .push((Caller::Peer(*to, *id), result.clone()));
                    }
                }
                Effect::Persist(writes) => {
                    let metadata = writes.iter().filter(|it| it.family == Family::Meta);
                    let released = metadata.filter_map(|it| layout::leaving_of(&it.key));
                    output.released.extend(released);
                }
                _ => {}
            }
        }
        output
    }
}

#[derive(Debug)]
struct Arrival {
    request: Request,
    arrived_us: u64,
}

/// The observer of all requests and replies.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The requests that each node has received since its startup.
    requests: BTreeMap<NodeId, BTreeMap<Caller, Arrival>>,
    /// The peer's reply that the current step receives, if any.
    from_peer: Option<(NodeId, Reply)>,
    facts: Facts,
    pub(super) counts: Counts,
    /// The first violation of each property.
    pub(super) violations: BTreeMap<&'static str, String>,
}

/// The comparison of one reply. `tokens.rs`, `receipts.rs` and `writes.rs` implement the rules.
struct Comparison<'a> {
    facts: &'a Facts,
    nodes: &'a BTreeMap<NodeId, Node>,
    /// The node that replies.
    node: &'a Node,
    replica: &'a Replica,
    request: &'a Request,
    arrived_us: u64,
    now_us: u64,
    counts: &'a mut Counts,
    violations: &'a mut BTreeMap<&'static str, String>,
}

impl Comparison<'_> {
    /// Counts a comparison, and reports a violation unless it holds.
    fn require(&mut self, count: Count, holds: bool, describe: impl FnOnce() -> String) {
        self.counts.add(count);
        if holds {
            return;
        }
        let (property, rule) = count.rule();
        let (node, now_ms, request) = (self.node.id.0, self.now_us / 1000, self.request);
        self.violations.entry(property).or_insert_with(|| {
            let text = describe();
            format!("node {node} at {now_ms} ms: {rule}: {text}\nrequest: {request:?}")
        });
    }
}

/// The token of a result. Only two errors promise a token, but an SDK adopts the token of any error.
fn token_of(result: &Result<Reply, Refusal>) -> Option<&Context> {
    match result {
        Ok(reply) => Some(&reply.context),
        Err(refusal) => {
            let promises = [Reason::ConditionFailed, Reason::SessionLost].contains(&refusal.reason);
            (promises || !refusal.context.is_empty()).then_some(&refusal.context)
        }
    }
}

impl Replies {
    /// Notes an event before a node handles it.
    pub(super) fn before_step(&mut self, id: NodeId, event: &Event, now_us: u64) {
        self.from_peer = None;
        match event {
            Event::Started => {
                self.requests.remove(&id);
                self.facts.note_startup(id, now_us);
            }
            Event::Request { id: op, request } => {
                self.note_request(id, Caller::Client(*op), request, now_us);
            }
            Event::Received(envelope) => match &envelope.message {
                Message::Forward {
                    id: number,
                    request,
                    ..
                } => self.note_request(id, Caller::Peer(envelope.from, *number), request, now_us),
                Message::Forwarded {
                    result: Ok(reply), ..
                } => self.from_peer = Some((envelope.from, reply.clone())),
                _ => {}
            },
            _ => {}
        }
    }

    fn note_request(&mut self, id: NodeId, caller: Caller, request: &Request, now_us: u64) {
        self.facts.note_request(request, now_us);
        self.facts.touches.note_request(id, caller, request);
        // The network can duplicate a forwarded request, and the node serves the first copy.
        let requests = self.requests.entry(id).or_default();
        requests.entry(caller).or_insert_with(|| Arrival {
            request: request.clone(),
            arrived_us: now_us,
        });
    }

    /// Compares the replies of a node's last step with its store. `logged` is the step's writes to logs.
    pub(super) fn after_step(
        &mut self,
        nodes: &BTreeMap<NodeId, Node>,
        id: NodeId,
        logged: &[Write],
        now_us: u64,
    ) {
        let Some(node) = nodes.get(&id) else {
            return;
        };
        self.facts.note_step(node, logged, now_us);
        let from_peer = self.from_peer.take();
        for (caller, result) in &node.output.results {
            self.facts.touches.note_result(id, *caller, result);
            let Some(token) = token_of(result) else {
                continue;
            };
            let Some(mut comparison) = self.comparison(nodes, id, *caller, now_us) else {
                continue;
            };
            comparison.check_request_token(token);
            let Ok(reply) = result else {
                continue;
            };
            comparison.check_level(reply);
            comparison.check_shown_registers(reply);
            if let Some((peer, original)) = &from_peer
                && reply.receipt.forwarded_to == Some(*peer)
            {
                comparison.check_forwarded_token(reply, original);
            }
            // The peer's store was compared when the peer served the request.
            if reply.receipt.forwarded_to.is_none() && comparison.request.command.is_read() {
                comparison.check_stored_rows(reply);
                if comparison.request.level != Level::Strong {
                    comparison.check_staleness(reply);
                }
            }
        }
    }

    /// The regions in which the node of the current step cannot reach a node.
    pub(super) fn unreachable_regions(&self, now_us: u64) -> impl Iterator<Item = RegionId> {
        self.facts.unreachable_since(now_us)
    }

    /// Notes that a node has synced its acceptance of a ballot.
    pub(super) fn voted(&mut self, id: NodeId, row: &Row, ballot: Ballot, now_us: u64) {
        self.facts.note_vote(id, row, ballot, now_us);
    }

    /// Compares a reply that leaves for its client with all disks.
    pub(super) fn left(
        &mut self,
        nodes: &BTreeMap<NodeId, Node>,
        id: NodeId,
        op: OpId,
        result: &Result<Reply, Refusal>,
        now_us: u64,
    ) {
        let Some(token) = token_of(result) else {
            return;
        };
        let Some(mut comparison) = self.comparison(nodes, id, Caller::Client(op), now_us) else {
            return;
        };
        let covered = comparison.check_own_entry(result, token);
        comparison.check_durability(result, &covered);
        let Some(reply) = result
            .as_ref()
            .ok()
            .filter(|_| comparison.needs_entry(result))
        else {
            return;
        };
        if !covered.is_empty() {
            comparison.check_logged_write(reply, &covered);
        }
        // If the token covers several entries that may be the write's own, some of them may never be committed.
        if let [entry] = &covered[..] {
            self.facts.note_acknowledgment(entry, now_us);
        }
    }

    /// The state that each put or delete below `strong` has logged for a register, with the time of its entry in nanoseconds.
    pub(super) fn weak_versions(&self) -> impl Iterator<Item = (&Row, &State, u64)> {
        self.facts.entries.all().flat_map(|logged| {
            let is_own = |it: &&Change| {
                it.state
                    .stamp()
                    .is_some_and(|it| it.tag == Tag::Entry(logged.dot))
            };
            let changes = logged.entry.changes.iter().filter(is_own);
            changes.map(|it| (&it.row, &it.state, logged.logged_us * 1000))
        })
    }

    /// The changes of a row in all log entries.
    pub(super) fn logged_changes<'a>(&'a self, row: &'a Row) -> impl Iterator<Item = &'a Change> {
        let entries = self.facts.entries.of_row(row).iter();
        entries.filter_map(move |it| it.change_of(row))
    }

    /// The newest version of a register in the entries that a token covers, as an etag.
    pub(super) fn covered_version(&self, row: &Row, token: &Context) -> Option<Bytes> {
        let state = self.facts.entries.covered_state(row, token)?;
        Some(state.etag_at(token.newest()))
    }

    /// Prepares the comparison of a reply. Returns `None` if the node has stopped.
    fn comparison<'a>(
        &'a mut self,
        nodes: &'a BTreeMap<NodeId, Node>,
        id: NodeId,
        caller: Caller,
        now_us: u64,
    ) -> Option<Comparison<'a>> {
        let node = nodes.get(&id)?;
        let replica = node.replica.as_ref()?;
        let Some(arrival) = self.requests.get(&id).and_then(|it| it.get(&caller)) else {
            let text = format!("node {} replies to {caller:?} without a request", id.0);
            self.violations.entry(counts::RECEIPTS).or_insert(text);
            return None;
        };
        Some(Comparison {
            facts: &self.facts,
            nodes,
            node,
            replica,
            request: &arrival.request,
            arrived_us: arrival.arrived_us,
            now_us,
            counts: &mut self.counts,
            violations: &mut self.violations,
        })
    }
}
