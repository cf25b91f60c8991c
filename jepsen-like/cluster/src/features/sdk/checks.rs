//! The properties that an SDK run checks. Each check is a pure function of what the run recorded.
//!
//! No machine can promise a reply within 50 ms, so the rule for a timeout depends on the call's deadline: see [`requests`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::plan::{Kind, Request};
use crate::features::checks::Violation;

/// Calls that begin [`RECOVERY`] after a fault succeed, although the fault continues.
const RECOVERS_FROM_FAULT: &str = "recovers_from_fault";
/// Calls succeed throughout a planned change.
const PLANNED_CHANGE_FAILS_NONE: &str = "planned_change_fails_none";
/// A call ends by its deadline.
const DEADLINES_HOLD: &str = "deadlines_hold";
/// A write that is reported as not applied is absent, an acknowledged write is present, and no write is applied twice.
const OUTCOMES_ARE_TRUE: &str = "outcomes_are_true";
/// Memory, tasks, connections and streams are proportional to the clients and their open calls.
const RESOURCES_STAY_BOUNDED: &str = "resources_stay_bounded";

/// The time after a fault in which calls may fail. A call with at least this deadline must not time out otherwise.
pub(super) const RECOVERY: Duration = Duration::from_secs(3);

/// The shortest deadline that most gets and puts must meet. They do not leave their node.
const LOCAL_DEADLINE: Duration = Duration::from_millis(500);

/// The number of such timeouts that a client may always have in a period. It keeps a small sample from failing the run.
const LOCAL_TIMEOUTS_FREE: usize = 2;

/// How long after its deadline a call may end on a busy machine.
const DEADLINE_SLACK: Duration = Duration::from_secs(2);

/// The growth of the harness process that does not depend on the calls. It covers the link proxies and the allocator.
const MEMORY_BYTES_BASE: u64 = 64 << 20;
/// The growth for each call, which covers the call's entry in the [`Record`].
const MEMORY_BYTES_PER_CALL: u64 = 512;
/// A client has a few tasks for each connection, for each endpoint that is down, and for discovery.
const TASKS_PER_CLIENT: u64 = 64;
/// A pull has the most tasks: the caller, the request, and a release or an acknowledgment.
const TASKS_PER_CALL: u64 = 4;
/// A client has one pipe to a node, and possibly a topology request.
const CONNECTIONS_PER_CLIENT: u64 = 2;
/// The harness's own connections to a node.
const CONNECTIONS_BASE: u64 = 4;
/// The nodes read one stream for each of the consumer's at most four slices, and two while a slice changes its node.
const STREAMS_BASE: u64 = 8;

/// The number of examples that a violation shows.
const EXAMPLES: usize = 8;

/// The error of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) reason: String,
    pub(super) may_be_applied: bool,
    pub(super) message: String,
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The call is in flight.
    Open,
    Succeeded,
    /// The caller dropped the future.
    Dropped,
    Failed(Failure),
}

/// One call. All times count from the start of the run.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The position in [`Record::calls`].
    pub(super) index: usize,
    pub(super) client: String,
    pub(super) request: Request,
    pub(super) began: Duration,
    /// Zero while the call is open.
    pub(super) took: Duration,
    pub(super) outcome: Outcome,
}

/// Returns the key that the call with this index writes. Every write has its own key.
pub(super) fn key(index: usize) -> String {
    format!("call-{index}")
}

impl Call {
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.outcome, Outcome::Failed(_))
    }

    /// Returns whether the call failed and reported that nothing was applied.
    pub(super) fn is_rejected(&self) -> bool {
        matches!(&self.outcome, Outcome::Failed(it) if !it.may_be_applied)
    }

    /// Returns whether the call failed for lack of time. A node reports that with several reasons, such as `SESSION_UNAVAILABLE`,
    /// and the SDK may give the node as little as half of the deadline.
    fn has_timed_out(&self) -> bool {
        let is_late = self.took >= self.request.deadline / 3;
        matches!(&self.outcome, Outcome::Failed(it) if is_late || it.reason == "DEADLINE_EXCEEDED")
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:>8.3} s  {} of {}: {:?} with {} ms, after {} ms: ",
            self.began.as_secs_f64(),
            key(self.index),
            self.client,
            self.request.kind,
            self.request.deadline.as_millis(),
            self.took.as_millis()
        )?;
        match &self.outcome {
            Outcome::Failed(failure) => f.write_str(&failure.message),
            other => write!(f, "{other:?}"),
        }
    }
}

/// The calls and stalls of a run.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// All calls, in the order in which they began.
    pub(super) calls: Vec<Call>,
    /// The times in which the machine's CPU or disk did not respond. A stall counts as a fault of all nodes.
    pub(super) stalls: Vec<Range<Duration>>,
}

impl Record {
    /// Returns whether a call overlaps a stall or the recovery from it.
    pub(super) fn is_stalled(&self, call: &Call) -> bool {
        let overlaps = |stall: &Range<Duration>| {
            stall.start <= call.began + call.took && call.began < stall.end + RECOVERY
        };
        self.stalls.iter().any(overlaps)
    }
}

/// The time of a fault or of a planned change. The run waits for the calls that begin in it before it heals or injects a fault.
#[derive(Clone, Debug)]
pub(super) enum Period {
    Fault(Range<Duration>),
    Planned(Range<Duration>),
}

/// Fails if `calls` is not empty.
fn reject(property: &'static str, what: &str, calls: &[&Call]) -> Result<(), Violation> {
    if calls.is_empty() {
        return Ok(());
    }
    let examples = calls.iter().take(EXAMPLES).map(|it| format!("\n{it}"));
    let examples: String = examples.collect();
    let evidence = format!("{} {what}{examples}", calls.len());
    Err(Violation { property, evidence })
}

/// Checks the calls that began in a period, except in the first [`RECOVERY`] of a fault.
///
/// * No call may fail for another cause than a timeout.
/// * No call with a deadline of at least [`RECOVERY`] may time out.
/// * At most half of a client's gets and puts with a deadline of at least [`LOCAL_DEADLINE`] may time out.
pub(super) fn requests(record: &Record, period: &Period) -> Result<(), Violation> {
    let (property, span) = match period {
        Period::Fault(span) => (RECOVERS_FROM_FAULT, span.start + RECOVERY..span.end),
        Period::Planned(span) => (PLANNED_CHANGE_FAILS_NONE, span.clone()),
    };
    let mut calls: Vec<&Call> = record.calls.iter().collect();
    calls.retain(|it| span.contains(&it.began) && !record.is_stalled(it));
    calls.retain(|it| it.outcome != Outcome::Dropped);

    let mut failed = calls.clone();
    failed.retain(|it| it.has_failed() && (!it.has_timed_out() || it.request.deadline >= RECOVERY));
    let what = format!("of {} calls failed although they had time", calls.len());
    reject(property, &what, &failed)?;

    calls.retain(|it| matches!(it.request.kind, Kind::Get | Kind::Put));
    calls.retain(|it| it.request.deadline >= LOCAL_DEADLINE);
    let clients: BTreeSet<&str> = calls.iter().map(|it| it.client.as_str()).collect();
    for client in clients {
        let mut own = calls.clone();
        own.retain(|it| it.client == client);
        let total = own.len();
        own.retain(|it| it.has_failed());
        if own.len() > LOCAL_TIMEOUTS_FREE.max(total / 2) {
            let what = format!("of the {total} gets and puts of {client} timed out");
            reject(property, &what, &own)?;
        }
    }
    Ok(())
}

/// Checks that every call ended by its deadline, even during faults.
pub(super) fn deadlines(record: &Record) -> Result<(), Violation> {
    let mut late: Vec<&Call> = record.calls.iter().collect();
    late.retain(|it| it.took > it.request.deadline + DEADLINE_SLACK && !record.is_stalled(it));
    reject(DEADLINES_HOLD, "calls outlasted their deadline", &late)
}

/// For each key that a node stores, how often its write was applied: a counter's total, or 1 for a register.
pub(super) type Stored = BTreeMap<String, i64>;

fn writes<'a>(
    record: &'a Record,
    stored: &Stored,
    is_wrong: impl Fn(&Call, i64) -> bool,
) -> Vec<&'a Call> {
    let mut calls: Vec<&Call> = record.calls.iter().collect();
    calls.retain(|it| {
        let times = stored.get(&key(it.index)).copied().unwrap_or(0);
        it.request.kind.writes_to().is_some() && is_wrong(it, times)
    });
    calls
}

/// Checks that a node has every acknowledged write.
pub(super) fn acknowledged(record: &Record, node: &str, stored: &Stored) -> Result<(), Violation> {
    let missing = writes(record, stored, |call, times| {
        call.outcome == Outcome::Succeeded && times == 0
    });
    let what = format!("acknowledged writes are missing at {node}");
    reject(OUTCOMES_ARE_TRUE, &what, &missing)
}

/// Checks that a node has no write that was reported as not applied, and no write that was applied twice.
pub(super) fn not_applied(record: &Record, node: &str, stored: &Stored) -> Result<(), Violation> {
    let rejected = writes(record, stored, |call, times| {
        call.is_rejected() && times != 0
    });
    let what = format!("writes were reported as not applied, but {node} has them");
    reject(OUTCOMES_ARE_TRUE, &what, &rejected)?;
    let repeated = writes(record, stored, |_, times| times > 1);
    let what = format!("writes were applied more than once at {node}");
    reject(OUTCOMES_ARE_TRUE, &what, &repeated)
}

/// The resources that the clients use at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) clients: u64,
    /// The calls that have begun so far.
    pub(super) calls: u64,
    pub(super) open_calls: u64,
    /// The growth of the harness's resident memory since the load began, in bytes.
    pub(super) memory_growth: u64,
    /// The values of puts that the SDK still holds.
    pub(super) values: u64,
    /// The tasks on the clients' runtime.
    pub(super) tasks: u64,
    /// The largest number of client connections at one node.
    pub(super) connections: u64,
    /// The open change stream requests at all nodes.
    pub(super) streams: u64,
}

/// Checks that only clients and open calls hold resources.
pub(super) fn resources(usage: &Usage) -> Result<(), Violation> {
    let memory = MEMORY_BYTES_BASE + usage.calls * MEMORY_BYTES_PER_CALL;
    let tasks = usage.clients * TASKS_PER_CLIENT + usage.open_calls * TASKS_PER_CALL;
    let connections = CONNECTIONS_BASE + usage.clients * CONNECTIONS_PER_CLIENT;
    let streams = STREAMS_BASE + usage.open_calls;
    let bounds = [
        ("bytes of new memory", usage.memory_growth, memory),
        ("values held by the SDK", usage.values, usage.open_calls),
        ("client tasks", usage.tasks, tasks),
        ("connections to one node", usage.connections, connections),
        ("open change streams", usage.streams, streams),
    ];
    match bounds.into_iter().find(|(_, used, bound)| used > bound) {
        Some((what, used, bound)) => Err(Violation {
            property: RESOURCES_STAY_BOUNDED,
            evidence: format!("{used} {what}, but the limit is {bound}: {usage:?}"),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
