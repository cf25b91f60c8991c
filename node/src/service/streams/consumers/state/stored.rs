//! The contents of a consumer's register, stored as JSON, and the updates that members make to it. A *member* is a node from which
//! workers pull changes. It holds some of the consumer's *slices* (subsets of the keyspace's shards) under a lease.
//!
//! A change is *done* when a worker has acknowledged it. A failing change is *parked*: it is copied into a snapshot and retried, so that
//! the slice's position can move past it. A change that has used up its attempts becomes a *dead letter*.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From;
use serde::{Deserialize, Serialize};

use super::{Parked, SavedTries};
use crate::limits::CONSUMER_LEASE;

const FORMAT: u32 = 1;

/// The format of a consumer that has parked changes.
const FORMAT_PARKED: u32 = 3;

const LEASE_MS: u64 = CONSUMER_LEASE.as_millis() as u64;

/// The immutable definition of a consumer: the changes that it follows, and the handling of failed changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Spec {
    pub(crate) keyspace: String,
    pub(crate) key_prefix: Vec<u8>,
    pub(crate) without_parts: bool,
    pub(crate) current_only: bool,
    /// A value of the enum `hansa.v1.Level`.
    pub(crate) level: i32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) writers_only: bool,
    pub(crate) slices: u32,
    pub(crate) tries: u32,
    /// The keyspace for dead letters. If it is empty, a change is retried forever.
    pub(crate) dead_letters: String,
}

/// The position at which a slice resumes. A request to start at "now" or with "the existing rows" is converted to a cursor before it is
/// stored, because the meaning of those words would change over time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ResumePoint {
    Time(u64),
    Cursor(String),
}

/// The progress of a slice. Times are in Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Every change before this place is done or parked.
    pub(crate) place: ResumePoint,
    /// The write time of the oldest change that is neither done nor parked. If there is none, the time at which the slice was last
    /// known to be caught up.
    pub(crate) done_ms: u64,
    /// The number of changes that have failed and are being retried.
    pub(crate) failing: u32,
    /// The total number of dead letters written.
    pub(crate) dead: u64,
    /// The last value of [`Stored::retries`] for which the dead letters were redelivered.
    pub(crate) retried: u64,
    /// The error that prevents access to the slice's dead letters or parked changes, or an empty string.
    pub(crate) trouble: String,
    /// The snapshot of parked changes, which must be delivered before the changes after `place`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) parked: Option<Parked>,
    /// The number of the last snapshot that the slice's holder wrote or tried to write.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) parked_sequence: u64,
    /// The total number of deliveries that were not acknowledged in time. Versions before 0.5.0 drop this field and the next when they
    /// save, which only restarts the counts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) late: u64,
    /// The tries of the changes that are failing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tries: Vec<SavedTries>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Slice {
    /// The name of the member that holds the slice.
    pub(crate) holder: Option<String>,
    pub(crate) progress: Progress,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Stored {
    format: u32,
    pub(crate) spec: Spec,
    /// Identifies the current *run*: a random number, chosen when the consumer is created or rewound. Progress that a member made in
    /// another run is discarded.
    pub(crate) run: u64,
    /// The number of requests to retry the dead letters.
    pub(crate) retries: u64,
    /// The time of each member's last save, by its own clock.
    members: BTreeMap<String, u64>,
    /// The length of each member's lease in milliseconds, if it is not [`CONSUMER_LEASE`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    leases: BTreeMap<String, u64>,
    pub(crate) slices: Vec<Slice>,
    /// When the consumer was created, if it may replace a consumer that a restore has lost. A rewind clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaced_lost_ms: Option<u64>,
    /// The number of the keyspace that the consumer reads, and the cluster time since which it does. Versions before 0.5.0 drop this field
    /// when they save.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<(u16, u64)>,
}

impl Spec {
    /// The request for the changes of one slice. Without a `place`, it starts at the current time.
    pub(crate) fn changes(&self, slice: u32, place: Option<&ResumePoint>) -> v1::ChangesRequest {
        v1::ChangesRequest {
            keyspace: self.keyspace.clone(),
            key_prefix: self.key_prefix.clone().into(),
            current_only: self.current_only,
            without_parts: self.without_parts,
            writers_only: self.writers_only,
            order_by_key: self.level != i32::from(v1::Level::Stable),
            slice,
            slices: self.slices,
            from: place.map(|it| match it {
                ResumePoint::Time(ms) => From::TimeMs(*ms),
                ResumePoint::Cursor(cursor) => From::Cursor(cursor.clone()),
            }),
            options: Some(v1::RequestOptions {
                level: self.level,
                ..v1::RequestOptions::default()
            }),
            ..v1::ChangesRequest::default()
        }
    }
}

fn lease_ms(leases: &BTreeMap<String, u64>, member: &str) -> u64 {
    leases.get(member).copied().unwrap_or(LEASE_MS)
}

impl Stored {
    pub(crate) fn new(spec: Spec, place: &ResumePoint, run: u64, now_ms: u64) -> Stored {
        let slice = Slice {
            holder: None,
            progress: Progress {
                place: place.clone(),
                done_ms: 0,
                failing: 0,
                dead: 0,
                retried: 0,
                trouble: String::new(),
                parked: None,
                parked_sequence: 0,
                late: 0,
                tries: Vec::new(),
            },
        };
        let mut stored = Stored {
            format: FORMAT,
            slices: vec![slice; spec.slices as usize],
            spec,
            run,
            retries: 0,
            members: BTreeMap::new(),
            leases: BTreeMap::new(),
            replaced_lost_ms: None,
            since: None,
        };
        stored.rewind(place, run, now_ms);
        stored
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Stored, String> {
        let stored: Stored = serde_json::from_slice(bytes).map_err(|it| it.to_string())?;
        match stored.format {
            FORMAT | FORMAT_PARKED => Ok(stored),
            newer => Err(format!(
                "the state is stored in format {newer}, which this version cannot read; upgrade \
                 this node"
            )),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        // Strings and numbers can always be serialized.
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// Moves all slices to this position. Each slice keeps its holder, so that two nodes do not deliver from one slice concurrently.
    pub(crate) fn rewind(&mut self, place: &ResumePoint, run: u64, now_ms: u64) {
        (self.run, self.replaced_lost_ms) = (run, None);
        for Slice { progress, .. } in &mut self.slices {
            (progress.place, progress.failing, progress.parked) = (place.clone(), 0, None);
            progress.tries.clear();
            progress.done_ms = match place {
                ResumePoint::Time(ms) => *ms,
                ResumePoint::Cursor(_) => now_ms,
            };
        }
    }

    /// The member that holds a slice under an unexpired lease, and the time of its last save.
    pub(crate) fn holder<'a>(&self, slice: &'a Slice, now_ms: u64) -> Option<(&'a str, u64)> {
        let holder = slice.holder.as_deref()?;
        let saved = *self.members.get(holder)?;
        (now_ms < saved + lease_ms(&self.leases, holder)).then_some((holder, saved))
    }

    /// The time until the first lease of another member ends.
    pub(crate) fn until_next_expiry(&self, member: &str, now_ms: u64) -> Option<Duration> {
        let others = self.members.iter().filter(|it| it.0 != member);
        let ends = others.map(|(name, saved)| saved + lease_ms(&self.leases, name));
        Some(Duration::from_millis(ends.min()?.saturating_sub(now_ms)))
    }

    /// The lag of a slice at its last save, or at the current time if the slice has no holder.
    pub(crate) fn lag_ms(&self, slice: &Slice, now_ms: u64) -> u64 {
        let at = self.holder(slice, now_ms).map_or(now_ms, |it| it.1);
        let Progress {
            done_ms, parked, ..
        } = &slice.progress;
        let parked_ms = parked.as_ref().map_or(u64::MAX, |it| it.oldest_ms);
        at.saturating_sub(parked_ms.min(*done_ms))
    }

    /// How much change history the consumer needs. This is the lag of its slowest slice, ignoring parked changes.
    pub(crate) fn position_lag_ms(&self, now_ms: u64) -> u64 {
        let lag = |slice: &Slice| {
            let at = self.holder(slice, now_ms).map_or(now_ms, |it| it.1);
            at.saturating_sub(slice.progress.done_ms)
        };
        self.slices.iter().map(lag).max().unwrap_or(0)
    }

    pub(crate) fn members(&self) -> usize {
        self.members.len()
    }

    /// The numbers of the slices that a member holds. Each comes with a flag that is set if the member holds more slices than its share
    /// and must give up that slice.
    pub(crate) fn held_by(&self, member: &str) -> Vec<(u32, bool)> {
        let numbered = (0..).zip(&self.slices);
        let held = numbered.filter(|(_, it)| it.holder.as_deref() == Some(member));
        let share = self.share(member);
        let surplus = |(place, (number, _))| (number, place >= share);
        held.enumerate().map(surplus).collect()
    }

    /// The number of slices that a member should hold. The remainder of the division goes to the first members by name.
    fn share(&self, member: &str) -> usize {
        let (slices, members) = (self.slices.len(), self.members.len());
        let rank = self.members.keys().position(|it| it == member);
        rank.map_or(0, |it| {
            slices / members + usize::from(it < slices % members)
        })
    }

    /// Stores the progress of a slice, unless the member has lost the slice. Also releases the slice if `gives_back` is set.
    pub(crate) fn save(&mut self, member: &str, number: u32, progress: Progress, gives_back: bool) {
        let slice = self.slices.get_mut(number as usize);
        if let Some(slice) = slice.filter(|it| it.holder.as_deref() == Some(member)) {
            if progress.parked_sequence > 0 {
                self.format = FORMAT_PARKED;
            }
            slice.progress = progress;
            slice.holder.take_if(|_| gives_back);
        }
    }

    /// Renews a member's lease and takes free slices up to its share. A new member is not added if the consumer already has as many
    /// members as slices.
    pub(crate) fn renew(&mut self, member: &str, now_ms: u64) {
        self.members
            .retain(|name, saved| name == member || now_ms < *saved + lease_ms(&self.leases, name));
        self.leases.remove(member);
        if self.members.contains_key(member) || self.members.len() < self.slices.len() {
            self.members.insert(member.to_owned(), now_ms);
        }
        self.free_slices();
        let lacks = self
            .share(member)
            .saturating_sub(self.held_by(member).len());
        let free = self.slices.iter_mut().filter(|it| it.holder.is_none());
        free.take(lacks)
            .for_each(|it| it.holder = Some(member.to_owned()));
    }

    /// Shortens the lease of a member. After a lease has ended, the member keeps its slices until another node renews its own lease.
    pub(crate) fn shorten_lease(&mut self, member: &str, lease: Duration) {
        if self.members.contains_key(member) && lease < CONSUMER_LEASE {
            self.leases
                .insert(member.to_owned(), lease.as_millis() as u64);
        }
    }

    pub(crate) fn leave(&mut self, member: &str) {
        self.members.remove(member);
        self.free_slices();
    }

    fn free_slices(&mut self) {
        self.leases.retain(|it, _| self.members.contains_key(it));
        for slice in &mut self.slices {
            slice.holder.take_if(|it| !self.members.contains_key(it));
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn consumer_states_round_trip() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..128 {
            let text = format!("\"{}\n", random.random::<u64>());
            let spec = Spec {
                keyspace: text.clone(),
                key_prefix: random.random::<u32>().to_be_bytes().to_vec(),
                without_parts: random.random(),
                current_only: random.random(),
                level: random.random(),
                writers_only: random.random(),
                slices: random.random_range(1..4),
                tries: random.random(),
                dead_letters: text.clone(),
            };
            let place = match random.random::<bool>() {
                true => ResumePoint::Time(random.random()),
                false => ResumePoint::Cursor(text.clone()),
            };
            let mut stored = Stored::new(spec, &place, random.random(), random.random());
            stored.retries = random.random();
            stored.members.insert(text.clone(), random.random());
            stored.leases.insert(text.clone(), random.random());
            for slice in &mut stored.slices {
                slice.holder = random.random::<bool>().then(|| text.clone());
                slice.progress.failing = random.random();
                slice.progress.dead = random.random();
                slice.progress.late = random.random();
                slice.progress.retried = random.random();
                slice.progress.trouble.clone_from(&text);
                slice.progress.parked_sequence = random.random_range(0..3);
                slice.progress.parked = random.random::<bool>().then(|| Parked {
                    id: random.random(),
                    keyspace: random.random(),
                    shard: random.random(),
                    chunks: random.random(),
                    oldest_ms: random.random(),
                });
            }
            assert_eq!(Stored::decode(&stored.encode()), Ok(stored));
        }
    }
}
