//! The released interface of the driver.

use std::io;
use std::sync::Arc;

use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::message::Envelope;
use hansa_consistency::replica::{Config, Opened, Replica};
use hansa_consistency::request::{Refusal, Reply, Request};
use hansa_consistency::unstable;

use crate::driver::{
    Caller, Driver, DriverHandle, DriverParts, NextStart, Observer, PeerSender, spawn,
};
use crate::peers::Outboxes;
use crate::store::sequence::SequenceFile;
use crate::store::{Store, View};

pub trait Outbound: Send + Sync + 'static {
    fn send(&self, to: NodeId, envelope: Envelope);
}

impl Outbound for Outboxes {
    fn send(&self, to: NodeId, envelope: Envelope) {
        PeerSender::send(self, to, envelope.into());
    }
}

impl PeerSender for Arc<dyn Outbound> {
    fn send(&self, to: NodeId, envelope: unstable::Envelope) {
        if let Ok(envelope) = envelope.try_into() {
            Outbound::send(&**self, to, envelope);
        }
    }
}

pub struct Parts {
    pub replica: Replica,
    pub config: Config,
    pub opened: Opened,
    pub store: Arc<dyn Store>,
    pub sequence: SequenceFile,
    pub next_start: NextStart,
    pub outbound: Arc<dyn Outbound>,
    pub observer: Arc<dyn Observer>,
}

pub fn start(parts: Parts) -> io::Result<Driver> {
    spawn(DriverParts {
        replica: parts.replica,
        config: parts.config,
        opened: parts.opened,
        store: parts.store,
        sequence: parts.sequence,
        next_start: parts.next_start,
        outbound: Arc::new(parts.outbound),
        observer: parts.observer,
    })
}

#[doc(hidden)]
impl Caller {
    pub fn asks<T>(self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        self.scope(work)
    }
}

#[doc(hidden)]
impl DriverHandle {
    pub async fn request(&self, request: Request) -> Result<Reply, Refusal> {
        Reply::outcome_from_successor(self.submit(request.into()).await)
    }

    pub async fn received(&self, envelope: Envelope, bytes: usize) {
        self.deliver(envelope.into(), bytes).await;
    }

    pub async fn digest(&self, shard: ShardId) -> Result<u128, Refusal> {
        Ok(self.shard_digest(shard).await?)
    }

    pub async fn view(&self) -> Result<Box<dyn View>, Refusal> {
        Ok(self.durable_view().await?)
    }
}
