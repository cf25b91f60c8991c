//! Sends the lines of one request, and determines the outcome of each line.

use std::pin::Pin;
use std::time::Duration;

use hansa_client::{Applied, BatchItem, Call, Error, ErrorKind, Unfinished, Written};

use crate::commands::data::kv::line::{Change, Write};
use crate::commands::data::kv::write::living;
use crate::commands::data::kv::{KvContext, call};

/// The pause of a single write after `OVERLOADED`. The SDK does not pause for a node that keeps rejecting requests.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);

/// The result of one line.
pub(super) enum Outcome {
    Applied,
    /// The line was not applied, but may succeed as a single write, which the SDK routes and retries automatically.
    SendAlone(Error),
    /// A single write was not applied because of the load, and may be sent again.
    Overloaded(Error),
    /// The error, and the ID for `--request-id` if the line may have been applied.
    Failed(Error, Option<Unfinished>),
}

/// Whether later batches would get the same error: for keys with different home regions, or from a user's rate limit.
pub(super) fn prevents_batches(error: &Error) -> bool {
    matches!(error.reason(), "RESIDENCY" | "RATE_LIMITED")
}

/// Whether nothing was applied, because a node rejected the request or too little of its time was left to start it.
fn is_overload(error: &Error) -> bool {
    error.applied() == Applied::No && matches!(error.reason(), "OVERLOADED" | "DEADLINE_EXCEEDED")
}

fn failed(error: Error) -> Outcome {
    let id = error.unfinished().cloned();
    Outcome::Failed(error, id)
}

fn of_item(error: Error) -> Outcome {
    let is_temporary = matches!(error.kind(), ErrorKind::Overloaded | ErrorKind::Unavailable);
    // A position in the batch means nothing to the user, so get the error of a single write instead.
    let has_position = error.field().starts_with("items[");
    match error.applied() == Applied::No
        && (is_temporary || has_position || prevents_batches(&error))
    {
        true => Outcome::SendAlone(error),
        false => failed(error),
    }
}

/// The outcome of the line at `position` of a batch that failed as a whole. The SDK has already retried such a batch.
fn of_batch(error: &Error, position: usize) -> Outcome {
    if is_overload(error) || (error.applied() == Applied::No && prevents_batches(error)) {
        return Outcome::SendAlone(error.clone());
    }
    Outcome::Failed(
        error.clone(),
        error.unfinished().map(|it| it.of_batch_item(position)),
    )
}

/// Sends one or more writes to one keyspace, each with its remaining time to live. Returns their outcomes in order.
pub(super) fn send(
    work: &KvContext<'_>,
    writes: &[(&Write, Option<Duration>)],
) -> Pin<Box<dyn Future<Output = Vec<Outcome>> + Send>> {
    if let [(write, left)] = *writes {
        let call = call_of(work, write.clone(), left);
        return Box::pin(async {
            let outcome = match call.await {
                Ok(_) => Outcome::Applied,
                Err(error) if is_overload(&error) => {
                    tokio::time::sleep(OVERLOAD_PAUSE).await;
                    Outcome::Overloaded(error)
                }
                Err(error) => failed(error),
            };
            vec![outcome]
        });
    }
    let items = writes.iter().map(|(write, left)| item_of(write, *left));
    let (call, count) = (
        call!(work, batch_write(&writes[0].0.keyspace, items)).allow_failures(),
        writes.len(),
    );
    Box::pin(async move {
        match call.await {
            Ok(batch) => {
                let results = batch.results.into_iter();
                results
                    .map(|it| it.map_or_else(of_item, |_| Outcome::Applied))
                    .collect()
            }
            Err(error) => (0..count)
                .map(|position| of_batch(&error, position))
                .collect(),
        }
    })
}

fn item_of(write: &Write, left: Option<Duration>) -> BatchItem {
    let key = write.key.clone();
    let item = match (write.change.clone(), left) {
        (Change::Put(value), Some(left)) => BatchItem::put(key, value).ttl(left),
        (Change::Put(value), None) => BatchItem::put(key, value),
        (Change::Delete, _) => BatchItem::delete(key),
        (Change::Add(element), _) => BatchItem::add(key, element),
        (Change::Remove(element), _) => BatchItem::remove(key, element),
        (Change::Increment(by), _) => BatchItem::increment(key, by),
        (Change::TurnOn, _) => BatchItem::turn(key, true),
    };
    match write.field.clone() {
        Some(field) => item.field(field),
        None => item,
    }
}

fn call_of(work: &KvContext<'_>, write: Write, left: Option<Duration>) -> Call<Written> {
    let Write {
        keyspace,
        key,
        change,
        field,
        expires_at: _,
    } = write;
    let call = match change {
        Change::Put(value) => living(call!(work, put(keyspace, key, value)), left),
        Change::Delete => call!(work, delete(keyspace, key)),
        Change::Add(element) => call!(work, add(keyspace, key, element)),
        Change::Remove(element) => call!(work, remove(keyspace, key, element)),
        Change::Increment(by) => call!(work, increment(keyspace, key, by)),
        Change::TurnOn => call!(work, turn(keyspace, key, true)),
    };
    match field {
        Some(field) => call.field(field),
        None => call,
    }
}
