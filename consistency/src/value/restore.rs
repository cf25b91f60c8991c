//! The states that a point-in-time restore and an undo merge into a row.
//!
//! An archived state cannot be merged as it is. In its own keyspace, it loses to everything that was written later. In another keyspace, it
//! could cancel future writes: the state identifies removed set elements and replaced siblings (concurrent values) by their log positions,
//! and the logs of the other keyspace start again at position 1.
//!
//! A [`Restorer`] therefore writes the archived *value* again, under an *origin* (a writer ID) that no node uses. The origin depends only
//! on the *window*, the time range whose changes are undone, so a repeated restore or undo produces the same states, and merging them
//! twice changes nothing.
//!
//! # Writes that race with an undo
//!
//! An undo cancels only the writes that the row held at the end of the window. It does not need a lock or a condition, and it cannot
//! erase a write that it has not seen:
//!
//! | Type | State of the undo | Result of a write after the window |
//! | --- | --- | --- |
//! | Register | The old value, with a timestamp at the end of the window | The write is newer, and wins. |
//! | Counter | A delete of all increments up to the end of the window, plus the old total | An increment is added to the old total. |
//! | Set element | A removal of all adds up to the end of the window, and a new add if the element was present | An add survives. |
//! | Siblings | The old values, which replace those at the end of the window | The written value remains as a sibling. |

use bytes::Bytes;
use crdts::LWWReg;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Actor, CausalHistory, Counter, Element, Payload, Quota, SITE_NODES, Seen, Siblings, State,
    Update, Writer,
};
use crate::clock::Hlc;
use crate::codec::Encode;
use crate::key::NodeId;
use crate::mutants::Rules;
use crate::version::{Dot, Origin, Stamp, Tag};

/// The node number in the origins of restorers. No topology has so many nodes.
const RESTORER_NODE: NodeId = NodeId(u16::MAX);

/// The writer of one restore or undo.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restorer {
    origin: Origin,
    /// The last timestamp of the window.
    end: Hlc,
}

fn origin_named(name: &[u8]) -> Origin {
    Origin {
        node: RESTORER_NODE,
        incarnation: (xxh3_64(name) as u32).max(1),
    }
}

fn is_site(actor: Actor) -> bool {
    matches!(actor, Actor::Origin(origin) if SITE_NODES.contains(&origin.node.0))
}

impl Restorer {
    /// Creates a restorer that undoes the changes after `from_ms` and up to `to_ms`. For a point-in-time restore, pass the same time
    /// for both.
    pub fn new(from_ms: u64, to_ms: u64) -> Restorer {
        Restorer {
            origin: origin_named(&[from_ms.to_be_bytes(), to_ms.to_be_bytes()].concat()),
            end: Hlc(Hlc::from_ms(to_ms).0 | u64::from(u16::MAX)),
        }
    }

    /// Returns a state that recreates the value and expiry time of `state` in an empty keyspace. `state` must hold a value.
    pub fn copy(self, state: &State) -> State {
        match state {
            // These types contain no log position that could cancel a later write, so they are copied unchanged. A register keeps its
            // etag.
            State::Register(_) | State::Distinct(_) => state.clone(),
            State::Counter(counter) => self.copy_counter(state, counter),
            State::Element(element) => {
                let expiry = Some(element.expires_at()).filter(|it| *it > Hlc::ZERO);
                State::Element(Element::added(self.dot()).expiring_at(expiry))
            }
            State::Quota(quota) => {
                let added = quota
                    .left()
                    .and_then(|it| Quota::default().plus(self.origin, it));
                State::Quota(added.unwrap_or_else(|_| quota.clone()))
            }
            State::Siblings(siblings) => State::Siblings(self.siblings(siblings.values())),
        }
    }

    /// Like [`Restorer::copy`], but a counter keeps the totals of edge sites under their own actors, with their resets. A site uploads its
    /// totals, so they would otherwise count twice, or again after a delete. `state` may therefore be a deleted counter with such totals.
    pub fn restored(self, state: &State) -> State {
        let counter = match state {
            State::Counter(counter) if state.has_site_totals() => counter,
            _ => return self.copy(state),
        };
        let mut restored = State::Counter(counter.part_of(is_site));
        if !counter.is_deleted() {
            let mut others = counter.part_of(|it| !is_site(it));
            others.expiring = counter.expiring.clone();
            restored.merge(&self.copy_counter(state, &others));
        }
        restored
    }

    /// The state that turns a row from `after` back into `before`, which is `None` if the row held no value.
    ///
    /// `is_collected` means that `after` held no value and that the row was since garbage-collected. Returns `None` if no merge can make
    /// the change: a distinct count only grows, and a quota can be lowered only by the nodes that own its remaining amount.
    pub fn revert(
        self,
        after: &State,
        before: Option<&State>,
        is_collected: bool,
    ) -> Option<State> {
        let mut change = match after {
            State::Register(register) => {
                let stamp = Stamp {
                    // A higher strong version (count of strong writes) always wins. After a row is garbage-collected, new eventual writes
                    // have strong version 0 again, so the undo must also use 0 to lose to them.
                    strong_version: match is_collected {
                        true => 0,
                        false => register.marker.strong_version,
                    },
                    hlc: self.end.max(Hlc(register.marker.hlc.0.saturating_add(1))),
                    tag: Tag::Entry(self.dot()),
                };
                let payload = Payload {
                    value: before.and_then(State::bytes).cloned(),
                    expires_at: before.map_or(Hlc::ZERO, State::expires_at),
                    lineage: CausalHistory::default(),
                };
                let write = State::Register(LWWReg {
                    val: payload,
                    marker: stamp,
                });
                return Some(write.over(Some(after)));
            }
            State::Quota(quota) => {
                let old = before.map_or(Ok(0), State::total).ok()?;
                let missing = Some(old - quota.left().ok()?).filter(|it| *it >= 0)?;
                let added = Quota::default().plus(self.origin, missing);
                return added.ok().map(State::Quota);
            }
            State::Distinct(_) => return None,
            State::Counter(counter) => State::Counter(counter.reset_observed()),
            State::Element(element) => State::Element(element.remove_observed()),
            State::Siblings(siblings) => {
                let name = (Actor::Origin(self.origin), 1);
                State::Siblings(Siblings::written(name, None, &siblings.seen()))
            }
        };
        if let Some(before) = before {
            change.merge(&self.copy(before));
        }
        Some(change)
    }

    /// Replaces the values of a register or of siblings, for example after they were encrypted again.
    pub fn with_values(self, state: State, mut values: Vec<Bytes>) -> State {
        match state {
            State::Register(mut register) => {
                register.val.value = values.pop();
                State::Register(register)
            }
            State::Siblings(_) => State::Siblings(self.siblings(values)),
            other => other,
        }
    }

    fn dot(self) -> Dot {
        Dot {
            origin: self.origin,
            seq: 1,
        }
    }

    fn siblings(self, values: Vec<Bytes>) -> Siblings {
        let mut all = Siblings::default();
        for (number, value) in (1..).zip(values) {
            let name = (Actor::Origin(self.origin), number);
            all.merge(&Siblings::written(name, Some(value), &Seen::default()));
        }
        all
    }

    fn copy_counter(self, state: &State, counter: &Counter) -> State {
        let (start, expiry) = (state.written_at(), state.expires_at());
        let writer = Writer {
            actor: Actor::Origin(self.origin),
            now: start,
            expiry: (expiry > Hlc::ZERO).then(|| expiry.max(start)),
            rules: Rules::default(),
        };
        let total = counter.total();
        let copy = total.and_then(|it| Update::Increment(it).change(None, writer));
        // A total that has overflowed cannot be written as a single increment. In that case, copy each writer's totals under a new
        // origin.
        copy.unwrap_or_else(|_| {
            let renamed = |actor: Actor| {
                let name = [self.origin.to_record(), actor.to_record()].concat();
                Actor::Origin(origin_named(&name))
            };
            State::Counter(counter.with_actors(renamed))
        })
    }
}

impl State {
    /// The bytes of a register, or the values of siblings. Other types have none.
    pub fn values(&self) -> Vec<Bytes> {
        match self {
            State::Siblings(siblings) => siblings.values(),
            _ => self.bytes().cloned().into_iter().collect(),
        }
    }

    /// Whether this is a counter to which an edge site has uploaded totals, even if they were deleted since.
    pub fn has_site_totals(&self) -> bool {
        matches!(self, State::Counter(counter) if counter.actors().into_iter().any(is_site))
    }

    /// For a deleted or expired counter, the deleted counter that remains without its expiring updates. Its writers continue from their
    /// old totals, so it must outlive the value. `None` if there is no such record.
    pub fn deleted_totals(&self) -> Option<State> {
        match self {
            State::Counter(counter) if counter.has_reset() && !counter.is_permanent() => {
                Some(State::Counter(counter.part_of(|_| true)))
            }
            _ => None,
        }
    }

    /// Whether two states of a row hold the same value and expire in the same millisecond. Both must hold a value.
    pub fn has_same_value(&self, other: &State) -> bool {
        let sorted = |state: &State| {
            let mut values = state.values();
            values.sort_unstable();
            values
        };
        self.total() == other.total()
            && self.expires_at().ms() == other.expires_at().ms()
            && sorted(self) == sorted(other)
    }
}

#[cfg(test)]
mod tests;
