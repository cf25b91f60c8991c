//! The interface between a run and the database under test.
//!
//! A [`Target`] provides clients, injects faults and reports the final state. Read the trait first, and then its
//! implementations. [`hansa`] tests a local or remote Hansa cluster. [`etcd`] validates the checkers against an
//! independent database.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_jepsen_check::history::Record;
use hansa_jepsen_check::nemesis::{Action, Effect, Layout, NodeIndex, Refused};
use hansa_jepsen_check::workload::Intent;

pub mod etcd;
pub mod hansa;

/// The first process number for final reads. The load's clients have lower numbers.
pub const FINAL_PROCESS: u64 = 1_000_000;

/// A running cluster. Its mutating methods are never called concurrently.
pub trait Target: Send {
    /// The client type.
    type Client: TargetClient + 'static;

    /// Regions and nodes.
    fn layout(&self) -> Layout;

    /// The name of a region, as in histories.
    fn region_name(&self, region: usize) -> String;

    /// The name of a node, as in histories.
    fn node_name(&self, node: NodeIndex) -> String;

    /// Returns whether all faults are injected through [`Target::act`], so that the harness knows the state of every
    /// link.
    fn brings_faults(&self) -> bool {
        true
    }

    /// Creates a client with its own session. It contacts only this node until it is moved.
    ///
    /// # Errors
    /// Fails if the client cannot be created. The node does not have to be running.
    fn client(&self, process: u64, node: NodeIndex) -> anyhow::Result<Self::Client>;

    /// Executes an action, waits until it is in effect, and returns whether it changed anything. Does not wait for a
    /// started node to become ready.
    ///
    /// # Errors
    /// [`Refused`].
    fn act(&mut self, action: Action) -> impl Future<Output = Result<Effect, Refused>> + Send;

    /// Ends all faults and starts every node that does not run. Returns without waiting for readiness.
    ///
    /// # Errors
    /// When a process cannot be started.
    fn heal(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Waits until every node is up and connected, replication lag is zero, and all digests are equal. Returns the time
    /// taken.
    ///
    /// # Errors
    /// Returns a description of the unmet condition after `within`.
    fn settle(&mut self, within: Duration)
    -> impl Future<Output = Result<Duration, String>> + Send;

    /// Reads these keys in every region and the digests of every node, as `final` and `digest` history lines. Failed
    /// reads are also recorded.
    fn finals(
        &mut self,
        keys: &[String],
        clock: RunClock,
    ) -> impl Future<Output = Vec<Record>> + Send;

    /// Returns how often each rare code path was reached, summed over all nodes and restarts.
    fn probes(&mut self) -> impl Future<Output = BTreeMap<String, u64>> + Send;

    /// Returns the current resource use of each running node.
    fn usage(&mut self) -> impl Future<Output = Vec<Usage>> + Send;

    /// Describes the processes that exited unexpectedly since the last call. A clean run has none.
    fn deaths(&mut self) -> Vec<String>;

    /// Stops all processes and waits for them. Describes each incorrect exit, including any that [`Target::deaths`] has
    /// not reported yet. A clean run has none.
    fn stop(self) -> impl Future<Output = Vec<String>> + Send;
}

/// The probability, in thousandths, that a client retries a write with an unknown outcome under the same request ID.
/// The simulator's clients do the same.
pub const REPEAT_PERMILLE: u64 = 700;

/// One logical client of a target: one operation at a time.
pub trait TargetClient: Send {
    /// Sends all further requests to this node. The session moves by its exported token.
    fn move_to(&mut self, node: NodeIndex);

    /// Executes an operation and returns its history record, complete except for `run` and `seed`. The database's own
    /// client may retry where that is safe, and all its attempts form one record.
    ///
    /// Returns at most one second after the deadline.
    fn perform(
        &mut self,
        intent: &Intent,
        clock: RunClock,
        deadline: Duration,
    ) -> impl Future<Output = Record> + Send;

    /// Retries the last operation at the current node, if it had a request ID and an unknown outcome. Returns a new
    /// history record with the same request ID. Returns `None` if there is nothing to retry or the target has no
    /// request IDs.
    ///
    /// Returns at most one second after the deadline.
    fn repeat(
        &mut self,
        _clock: RunClock,
        _deadline: Duration,
    ) -> impl Future<Output = Option<Record>> + Send {
        std::future::ready(None)
    }
}

/// The clock for all timestamps in a run's history.
#[derive(Clone, Copy, Debug)]
pub struct RunClock(tokio::time::Instant);

impl RunClock {
    /// A clock that starts now.
    #[must_use]
    pub fn start() -> RunClock {
        RunClock(tokio::time::Instant::now())
    }

    /// Time since its start.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    /// Nanoseconds since its start.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// The resource use of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The node.
    pub node: NodeIndex,
    /// Resident memory, bytes.
    pub memory: u64,
    /// Size of its data directory, bytes.
    pub disk: u64,
    /// Open files.
    pub files: u64,
}
