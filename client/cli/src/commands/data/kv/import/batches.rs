//! Groups the writes that may start into requests.
//!
//! Each keyspace has a few requests in flight, and the lines that arrive meanwhile form its next batches. A line therefore never waits for
//! more input. Batches start small and grow while they finish well within the timeout, because a slow link or a unique index can make
//! writes far slower.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hansa_client::BATCH_ITEMS_MAX;

use super::order::RowId;
use crate::commands::data::kv::line::{Change, Write};

/// The batches in flight for each keyspace. The node can prepare some batches while it syncs another.
const BATCHES_MAX: usize = 4;

/// The default limit on single writes in flight.
const SINGLES_DEFAULT: usize = 64;

/// The first and the lowest limit on the lines of a batch.
const LINES_MIN: usize = SINGLES_DEFAULT / BATCHES_MAX;

/// The first and the lowest limit on the bytes of a batch.
const BYTES_MIN: usize = 32 << 10;

/// A batch ends when it reaches this many bytes. With its last line, it stays below the node's limit of 4 MiB.
const BYTES_MAX: usize = 2 << 20;

/// A write that does not wait for an earlier write to its row.
pub(super) struct Line {
    pub(super) number: u64,
    pub(super) row: RowId,
    pub(super) write: Write,
}

/// The lines of one request, all for one keyspace.
pub(super) struct Request {
    pub(super) lines: Vec<Line>,
    pub(super) slot: Slot,
}

/// The capacity that a request occupies.
pub(super) struct Slot {
    /// The keyspace of a batch, or `None` for a line that must be sent alone.
    keyspace: Option<String>,
    lines: usize,
    bytes: usize,
}

struct KeyspaceQueue {
    lines: VecDeque<Line>,
    batches_in_flight: usize,
    /// The current limit on the lines of a batch.
    batch_lines: usize,
    /// The current limit on the bytes of a batch.
    batch_bytes: usize,
    /// The shortest duration of a batch. It approximates the round trips of a strong write, which do not grow with the batch.
    fastest: Duration,
    uses_batches: bool,
}

pub(super) struct Batcher {
    keyspaces: BTreeMap<String, KeyspaceQueue>,
    singles: VecDeque<Line>,
    singles_max: usize,
    /// The amount by which `singles_max` is lowered, because the cluster is overloaded.
    singles_withheld: usize,
    /// The limit on lines in flight.
    pub(super) concurrency: usize,
    in_flight: usize,
    queued: usize,
    timeout: Duration,
}

/// The size of a write's keys and value, in bytes.
pub(super) fn size(write: &Write) -> usize {
    let payload = match &write.change {
        Change::Put(it) | Change::Add(it) | Change::Remove(it) => it.len(),
        Change::Delete | Change::Increment(_) | Change::TurnOn => 0,
    };
    let field = write.field.as_ref().map_or(0, |it| it.parts().1.len());
    write.key.partition.len() + write.key.sort.len() + field + payload
}

impl Batcher {
    pub(super) fn new(concurrency: Option<usize>, timeout: Duration) -> Batcher {
        Batcher {
            keyspaces: BTreeMap::new(),
            singles: VecDeque::new(),
            singles_max: concurrency.unwrap_or(SINGLES_DEFAULT),
            singles_withheld: 0,
            concurrency: concurrency.unwrap_or(BATCHES_MAX * BATCH_ITEMS_MAX),
            in_flight: 0,
            queued: 0,
            timeout,
        }
    }

    /// Whether another line should be read. The queued lines are about enough to replace those in flight.
    pub(super) fn has_room(&self) -> bool {
        self.in_flight + self.queued + 1 < 2 * self.concurrency
    }

    pub(super) fn push(&mut self, line: Line) {
        self.queued += 1;
        match self.keyspaces.get_mut(&line.write.keyspace) {
            Some(queue) if queue.uses_batches => queue.lines.push_back(line),
            Some(_) => self.singles.push_back(line),
            None => {
                let keyspace = line.write.keyspace.clone();
                let queue = KeyspaceQueue {
                    lines: VecDeque::from([line]),
                    batches_in_flight: 0,
                    batch_lines: LINES_MIN,
                    batch_bytes: BYTES_MIN,
                    fastest: Duration::MAX,
                    uses_batches: true,
                };
                self.keyspaces.insert(keyspace, queue);
            }
        }
    }

    /// Queues a line that must be sent alone.
    pub(super) fn push_single(&mut self, line: Line) {
        self.queued += 1;
        self.singles.push_back(line);
    }

    /// Halves the limit on single writes in flight, down to one.
    pub(super) fn slow_down(&mut self) {
        self.singles_withheld += (self.singles_max - self.singles_withheld) / 2;
    }

    /// Raises a lowered limit on single writes in flight by one.
    pub(super) fn speed_up(&mut self) {
        self.singles_withheld = self.singles_withheld.saturating_sub(1);
    }

    /// Sends all further lines of a keyspace alone. Returns whether they were sent in batches until now.
    pub(super) fn stop_batching(&mut self, keyspace: &str) -> bool {
        self.keyspaces.get_mut(keyspace).is_some_and(|queue| {
            self.singles.append(&mut queue.lines);
            std::mem::take(&mut queue.uses_batches)
        })
    }

    /// Returns a request that may start now, and counts it as in flight.
    pub(super) fn next_request(&mut self) -> Option<Request> {
        let (keyspace, lines) = if self.singles.is_empty() {
            let (keyspace, lines) = self.next_batch()?;
            (Some(keyspace), lines)
        } else if self.in_flight + self.singles_withheld < self.singles_max {
            (None, vec![self.singles.pop_front()?])
        } else {
            return None;
        };
        self.queued -= lines.len();
        self.in_flight += lines.len();
        let slot = Slot {
            keyspace,
            lines: lines.len(),
            bytes: lines.iter().map(|it| size(&it.write)).sum(),
        };
        Some(Request { lines, slot })
    }

    fn next_batch(&mut self) -> Option<(String, Vec<Line>)> {
        let free = self.concurrency - self.in_flight;
        let mut queues = self.keyspaces.iter_mut();
        let (keyspace, queue) = queues.find(|(_, it)| {
            free > 0 && it.batches_in_flight < BATCHES_MAX && !it.lines.is_empty()
        })?;
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while lines.len() < queue.batch_lines.min(free)
            && bytes < queue.batch_bytes
            && let Some(line) = queue.lines.pop_front()
        {
            bytes += size(&line.write);
            lines.push(line);
        }
        queue.batches_in_flight += 1;
        Some((keyspace.clone(), lines))
    }

    /// Frees the capacity of a request. `took` is its duration, or `None` if some of its lines were not sent.
    pub(super) fn ended(&mut self, slot: Slot, took: Option<Duration>) {
        self.in_flight -= slot.lines;
        let Some(queue) = slot.keyspace.and_then(|it| self.keyspaces.get_mut(&it)) else {
            return;
        };
        queue.batches_in_flight -= 1;
        let Some(took) = took else { return };
        queue.fastest = queue.fastest.min(took);
        if took > self.timeout / 4 {
            queue.batch_lines = (slot.lines.min(queue.batch_lines) / 2).max(LINES_MIN);
            queue.batch_bytes = (slot.bytes.min(queue.batch_bytes) / 2).max(BYTES_MIN);
        } else if took < (queue.fastest + self.timeout / 10).min(self.timeout / 5) {
            queue.batch_lines = (2 * slot.lines).clamp(queue.batch_lines, BATCH_ITEMS_MAX);
            queue.batch_bytes = (2 * slot.bytes).clamp(queue.batch_bytes, BYTES_MAX);
        }
    }

    /// Removes the queued lines from the number `first` on, and returns their numbers.
    pub(super) fn cancel_from(&mut self, first: u64) -> Vec<u64> {
        let mut cancelled = Vec::new();
        for lines in self
            .keyspaces
            .values_mut()
            .map(|it| &mut it.lines)
            .chain([&mut self.singles])
        {
            cancelled.extend(lines.iter().map(|it| it.number).filter(|it| *it >= first));
            lines.retain(|it| it.number < first);
        }
        self.queued -= cancelled.len();
        cancelled
    }
}

#[cfg(test)]
mod tests {
    use hansa_client::{Bytes, Key};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn filled(concurrency: Option<usize>, count: u64, value_bytes: usize) -> Batcher {
        let (mut batcher, value) = (
            Batcher::new(concurrency, TIMEOUT),
            Bytes::from(vec![0; value_bytes]),
        );
        for number in 0..count {
            let write = Write {
                keyspace: "ks".to_owned(),
                key: Key::from(number.to_string()),
                change: Change::Put(value.clone()),
                field: None,
                expires_at: None,
            };
            batcher.push(Line {
                number,
                row: RowId::of(&write),
                write,
            });
        }
        batcher
    }

    fn started(batcher: &mut Batcher) -> Vec<usize> {
        std::iter::from_fn(|| batcher.next_request())
            .map(|it| it.lines.len())
            .collect()
    }

    #[test]
    fn import_batches_grow_while_they_are_fast_and_shrink_when_they_are_slow() {
        let mut batcher = filled(None, 5000, 1);
        let mut send = |took| {
            let request = batcher.next_request().unwrap();
            batcher.ended(request.slot, Some(took));
            request.lines.len()
        };
        assert_eq!(
            [Duration::ZERO; 7].map(&mut send),
            [16, 32, 64, 128, 256, 512, 1000]
        );
        assert_eq!([TIMEOUT / 2; 3].map(&mut send), [1000, 500, 250]);
    }

    #[test]
    fn import_sends_fewer_single_writes_while_the_cluster_is_overloaded() {
        let mut batcher = filled(None, 100, 1);
        batcher.stop_batching("ks");
        (0..100).for_each(|_| batcher.slow_down());
        assert_eq!(started(&mut batcher).len(), 1);
        (0..100).for_each(|_| batcher.speed_up());
        assert_eq!(started(&mut batcher).len(), SINGLES_DEFAULT - 1);
    }

    #[test]
    fn import_batches_grow_although_strong_writes_wait_for_distant_regions() {
        let mut batcher = filled(None, 5000, 1);
        let send = |ms| {
            let request = batcher.next_request().unwrap();
            batcher.ended(request.slot, Some(Duration::from_millis(ms)));
            request.lines.len()
        };
        assert_eq!(
            [600, 650, 700, 1100, 1100].map(send),
            [16, 32, 64, 128, 128]
        );
    }

    #[test]
    fn import_batches_respect_the_limits_on_lines_and_bytes() {
        assert_eq!(started(&mut filled(Some(20), 100, 1)), [16, 4]);
        assert_eq!(started(&mut filled(None, 100, 1 << 20)), [1; 4]);
        let mut batcher = filled(None, 100, 1);
        assert!(batcher.stop_batching("ks"));
        assert_eq!(started(&mut batcher), [1; 64]);
        assert!(batcher.cancel_from(90).into_iter().eq(90..100));
        assert!(batcher.cancel_from(0).into_iter().eq(64..90));
    }

    #[test]
    fn import_batches_of_small_lines_do_not_raise_the_limit_for_large_lines() {
        let mut batcher = filled(None, 3000, 1);
        while let Some(request) = batcher.next_request() {
            batcher.ended(request.slot, Some(Duration::ZERO));
        }
        for line in filled(None, 3000, 4000)
            .keyspaces
            .remove("ks")
            .unwrap()
            .lines
        {
            batcher.push(line);
        }
        assert_eq!(started(&mut batcher), [9; 4]);
    }

    #[test]
    fn import_batches_of_large_lines_start_small_and_grow_to_the_limit() {
        let mut batcher = filled(None, 200, 100_000);
        let send = |took| {
            let request = batcher.next_request().unwrap();
            batcher.ended(request.slot, Some(took));
            request.lines.len()
        };
        assert_eq!([Duration::ZERO; 7].map(send), [1, 2, 4, 8, 16, 21, 21]);
    }
}
