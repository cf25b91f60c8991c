//! Commits the mutations of single items.
//!
//! A node queues the mutations of each item, evaluates a *group* of them in order on the local value, and commits the result with one
//! compare-and-set. A group that changes nothing is confirmed by a strong read instead. If other nodes keep changing the item, the queue
//! switches to transactions, whose claims give each node a turn.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::unstable::transaction::{Observed, Verdict, Write};
use hansa_proto::v1::{Level, ReplyHeader};
use tokio::sync::oneshot;

use super::{Images, Mutation, image_of};
use crate::error::{Error, Result, ensure};
use crate::limits::{COMBINED_WRITES_MAX, QUEUED_WRITES_MAX, STORED_BYTES_MAX, STREAM_RETENTION};
use crate::native::{Native, Swap, at, lock};
use crate::records;
use crate::table::Address;

/// The stale versions after which a queue uses transactions.
const STALE_VERSIONS_MAX: u32 = 2;

/// A mutation with less time left is rejected, because its outcome and that of its group would probably be unknown.
const TIME_TO_COMMIT: Duration = Duration::from_secs(2);

type Committed = (Images, ReplyHeader);

struct Waiting {
    mutation: Arc<Mutation>,
    native: Native,
    reply_to: oneshot::Sender<Result<Committed>>,
}

/// An item has an entry while a task is working on its queue.
#[derive(Default)]
pub(crate) struct Queues(Mutex<HashMap<Address, VecDeque<Waiting>>>);

/// The evaluation of the first mutations of a group. It covers at least one.
#[derive(Default)]
struct Evaluation {
    results: Vec<Result<Images>>,
    /// The new value of the item, if any mutation has changed it.
    value: Option<Option<Bytes>>,
    records: Bytes,
}

fn evaluate(group: &[Arc<Mutation>], stored: Option<&Bytes>) -> Evaluation {
    let failed = |error| Evaluation {
        results: vec![Err(error)],
        ..Evaluation::default()
    };
    let mut item = match image_of(stored) {
        Ok(item) => item,
        Err(error) => return failed(error),
    };
    let (mut evaluation, mut json, mut bytes) = (Evaluation::default(), Vec::new(), 0);
    for mutation in group {
        let (images, effect) = match mutation.apply(item.clone()) {
            Ok((images, Some(effect))) => (images, effect),
            unchanged => {
                evaluation.results.push(unchanged.map(|it| it.0));
                continue;
            }
        };
        // Limit the size of the stream row and of the images in memory. Only a group's first mutation can exceed the limit.
        bytes += effect.record.len() + effect.value.as_ref().map_or(0, Bytes::len);
        if bytes > STORED_BYTES_MAX && !evaluation.results.is_empty() {
            break;
        }
        json.extend(effect.record);
        (item, evaluation.value) = (images.new.clone(), Some(effect.value));
        evaluation.results.push(Ok(images));
    }
    records::pack(json).map_or_else(failed, |records| Evaluation {
        records,
        ..evaluation
    })
}

impl Queues {
    pub(crate) async fn write(
        self: &Arc<Queues>,
        native: &Native,
        mutation: Arc<Mutation>,
    ) -> Result<Committed> {
        if mutation.is_blind() {
            let header = native
                .set(&mutation.address, mutation.encoded.clone(), Duration::ZERO)
                .await?;
            let new = mutation
                .encoded
                .as_ref()
                .map(|_| Arc::clone(&mutation.given));
            return Ok((Images { old: None, new }, header));
        }
        let (reply_to, reply) = oneshot::channel();
        self.push(Waiting {
            mutation,
            native: native.clone(),
            reply_to,
        })?;
        reply
            .await
            .map_err(|_| Error::internal("the node stopped before the write had completed"))?
    }

    fn push(self: &Arc<Queues>, waiting: Waiting) -> Result<()> {
        let mut queues = lock(&self.0);
        let queue = queues
            .entry(waiting.mutation.address.clone())
            .or_insert_with_key(|address| {
                // The task outlives a client that disconnects, because other clients depend on it.
                tokio::spawn(Arc::clone(self).work(address.clone()));
                VecDeque::new()
            });
        ensure!(
            queue.len() < QUEUED_WRITES_MAX,
            Error::throttled(
                "Too many writes are waiting for this item, so nothing was written; retry later"
            )
        );
        queue.push_back(waiting);
        Ok(())
    }

    /// Fills up `taken` from an item's queue. Removes the queue and returns false if no mutation is left.
    fn take(&self, address: &Address, taken: &mut Vec<Waiting>) -> bool {
        let mut queues = lock(&self.0);
        let Some(queue) = queues.get_mut(address) else {
            return false;
        };
        taken.drain(..).rev().for_each(|it| queue.push_front(it));
        while taken.len() < COMBINED_WRITES_MAX
            && let Some(next) = queue.pop_front()
        {
            match next.reply_to.is_closed() || next.native.time_left() < TIME_TO_COMMIT {
                true => drop(next.reply_to.send(Err(Error::timed_out()))),
                false => taken.push(next),
            }
        }
        if taken.is_empty() {
            queues.remove(address);
        }
        !taken.is_empty()
    }

    async fn work(self: Arc<Queues>, address: Address) {
        let (mut taken, mut stale_versions) = (Vec::new(), 0);
        while self.take(&address, &mut taken) {
            let (native, stream) = (&taken[0].native, taken[0].mutation.table.enabled_stream());
            let same_stream = taken
                .iter()
                .take_while(|it| it.mutation.table.enabled_stream() == stream);
            let group: Arc<[Arc<Mutation>]> =
                same_stream.map(|it| Arc::clone(&it.mutation)).collect();
            let results = match commit(native, &group, &mut stale_versions).await {
                Ok((evaluation, header)) => evaluation
                    .results
                    .into_iter()
                    .map(|it| Ok((it?, header.clone())))
                    .collect(),
                Err(error) => vec![Err(error); group.len()],
            };
            for (waiting, result) in taken.drain(..results.len()).zip(results) {
                // An error means that the client has stopped waiting.
                let _ = waiting.reply_to.send(result);
            }
        }
    }
}

async fn commit(
    native: &Native,
    group: &Arc<[Arc<Mutation>]>,
    stale_versions: &mut u32,
) -> Result<(Evaluation, ReplyHeader)> {
    let address = &group[0].address;
    let stream_row = group[0].table.stream_address(address);
    // The version from the latest strong read of this call.
    let mut confirmed = None;
    while stream_row.is_none() && *stale_versions < STALE_VERSIONS_MAX {
        let is_confirmed = confirmed.is_some();
        let version = match confirmed.take() {
            Some(version) => version,
            None => native.get(address, at(Level::Eventual)).await?,
        };
        let evaluation = evaluate(group, version.value.as_ref());
        confirmed = match evaluation.value.clone() {
            None if is_confirmed => return Ok((evaluation, version.header)),
            None => Some(native.get(address, at(Level::Strong)).await?),
            Some(value) => match native
                .swap(address, &version, value, Duration::ZERO)
                .await?
            {
                Swap::Done(header) => {
                    *stale_versions = 0;
                    return Ok((evaluation, header));
                }
                Swap::Stale(current) => {
                    *stale_versions += 1;
                    current
                }
            },
        };
    }
    let rows = [address.clone()]
        .into_iter()
        .chain(stream_row)
        .map(|it| (it, true));
    let (evaluated, bytes) = (
        Arc::clone(group),
        group[0].encoded.as_ref().map_or(0, Bytes::len),
    );
    let verdict = move |values: &[Observed]| {
        let Evaluation { value, records, .. } = evaluate(&evaluated, values[0].value.as_ref());
        let records = value.is_some().then_some(Write {
            value: Some(records),
            ttl: Some(STREAM_RETENTION),
        });
        let writes = [value.map(|value| Write { value, ttl: None }), records];
        Verdict::Commit(writes.into_iter().take(values.len()).collect())
    };
    let (values, header) = native.transact(rows.collect(), bytes, verdict).await?;
    Ok((evaluate(group, values[0].value.as_ref()), header))
}
