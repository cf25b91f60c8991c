//! Keeps hot items usable in regional tables, where the core forms no groups.
//!
//! The core then commits one transaction on an item at a time. The mutations that wait for an item therefore form a *batch*, which is one
//! transaction that writes only the last value.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_proto::v1::ReplyHeader;
use tokio::sync::oneshot;

use super::{Images, Mutation, sequence};
use crate::error::{Error, Result, VALIDATION};
use crate::limits::STREAM_ROW_RECORDS_MAX;
use crate::lock::lock;
use crate::native::Native;

/// A mutation with less time left is rejected, because the outcome of its batch would probably be unknown.
const TIME_TO_COMMIT: Duration = Duration::from_secs(2);

/// The pause after several mutations have committed, in which their clients can join the next batch.
const PAUSE: Duration = Duration::from_millis(20);

struct Waiting {
    mutation: Arc<Mutation>,
    native: Native,
    reply_to: oneshot::Sender<Result<(Images, ReplyHeader)>>,
}

/// The batches of one item.
#[derive(Default)]
pub(super) struct Batches {
    waiting: Mutex<Vec<Waiting>>,
    turn: tokio::sync::Mutex<()>,
}

impl Batches {
    pub(super) async fn commit(
        self: Arc<Self>,
        native: &Native,
        mutation: Arc<Mutation>,
    ) -> Result<(Images, ReplyHeader)> {
        let (reply_to, reply) = oneshot::channel();
        {
            let mut waiting = lock(&self.waiting);
            if waiting.is_empty() {
                // The task outlives a client that disconnects, because other clients depend on it.
                tokio::spawn(Arc::clone(&self).take_turn());
            }
            waiting.push(Waiting {
                mutation,
                native: native.clone(),
                reply_to,
            });
        }
        reply
            .await
            .map_err(|_| Error::internal("the node stopped before the write had completed"))?
    }

    async fn take_turn(self: Arc<Self>) {
        let _turn = self.turn.lock().await;
        let mut waiting = std::mem::take(&mut *lock(&self.waiting));
        let is_contended = waiting.len() > 1;
        while !waiting.is_empty() {
            commit_batch(&mut waiting).await;
        }
        if is_contended {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Answers and removes at least one mutation.
async fn commit_batch(waiting: &mut Vec<Waiting>) {
    for late in waiting.extract_if(.., |it| {
        it.reply_to.is_closed() || it.native.time_left() < TIME_TO_COMMIT
    }) {
        // Here and below, an error means that the client has stopped waiting.
        let _ = late.reply_to.send(Err(Error::timed_out()));
    }
    let Some(first) = waiting.first() else { return };
    let (native, first) = (first.native.clone(), Arc::clone(&first.mutation));
    // Two attempts of one request would name the same marker.
    let mut ids = BTreeSet::new();
    let batch: Vec<_> = waiting
        .iter()
        .take(STREAM_ROW_RECORDS_MAX)
        .map(|it| Arc::clone(&it.mutation))
        .take_while(|it| it.table.enabled_stream() == first.table.enabled_stream())
        .take_while(|it| it.id.is_none_or(|id| ids.insert(id.digest)))
        .collect();
    let count = batch.len();
    let committed = sequence::commit(&native, batch);
    let results: Vec<Result<(Images, ReplyHeader)>> = match committed.await {
        Ok((results, header)) => results
            .into_iter()
            .map(|it| it.map(|images| (images, header.clone())))
            .collect(),
        // Only the first mutation can have a record that is too large. The batch also runs within the limits of only the first request,
        // so the others try again within their own.
        Err(error) if error.kind == VALIDATION || error.is_overloaded() => vec![Err(error)],
        Err(error) => vec![Err(error); count],
    };
    for (answered, result) in waiting.drain(..results.len()).zip(results) {
        let _ = answered.reply_to.send(result);
    }
}
