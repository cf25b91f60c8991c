//! Sends the reads of one page to the core.
//!
//! Each read of a page depends on the result of the previous read. At level `strong`, sequential reads would cost one round trip between
//! regions per shard, so such a page is assembled twice:
//!
//! 1. The first assembly *plans*: it reads at level `eventual`, and only records the reads.
//! 2. All recorded reads are sent concurrently at level `strong`. They can return far more than planned if the local replica lags, so
//!    only the leading results that fit the limits of a page are kept, and the other reads are cancelled.
//! 3. The second assembly *replays* those results. The page ends early if it needs a read that was not planned.
//!
//! The plan therefore affects only the length of a page, and never its rows.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hansa_consistency::request::{Answer, Command, Level, Reply, Scan, ScannedRow};

use super::stored_size;
use crate::failure::Failure;
use crate::limits::{PAGE_SHARDS_MAX, STRONG_PAGE_READ_BYTES_MAX, STRONG_PAGE_READ_ROWS_MAX};
use crate::service::Service;
use crate::wire::Options;

/// The result of one read.
pub(super) struct Read {
    pub(super) rows: Vec<ScannedRow>,
    /// The position at which the range continues.
    pub(super) next: Option<Bytes>,
}

/// The reads of one assembly of a page.
pub(super) struct Reads<'a> {
    service: &'a Service,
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
    size: ReadSize,
}

/// The size of the results of some reads.
#[derive(Clone, Copy, Default)]
struct ReadSize {
    rows: usize,
    bytes: usize,
}

impl ReadSize {
    fn of(answer: &Answer) -> ReadSize {
        let Answer::Page { rows, .. } = answer else {
            return ReadSize::default();
        };
        ReadSize {
            rows: rows.len(),
            bytes: rows.iter().map(stored_size).sum(),
        }
    }

    fn add(&mut self, other: ReadSize) {
        self.rows += other.rows;
        self.bytes += other.bytes;
    }

    /// Whether a strong page may have another read.
    fn is_below_limits(self) -> bool {
        self.rows < STRONG_PAGE_READ_ROWS_MAX && self.bytes < STRONG_PAGE_READ_BYTES_MAX
    }
}

impl<'a> Reads<'a> {
    /// Reads at the requested level, one read after the other.
    pub(super) fn direct(service: &'a Service, options: &'a Options) -> Reads<'a> {
        Reads {
            service,
            options,
            mode: Mode::Direct,
            count: 0,
            sum: None,
            round_trips: 0,
        }
    }

    /// Reads that plan a strong page.
    pub(super) fn planning(service: &'a Service, options: &'a Options) -> Reads<'a> {
        Reads {
            mode: Mode::Planning(Plan::default()),
            ..Reads::direct(service, options)
        }
    }

    /// Sends the planned reads at the requested level, and returns reads that replay the results.
    pub(super) async fn into_replay(self) -> Result<Reads<'a>, Failure> {
        let (service, options) = (self.service, self.options);
        let Mode::Planning(plan) = self.mode else {
            return Ok(self);
        };
        let mut sent = Vec::with_capacity(plan.scans.len());
        for scan in &plan.scans {
            sent.push(service.execute(options.request(Command::Scan(scan.clone()))));
        }
        let replies = leading_replies(sent).await?;
        let slowest = replies.iter().map(|it| it.receipt.wan_round_trips).max();
        Ok(Reads {
            mode: Mode::Replaying(plan.scans.into_iter().zip(replies).collect()),
            round_trips: self.round_trips.saturating_add(slowest.unwrap_or(0)),
            ..Reads::direct(service, options)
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
            Mode::Planning(plan) => has_budget && plan.size.is_below_limits(),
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
        if let Mode::Planning(plan) = &mut self.mode {
            plan.size.add(ReadSize::of(&reply.answer));
        }
        let read = take_rows(&mut reply.answer)?;
        self.count += 1;
        match &mut self.sum {
            None => self.sum = Some(reply),
            Some(sum) => sum.join(&reply),
        }
        Ok(Some(read))
    }

    async fn send(&mut self, command: Command) -> Result<Reply, Failure> {
        // Every read has only the client's session context. With the context of an earlier read, it could wait for a node that is down.
        let mut request = self.options.request(command);
        if let (Mode::Planning(plan), Command::Scan(scan)) = (&mut self.mode, &request.command) {
            plan.scans.push(scan.clone());
            request.level = Level::Eventual;
        }
        let reply = self.service.execute(request).await?;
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

/// Runs reads concurrently, and returns their replies in order, up to the reply that reaches the limits of a strong page. A later reply is
/// dropped as soon as the replies before it have reached the limits.
async fn leading_replies(
    reads: Vec<impl Future<Output = Result<Reply, Failure>>>,
) -> Result<Vec<Reply>, Failure> {
    let mut replies: Vec<Option<(ReadSize, Reply)>> = vec![None; reads.len()];
    let mut running = FuturesUnordered::new();
    for (at, read) in reads.into_iter().enumerate() {
        running.push(async move { (at, read.await) });
    }
    while replies.iter().any(Option::is_none)
        && let Some((at, result)) = running.next().await
    {
        let Some(slot) = replies.get_mut(at) else {
            continue;
        };
        let reply = result?;
        *slot = Some((ReadSize::of(&reply.answer), reply));
        let mut total = ReadSize::default();
        let last = replies.iter().position(|it| {
            total.add(it.as_ref().map(|it| it.0).unwrap_or_default());
            !total.is_below_limits()
        });
        if let Some(last) = last {
            replies.truncate(last + 1);
        }
    }
    Ok(replies.into_iter().flatten().map(|it| it.1).collect())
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::key::{KeyspaceId, Row};
    use hansa_consistency::request::{Found, Receipt};
    use hansa_consistency::session::Context;
    use tokio::sync::oneshot;

    use super::*;

    fn reply(number: usize, value: &Bytes) -> Reply {
        let rows = vec![ScannedRow {
            row: Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap(),
            found: Found::Value(value.clone()),
            etag: Bytes::new(),
            expires_at: Hlc::ZERO,
        }];
        Reply {
            answer: Answer::Page { rows, next: None },
            level: Level::Strong,
            context: Context::new(),
            hlc: Hlc(number as u64),
            receipt: Receipt::default(),
        }
    }

    #[test]
    fn a_strong_page_holds_only_the_leading_replies_that_fit_its_limits() {
        let value = || Bytes::from(vec![0; STRONG_PAGE_READ_BYTES_MAX / 2]);
        let values: Vec<Bytes> = (0..6).map(|_| value()).collect();
        let (mut senders, mut reads) = (Vec::new(), Vec::new());
        for _ in &values {
            let (sender, receiver) = oneshot::channel();
            senders.push(Some(sender));
            reads.push(async move { Ok(receiver.await.unwrap()) });
        }
        let mut page = Box::pin(leading_replies(reads));
        let mut result = None;
        // The last read never ends, and the others end out of order.
        for number in [3, 2, 4, 1, 0] {
            let sender = senders[number].take().unwrap();
            sender.send(reply(number, &values[number])).unwrap();
            result = (&mut page).now_or_never();
            assert!(values.iter().filter(|it| !it.is_unique()).count() <= 2);
        }
        let numbers = result.unwrap().unwrap().into_iter().map(|it| it.hlc.0);
        assert_eq!(Vec::from_iter(numbers), [0, 1]);
        assert!(senders[5].as_ref().unwrap().is_closed());
    }
}
