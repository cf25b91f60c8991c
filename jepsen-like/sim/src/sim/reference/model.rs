//! The results that the documented rules permit for one read of one row (`docs/reference/guarantees.md`).
//!
//! The model keeps no merged state. It derives each result from the row's writes, and from which of them the read and the other writes
//! have seen. Where that is unknown, it permits every possibility. `model/register.rs` and `model/counter.rs` have the longer rules.

mod counter;
mod register;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;
use hansa_consistency::request::Found;

use super::call::{Call, Span, Truth};
use super::history::{Change, Shown, Write};
use super::names::Kind;

/// The values that a row may have if it is present.
#[derive(Debug)]
enum Values {
    /// One of these values, each with the bounds of its expiry time.
    OneOf(Vec<(Found, Span)>),
    /// One of these totals, and the bounds of the expiry time.
    Totals(Vec<i64>, Span),
    /// All required siblings and any optional siblings.
    Siblings {
        required: Vec<Bytes>,
        optional: Vec<Bytes>,
    },
}

/// The permitted results of a read.
#[derive(Debug)]
pub(super) struct Expected {
    may_be_absent: bool,
    /// Whether the row may be a deleted counter, which a get reads as 0.
    may_read_zero: bool,
    values: Values,
}

impl Expected {
    fn new(may_be_absent: bool, values: Values) -> Expected {
        Expected {
            may_be_absent,
            may_read_zero: false,
            values,
        }
    }

    pub(super) fn permits(&self, shown: &Shown) -> bool {
        let totals: &[i64] = match &self.values {
            Values::Totals(totals, _) => totals.as_slice(),
            _ => &[],
        };
        match shown {
            Shown::Absent | Shown::Read(Found::Nothing, _) => self.may_be_absent,
            Shown::Read(Found::Total(0), _) if self.may_read_zero => true,
            Shown::Read(found, expiry) | Shown::Listed(found, expiry) => {
                self.permits_value(found, *expiry)
            }
            Shown::Total(total) => totals.contains(total),
            Shown::Below(amount) => self.may_be_absent || totals.iter().any(|it| it < amount),
            Shown::Present => self.value_count() > 0,
            Shown::Equal(value) => self.may_hold(|it| it == value),
            Shown::Different(value) => self.may_be_absent || self.may_hold(|it| it != value),
        }
    }

    /// Whether a register may have a value that meets a condition.
    fn may_hold(&self, condition: impl Fn(&Bytes) -> bool) -> bool {
        let Values::OneOf(values) = &self.values else {
            return false;
        };
        let mut values = values.iter();
        values.any(|it| matches!(&it.0, Found::Value(value) if condition(value)))
    }

    fn permits_value(&self, found: &Found, expiry: Span) -> bool {
        match (&self.values, found) {
            (Values::OneOf(values), _) => values
                .iter()
                .any(|(value, span)| value == found && span.contains(expiry)),
            (Values::Totals(totals, span), Found::Total(total)) => {
                totals.contains(total) && span.contains(expiry)
            }
            (Values::Siblings { required, optional }, Found::Siblings(shown)) => {
                let is_known = |it: &Bytes| required.contains(it) || optional.contains(it);
                let distinct: BTreeSet<&Bytes> = shown.iter().collect();
                !shown.is_empty()
                    && distinct.len() == shown.len()
                    && required.iter().all(|it| shown.contains(it))
                    && shown.iter().all(is_known)
                    && expiry == Span::NEVER
            }
            _ => false,
        }
    }

    /// The number of permitted values. For siblings, it is a lower bound that is exact up to 1.
    fn value_count(&self) -> usize {
        match &self.values {
            Values::OneOf(values) => values.len(),
            Values::Totals(totals, _) => totals.len(),
            Values::Siblings { required, optional } => {
                optional.len() + usize::from(!required.is_empty())
            }
        }
    }

    /// Whether the rules permit only one result, apart from its expiry time.
    pub(super) fn is_exact(&self) -> bool {
        self.value_count() + usize::from(self.may_be_absent) == 1
    }

    /// Whether the rules permit only one expiry time, and the row does expire.
    pub(super) fn has_exact_expiry(&self) -> bool {
        let span = match &self.values {
            Values::OneOf(values) => values.first().map(|it| it.1),
            Values::Totals(totals, span) => totals.first().map(|_| *span),
            Values::Siblings { .. } => None,
        };
        self.is_exact() && span.is_some_and(|it| it.low == it.high && it != Span::NEVER)
    }
}

/// The results that a read of a row with these writes may have. `collects` says whether tombstones are collected during the run.
pub(super) fn expected(kind: Kind, writes: &[Write], reader: &Call, collects: bool) -> Expected {
    let writes = writes.iter().filter(|it| reader.saw(&it.call) != Truth::No);
    let view = View {
        reader,
        writes: writes.collect(),
    };
    match kind {
        Kind::Register => register::expected(&view, collects),
        Kind::Counter => counter::expected(&view),
        Kind::Quota => counter::expected_quota(&view),
        Kind::Element | Kind::Flag => view.element(),
        Kind::Siblings => view.siblings(),
        Kind::Distinct => view.distinct(),
    }
}

/// A read, and the writes to its row that it may have seen.
struct View<'a> {
    reader: &'a Call,
    writes: Vec<&'a Write>,
}

impl<'a> View<'a> {
    /// Whether the read has seen a write.
    fn has(&self, write: &Write) -> Truth {
        self.reader.observed(&write.call)
    }

    /// Whether the read has seen a write that meets a condition.
    fn has_any(&self, condition: impl Fn(&Write) -> Truth) -> Truth {
        let writes = self.writes.iter().copied();
        let truths = writes.map(|it| condition(it).min(self.has(it)));
        truths.max().unwrap_or(Truth::No)
    }

    fn select(&self, condition: impl Fn(&Change) -> bool) -> Vec<&'a Write> {
        let writes = self.writes.iter().copied();
        writes.filter(|it| condition(&it.change)).collect()
    }

    /// Whether the read has seen a write, and has not seen a delete that cancels it. A delete cancels the writes that it has seen.
    fn has_undeleted(&self, write: &Write) -> Truth {
        let is_deleted = self.has_any(|other| match other.change {
            Change::Delete => other.call.saw(&write.call),
            _ => Truth::No,
        });
        self.has(write).min(is_deleted.negated())
    }

    /// Whether the read was served at or after a time.
    fn is_after(&self, time: Span) -> Truth {
        let moment = self.reader.moment();
        if time.high <= moment.low {
            Truth::Yes
        } else if time.low > moment.high {
            Truth::No
        } else {
            Truth::Maybe
        }
    }

    /// An element is in its set until its last add expires, unless removes have seen all adds. An add with a time to live replaces the
    /// adds that it has seen, even if they would expire later.
    fn element(&self) -> Expected {
        let adds = self.select(|it| matches!(it, Change::Add));
        let (mut may_be_absent, mut live) = (true, Vec::new());
        let mut certain_lows = Vec::new();
        for add in adds.iter().copied() {
            let replaces = |other: &Write| match (&other.change, other.ttl) {
                (Change::Add, Some(_)) if other.call.request != add.call.request => {
                    other.call.saw(&add.call)
                }
                _ => Truth::No,
            };
            let has_expired = |it: &Write| self.is_after(it.expiry());
            let is_undeleted = self.has_undeleted(add);
            let is_kept = is_undeleted.min(self.has_any(replaces).negated());
            if is_kept.min(has_expired(add).negated()) != Truth::No {
                live.push(add.expiry());
            }
            if is_kept == Truth::Yes {
                certain_lows.push(add.expiry().low);
            }
            let ends_earlier = self.has_any(|it| replaces(it).min(has_expired(it)));
            if is_undeleted == Truth::Yes && has_expired(add).max(ends_earlier) == Truth::No {
                may_be_absent = false;
            }
        }
        let earliest = live.iter().map(|it| it.low).min();
        let low = certain_lows.into_iter().chain(earliest).max();
        let bounds = low.zip(live.iter().map(|it| it.high).max());
        let member = bounds.map(|(low, high)| (Found::Member, Span { low, high }));
        Expected::new(may_be_absent, Values::OneOf(member.into_iter().collect()))
    }

    /// A value remains until a delete has seen it, or a write has the context of a read that returned it.
    fn siblings(&self) -> Expected {
        let (mut required, mut optional) = (Vec::new(), Vec::new());
        for write in self.writes.iter().copied() {
            let (Change::Put(value) | Change::Replace(_, Some(value))) = &write.change else {
                continue;
            };
            let is_replaced = self.has_any(|other| match &other.change {
                Change::Replace(read, _) if read.values.contains(value) => Truth::Yes,
                _ => Truth::No,
            });
            match self.has_undeleted(write).min(is_replaced.negated()) {
                Truth::Yes => required.push(value.clone()),
                Truth::Maybe => optional.push(value.clone()),
                Truth::No => {}
            }
        }
        Expected::new(required.is_empty(), Values::Siblings { required, optional })
    }

    /// Each item counts once. The estimate is exact for the workload's few items.
    fn distinct(&self) -> Expected {
        let count = |at_least: Truth| {
            let writes = self.writes.iter().copied();
            let seen = writes.filter(|it| self.has(it) >= at_least);
            let items = seen.filter_map(|it| match &it.change {
                Change::AddItem(item) => Some(item),
                _ => None,
            });
            items.collect::<BTreeSet<&Bytes>>().len() as i64
        };
        let (least, most) = (count(Truth::Yes), count(Truth::Maybe));
        let totals = (least.max(1)..=most).collect();
        Expected::new(least == 0, Values::Totals(totals, Span::NEVER))
    }
}
