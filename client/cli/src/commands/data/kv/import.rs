//! `hansa kv import`: applies the writes in a JSON or CSV file.
//!
//! The importer decodes the file to UTF-8, parses each JSON object or CSV row into a write, and sends the writes in
//! concurrent batches. See `docs/operate/import-export.md` for usage.
//!
//! # Invariants
//!
//! * The input is checked completely before the first write, so an invalid record or a duplicate key leaves the cluster unchanged.
//!   The exception is a pipe without `--keyspace`, which can be an endless log of changes, and is checked as it is read.
//! * Writes to the same row take effect in file order. The exception is non-negative increments, which commute.
//! * After a line has failed, no later line starts. No write starts after a signal. An import is not atomic, so the command reports which
//!   lines failed and which lines have an unknown outcome.
//!
//! # Reading order
//!
//! 1. `args.rs`: the options.
//! 2. This file: the loop that starts writes and collects their outcomes.
//! 3. `source.rs` and `file.rs`: open the input and select a parser.
//! 4. `text.rs`: decodes other character encodings to UTF-8.
//! 5. `json/` and `csv/`: the two parsers. `warnings.rs` collects their findings that do not stop the import.
//! 6. `check.rs`: the checks before the first write, with `duplicates.rs` and `copy.rs`.
//! 7. `order.rs`: decides which writes may run concurrently.
//! 8. `batches.rs` and `send.rs`: group those writes into requests, and send them.

pub(super) mod args;
mod batches;
mod check;
mod copy;
mod csv;
mod duplicates;
pub(super) mod file;
mod json;
mod order;
mod send;
mod source;
mod text;
mod warnings;

use std::collections::{BTreeMap, HashMap};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use hansa_client::{Applied, TTL_MIN};
use hansa_node::limits::{ELEMENT_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use serde_json::json;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::sync::oneshot;
use tokio::task::{Id, JoinError, JoinSet};

use self::args::ImportArgs;
use self::batches::{Batcher, Line, Request, size};
use self::copy::CopyCheck;
use self::duplicates::Duplicates;
use self::file::{ChangeReader, Item, Origin};
use self::order::{RowId, WriteScheduler};
use self::send::{Outcome, prevents_batches, send};
use self::source::Source;
use super::line::{Change, Write};
use super::{KvContext, types};
use crate::terminal::exit::{Code, Failure, Stopped, code_after_printing};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::numbers::NumberRanges;
use crate::terminal::progress::ProgressBar;

/// With `--session`, the number of writes after which the import reserves more request IDs in the session file. Nodes use request IDs
/// to deduplicate retries, so the next command must not reuse any, even if this command is killed. Each reservation covers well over
/// this many writes.
const RESERVE_EVERY: u64 = 1 << 18;

/// The number of writes that are parsed ahead.
const AHEAD: usize = 64;

/// No further line is read while the unfinished writes have this many bytes.
const UNFINISHED_BYTES_MAX: usize = 64 << 20;

/// The import fails if its writes find the cluster overloaded for this long, and none is applied meanwhile.
const OVERLOAD_PATIENCE: Duration = Duration::from_secs(30);

/// The writes in flight, and the outcomes of the finished writes.
struct Import<'a> {
    work: &'a KvContext<'a>,
    origin: Origin,
    order: WriteScheduler,
    batcher: Batcher,
    open: JoinSet<Vec<Outcome>>,
    /// Each request in flight. It has its start time, unless some of its lines had expired.
    requests: HashMap<Id, (Request, Option<Instant>)>,
    unfinished_bytes: usize,
    applied: u64,
    /// The time of the first overload since a line was last applied.
    overloaded_since: Option<Instant>,
    /// The number of lines that were skipped because their `expires_at_ms` has passed or is about to pass.
    expired: u64,
    /// The number of records that `--last-wins` leaves out.
    overwritten: u64,
    failed: Vec<u64>,
    maybe: BTreeMap<u64, Option<String>>,
    /// The number of lines processed. `last` is the line number of the latest one.
    looked_at: u64,
    last: u64,
    /// Whether the input is exhausted.
    read: bool,
    /// The most severe failure so far.
    worst: Option<Failure>,
    /// After a failure, only the lines before this number may start.
    stop_at: u64,
    interrupted: bool,
}

pub(super) async fn run(work: &KvContext<'_>, args: &ImportArgs) -> Result<Code, Failure> {
    let open = |source: Source| ChangeReader::of(source, args.encoding, args.records().as_ref());
    let source = Source::open(&args.file)?;
    let is_checked = source.is_regular_file || args.keyspace.is_some();
    let (changes, duplicates, mut interrupt) = if is_checked {
        let mut interrupt = Interrupt::new()?;
        let (source, duplicates) = tokio::select! {
            checked = check_input(work, source, args) => checked?,
            () = interrupt.received() => return Err(Failure::Interrupted(Applied::No, "")),
        };
        (open(source)?, duplicates, interrupt)
    } else {
        // Opening waits for the first bytes of the pipe, and a signal must be able to end that wait.
        (open(source)?, Duplicates::default(), Interrupt::new()?)
    };
    let bar = ProgressBar::new();
    let mut import = Import::new(work, changes.origin.clone(), args, duplicates.count());
    let mut items = read_ahead(changes, args, duplicates)?;
    while !import.is_done() {
        tokio::select! {
            biased;
            () = interrupt.received() => import.interrupt(),
            Some(ended) = import.open.join_next_with_id() => import.finish(ended),
            item = items.recv(), if import.takes_more() => match item {
                Some(item) => import.take(item).await,
                None => import.read = true,
            },
        }
        import.start_requests();
        let origin = &import.origin;
        bar.show(origin.taken(), origin.size, || {
            format!("imported {}", import.applied)
        });
    }
    drop(bar);
    import.report()
}

/// The writes of a file that the options select.
fn wanted(
    mut changes: ChangeReader,
    args: &ImportArgs,
) -> impl Iterator<Item = Item> + Send + use<> {
    let lines = args.lines.clone();
    let last = lines.as_ref().map_or(u64::MAX, NumberRanges::last);
    std::iter::from_fn(move || {
        loop {
            let (number, write) = changes.next().filter(|(number, _)| *number <= last)?;
            // An error that hides the later lines counts even if its own line is not selected.
            if lines.as_ref().is_none_or(|lines| lines.contain(number)) || changes.is_stuck() {
                return Some((number, write.and_then(within_limits)));
            }
        }
    })
}

/// Rejects a write that every node would reject because of its size.
fn within_limits(write: Write) -> Result<Write, String> {
    if write.key.partition.is_empty() {
        return Err("the key is empty, but a partition key needs at least one byte".to_owned());
    }
    let key_bytes = write.key.partition.len() + write.key.sort.len();
    let (value, element) = match &write.change {
        Change::Put(value) => (value.len(), 0),
        Change::Add(element) | Change::Remove(element) => (0, element.len()),
        _ => (0, 0),
    };
    for (part, bytes, limit) in [
        ("key, with its sort key,", key_bytes, KEY_BYTES_MAX),
        ("value", value, VALUE_BYTES_MAX),
        ("element", element, ELEMENT_BYTES_MAX),
    ] {
        if bytes > limit {
            return Err(format!(
                "the {part} has {bytes} bytes, but the limit is {limit} bytes: shorten or remove it"
            ));
        }
    }
    Ok(write)
}

/// Runs `read` on a detached thread, because a read from standard input may still be blocked when a signal arrives.
fn spawn_reader(read: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let thread = thread::Builder::new().name("hansa-import".to_owned());
    let spawned = thread.spawn(read);
    spawned.map_err(|error| {
        Failure::local(format!("cannot start a thread to read the file: {error}"))
    })?;
    Ok(())
}

/// Runs [`check::run`] on another thread.
async fn check_input(
    work: &KvContext<'_>,
    source: Source,
    args: &ImportArgs,
) -> Result<(Source, Duplicates), Failure> {
    let copy = match args.copy_target() {
        Some(target) => {
            let known = types::keyspaces(&work.options.reach).await;
            Some(CopyCheck::new(target, &known))
        }
        None => None,
    };
    let (args, (tell, told)) = (args.clone(), oneshot::channel());
    spawn_reader(move || {
        // Sending fails only if a signal has ended the check, in which case the result is not needed.
        let _ = tell.send(check::run(source, &args, copy));
    })?;
    told.await.map_err(|_| {
        Failure::local("the check of the input was aborted; report this error as a bug")
    })?
}

/// Parses the input on another thread, up to [`AHEAD`] writes ahead.
fn read_ahead(
    changes: ChangeReader,
    args: &ImportArgs,
    duplicates: Duplicates,
) -> Result<Receiver<Item>, Failure> {
    let (tell, told) = channel(AHEAD);
    let items = wanted(changes, args).filter(move |(number, _)| !duplicates.is_replaced(*number));
    let target = args.copy_target().map(str::to_owned);
    spawn_reader(move || {
        for (number, mut write) in items {
            if let (Ok(write), Some(target)) = (&mut write, &target) {
                write.keyspace.clone_from(target);
            }
            if tell.blocking_send((number, write)).is_err() {
                return;
            }
        }
    })?;
    Ok(told)
}

impl<'a> Import<'a> {
    fn new(
        work: &'a KvContext<'a>,
        origin: Origin,
        args: &ImportArgs,
        overwritten: u64,
    ) -> Import<'a> {
        Import {
            work,
            origin,
            batcher: Batcher::new(
                args.concurrency.map(usize::from),
                work.options.reach.patience.timeout,
            ),
            order: WriteScheduler::default(),
            open: JoinSet::new(),
            requests: HashMap::new(),
            unfinished_bytes: 0,
            applied: 0,
            overloaded_since: None,
            expired: 0,
            overwritten,
            failed: Vec::new(),
            maybe: BTreeMap::new(),
            looked_at: 0,
            last: 0,
            read: false,
            worst: None,
            stop_at: u64::MAX,
            interrupted: false,
        }
    }

    fn takes_more(&self) -> bool {
        let has_room = self.batcher.has_room()
            && self.order.waiting() < self.batcher.concurrency
            && self.unfinished_bytes < UNFINISHED_BYTES_MAX;
        has_room && !self.read && self.worst.is_none()
    }

    fn is_done(&self) -> bool {
        self.open.is_empty() && (self.read || self.worst.is_some())
    }

    async fn take(&mut self, (number, write): Item) {
        self.last = number;
        self.looked_at += 1;
        match write {
            Ok(write) => {
                self.unfinished_bytes += size(&write);
                let row = self.order.take((number, write));
                self.release(&row);
            }
            Err(what) => self.not_done(number, self.origin.wrong(number, &what)),
        }
        if self.looked_at.is_multiple_of(RESERVE_EVERY)
            && let Some(stored) = &self.work.stored
            && let Err(unstored) = stored.store_ahead().await
        {
            self.fail(0, unstored);
        }
    }

    /// Queues the writes to this row that are allowed to run now.
    fn release(&mut self, row: &RowId) {
        while let Some((number, write)) = self.order.next(row) {
            let row = row.clone();
            self.batcher.push(Line { number, row, write });
        }
    }

    fn start_requests(&mut self) {
        // A session runs one call at a time, and a waiting call would use up its timeout.
        while self.work.stored.is_none() || self.open.is_empty() {
            if self.worst.is_some() {
                self.failed.extend(self.batcher.cancel_from(self.stop_at));
            }
            let Some(request) = self.batcher.next_request() else {
                break;
            };
            self.start(request);
        }
    }

    fn start(&mut self, mut request: Request) {
        let time = self.work.client.server_time();
        let now = time.map_or_else(SystemTime::now, |it| it.date());
        let mut began = Some(Instant::now());
        let has_expired = |line: &mut Line| left(&line.write, now).is_some_and(|it| it < TTL_MIN);
        for line in request.lines.extract_if(.., has_expired) {
            self.expired += 1;
            self.end_line(&line);
            began = None;
        }
        if request.lines.is_empty() {
            return self.batcher.ended(request.slot, None);
        }
        let writes: Vec<_> = request
            .lines
            .iter()
            .map(|it| (&it.write, left(&it.write, now)))
            .collect();
        let task = self.open.spawn(send(self.work, &writes));
        self.requests.insert(task.id(), (request, began));
    }

    /// Records the outcomes of a request's lines.
    fn finish(&mut self, ended: Result<(Id, Vec<Outcome>), JoinError>) {
        let task = ended.as_ref().map_or_else(JoinError::id, |it| it.0);
        let Some((request, began)) = self.requests.remove(&task) else {
            return;
        };
        self.batcher
            .ended(request.slot, began.map(|it| it.elapsed()));
        match ended {
            Ok((_, outcomes)) => {
                for (line, outcome) in request.lines.into_iter().zip(outcomes) {
                    self.record(line, outcome);
                }
            }
            Err(error) => {
                self.maybe
                    .extend(request.lines.iter().map(|it| (it.number, None)));
                self.fail(0, Failure::local(format!("a request was aborted: {error}")));
            }
        }
    }

    fn record(&mut self, line: Line, outcome: Outcome) {
        match outcome {
            Outcome::Applied => {
                self.applied += 1;
                self.overloaded_since = None;
                self.batcher.speed_up();
                self.end_line(&line);
            }
            Outcome::Overloaded(error) => {
                let since = *self.overloaded_since.get_or_insert_with(Instant::now);
                if since.elapsed() < OVERLOAD_PATIENCE {
                    self.batcher.slow_down();
                    self.batcher.push_single(line);
                } else {
                    self.record(line, Outcome::Failed(error, None));
                }
            }
            Outcome::SendAlone(error) => {
                let keyspace = &line.write.keyspace;
                if prevents_batches(&error) && self.batcher.stop_batching(keyspace) {
                    let (reason, message) = (error.reason(), error.message());
                    self.work.output.remark(&format!(
                        "continuing with single writes in `{keyspace}`, because a batch got {reason}: {message}"
                    ));
                }
                self.batcher.push_single(line);
            }
            Outcome::Failed(error, id) => {
                if error.applied() == Applied::No {
                    self.failed.push(line.number);
                } else {
                    self.maybe.insert(line.number, id.map(|it| it.to_string()));
                }
                let place = format!("{} {}", self.origin.unit, line.number);
                self.fail(line.number, Failure::Call(error, place));
            }
        }
    }

    /// Lets the next writes to the row of an applied or skipped line start.
    fn end_line(&mut self, line: &Line) {
        self.unfinished_bytes -= size(&line.write);
        self.order.ended(&line.row);
        self.release(&line.row);
    }

    /// Handles a signal. After the first signal, no write starts and the import waits for the writes in flight, at most for one
    /// request timeout. After the second signal, it does not wait.
    fn interrupt(&mut self) {
        self.fail(0, Failure::Interrupted(Applied::No, ""));
        if std::mem::replace(&mut self.interrupted, true) {
            let open = self
                .requests
                .drain()
                .flat_map(|(_, (request, _))| request.lines);
            self.maybe.extend(open.map(|it| (it.number, None)));
            self.open = JoinSet::new();
        }
    }

    fn not_done(&mut self, number: u64, failure: Failure) {
        self.failed.push(number);
        self.fail(number, failure);
    }

    fn fail(&mut self, stop_at: u64, failure: Failure) {
        self.stop_at = self.stop_at.min(stop_at);
        self.worst = Some(match self.worst.take() {
            Some(worst) => worst.or_worse(failure),
            None => failure,
        });
    }

    /// Reports the number of applied writes, even after a failure.
    fn report(mut self) -> Result<Code, Failure> {
        let output = self.work.output;
        let warnings = self.origin.warnings.messages();
        for warning in &warnings {
            output.remark(&format!("warning: {warning}"));
        }
        if let Some(worst) = self.worst {
            self.failed.extend(self.order.give_up());
            self.failed.extend(self.batcher.cancel_from(0));
            self.failed.sort_unstable();
            return Err(Failure::Import(Box::new(Stopped {
                worst,
                unit: self.origin.unit,
                applied: self.applied,
                failed: self.failed,
                maybe: self.maybe,
                last: self.last,
            })));
        }
        let mut json = json!({"imported": self.applied});
        let mut text = format!("imported {}", self.applied);
        if self.expired > 0 {
            json["expired"] = self.expired.into();
            text = format!("{text}, skipped {} that had expired", self.expired);
        }
        if self.overwritten > 0 {
            json["overwritten"] = self.overwritten.into();
            text = format!(
                "{text}, skipped {} that a later record replaces",
                self.overwritten
            );
        }
        if !warnings.is_empty() {
            json["warnings"] = warnings.into();
        }
        let printed = output.either(&json, &(text + "\n"));
        let printed = match self.applied {
            0 => printed,
            _ => printed.map_err(Failure::afterwards),
        };
        code_after_printing(printed, Code::Ok)
    }
}

/// The remaining time to live, which is zero if the value has expired.
fn left(write: &Write, now: SystemTime) -> Option<Duration> {
    write
        .expires_at
        .map(|at| at.duration_since(now).unwrap_or_default())
}
