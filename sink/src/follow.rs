//! Follows a change stream at level `stable`, which delivers each change once and in the same order on every node.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use hansa_client::{Applied, ChangePage, Changes, Client, Error, Start};

/// How often a sink says what holds it up: an outage of hours must not fill the log.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// How long to pause before a call is made again: as long as a stream does.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);

/// A sink's name, and what it follows.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) keyspace: String,
    pub(crate) key_prefix: String,
}

/// Pages of changes, over errors that pass.
pub(crate) struct Follower<'a> {
    name: &'a str,
    changes: Changes,
    log: ThrottledLog,
}

/// Says what holds a sink up, but not too often.
pub(crate) struct ThrottledLog {
    name: String,
    logged_at: Mutex<Option<Instant>>,
}

impl ThrottledLog {
    pub(crate) fn new(name: &str) -> ThrottledLog {
        ThrottledLog {
            name: name.to_owned(),
            logged_at: Mutex::new(None),
        }
    }

    pub(crate) fn warn(&self, what: &str) {
        let mut logged_at = self
            .logged_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|it| it.elapsed() >= LOG_INTERVAL) {
            eprintln!("sink {}: {what}", self.name);
            *logged_at = Some(Instant::now());
        }
    }
}

impl Source {
    pub(crate) fn follow(&self, client: &Client, start: Start) -> Follower<'_> {
        let changes = client
            .changes(&self.keyspace)
            .key_prefix(self.key_prefix.clone());
        Follower {
            name: &self.name,
            changes: changes.stable().from(start),
            log: ThrottledLog::new(&self.name),
        }
    }
}

impl Follower<'_> {
    /// The next page. Loses nothing when the future is dropped.
    pub(crate) async fn next(&mut self) -> anyhow::Result<ChangePage> {
        loop {
            match self
                .changes
                .next()
                .await
                .context("the change stream ended unexpectedly")?
            {
                Ok(page) => {
                    for lost in &page.lost {
                        let until = humantime::format_rfc3339_seconds(lost.to);
                        eprintln!(
                            "sink {}: region {} lost some writes that it acknowledged before \
                             {until}",
                            self.name, lost.region
                        );
                    }
                    if !page.waits_for.is_empty() {
                        self.log.warn(&format!(
                            "waiting for these replicas to catch up: {}",
                            page.waits_for.join(", ")
                        ));
                    }
                    return Ok(page);
                }
                Err(error) if Changes::goes_on_after(&error) => {
                    self.log.warn(&format!("retrying after an error: {error}"))
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Whether a call that may be repeated is made again after this error.
pub(crate) fn may_pass(error: &Error) -> bool {
    Changes::goes_on_after(error) || error.applied() == Applied::Maybe
}

/// Milliseconds since 1970, before which no clock of a node lies.
pub(crate) fn milliseconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |it| it.as_millis() as i64)
}
