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

/// Decides when a Pipe sends a progress message.
pub(super) struct Progress {
    /// Set whenever bytes of the request body arrive.
    arrived: Arc<AtomicBool>,
    /// Runs from the arrival of bytes that did not complete a request.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Progress {
    /// Returns the body of a call, and observes it if the call asks for progress messages.
    pub(super) fn watch(request: Request) -> (Option<Progress>, Body) {
        let (name, value) = PROGRESS_METADATA;
        if request.headers().get(name).is_none_or(|it| it != value) {
            return (None, request.into_body());
        }
        let arrived = Arc::new(AtomicBool::new(false));
        let progress = Progress {
            arrived: Arc::clone(&arrived),
            timer: None,
        };
        let record = move |_: &_| arrived.store(true, Ordering::Relaxed);
        let chunks = request.into_body().into_data_stream().inspect(record);
        (Some(progress), Body::from_stream(chunks))
    }

    /// Starts again, after a complete request or a progress message.
    pub(super) fn reset(&mut self) {
        self.arrived.store(false, Ordering::Relaxed);
        self.timer = None;
    }

    /// Completes when a message is due. Call it after the request stream has been polled, which wakes the task when bytes arrive.
    pub(super) fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.arrived.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        let start = || Box::pin(sleep(PIPE_PROGRESS_EVERY));
        ready!(self.timer.get_or_insert_with(start).as_mut().poll(context));
        self.reset();
        Poll::Ready(())
    }
}
