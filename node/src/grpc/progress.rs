//! Progress messages, which show a client that its large request is still arriving.
//!
//! On a slow link, a client's pings wait behind its upload, and the node has nothing to answer. The client could not tell that from a
//! dead connection. A Pipe whose client asks for it therefore sends an empty reply while bytes arrive but no request is complete.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt as _;
use hansa_proto::PROGRESS_METADATA;
use tokio::time::{Sleep, sleep};

use crate::limits::PIPE_PROGRESS_EVERY;

/// Set whenever bytes of a request body arrive.
#[derive(Clone, Default)]
struct BytesArrived(Arc<AtomicBool>);

/// Middleware that observes the body of each call that asks for progress messages.
pub(super) async fn watch_upload(mut request: Request) -> Request {
    let (name, value) = PROGRESS_METADATA;
    if request.headers().get(name).is_none_or(|it| it != value) {
        return request;
    }
    let arrived = BytesArrived::default();
    request.extensions_mut().insert(arrived.clone());
    let record = move |_: &_| arrived.0.store(true, Ordering::Relaxed);
    request.map(|body| Body::from_stream(body.into_data_stream().inspect(record)))
}

/// Decides when a Pipe sends a progress message.
pub(super) struct Progress {
    arrived: BytesArrived,
    /// Runs from the arrival of bytes that did not complete a request.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Progress {
    /// Returns `None` if the call did not ask for progress messages.
    pub(super) fn of<T>(request: &tonic::Request<T>) -> Option<Progress> {
        Some(Progress {
            arrived: request.extensions().get::<BytesArrived>()?.clone(),
            timer: None,
        })
    }

    /// Starts again, after a complete request or a progress message.
    pub(super) fn reset(&mut self) {
        self.arrived.0.store(false, Ordering::Relaxed);
        self.timer = None;
    }

    /// Completes when a message is due. Call it after the request stream has been polled, which wakes the task when bytes arrive.
    pub(super) fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.arrived.0.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        let start = || Box::pin(sleep(PIPE_PROGRESS_EVERY));
        ready!(self.timer.get_or_insert_with(start).as_mut().poll(context));
        self.reset();
        Poll::Ready(())
    }
}
