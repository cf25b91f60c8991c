//! Availability: an isolated region keeps serving eventual operations, and strong operations are served while a
//! majority of regions is connected (`docs/reference/guarantees.md`, An isolated region; "sticky available" and "total
//! availability" in Bailis and others 2013).
//!
//! Structured nemesis lines in the history state which regions are isolated but otherwise healthy, and when a majority
//! is connected. After a grace period, an isolated region or a region of the majority must serve every eventual
//! operation that does not wait for other regions. While a majority is connected, the longest period in which all
//! attempted strong operations fail must stay within a bound. Failures caused only by the client are ignored, and so
//! are requests with a staleness bound or a short deadline. A history without structured nemesis lines passes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Verdict, Violation};
use crate::history::events::FaultEvent;
use crate::history::{DISK_LOST, History, Level, Record, Status};

/// Name of the property.
pub const NAME: &str = "availability";

/// The time after a partition starts from which eventual operations must be served.
pub const GRACE_NS: u64 = 1_000_000_000;
/// An eventual operation that is still pending when the isolation ends is a violation if it has been pending this long.
pub const PATIENCE_NS: u64 = 5_000_000_000;
/// The longest allowed time without a successful strong operation while a majority is connected.
pub const STRONG_GAP_NS: u64 = 10_000_000_000;
/// A gap ends if no operation is attempted for longer than this.
pub const IDLE_NS: u64 = 2_000_000_000;
/// The longest allowed gap if no strong operation was served at all.
pub const STRONG_NONE_NS: u64 = 5_000_000_000;
/// The maximum number of operations that a violation lists.
const SHOWN: usize = 8;

/// Error reasons that the client causes: a different request would have been served.
const ASKER: &[&str] = &[
    "UNKNOWN_KEYSPACE",
    "WRONG_TYPE",
    "LEVEL_NOT_SUPPORTED",
    "TOO_FAR",
    "STRONG_ONLY",
    "INVALID",
    "PAGE_TOKEN_INVALID",
    "REPLY_TOO_LARGE",
    "SESSION_TOKEN_MALFORMED",
    "SESSION_TOKEN_NEWER",
    "SESSION_TOKEN_OTHER_CLUSTER",
    // The session may depend on writes in an unreachable region. Without the token, the request would have been served.
    "SESSION_UNAVAILABLE",
    // Reported only once.
    "SESSION_LOST",
    "TOPOLOGY_EPOCH_DIFFERS",
    "OVERFLOW",
    "BELOW_ZERO",
    // An isolated region can spend only its own share of a quota.
    "SHARES_UNREACHABLE",
    "TOO_MANY_SIBLINGS",
    "BUNDLE_FULL",
    "UNKNOWN_OUTCOME",
];

/// A period in which the state of the faults did not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Period {
    /// The start in nanoseconds, when the action had taken effect.
    pub from_ns: u64,
    /// The end, when the next action began or the last client finished.
    pub until_ns: u64,
    /// The position of the nemesis line in [`History::records`].
    pub line: usize,
    /// The content of the nemesis line.
    pub event: FaultEvent,
}

/// An interval in which operations were attempted but none was served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The invocation of the first attempt, or the previous success if that was later.
    pub from_ns: u64,
    /// The time of the next success, or the end of the period.
    pub until_ns: u64,
    /// The consistency level of the operations.
    pub level: Level,
    /// The region that was called. `None` stands for all non-isolated regions, if the history does not name the
    /// majority.
    pub region: Option<String>,
}

impl Gap {
    /// The length of the gap.
    #[must_use]
    pub fn length_ns(&self) -> u64 {
        self.until_ns - self.from_ns
    }
}

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    let periods = match periods(history) {
        Ok(periods) => periods,
        Err(why) => return Verdict::Unknown { why },
    };
    let spans = spans(&periods);
    let eventual = LevelOperations::of(history, Level::Eventual);
    for span in spans.iter().filter(|span| span.level == Level::Eventual) {
        if let Some(line) = refused(history, span, &eventual.within(history, span)) {
            let explanation = format!(
                "no fault affected region {}, but an eventual operation there was not served",
                span.region.unwrap_or("?")
            );
            return Violation::verdict(history, NAME, explanation, vec![span.line, line]);
        }
    }
    let strong = LevelOperations::of(history, Level::Strong);
    for span in spans.iter().filter(|span| span.level == Level::Strong) {
        let tried = strong.within(history, span);
        let Some(gap) = span.gap(history, &tried) else {
            continue;
        };
        let served = tried.iter().any(|line| is_served(&history.records[*line]));
        let bound = if served {
            STRONG_GAP_NS
        } else {
            STRONG_NONE_NS
        };
        if gap.length_ns() > bound {
            let explanation = format!(
                "a majority of the regions was connected, but in {} no strong operation was served for {} ms",
                span.region.unwrap_or("all of them"),
                gap.length_ns() / 1_000_000
            );
            let within = tried.into_iter().filter(|&line| {
                let record = &history.records[line];
                record.invoke_ns < gap.until_ns && end(record) > gap.from_ns
            });
            let lines = within.take(SHOWN).chain([span.line]).collect();
            return Violation::verdict(history, NAME, explanation, lines);
        }
    }
    Verdict::Ok
}

/// Returns the longest gap of each checked span, in time order. The spans cover strong operations while a majority was
/// connected, and eventual operations in isolated regions. Empty if there is no such span or no attempt.
#[must_use]
pub fn gaps(history: &History) -> Vec<Gap> {
    let Ok(periods) = periods(history) else {
        return Vec::new();
    };
    let spans = spans(&periods);
    let mut gaps: Vec<Gap> = Vec::new();
    for level in [Level::Eventual, Level::Strong] {
        let asked = LevelOperations::of(history, level);
        let spans = spans.iter().filter(|span| span.level == level);
        gaps.extend(spans.filter_map(|span| span.gap(history, &asked.within(history, span))));
    }
    gaps.sort_by_key(|gap| gap.from_ns);
    gaps
}

/// Parses the structured nemesis lines into periods, in time order. Between two periods, an action was in progress.
///
/// # Errors
/// Names a line that cannot be read.
pub fn periods(history: &History) -> Result<Vec<Period>, String> {
    let clients = history.records.iter().filter(|r| r.op.is_client());
    let last = clients.map(|r| r.complete_ns.unwrap_or(r.invoke_ns)).max();
    let mut periods = Vec::new();
    for (line, record) in history.records.iter().enumerate() {
        let event = FaultEvent::of(record).map_err(|why| format!("line {}: {why}", line + 1))?;
        periods.extend(event.map(|event| Period {
            from_ns: record.complete_ns.unwrap_or(record.invoke_ns),
            until_ns: last.unwrap_or(0),
            line,
            event,
        }));
    }
    periods.sort_by_key(|period| (history.records[period.line].invoke_ns, period.line));
    for at in 1..periods.len() {
        periods[at - 1].until_ns = history.records[periods[at].line].invoke_ns;
    }
    for period in &mut periods {
        period.until_ns = period.until_ns.max(period.from_ns);
    }
    Ok(periods)
}

/// A time in which operations of a level must be served.
struct Span<'p> {
    from: u64,
    until: u64,
    level: Level,
    region: Option<&'p str>,
    /// Regions that were isolated at any time during the span.
    isolated: BTreeSet<&'p str>,
    /// The nemesis line with which it began.
    line: usize,
}

fn isolated(period: &Period) -> &[String] {
    period.event.isolated.as_deref().unwrap_or_default()
}

fn connected(period: &Period) -> &[String] {
    match period.event.majority {
        Some(true) => &period.event.connected,
        _ => &[],
    }
}

/// Derives the spans to check from the periods.
fn spans(periods: &[Period]) -> Vec<Span<'_>> {
    let mut spans = Vec::new();
    let names = |of: fn(&Period) -> &[String]| -> BTreeSet<&str> {
        periods.iter().flat_map(of).map(String::as_str).collect()
    };
    let is = |name: &str, of: &[String]| of.iter().any(|it| it == name);
    let (alone, together) = (names(isolated), names(connected));
    for region in alone.union(&together).copied() {
        let whole = |it: &Period| is(region, isolated(it)) || is(region, connected(it));
        spans.extend(while_true(periods, Level::Eventual, Some(region), whole));
    }
    for region in together {
        let holds = |it: &Period| is(region, connected(it));
        spans.extend(while_true(periods, Level::Strong, Some(region), holds));
    }
    let unnamed =
        |period: &Period| period.event.majority == Some(true) && period.event.connected.is_empty();
    spans.extend(while_true(periods, Level::Strong, None, unnamed));
    spans
}

/// The spans in which a condition holds. A span continues across an action that does not affect the condition.
fn while_true<'p>(
    periods: &'p [Period],
    level: Level,
    region: Option<&'p str>,
    holds: impl Fn(&Period) -> bool,
) -> Vec<Span<'p>> {
    let mut spans: Vec<Span<'p>> = Vec::new();
    let mut open = false;
    for period in periods {
        let before = std::mem::replace(&mut open, holds(period));
        if !open {
            continue;
        }
        let cut_off = isolated(period).iter().map(String::as_str);
        match spans.last_mut().filter(|_| before) {
            Some(span) => {
                span.until = period.until_ns;
                span.isolated.extend(cut_off);
            }
            None => spans.push(Span {
                from: period.from_ns,
                until: period.until_ns,
                level,
                region,
                isolated: cut_off.collect(),
                line: period.line,
            }),
        }
    }
    spans
}

/// The lines of one level's operations, sorted by invocation, each with the latest end time so far.
struct LevelOperations(Vec<(usize, u64)>);

impl LevelOperations {
    fn of(history: &History, level: Level) -> Self {
        let all = history.records.iter().enumerate();
        let judged = all.filter(|(_, record)| {
            record.level == Some(level)
                && record.op.is_client()
                && record.ack_regions.is_none()
                && !record.has_bounds()
                && !askers_fault(record)
                && !record.takes()
        });
        let mut lines: Vec<_> = judged.map(|(line, record)| (line, end(record))).collect();
        lines.sort_by_key(|(line, _)| history.records[*line].invoke_ns);
        for at in 1..lines.len() {
            lines[at].1 = lines[at].1.max(lines[at - 1].1);
        }
        Self(lines)
    }

    /// The operations that belong to a span, sorted by invocation.
    fn within(&self, history: &History, span: &Span<'_>) -> Vec<usize> {
        let first = self.0.partition_point(|(_, latest)| *latest <= span.from);
        let asked = self.0[first..].iter().map(|(line, _)| *line);
        let mut lines: Vec<usize> = asked
            .take_while(|&line| history.records[line].invoke_ns < span.until)
            .collect();
        lines.retain(|&line| {
            let record = &history.records[line];
            let region = record.region.as_deref();
            let here = match span.region {
                Some(name) => region == Some(name),
                None => region.is_none_or(|region| !span.isolated.contains(region)),
            };
            here && end(record) > span.from
        });
        lines
    }
}

impl Span<'_> {
    /// The longest interval within the span in which an operation of `tried` was in flight and none was served.
    fn gap(&self, history: &History, tried: &[usize]) -> Option<Gap> {
        let records = || tried.iter().map(|&line| &history.records[line]);
        let ends = records().filter(|record| is_served(record)).map(end);
        let mut ends: Vec<u64> = ends.filter(|end| *end < self.until).collect();
        ends.push(self.until);
        ends.sort_unstable();
        let mut waiting = records().peekable();
        // The latest end of the operations so far, and the time of the last success.
        let (mut open, mut before) = (0, self.from);
        let mut longest: Option<(u64, u64)> = None;
        let mut note = |from: Option<u64>, until: u64| {
            longest = longer(longest, from.map(|from| (from, until.max(from))));
        };
        for served in ends {
            let mut begun = (open > before).then_some(before);
            while let Some(record) = waiting.next_if(|record| record.invoke_ns < served) {
                let asked = record.invoke_ns.max(before);
                // A long interval without requests says nothing about availability.
                if begun.is_none() || open.saturating_add(IDLE_NS) < asked {
                    note(begun, open.min(served));
                    begun = Some(asked);
                }
                open = open.max(end(record));
            }
            note(begun, open.min(served));
            before = served;
        }
        let (from_ns, until_ns) = longest?;
        Some(Gap {
            from_ns,
            until_ns,
            level: self.level,
            region: self.region.map(str::to_owned),
        })
    }
}

/// The longer of two intervals.
fn longer(a: Option<(u64, u64)>, b: Option<(u64, u64)>) -> Option<(u64, u64)> {
    a.into_iter()
        .chain(b)
        .reduce(|a, b| match b.1 - b.0 > a.1 - a.0 {
            true => b,
            false => a,
        })
}

/// The time at which the client stopped waiting for the operation.
fn end(record: &Record) -> u64 {
    record.complete_ns.unwrap_or(u64::MAX)
}

/// Whether the operation got an answer. A failed condition counts as an answer.
fn is_served(record: &Record) -> bool {
    // A write that a destroyed disk may have lost was still acknowledged.
    let forgiven = record.error.as_deref() == Some(DISK_LOST);
    record.status == Status::Ok || record.is_refused() || forgiven
}

fn askers_fault(record: &Record) -> bool {
    let reason = record.error.as_deref().unwrap_or_default();
    record.status != Status::Ok && ASKER.contains(&reason)
}

/// The first of `tried` in an isolated region that should have been served and was not.
fn refused(history: &History, span: &Span<'_>, tried: &[usize]) -> Option<usize> {
    tried.iter().copied().find(|&line| {
        let record = &history.records[line];
        let waited = span.until.saturating_sub(record.invoke_ns);
        record.invoke_ns >= span.from.saturating_add(GRACE_NS)
            && !is_served(record)
            && (end(record) <= span.until || waited >= PATIENCE_NS)
    })
}

#[cfg(test)]
mod tests;
