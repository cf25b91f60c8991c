//! A scan or an index query, the rows that it must select, and the check of one page (I3).

use std::ops::{Bound, RangeBounds as _};

use bytes::Bytes;
use hansa_consistency::index::{Criteria, IndexId, IndexQuery};
use hansa_consistency::key::{
    KeyRange, KeyspaceId, Order, Row, ShardId, partition_prefix, prefix_end,
};
use hansa_consistency::request::{Answer, Command, Found, Scan, ScannedRow};
use hansa_jepsen_check::random::Random;

use super::oracle::{Definition, Field, Oracle};

/// A value in a query: its text, and its sortable bytes.
pub(super) type Operand = (&'static str, &'static [u8]);

/// The request for one page.
#[derive(Clone, Debug)]
pub(super) struct Query {
    target: Target,
    pub(super) order: Order,
    pub(super) limit: usize,
    /// The token of the previous page.
    pub(super) resume: Option<Bytes>,
}

#[derive(Clone, Debug)]
enum Target {
    /// The rows of one shard whose storage keys have this prefix.
    Scan(KeyspaceId, Bytes),
    Index(IndexId, Conditions),
}

/// The core's [`Criteria`], in a form that the oracle can evaluate.
#[derive(Clone, Debug)]
struct Conditions {
    matched: Vec<Operand>,
    fixed: Vec<Operand>,
    prefix: &'static str,
    bounds: (Bound<Operand>, Bound<Operand>),
}

/// The contents of a reply.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) rows: Vec<ScannedRow>,
    pub(super) next: Option<Bytes>,
}

fn draw_operand(field: Field, random: &mut Random) -> Operand {
    random.pick(&field.operands()).copied().unwrap_or_default()
}

impl Query {
    fn new(target: Target) -> Query {
        Query {
            target,
            order: Order::Ascending,
            limit: 100,
            resume: None,
        }
    }

    pub(super) fn of_shard(shard: ShardId) -> Query {
        let prefix = Bytes::copy_from_slice(&shard.prefix());
        Query::new(Target::Scan(shard.keyspace, prefix))
    }

    pub(super) fn of_partition(row: &Row) -> Query {
        Query::new(Target::Scan(row.shard().keyspace, partition_of(row)))
    }

    /// A query for all rows with these `match` values.
    pub(super) fn of_index(id: IndexId, matched: Vec<Operand>) -> Query {
        let conditions = Conditions {
            matched,
            fixed: Vec::new(),
            prefix: "",
            bounds: (Bound::Unbounded, Bound::Unbounded),
        };
        Query::new(Target::Index(id, conditions))
    }

    /// A query with random conditions.
    pub(super) fn draw(id: IndexId, random: &mut Random) -> Query {
        let Definition {
            matched, ordered, ..
        } = Definition::of(id);
        let matched = matched.iter().map(|it| draw_operand(*it, random)).collect();
        let count = random.first_or_any(ordered.len() + 1).unwrap_or(0);
        let fixed = ordered[..count].iter().map(|it| draw_operand(*it, random));
        let (fixed, next) = (fixed.collect(), ordered.get(count).copied());
        let mut bound = || match (next, random.below(6)) {
            (Some(field), 0) => Bound::Included(draw_operand(field, random)),
            (Some(field), 1) => Bound::Excluded(draw_operand(field, random)),
            _ => Bound::Unbounded,
        };
        let bounds = (bound(), bound());
        let prefix = match next.filter(|it| *it != Field::Placed && random.chance(200)) {
            Some(field) => draw_operand(field, random).0,
            None => "",
        };
        let conditions = Conditions {
            matched,
            fixed,
            prefix,
            bounds,
        };
        Query::new(Target::Index(id, conditions))
    }

    pub(super) fn is_indexed(&self) -> bool {
        matches!(self.target, Target::Index(..))
    }

    pub(super) fn command(&self) -> Command {
        let remainder = |range: KeyRange| match &self.resume {
            Some(position) => range.remainder(self.order, position.clone()),
            None => range,
        };
        let (id, conditions) = match &self.target {
            Target::Scan(keyspace, prefix) => {
                let range = KeyRange::new(prefix.clone(), prefix_end(prefix).unwrap_or_default());
                let scan = Scan::new(*keyspace, &remainder(range), self.order, self.limit);
                return Command::Scan(scan);
            }
            Target::Index(id, conditions) => (*id, conditions),
        };
        let texts = |all: &[Operand]| all.iter().map(|it| Bytes::from(it.0)).collect::<Vec<_>>();
        let text = |bound: Bound<Operand>| bound.map(|it| it.0.as_bytes());
        let selection = Definition::index(id.number).select(Criteria {
            matched: &texts(&conditions.matched),
            fixed: &texts(&conditions.fixed),
            prefix: conditions.prefix.as_bytes(),
            bounds: (text(conditions.bounds.0), text(conditions.bounds.1)),
        });
        let mut selection =
            selection.unwrap_or_else(|error| unreachable!("{self:?} is valid: {error:?}"));
        selection.range = remainder(selection.range);
        let query = IndexQuery::new(id, selection, self.order, self.limit);
        Command::QueryIndex(Box::new(query))
    }

    /// The position of a row with this value, if the page that ends at `next` must include it.
    pub(super) fn position(
        &self,
        oracle: &Oracle,
        row: &Row,
        value: &Bytes,
        next: Option<&Bytes>,
    ) -> Option<Bytes> {
        let position = match &self.target {
            Target::Scan(_, prefix) => {
                Some(row.as_bytes().clone()).filter(|it| it.starts_with(prefix))?
            }
            Target::Index(id, conditions) => {
                let place = oracle.place(*id, row, value)?;
                let is_selected = conditions.select(&place.matched, &place.ordered);
                is_selected.then(|| place.position(row))?
            }
        };
        let (start, end) = self.ends(next);
        let is_inside =
            start.is_none_or(|it| *it <= position) && end.is_none_or(|it| position < *it);
        is_inside.then_some(position)
    }

    /// The lowest position of the page that ends at `next`, and the lowest position above that page.
    fn ends<'a>(&'a self, next: Option<&'a Bytes>) -> (Option<&'a Bytes>, Option<&'a Bytes>) {
        match self.order.is_descending() {
            true => (next, self.resume.as_ref()),
            false => (self.resume.as_ref(), next),
        }
    }

    /// Returns the page in an answer, or a violation.
    pub(super) fn check(&self, oracle: &Oracle, answer: &Answer) -> Result<Page, String> {
        let fail = |problem: &str| Err(format!("I3: {problem}\n{self:?}\n{answer:?}"));
        let (rows, next): (Vec<(&Bytes, &ScannedRow)>, _) = match (answer, self.is_indexed()) {
            (Answer::Page { rows, next }, false) => (
                rows.iter().map(|it| (it.row.as_bytes(), it)).collect(),
                next,
            ),
            (Answer::IndexPage(page), true) => {
                let rows = page.rows.iter().map(|it| (&it.position, &it.row));
                (rows.collect(), &page.next)
            }
            _ => return fail("the answer has another type"),
        };
        if rows.len() > self.limit {
            return fail("the page exceeds its limit");
        }
        if matches!(self.ends(next.as_ref()), (Some(start), Some(end)) if start >= end) {
            return fail("the page token does not advance");
        }
        let is_sorted = |a: &Bytes, b: &Bytes| a != b && (a > b) == self.order.is_descending();
        for (at, (position, it)) in rows.iter().enumerate() {
            let Found::Value(value) = &it.found else {
                return fail("a row has no value");
            };
            if !oracle.is_written(&it.row, value) {
                return fail("a row has a value that was not written to it");
            }
            let expected = self.position(oracle, &it.row, value, next.as_ref());
            if expected.as_ref() != Some(*position) {
                return fail("a row does not match, is outside the page, or has a wrong position");
            }
            let mut earlier = rows[..at].iter();
            if !earlier.all(|other| is_sorted(other.0, position) && other.1.row != it.row) {
                return fail("the page is not sorted, or repeats a row");
            }
        }
        Ok(Page {
            rows: rows.into_iter().map(|it| it.1.clone()).collect(),
            next: next.clone(),
        })
    }
}

impl Conditions {
    fn select(&self, matched: &[Bytes], ordered: &[Bytes]) -> bool {
        let equals = |operands: &[Operand], fields: &[Bytes]| {
            operands
                .iter()
                .zip(fields)
                .all(|(it, field)| *field == it.1)
        };
        let sortable = |bound: Bound<Operand>| bound.map(|it| Bytes::from_static(it.1));
        let bounds = (sortable(self.bounds.0), sortable(self.bounds.1));
        let is_inside = |it: &Bytes| it.starts_with(self.prefix.as_bytes()) && bounds.contains(it);
        equals(&self.matched, matched)
            && equals(&self.fixed, ordered)
            && ordered.get(self.fixed.len()).is_none_or(is_inside)
    }
}

/// The prefix of the storage keys under a row's partition key.
pub(super) fn partition_of(row: &Row) -> Bytes {
    Bytes::copy_from_slice(partition_prefix(row.as_bytes()).unwrap_or_default())
}
