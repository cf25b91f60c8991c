//! Runs the conformance suite's operation `run`, whose handler follows the step's jobs and records its calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hansa_client::{Bytes, Consumer, Delivery, Error, Job, JobError, Value};
use serde_json::{Value as Json, json};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::values::{Arguments, from_bytes};

/// One of the step's `jobs`.
#[derive(Clone, Default)]
struct Behavior {
    if_value: Option<Bytes>,
    if_call: Option<u32>,
    extend: Option<Duration>,
    work: Option<Duration>,
    retry_after: Option<Duration>,
}

impl Behavior {
    fn read(mut job: Arguments) -> Behavior {
        Behavior {
            if_value: job.optional_bytes("if_value"),
            if_call: job.number("if_call"),
            extend: job.milliseconds("extend_ms"),
            work: job.milliseconds("work_ms"),
            retry_after: job.milliseconds("retry_after_ms"),
        }
    }

    fn applies_to(&self, call: u32, value: &Bytes) -> bool {
        self.if_call.is_none_or(|it| it == call)
            && self.if_value.as_ref().is_none_or(|it| it == value)
    }
}

/// What the handler has observed.
#[derive(Default)]
struct Record {
    calls: Vec<Json>,
    last_start: Option<Instant>,
    values: BTreeMap<Bytes, Vec<Json>>,
    /// The key of each running call.
    running: Vec<Bytes>,
    most_running: usize,
    most_running_of_a_key: usize,
    finished: u32,
    failed_extensions: Vec<String>,
}

impl Record {
    /// Returns the number of the call.
    fn start(&mut self, delivery: &Delivery, value: &Bytes) -> u32 {
        let key = &delivery.change.key.partition;
        let previous = self.last_start.replace(Instant::now());
        let since_previous_ms = previous.map_or(0, |it| it.elapsed().as_millis() as u64);
        self.calls.push(json!({
            "key": from_bytes(key),
            "value": from_bytes(value),
            "attempt": delivery.attempt,
            "alone": delivery.alone,
            "since_previous_ms": since_previous_ms,
        }));
        let values = self.values.entry(key.clone()).or_default();
        values.push(from_bytes(value));
        self.running.push(key.clone());
        let of_key = self.running.iter().filter(|it| *it == key).count();
        self.most_running = self.most_running.max(self.running.len());
        self.most_running_of_a_key = self.most_running_of_a_key.max(of_key);
        self.calls.len() as u32
    }

    /// Returns the number of finished calls.
    fn finish(&mut self, delivery: &Delivery) -> u32 {
        let key = &delivery.change.key.partition;
        let index = self.running.iter().position(|it| it == key).unwrap();
        self.running.remove(index);
        self.finished += 1;
        self.finished
    }
}

struct Handler {
    behaviors: Vec<Behavior>,
    until_started: Option<u32>,
    until_finished: Option<u32>,
    record: Mutex<Record>,
    stop: Notify,
}

impl Handler {
    async fn handle(self: Arc<Self>, job: Job) -> Result<(), JobError> {
        let value = match &job.delivery.change.value {
            Some(Value::Bytes(bytes)) => bytes.clone(),
            _ => Bytes::new(),
        };
        let call = self.record.lock().unwrap().start(&job.delivery, &value);
        if self.until_started == Some(call) {
            self.stop.notify_one();
        }
        let behavior = self.behaviors.iter().find(|it| it.applies_to(call, &value));
        let behavior = behavior.cloned().unwrap_or_default();
        if let Some(time) = behavior.extend {
            let outcome = job.extend(time).await;
            if !matches!(outcome, Ok(true)) {
                // A panic would only fail the job.
                let mut record = self.record.lock().unwrap();
                record.failed_extensions.push(format!("{outcome:?}"));
            }
        }
        if let Some(time) = behavior.work {
            sleep(time).await;
        }
        let finished = self.record.lock().unwrap().finish(&job.delivery);
        if self.until_finished == Some(finished) {
            self.stop.notify_one();
        }
        match behavior.retry_after {
            Some(delay) => Err(JobError::retry_after(delay, "the case fails this job")),
            None => Ok(()),
        }
    }
}

pub(super) async fn run(consumer: &mut Consumer, arguments: &mut Arguments) -> Result<Json, Error> {
    let jobs = arguments.list("jobs");
    let handler = Arc::new(Handler {
        behaviors: jobs.into_iter().map(Behavior::read).collect(),
        until_started: arguments.number("until_started"),
        until_finished: arguments.number("until_finished"),
        record: Mutex::default(),
        stop: Notify::new(),
    });
    let concurrency = arguments.number("concurrency").unwrap_or(1) as usize;
    let handle = |job: Job| Arc::clone(&handler).handle(job);
    consumer
        .run(concurrency, handler.stop.notified(), handle)
        .await?;
    let record = handler.record.lock().unwrap();
    assert_eq!(record.failed_extensions, [""; 0]);
    let mut keys = Vec::new();
    for (key, values) in &record.values {
        keys.push(json!({"key": from_bytes(key), "values": values}));
    }
    Ok(json!({
        "calls": record.calls,
        "keys": keys,
        "most_running": record.most_running,
        "most_running_of_a_key": record.most_running_of_a_key,
    }))
}
