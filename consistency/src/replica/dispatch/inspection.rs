//! Access to a replica's private state, for the simulator and the tests in `tests/integration/replication/`. A node never calls these
//! functions.
//!
//! Add a function only if a test cannot use [`Replica::status`], events or effects instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::{ClockReport, Hlc, Now};
use crate::codec::Encode;
use crate::key::{NodeId, OpId, RegionId, Row, ShardId};
use crate::layout;
use crate::message::range::{RangeReport, RangeRequest};
use crate::port::{Damaged, Reader};
use crate::record::RequestId;
use crate::request::Request;
use crate::roster::Ends;
use crate::task::BackgroundTask;
use crate::topology::Topology;
use crate::version::{Origin, Seq};

use crate::replica::pending::Requester;
use crate::replica::sessions::time::HeartbeatTime;
use crate::replica::shard::LogStates;
use crate::replica::step::Step;
use crate::replica::stored::read_named;
use crate::replica::{Replica, Timer};

pub use crate::replica::summaries::SummaryAudit;

/// The regions that have a node which a replica cannot reach.
pub fn partly_unreachable(replica: &Replica, now: Duration) -> impl Iterator<Item = RegionId> {
    let peers = replica.peers.values().filter(move |it| !it.reachable(now));
    peers.map(|it| it.region)
}

/// The slot records that a restarted voter reads for one strong scan.
pub const RANGE_SLOTS_MAX: usize = crate::limits::indexes::RANGE_SLOTS_MAX;

/// A summary of one shard's state in memory.
#[derive(Debug)]
pub struct ShardSummary {
    /// The last stored position of each log.
    pub logged: BTreeMap<Origin, Seq>,
    /// The last applied position of each log.
    pub applied: BTreeMap<Origin, Seq>,
    /// Whether this node has entries that its region has not committed.
    pub has_uncommitted: bool,
    /// The number of entries for which replies wait.
    pub awaited_entries: usize,
    /// The number of acknowledged positions. Each replica has at most one for each log.
    pub acknowledgements: usize,
}

/// Whether the replica remembers a request ID from another node's log entry.
pub fn is_accepted_elsewhere(replica: &Replica, id: RequestId) -> bool {
    replica.is_accepted_elsewhere(id)
}

/// Summarizes a shard. Returns `None` if the replica does not hold the shard.
pub fn shard(replica: &Replica, shard: ShardId) -> Option<ShardSummary> {
    let held = replica.shards.get(&shard)?;
    let logs = || held.logs.iter();
    Some(ShardSummary {
        logged: logs().map(|(origin, it)| (*origin, it.logged)).collect(),
        applied: logs().map(|(origin, it)| (*origin, it.applied)).collect(),
        has_uncommitted: !held.uncommitted.is_empty(),
        awaited_entries: held.waiting.len(),
        acknowledgements: held.acknowledged.len(),
    })
}

/// The applied position of each log in the shards that a peer also holds, which the digests for that peer summarize. Returns `None` if
/// the node is not a peer, or if this node was removed.
pub fn shared_positions(replica: &Replica, peer: NodeId) -> Option<Vec<(ShardId, Origin, Seq)>> {
    if replica.is_removed() || !replica.peers.contains_key(&peer) {
        return None;
    }
    let mut positions = Vec::new();
    for (shard, held) in &replica.shards {
        if !held.logs.is_empty() && held.holders().contains(peer) {
            let logs = held.logs.iter().filter(|(_, log)| log.applied > 0);
            positions.extend(logs.map(|(origin, log)| (*shard, *origin, log.applied)));
        }
    }
    Some(positions)
}

/// The topology that the replica uses. During rebalancing, it is the target topology.
pub fn topology(replica: &Replica) -> &Arc<Topology> {
    &replica.topology
}

/// A shard's applied position in a stored record of one origin's log positions.
pub fn applied_position(record: &Bytes, shard: ShardId) -> Option<Seq> {
    let LogStates(states) = LogStates::from_record(record).ok()?;
    let (_, log) = states.into_iter().find(|it| it.0 == shard.index)?;
    Some(log.applied)
}

/// The last stored position of each log in a store.
///
/// # Errors
/// [`Damaged`] if a record of log positions is damaged.
pub fn logged_positions(reader: &dyn Reader) -> Result<Ends, Damaged> {
    let mut positions = Ends::new();
    read_named::<LogStates>(reader, layout::LOGS, |key, LogStates(states)| {
        if let Some((first, origin)) = layout::log_states_of(key) {
            for (index, log) in states.into_iter().filter(|it| it.1.logged > 0) {
                positions.insert((ShardId { index, ..first }, origin), log.logged);
            }
        }
    })?;
    Ok(positions)
}

/// The origin of this node's newest logs.
pub fn own_origin(replica: &Replica) -> Option<Origin> {
    replica.logs.origins().last().copied()
}

/// The time up to which the replica has applied a node's writes to a shard.
pub fn closed_timestamp(replica: &Replica, shard: ShardId, node: NodeId) -> Hlc {
    replica.closed_timestamp(shard, node)
}

/// The log positions that a peer has announced for a shard. Returns `None` unless the replica lacks some of those entries.
pub fn announced(
    replica: &Replica,
    peer: NodeId,
    shard: ShardId,
) -> Option<&BTreeMap<Origin, Seq>> {
    Some(&replica.peers.get(&peer)?.behind.get(&shard)?.stated)
}

/// The shards that have a queue of waiting requests.
pub fn awaited_shards(replica: &Replica) -> Vec<ShardId> {
    replica.waited_for()
}

/// The debug output of each timer, earliest first.
pub fn timers(replica: &Replica) -> Vec<String> {
    let timers = replica.timers.iter();
    timers.map(|(_, timer)| format!("{timer:?}")).collect()
}

/// The background tasks that have a timer, earliest first.
pub fn scheduled_tasks(replica: &Replica) -> impl Iterator<Item = BackgroundTask> {
    replica.timers.iter().filter_map(|(_, timer)| match timer {
        Timer::Task(kind) => Some(BackgroundTask(kind.clone())),
        _ => None,
    })
}

/// The report that the replica would send as a voter, even if it does not vote yet.
///
/// # Errors
/// [`Damaged`] if a record in the range is damaged.
pub fn range_report(
    replica: &Replica,
    now: Now,
    reader: &dyn Reader,
    request: &RangeRequest,
) -> Result<RangeReport, Damaged> {
    let reported = replica.report_range(&Step::new(now, reader), request, None);
    reported.map(|(report, _)| report)
}

/// A storage key that is above a shard's internal rows, and below all of its other rows.
pub fn internal_rows_end(shard: ShardId) -> Bytes {
    shard.internal_rows_end()
}

/// Records that the clock of every peer equals this node's clock. A replica does not write until it knows those clocks.
pub fn assume_equal_clocks(replica: &mut Replica, now: Now) {
    let time = HeartbeatTime {
        clock_ms: now.wall_ms,
        agreed_ms: 0,
        report: ClockReport {
            wall_ms: now.wall_ms,
            is_established: true,
            jump: None,
        },
    };
    for peer in replica.peers.keys() {
        replica
            .time
            .record_peer_time(*peer, time, Duration::ZERO, now);
    }
    replica.time.step(now);
}

/// Lets writes proceed although the peers have not confirmed that this node's store has lost no data.
pub fn expect_no_answers(replica: &mut Replica) {
    replica.membership.expect_no_answers();
}

/// Makes the replica search the store for unsettled rows, as it does after a restart.
pub fn distrust_unsettled(replica: &mut Replica) {
    replica.strong.distrust_unsettled();
}

/// Adds a strong request to a row's queue without validating it, and discards the effects. Returns the number of its job.
pub fn enqueue(
    replica: &mut Replica,
    now: Now,
    reader: &dyn Reader,
    row: Row,
    request: Request,
) -> u64 {
    let job = replica.open_job(Requester::Client(OpId(1)), request);
    replica.enqueue(&mut Step::new(now, reader), job, row);
    job.0
}

/// Abandons the strong operations on a row. Returns the numbers of their jobs.
pub fn abandon(replica: &mut Replica, row: &Row) -> Vec<u64> {
    replica.abandon(row).into_iter().map(|it| it.0).collect()
}
