//! Compares every read and listing of a history with the model, and counts the comparisons.

use std::collections::BTreeMap;

use hansa_consistency::request::Found;

use super::call::{Call, Truth};
use super::history::{Change, History, Listing, Shown, Write};
use super::model::{self, Expected};
use super::names::Kind;
use super::query::Part;

/// A class of comparisons. One comparison can be in several classes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Comparison {
    /// A row that has been written was compared with the model.
    Row(Kind),
    /// The model permitted only one result.
    Exact(Kind),
    /// The model permitted only one expiry time.
    ExpiryTime(Kind),
    /// The row had to be absent, although its last write was not a delete.
    Expired(Kind),
    /// The only permitted result came from writes of which some were certainly concurrent.
    Concurrent(Kind),
    /// A complete ascending listing had several pages.
    Ascending(Part),
    /// A complete descending listing had several pages.
    Descending(Part),
    /// A successful clear deleted rows.
    Clear(Part),
}

/// The number of comparisons in each class.
pub type Counts = BTreeMap<Comparison, u64>;

/// The number of violations after which no more are described.
const VIOLATIONS_MAX: usize = 10;

/// Returns the violations, and the numbers of comparisons.
pub(super) fn check(history: &History<'_>) -> (Vec<String>, Counts) {
    let mut checker = Checker {
        history,
        violations: history.violations.clone(),
        counts: Counts::new(),
    };
    for (call, row, shown) in &history.reads {
        checker.compare_row(call, *row, shown, None);
    }
    for (call, listing) in &history.listings {
        checker.compare_listing(call, listing);
    }
    (checker.violations, checker.counts)
}

struct Checker<'a> {
    history: &'a History<'a>,
    violations: Vec<String>,
    counts: Counts,
}

impl Checker<'_> {
    fn compare_listing(&mut self, call: &Call, listing: &Listing) {
        let history = self.history;
        let (names, is_descending) = (&history.names.all, listing.order.is_descending());
        let listed: Vec<usize> = listing.rows.iter().map(|it| it.0).collect();
        let mut problems = Vec::new();
        if !listed.is_sorted_by(|a, b| if is_descending { a > b } else { a < b }) {
            problems.push("repeats a row, or has the wrong order");
        }
        if !listed.iter().all(|it| listing.query.contains(&names[*it])) {
            problems.push("has a row outside its range");
        }
        for problem in problems {
            let rows = listed.iter().map(|it| format!("\n{it}: {:?}", names[*it]));
            let rows = rows.collect::<Vec<_>>().concat();
            let text = format!("{call}: the listing {problem}\n{listing:?}{rows}");
            self.violations.push(text);
        }
        for (row, shown) in &listing.rows {
            self.compare_row(call, *row, shown, Some(listing));
        }
        if !listing.is_complete {
            return;
        }
        for (row, name) in names.iter().enumerate() {
            if listing.query.contains(name) && !listed.contains(&row) {
                self.compare_row(call, row, &Shown::Absent, Some(listing));
            }
        }
        let part = listing.query.part;
        match (listing.is_clear, is_descending) {
            (true, _) => self.count(Comparison::Clear(part), !listed.is_empty()),
            (false, true) => self.count(Comparison::Descending(part), listing.pages > 1),
            (false, false) => self.count(Comparison::Ascending(part), listing.pages > 1),
        }
    }

    fn compare_row(&mut self, call: &Call, row: usize, shown: &Shown, listing: Option<&Listing>) {
        let history = self.history;
        let (name, writes) = (&history.names.all[row], &history.writes[row]);
        let expected = model::expected(name.kind, writes, call, history.collects);
        let visible = writes.iter().filter(|it| call.saw(&it.call) != Truth::No);
        let visible: Vec<&Write> = visible.collect();
        self.count_row(name.kind, &visible, &expected, shown);
        if expected.permits(shown) || self.violations.len() >= VIOLATIONS_MAX {
            return;
        }
        let moment = call.moment();
        let mut text = format!(
            "{call}, served at {moment:?}\nshows {shown:?} for row {row}, {name:?}\nthe model permits {expected:?}"
        );
        if let Some(listing) = listing {
            text += &format!("\nthe row belongs to {listing:?}");
        }
        text += "\nthe request may have seen these writes:";
        for write in visible {
            let (change, seen) = (&write.change, call.observed(&write.call));
            let (stamp, expiry) = (write.call.stamp(), write.expiry());
            text += &format!(
                "\n  {change:?}, seen: {seen:?}, timestamp {stamp:?}, expiry {expiry:?}; {}",
                write.call
            );
        }
        self.violations.push(text);
    }

    fn count_row(&mut self, kind: Kind, writes: &[&Write], expected: &Expected, shown: &Shown) {
        let Some(last) = writes.last() else {
            return;
        };
        let is_exact = expected.is_exact();
        let is_absent = matches!(shown, Shown::Absent | Shown::Read(Found::Nothing, _));
        let has_expiry = matches!(shown, Shown::Read(..) | Shown::Listed(..));
        let was_live = last.ttl.is_some() && !matches!(last.change, Change::Delete | Change::Touch);
        let is_concurrent = writes.windows(2).any(|pair| {
            let (a, b) = (&pair[0].call, &pair[1].call);
            a.saw(b).max(b.saw(a)) == Truth::No
        });
        self.count(Comparison::Row(kind), true);
        self.count(Comparison::Exact(kind), is_exact);
        self.count(
            Comparison::ExpiryTime(kind),
            has_expiry && expected.has_exact_expiry(),
        );
        self.count(Comparison::Expired(kind), is_exact && is_absent && was_live);
        self.count(Comparison::Concurrent(kind), is_exact && is_concurrent);
    }

    fn count(&mut self, comparison: Comparison, applies: bool) {
        if applies {
            *self.counts.entry(comparison).or_default() += 1;
        }
    }
}
