//! Ends the long-lived streams of a node that shuts down, without losing a request on them.
//!
//! * A `Pipe` (a client's request stream) stops reading, answers the requests that it has read, and ends with a status that says so.
//!   The client can then send its unanswered requests to another node.
//! * On a stream from a peer, the node sends a `closing` frame and continues to read until the peer ends the stream.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse};
use tokio::sync::watch;

use crate::service::Service;

/// How often a node that shuts down checks whether its requests have finished.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The open streams of one kind.
#[derive(Default)]
pub(crate) struct Streams(watch::Sender<bool>);

impl Streams {
    /// Registers a stream, which counts as open until the signal is dropped.
    pub(crate) fn register(&self) -> CloseSignal {
        let mut closing = self.0.subscribe();
        let requested = async move {
            // An error means that the node has stopped.
            let _ = closing.wait_for(|closing| *closing).await;
        };
        CloseSignal {
            _open: self.0.subscribe(),
            requested: requested.boxed().fuse(),
        }
    }

    /// Signals all current and future streams to end, and returns when none is open. The caller must apply a timeout.
    pub(crate) async fn close(&self) {
        self.0.send_replace(true);
        self.0.closed().await;
    }
}

/// A future that completes when its stream is asked to end. Later polls are pending.
pub(crate) struct CloseSignal {
    _open: watch::Receiver<bool>,
    requested: Fuse<BoxFuture<'static, ()>>,
}

impl Future for CloseSignal {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.requested.poll_unpin(context)
    }
}

impl Service {
    /// Returns when all requests from clients and peers have been answered, and transactions have unlocked their rows.
    /// The caller must apply a timeout.
    pub(crate) async fn requests_finished(&self) {
        while self.driver.flush().await
            && (self.driver.status().open_requests > 0
                || self.has_transactions()
                || self.requests.serving.load(Ordering::SeqCst) > 0)
        {
            tokio::time::sleep(IDLE_POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn closing_waits_until_every_signalled_stream_has_ended() {
        let streams = Streams::default();
        let mut early = streams.register();
        assert!((&mut early).now_or_never().is_none());
        let mut closed = pin!(streams.close());
        assert!(closed.as_mut().now_or_never().is_none());
        let mut late = streams.register();
        (&mut early).await;
        (&mut late).await;
        drop(late);
        assert!(closed.as_mut().now_or_never().is_none());
        assert!((&mut early).now_or_never().is_none());
        drop(early);
        closed.await;
    }
}
