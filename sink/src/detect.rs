//! The detection sink: raises an alert when one key, or one value of a field, is written too often within a time
//! window.
//!
//! The counts are kept in memory. The saved cursor precedes the current window, so the sink counts that window again
//! after a restart.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use hansa_client::{Bytes, Call, Change, ChangeKind, Client, Consistency, Cursor, Start, Value};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::follow::{PAUSE, Source, may_pass, milliseconds};

/// How many subjects one window may have: some 100 MB with keys of usual length.
const SUBJECTS_MAX: usize = 1_000_000;

/// How long a subject may be, in bytes: it becomes part of a key, which has at most 4096. Longer ones count by their beginning.
const SUBJECT_BYTES_MAX: usize = 2048;

/// How long an alert's row lives: as long as a restart can read back by default, so that it finds what was alerted.
const ALERT_LIVES: Duration = Duration::from_secs(24 * 3600);

/// What is counted, and where alerts go.
pub(crate) struct AlertRule {
    /// The top-level field of JSON values to count by; `None` for the partition key.
    pub(crate) field: Option<String>,
    pub(crate) window: Duration,
    pub(crate) above: u64,
    pub(crate) alerts: String,
}

/// The value of an alert's row, and its line of output.
#[derive(Serialize, Deserialize)]
struct Alert {
    sink: String,
    subject: String,
    above: u64,
    from_ms: i64,
    to_ms: i64,
}

/// The window that is counted.
struct Window {
    from_ms: i64,
    counts: HashMap<Bytes, u64>,
    /// When its first change was read.
    opened_at: Instant,
    /// A cursor before that change.
    before: Cursor,
}

/// Counts until an error that does not pass.
pub(crate) async fn run(client: &Client, source: &Source, rule: &AlertRule) -> anyhow::Result<()> {
    let saved = insist(source, || {
        client
            .get(&rule.alerts, &*source.name)
            .level(Consistency::Eventual)
    })
    .await?;
    let mut saved = saved
        .bytes()
        .map(|it| Cursor::new(String::from_utf8_lossy(it)));
    let mut follower = source.follow(client, saved.clone().map_or(Start::Now, Start::Cursor));
    let (mut last, mut open) = (saved.clone(), None::<Window>);
    let length_ms = rule.window.as_millis() as i64;
    loop {
        let page = follower.next().await?;
        // A stream from now begins with a page without changes.
        let before = last
            .replace(page.cursor.clone())
            .unwrap_or_else(|| page.cursor.clone());
        for change in &page.changes {
            let Some(subject) = rule.subject(change) else {
                continue;
            };
            let from_ms = milliseconds(change.written_at) / length_ms * length_ms;
            open.take_if(|it| it.from_ms < from_ms);
            let window = open.get_or_insert_with(|| Window {
                from_ms,
                counts: HashMap::new(),
                opened_at: Instant::now(),
                before: before.clone(),
            });
            if window.count(subject.clone())? - 1 == rule.above {
                alert(client, source, rule, &subject, window.from_ms).await?;
            }
        }
        let is_over = |window: &Window| {
            let stale = page.receipt.staleness.filter(|_| !page.more);
            stale.is_some_and(|it| window.opened_at.elapsed() > rule.window + it)
        };
        let safe = open
            .as_ref()
            .filter(|it| !is_over(it))
            .map_or(&page.cursor, |it| &it.before);
        if saved.as_ref() != Some(safe) {
            insist(source, || {
                client
                    .put(&rule.alerts, &*source.name, safe.to_string())
                    .level(Consistency::Eventual)
            })
            .await?;
            saved = Some(safe.clone());
        }
    }
}

impl Window {
    fn count(&mut self, subject: Bytes) -> anyhow::Result<u64> {
        ensure!(
            self.counts.len() < SUBJECTS_MAX || self.counts.contains_key(&subject),
            "a window has more than {SUBJECTS_MAX} distinct keys or field values: shorten \
             `window`, or split the work across sinks with `key_prefix`"
        );
        let count = self.counts.entry(subject).or_default();
        *count += 1;
        Ok(*count)
    }
}

impl AlertRule {
    /// What a change counts for: nothing if it is a delete, or lacks the field.
    fn subject(&self, change: &Change) -> Option<Bytes> {
        // A value whose time to live is over when it is told comes as an end: it was written all the same.
        if !matches!(change.kind, ChangeKind::Put | ChangeKind::End) {
            return None;
        }
        let subject = match (&self.field, &change.value) {
            (None, _) => change.key.partition.clone(),
            (Some(field), Some(Value::Bytes(value))) => {
                match serde_json::from_slice::<Json>(value).ok()?.get(field)? {
                    Json::Null => return None,
                    Json::String(text) => text.clone().into(),
                    other => other.to_string().into(),
                }
            }
            (Some(_), _) => return None,
        };
        // A copy, since a slice would keep the whole reply in memory.
        Some(Bytes::copy_from_slice(
            &subject[..subject.len().min(SUBJECT_BYTES_MAX)],
        ))
    }
}

/// Writes and prints an alert, unless its row shows that an earlier run has.
async fn alert(
    client: &Client,
    source: &Source,
    rule: &AlertRule,
    subject: &[u8],
    from_ms: i64,
) -> anyhow::Result<()> {
    let key = [source.name.as_bytes(), b"/", subject].concat();
    let there = insist(source, || {
        client
            .get(&rule.alerts, key.clone())
            .level(Consistency::Eventual)
    })
    .await?;
    let there = there
        .bytes()
        .and_then(|it| serde_json::from_slice::<Alert>(it).ok());
    if there.is_some_and(|it| it.from_ms >= from_ms) {
        return Ok(());
    }
    let line = serde_json::to_string(&Alert {
        sink: source.name.clone(),
        subject: String::from_utf8_lossy(subject).into_owned(),
        above: rule.above,
        from_ms,
        to_ms: from_ms + rule.window.as_millis() as i64,
    })?;
    insist(source, || {
        client
            .put(&rule.alerts, key.clone(), line.clone())
            .level(Consistency::Eventual)
            .ttl(ALERT_LIVES)
    })
    .await?;
    std::io::Write::write_all(&mut std::io::stdout(), format!("{line}\n").as_bytes())
        .context("cannot write the alert to standard output")
}

/// Makes a call that may be repeated until it is answered, or refused for good.
async fn insist<R: Send + 'static>(
    source: &Source,
    call: impl Fn() -> Call<R>,
) -> anyhow::Result<R> {
    let mut has_said = false;
    loop {
        match call().await {
            Err(error) if may_pass(&error) => {
                if !std::mem::replace(&mut has_said, true) {
                    eprintln!("sink {}: retrying after an error: {error}", source.name);
                }
                tokio::time::sleep(PAUSE).await;
            }
            outcome => return outcome.context("cannot access the `alerts` keyspace"),
        }
    }
}
