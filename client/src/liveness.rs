//! Closes a connection on which no bytes arrive.
//!
//! HTTP/2 pings make a healthy node send something every second. Their answers cannot serve as the test, because on a slow link they
//! wait behind large messages. Any received byte counts instead.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use tonic::codegen::http::Uri;
use tonic::codegen::{BoxFuture, Service};

/// Silence is counted in ticks of this length, so a pause of the client's own process counts as only one tick.
const TICK: Duration = Duration::from_millis(500);
/// The connection is closed after this many ticks without a received byte.
const SILENT_TICKS_MAX: u32 = 6;
/// The bytes that the slowest supported link uploads in one tick, at 256 kbit/s.
const UPLOAD_PER_TICK: usize = 16_000;
/// The most bytes that can still be on their way after they were written: the largest send buffer of Linux.
const UPLOAD_BACKLOG_MAX: usize = 4 << 20;

/// How the watch of a connection learns that an upload is making progress.
#[derive(Clone, Debug)]
pub(crate) enum Traffic {
    /// The node reports the progress of a Pipe. The Pipe reads the number of received bytes from this counter.
    Pipe(Arc<AtomicU64>),
    /// The node is silent during an upload, so the watch allows time for it.
    Unary,
}

/// A connector whose connections are watched.
#[derive(Clone)]
pub(crate) struct WatchingConnector<C> {
    pub(crate) inner: C,
    pub(crate) traffic: Traffic,
}

impl<C, T> Service<Uri> for WatchingConnector<C>
where
    C: Service<Uri, Response = TokioIo<T>>,
    C::Future: Send + 'static,
{
    type Response = TokioIo<Watched<T>>;
    type Error = C::Error;
    type Future = BoxFuture<Self::Response, C::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), C::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let (connecting, traffic) = (self.inner.call(to), self.traffic.clone());
        Box::pin(async move {
            let stream = connecting.await?.into_inner();
            Ok(TokioIo::new(Watched::new(stream, traffic)))
        })
    }
}

/// A byte stream whose reads fail after about 3 s of silence.
pub(crate) struct Watched<T> {
    stream: T,
    traffic: Traffic,
    tick: Pin<Box<Sleep>>,
    /// The ticks that have ended since the last received byte.
    silent_ticks: u32,
    /// The written bytes that a slow link may not have delivered yet. Always 0 for a Pipe.
    backlog: usize,
}

impl<T> Watched<T> {
    fn new(stream: T, traffic: Traffic) -> Watched<T> {
        Watched {
            stream,
            traffic,
            tick: Box::pin(sleep(TICK)),
            silent_ticks: 0,
            backlog: 0,
        }
    }

    /// Completes when the connection has been silent for too long.
    fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        while self.silent_ticks <= SILENT_TICKS_MAX {
            ready!(self.tick.as_mut().poll(context));
            self.tick.as_mut().reset(Instant::now() + TICK);
            self.backlog = self.backlog.saturating_sub(UPLOAD_PER_TICK);
            self.silent_ticks += u32::from(self.backlog == 0);
        }
        let why = "the node has sent nothing for 3 s";
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, why))
    }

    fn record_write(&mut self, outcome: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let (Traffic::Unary, Poll::Ready(Ok(bytes))) = (&self.traffic, &outcome) {
            self.backlog = (self.backlog + bytes).min(UPLOAD_BACKLOG_MAX);
        }
        outcome
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Watched<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), into.filled().len());
        let Poll::Ready(outcome) = Pin::new(&mut this.stream).poll_read(context, into) else {
            return this.poll_silence(context).map(Err);
        };
        this.silent_ticks = 0;
        if let Traffic::Pipe(received) = &this.traffic {
            received.fetch_add((into.filled().len() - before) as u64, Ordering::Relaxed);
        }
        Poll::Ready(outcome)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Watched<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.record_write(outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.record_write(outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    fn watched(traffic: Traffic) -> (Watched<DuplexStream>, DuplexStream) {
        let (near, far) = duplex(1 << 20);
        (Watched::new(near, traffic), far)
    }

    /// Reads until the watch fails, and returns the whole seconds that this took.
    async fn lifetime(near: &mut Watched<DuplexStream>) -> u64 {
        let began = Instant::now();
        let error = near.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn received_bytes_keep_a_connection_open() {
        let received = Arc::<AtomicU64>::default();
        let (mut near, mut far) = watched(Traffic::Pipe(Arc::clone(&received)));
        let trickle = async {
            for _ in 0..10 {
                sleep(Duration::from_secs(2)).await;
                far.write_u8(1).await.unwrap();
            }
        };
        let (seconds, ()) = tokio::join!(lifetime(&mut near), trickle);
        assert_eq!((seconds, received.load(Ordering::Relaxed)), (23, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_client_is_not_silence() {
        let (mut near, _far) = watched(Traffic::Unary);
        tokio::time::advance(Duration::from_secs(100)).await;
        assert_eq!(lifetime(&mut near).await, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_unary_upload_gets_extra_time() {
        for (traffic, seconds) in [(Traffic::Unary, 13), (Traffic::Pipe(Arc::default()), 3)] {
            let (mut near, _far) = watched(traffic);
            near.write_all(&vec![0; 20 * UPLOAD_PER_TICK])
                .await
                .unwrap();
            assert_eq!(lifetime(&mut near).await, seconds);
        }
    }
}
