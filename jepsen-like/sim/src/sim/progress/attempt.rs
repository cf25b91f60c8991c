//! Assigns requests, transactions and deliveries to their cells.

use std::time::Duration;

use hansa_consistency::availability::Feature;
use hansa_consistency::clock::Hlc;
use hansa_consistency::configuration::Placement;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, ShardId};
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::{ChangeLevel, Command, Level, Reason, Request};
use hansa_consistency::transaction::Call;

use crate::sim::node::Node;
use crate::sim::world::World;

/// The lowest staleness bound that must be met. A lower bound can be impossible on a slow link.
pub(super) const STALENESS_MIN: Duration = Duration::from_secs(3);

/// The attempts of which one must succeed. A success in one cell does not hide the stall of another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Cell {
    pub(super) feature: Feature,
    /// The client's region.
    pub(super) region: RegionId,
    subject: Subject,
    is_write: bool,
    /// Whether the requests wait for a session token.
    pub(super) has_token: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    Shard(ShardId),
    /// The indexes of a keyspace.
    Indexes(KeyspaceId),
    /// The keys of transactions.
    AnyKeys,
    /// The writes of one region in a change stream.
    WritesOf(RegionId),
}

/// One request, or one write that a change stream must deliver.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) sent_us: u64,
    /// The node that the client uses.
    pub(super) node: NodeId,
    /// The shards whose replicas must meet the rule.
    pub(super) shards: Vec<ShardId>,
    /// Whether the session may depend on any acknowledged write, so that the request may need every region.
    pub(super) has_unknown_past: bool,
    pub(super) delivery: Option<Delivery>,
}

/// An acknowledged write, and the stream that must deliver it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) keyspace: KeyspaceId,
    pub(super) level: ChangeLevel,
    pub(super) writer: NodeId,
    /// The writer's region.
    pub(super) region: RegionId,
    pub(super) hlc: Hlc,
}

fn shards_of(world: &World, is_needed: impl Fn(KeyspaceId) -> bool) -> Vec<ShardId> {
    let shards = world.topology().shards();
    shards.filter(|it| is_needed(it.keyspace)).collect()
}

impl Attempt {
    fn new(world: &World, node: NodeId, cell: Cell, shards: Vec<ShardId>) -> (Cell, Attempt) {
        let attempt = Attempt {
            sent_us: world.now_us,
            node,
            shards,
            has_unknown_past: cell.has_token,
            delivery: None,
        };
        (cell, attempt)
    }

    /// Returns `None` for internal steps, and for requests that need more than any rule states. For example, a retry needs the node of its
    /// first attempt.
    pub(super) fn of_request(
        world: &World,
        node: NodeId,
        request: &Request,
    ) -> Option<(Cell, Attempt)> {
        let needs_more = request.retry_of.is_some()
            || request.ack_regions > 1
            || request.max_staleness.is_some_and(|it| it < STALENESS_MIN);
        let (keyspace, subject, shards) = match &request.command {
            _ if needs_more => return None,
            Command::Intent(..) | Command::Merge(..) | Command::Copy(..) => return None,
            Command::QueryIndex(query) => {
                let keyspace = query.index.keyspace;
                let shards = shards_of(world, |it| it == keyspace);
                (keyspace, Subject::Indexes(keyspace), shards)
            }
            command => {
                let shard = command.shard();
                (shard.keyspace, Subject::Shard(shard), vec![shard])
            }
        };
        let is_write = !request.command.is_read();
        let is_regional = world.topology().is_regional(keyspace);
        let feature = match request.level {
            // No rule covers a regional write that also waits for another region.
            Level::Strong if is_regional && request.ack_regions > 0 => return None,
            Level::Strong if is_regional => Feature::Regional,
            Level::Strong if request.context.is_empty() => Feature::Strong,
            Level::Strong => Feature::StrongInSession,
            _ if is_write && request.ack_regions > 0 => Feature::ReplicatedWrite,
            Level::Session => Feature::Session,
            Level::Eventual if is_write => Feature::EventualWrite,
            Level::Eventual if request.max_staleness.is_some() => Feature::BoundedRead,
            Level::Eventual if subject == Subject::Indexes(keyspace) => Feature::IndexQuery,
            Level::Eventual => Feature::EventualRead,
        };
        // A regional request waits only for the writes of its own region, which its rule covers.
        let waits = request.level != Level::Eventual && feature != Feature::Regional;
        let cell = Cell {
            feature,
            region: world.nodes.get(&node)?.region,
            subject,
            is_write,
            has_token: waits && !request.context.is_empty(),
        };
        Some(Attempt::new(world, node, cell, shards))
    }

    pub(super) fn of_transaction(
        world: &World,
        node: NodeId,
        call: &Call,
    ) -> Option<(Cell, Attempt)> {
        let feature = match call.region {
            Some(_) => Feature::Regional,
            None if !call.unique.is_empty() => Feature::UniqueWrite,
            None if call.context.is_empty() => Feature::Transaction,
            None => Feature::StrongInSession,
        };
        let cell = Cell {
            feature,
            region: world.nodes.get(&node)?.region,
            subject: Subject::AnyKeys,
            is_write: call.targets.iter().any(|it| it.writes),
            has_token: feature != Feature::Regional && !call.context.is_empty(),
        };
        // The record and the owner rows can be in any shard of the targets' keyspaces.
        let is_used = |id: KeyspaceId| call.targets.iter().any(|it| it.row.shard().keyspace == id);
        Some(Attempt::new(world, node, cell, shards_of(world, is_used)))
    }

    pub(super) fn of_delivery(
        world: &World,
        reader: NodeId,
        delivery: Delivery,
    ) -> Option<(Cell, Attempt)> {
        let cell = Cell {
            feature: match delivery.level {
                ChangeLevel::Eventual | ChangeLevel::EventualByKey => Feature::Stream,
                ChangeLevel::Stable | ChangeLevel::StableInWriters => Feature::StableStream,
                ChangeLevel::Strong => Feature::Strong,
            },
            region: world.nodes.get(&reader)?.region,
            subject: Subject::WritesOf(delivery.region),
            is_write: false,
            has_token: false,
        };
        let shards = shards_of(world, |it| it == delivery.keyspace);
        let (cell, mut attempt) = Attempt::new(world, reader, cell, shards);
        attempt.delivery = Some(delivery);
        Some((cell, attempt))
    }

    /// Whether this is a delivery, and the stream at the client's node has reached the write.
    pub(super) fn is_delivered(&self, world: &World) -> bool {
        let (Some(delivery), Some(node)) = (self.delivery, world.nodes.get(&self.node)) else {
            return false;
        };
        match delivery.resolved_at(world, node) {
            Some(Ok(resolved)) => delivery.is_reached(&resolved),
            Some(Err(Reason::NotHere)) => {
                let mut shards = self.shards.iter();
                shards.all(|it| delivery.can_be_gathered(world, node, *it))
            }
            Some(Err(_)) | None => false,
        }
    }
}

impl Delivery {
    /// The resolved timestamps of the stream at a node. Returns `None` if the node is down.
    fn resolved_at(self, world: &World, node: &Node) -> Option<Result<Resolved, Reason>> {
        let (replica, now) = (node.replica.as_ref()?, node.now(world.now_us));
        let resolved = replica.resolved_times(now, self.keyspace, self.level);
        Some(resolved.map_err(|it| it.reason))
    }

    fn is_reached(self, resolved: &Resolved) -> bool {
        resolved.times.of_node(self.region, self.writer) >= self.hlc
    }

    /// Whether a node that reads no shard, such as a joining node, can get a shard's changes up to the write from a peer. Like a real
    /// node, it uses the replicas of its region. While a whole region joins, its readers use the replicas of another region.
    fn can_be_gathered(self, world: &World, node: &Node, shard: ShardId) -> bool {
        let configuration = node.replica.as_ref().and_then(|it| it.configuration());
        let is_region_joining = configuration.is_some_and(|it| {
            let placement = Placement::of(&it.topology, &it.moves, shard);
            !placement.readers().regions().contains_key(&node.region)
        });
        let is_source = |peer: &&Node| {
            (peer.region == node.region || is_region_joining)
                && !peer.paused
                && world.network.is_usable(node.id, peer.id)
                && world.network.is_usable(peer.id, node.id)
        };
        let sources = world.nodes.values().filter(is_source);
        sources
            .filter_map(|it| self.resolved_at(world, it)?.ok())
            .any(|it| it.shards.contains(&shard) && self.is_reached(&it))
    }
}
