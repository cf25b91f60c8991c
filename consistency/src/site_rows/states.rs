//! The states that cross the link between an edge site and its hub (`docs/internals/decisions/0045-sites-copy-values.md`).
//!
//! The two clusters exchange values, never stamps. At the hub, a [`SiteWriter`] turns a site's writes into states that can be merged any
//! number of times. At the site, a [`RowCopy`] is written like a local write, under an origin that marks it as the hub's.
//!
//! A counter can be written on both sides. The site is one actor at the hub, and the rest of the hub is one actor at the site. For example,
//! the hub adds 10 and the site subtracts 3. The hub holds 7, and reports that the *others* amount to 10. If the hub then deletes the
//! counter, the others amount to 3, which cancels the site's own -3.

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::clock::Hlc;
use crate::key::NodeId;
use crate::mutants::{Mutant, Rules};
use crate::topology::ValueType;
use crate::value::{Actor, Counter, Element, Overflow, SITE_NODES, State, Update, Writer};
use crate::version::{Dot, Origin, Stamp, Tag};

/// The origin of downloaded values at a site.
const HUB: Origin = Origin {
    node: NodeId(SITE_NODES.end),
    incarnation: 1,
};

/// Whether a write by this node number is a copy of a hub's row.
pub(crate) fn is_hub(node: NodeId) -> bool {
    node == HUB.node
}

fn net((increments, decrements): (u64, u64)) -> i128 {
    i128::from(increments) - i128::from(decrements)
}

/// One site as a writer of one keyspace at its hub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SiteWriter(Origin);

impl SiteWriter {
    /// Derives the writer from the authenticated user, so that a site cannot write the totals of another site. The site's ID and its
    /// `instance` of the keyspace change whenever its totals start again from zero.
    pub fn new(user: &str, site_id: u64, instance: u32) -> SiteWriter {
        let name = [
            user.as_bytes(),
            &site_id.to_be_bytes(),
            &instance.to_be_bytes(),
        ]
        .concat();
        let hash = xxh3_64(&name);
        SiteWriter(Origin {
            node: NodeId(SITE_NODES.start + (hash >> 32) as u16 % SITE_NODES.len() as u16),
            incarnation: (hash as u32).max(1),
        })
    }

    /// The state of an uploaded register write. Like any eventual write, it takes the `strong_version` of the hub's row.
    /// The same arguments give the same state, so a repeated page creates no new version.
    pub fn register(
        self,
        strong_version: u32,
        hlc: Hlc,
        value: Option<Bytes>,
        ttl: Option<Duration>,
    ) -> State {
        // Two different writes must never have the same stamp, even if the site misbehaves or the time to live changes between two attempts.
        let seed = ttl.map_or(0, |it| it.as_millis() as u64);
        let seq = value
            .as_ref()
            .map_or(0, |it| xxh3_64_with_seed(it, seed) >> 32 | 1);
        let stamp = Stamp {
            strong_version,
            hlc,
            tag: Tag::Entry(Dot {
                origin: self.0,
                seq: seq + 1,
            }),
        };
        State::written(stamp, value, ttl)
    }

    /// The state that raises the site's totals of increments and decrements.
    pub fn counter(self, totals: (u64, u64)) -> State {
        State::Counter(Counter::of(Actor::Origin(self.0), totals))
    }

    /// Describes the hub's counter to the site. `state` is `None` if the counter was never written.
    ///
    /// # Errors
    /// [`Overflow`] if the counter's value, or the part of the others, is outside 64 bits.
    pub fn view(self, state: Option<&State>) -> Result<CounterCopy, Overflow> {
        let Some(State::Counter(counter)) = state else {
            return Ok(CounterCopy::ABSENT);
        };
        let uploaded = counter.totals(Actor::Origin(self.0));
        let others = i128::from(counter.total()?) - net(uploaded);
        Ok(CounterCopy {
            others: others.try_into().map_err(|_| Overflow)?,
            uploaded,
            is_deleted: counter.is_deleted(),
        })
    }
}

/// A hub's counter, as one site sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CounterCopy {
    /// The counter's value minus the net total of `uploaded`. An upload does not change it.
    pub others: i64,
    /// The site's totals of increments and decrements that the hub has.
    pub uploaded: (u64, u64),
    /// Whether the counter is deleted or was never written.
    pub is_deleted: bool,
}

impl CounterCopy {
    const ABSENT: CounterCopy = CounterCopy {
        others: 0,
        uploaded: (0, 0),
        is_deleted: true,
    };
}

/// The content of a hub's row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Copied {
    /// The row is absent. A counter keeps the site's own increments.
    Nothing,
    /// A register's bytes.
    Value(Bytes),
    /// The element is in its set.
    Member,
    /// A counter.
    Counter(CounterCopy),
}

/// A hub's row, as a site writes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowCopy {
    /// The content.
    pub content: Copied,
    /// When the row expires, or [`Hlc::ZERO`] for never.
    pub expires_at: Hlc,
}

impl RowCopy {
    /// Whether the content is valid for a row of this type.
    pub(crate) fn fits(&self, holds: ValueType) -> bool {
        use ValueType::{Counter, Register, Set};
        matches!(
            (&self.content, holds),
            (Copied::Nothing, Register | Set | Counter)
                | (Copied::Value(_), Register)
                | (Copied::Member, Set)
                | (Copied::Counter(_), Counter)
        )
    }

    /// The size of the value, in bytes.
    pub fn size(&self) -> usize {
        match &self.content {
            Copied::Value(value) => value.len(),
            Copied::Nothing | Copied::Member | Copied::Counter(_) => 0,
        }
    }

    /// The change that the log entry `dot` makes to a row in the state `before`. A copy of a live row always changes the state, because a
    /// reload recognizes the rows that it has received by the time of their last change.
    pub fn change(
        &self,
        holds: ValueType,
        before: Option<&State>,
        dot: Dot,
        now: Hlc,
        rules: Rules,
    ) -> Result<State, Overflow> {
        let expiry = (self.expires_at > Hlc::ZERO).then(|| self.expires_at.max(now));
        let content = match expiry == Some(now) {
            true => &Copied::Nothing,
            false => &self.content,
        };
        let writer = Writer {
            actor: Actor::Origin(HUB),
            now,
            expiry,
            rules,
        };
        match (holds, content) {
            (ValueType::Counter, Copied::Counter(copy)) => copied_counter(copy, before, writer),
            (ValueType::Counter, _) => copied_counter(&CounterCopy::ABSENT, before, writer),
            (ValueType::Set, Copied::Member) => {
                Update::Add(Element::added(dot)).change(before, writer)
            }
            (ValueType::Set, _) => Update::Remove.change(before, writer),
            (_, content) => {
                let stamp = Stamp {
                    strong_version: before.map_or(0, State::strong_version),
                    hlc: now,
                    tag: Tag::Entry(Dot { origin: HUB, ..dot }),
                };
                let value = match content {
                    Copied::Value(value) => Some(value.clone()),
                    _ => None,
                };
                if rules.broken(Mutant::SiteSkipsEqualCopy)
                    && let Some(equal) = before.filter(|it| it.bytes() == value.as_ref())
                {
                    return Ok(equal.clone());
                }
                Ok(State::written_until(stamp, value, expiry).over(before))
            }
        }
    }
}

/// The change after which a site's counter has the value of its own writes plus the others.
fn copied_counter(
    copy: &CounterCopy,
    before: Option<&State>,
    writer: Writer,
) -> Result<State, Overflow> {
    let mut state = before
        .cloned()
        .unwrap_or_else(|| State::Counter(Counter::default()));
    let own = state.own_totals();
    if copy.is_deleted && own == copy.uploaded {
        return Update::Reset.change(before, writer);
    }
    // An increment keeps the expiry time of the counter, so start again if the copy or the counter has one.
    let mut change = State::Counter(Counter::default());
    if before.is_some() && writer.involves_expiry(before) {
        change = Update::Reset.change(before, writer)?;
        state.merge(&change);
    }
    let missing = net(own) + i128::from(copy.others) - i128::from(state.total()?);
    let increment = Update::Increment(missing.try_into().map_err(|_| Overflow)?);
    change.merge(&increment.change(Some(&state), writer)?);
    Ok(change)
}

impl State {
    /// The totals of the increments and decrements that were made at this site. Zero for other types.
    pub fn own_totals(&self) -> (u64, u64) {
        self.own_totals_as_of(self)
    }

    /// Like `own_totals`, but with the earlier totals of the actors that a logged change names.
    pub(crate) fn own_totals_as_of(&self, change: &State) -> (u64, u64) {
        let (State::Counter(row), State::Counter(change)) = (self, change) else {
            return (0, 0);
        };
        let own = row
            .actors()
            .into_iter()
            .filter(|it| *it != Actor::Origin(HUB));
        let totals = own.map(|actor| match change.totals(actor) {
            (0, 0) => row.totals(actor),
            logged => logged,
        });
        totals.fold((0, 0), |sum, it| {
            (sum.0.saturating_add(it.0), sum.1.saturating_add(it.1))
        })
    }
}

#[cfg(test)]
mod tests;
