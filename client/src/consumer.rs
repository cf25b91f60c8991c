//! Named consumers. The cluster stores a consumer's position and redelivers each change until it is acknowledged.
//!
//! A worker *pulls* a batch of changes, processes them, and acknowledges each change or reports that it failed. See
//! `docs/build/consumers.md` for the delivery guarantees.
//!
//! Reading order:
//!
//! 1. This file and `job.rs`: the public API.
//! 2. `pending.rs`: runs each pull in its own task, which makes pulling cancel safe.
//! 3. `acks.rs`: sends acknowledgments and extensions.
//! 4. `schedule.rs` and `worker.rs`: the decisions and the loop of [`Consumer::run`].

mod acks;
mod job;
mod pending;
mod schedule;
mod worker;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::consumers_request::{Action, From};
use hansa_proto::v1::pipe_request::Body;
use tokio::time::{Instant, timeout};

use self::acks::{Acknowledger, Verdict, milliseconds};
pub use self::job::{Job, JobError};
use self::pending::{PendingPull, PullOutcome, PullParameters};
use self::worker::Worker;
use crate::admin::ConsumerStatus;
use crate::call::{Call, Effect};
use crate::changes::Start;
use crate::client::Client;
use crate::consistency::Consistency;
use crate::error::Error;
use crate::reply::{Delivery, Handle};
use crate::wire::consumers::Pulled;
use crate::{scope, wire};

/// The acknowledgment timeout that a node uses if a pull names none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The configuration of a named consumer: the changes that it receives and how it handles failures.
/// It cannot be changed after the consumer is created.
#[derive(Clone, PartialEq, Debug)]
#[must_use]
pub struct ConsumerSpec {
    spec: v1::ConsumerSpec,
    from: Start,
    has_prefix: bool,
}

impl ConsumerSpec {
    /// Creates a configuration that receives all changes to a keyspace from now on, at level
    /// eventual. A failed change is retried indefinitely.
    pub fn new(keyspace: impl Into<String>) -> ConsumerSpec {
        let spec = v1::ConsumerSpec {
            keyspace: keyspace.into(),
            ..v1::ConsumerSpec::default()
        };
        ConsumerSpec {
            spec,
            from: Start::Now,
            has_prefix: false,
        }
    }

    /// Sets the starting position: now, the existing rows, or a time. A consumer cannot start at a
    /// cursor.
    pub fn from(mut self, start: Start) -> ConsumerSpec {
        self.from = start;
        self
    }

    /// Limits the consumer to partition keys that start with `prefix`, which must not be empty.
    pub fn key_prefix(mut self, prefix: impl Into<Bytes>) -> ConsumerSpec {
        (self.spec.key_prefix, self.has_prefix) = (prefix.into(), true);
        self
    }

    /// Excludes the keyspace's parts. See
    /// [`Changes::without_parts`](crate::Changes::without_parts).
    pub fn without_parts(mut self) -> ConsumerSpec {
        self.spec.without_parts = true;
        self
    }

    /// Omits changes that are not [`current`](crate::Change::current).
    pub fn current_only(mut self) -> ConsumerSpec {
        self.spec.current_only = true;
        self
    }

    /// Uses level stable. See [`Changes::stable`](crate::Changes::stable).
    pub fn stable(mut self) -> ConsumerSpec {
        self.spec.set_level(v1::Level::Stable);
        self
    }

    /// At level stable, waits only for the regions that write. See
    /// [`Changes::writers_only`](crate::Changes::writers_only).
    pub fn writers_only(mut self) -> ConsumerSpec {
        self.spec.writers_only = true;
        self
    }

    /// Uses level strong. See [`Changes::strong`](crate::Changes::strong).
    pub fn strong(mut self) -> ConsumerSpec {
        self.spec.set_level(v1::Level::Strong);
        self
    }

    /// Sets the number of slices, which is the number of nodes that can share the consumer's work.
    ///
    /// The default is 8. There can be at most 32 slices, and no more than the keyspace has shards.
    pub fn slices(mut self, slices: u32) -> ConsumerSpec {
        self.spec.slices = slices;
        self
    }

    /// Sets the dead-letter keyspace, which must be a register keyspace. A change that fails too
    /// many times is stored there as a row.
    pub fn dead_letters(mut self, keyspace: impl Into<String>) -> ConsumerSpec {
        self.spec.dead_letters = keyspace.into();
        self
    }

    /// Sets the number of attempts after which a change becomes a dead letter. The default is 12.
    pub fn tries(mut self, tries: u32) -> ConsumerSpec {
        self.spec.tries = tries;
        self
    }
}

/// A negative acknowledgment: processing failed, and the change should be delivered again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failed {
    /// The handle of the failed delivery.
    pub handle: Handle,
    /// The delay before the next attempt, at most five minutes. With `None`, the delay starts at 1
    /// s and doubles after each attempt.
    pub after: Option<Duration>,
    /// The reason for the failure. It is recorded if the change becomes a dead letter.
    pub why: String,
}

/// A worker of a named consumer.
///
/// Any number of workers in any regions can share one consumer's changes. A worker keeps using the
/// same node until that node fails.
///
/// [`run`](Consumer::run) calls a handler for each change:
///
/// ```
/// # async fn work(client: &hansa_client::Client) -> Result<(), hansa_client::Error> {
/// client.create_consumer("mails", &hansa_client::ConsumerSpec::new("orders")).await?;
/// let mut mails = client.consumer("orders", "mails");
/// mails.run(8, tokio::signal::ctrl_c(), |job| async move {
///     println!("{:?}", job.delivery.change.key);
///     Ok(())
/// }).await
/// # }
/// ```
///
/// To process whole batches, call [`pull`](Consumer::pull) and [`ack`](Consumer::ack) in a loop.
/// Both are safe to cancel, so you can use them with `timeout` and `select!`.
pub struct Consumer {
    acks: Acknowledger,
    request: v1::PullRequest,
    /// The node that answered last.
    node: Option<String>,
    /// The pull in flight. It remains here if its caller's future is dropped.
    pending: Option<PendingPull>,
    generation: Option<u64>,
    /// Whether [`Consumer::fields`] was given an empty list.
    has_empty_fields: bool,
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("name", &self.request.consumer)
            .finish_non_exhaustive()
    }
}

impl Consumer {
    /// Sets the acknowledgment timeout, after which a change is delivered again. It starts with the
    /// [`pull`](Consumer::pull), or when [`run`](Consumer::run) gives the change to a handler.
    ///
    /// The timeout can range from 1 s to 10 minutes. The default is 30 s.
    #[must_use]
    pub fn answer_within(mut self, time: Duration) -> Consumer {
        self.request.answer_ms = milliseconds(time).max(1);
        self
    }

    /// Allows a pull to return up to `max` changes of one partition key, oldest first. `max` can be
    /// at most 1000. The default is 1.
    ///
    /// Process the changes of each key in order, and skip the rest of a key's changes after one
    /// fails. The changes after a failed or released change are delivered again, even if you
    /// acknowledge them as done, and do not use up a try.
    #[must_use]
    pub fn max_per_key(mut self, max: u32) -> Consumer {
        self.request.max_per_key = max;
        self
    }

    /// Limits this worker's changes to some fields, as [`Changes::fields`](crate::Changes::fields)
    /// does. The consumer does not store the list, so give every worker the same one.
    #[must_use]
    pub fn fields(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Consumer {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        self.has_empty_fields = names.is_empty();
        self.request.options.get_or_insert_default().fields = names;
        self
    }

    /// Returns a number that changes whenever the consumer is rewound or created again, as reported
    /// by the last pull. A worker that maintains a copy can use it to notice that it may have
    /// missed deletes.
    ///
    /// Returns `None` until a node has reported the number.
    pub fn generation(&self) -> Option<u64> {
        self.generation
    }

    /// Calls `handler` for each change until the future `stop` completes. Up to `concurrency`
    /// handlers run at once, each in its own task. The changes of one partition key are handled one
    /// at a time, in order.
    ///
    /// A change is done when its handler returns `Ok`. An error or a panic is logged and uses up a
    /// try. A handler that needs more than the [timeout](Consumer::answer_within) must
    /// [extend](Job::extend) its job.
    ///
    /// At the stop, the worker releases the changes that have not started, waits for the running
    /// handlers, and acknowledges their results.
    ///
    /// # Errors
    ///
    /// Stops in the same way after a permanent error, such as those of [`pull`](Consumer::pull), and
    /// returns the error. [Temporary errors](crate::Changes::goes_on_after) are logged and retried,
    /// except during the stop. Fails with `INVALID` if `concurrency` is 0, or if
    /// [`max_per_key`](Consumer::max_per_key) is above 1.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the running handlers are canceled. A background task then releases
    /// all unfinished changes.
    pub async fn run<F>(
        &mut self,
        concurrency: usize,
        stop: impl Future,
        handler: impl FnMut(Job) -> F,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), JobError>> + Send + 'static,
    {
        let error = if self.has_empty_fields {
            wire::fields::empty_list()
        } else if concurrency == 0 {
            Error::invalid("`concurrency` is 0: allow at least one handler")
        } else if self.request.max_per_key > 1 {
            Error::invalid("`run` handles one change of a key at a time: remove `max_per_key`")
        } else {
            self.pending = None;
            return Worker::new(self, concurrency).run(stop, handler).await;
        };
        Err(error.in_call("run", &self.request.keyspace))
    }

    /// Pulls up to `max` changes, by default with [at most one](Consumer::max_per_key) per partition
    /// key. Waits up to `wait` for the first change.
    ///
    /// `max` can be at most 1000, and `wait` at most 30 s. The changes share one
    /// [timeout](Consumer::answer_within), so pull only as many as you can process in that time.
    ///
    /// # Errors
    ///
    /// Fails with `UNKNOWN_CONSUMER` if the consumer does not exist. Fails with `CURSOR_TOO_OLD` if
    /// its position is older than the retained history; rewind the consumer to recover.
    /// [Temporary errors](crate::Changes::goes_on_after), such as those during rebalancing, are
    /// retried until `wait` is over. After such an error you can pull again.
    ///
    /// # Cancel safety
    ///
    /// This method is safe to cancel. If the future is dropped, the request continues and the next
    /// `pull` returns its changes. If no `pull` collects the changes within a second, or if the
    /// `Consumer` is dropped, they go back to the node. The node then delivers them again without
    /// counting an attempt.
    pub async fn pull(&mut self, max: u32, wait: Duration) -> Result<Vec<Delivery>, Error> {
        if self.has_empty_fields {
            return Err(wire::fields::empty_list().in_call("pull", &self.request.keyspace));
        }
        let mut left = wait;
        if let Some(pending) = &mut self.pending {
            let started = Instant::now();
            let Ok(outcome) = timeout(wait, pending.outcome()).await else {
                return Ok(Vec::new());
            };
            let deliveries = self.collect(outcome, max)?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
            left = wait.saturating_sub(started.elapsed());
        }
        let pending = PendingPull::start(self.new_pull(max, left));
        let outcome = self.pending.insert(pending).outcome().await;
        self.collect(outcome, max)
    }

    fn timeout(&self) -> Duration {
        match self.request.answer_ms {
            0 => DEFAULT_TIMEOUT,
            ms => Duration::from_millis(ms.into()),
        }
    }

    fn new_pull(&self, max: u32, wait: Duration) -> PullParameters {
        PullParameters {
            acks: self.acks.clone(),
            timeout: self.timeout(),
            request: v1::PullRequest {
                max,
                wait_ms: milliseconds(wait),
                pull_id: rand::random::<u64>().max(1),
                ..self.request.clone()
            },
            node: self.node.clone(),
        }
    }

    /// Ends the pending pull, and returns at most `max` of its changes, or all if `max` is 0.
    fn collect(&mut self, outcome: Option<PullOutcome>, max: u32) -> Result<Vec<Delivery>, Error> {
        self.pending = None;
        let Some(outcome) = outcome else {
            return Ok(Vec::new());
        };
        self.node = outcome.as_ref().ok().map(|it| it.node.clone());
        let Pulled {
            node,
            mut deliveries,
            generation,
        } = outcome?;
        if generation != 0 {
            self.generation = Some(generation);
        }
        // A canceled call may have requested more changes than this one.
        if max > 0 && deliveries.len() > max as usize {
            let surplus = deliveries.split_off(max as usize);
            let pull = self.new_pull(max, Duration::ZERO);
            tokio::spawn(async move { pull.release(node, surplus).await });
        }
        Ok(deliveries)
    }

    /// Acknowledges changes from one pull as done or failed.
    ///
    /// Returns the handles that are no longer valid because their node failed, or because their
    /// changes timed out and went to a worker again. Such handles and late acknowledgments cause a
    /// warning in the log.
    ///
    /// # Errors
    ///
    /// Fails if no node responds. The changes are then delivered again.
    ///
    /// # Cancel safety
    ///
    /// This method is safe to cancel. Once the future has been polled, the acknowledgment is sent
    /// even if the future is dropped. A future that is never polled sends nothing. Repeating an
    /// acknowledgment is harmless.
    pub async fn ack(&self, done: Vec<Handle>, failed: Vec<Failed>) -> Result<Vec<Handle>, Error> {
        let done = done.into_iter().map(|it| (it, Verdict::Done));
        let failed = failed
            .into_iter()
            .map(|Failed { handle, after, why }| (handle, Verdict::Failed { after, why }));
        let verdicts: Vec<_> = done.chain(failed).collect();
        self.acks.report(&verdicts).await
    }

    /// Moves the deadline of changes from one pull to `time` from now, which can range from 1 s to
    /// 10 minutes.
    ///
    /// Returns the handles that are no longer valid, as [`ack`](Consumer::ack) does.
    ///
    /// # Errors
    ///
    /// Fails if no node responds.
    ///
    /// # Cancel safety
    ///
    /// This method is safe to cancel in the same way as [`ack`](Consumer::ack).
    pub async fn extend(&self, handles: Vec<Handle>, time: Duration) -> Result<Vec<Handle>, Error> {
        self.acks.extend(handles, time).await
    }

    /// Returns changes from one pull to the node, for example because the system that should
    /// receive them is down. The node delivers them again immediately, and does not count an
    /// attempt.
    ///
    /// # Errors
    ///
    /// Fails if no node responds. The changes are then delivered again when the
    /// [acknowledgment timeout](Consumer::answer_within) is over.
    ///
    /// # Cancel safety
    ///
    /// This method is safe to cancel in the same way as [`ack`](Consumer::ack).
    pub async fn release(&self, handles: Vec<Handle>) -> Result<(), Error> {
        let released = handles.into_iter().map(|it| (it, Verdict::Released));
        let verdicts: Vec<_> = released.collect();
        self.acks.report(&verdicts).await.map(drop)
    }
}

impl Client {
    /// Returns a worker for the existing consumer `name`, which reads from `keyspace`.
    pub fn consumer(&self, keyspace: impl Into<String>, name: impl Into<String>) -> Consumer {
        let (keyspace, consumer): (String, String) = (keyspace.into(), name.into());
        Consumer {
            acks: Acknowledger::new(self.clone(), keyspace.clone(), consumer.clone()),
            request: v1::PullRequest {
                keyspace,
                consumer,
                ..v1::PullRequest::default()
            },
            node: None,
            pending: None,
            generation: None,
            has_empty_fields: false,
        }
    }

    /// Creates a named consumer. Does nothing if it already exists with the same configuration.
    ///
    /// The name can have up to 64 letters, digits, `-`, `_` and `.`.
    ///
    /// # Errors
    ///
    /// Fails with `CONSUMER_EXISTS` if the consumer exists with a different configuration. The
    /// starting position is not compared.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the consumer is either created completely or not at all. It is
    /// safe to repeat the call.
    pub async fn create_consumer(&self, name: &str, spec: &ConsumerSpec) -> Result<(), Error> {
        if spec.has_prefix {
            scope::check_prefix("key_prefix", &spec.spec.key_prefix)
                .map_err(|error| error.in_call("create_consumer", &spec.spec.keyspace))?;
        }
        let action = Action::Create(spec.spec.clone());
        self.change_consumer(name, action, &spec.from).await
    }

    /// Moves a consumer to a new position: now, the existing rows, or a time.
    ///
    /// # Errors
    ///
    /// Fails with `UNKNOWN_CONSUMER` if the consumer does not exist, and with `CURSOR_TOO_OLD` if
    /// the time is older than the retained history.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the consumer is either rewound completely or not at all.
    pub async fn rewind_consumer(&self, name: &str, to: &Start) -> Result<(), Error> {
        self.change_consumer(name, Action::Rewind(true), to).await
    }

    /// Redelivers a consumer's dead letters. They are marked as not
    /// [current](crate::Change::current).
    ///
    /// # Errors
    ///
    /// Fails with `UNKNOWN_CONSUMER` if the consumer does not exist.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, either all dead letters are redelivered or none. It is safe to
    /// repeat the call.
    pub async fn retry_consumer(&self, name: &str) -> Result<(), Error> {
        self.change_consumer(name, Action::Retry(true), &Start::Now)
            .await
    }

    /// Deletes a consumer. Its dead letters are kept.
    ///
    /// # Errors
    ///
    /// Fails with `UNKNOWN_CONSUMER` if the consumer does not exist.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the consumer is either deleted completely or not at all.
    pub async fn delete_consumer(&self, name: &str) -> Result<(), Error> {
        self.change_consumer(name, Action::Delete(true), &Start::Now)
            .await
    }

    /// Lists all consumers by name, as known to the nearest region.
    ///
    /// # Errors
    ///
    /// Fails like any other read.
    ///
    /// # Cancel safety
    ///
    /// This method changes nothing, so it is safe to cancel.
    pub async fn consumers(&self) -> Result<Vec<ConsumerStatus>, Error> {
        let body = Body::Consumers(v1::ConsumersRequest::default());
        Call::new(
            self,
            "consumers",
            Effect::Read,
            body,
            wire::consumers::listed,
        )
        .await
    }

    async fn change_consumer(&self, name: &str, action: Action, from: &Start) -> Result<(), Error> {
        let from = match from {
            Start::Now => None,
            Start::Rows => Some(From::Rows(true)),
            Start::Time(time) => Some(From::TimeMs(wire::changes::unix_ms(*time))),
            Start::Cursor(_) => {
                let message = "a consumer cannot start at a cursor: start it now, with the existing rows, \
                     or at a time";
                return Err(Error::invalid(message));
            }
        };
        let method = match action {
            Action::Create(_) => "create_consumer",
            Action::Rewind(_) => "rewind_consumer",
            Action::Retry(_) => "retry_consumer",
            Action::Delete(_) => "delete_consumer",
        };
        let body = Body::Consumers(v1::ConsumersRequest {
            name: name.to_owned(),
            action: Some(action),
            from,
            options: None,
        });
        let call = Call::new(self, method, Effect::Write, body, wire::consumers::listed);
        call.level(Consistency::Strong).await.map(drop)
    }
}
