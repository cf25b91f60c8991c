//! The window of one slice: the changes that a consumer's member (the node that holds the slice) has read and that are not yet done. Such
//! changes are *open*. A *slice* is a subset of the keyspace's shards. A failing change is *parked* by copying it into a snapshot, so
//! that the slice's position can move past it. A change that has used up its attempts becomes a *dead letter*.
//!
//! The delivery of a partition key always starts with its oldest change. A key's changes therefore stay in order across
//! failures, and a failing key does not block other keys. All times are on the monotonic clock.
//!
//! Read this file first, then `window/retries.rs` for acknowledgements and retries, `window/deadlines.rs` for timeouts, `window/tries.rs`
//! for counting tries across holders, `window/followers.rs` for delivering several changes of a key at once, `window/parking.rs` for
//! moving the cursor past failing keys, and `window/handover.rs` for giving the slice to another node.

mod deadlines;
mod followers;
mod handover;
mod parking;
mod retries;
mod tries;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_proto::v1;
use prost::Message as _;

use self::followers::Follower;
pub(crate) use self::parking::Parking;
pub(crate) use self::tries::SavedTries;
use super::{Progress, ResumePoint};
use crate::limits::{CONSUMER_OPEN_BYTES, CONSUMER_OPEN_MAX};
use crate::mutant::{DiskMutant, DiskRules};

/// A position in the change stream, and a Unix time in milliseconds. All changes up to that time precede the position.
type Position = (Arc<ResumePoint>, u64);

/// Identifies one delivery of one change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Handle {
    /// The ID of the window that made the delivery. It is random, so that a node that takes a slice again does not accept earlier
    /// handles.
    pub(crate) window: u64,
    number: u64,
    delivery: u32,
}

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}.{}", self.window, self.number, self.delivery)
    }
}

impl FromStr for Handle {
    type Err = ();

    fn from_str(text: &str) -> Result<Handle, ()> {
        let (window, rest) = text.split_once('.').ok_or(())?;
        let (number, delivery) = rest.split_once('.').ok_or(())?;
        Ok(Handle {
            window: u64::from_str_radix(window, 16).map_err(drop)?,
            number: number.parse().map_err(drop)?,
            delivery: delivery.parse().map_err(drop)?,
        })
    }
}

/// The state of the oldest change of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
enum DeliveryState {
    /// The change can be delivered from this time on.
    Due(Duration),
    /// The change was delivered, and must be acknowledged by this time.
    Out(Duration),
    /// The delivery timed out at this time, and its worker has not answered since. The change can be delivered again.
    Late(Duration),
    /// The change failed for this reason, and waits for its dead letter to be written.
    Dead(String),
    /// The change came from a dead letter and is done. It waits for that dead letter to be deleted.
    Revived,
}

/// The source from which a change was read.
#[derive(Debug)]
enum ChangeOrigin {
    /// The page that starts at this position. All changes written up to the given Unix time in milliseconds precede this change.
    Page(Arc<ResumePoint>, u64),
    /// The dead letter with this sort key.
    Letter(Bytes),
    /// The slice's snapshot of parked changes. The change was written at this Unix time in milliseconds.
    Parked(u64),
}

#[derive(Debug)]
struct OpenChange {
    change: v1::Change,
    source: ChangeOrigin,
    /// The number of deliveries, without those that were released or recalled.
    attempt: u32,
    /// The number of attempts that have timed out.
    timeouts: u32,
    /// The end of the pause after the last failure.
    retry_at: Duration,
    /// The time of the last delivery.
    delivered_at: Duration,
    /// The number of all deliveries.
    delivery: u32,
    /// The ID of the pull that received the last delivery, or 0 if that pull had no ID.
    pull: u64,
    /// Set if the change was last delivered together with an earlier change of its key.
    follower: Option<Follower>,
}

/// A pending write or deletion of a change's dead letter.
#[derive(Debug)]
pub(crate) struct DeadLetterWrite {
    pub(crate) number: u64,
    /// The sort key of the dead letter that the change came from, if any.
    pub(crate) sort: Option<Bytes>,
    /// The dead letter to write, or `None` to delete the existing one.
    pub(crate) letter: Option<v1::DeadLetter>,
}

#[derive(Debug)]
pub(crate) struct Window {
    pub(crate) id: u64,
    /// The number of attempts after which a change becomes a dead letter, or `None` if there is no dead-letter keyspace.
    tries: Option<u32>,
    /// The open changes, numbered in the order in which they were read.
    open: BTreeMap<u64, OpenChange>,
    numbered: u64,
    bytes: usize,
    keys: HashMap<Bytes, VecDeque<u64>>,
    /// The state of the oldest change of each key.
    turns: BTreeMap<u64, DeliveryState>,
    /// The time of the last failure or timeout.
    failed_at: Duration,
    /// A recent reading of both clocks. It converts the times of retries to and from the Unix times that are saved.
    pub(crate) clock: Now,
    /// The progress that the slice would have if all changes read so far were done. Its tries belong to changes that an earlier holder
    /// delivered, and that this window has not read yet.
    pub(crate) read: Progress,
    /// Whether the window has reached the end of the stream once. The remaining tries in `read` are then no longer saved.
    has_caught_up: bool,
    /// Set if the member holds more than its share of the slices and must give up this one.
    pub(crate) is_surplus: bool,
    /// Whether the window contains the changes that an earlier holder of the slice parked.
    is_restored: bool,
    /// Set to the slice's position when a parked change finishes, because the stored snapshot still contains that change. The saved
    /// position must not advance until the snapshot is replaced. Otherwise the next holder would redeliver the finished change, but not
    /// the later changes of its key (`window/parking.rs`).
    stopped_at: Option<Position>,
    /// The reason why changes cannot be parked or restored, or an empty string.
    pub(crate) parking_trouble: String,
}

impl Window {
    pub(crate) fn new(id: u64, saved: Progress, tries: Option<u32>) -> Window {
        Window {
            id,
            tries,
            open: BTreeMap::new(),
            numbered: 0,
            bytes: 0,
            keys: HashMap::new(),
            turns: BTreeMap::new(),
            failed_at: Duration::ZERO,
            clock: Now::default(),
            has_caught_up: false,
            is_restored: saved.parked.is_none(),
            stopped_at: None,
            parking_trouble: String::new(),
            read: Progress {
                trouble: String::new(),
                ..saved
            },
            is_surplus: false,
        }
    }

    /// Whether the window can take another page.
    pub(crate) fn has_room(&self) -> bool {
        self.is_restored && self.open.len() < CONSUMER_OPEN_MAX && self.bytes < CONSUMER_OPEN_BYTES
    }

    /// Adds the next page. If `whole_ms` is set, all changes written up to that time have now been read.
    pub(crate) fn add_page(&mut self, page: v1::ChangesReply, whole_ms: Option<u64>) {
        let before = std::mem::replace(&mut self.read.place, ResumePoint::Cursor(page.cursor));
        let before = Arc::new(before);
        for change in page.changes {
            // A change from the listing of existing rows does not advance `done_ms`, because the row may have been written long ago.
            if change.kind() != v1::ChangeKind::Row {
                self.read.done_ms = Hlc(change.hlc).ms();
            }
            self.add(
                change,
                ChangeOrigin::Page(Arc::clone(&before), self.read.done_ms),
            );
        }
        self.read.done_ms = whole_ms.unwrap_or(self.read.done_ms);
        self.has_caught_up |= whole_ms.is_some();
    }

    /// Adds a dead letter for redelivery.
    pub(crate) fn add_letter(&mut self, sort: Bytes, change: v1::Change) {
        self.add(change, ChangeOrigin::Letter(sort));
    }

    pub(crate) fn has_letters(&self) -> bool {
        let mut open = self.open.values();
        open.any(|it| matches!(it.source, ChangeOrigin::Letter(_)))
    }

    fn add(&mut self, change: v1::Change, source: ChangeOrigin) {
        self.numbered += 1;
        self.bytes += change.encoded_len();
        let mut open = OpenChange {
            change,
            source,
            attempt: 0,
            timeouts: 0,
            retry_at: Duration::ZERO,
            delivered_at: Duration::ZERO,
            delivery: 0,
            pull: 0,
            follower: None,
        };
        self.inherit_tries(&mut open);
        let of_key = self.keys.entry(open.change.key.clone()).or_default();
        if of_key.is_empty() || DiskRules::of_process().broken(DiskMutant::KeyOvertaken) {
            self.turns
                .insert(self.numbered, DeliveryState::Due(open.retry_at));
        }
        of_key.push_back(self.numbered);
        self.open.insert(self.numbered, open);
    }

    /// The changes that can be delivered now in a batch, oldest first, with their numbers.
    pub(crate) fn due(&self, now: Duration) -> impl Iterator<Item = (u64, &v1::Change)> {
        let due = self.all_due(now).filter(|it| !it.1.is_alone());
        due.map(|(number, open)| (number, &open.change))
    }

    /// The changes that can be delivered now but only alone, oldest first, with their numbers.
    pub(crate) fn due_alone(&self, now: Duration) -> impl Iterator<Item = (u64, &v1::Change)> {
        let due = self.all_due(now).filter(|it| it.1.is_alone());
        due.map(|(number, open)| (number, &open.change))
    }

    fn all_due(&self, now: Duration) -> impl Iterator<Item = (u64, &OpenChange)> {
        let is_paused = now < self.paused_until();
        self.turns
            .iter()
            .filter_map(move |(number, turn)| match turn {
                DeliveryState::Due(at) | DeliveryState::Late(at) if *at <= now && !is_paused => {
                    Some((*number, self.open.get(number)?))
                }
                _ => None,
            })
    }

    /// Delivers a change to the pull with the ID `pull`. The change must be acknowledged by `until`.
    ///
    /// The change must be due, or be the next of the [followers](Window::followers) of a change that this pull has received.
    pub(crate) fn hand_out(
        &mut self,
        number: u64,
        pull: u64,
        now: Duration,
        until: Duration,
    ) -> Option<v1::Delivery> {
        if matches!(self.turns.get(&number), Some(DeliveryState::Late(_))) {
            self.time_out_followers(number);
        }
        let open = self.open.get_mut(&number)?;
        open.attempt = open.attempt.saturating_add(1);
        (open.delivery, open.pull) = (open.delivery.saturating_add(1), pull);
        open.delivered_at = now;
        open.follower = match self.turns.get_mut(&number) {
            Some(turn) => {
                *turn = DeliveryState::Out(until);
                None
            }
            None => Some(Follower::Out(until)),
        };
        let handle = Handle {
            window: self.id,
            number,
            delivery: open.delivery,
        };
        Some(v1::Delivery {
            handle: handle.to_string(),
            attempt: open.attempt,
            change: Some(open.change.clone()),
            alone: open.is_alone(),
        })
    }

    /// Undoes a delivery that reached no worker: the change is due again and has not used a try. Repeating the call has no effect.
    pub(crate) fn release(&mut self, handle: Handle) {
        let open = self.open.get(&handle.number);
        if open.is_some_and(|it| it.delivery == handle.delivery) {
            self.undo_delivery(handle.number);
        }
    }

    /// Releases all unacknowledged deliveries of a pull.
    pub(crate) fn release_pull(&mut self, pull: u64) {
        let is_of_pull = |number: &u64| self.open.get(number).is_some_and(|it| it.pull == pull);
        let numbers: Vec<u64> = self.turns.keys().copied().filter(is_of_pull).collect();
        for number in numbers {
            self.undo_delivery(number);
        }
    }

    fn undo_delivery(&mut self, number: u64) {
        let Some(open) = self.open.get_mut(&number) else {
            return;
        };
        match self.turns.get_mut(&number) {
            Some(turn @ DeliveryState::Out(_)) => {
                *turn = DeliveryState::Due(Duration::ZERO);
                open.attempt = open.attempt.saturating_sub(1);
            }
            // The timeout has already counted.
            Some(turn @ DeliveryState::Late(_)) => *turn = DeliveryState::Due(Duration::ZERO),
            None if matches!(open.follower, Some(Follower::Out(_))) => {
                open.recall();
            }
            _ => return,
        }
        self.recall_after(number);
    }

    /// The next time at which a change becomes due or a delivery times out.
    pub(crate) fn next_turn(&self) -> Option<Duration> {
        let paused_until = self.paused_until();
        let moment = |turn: &DeliveryState| match turn {
            DeliveryState::Due(at) | DeliveryState::Late(at) => Some(paused_until.max(*at)),
            DeliveryState::Out(until) => Some(*until),
            _ => None,
        };
        self.turns.values().filter_map(moment).min()
    }

    /// The dead letters that must be written or deleted.
    pub(crate) fn letter_writes(&self) -> impl Iterator<Item = DeadLetterWrite> {
        self.turns.iter().filter_map(|(number, turn)| {
            let why = match turn {
                DeliveryState::Dead(why) => Some(why),
                DeliveryState::Revived => None,
                DeliveryState::Due(_) | DeliveryState::Out(_) | DeliveryState::Late(_) => {
                    return None;
                }
            };
            let open = self.open.get(number)?;
            Some(DeadLetterWrite {
                number: *number,
                sort: match &open.source {
                    ChangeOrigin::Letter(sort) => Some(sort.clone()),
                    ChangeOrigin::Page(..) | ChangeOrigin::Parked(_) => None,
                },
                letter: why.map(|why| v1::DeadLetter {
                    change: Some(open.change.clone()),
                    attempts: open.attempt,
                    why: why.clone(),
                    is_cut: false,
                }),
            })
        })
    }

    /// Records that a dead letter was written or deleted.
    pub(crate) fn finish(&mut self, letter_write: &DeadLetterWrite) {
        self.read.dead += u64::from(letter_write.letter.is_some());
        self.close(letter_write.number);
    }

    /// Removes the oldest change of a key, and the followers after it that are already done.
    fn close(&mut self, mut number: u64) {
        while let Some(next) = self.remove(number).filter(|it| self.promote(*it)) {
            number = next;
        }
    }

    /// Removes the oldest change of a key, and returns the number of the key's next change.
    fn remove(&mut self, number: u64) -> Option<u64> {
        let open = self.open.get(&number);
        let is_parked = open.is_some_and(|it| matches!(it.source, ChangeOrigin::Parked(_)));
        if is_parked {
            self.stopped_at = Some(self.position());
        }
        let change = self.open.remove(&number)?.change;
        self.turns.remove(&number);
        self.bytes -= change.encoded_len();
        let next = self.keys.get_mut(&change.key).and_then(|it| {
            it.pop_front();
            it.front().copied()
        });
        if next.is_none() {
            self.keys.remove(&change.key);
        }
        if is_parked {
            self.drop_finished_snapshot();
        }
        next
    }

    /// The position after the last page that was read.
    fn read_position(&self) -> Position {
        (Arc::new(self.read.place.clone()), self.read.done_ms)
    }

    /// The position from which another node would have to read, after it has restored the parked changes.
    fn position(&self) -> Position {
        let oldest = || {
            self.open.values().find_map(|it| match &it.source {
                ChangeOrigin::Page(place, ms) => Some((Arc::clone(place), *ms)),
                ChangeOrigin::Letter(_) | ChangeOrigin::Parked(_) => None,
            })
        };
        let position = self.stopped_at.clone().or_else(oldest);
        position.unwrap_or_else(|| self.read_position())
    }

    /// Whether a change is the oldest of its key and has failed at least once.
    fn has_failed(&self, number: u64) -> bool {
        let open = self.open.get(&number);
        self.turns.contains_key(&number)
            && open.is_some_and(|it| self.failed_attempts(number, it) > 0)
    }

    /// The progress that may be saved: the place before the oldest change that is neither done nor parked.
    pub(crate) fn progress(&self) -> Progress {
        let mut progress = self.read.clone();
        progress.tries = self.tries_to_save();
        if !DiskRules::of_process().broken(DiskMutant::SavedBeforeDone) {
            let (place, done_ms) = self.position();
            (progress.place, progress.done_ms) = (Arc::unwrap_or_clone(place), done_ms);
        }
        if self.is_restored {
            let failing = self.turns.keys().filter(|it| self.has_failed(**it));
            progress.failing = failing.count() as u32;
        }
        if progress.trouble.is_empty() && (!self.is_restored || self.obstacle().is_some()) {
            progress.trouble.clone_from(&self.parking_trouble);
        }
        progress
    }
}
