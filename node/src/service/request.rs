//! The steps that every client request passes: authorization, routing, accounting and shutdown.

pub(crate) mod closing;
pub(crate) mod gate;
mod needs;
pub(crate) mod parts;
mod repeated;
pub(crate) mod serve;
mod slow;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use hansa_proto::v1;

use self::closing::Streams;
use self::slow::SlowLog;
use super::Edge;
use crate::access::Asker;
use crate::failure::Failure;
use crate::traces::Traces;

/// The part of an [`Edge`] that admits and tracks requests.
pub(super) struct RequestState {
    /// Set when the node is about to stop.
    stopping: AtomicBool,
    /// Set as long as clients are to ask other nodes.
    drained: AtomicBool,
    /// Requests of clients under way.
    serving: AtomicUsize,
    pipes: Streams,
    incoming_links: Streams,
    slow: SlowLog,
    traces: Traces,
}

impl RequestState {
    pub(super) fn new(traces: Traces) -> RequestState {
        RequestState {
            stopping: AtomicBool::new(false),
            drained: AtomicBool::new(false),
            serving: AtomicUsize::new(0),
            pipes: Streams::default(),
            incoming_links: Streams::default(),
            slow: SlowLog::default(),
            traces,
        }
    }
}

impl Edge {
    /// The open Pipes of clients.
    pub(crate) fn pipes(&self) -> &Streams {
        &self.requests.pipes
    }

    /// The links that peers have opened to this node.
    pub(crate) fn incoming_links(&self) -> &Streams {
        &self.requests.incoming_links
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.requests.stopping.load(Ordering::Relaxed)
    }

    pub(super) fn is_drained(&self) -> bool {
        self.requests.drained.load(Ordering::Relaxed)
    }

    /// From now on the node is not healthy: it is about to stop.
    pub fn begin_to_stop(&self) {
        self.requests.stopping.store(true, Ordering::SeqCst);
        self.wake_waiting_streams();
    }

    /// Serves `Admin.Drain`: stops or resumes accepting client requests.
    pub(crate) async fn drain(
        self: &Arc<Edge>,
        asker: &Asker,
        drained: bool,
    ) -> Result<v1::DrainReply, Failure> {
        let drain = async {
            if self.requests.drained.swap(drained, Ordering::SeqCst) != drained {
                tracing::info!(drained, "drain state changed");
                self.wake_waiting_streams();
            }
            let open_requests = self.requests.serving.load(Ordering::SeqCst) as u64;
            Ok(v1::DrainReply { open_requests })
        };
        let about = if drained { "on" } else { "off" }.to_owned();
        self.recorded(asker, "drain", None, about, drain).await
    }

    /// Sends what is left to say of traced requests.
    pub async fn finish_traces(self: &Arc<Edge>) {
        // A panic in there is told by itself, and nothing depends on it.
        let _ = self.blocking(|edge| edge.requests.traces.finish()).await;
    }
}
