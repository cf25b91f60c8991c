//! Runs a coordinator or a recovery one request round at a time, for the simulator and for tests.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::{Abandoned, AttemptIds, Call, Committed, Evaluator, Failed, Host, recover, transact};
use crate::key::KeyspaceId;
use crate::mutants::Rules;
use crate::unstable::{Refusal, Reply, Request};

type Results = Vec<Result<Reply, Refusal>>;

/// The action that the caller must take before it resumes a [`Process`].
#[derive(Debug)]
pub enum Next {
    /// Send these requests to the replica, and resume with all their results in order. There is at least one.
    Send(Vec<Request>),
    /// Resume after this time.
    Sleep(Duration),
    /// Reply to the client, and resume for the cleanup. The IDs are free for another call.
    Reply(Box<Result<Committed, Failed>>, AttemptIds),
    /// The process has ended.
    Done,
}

/// A coordinator or a recovery. Dropping it is like a crash of its node.
pub struct Process {
    host: ManualHost,
    /// `None` after the end. The mutex only makes the type `Sync`.
    future: Option<Mutex<Pin<Box<dyn Future<Output = ()> + Send>>>>,
}

impl Process {
    /// Prepares to serve a call. The seed must differ from those of all other processes.
    pub fn transact(
        call: Call,
        mut ids: AttemptIds,
        mut evaluator: impl Evaluator + 'static,
        seed: u64,
        rules: Rules,
    ) -> Process {
        Process::new(seed, rules, |host| async move {
            let ended = transact(&host, &call, &mut ids, &mut evaluator).await;
            host.suspend(Next::Reply(Box::new(ended.result), ids)).await;
            // After an error, the acceptors recover the attempt.
            let _ = ended.cleanup.run(&host).await;
        })
    }

    /// Prepares to recover an attempt.
    pub fn recover(attempt: Abandoned, seed: u64, rules: Rules) -> Process {
        Process::new(seed, rules, |host| async move {
            // After an error, the replica reports the attempt again.
            let _ = recover(&host, &attempt).await;
        })
    }

    fn new<F: Future<Output = ()> + Send + 'static>(
        seed: u64,
        rules: Rules,
        start: impl FnOnce(ManualHost) -> F,
    ) -> Process {
        let shared = Shared {
            random: seed,
            rules,
            ..Shared::default()
        };
        let host = ManualHost(Arc::new(Mutex::new(shared)));
        Process {
            future: Some(Mutex::new(Box::pin(start(host.clone())))),
            host,
        }
    }

    /// Starts or continues the process at this time on the replica's monotonic clock. `results` is empty except after [`Next::Send`].
    pub fn resume(&mut self, now: Duration, results: Vec<Result<Reply, Refusal>>) -> Next {
        let Some(Ok(future)) = self.future.as_mut().map(Mutex::get_mut) else {
            return Next::Done;
        };
        self.host.lock().now = now;
        self.host.lock().results = results;
        if future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
        {
            self.future = None;
        }
        self.host.lock().next.take().unwrap_or(Next::Done)
    }
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Process").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Shared {
    now: Duration,
    random: u64,
    rules: Rules,
    next: Option<Next>,
    results: Results,
}

#[derive(Clone)]
struct ManualHost(Arc<Mutex<Shared>>);

impl ManualHost {
    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes [`Process::resume`] return `next`, and returns the results with which it is called again.
    async fn suspend(&self, next: Next) -> Results {
        self.lock().next = Some(next);
        poll_fn(|_| match &mut *self.lock() {
            Shared { next: Some(_), .. } => Poll::Pending,
            shared => Poll::Ready(std::mem::take(&mut shared.results)),
        })
        .await
    }
}

impl Host for ManualHost {
    async fn send(&self, requests: Vec<Request>) -> Results {
        self.suspend(Next::Send(requests)).await
    }

    async fn sleep(&self, time: Duration) {
        self.suspend(Next::Sleep(time)).await;
    }

    fn now(&self) -> Duration {
        self.lock().now
    }

    fn random(&self) -> u64 {
        let mut shared = self.lock();
        shared.random = xxh3_64(&shared.random.to_le_bytes());
        shared.random
    }

    fn is_purged(&self, _: KeyspaceId) -> bool {
        false
    }

    fn rules(&self) -> Rules {
        self.lock().rules
    }
}
