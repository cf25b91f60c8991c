//! Sends the acknowledgments and extensions of one consumer, and warns about late acknowledgments.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;
use tokio::time::Instant;

use crate::call::{Call, Effect};
use crate::client::Client;
use crate::error::Error;
use crate::reply::Handle;
use crate::wire;

/// The shortest time between two warnings of one kind, so that a lasting problem does not flood the log.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

pub(super) fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

/// Limits how often one kind of warning is logged. Clones share the limit.
#[derive(Clone, Default)]
pub(super) struct Throttle(Arc<Mutex<Option<Instant>>>);

impl Throttle {
    pub(super) fn allows_warning(&self) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|it| it.elapsed() >= WARNING_PAUSE);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// What became of a delivery.
#[derive(Clone)]
pub(super) enum Verdict {
    Done,
    Failed {
        after: Option<Duration>,
        why: String,
    },
    Released,
}

/// The part of a worker that reports to the nodes. Unlike a pull, a report needs no exclusive access.
#[derive(Clone)]
pub(super) struct Acknowledger {
    pub(super) client: Client,
    keyspace: String,
    pub(super) consumer: String,
    lateness: Throttle,
}

impl Acknowledger {
    pub(super) fn new(client: Client, keyspace: String, consumer: String) -> Acknowledger {
        Acknowledger {
            client,
            keyspace,
            consumer,
            lateness: Throttle::default(),
        }
    }

    /// Reports verdicts to the node of the first handle. Returns the handles that are no longer valid.
    pub(super) async fn report(
        &self,
        verdicts: &[(Handle, Verdict)],
    ) -> Result<Vec<Handle>, Error> {
        let Some((first, _)) = verdicts.first() else {
            return Ok(Vec::new());
        };
        let (mut request, mut processed) = (v1::AckRequest::default(), Vec::new());
        for (handle, verdict) in verdicts {
            let text = handle.text.clone();
            match verdict {
                Verdict::Done => request.done.push(text),
                Verdict::Failed { after, why } => request.failed.push(v1::Failed {
                    handle: text,
                    after_ms: after.map(milliseconds),
                    why: why.clone(),
                }),
                Verdict::Released => {
                    request.released.push(text);
                    continue;
                }
            }
            processed.push(handle.clone());
        }
        let now = Instant::now();
        let reply = self.send(Some(first.node.clone()), request).await?;
        let late = processed.iter().filter(|it| it.deadline() < now).count();
        let lost = lost_handles(processed, &reply);
        if (late > 0 || !lost.is_empty()) && self.lateness.allows_warning() {
            tracing::warn!(
                "consumer `{}`: {late} change(s) were acknowledged late, and {} will be delivered \
                 again; unless a node has failed, extend slow deliveries, raise `answer_within`, or \
                 pull fewer changes",
                self.consumer,
                lost.len()
            );
        }
        Ok(lost)
    }

    /// Extends deliveries at the node of the first handle. Returns the handles that are no longer valid.
    pub(super) async fn extend(
        &self,
        handles: Vec<Handle>,
        time: Duration,
    ) -> Result<Vec<Handle>, Error> {
        let Some(node) = handles.first().map(|it| it.node.clone()) else {
            return Ok(Vec::new());
        };
        // A node reads 0 as the default timeout, but rejects 1.
        let answer_ms = milliseconds(time).max(1);
        let deadline = Instant::now() + Duration::from_millis(answer_ms.into());
        let (mut request, mut earlier) = (v1::AckRequest::default(), Vec::new());
        for handle in &handles {
            request.extensions.push(v1::Extension {
                handle: handle.text.clone(),
                answer_ms,
            });
            // The deadline moves before the request is sent, so that `run` does not send a shorter extension after this one.
            earlier.push(handle.replace_deadline(deadline));
        }
        let reply = self.send(Some(node), request).await;
        for (handle, earlier) in handles.iter().zip(earlier) {
            if !reply
                .as_ref()
                .is_ok_and(|it| !it.lost.contains(&handle.text))
            {
                handle.replace_deadline(earlier);
            }
        }
        Ok(lost_handles(handles, &reply?))
    }

    /// Sends the request to `node` first. The call runs in its own task, so it continues if the future is dropped.
    pub(super) async fn send(
        &self,
        node: Option<String>,
        request: v1::AckRequest,
    ) -> Result<v1::AckReply, Error> {
        let method = match request.extensions.is_empty() {
            true => "ack",
            false => "extend",
        };
        let body = Body::Ack(v1::AckRequest {
            keyspace: self.keyspace.clone(),
            consumer: self.consumer.clone(),
            ..request
        });
        let decode = wire::consumers::acknowledged;
        let mut call = Call::new(&self.client, method, Effect::Read, body, decode);
        call.node = node;
        let stopped = |_| Error::unreachable("the runtime stopped before the node replied");
        tokio::spawn(call.into_future()).await.map_err(stopped)?
    }
}

fn lost_handles(mut handles: Vec<Handle>, reply: &v1::AckReply) -> Vec<Handle> {
    let lost: HashSet<&String> = reply.lost.iter().collect();
    handles.retain(|it| lost.contains(&it.text));
    handles
}
