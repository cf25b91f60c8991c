//! The expiry of a set element.
//!
//! Each add has its own expiry time. An add is *live* until a remove cancels it, and the element expires with its last live add. An add
//! replaces the adds that it has observed, so adding an element again restarts its time to live.
//!
//! The element also records the timestamp of its latest write. A merge drops the adds that expired by that time. An expired add
//! therefore has no effect after the next write, even if the writer had not seen the add.

use std::collections::BTreeMap;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::value::{Actor, Element, raise};

/// The expiry times of an element's live adds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(in crate::value) struct AddExpiries {
    /// For each actor (writer), the ID of its live add and the add's expiry time. The ID of an eventual add is its log position, and the ID
    /// of a strong add is the row's count of strong writes. An add that is not in this map never expires.
    by_actor: BTreeMap<Actor, (u64, Hlc)>,
    /// The timestamp of the latest add or remove.
    written_at: Hlc,
}

impl AddExpiries {
    pub(in crate::value) fn is_empty(&self) -> bool {
        self.by_actor.is_empty() && self.written_at == Hlc::ZERO
    }

    pub(super) fn written_at(&self) -> Hlc {
        self.written_at
    }

    /// Returns only the expiry times of the live adds, without `written_at`. Only this part goes into the digests with which replicas
    /// compare their rows.
    pub(in crate::value) fn of_live_adds(&self) -> AddExpiries {
        AddExpiries {
            by_actor: self.by_actor.clone(),
            written_at: Hlc::ZERO,
        }
    }

    pub(in crate::value) fn with_actors(&self, rename: impl Fn(Actor) -> Actor) -> AddExpiries {
        let renamed = self
            .by_actor
            .iter()
            .map(|(actor, it)| (rename(*actor), *it));
        AddExpiries {
            by_actor: renamed.collect(),
            written_at: self.written_at,
        }
    }

    /// Replaces each time. `map` must keep the order of times.
    pub(in crate::value) fn map_times(&mut self, map: impl Fn(Hlc) -> Hlc) {
        self.written_at = map(self.written_at);
        for (_, expiry) in self.by_actor.values_mut() {
            *expiry = map(*expiry);
        }
    }

    pub(in crate::value) fn merge(&mut self, other: &AddExpiries) {
        self.written_at = self.written_at.max(other.written_at);
        for (actor, theirs) in &other.by_actor {
            let mine = self.by_actor.entry(*actor).or_insert(*theirs);
            *mine = (*mine).max(*theirs);
        }
    }
}

impl Element {
    /// When the last live add expires. Returns [`Hlc::ZERO`] if there is no live add, or if one of them never expires.
    pub(crate) fn expires_at(&self) -> Hlc {
        let live = self.adds.dots.len() + usize::from(self.strong_add.is_some());
        let expiries = self.expiries.by_actor.values().map(|it| it.1);
        match expiries.len() == live {
            true => expiries.max().unwrap_or(Hlc::ZERO),
            false => Hlc::ZERO,
        }
    }

    /// Sets the expiry time of the live adds; `None` leaves them unchanged.
    ///
    /// Each add also removes the earlier adds of its actor. An earlier add may expire later, and must not become live again after the
    /// new add has expired.
    #[must_use]
    pub(crate) fn expiring_at(mut self, expiry: Option<Hlc>) -> Element {
        let Some(expiry) = expiry else {
            return self;
        };
        let by_actor = &mut self.expiries.by_actor;
        for (origin, seq) in &self.adds.dots {
            by_actor.insert(Actor::Origin(*origin), (*seq, expiry));
            raise(&mut self.removed, *origin, seq.saturating_sub(1));
        }
        if let Some((version, ..)) = self.strong_add {
            by_actor.insert(Actor::Strong, (u64::from(version), expiry));
            self.removed_strong = self.removed_strong.max(version.saturating_sub(1));
        }
        self
    }

    /// The change that removes all observed adds, and all adds that have expired by `now`.
    pub(super) fn removed_at(&self, now: Hlc) -> Element {
        let mut removal = self.remove_observed();
        removal.expiries.written_at = self.expiries.written_at.max(now);
        removal
    }

    /// Drops the adds that expired before the latest write, and the expiry times of adds that are no longer live.
    pub(in crate::value) fn drop_expired_adds(&mut self) {
        let (adds, strong_add) = (&mut self.adds.dots, &mut self.strong_add);
        let written_at = self.expiries.written_at;
        self.expiries.by_actor.retain(|actor, (number, expiry)| {
            let live = match actor {
                Actor::Strong => strong_add.map(|dot| u64::from(dot.0)),
                Actor::Origin(origin) => adds.get(origin).copied(),
            };
            if live != Some(*number) {
                return false;
            }
            if *expiry > written_at {
                return true;
            }
            match actor {
                Actor::Strong => *strong_add = None,
                Actor::Origin(origin) => {
                    adds.remove(origin);
                }
            }
            false
        });
    }
}

impl Encode for AddExpiries {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.written_at);
        out.list(self.by_actor.iter().map(|(actor, it)| (*actor, *it)));
    }

    fn decode(input: &mut Decoder) -> Decoded<AddExpiries> {
        let written_at = input.get()?;
        let listed = input.list::<(Actor, (u64, Hlc))>("expiry times")?;
        Ok(AddExpiries {
            by_actor: listed.into_iter().collect(),
            written_at,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(AddExpiries);
