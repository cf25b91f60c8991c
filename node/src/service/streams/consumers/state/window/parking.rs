//! *Parking* lets a change stream consumer move past keys whose changes keep failing, by copying their open changes into a stored
//! *snapshot*. A change is *open* if it has been read from the stream and is not done yet. A *slice* is the subset of a keyspace's shards
//! that one node reads for the consumer, and its *position* is its saved cursor in the stream.
//!
//! A node that takes over the slice delivers the snapshot first, and then the changes after the position. To keep each key in
//! order, every later change of a parked key must be in the snapshot or after the position. So when a parked change is finished,
//! the position stops until a new snapshot replaces the outdated snapshot, or until no parked change is left.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_proto::v1;

use super::{ChangeOrigin, OpenChange, Position, Window};
use crate::service::streams::consumers::state::Parked;

/// The contents of a snapshot that is about to be written.
#[derive(Debug)]
pub(crate) struct Parking {
    pub(crate) sequence: u64,
    /// The changes to park, in the order in which they were read.
    pub(crate) changes: Vec<v1::Change>,
    pub(crate) oldest_ms: u64,
    /// The number and the write time of each change, ordered by number.
    members: Vec<(u64, u64)>,
    /// The position that the slice may save once these changes are parked.
    position: Position,
}

/// The reason why a slice's position does not advance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Obstacle {
    /// The change with this number belongs to a failing key.
    Failing(u64),
    /// The snapshot is outdated, because one of its changes has been finished since it was parked.
    Outdated,
}

impl Window {
    /// The snapshot that must be [restored](Window::restore) before the window reads anything else.
    pub(crate) fn to_restore(&self) -> Option<&Parked> {
        self.read.parked.as_ref().filter(|_| !self.is_restored)
    }

    /// Adds the changes of the snapshot that was written by a node that read this slice earlier.
    pub(crate) fn restore(&mut self, changes: Vec<v1::Change>) {
        let oldest_ms = self.read.parked.as_ref().map_or(0, |it| it.oldest_ms);
        for change in changes {
            let written_ms = match change.kind() {
                // A change of kind `Row` comes from the initial scan of existing rows, and may have been written long before the consumer
                // started. So use the oldest write time that the snapshot records instead of the row's timestamp.
                v1::ChangeKind::Row => oldest_ms,
                _ => Hlc(change.hlc).ms(),
            };
            self.add(change, ChangeOrigin::Parked(written_ms));
        }
        self.is_restored = true;
    }

    /// Returns the obstacle that a new snapshot would remove, if there is one.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        if self.stopped_at.is_some() {
            return Some(Obstacle::Outdated);
        }
        let mut open = self.open.iter();
        let (number, oldest) = open.find(|it| matches!(it.1.source, ChangeOrigin::Page(..)))?;
        let first = self.keys.get(&oldest.change.key)?.front()?;
        self.has_failed(*first)
            .then_some(Obstacle::Failing(*number))
    }

    /// Collects the open changes of all keys that are failing or already parked.
    pub(crate) fn begin_parking(&self) -> Parking {
        let is_stuck = |(number, open): &(&u64, &OpenChange)| {
            matches!(open.source, ChangeOrigin::Parked(_)) || self.has_failed(**number)
        };
        let stuck = self.open.iter().filter(is_stuck);
        let keys: HashSet<Bytes> = stuck.map(|it| it.1.change.key.clone()).collect();
        let (mut changes, mut members, mut position) = (Vec::new(), Vec::new(), None);
        for (number, open) in &self.open {
            match &open.source {
                ChangeOrigin::Letter(_) => {}
                ChangeOrigin::Page(place, ms) if !keys.contains(&open.change.key) => {
                    position = position.or_else(|| Some((Arc::clone(place), *ms)));
                }
                ChangeOrigin::Page(_, ms) | ChangeOrigin::Parked(ms) => {
                    changes.push(open.change.clone());
                    members.push((*number, *ms));
                }
            }
        }
        Parking {
            sequence: self.read.parked_sequence + 1,
            changes,
            oldest_ms: members.iter().map(|it| it.1).min().unwrap_or(0),
            members,
            position: position.unwrap_or_else(|| self.read_position()),
        }
    }

    /// Switches to the snapshot that was written. If `written` is `None`, the write failed, and the snapshot's rows become garbage.
    pub(crate) fn finish_parking(&mut self, parking: Parking, written: Option<Parked>) {
        self.read.parked_sequence = parking.sequence;
        if written.is_none() {
            return;
        }
        let mut is_outdated = false;
        for (number, ms) in parking.members {
            match self.open.get_mut(&number) {
                Some(open) => open.source = ChangeOrigin::Parked(ms),
                None => is_outdated = true,
            }
        }
        self.read.parked = written;
        self.stopped_at = is_outdated.then_some(parking.position);
        self.drop_finished_snapshot();
    }

    /// Stops referring to a snapshot whose changes are all finished.
    pub(super) fn drop_finished_snapshot(&mut self) {
        let mut open = self.open.values();
        if !open.any(|it| matches!(it.source, ChangeOrigin::Parked(_))) {
            (self.read.parked, self.stopped_at) = (None, None);
        }
    }
}
