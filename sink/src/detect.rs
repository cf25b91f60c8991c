//! The detection sink: raises an alert when one key, or one value of a field, is written too often within a time
//! window.
//!
//! The counts are kept in memory. The saved cursor precedes the current window, so the sink counts that window again
//! after a restart. If that cursor is about to leave the cluster's change history, the sink saves a newer cursor together
//! with the counts up to it.

use std::collections::HashMap;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hansa_client::{
    Bytes, Call, Change, ChangeKind, ChangePage, Client, Consistency, Cursor, Start, Value,
};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::clock::milliseconds;
use crate::connect::ConnectionOptions;
use crate::follow::{
    HistoryProbe, Restores, STABLE_LAG, Source, cluster_time, cursor_time_ms, is_caught_up,
    is_restored, is_too_old, may_pass,
};
use crate::health::Dependency;
use crate::json_field;

/// The maximum number of subjects in one window. They need about 100 MB with keys of typical length.
const SUBJECTS_MAX: usize = 1_000_000;

/// The maximum length of a subject, in bytes. A subject becomes part of a key, which is limited to 4096 bytes. Longer subjects
/// are truncated.
const SUBJECT_BYTES_MAX: usize = 2048;

/// The time to live of an alert's row. It equals the default change history, so a restarted sink finds the alerts that it has
/// already raised.
const ALERT_LIVES: Duration = Duration::from_secs(24 * 3600);

/// The largest size of saved counts. A value can have at most 1 MiB.
const SAVED_BYTES_MAX: usize = 900 << 10;

/// The rule for counting writes, and the destination of the alerts.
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
    /// The state from which a restarted sink can count the window again.
    restart: Restart,
}

/// A state from which the sink can resume.
#[derive(Clone)]
struct Restart {
    /// The value of the sink's row: a cursor, or [`SavedCounts`] as JSON.
    value: Bytes,
    /// The Unix time of the cursor, if it is known.
    time_ms: Option<i64>,
}

/// The counts of a window up to a cursor.
#[derive(Serialize, Deserialize)]
struct SavedCounts {
    cursor: String,
    from_ms: i64,
    /// Subjects in Base64, with their counts.
    counts: Vec<(String, u64)>,
}

/// Counts until a permanent error occurs.
pub(crate) async fn run(
    client: &Client,
    connection: &ConnectionOptions,
    source: &Source,
    rule: &AlertRule,
) -> anyhow::Result<()> {
    let mut restores = Restores::new(connection, source)?;
    let mut has_skipped_restore = false;
    let mut saved = read_position(client, source, rule).await?;
    if saved.is_none() {
        // The restore's own writes must not be counted, and it may bring the position back.
        restores.finished_unless_merging().await;
        saved = read_position(client, source, rule).await?;
    }
    let mut last = saved.clone().map(|value| Restart {
        value,
        time_ms: None,
    });
    let (start, mut open) = resume(last.as_ref(), source, rule)?;
    let mut follower = source.follow(client, start);
    let mut probe = HistoryProbe::default();
    let mut fallbacks = fallback_ages(rule.window);
    loop {
        let page = match follower.next().await {
            Ok(page) => page,
            // The restore's own writes must not be counted.
            Err(error) if is_restored(&error) && !has_skipped_restore => {
                let restore = restores.finished().await;
                let start = restore.map_or(Start::Now, |it| Start::Time(it.end()));
                source
                    .health
                    .log("the keyspace was restored, so the counts start again");
                follower = source.follow(client, start);
                (open, last, has_skipped_restore) = (None, None, true);
                continue;
            }
            // The missing writes cannot be counted any more. Stopping would lose all later alerts too.
            Err(error) if is_too_old(&error) => {
                let age = fallbacks.next().ok_or(error)?;
                let start = start_within_history(client, source, age).await;
                follower = source.follow(client, start);
                continue;
            }
            Err(error) => return Err(error),
        };
        fallbacks = fallback_ages(rule.window);
        let after = Restart {
            value: page.cursor.to_string().into(),
            time_ms: cursor_time_ms(&page, last.as_ref().and_then(|it| it.time_ms)),
        };
        // A stream that starts now begins with an empty page.
        let before = last.replace(after.clone()).unwrap_or_else(|| after.clone());
        count_page(client, source, rule, &page, &before, &mut open).await?;
        source.health.delivered(page.changes.len());
        let is_over = |window: &Window| {
            is_caught_up(&page) && window.opened_at.elapsed() > rule.window + STABLE_LAG
        };
        let value = match open.as_mut().filter(|it| !is_over(it)) {
            None => after.value,
            Some(window) => {
                let saved_ms = window.restart.time_ms;
                if probe.is_running_out(client, source, saved_ms).await {
                    window.advance_restart(source, &page.cursor, after.time_ms)?;
                }
                window.restart.value.clone()
            }
        };
        if saved.as_ref() != Some(&value) {
            insist(source, || {
                client
                    .put(&rule.alerts, &*source.name, value.clone())
                    .level(Consistency::Eventual)
            })
            .await?;
            saved = Some(value);
        }
    }
}

/// Reads the value of the sink's row.
async fn read_position(
    client: &Client,
    source: &Source,
    rule: &AlertRule,
) -> anyhow::Result<Option<Bytes>> {
    let row = insist(source, || {
        client
            .get(&rule.alerts, &*source.name)
            .level(Consistency::Eventual)
    })
    .await?;
    Ok(row.bytes().cloned())
}

/// Returns the start of the stream, and the window if its counts were saved.
fn resume(
    saved: Option<&Restart>,
    source: &Source,
    rule: &AlertRule,
) -> anyhow::Result<(Start, Option<Window>)> {
    let Some(restart) = saved else {
        return Ok((Start::Now, None));
    };
    let (cursor, window) = restart.load().with_context(|| {
        format!(
            "the row {:?} in keyspace {:?} is not a saved position: delete the row",
            source.name, rule.alerts
        )
    })?;
    Ok((Start::Cursor(cursor), window))
}

/// Returns a start of this age in place of a cursor that has left the history, and warns about the gap.
async fn start_within_history(client: &Client, source: &Source, age: Duration) -> Start {
    let start = match cluster_time(client, source).await {
        Some(now) if !age.is_zero() => Start::Time(now - age),
        _ => Start::Now,
    };
    source.health.warn(
        "the saved position is older than the cluster's change history; resuming \
         within the history, so alerts for the writes in between are missing",
    );
    start
}

/// Counts the changes of a page, and raises their alerts. `before` is the position in front of the page.
async fn count_page(
    client: &Client,
    source: &Source,
    rule: &AlertRule,
    page: &ChangePage,
    before: &Restart,
    open: &mut Option<Window>,
) -> anyhow::Result<()> {
    let length_ms = rule.window.as_millis() as i64;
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
            restart: before.clone(),
        });
        if window.count(subject.clone())? - 1 == rule.above {
            alert(client, source, rule, &subject, window.from_ms).await?;
        }
    }
    Ok(())
}

/// The ages of the positions to try when a cursor has left the history: one window, half a window and so on, and then zero.
fn fallback_ages(window: Duration) -> impl Iterator<Item = Duration> + Send {
    let ages = (0..u64::BITS).map(move |halvings| window.as_secs() >> halvings);
    ages.take_while(|&seconds| seconds > 0)
        .map(Duration::from_secs)
        .chain([Duration::ZERO])
}

impl Restart {
    /// Returns the cursor, and the window if its counts were saved.
    fn load(&self) -> anyhow::Result<(Cursor, Option<Window>)> {
        if !self.value.starts_with(b"{") {
            return Ok((Cursor::new(String::from_utf8_lossy(&self.value)), None));
        }
        let saved: SavedCounts = serde_json::from_slice(&self.value)?;
        let mut counts = HashMap::new();
        for (subject, count) in saved.counts {
            counts.insert(Bytes::from(STANDARD.decode(subject)?), count);
        }
        let window = Window {
            from_ms: saved.from_ms,
            counts,
            opened_at: Instant::now(),
            restart: self.clone(),
        };
        Ok((Cursor::new(saved.cursor), Some(window)))
    }
}

impl Window {
    /// Encodes a cursor with the counts, which must include every change up to it. Returns `None` if they are too large.
    fn with_counts(&self, cursor: &Cursor) -> anyhow::Result<Option<Bytes>> {
        let (mut counts, mut bytes) = (Vec::new(), 0);
        for (subject, &count) in &self.counts {
            let subject = STANDARD.encode(subject);
            bytes += format!("[{subject:?},{count}],").len();
            if bytes > SAVED_BYTES_MAX {
                return Ok(None);
            }
            counts.push((subject, count));
        }
        let saved = SavedCounts {
            cursor: cursor.to_string(),
            from_ms: self.from_ms,
            counts,
        };
        Ok(Some(serde_json::to_vec(&saved)?.into()))
    }

    /// Lets a restart resume at this cursor with the current counts, or warns if they are too large to save.
    fn advance_restart(
        &mut self,
        source: &Source,
        cursor: &Cursor,
        time_ms: Option<i64>,
    ) -> anyhow::Result<()> {
        match self.with_counts(cursor)? {
            Some(value) => self.restart = Restart { value, time_ms },
            None => source.health.warn(
                "the window is longer than the cluster's change history and has too \
                 many subjects to save, so a restart may miss alerts: shorten \
                 `window`, or raise `history_bytes`",
            ),
        }
        Ok(())
    }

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
    /// Returns the subject that a change counts toward. `None` if the change is a delete or lacks the field.
    fn subject(&self, change: &Change) -> Option<Bytes> {
        // A value that has already expired is delivered as an expiration, but it still counts as a write.
        if !matches!(change.kind, ChangeKind::Put | ChangeKind::End) {
            return None;
        }
        let subject = match (&self.field, &change.value) {
            (None, _) => change.key.partition.clone(),
            (Some(field), Some(Value::Bytes(value))) => match json_field::read(value, field)? {
                Json::Null => return None,
                Json::String(text) => text.into(),
                other => other.to_string().into(),
            },
            (Some(_), _) => return None,
        };
        // A copy, since a slice would keep the whole reply in memory.
        Some(Bytes::copy_from_slice(
            &subject[..subject.len().min(SUBJECT_BYTES_MAX)],
        ))
    }
}

/// Writes and prints an alert, unless its row shows that an earlier run has raised it.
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
    let line = match std::io::stdout().is_terminal() {
        true => for_terminal(&line),
        false => line,
    };
    std::io::Write::write_all(&mut std::io::stdout(), format!("{line}\n").as_bytes())
        .context("cannot write the alert to standard output")
}

/// Escapes the characters that JSON allows, but that could control a terminal or reverse the text direction.
fn for_terminal(json: &str) -> String {
    let shown = |character: char| match character {
        '\u{7f}'..='\u{9f}'
        | '\u{61c}'
        | '\u{200e}'
        | '\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2066}'..='\u{2069}' => format!("\\u{:04x}", u32::from(character)),
        _ => character.to_string(),
    };
    json.chars().map(shown).collect()
}

/// Repeats an idempotent call until it succeeds or fails permanently.
async fn insist<R: Send + 'static>(
    source: &Source,
    call: impl Fn() -> Call<R>,
) -> anyhow::Result<R> {
    source
        .health
        .wait_out(Dependency::Cluster, may_pass, || call().into_future())
        .await
        .context("cannot access the `alerts` keyspace")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_on_a_terminal_has_no_control_characters_and_keeps_its_meaning() {
        let subject = Json::from("\x1b\x7f\u{9b}\u{202e}\u{fc}");
        let shown = for_terminal(&subject.to_string());
        assert_eq!(shown, "\"\\u001b\\u007f\\u009b\\u202e\u{fc}\"");
        assert_eq!(serde_json::from_str::<Json>(&shown).unwrap(), subject);
    }
}
