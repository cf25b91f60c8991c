//! Commits the mutations of single items.
//!
//! A node queues the mutations of each item, evaluates a *group* of them in order on the local value, and commits the result with one
//! compare-and-set. A group that changes nothing is confirmed by a strong read instead. If other nodes keep changing the item, the queue
//! switches to transactions, whose claims give each node a turn.

use std::collections::HashMap;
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

/// The pause after a contended commit, during which other nodes have their turn. The queue thus still knows of the contention when its
/// clients send their next writes.
const CONTENDED_PAUSE: Duration = Duration::from_millis(20);

type Group = Vec<Arc<Mutation>>;
type Committed = (Images, ReplyHeader);

struct Waiting {
    mutation: Arc<Mutation>,
    native: Native,
    reply_to: oneshot::Sender<Result<Committed>>,
}

/// An item has an entry while a task is working on its queue.
#[derive(Default)]
pub(crate) struct Queues(Mutex<HashMap<Address, Vec<Waiting>>>);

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
                Vec::new()
            });
        ensure!(
            queue.len() < QUEUED_WRITES_MAX,
            Error::throttled(
                "Too many writes are waiting for this item, so nothing was written; retry later"
            )
        );
        queue.push(waiting);
        Ok(())
    }

    /// Rejects the mutations that cannot be committed in time, and returns the client and the deadline of the first other one.
    /// Removes the queue if none is left.
    fn first(&self, address: &Address) -> Option<Native> {
        let mut queues = lock(&self.0);
        let queue = queues.get_mut(address)?;
        for late in queue.extract_if(.., |it| {
            it.reply_to.is_closed() || it.native.time_left() < TIME_TO_COMMIT
        }) {
            // Here and below, an error means that the client has stopped waiting.
            let _ = late.reply_to.send(Err(Error::timed_out()));
        }
        let first = queue.first().map(|it| it.native.clone());
        if first.is_none() {
            queues.remove(address);
        }
        first
    }

    /// The mutations at the head of a queue that can be committed together. Until they are answered, later calls can only add to them.
    fn group(&self, address: &Address) -> Group {
        let queues = lock(&self.0);
        let queue = queues.get(address).map_or(&[][..], |it| it);
        let mutations = queue
            .iter()
            .take(COMBINED_WRITES_MAX)
            .map(|it| Arc::clone(&it.mutation));
        mutations
            .take_while(|it| it.table.enabled_stream() == queue[0].mutation.table.enabled_stream())
            .collect()
    }

    async fn work(self: Arc<Queues>, address: Address) {
        let mut stale_versions = 0;
        while let Some(native) = self.first(&address) {
            let mut group = self.group(&address);
            let committed = match commit_by_swap(&native, &group, &mut stale_versions)
                .await
                .transpose()
            {
                Some(committed) => committed,
                None => {
                    self.commit_by_transaction(&native, &mut group, &mut stale_versions)
                        .await
                }
            };
            let results = match committed {
                Ok((evaluation, header)) => evaluation
                    .results
                    .into_iter()
                    .map(|it| Ok((it?, header.clone())))
                    .collect(),
                Err(error) => vec![Err(error); group.len()],
            };
            if let Some(queue) = lock(&self.0).get_mut(&address) {
                for (waiting, result) in queue.drain(..results.len()).zip(results) {
                    let _ = waiting.reply_to.send(result);
                }
            }
            if stale_versions >= STALE_VERSIONS_MAX {
                tokio::time::sleep(CONTENDED_PAUSE).await;
            }
        }
    }

    /// Adds the mutations that arrive while the transaction waits for its turn. Afterward, `group` has all that may have been applied.
    async fn commit_by_transaction(
        self: &Arc<Queues>,
        native: &Native,
        group: &mut Group,
        stale_versions: &mut u32,
    ) -> Result<(Evaluation, ReplyHeader)> {
        let first = Arc::clone(&group[0]);
        let rows = [first.address.clone()]
            .into_iter()
            .chain(
                first
                    .table
                    .stream_address(&first.address, &native.node.cluster()),
            )
            .map(|it| (it, true))
            .collect();
        let bytes = first.encoded.as_ref().map_or(0, Bytes::len);
        // Each version of the item has one group, so the version on which the transaction took effect identifies the committed mutations.
        let by_etag = Arc::new(Mutex::new(HashMap::<Bytes, Group>::new()));
        let (queues, groups) = (Arc::clone(self), Arc::clone(&by_etag));
        let verdict = move |values: &[Observed]| {
            let group = lock(&groups)
                .entry(values[0].etag.clone())
                .or_insert_with(|| queues.group(&first.address))
                .clone();
            let Evaluation { value, records, .. } = evaluate(&group, values[0].value.as_ref());
            let records =
                (!records.is_empty()).then_some(Write::new(Some(records), Some(STREAM_RETENTION)));
            let writes = [value.map(|value| Write::new(value, None)), records];
            Verdict::Commit(writes.into_iter().take(values.len()).collect())
        };
        let committed = native.transact(rows, bytes, verdict).await;
        let by_etag = std::mem::take(&mut *lock(&by_etag));
        *stale_versions = by_etag.len() as u32;
        if let Some(largest) = by_etag.values().max_by_key(|it| it.len()) {
            group.clone_from(largest);
        }
        let (values, header) = committed?;
        let evaluated = by_etag.get(&values[0].etag).ok_or_else(|| {
            Error::internal("internal error: a write has committed on an unknown version")
        })?;
        Ok((evaluate(evaluated, values[0].value.as_ref()), header))
    }
}

/// Returns `None` if the group needs a transaction.
async fn commit_by_swap(
    native: &Native,
    group: &Group,
    stale_versions: &mut u32,
) -> Result<Option<(Evaluation, ReplyHeader)>> {
    let (address, has_stream) = (&group[0].address, group[0].table.enabled_stream().is_some());
    // The version from the latest strong read of this call.
    let mut confirmed = None;
    while !has_stream && *stale_versions < STALE_VERSIONS_MAX {
        let is_confirmed = confirmed.is_some();
        let version = match confirmed.take() {
            Some(version) => version,
            None => native.get(address, at(Level::Eventual)).await?,
        };
        let evaluation = evaluate(group, version.value.as_ref());
        confirmed = match evaluation.value.clone() {
            None if is_confirmed => return Ok(Some((evaluation, version.header))),
            None => Some(native.get(address, at(Level::Strong)).await?),
            Some(value) => match native
                .swap(address, &version, value, Duration::ZERO)
                .await?
            {
                Swap::Done(header) => {
                    *stale_versions = 0;
                    return Ok(Some((evaluation, header)));
                }
                Swap::Stale(current) => {
                    *stale_versions += 1;
                    current
                }
            },
        };
    }
    Ok(None)
}
