//! The clients of an SDK run, and the log in which they record their calls.
//!
//! A client starts calls at a fixed rate and does not wait for them, so calls that hang do not reduce the load.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use hansa_client::{Applied, Changes, Client, Consistency, Consumer, Error, Session};
use hansa_jepsen_check::random::Random;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::checks::{Call, Failure, Outcome, Record, key};
use super::plan::{Kind, Mix, ORDERS, Request, TOTALS};
use crate::features::cli::RETRY_PAUSE;
use crate::features::clients::{lock, pull_and_ack};

/// The consumer of [`ORDERS`].
pub(super) const CONSUMER: &str = "audit";

/// The pause between two bursts of one client. Unoptimized nodes on two busy cores can sustain this rate.
const CALL_PAUSE: Duration = Duration::from_millis(80);

/// How long a stream or a pull waits for a change.
const CHANGE_WAIT: Duration = Duration::from_millis(200);

const VALUE_BYTES: usize = 1024;

/// The pause between two probes for a stall.
const PROBE_PAUSE: Duration = Duration::from_millis(200);

/// The delay of a probe that counts as a stall. After this time, the SDK considers a node silent.
const STALL: Duration = Duration::from_secs(1);

/// Everything that a run records.
pub(super) struct Log {
    origin: Instant,
    record: Mutex<Record>,
    /// The actions of the scenario and the stalls, with their times.
    events: Mutex<Vec<(Duration, String)>>,
    /// All stalls before this time are in the record.
    probed_until: Mutex<Duration>,
    /// The value of every put. Each put holds one reference until the SDK drops its last copy.
    value: Arc<[u8]>,
}

impl Log {
    pub(super) fn new() -> Log {
        Log {
            origin: Instant::now(),
            record: Mutex::default(),
            events: Mutex::default(),
            probed_until: Mutex::default(),
            value: Arc::from(vec![b'x'; VALUE_BYTES]),
        }
    }

    /// Returns the time since the start of the run.
    pub(super) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }

    pub(super) fn probed_until(&self) -> Duration {
        *lock(&self.probed_until)
    }

    /// Returns the number of values that the SDK holds.
    pub(super) fn held_values(&self) -> usize {
        Arc::strong_count(&self.value) - 1
    }

    /// Records an event, with the time of day by which it can be found in the nodes' logs.
    pub(super) fn note(&self, event: &str) {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH);
        let unix = unix.unwrap_or_default();
        let (seconds, ms) = (unix.as_secs(), unix.subsec_millis());
        let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        let now = self.now();
        let line = format!(
            "{:>8.3} s  {event} ({hour:02}:{minute:02}:{second:02}.{ms:03} UTC)\n",
            now.as_secs_f64()
        );
        lock(&self.events).push((now, line));
    }

    /// Returns one line for each event since a time.
    pub(super) fn events(&self, since: Duration) -> String {
        let events = lock(&self.events);
        let recent = events.iter().filter(|it| it.0 >= since);
        recent.map(|it| it.1.as_str()).collect()
    }

    /// Counts the outcomes of the calls that began since a time.
    pub(super) fn summary(&self, since: Duration) -> String {
        let record = self.record();
        let count = |is_counted: &dyn Fn(&Call) -> bool| {
            let recent = record.calls.iter().filter(|it| it.began >= since);
            recent.filter(|it| is_counted(it)).count()
        };
        format!(
            "{:>5} ok {:>4} dropped {:>4} failed {:>4} in stalls",
            count(&|it| it.outcome == Outcome::Succeeded),
            count(&|it| it.outcome == Outcome::Dropped),
            count(&Call::has_failed),
            count(&|it| record.is_stalled(it))
        )
    }

    /// Returns one line for each call and event, in the order of time.
    pub(super) fn listing(&self) -> String {
        let mut lines = lock(&self.events).clone();
        let record = self.record();
        lines.extend(record.calls.iter().map(|it| (it.began, format!("{it}\n"))));
        lines.sort();
        lines.into_iter().map(|it| it.1).collect()
    }

    fn begin(&self, client: &str, request: Request) -> usize {
        let mut record = self.record();
        let index = record.calls.len();
        record.calls.push(Call {
            index,
            client: client.to_owned(),
            request,
            began: self.now(),
            took: Duration::ZERO,
            outcome: Outcome::Open,
        });
        index
    }

    fn end(&self, index: usize, outcome: Outcome) {
        let mut record = self.record();
        let call = &mut record.calls[index];
        (call.took, call.outcome) = (self.now() - call.began, outcome);
    }
}

/// Records the times in which this machine cannot schedule a task or sync a file. Runs until the file fails.
pub(super) async fn watch_stalls(log: Arc<Log>, file: File) {
    let (file, mut began) = (Arc::new(file), log.now());
    loop {
        sleep(PROBE_PAUSE).await;
        let file = Arc::clone(&file);
        let synced = spawn_blocking(move || {
            file.write_all_at(b"probe", 0)?;
            file.sync_data()
        });
        let synced = synced.await;
        if let Err(error) = synced.unwrap_or_else(|error| Err(io::Error::other(error))) {
            log.note(&format!("cannot probe for stalls: {error}"));
            return;
        }
        let now = log.now();
        if now - began >= PROBE_PAUSE + STALL {
            log.record().stalls.push(began..now);
            log.note(&format!("the machine stalled for {:?}", now - began));
        }
        *lock(&log.probed_until) = now;
        began = now;
    }
}

/// A client and the state that its calls share.
pub(super) struct App {
    pub(super) name: String,
    pub(super) client: Client,
    /// A worker that outlives dropped pulls, so that the next pull resumes them.
    consumer: tokio::sync::Mutex<Consumer>,
    log: Arc<Log>,
}

impl App {
    pub(super) fn new(name: String, client: Client, log: Arc<Log>) -> App {
        App {
            name,
            consumer: tokio::sync::Mutex::new(client.consumer(ORDERS, CONSUMER)),
            client,
            log,
        }
    }

    /// Starts calls until the task is stopped. Calls in flight then continue.
    pub(super) async fn keep_calling(self: Arc<App>, mix: Mix, mut random: Random) {
        loop {
            let session = self.client.session();
            for request in mix.draw(&mut random) {
                let index = self.log.begin(&self.name, request);
                tokio::spawn(Arc::clone(&self).call(session.clone(), request, index));
            }
            sleep(CALL_PAUSE).await;
        }
    }

    async fn call(self: Arc<App>, session: Session, request: Request, index: usize) {
        let call = self.execute(&session, request, index);
        let result = match request.drop_after {
            Some(time) => timeout(time, call).await.ok(),
            None => Some(call.await),
        };
        let outcome = match result {
            Some(Ok(())) => Outcome::Succeeded,
            Some(Err(failure)) => Outcome::Failed(failure),
            None => Outcome::Dropped,
        };
        self.log.end(index, outcome);
    }

    async fn execute(
        &self,
        session: &Session,
        request: Request,
        index: usize,
    ) -> Result<(), Failure> {
        use Consistency::{Eventual, Strong};
        let (client, deadline) = (&self.client, request.deadline);
        // A read uses the key of an earlier call, which often exists.
        let (own, earlier) = (key(index), key(index / 2));
        let (own, earlier) = (own.as_str(), earlier.as_str());
        let write = match request.kind {
            Kind::Put => client.put(ORDERS, own, self.value()).level(Eventual),
            Kind::StrongIncrement => client.increment(TOTALS, own, 1).level(Strong),
            Kind::SessionPut => session.put(ORDERS, own, self.value()),
            Kind::SessionStrongPut => session.put(ORDERS, own, self.value()).level(Strong),
            Kind::Get => {
                let get = client.get(ORDERS, earlier).level(Eventual);
                return get.deadline(deadline).await.map(drop).map_err(failure);
            }
            Kind::SessionGet => {
                let get = session.get(ORDERS, earlier);
                return get.deadline(deadline).await.map(drop).map_err(failure);
            }
            Kind::Stream => return self.stream(deadline, index.is_multiple_of(2)).await,
            Kind::Pull => return self.pull(deadline).await,
        };
        write.deadline(deadline).await.map(drop).map_err(failure)
    }

    fn value(&self) -> Bytes {
        Bytes::from_owner(Arc::clone(&self.log.value))
    }

    /// Reads a first page within the deadline, and waits briefly for a second page. An idle stream follows a key that never changes,
    /// so its request is always dropped while it waits at the node.
    async fn stream(&self, deadline: Duration, is_idle: bool) -> Result<(), Failure> {
        let mut stream = self.client.changes(ORDERS);
        if is_idle {
            stream = stream.key("idle");
        }
        let mut last_error = None;
        let first = timeout(deadline, next_page(&mut stream, &mut last_error)).await;
        first.unwrap_or_else(|_| Err(timed_out(last_error.take())))?;
        let second = timeout(CHANGE_WAIT, next_page(&mut stream, &mut last_error)).await;
        second.unwrap_or(Ok(()))
    }

    /// Uses the client's worker if it is free, and otherwise a worker that is dropped with the call.
    async fn pull(&self, deadline: Duration) -> Result<(), Failure> {
        let mut kept = self.consumer.try_lock().ok();
        let mut temporary = self.client.consumer(ORDERS, CONSUMER);
        let consumer = kept.as_deref_mut().unwrap_or(&mut temporary);
        let mut last_error = None;
        let pulled = timeout(deadline, pull_until_done(consumer, &mut last_error)).await;
        pulled.unwrap_or_else(|_| Err(timed_out(last_error)))
    }
}

/// Waits for a page. Continues after temporary errors, as the SDK's guide recommends.
async fn next_page(stream: &mut Changes, last_error: &mut Option<Error>) -> Result<(), Failure> {
    loop {
        match stream.next().await {
            Some(Ok(_)) => return Ok(()),
            Some(Err(error)) if Changes::goes_on_after(&error) => *last_error = Some(error),
            Some(Err(error)) => return Err(failure(error)),
            None => {
                return Err(Failure {
                    reason: "ENDED".to_owned(),
                    may_be_applied: false,
                    message: "the stream ended without an error".to_owned(),
                });
            }
        }
    }
}

/// Pulls and acknowledges once. Continues after temporary errors, as the SDK's guide recommends.
async fn pull_until_done(
    consumer: &mut Consumer,
    last_error: &mut Option<Error>,
) -> Result<(), Failure> {
    loop {
        match pull_and_ack(consumer, 100, CHANGE_WAIT, drop).await {
            Err(error) if Changes::goes_on_after(&error) => *last_error = Some(error),
            other => return other.map_err(failure),
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn failure(error: Error) -> Failure {
    let attempts = error.attempts();
    let message = match error.endpoint() {
        "" => format!("{error} ({attempts} attempts)"),
        endpoint => format!("{error} (endpoint `{endpoint}`, {attempts} attempts)"),
    };
    Failure {
        reason: error.reason().to_owned(),
        may_be_applied: error.applied() == Applied::Maybe,
        message,
    }
}

/// Returns the failure of a stream or a pull. The SDK has no deadline for these calls, so the caller enforces it.
fn timed_out(last_error: Option<Error>) -> Failure {
    let last_error = last_error.map_or_else(|| "none".to_owned(), |it| failure(it).message);
    Failure {
        reason: "DEADLINE_EXCEEDED".to_owned(),
        may_be_applied: false,
        message: format!("no reply before the deadline; last temporary error: {last_error}"),
    }
}
