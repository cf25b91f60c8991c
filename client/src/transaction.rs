//! Runs a function as a transaction, with optimistic concurrency control.
//!
//! The function reads from the local region and buffers its writes (`view.rs`). One request then
//! checks the reads and applies the writes. If a read was stale, the function runs again.

mod expiry;
mod view;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hansa_proto::v1;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

pub use self::expiry::Expiry;
use self::view::Rows;
pub use self::view::Transaction;
use crate::call::{Call, Caller, check_deadline};
use crate::client::Client;
use crate::consistency::Consistency;
use crate::error::{Applied, Error, ErrorKind};
use crate::session::Session;
use crate::transact::Transact;

/// The limits of the first random pause between two runs, and of the longest one. Pauses are short,
/// because the node reserves the rows for a function that has failed often.
const PAUSE: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(50)];

/// After a failed run of at least this duration, the node reserves the rows, so the next run starts
/// without a pause.
const SLOW_RUN: Duration = Duration::from_millis(100);

/// A function runs again only if twice the duration of its last commit is left, within these
/// limits. A commit that is sent later would probably end with an unknown outcome.
const COMMIT_RESERVE: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

type Running<'a, T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + 'a>>;

/// The options of all requests of a transaction.
#[derive(Clone, Debug)]
struct Options {
    caller: Caller,
    started: Instant,
    time: Duration,
    read_level: Consistency,
    commit_level: Consistency,
    traceparent: String,
    /// The node that rejected the previous run, and may have reserved the rows for this run.
    node: Option<String>,
    /// Whether a read of any run has fallen back from level session to eventual.
    has_fallen_back: Arc<Mutex<bool>>,
}

impl Options {
    fn apply<R>(&self, mut call: Call<R>) -> Call<R> {
        call.started = Some(self.started);
        call.node.clone_from(&self.node);
        call.deadline(self.time).traceparent(&self.traceparent)
    }

    /// Checks the reads and applies the writes.
    async fn commit(&self, rows: &Rows, run: v1::FunctionRun) -> Result<(), Error> {
        let items = rows.items();
        if items.is_empty() {
            return Ok(());
        }
        let keyspaces: Vec<String> = items.iter().map(|it| it.name.keyspace.clone()).collect();
        let mut request = Transact::new(self.caller.clone()).items(items);
        request.call = self.apply(request.call).level(self.commit_level);
        request.function = Some(run);
        let result = request.await.map(drop);
        result.map_err(|error| error.in_function(&keyspaces))
    }

    /// Sends later requests to the node that returned this error, while that node is healthy.
    fn prefer_node_of(&mut self, error: &Error) {
        let mut endpoints = self.caller.client().endpoints().into_iter();
        let endpoint = endpoints.find(|it| it.url == error.endpoint());
        self.node = endpoint.and_then(|it| it.node);
    }
}

impl Client {
    /// Runs a function as one strictly serializable transaction on up to 100 registers, and returns
    /// the function's result.
    ///
    /// ```no_run
    /// # async fn example(client: hansa_client::Client) -> Result<(), hansa_client::Error> {
    /// let renamed = client.transaction(|tx| async move {
    ///     let Some(profile) = tx.get("profiles", "anna").await? else {
    ///         return Ok(false);
    ///     };
    ///     tx.delete("profiles", "anna");
    ///     tx.put("profiles", "anne", profile);
    ///     Ok::<_, hansa_client::Error>(true)
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The function's reads are local, so they can be stale or show part of another transaction.
    /// They are checked when the function returns, even if it wrote nothing or returned an error.
    /// If a read was stale, the result is discarded and the function runs again. The function must
    /// therefore not have side effects, and should return an error instead of panicking on
    /// unexpected values.
    ///
    /// # Errors
    ///
    /// * The function's own error, once its reads are confirmed. Nothing was applied.
    /// * The error of the first failed read, if the function ignored it. Nothing was applied.
    /// * `CONTENDED` if the rows kept changing until the deadline. Nothing was applied.
    /// * The other errors of a [`Transact`](Transact#errors). After [`Applied::Maybe`], the last
    ///   run may have committed, so the function does not run again.
    pub fn transaction<'a, T, E, F>(
        &self,
        function: impl FnMut(Transaction) -> F + Send + 'a,
    ) -> TransactionCall<'a, T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'a,
    {
        TransactionCall::new(self.into(), Consistency::Eventual, function)
    }
}

impl Session {
    /// Like [`Client::transaction`]. The function sees everything that the session has seen, and
    /// the session then sees the writes in every region.
    ///
    /// If the session's writes are in a region that is down, or do not arrive within half of the
    /// remaining time, the function reads without them. Its reads are still checked. The transaction
    /// can then commit in strong-only keyspaces, and fails with `SESSION_UNAVAILABLE` in others.
    pub fn transaction<'a, T, E, F>(
        &self,
        function: impl FnMut(Transaction) -> F + Send + 'a,
    ) -> TransactionCall<'a, T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'a,
    {
        TransactionCall::new(self.into(), Consistency::Session, function)
    }
}

/// A function that runs as a [`transaction`](Client::transaction) when you await it. Its error type
/// must implement `From<Error>`.
///
/// If you drop the future, at most one run is applied, and you cannot learn whether it was.
#[must_use = "a transaction does nothing until it is awaited"]
pub struct TransactionCall<'a, T, E> {
    options: Options,
    function: Box<dyn FnMut(Transaction) -> Running<'a, T, E> + Send + 'a>,
}

impl<'a, T, E> TransactionCall<'a, T, E> {
    fn new<F>(
        caller: Caller,
        read_level: Consistency,
        mut function: impl FnMut(Transaction) -> F + Send + 'a,
    ) -> Self
    where
        F: Future<Output = Result<T, E>> + Send + 'a,
    {
        TransactionCall {
            options: Options {
                started: Instant::now(),
                time: caller.client().deadline(),
                caller,
                read_level,
                commit_level: Consistency::Strong,
                traceparent: String::new(),
                node: None,
                has_fallen_back: Arc::default(),
            },
            function: Box::new(move |handle| Box::pin(function(handle))),
        }
    }

    /// Sets the total time allowed for all runs and commits. A function that is still running at
    /// the deadline is dropped. See [`Call::deadline`].
    pub fn deadline(mut self, time: Duration) -> Self {
        self.options.time = time;
        self
    }

    /// Runs the transaction at level [regional](Consistency::REGIONAL) instead of strong. All its
    /// keyspaces must be regional.
    pub fn regional(mut self) -> Self {
        self.options.read_level = Consistency::REGIONAL;
        self.options.commit_level = Consistency::REGIONAL;
        self
    }

    /// Attaches all requests to a distributed trace. See [`Call::traceparent`].
    pub fn traceparent(mut self, context: impl Into<String>) -> Self {
        self.options.traceparent = context.into();
        self
    }

    /// Returns the result of the first run whose reads were current.
    async fn run(mut self) -> Result<Result<T, E>, Error> {
        check_deadline(self.options.time)?;
        self.options.started = Instant::now();
        let deadline = self.options.started + self.options.time;
        let (mut rows, mut conflict, mut stale_runs) = (Rows::default(), None, 0);
        let ([mut pause_max, longest], [reserve_min, reserve_max]) = (PAUSE, COMMIT_RESERVE);
        let id: u64 = rand::random();
        loop {
            let run_started = Instant::now();
            let handle = Transaction::new(self.options.clone(), rows);
            let Ok(result) = timeout_at(deadline, (self.function)(handle.clone())).await else {
                break;
            };
            if result.is_ok() && handle.is_shared() {
                return Err(Error::invalid(
                    "the function returned while its handle was still in use: wait for its tasks, \
                     and drop all clones of the handle",
                ));
            }
            rows = handle.into_rows();
            let ignored = rows.failure.take().filter(|_| result.is_ok());
            if result.is_err() || ignored.is_some() {
                rows.discard_writes();
            }
            let sent_at = Instant::now();
            if sent_at >= deadline {
                break;
            }
            let run_time = sent_at - run_started;
            let run = v1::FunctionRun {
                id,
                earlier_runs: stale_runs,
                run_ms: u32::try_from(run_time.as_millis()).unwrap_or(u32::MAX),
            };
            let Err(error) = self.options.commit(&rows, run).await else {
                return ignored.map_or(Ok(result), Err);
            };
            match (error.applied(), error.reason()) {
                (Applied::No, "CONDITION_FAILED") => stale_runs += 1,
                (Applied::No, "DEADLINE_EXCEEDED") if conflict.is_some() => break,
                _ => return Err(error),
            }
            rows = rows.after_conflict(error.failed_items());
            self.options.prefer_node_of(&error);
            conflict = Some(error);
            let pause = match run_time < SLOW_RUN {
                true => pause_max.mul_f64(rand::random()),
                false => Duration::ZERO,
            };
            let reserve = (sent_at.elapsed() * 2).clamp(reserve_min, reserve_max);
            if Instant::now() + pause + reserve >= deadline {
                break;
            }
            sleep(pause).await;
            pause_max = (pause_max * 2).min(longest);
        }
        Err(out_of_time(conflict, stale_runs))
    }
}

/// The error at the deadline. `conflict` is the last failed condition.
fn out_of_time(conflict: Option<Error>, stale_runs: u32) -> Error {
    let kind = ErrorKind::Unavailable;
    let Some(conflict) = conflict else {
        let message = "the deadline passed while the function was running: increase the deadline";
        return Error::new(kind, Applied::No, "DEADLINE_EXCEEDED", message);
    };
    let message = format!(
        "other writers kept changing the rows that the function read (runs: {stale_runs}): retry \
         later, increase the deadline, or use `transact` with `add`"
    );
    Error::new(kind, Applied::No, "CONTENDED", message)
        .with_failed_items(conflict.failed_items().to_vec())
        .at(conflict.endpoint(), stale_runs)
}

impl<'a, T: Send + 'a, E: From<Error> + Send + 'a> IntoFuture for TransactionCall<'a, T, E> {
    type Output = Result<T, E>;
    type IntoFuture = Running<'a, T, E>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let outcome = self.run().await;
            outcome.map_err(|error| {
                let keyspace = error.keyspace().to_owned();
                error.in_call("transaction", &keyspace)
            })?
        })
    }
}

impl<T, E> fmt::Debug for TransactionCall<'_, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionCall").finish_non_exhaustive()
    }
}
