//! Runs a coordinator or a recovery one request round at a time, for the simulator and for tests.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::contention::lock;
use super::{
    Abandoned, AttemptIds, Call, Committed, Failed, Group, Host, Member, Observed, Queue, Queued,
    TransactionId, Verdict, coordinate, recover,
};
use crate::key::KeyspaceId;
use crate::mutants::Rules;
use crate::request::{Reason, Refusal, Reply, Request};

type Results = Vec<Result<Reply, Refusal>>;
type Logic = Box<dyn FnMut(&[Observed]) -> Verdict + Send>;

/// The action that the caller must take before it resumes a [`Process`].
#[derive(Debug)]
pub enum Next {
    /// Send these requests to the replica, and resume with all their results in order. There is at least one.
    Send(Vec<Request>),
    /// Resume after this time.
    Sleep(Duration),
    /// The next prepares belong to an attempt in which the member with this number has this ID. Resume at once.
    Attempt(u64, TransactionId),
    /// Reply to the client of the member with this number, and resume at once.
    Reply(u64, Box<Result<Committed, Failed>>),
    /// The group has ended, and the IDs are free for another one. Call [`Queue::start`], and resume for the cleanup.
    Released(AttemptIds),
    /// The process has ended.
    Done,
}

/// A call whose process reports its reply.
pub struct ManualMember {
    number: u64,
    call: Arc<Call>,
    /// The mutex only makes the type `Sync`.
    logic: Mutex<Logic>,
    /// Shared by all members of a queue. Only one process runs at a time, and it takes the reports before it returns.
    reports: Reports,
    cancelled: Cancelled,
}

/// The numbers of the calls whose clients have stopped waiting.
type Cancelled = Arc<Mutex<BTreeSet<u64>>>;

/// The reports of members that their process has not returned yet.
type Reports = Arc<Mutex<VecDeque<Next>>>;

/// The queue of a node whose coordinators are processes.
#[derive(Clone, Debug)]
pub struct ManualQueue {
    queue: Queue<ManualMember>,
    reports: Reports,
    cancelled: Cancelled,
    rules: Rules,
}

impl ManualQueue {
    /// Creates an empty queue.
    pub fn new(rules: Rules) -> ManualQueue {
        ManualQueue {
            queue: Queue::default(),
            reports: Reports::default(),
            cancelled: Cancelled::default(),
            rules,
        }
    }

    /// Adds a call under a number of the caller's choice. Returns its group, unless the call must wait.
    pub fn push(
        &self,
        number: u64,
        call: Call,
        logic: impl FnMut(&[Observed]) -> Verdict + Send + 'static,
    ) -> Option<Group<ManualMember>> {
        let member = ManualMember {
            number,
            call: Arc::new(call),
            logic: Mutex::new(Box::new(logic)),
            reports: Arc::clone(&self.reports),
            cancelled: Arc::clone(&self.cancelled),
        };
        match self.queue.push(member) {
            Queued::Started(group) => Some(group),
            Queued::Waiting(_) => None,
        }
    }

    /// Ends a call at its next evaluation, as a node does when the client has disconnected.
    pub fn cancel(&self, number: u64) {
        lock(&self.cancelled).insert(number);
    }

    /// Returns the groups that can start, after a process has released its rows or was dropped.
    pub fn start(&self) -> Vec<Group<ManualMember>> {
        self.queue.start()
    }

    /// Prepares to coordinate a group of this queue. The seed must differ from those of all other processes.
    pub fn coordinate(
        &self,
        group: Group<ManualMember>,
        mut ids: AttemptIds,
        seed: u64,
    ) -> Process {
        let mut process = Process::new(seed, self.rules, |host| async move {
            let ended = coordinate(&host, group, &mut ids).await;
            host.suspend(Next::Released(ids)).await;
            // After an error, the acceptors recover the attempt.
            let _ = ended.cleanup.run(&host).await;
        });
        process.reports = Arc::clone(&self.reports);
        process
    }
}

impl Member for ManualMember {
    fn call(&self) -> &Arc<Call> {
        &self.call
    }

    async fn evaluate(&mut self, values: &[Observed]) -> Result<Verdict, Refusal> {
        if lock(&self.cancelled).contains(&self.number) {
            return Err(Refusal::not_applied(
                Reason::DeadlineExceeded,
                "the call was cancelled",
            ));
        }
        Ok(lock(&self.logic)(values))
    }

    fn note_attempt(&mut self, id: TransactionId) {
        lock(&self.reports).push_back(Next::Attempt(self.number, id));
    }

    fn reply(&mut self, result: Result<Committed, Failed>) -> bool {
        lock(&self.reports).push_back(Next::Reply(self.number, Box::new(result)));
        !lock(&self.cancelled).remove(&self.number)
    }
}

impl std::fmt::Debug for ManualMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ManualMember")
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

/// A coordinator or a recovery. Dropping it is like a crash of its node.
pub struct Process {
    host: ManualHost,
    /// `None` after the end. The mutex only makes the type `Sync`.
    future: Option<Mutex<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    reports: Reports,
    /// The actions of the last run that the caller has not taken yet.
    pending: VecDeque<Next>,
}

impl Process {
    /// Prepares to serve a call that has the number 0 and a queue of its own. The seed must differ from those of all other processes.
    pub fn transact(
        call: Call,
        ids: AttemptIds,
        logic: impl FnMut(&[Observed]) -> Verdict + Send + 'static,
        seed: u64,
        rules: Rules,
    ) -> Process {
        let queue = ManualQueue::new(rules);
        match queue.push(0, call, logic) {
            Some(group) => queue.coordinate(group, ids, seed),
            None => unreachable!("the first call of a queue does not wait"),
        }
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
            reports: Reports::default(),
            pending: VecDeque::new(),
        }
    }

    /// Starts or continues the process at this time on the replica's monotonic clock. `results` is empty except after [`Next::Send`].
    pub fn resume(&mut self, now: Duration, results: Vec<Result<Reply, Refusal>>) -> Next {
        if let Some(next) = self.pending.pop_front() {
            return next;
        }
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
        self.pending.append(&mut lock(&self.reports));
        self.pending.extend(self.host.lock().next.take());
        self.pending.pop_front().unwrap_or(Next::Done)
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
        lock(&self.0)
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
