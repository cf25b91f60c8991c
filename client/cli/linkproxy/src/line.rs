//! The delay line: a queue that delays one direction of one connection.
//!
//! `fill` reads from the sender and labels each chunk with its delivery time. `drain` waits until that time has come
//! and the direction is open, then writes the chunk. The queue between them is bounded in bytes.
//!
//! End-of-stream, resets and simulated losses are items in the same queue. They are therefore delayed like the bytes
//! before them, and a *black hole* (`Cut::Blackhole`, a simulated outage that pauses delivery) holds them back too. A
//! direction that is permanently broken ([`Cut::HalfOpen`]) no longer has a queue: the sender's bytes are read and
//! discarded.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use crate::bucket::{Bottleneck, piece};
use crate::counters::{DirectionCells, Gauge, add};
use crate::settings::{Born, Cut, Direction, DirectionSettings, LOSS_MAX, MAX_DELAY, State};
use crate::timer::Timer;

/// The size of the read buffer. It is small, because every idle direction keeps one.
const READ_SIZE: usize = 16 << 10;

/// The memory that a queued read uses besides its bytes: a queue node, a vector and a permit.
const ITEM_OVERHEAD: usize = 64;

/// How a direction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The sender half-closed, and the half-close was forwarded to the receiver.
    Finished,
    /// The sender reset its connection, or a simulated loss ended it, and the delay has passed.
    Reset,
    /// A write to the receiver failed. The opposite direction continues, so that it can deliver the receiver's remaining data and its
    /// close.
    WriteFailed,
    /// The direction is permanently broken and the sender has closed its end. The receiver must not be notified.
    Broken,
}

/// One direction of one connection.
pub(crate) struct Line<'a> {
    pub(crate) direction: Direction,
    pub(crate) state: watch::Receiver<State>,
    pub(crate) timer: &'a Timer,
    pub(crate) cells: &'a DirectionCells,
    pub(crate) bottleneck: &'a Bottleneck,
    /// How often the proxy had been set to `Cut::Reset` and to `Cut::HalfOpen` when it accepted the connection. A later `Cut::HalfOpen`
    /// is detected by comparing against these counts.
    pub(crate) born: Born,
    /// Makes the jitter of two connections differ.
    pub(crate) seed: u64,
}

struct Item {
    due: Instant,
    /// The bandwidth limit under which the item was read, and the time at which it is due behind the backlog of all connections.
    turn: Option<(NonZeroU64, Instant)>,
    load: Load,
}

enum Load {
    /// Bytes, and their share of the buffer, which is released when they are written.
    Bytes(Vec<u8>, OwnedSemaphorePermit),
    Fin,
    Reset,
}

impl Line<'_> {
    /// Carries bytes until the direction has ended. Dropping the future loses
    /// what is in flight.
    pub(crate) async fn carry(&self, mut from: ReadHalf<'_>, to: WriteHalf<'_>) -> End {
        let _connection = Gauge::enter(&self.cells.connections);
        let end = self.carry_in_order(&mut from, to).await;
        if end == End::Broken {
            // Discard the sender's bytes instead of closing its socket. The sender must see no error, and may still receive data in the
            // other direction.
            swallow(&mut from, self.cells).await;
        }
        end
    }

    async fn carry_in_order(&self, from: &mut ReadHalf<'_>, to: WriteHalf<'_>) -> End {
        let (queue, items) = mpsc::unbounded_channel();
        let mut drain = std::pin::pin!(self.drain(items, to));
        tokio::select! {
            end = &mut drain => return end,
            () = self.fill(from, queue) => {}
        }
        drain.await
    }

    /// Reads until the end of the stream, an error or a loss. Stays at most one buffer ahead of `drain`.
    async fn fill(&self, from: &mut ReadHalf<'_>, queue: mpsc::UnboundedSender<Item>) {
        let room = Arc::new(Semaphore::new(self.state.borrow().settings.buffer));
        let mut dice = Dice(self.seed);
        let mut scratch = vec![0; READ_SIZE];
        loop {
            let read = from.read(&mut scratch).await;
            // Take the time before waiting for buffer space, so that the wait counts toward the delay.
            let settings = self.state.borrow().settings.direction(self.direction);
            // Jitter can make an item due before its predecessor. The queue keeps the order, so the item is then written right after
            // its predecessor.
            let (now, delay) = (Instant::now(), dice.delay(settings));
            let due = now + delay;
            let turn = (settings.bandwidth.zip(read.as_ref().ok()))
                .map(|(rate, length)| (rate, self.bottleneck.enqueue(rate, *length, now) + delay));
            let load = match read {
                Ok(0) => Load::Fin,
                Err(_) => Load::Reset,
                Ok(length) => {
                    add(&self.cells.bytes_in, length);
                    // At most READ_SIZE + ITEM_OVERHEAD, which fits any buffer.
                    let cost = (length + ITEM_OVERHEAD) as u32;
                    let Ok(share) = Arc::clone(&room).acquire_many_owned(cost).await else {
                        return; // unreachable: the semaphore is never closed
                    };
                    if dice.loses(settings) {
                        Load::Reset
                    } else {
                        Load::Bytes(scratch[..length].to_vec(), share)
                    }
                }
            };
            let is_last = !matches!(load, Load::Bytes(..));
            if queue.send(Item { due, turn, load }).is_err() || is_last {
                return;
            }
        }
    }

    /// Writes each item when it is due and the direction is open.
    async fn drain(&self, mut items: mpsc::UnboundedReceiver<Item>, mut to: WriteHalf<'_>) -> End {
        let mut state = self.state.clone();
        loop {
            let Some(item) = self.next(&mut items, &mut state).await else {
                return End::Broken;
            };
            match item {
                Load::Bytes(bytes, _share) => {
                    if let Err(end) = self.write(&bytes, &mut to, &mut state).await {
                        return end;
                    }
                }
                Load::Fin => {
                    // An error means that the receiver has already closed.
                    let _ = to.shutdown().await;
                    return End::Finished;
                }
                Load::Reset => return End::Reset,
            }
        }
    }

    /// Waits until the next item is due and the direction is open. Returns `None` as soon as the direction is permanently broken.
    async fn next(
        &self,
        items: &mut mpsc::UnboundedReceiver<Item>,
        state: &mut watch::Receiver<State>,
    ) -> Option<Load> {
        let arrival = async {
            let item = items.recv().await;
            // `fill` always ends with Fin or Reset, so the queue never closes without one of them.
            let due = item.as_ref().map_or_else(Instant::now, |item| item.due);
            self.timer.sleep_until(due).await;
            if let Some((rate, turn)) = item.as_ref().and_then(|item| item.turn) {
                self.wait_at_rate(rate, turn, &mut self.state.clone()).await;
            }
            item.map_or(Load::Reset, |item| item.load)
        };
        let is_broken = |state: &State| state.is_broken(self.direction, &self.born);
        let load = tokio::select! {
            biased;
            Ok(_) = state.wait_for(is_broken) => return None,
            load = arrival => load,
        };
        self.until_open(state).await.then_some(load)
    }

    /// Writes all bytes within the bandwidth limit. A black hole pauses the write even in the middle of a chunk.
    async fn write(
        &self,
        mut bytes: &[u8],
        to: &mut WriteHalf<'_>,
        state: &mut watch::Receiver<State>,
    ) -> Result<(), End> {
        let mut granted = 0;
        while !bytes.is_empty() {
            if !self.until_open(state).await {
                return Err(End::Broken);
            }
            if granted == 0 {
                granted = self.grant(bytes.len(), state).await;
                continue; // check the state again, because the wait may have been long
            }
            tokio::select! {
                biased;
                Ok(()) = state.changed() => {}
                written = to.write(&bytes[..granted]) => {
                    let Ok(written @ 1..) = written else {
                        return Err(End::WriteFailed);
                    };
                    add(&self.cells.bytes_out, written);
                    bytes = &bytes[written..];
                    granted -= written;
                }
            }
        }
        Ok(())
    }

    /// Waits until the bandwidth limit allows some of `bytes`, and returns how many. Returns 0 if the settings changed meanwhile.
    async fn grant(&self, bytes: usize, state: &mut watch::Receiver<State>) -> usize {
        let settings = state.borrow_and_update().settings;
        let Some(rate) = settings.direction(self.direction).bandwidth else {
            return bytes;
        };
        let granted = piece(rate).min(bytes);
        let due = self.bottleneck.writes.grant(rate, granted, Instant::now());
        match self.wait_at_rate(rate, due, state).await {
            true => granted,
            false => 0,
        }
    }

    /// Waits until `due`, and returns true. Returns false as soon as the limit differs from `rate`, or the direction is permanently broken.
    async fn wait_at_rate(
        &self,
        rate: NonZeroU64,
        due: Instant,
        state: &mut watch::Receiver<State>,
    ) -> bool {
        let is_other = |state: &State| {
            let settings = state.settings.direction(self.direction);
            settings.bandwidth != Some(rate) || state.is_broken(self.direction, &self.born)
        };
        tokio::select! {
            biased;
            Ok(_) = state.wait_for(is_other) => false,
            () = self.timer.sleep_until(due) => true,
        }
    }

    /// Waits until the direction is open, and returns true. Returns false if the direction is permanently broken or the link stops.
    async fn until_open(&self, state: &mut watch::Receiver<State>) -> bool {
        let is_broken = |state: &State| state.is_broken(self.direction, &self.born);
        let is_open = |state: &State| state.settings.direction(self.direction).cut == Cut::Open;
        let settled = state.wait_for(|state| is_broken(state) || is_open(state));
        settled.await.is_ok_and(|state| !is_broken(&state))
    }
}

/// Reads and discards bytes until the sender closes its end.
pub(crate) async fn swallow(from: &mut (impl AsyncRead + Unpin), cells: &DirectionCells) {
    let mut scratch = vec![0; READ_SIZE];
    // Treat an error like the end of the stream.
    while let Ok(length @ 1..) = from.read(&mut scratch).await {
        add(&cells.bytes_in, length);
    }
}

/// A seeded random number generator for delays and losses, so that a run can be repeated. The algorithm is SplitMix64 (Steele, Lea,
/// Flood: "Fast splittable pseudorandom number generators", OOPSLA 2014).
struct Dice(u64);

impl Dice {
    fn delay(&mut self, settings: DirectionSettings) -> Duration {
        let delay = settings.delay.min(MAX_DELAY);
        if settings.jitter.is_zero() {
            return delay;
        }
        // MAX_DELAY in nanoseconds fits 64 bits with room to spare.
        let most = settings.jitter.min(MAX_DELAY).as_nanos() as u64;
        delay + Duration::from_nanos(self.next() % (most + 1))
    }

    /// Decides at random whether to simulate the loss of the chunk that was just read.
    fn loses(&mut self, settings: DirectionSettings) -> bool {
        settings.loss > 0 && self.next() % u64::from(LOSS_MAX) < u64::from(settings.loss)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_varies_within_its_bounds() {
        let settings = DirectionSettings {
            delay: Duration::from_millis(10),
            jitter: Duration::from_millis(4),
            ..DirectionSettings::default()
        };
        let mut dice = Dice(7);
        let drawn: Vec<_> = (0..1000).map(|_| dice.delay(settings)).collect();
        let (least, most) = (Duration::from_millis(10), Duration::from_millis(14));
        assert!(drawn.iter().all(|delay| (least..=most).contains(delay)));
        let middle = Duration::from_millis(12);
        let late = drawn.iter().filter(|delay| **delay > middle).count();
        assert!(
            (400..600).contains(&late),
            "{late} of 1000 in the upper half"
        );
    }

    #[test]
    fn delay_and_jitter_above_the_maximum_are_clamped() {
        let settings = DirectionSettings {
            delay: Duration::MAX,
            jitter: Duration::MAX,
            ..DirectionSettings::default()
        };
        assert!(Dice(1).delay(settings) <= MAX_DELAY * 2);
    }
    #[test]
    fn simulated_losses_occur_at_the_configured_rate() {
        let lost = |loss| {
            let settings = DirectionSettings {
                loss,
                ..DirectionSettings::default()
            };
            let mut dice = Dice(11);
            (0..10_000).filter(|_| dice.loses(settings)).count()
        };
        assert_eq!(
            (lost(0), lost(LOSS_MAX), lost(u16::MAX)),
            (0, 10_000, 10_000)
        );
        let tenth = lost(100);
        assert!((800..1200).contains(&tenth), "{tenth} of 10000");
    }
}
