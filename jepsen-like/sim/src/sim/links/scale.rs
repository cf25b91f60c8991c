//! The sizes of messages on thin links.
//!
//! Simulated values have a few bytes, and would never fill a link. So each byte of a value, an entry or a row counts many times. The load
//! of the profiles differs by a factor of a hundred, so a *budget* limits the added bytes of each wire. The budget returns in one piece
//! after each period. A wire thus has bursts far above its capacity, but can carry the average.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::Encode;
use hansa_consistency::key::RegionId;
use hansa_consistency::limits::VALUE_BYTES_MAX;
use hansa_consistency::message::{Message, Run};
use hansa_consistency::register::{Promise, StrongValue};
use hansa_consistency::request::{Answer, Command, Found};
use hansa_jepsen_check::random::Random;

/// The size of a message without its values, entries and rows, in bytes.
pub(in crate::sim) const HEADER_BYTES: usize = 150;

/// The factors by which a run multiplies sizes.
#[derive(Debug)]
pub(in crate::sim) struct Scale {
    bulk: usize,
    values: usize,
    period_us: u64,
    /// The bytes that may be added on each wire in one period.
    budget: usize,
    /// The number of each wire's current period, and the bytes that were added in it.
    added: BTreeMap<(RegionId, RegionId), (u64, usize)>,
}

impl Scale {
    /// Multiplies only entries and rows, without a budget.
    pub(in crate::sim) fn of_bulk(factor: usize) -> Scale {
        Scale {
            bulk: factor,
            values: 1,
            period_us: u64::MAX,
            budget: usize::MAX,
            added: BTreeMap::new(),
        }
    }

    pub(super) fn draw(bytes_per_second: u64, random: &mut Random) -> Scale {
        let period_us = random.between(1_000_000, 5_000_000);
        let percent = random.between(50, 90);
        // The factors are those of the slowest rate, and grow with the rate.
        let speed = bytes_per_second / super::RATES[0];
        Scale {
            bulk: (speed * [300, 1000, 5000][random.below(3) as usize]) as usize,
            values: (speed * [1, 100, 500][random.below(3) as usize]) as usize,
            period_us,
            budget: (bytes_per_second * percent / 100 * period_us / 1_000_000) as usize,
            added: BTreeMap::new(),
        }
    }

    /// Divides the period, and lowers the average load to at most 60% of a wire. A wire that loses frames cannot carry 90% without a backlog.
    pub(in crate::sim) fn shorten_bursts(&mut self, divisor: usize) {
        self.period_us /= divisor as u64;
        self.budget = self.budget / divisor * 2 / 3;
    }

    /// The size of a message that is sent over a wire now, in bytes.
    pub(super) fn size_of(
        &mut self,
        message: &Message,
        wire: (RegionId, RegionId),
        now_us: u64,
    ) -> usize {
        let (bulk, values) = (bulk_bytes(message), value_bytes(message));
        let (period, added) = self.added.entry(wire).or_default();
        if *period < now_us / self.period_us {
            (*period, *added) = (now_us / self.period_us, 0);
        }
        let wanted = bulk * (self.bulk - 1) + values * (self.values - 1);
        // Real messages have at most a few times the size of the largest value.
        let extra = wanted.min(2 * VALUE_BYTES_MAX).min(self.budget - *added);
        *added += extra;
        HEADER_BYTES + bulk + values + extra
    }
}

fn encoded(value: &impl Encode) -> usize {
    value.to_record().len()
}

/// The bytes of a message's log entries.
pub(in crate::sim) fn entry_bytes(message: &Message) -> usize {
    let entries = |run: &Run| run.entries.iter().map(Bytes::len).sum::<usize>();
    match message {
        Message::Append(append) => entries(&append.run),
        Message::Entries { runs, .. } => runs.iter().map(entries).sum(),
        Message::Relayed(envelope) => entry_bytes(&envelope.message),
        _ => 0,
    }
}

/// The bytes of a message's log entries and copied rows.
pub(super) fn bulk_bytes(message: &Message) -> usize {
    match message {
        Message::Snapshot(page) => page.rows.iter().map(|it| it.1.len()).sum(),
        Message::Repair(repair) => encoded(repair),
        Message::Transfer(transfer) => encoded(transfer),
        Message::History(history) => encoded(&history.to_transfer()),
        _ => entry_bytes(message),
    }
}

/// The bytes of the values in a vote, a request or a reply. Request IDs do not count, because a real link sends only their changes.
fn value_bytes(message: &Message) -> usize {
    let strong = |value: &StrongValue| value.state.as_ref().map_or(0, encoded);
    let promised = |it: &Promise| {
        it.value.as_deref().map_or(0, strong) + it.eventual.as_ref().map_or(0, encoded)
    };
    match message {
        Message::Promised { promise, .. } => promised(promise),
        Message::Accept { value, .. } => strong(value),
        Message::Delegate(it) => {
            promised(&it.promises.joined) + it.errands.iter().map(encoded).sum::<usize>()
        }
        Message::Delegated(it) => strong(&it.executed.value),
        Message::Combine { errand, .. } => encoded(errand),
        Message::Combined { combined, .. } => strong(&combined.executed.value),
        Message::ReadAnswer { answer, .. } => {
            answer.value.as_deref().map_or(0, strong) + answer.eventual.as_ref().map_or(0, encoded)
        }
        Message::RangeReport(report) => encoded(report),
        Message::Forward { request, .. } => match &request.command {
            Command::Put(_, value) | Command::CompareAndSet(_, _, Some(value)) => value.len(),
            _ => 0,
        },
        Message::Forwarded {
            result: Ok(reply), ..
        } => match &reply.answer {
            Answer::Read {
                found: Found::Value(value),
                ..
            } => value.len(),
            _ => 0,
        },
        _ => 0,
    }
}
