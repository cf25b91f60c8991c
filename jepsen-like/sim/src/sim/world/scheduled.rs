//! The events in the simulator's queue. Those with a node's `life` are dropped if the node has crashed since.

use hansa_consistency::key::NodeId;
use hansa_consistency::message::Envelope;
use hansa_consistency::request::{Refusal, Reply, Request};
use hansa_consistency::task::BackgroundTask;
use hansa_jepsen_check::nemesis::Action;

use crate::sim::indexes::IndexEvent;
use crate::sim::links::Channel;
use crate::sim::node::Batch;
use crate::sim::transactions::{ClientEvent, HostEvent};

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Scheduled {
    /// A message arrives.
    Arrive(NodeId, Box<Envelope>),
    /// The oldest frame of a channel of a thin link arrives.
    Frame(Channel),
    /// A batch is synced, so its effects may leave the node.
    Release(NodeId, u64, Box<Batch>),
    /// A node runs a background task.
    Task(NodeId, u64, BackgroundTask),
    /// A node's scrub reports the damaged rows.
    Scrub(NodeId),
    /// A replica's timer fires.
    Wake(NodeId, u64),
    /// A client acts.
    Act(usize),
    /// A client gives up on an operation, for this reason.
    GiveUp(u64, &'static str),
    /// A request reaches a node.
    Ask(NodeId, u64, Box<Request>),
    /// An answer reaches a client.
    Answer(u64, Box<Result<Reply, Refusal>>),
    /// A random fault is drawn, among these nodes or all nodes.
    Strike(Option<Vec<NodeId>>),
    /// A delayed action of a random fault is due.
    Drawn(Action),
    /// An operator confirms a time at a node.
    ConfirmTime(NodeId),
    /// A node comes up again.
    Restart(NodeId),
    /// A node switches to the newest stored format.
    Switch(NodeId),
    /// All nodes stop, and migrate from stored format 1.
    Migrate,
    /// A node learns that a link is up or down.
    Link(NodeId, NodeId, bool),
    /// The planned action with this index is due.
    Planned(usize),
    /// A timer that was postponed while its node was paused or throttled.
    Tick(NodeId, u64),
    /// A half-open connection is detected.
    Noticed(NodeId, NodeId),
    /// A record at rest is damaged.
    Rot(NodeId, u64),
    /// All nodes have recovered after healing.
    Healed,
    /// A random node starts a repair.
    Compare,
    /// A random node proposes the next configuration.
    Configure,
    /// A random node proposes a topology change.
    Move,
    /// A node continues merging the late rows of its outdated stores.
    MergeLate(NodeId, u64),
    /// The change stream readers read.
    Read,
    /// A client of transactions acts.
    Client(ClientEvent),
    /// A node starts or continues a coordinator or a recovery.
    Host(NodeId, u64, Box<HostEvent>),
    /// An event of a run with indexes.
    Indexes(IndexEvent),
}
