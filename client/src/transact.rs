//! Transactions that are sent as one request. `transaction.rs` builds on them to run a function.

pub(crate) mod item;

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use self::item::Item;
use crate::call::{Call, Caller, Effect};
use crate::client::Client;
use crate::error::{Applied, Error, ErrorKind};
use crate::key::Key;
use crate::reply::{Committed, ItemRow, Value, Written};
use crate::request_ids::Unfinished;
use crate::session::Session;
use crate::wire;

/// A transaction that is sent when you await it. It reads, checks and writes up to 100 registers
/// in any keyspaces, and applies all changes or none.
///
/// ```no_run
/// # async fn example(client: hansa_client::Client) -> Result<(), hansa_client::Error> {
/// use hansa_client::Item;
/// client
///     .transact()
///     .item(Item::new("accounts", "anna").if_at_least(30).add(-30))
///     .add("accounts", "bert", 30)
///     .await?;
/// # Ok(()) }
/// ```
///
/// Transactions are strictly serializable with each other and with strong operations. A transaction
/// with changes has a request ID, and is [retried](crate#what-is-retried) like a strong write.
/// Dropping the future has the same effect as dropping a [`Call`](Call#cancel-safety).
///
/// # Errors
///
/// Besides the errors of a [`Call`](Call#errors), these reasons mean that nothing was applied:
///
/// * `CONDITION_FAILED`: [`Error::failed_items`] lists the items with their current values.
/// * `CONTENDED`: other transactions kept some rows locked until the deadline.
/// * `NOT_UNIQUE`: another row has the same value in a [unique index](crate::IndexSpec::unique).
/// * `WRONG_TYPE`, `OVERFLOW`: a row is not a register, or its value does not allow the arithmetic.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is awaited"]
pub struct Transact {
    /// Holds the options, which are those of a write. It gets its body and reply type in `run`.
    pub(crate) call: Call<Written>,
    items: Vec<Item>,
    is_repeated: bool,
    /// Set if the transaction commits a run of a function.
    pub(crate) function: Option<v1::FunctionRun>,
}

impl Client {
    /// Starts an empty [transaction](Transact). If the writes depend on the values that you read,
    /// use [`transaction`](Client::transaction).
    pub fn transact(&self) -> Transact {
        Transact::new(self.into())
    }
}

impl Session {
    /// Like [`Client::transact`]. The session then sees the writes in every region.
    pub fn transact(&self) -> Transact {
        Transact::new(self.into())
    }
}

impl Transact {
    pub(crate) fn new(caller: Caller) -> Transact {
        let body = Body::Transact(v1::TransactRequest::default());
        Transact {
            call: Call::new(caller, "transact", Effect::Write, body, wire::written),
            items: Vec::new(),
            is_repeated: false,
            function: None,
        }
    }

    /// Appends an item. Each item must name a different row.
    pub fn item(mut self, item: Item) -> Transact {
        self.items.push(item);
        self
    }

    /// Appends several items.
    pub fn items(mut self, items: impl IntoIterator<Item = Item>) -> Transact {
        self.items.extend(items);
        self
    }

    /// Appends an item that only [reads](Item::read) a register.
    pub fn read(self, keyspace: impl Into<String>, key: impl Into<Key>) -> Transact {
        self.item(Item::new(keyspace, key).read())
    }

    /// Appends an item that [writes](Item::put) a register without a condition.
    pub fn put(
        self,
        keyspace: impl Into<String>,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
    ) -> Transact {
        self.item(Item::new(keyspace, key).put(value))
    }

    /// Appends an item that [deletes](Item::delete) a register without a condition.
    pub fn delete(self, keyspace: impl Into<String>, key: impl Into<Key>) -> Transact {
        self.item(Item::new(keyspace, key).delete())
    }

    /// Appends an item that [adds](Item::add) to a register without a condition.
    pub fn add(self, keyspace: impl Into<String>, key: impl Into<Key>, by: i64) -> Transact {
        self.item(Item::new(keyspace, key).add(by))
    }

    /// Sets the total time allowed, including waiting for locked rows. See [`Call::deadline`].
    pub fn deadline(mut self, time: Duration) -> Transact {
        self.call = self.call.deadline(time);
        self
    }

    /// Runs the transaction at level [regional](crate::Consistency::REGIONAL) instead of strong. All
    /// its keyspaces must be regional.
    pub fn regional(mut self) -> Transact {
        self.call = self.call.level(crate::Consistency::REGIONAL);
        self
    }

    /// Attaches the transaction to a distributed trace. See [`Call::traceparent`].
    pub fn traceparent(mut self, context: impl Into<String>) -> Transact {
        self.call = self.call.traceparent(context);
        self
    }

    /// Sends the transaction without a request ID. See [`Call::without_request_id`].
    pub fn without_request_id(mut self) -> Transact {
        (self.call, self.is_repeated) = (self.call.without_request_id(), false);
        self
    }

    /// Retries a transaction whose outcome is unknown. Pass the same items as the first time.
    /// Servers keep the outcome for ten minutes. See [`Call::repeat`].
    pub fn repeat(mut self, before: &Unfinished) -> Transact {
        (self.call, self.is_repeated) = (self.call.repeat(before), true);
        self
    }

    async fn run(self) -> Result<Committed, Error> {
        let mut call = self.call.decoded_by(wire::transact::committed);
        match item::request(&self.items) {
            Ok(mut request) => {
                request.function = self.function;
                call.body = Body::Transact(request);
            }
            Err(error) => call = call.rejected(error),
        }
        if !self.items.iter().any(Item::has_change) {
            call.effect = Effect::Read;
            if self.is_repeated {
                call = call.rejected(Error::invalid(
                    "a transaction without changes cannot repeat a request ID: send it without one",
                ));
            }
        }
        match call.await {
            Ok(reply) => Ok(complete_reply(reply, &self.items)),
            Err(error) => Err(name_failed_items(error, &self.items)),
        }
    }
}

impl Committed {
    /// Returns the row of the item at this position, as it was before the transaction.
    ///
    /// # Errors
    ///
    /// Fails with `REPLAYED` if the reply is [replayed](Committed::replayed), and with `INVALID` if
    /// the item did not request a [`read`](Item::read). The transaction has committed in
    /// both cases. If it has changes, the error reports [`Applied::Maybe`], so that a general error
    /// handler does not run it again.
    pub fn row(&self, index: usize) -> Result<&ItemRow, Error> {
        let row = self.rows.get(index).and_then(Option::as_ref);
        row.ok_or_else(|| self.missing(index, "`read`"))
    }

    /// Returns the version that the item at this position wrote, without its expiration time. The
    /// etag is empty if the node lost a message during the commit.
    ///
    /// # Errors
    ///
    /// Fails like [`row`](Committed::row), with `INVALID` if the item has no change.
    pub fn written(&self, index: usize) -> Result<&ItemRow, Error> {
        let row = self.written.get(index).and_then(Option::as_ref);
        row.ok_or_else(|| self.missing(index, "a change"))
    }

    fn missing(&self, index: usize, needed: &str) -> Error {
        let error = if self.replayed {
            let message = "a replayed result has no values: read the rows, and do not send the \
                           transaction again";
            Error::new(
                ErrorKind::Indeterminate,
                Applied::Maybe,
                "REPLAYED",
                message,
            )
        } else {
            let applied = match self.written.iter().any(Option::is_some) {
                true => Applied::Maybe,
                false => Applied::No,
            };
            let message = format!(
                "the result has no item {index} with {needed}: correct the index, and keep using this result"
            );
            Error::new(ErrorKind::Invalid, applied, "INVALID", message)
        };
        error.in_call("transact", "")
    }
}

/// Removes the reply's placeholders, which would look like absent rows, and adds the values of
/// puts, which the server does not send back.
fn complete_reply(mut reply: Committed, items: &[Item]) -> Committed {
    for (row, item) in reply.rows.iter_mut().zip(items) {
        row.take_if(|_| !item.is_read);
    }
    for (row, item) in reply.written.iter_mut().zip(items) {
        row.take_if(|_| !item.has_change());
        if let (Some(row), Some(value)) = (row, item.new_value()) {
            row.found.value = Some(Value::Bytes(value.clone()));
        }
    }
    reply
}

fn name_failed_items(error: Error, items: &[Item]) -> Error {
    let failed = error.failed_items().iter().cloned();
    let failed = failed.filter_map(|mut failed| {
        let name = items.get(failed.index)?.name.clone();
        (failed.keyspace, failed.key, failed.field) = (name.keyspace, name.key, name.field);
        Some(failed)
    });
    let failed = failed.collect();
    error.with_failed_items(failed)
}

impl IntoFuture for Transact {
    type Output = Result<Committed, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
