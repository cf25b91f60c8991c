//! The parts of client requests and of their replies.
//!
//! Strong operations use Paxos: a node proposes a value under a ballot, and the value is *chosen* once a quorum of acceptors has accepted
//! it.

use std::time::Duration;

use crate::key::{FieldType, NodeId, RegionId};
use crate::topology::ValueType;

/// The consistency level of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Level {
    /// Served by the local region alone. Replicas converge eventually.
    Eventual,
    /// Like `Eventual`, but the request also observes every write that the session has seen.
    Session,
    /// Linearizable. The request needs a majority of regions.
    Strong,
}

impl Level {
    /// The word used on the wire, in metrics, on the command line and in the docs.
    pub fn name(self) -> &'static str {
        match self {
            Level::Eventual => "eventual",
            Level::Session => "session",
            Level::Strong => "strong",
        }
    }
}

/// Describes a value type and the commands that read and write it, for the error message about a command of the wrong
/// type.
pub fn usage(holds: ValueType) -> &'static str {
    match holds {
        ValueType::Register => {
            "this is a register: write it with put, delete or cas (API: Put, Delete, CompareAndSet), and read it with get"
        }
        ValueType::Counter => {
            "this is a counter: add to it with incr (API: Update with `increment`), read it with get, and subtract its \
             current value with delete"
        }
        ValueType::Quota => {
            "this is a quota: add to it or take from it with incr (API: Update with `increment`), and read the remaining \
             amount with get"
        }
        ValueType::Set => {
            "this is a set: write an element with add or remove (API: Update), test for an element with contains (API: \
             Get with `element`), and list the elements with members (API: Members)"
        }
        ValueType::Distinct => {
            "this is a distinct counter: add an item with add (API: Update), and read the estimated number of distinct \
             items with get"
        }
        ValueType::Multi => {
            "this is a register with siblings (type multi): write it with put, delete or cas (API: Put, Delete, \
             CompareAndSet), and read it with get"
        }
        ValueType::Map => {
            "this is a map: specify a field whose type matches the operation with --field (API: `field`), or list the \
             fields with scan"
        }
        ValueType::Bundle => {
            "this is a bundle of registers: write it with put, delete, cas or atomic (API: Put, Delete, CompareAndSet, \
             Atomic), and read it with get or scan"
        }
    }
}

/// Like [`usage`], for a field of a map.
pub fn usage_of_field(holds: FieldType) -> &'static str {
    match holds {
        FieldType::Register => usage(ValueType::Register),
        FieldType::Counter => usage(ValueType::Counter),
        FieldType::Set => usage(ValueType::Set),
        FieldType::Flag => {
            "this is a flag: write it with turn (API: Update with `turn`), and read it with get"
        }
    }
}

/// How a strong operation was decided. If a request has several parts, its receipt reports the path that comes last in this enum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Path {
    /// A read whose first responses proved that the newest value was chosen: one round trip.
    Proven,
    /// A read that had to send a value to the acceptors again, to make sure that it was chosen.
    Helped,
    /// The node sent the operation to the nearest other region, which executed it: one round trip.
    Delegated,
    /// A quorum promised, then a quorum accepted: two round trips.
    Prepared,
    /// The key was contended, and another coordinator proposed the operation together with its own.
    Combined,
    /// Accepted under a ballot that this node reserved during its previous write to the key: one round trip.
    Repeated,
}

impl Path {
    /// All variants.
    pub const ALL: [Path; 6] = [
        Path::Proven,
        Path::Helped,
        Path::Delegated,
        Path::Prepared,
        Path::Combined,
        Path::Repeated,
    ];

    /// The word used in receipts and docs.
    pub fn name(self) -> &'static str {
        match self {
            Path::Proven => "proven",
            Path::Helped => "helped",
            Path::Delegated => "delegated",
            Path::Prepared => "prepared",
            Path::Combined => "combined",
            Path::Repeated => "repeated",
        }
    }
}

/// The guarantee that a request achieved, and its cost. Every reply has a receipt.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Receipt {
    /// An upper bound on the staleness of a read. The read observed every write that any region acknowledged longer ago
    /// than this. It is zero for strong reads, and `None` if the node has never heard from some region.
    pub staleness: Option<Duration>,
    /// The nodes that took part.
    pub replicas: Vec<NodeId>,
    /// The regions of those nodes.
    pub regions: Vec<RegionId>,
    /// For a write: the regions in which it was durable when the reply left.
    pub durable_regions: Vec<RegionId>,
    /// The number of sequential round trips between regions.
    pub wan_round_trips: u8,
    /// How a strong operation was finally decided, or `None` at other levels.
    pub path: Option<Path>,
    /// Whether this strong request merged eventual writes to the row into the value that it chose.
    pub absorbed: bool,
    /// Whether a concurrent write was merged or overwritten by this request.
    pub merged: bool,
    /// The node that served the request, if it was forwarded.
    pub forwarded_to: Option<NodeId>,
}

impl Receipt {
    /// Adds the receipt of another part of the same request, keeping the weaker guarantee. The caller must combine `wan_round_trips`
    /// itself, because the total depends on whether the parts ran concurrently.
    pub fn join(&mut self, part: &Receipt) {
        fn add<T: Copy + Ord>(all: &mut Vec<T>, more: &[T]) {
            all.extend_from_slice(more);
            all.sort_unstable();
            all.dedup();
        }
        self.staleness = self.staleness.zip(part.staleness).map(|(a, b)| a.max(b));
        add(&mut self.replicas, &part.replicas);
        add(&mut self.regions, &part.regions);
        self.absorbed |= part.absorbed;
        self.merged |= part.merged;
        self.path = self.path.max(part.path);
        self.forwarded_to = self.forwarded_to.or(part.forwarded_to);
    }
}

/// Whether a failed request took effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The request definitely did not take effect.
    No,
    /// The request may have taken effect, or may still take effect.
    Maybe,
}
