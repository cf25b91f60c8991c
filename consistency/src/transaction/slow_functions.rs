//! Keeps slow functions from taking a row's time from its writers. Only speed and fairness depend on this file.

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::steps::Steps;
use super::{Call, Condition, FunctionRun, Host, Item, Observed};
use crate::key::Row;
use crate::register::Expect;
use crate::request::{Command, Level, Reason, Request};
use crate::version::Stamp;

/// A run that takes this long would outlast the claims that are kept for any rerun, so its function reserves its rows at its first failure.
const SLOW_RUN: Duration = Duration::from_millis(100);

/// The runs for which a row's lease lasts, each with its turn. The function that holds it stops the writers for one of them.
const RUNS_LEASED: u32 = 3;

/// The round trips of a function's turn: its claim, its commit, and the next writer's start.
const TURN_TRIPS: u32 = 12;

/// The rounds that a failed function needs to get its turn for the next run.
pub(super) const ROUNDS_TO_TURN: u32 = 4;

impl Call {
    /// Marks the call as a run of a function that has read these items.
    pub fn set_function(&mut self, run: FunctionRun, items: &[Item]) {
        let etag = |item: &Item| match &item.condition {
            Some(Condition::Etag(etag) | Condition::EtagAndExpiry(etag, _)) => etag.clone(),
            _ => Bytes::new(),
        };
        (self.function, self.read_etags) = (Some(run), items.iter().map(etag).collect());
    }

    pub(super) fn slow_run(&self) -> Option<FunctionRun> {
        self.function.filter(|it| it.time >= SLOW_RUN)
    }

    /// Whether these values show that a strong write has replaced a row during a slow function's run. Such a failure needs no
    /// confirmation, which would take a turn from the row's writers. The next commit validates the values in its error.
    pub(super) fn is_outrun(&self, values: &[Observed]) -> bool {
        let version = |etag: &Bytes| Stamp::version_and_time(etag);
        let is_replaced = |(read, current): (&Bytes, &Observed)| {
            let versions = version(read).zip(version(&current.etag));
            versions.is_some_and(|(read, current)| current.0 > read.0 && current.1 > read.1)
        };
        self.slow_run().is_some() && self.read_etags.iter().zip(values).any(is_replaced)
    }
}

impl<H: Host> Steps<'_, H> {
    /// Whether a function with a reservation may use it, after its conditions on these targets have failed.
    ///
    /// A slow function that only reads a row would take the row's time from the writers, and so would the next one. It therefore needs
    /// the row's *lease*, an internal row that outlasts the reservation and that all nodes share.
    pub(super) async fn may_reserve(&mut self, call: &Call, failed: &[(usize, Reason)]) -> bool {
        let Some(run) = call.slow_run() else {
            return true;
        };
        let take_lease = |row: &Row| {
            let name = [&b"\0lease"[..], &xxh3_64(row.as_bytes()).to_be_bytes()].concat();
            let lease = Row::internal(row.shard(), &name);
            let take = Command::CompareAndSet(lease, Expect::Absent, Some(Bytes::new()));
            Request {
                ttl: Some((run.time + self.unit.round_trip() * TURN_TRIPS) * RUNS_LEASED),
                ..Request::new(take, Level::Strong, self.deadline)
            }
        };
        let targets = failed.iter().filter_map(|it| call.targets.get(it.0));
        let only_read = targets.filter(|it| !it.writes);
        let requests: Vec<Request> = only_read.map(|it| take_lease(&it.row)).collect();
        // A lease that the function has no time to use would keep the row's other functions waiting.
        (requests.is_empty() || self.has_time_for(ROUNDS_TO_TURN))
            && self.send(requests).await.iter().all(Result::is_ok)
    }
}
