//! Sends the reads of one page to the core.
//!
//! Each read of a page depends on the result of the previous read. At level `strong`, sequential reads would cost one round trip between
//! regions per shard, so such a page is assembled twice:
//!
//! 1. The first assembly *plans*: it reads at level `eventual`, and only records the reads.
//! 2. All recorded reads are sent concurrently at level `strong`.
//! 3. The second assembly *replays* those results. The page ends early if it needs a read that was not planned.
//!
//! The plan therefore affects only the length of a page, and never its rows.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_consistency::request::{Level, ScannedRow};
use hansa_consistency::unstable::{Answer, Command, Reply, Scan};

use super::stored_size;
use crate::failure::Failure;
use crate::limits::{PAGE_SHARDS_MAX, STRONG_PAGE_READ_BYTES_MAX, STRONG_PAGE_READ_ROWS_MAX};
use crate::service::Edge;
use crate::wire::Options;

/// The result of one read.
pub(super) struct Read {
    pub(super) rows: Vec<ScannedRow>,
    /// The position at which the range continues.
    pub(super) next: Option<Bytes>,
}

/// The reads of one assembly of a page.
pub(super) struct Reads<'a> {
    edge: &'a Edge,
    options: &'a Options,
    mode: Mode,
    count: usize,
    /// The combined metadata of the replies, such as the consistency level and the session context.
    sum: Option<Reply>,
    /// The round trips between regions of all reads, including those of the plan.
    round_trips: u8,
}

enum Mode {
    Direct,
    Planning(Plan),
    Replaying(VecDeque<(Scan, Reply)>),
}

/// The recorded reads, and the size of their results.
#[derive(Default)]
struct Plan {
    scans: Vec<Scan>,
    rows: usize,
    bytes: usize,
}

impl<'a> Reads<'a> {
    /// Reads at the requested level, one read after the other.
    pub(super) fn direct(edge: &'a Edge, options: &'a Options) -> Reads<'a> {
        Reads {
            edge,
            options,
            mode: Mode::Direct,
            count: 0,
            sum: None,
            round_trips: 0,
        }
    }

    /// Reads that plan a strong page.
    pub(super) fn planning(edge: &'a Edge, options: &'a Options) -> Reads<'a> {
        Reads {
            mode: Mode::Planning(Plan::default()),
            ..Reads::direct(edge, options)
        }
    }

    /// Sends the planned reads at the requested level, and returns reads that replay the results.
    pub(super) async fn into_replay(self) -> Result<Reads<'a>, Failure> {
        let (edge, options) = (self.edge, self.options);
        let Mode::Planning(plan) = self.mode else {
            return Ok(self);
        };
        let mut sent = Vec::with_capacity(plan.scans.len());
        for scan in &plan.scans {
            sent.push(edge.execute(options.request(Command::Scan(scan.clone()))));
        }
        let replies = try_join_all(sent).await?;
        let slowest = replies.iter().map(|it| it.receipt.wan_round_trips).max();
        Ok(Reads {
            mode: Mode::Replaying(plan.scans.into_iter().zip(replies).collect()),
            round_trips: self.round_trips.saturating_add(slowest.unwrap_or(0)),
            ..Reads::direct(edge, options)
        })
    }

    pub(super) fn is_planning(&self) -> bool {
        matches!(self.mode, Mode::Planning(_))
    }

    /// Whether the page may make another read. `is_late` says that the page has used its share of the time.
    pub(super) fn may_continue(&self, is_late: bool) -> bool {
        let has_budget = !is_late && self.count < PAGE_SHARDS_MAX;
        match &self.mode {
            Mode::Direct => has_budget,
            Mode::Planning(plan) => {
                has_budget
                    && plan.rows < STRONG_PAGE_READ_ROWS_MAX
                    && plan.bytes < STRONG_PAGE_READ_BYTES_MAX
            }
            Mode::Replaying(_) => true,
        }
    }

    /// Makes one read. Returns `None` if a replay has no result for the range. A replayed read can have more rows than its limit.
    pub(super) async fn read(&mut self, command: Command) -> Result<Option<Read>, Failure> {
        let mut reply = match &mut self.mode {
            Mode::Replaying(results) => match (results.pop_front(), command) {
                (Some((planned, reply)), Command::Scan(scan)) if planned.range == scan.range => {
                    reply
                }
                _ => return Ok(None),
            },
            Mode::Direct | Mode::Planning(_) => self.send(command).await?,
        };
        let read = take_rows(&mut reply.answer)?;
        if let Mode::Planning(plan) = &mut self.mode {
            plan.rows += read.rows.len();
            plan.bytes += read.rows.iter().map(stored_size).sum::<usize>();
        }
        self.count += 1;
        match &mut self.sum {
            None => self.sum = Some(reply),
            Some(sum) => sum.join(&reply),
        }
        Ok(Some(read))
    }

    async fn send(&mut self, command: Command) -> Result<Reply, Failure> {
        let mut request = self.options.request(command);
        // Pass on the session context, so that each read sees at least what the earlier reads saw.
        if let Some(sum) = &self.sum {
            request.context.join(&sum.context);
        }
        if let (Mode::Planning(plan), Command::Scan(scan)) = (&mut self.mode, &request.command) {
            plan.scans.push(scan.clone());
            request.level = Level::Eventual;
        }
        let reply = self.edge.execute(request).await?;
        let trips = reply.receipt.wan_round_trips;
        self.round_trips = self.round_trips.saturating_add(trips);
        Ok(reply)
    }

    /// The combined metadata of all replies.
    pub(super) fn summary(self) -> Result<Reply, Failure> {
        let mut sum = self
            .sum
            .ok_or_else(|| Failure::internal("internal error: a scan covered no key range"))?;
        sum.receipt.wan_round_trips = self.round_trips;
        Ok(sum)
    }
}

fn take_rows(answer: &mut Answer) -> Result<Read, Failure> {
    match answer {
        Answer::Page { rows, next } => Ok(Read {
            rows: std::mem::take(rows),
            next: next.take(),
        }),
        Answer::IndexPage(page) => Ok(Read {
            rows: page.rows.drain(..).map(|it| it.row).collect(),
            next: page.next.take(),
        }),
        _ => Err(Failure::internal(
            "internal error: a scan returned an unexpected kind of reply",
        )),
    }
}
