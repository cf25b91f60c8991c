//! The steps that every client request passes: authorization, routing, accounting and shutdown.
//!
//! Every request for data enters through `Service::serve`. That function identifies the caller, routes the request to the keyspace that
//! stores its key, checks permissions and rate limits, and calls the handler. It then records the outcome in the metrics, the audit log
//! and the request's trace.
//!
//! A request is authorized as a whole, before any of its rows is read. A node that is stopping or *drained* (told by an
//! operator to serve no clients) rejects new requests. It still accepts the retry of a write whose first attempt it
//! received, because no other node may know the outcome. This file sets the stopping and drained states.
//!
//! # Reading order
//!
//! 1. `request/serve.rs`: `Service::serve`. Its permission checks are in `security/needs.rs` and `security/gate.rs`.
//! 2. `request/repeated.rs`: retries that are not marked as retries.
//! 3. `request/slow.rs`: the log of slow requests.
//! 4. `request/closing.rs`: ending long-lived streams at shutdown.
//! 5. `request/current.rs`: the current value in the error of a failed compare-and-set.
//! 6. `request/projection.rs`: limiting requests and replies to some fields.
//! 7. `request/long.rs`: calls that are authorized again before their reply.
//! 8. `request/outdated.rs`: unknown keyspaces on a node whose topology may be outdated.
//! 9. `request/endpoint.rs`: the same steps for the DynamoDB endpoint.
//! 10. `request/command.rs`, `request/description.rs`: the kind of a request, and its level, keyspaces and options.
//! 11. `request/admission.rs`: the guard that counts a request and records its outcome, for all APIs.
//! 12. `request/dispatch.rs`: the call of each command's handler.
//! 13. `request/memory.rs`: reads whose results do not fit into the memory budget.
//! 14. `request/arrival.rs`: receiving the body of a request, for all APIs.

mod admission;
pub(crate) mod arrival;
pub(crate) mod closing;
pub(crate) mod command;
mod current;
pub(super) mod description;
mod dispatch;
pub(crate) mod endpoint;
mod long;
mod memory;
mod outdated;
mod projection;
mod regional;
mod repeated;
pub(crate) mod serve;
mod slow;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use hansa_proto::v1;

use self::closing::Streams;
use self::endpoint::Tables;
use self::slow::SlowLog;
use super::Service;
use super::security::needs;
use crate::access::Principal;
use crate::failure::Failure;
use crate::traces::Traces;

/// The part of a [`Service`] that admits and tracks requests.
pub(super) struct RequestState {
    /// The number of client requests in progress.
    serving: AtomicUsize,
    pipes: Streams,
    incoming_links: Streams,
    slow: SlowLog,
    traces: Traces,
    /// Set if the node serves the DynamoDB API. The reference is weak, because the endpoint holds the node.
    tables: OnceLock<Weak<dyn Tables>>,
}

impl RequestState {
    pub(super) fn new(traces: Traces, slow_request: Duration) -> RequestState {
        RequestState {
            serving: AtomicUsize::new(0),
            pipes: Streams::default(),
            incoming_links: Streams::default(),
            slow: SlowLog::new(slow_request),
            traces,
            tables: OnceLock::new(),
        }
    }
}

impl Service {
    /// The open `Pipe` calls, which are streams on which a client sends many requests.
    pub(crate) fn pipes(&self) -> &Streams {
        &self.requests.pipes
    }

    /// The links that peers have opened to this node.
    pub(crate) fn incoming_links(&self) -> &Streams {
        &self.requests.incoming_links
    }

    /// Marks the node as stopping. It reports itself as unhealthy from now on.
    pub(crate) fn begin_to_stop(&self) {
        self.base.stopping.store(true, Ordering::SeqCst);
        self.wake_waiting_streams();
    }

    /// Serves `Admin.Drain`: stops or resumes accepting client requests.
    pub(crate) async fn drain(
        self: &Arc<Service>,
        principal: &Principal,
        drained: bool,
    ) -> Result<v1::DrainReply, Failure> {
        let drain = async {
            if self.base.drained.swap(drained, Ordering::SeqCst) != drained {
                tracing::info!(drained, "drain state changed");
                self.wake_waiting_streams();
            }
            let open_requests = self.requests.serving.load(Ordering::SeqCst) as u64;
            Ok(v1::DrainReply { open_requests })
        };
        let about = if drained { "on" } else { "off" }.to_owned();
        self.recorded(principal, "drain", None, about, drain).await
    }

    /// Flushes the traces that have not been exported yet.
    pub(crate) async fn finish_traces(self: &Arc<Service>) {
        // A panic in the task is reported by the panic hook, and nothing depends on the result.
        let _ = self
            .blocking(|service| service.requests.traces.finish())
            .await;
    }
}
