//! Named consumers: changes that come until they are answered as done, from a place that the cluster keeps.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::consumers_request::{Action, From};
use hansa_proto::v1::pipe_request::Body;

use crate::admin::ConsumerStatus;
use crate::call::{Call, Effect};
use crate::changes::Start;
use crate::client::{Client, DEADLINE_MAX};
use crate::consistency::Consistency;
use crate::error::Error;
use crate::reply::{Delivery, Handle};
use crate::wire;

/// What a consumer follows, and what becomes of changes that fail. It never changes once the consumer is made.
#[derive(Clone, PartialEq, Debug)]
#[must_use]
pub struct ConsumerSpec {
    spec: v1::ConsumerSpec,
    from: Start,
}

impl ConsumerSpec {
    /// All changes of a keyspace from now on, at level eventual; each is tried until it is done.
    pub fn new(keyspace: impl Into<String>) -> ConsumerSpec {
        let spec = v1::ConsumerSpec {
            keyspace: keyspace.into(),
            ..v1::ConsumerSpec::default()
        };
        let from = Start::Now;
        ConsumerSpec { spec, from }
    }

    /// Where it begins: now, with the rows, or at a time.
    pub fn from(mut self, start: Start) -> ConsumerSpec {
        self.from = start;
        self
    }

    /// Only partition keys that start with this.
    pub fn key_prefix(mut self, prefix: impl Into<Bytes>) -> ConsumerSpec {
        self.spec.key_prefix = prefix.into();
        self
    }

    /// As [`Changes::without_parts`](crate::Changes::without_parts).
    pub fn without_parts(mut self) -> ConsumerSpec {
        self.spec.without_parts = true;
        self
    }

    /// Leaves out changes that are not [`current`](crate::Change::current).
    pub fn current_only(mut self) -> ConsumerSpec {
        self.spec.current_only = true;
        self
    }

    /// As [`Changes::stable`](crate::Changes::stable).
    pub fn stable(mut self) -> ConsumerSpec {
        self.spec.set_level(v1::Level::Stable);
        self
    }

    /// As [`Changes::strong`](crate::Changes::strong).
    pub fn strong(mut self) -> ConsumerSpec {
        self.spec.set_level(v1::Level::Strong);
        self
    }

    /// So many nodes can share its work: 8 unless told, at most 32 and the keyspace's shards.
    pub fn slices(mut self, slices: u32) -> ConsumerSpec {
        self.spec.slices = slices;
        self
    }

    /// A keyspace of registers, in which a change becomes a row when it has failed too often.
    pub fn dead_letters(mut self, keyspace: impl Into<String>) -> ConsumerSpec {
        self.spec.dead_letters = keyspace.into();
        self
    }

    /// How often that is: 12 unless told.
    pub fn tries(mut self, tries: u32) -> ConsumerSpec {
        self.spec.tries = tries;
        self
    }
}

/// The answer that a change is to be tried again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failed {
    /// Of which attempt.
    pub handle: Handle,
    /// After how long, at most five minutes; else 1 s after the first attempt, and twice as long after each further one.
    pub after: Option<Duration>,
    /// For its dead letter.
    pub why: String,
}

/// One worker of a named consumer; any number of them share its changes, in any regions. It stays with one node until that fails.
///
/// ```
/// # use std::time::Duration;
/// # async fn work(client: &hansa_client::Client) -> Result<(), hansa_client::Error> {
/// client.create_consumer("mails", &hansa_client::ConsumerSpec::new("orders")).await?;
/// let mut mails = client.consumer("orders", "mails");
/// loop {
///     let deliveries = mails.pull(100, Duration::from_secs(10)).await?;
///     deliveries.iter().for_each(|it| println!("{:?}", it.change.key));
///     mails.ack(deliveries.into_iter().map(|it| it.handle).collect(), Vec::new()).await?;
/// }
/// # }
/// ```
pub struct Consumer {
    client: Client,
    request: v1::PullRequest,
    /// The node that answered last.
    node: Option<String>,
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("name", &self.request.consumer)
            .finish_non_exhaustive()
    }
}

fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

impl Consumer {
    /// A change that is not answered within this time has failed: 1 s to 10 min, 30 s unless told.
    #[must_use]
    pub fn answer_within(mut self, time: Duration) -> Consumer {
        self.request.answer_ms = milliseconds(time).max(1);
        self
    }

    /// Up to `max` changes, 1000 at most, and at most one of each partition key. Waits for a first one up to `wait`, 30 s at most.
    ///
    /// # Errors
    /// `UNKNOWN_CONSUMER`; `CURSOR_TOO_OLD` where it was away for longer than history, and has to be rewound; and those that
    /// [may pass](crate::Changes::goes_on_after).
    pub async fn pull(&mut self, max: u32, wait: Duration) -> Result<Vec<Delivery>, Error> {
        let body = Body::Pull(v1::PullRequest {
            max,
            wait_ms: milliseconds(wait),
            ..self.request.clone()
        });
        let mut call = Call::new(&self.client, Effect::Read, body, wire::consumers::pulled);
        call.node.clone_from(&self.node);
        let time = wait.saturating_add(self.client.deadline());
        let pulled = call.deadline(time.min(DEADLINE_MAX)).await;
        self.node = pulled.as_ref().ok().map(|it| it.0.clone());
        Ok(pulled?.1)
    }

    /// Answers for changes of one pull. Gives back the handles that are lost, since their node is, or they were answered too late.
    ///
    /// # Errors
    /// When no node answers. Such changes come again, as lost ones do.
    pub async fn ack(&self, done: Vec<Handle>, failed: Vec<Failed>) -> Result<Vec<Handle>, Error> {
        let first = done.first().or(failed.first().map(|it| &it.handle));
        let Some(node) = first.map(|it| it.node.clone()) else {
            return Ok(Vec::new());
        };
        let failed = failed.into_iter().map(|it| v1::Failed {
            handle: it.handle.text,
            after_ms: it.after.map(milliseconds),
            why: it.why,
        });
        let body = Body::Ack(v1::AckRequest {
            keyspace: self.request.keyspace.clone(),
            consumer: self.request.consumer.clone(),
            done: done.into_iter().map(|it| it.text).collect(),
            failed: failed.collect(),
            options: None,
        });
        let mut call = Call::new(&self.client, Effect::Read, body, wire::consumers::lost);
        call.node = Some(node.clone());
        let handle = |text| Handle {
            text,
            node: node.clone(),
        };
        Ok(call.await?.into_iter().map(handle).collect())
    }
}

impl Client {
    /// A worker of the consumer of this name, which follows that keyspace.
    pub fn consumer(&self, keyspace: impl Into<String>, name: impl Into<String>) -> Consumer {
        Consumer {
            client: self.clone(),
            request: v1::PullRequest {
                keyspace: keyspace.into(),
                consumer: name.into(),
                ..v1::PullRequest::default()
            },
            node: None,
        }
    }

    /// Makes a consumer, unless it is there. Its name has up to 64 letters, digits, `-`, `_` and `.`.
    ///
    /// # Errors
    /// `CONSUMER_EXISTS` where it has another spec; where it began does not count.
    pub async fn create_consumer(&self, name: &str, spec: &ConsumerSpec) -> Result<(), Error> {
        let action = Action::Create(spec.spec.clone());
        self.change_consumer(name, action, &spec.from).await
    }

    /// Has a consumer go on from now, with the rows, or at a time.
    ///
    /// # Errors
    /// `UNKNOWN_CONSUMER`; `CURSOR_TOO_OLD` where history does not reach back.
    pub async fn rewind_consumer(&self, name: &str, to: &Start) -> Result<(), Error> {
        self.change_consumer(name, Action::Rewind(true), to).await
    }

    /// Has a consumer's dead letters handed out once more, as not [current](crate::Change::current).
    ///
    /// # Errors
    /// `UNKNOWN_CONSUMER`.
    pub async fn retry_consumer(&self, name: &str) -> Result<(), Error> {
        self.change_consumer(name, Action::Retry(true), &Start::Now)
            .await
    }

    /// Deletes a consumer, but not its dead letters.
    ///
    /// # Errors
    /// `UNKNOWN_CONSUMER`.
    pub async fn delete_consumer(&self, name: &str) -> Result<(), Error> {
        self.change_consumer(name, Action::Delete(true), &Start::Now)
            .await
    }

    /// All consumers by name, as the nearest region knows them.
    ///
    /// # Errors
    /// As of any read.
    pub async fn consumers(&self) -> Result<Vec<ConsumerStatus>, Error> {
        let body = Body::Consumers(v1::ConsumersRequest::default());
        Call::new(self, Effect::Read, body, wire::consumers::listed).await
    }

    async fn change_consumer(&self, name: &str, action: Action, from: &Start) -> Result<(), Error> {
        let from = match from {
            Start::Now => None,
            Start::Rows => Some(From::Rows(true)),
            Start::Time(time) => Some(From::TimeMs(wire::changes::unix_ms(*time))),
            Start::Cursor(_) => {
                let message = "a consumer begins now, with the rows or at a time, not at a cursor";
                return Err(Error::invalid(message));
            }
        };
        let body = Body::Consumers(v1::ConsumersRequest {
            name: name.to_owned(),
            action: Some(action),
            from,
            options: None,
        });
        let call = Call::new(self, Effect::Idempotent, body, wire::consumers::listed);
        call.level(Consistency::Strong).await.map(drop)
    }
}
