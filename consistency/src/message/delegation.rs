//! The messages that let a replica in another region execute a *batch*, which is a list of strong operations on one row.

use crate::key::NodeId;
use crate::message::Vote;
use crate::register::{Batch, Executed, Promises};
use crate::version::Ballot;

/// A batch of strong operations that travels along a route of replicas and collects their promises. The replica whose promise completes the
/// quorum executes the batch (`register/route.rs`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delegate {
    /// The row, epoch and round. The round number is the proposer's.
    pub vote: Vote,
    /// The proposer's ballot, which is sent along only one route.
    pub ballot: Ballot,
    /// A ballot that the proposer asks the replicas to promise in advance, so that its next batch can skip the prepare phase.
    pub next: Option<Ballot>,
    /// The promises of the replicas before the receiver on the route.
    pub promises: Promises,
    /// The replicas after the receiver on the route.
    pub ahead: Vec<NodeId>,
    /// The proposer's batch, and the batches that it combines with its own.
    pub errands: Vec<Batch>,
}

/// The result of a delegated batch, which returns along the route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delegated {
    /// The row, epoch and round. The round number is the proposer's.
    pub vote: Vote,
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// The proposer's next ballot, if every replica that accepted the value has also promised that ballot.
    pub next: Option<Ballot>,
    /// The new value, and the outcomes of the operations.
    pub executed: Executed,
    /// The replicas that have accepted the value.
    pub accepted: Vec<NodeId>,
    /// The rest of the return route after the receiver, in reverse order. Empty if the receiver is the proposer.
    pub back: Vec<NodeId>,
}
