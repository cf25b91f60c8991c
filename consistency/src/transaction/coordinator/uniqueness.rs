//! Adds the owner rows of unique indexes (`index/unique.rs`) to a transaction.
//!
//! A write *takes* the owner row of its new value, and *releases* that of its old value. If the owner row names another row, the
//! transaction also reads that row, and fails if the row still has the value. All of these rows become targets, so the transaction is
//! serializable with every other write of the value. The record depends only on the client's targets, so a retry finds it.
//!
//! While an index has duplicates, the transaction also queries the index for further rows that have the value.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::time::Duration;

use bytes::Bytes;

use super::plan::{Evaluation, Evaluator};
use crate::clock::Hlc;
use crate::index::{IndexQuery, UniqueIndex, owner_ttl, time_to_live};
use crate::key::Row;
use crate::limits::indexes::OWNER_CHANGES_MAX;
use crate::mutants::Mutant;
use crate::request::{Answer, Command, Level, Reason, Refusal, Request};
use crate::transaction::steps::unexpected_answer;
use crate::transaction::{Call, Host, Observed, Target, Verdict, Write};

/// The number of other rows that are read at once. The reads end at the first duplicate, because each row can have the maximum size.
const RIVALS_AT_ONCE: usize = 8;

/// What a transaction does with one unique value.
struct OwnerChange<'a> {
    index: &'a UniqueIndex,
    /// The position of the target that takes the value, and the time to live of the owner row.
    taker: Option<(usize, Option<Duration>)>,
    /// The rows that give up the value.
    releasers: Vec<Row>,
}

/// A unique value that a target takes.
#[derive(Clone, Copy)]
struct Taken<'a> {
    index: &'a UniqueIndex,
    /// The positions of the value's owner row and of the target.
    owner_at: usize,
    taker: usize,
}

/// The changes of a transaction, by owner row.
type OwnerChanges<'a> = BTreeMap<Row, OwnerChange<'a>>;

impl Call {
    /// The targets. A target also reads its row if a unique index covers the row, because its value and expiry determine the owner rows.
    pub(super) fn planned_targets(&self) -> Vec<Target> {
        let planned = |target: &Target| {
            let is_covered = self.unique.iter().any(|it| it.covers(&target.row));
            Target {
                reads: target.reads || is_covered,
                reads_expiry: target.reads_expiry || is_covered,
                ..target.clone()
            }
        };
        self.targets.iter().map(planned).collect()
    }
}

impl<'a, H: Host> Evaluator<'a, '_, H> {
    /// Extends a successful evaluation by its owner rows, or replaces its verdict with a failure.
    pub(super) async fn check_uniqueness(
        &mut self,
        evaluation: &mut Evaluation,
    ) -> Result<(), Refusal> {
        let Evaluation {
            values,
            verdict: Verdict::Commit(writes),
            ..
        } = evaluation
        else {
            return Ok(());
        };
        self.check_values(writes)?;
        let (changes, mut failed) = self.owner_changes(values, writes);
        if changes.len() > OWNER_CHANGES_MAX {
            let message = format!(
                "the transaction takes or gives up {} values of unique indexes, but the limit is {OWNER_CHANGES_MAX}, so nothing was \
                 written; split it into smaller transactions",
                changes.len()
            );
            return Err(Refusal::not_applied(Reason::Invalid, message));
        }
        let first_owner = self.targets.len();
        self.add_targets(changes.keys().cloned(), values).await?;
        writes.resize(self.targets.len(), None);
        let (mut rivals, mut searches) = (Vec::new(), Vec::new());
        for (at, change) in (first_owner..).zip(changes.values()) {
            let owner = values[at].value.clone().and_then(Row::from_bytes);
            let owner = owner.as_ref().map(Row::detached);
            writes[at] = self.owner_write(change, owner.as_ref(), &values[at]);
            let Some((taker, _)) = change.taker else {
                continue;
            };
            let (index, owner_at) = (change.index, at);
            let taken = Taken {
                index,
                owner_at,
                taker,
            };
            rivals.extend(owner.map(|it| (taken, it)));
            searches.extend(self.search_for(taken, values, writes).map(|it| (taken, it)));
        }
        loop {
            self.check_rivals(rivals, values, writes, &mut failed)
                .await?;
            if searches.is_empty() || !failed.is_empty() {
                break;
            }
            rivals = self.search_rivals(&mut searches).await?;
        }
        writes.resize(self.targets.len(), None);
        if let Some(index) = failed.values().next() {
            evaluation.violated = Some(index.name.clone());
            let failed = failed.into_keys().map(|at| (at, Reason::NotUnique));
            evaluation.verdict = Verdict::Fail(failed.collect());
        }
        Ok(())
    }

    /// Rejects a value that an index would omit, if that index requires JSON or the types of its fields.
    fn check_values(&self, writes: &[Option<Write>]) -> Result<(), Refusal> {
        let all = self.call.unique.iter();
        for (unique, (at, write)) in all.flat_map(|it| repeat(it).zip(writes.iter().enumerate())) {
            let value = write.as_ref().and_then(|it| it.value.as_ref());
            if let Some(problem) = value.and_then(|it| unique.violation(self.row(at), it)) {
                let message = match self.call.targets.len() {
                    1 => format!("the value {problem}"),
                    _ => format!("the value of items[{at}] {problem}"),
                };
                return Err(Refusal::not_applied(Reason::Invalid, message));
            }
        }
        Ok(())
    }

    /// Reads rows that may have a taken value, and adds a taker to `failed` if such a row keeps the value.
    async fn check_rivals(
        &mut self,
        mut rivals: Vec<(Taken<'a>, Row)>,
        values: &mut Vec<Observed>,
        writes: &[Option<Write>],
        failed: &mut BTreeMap<usize, &'a UniqueIndex>,
    ) -> Result<(), Refusal> {
        rivals.retain(|(taken, row)| row != self.row(taken.taker));
        for some in rivals.chunks(RIVALS_AT_ONCE) {
            let rows: BTreeSet<Row> = some.iter().map(|it| it.1.clone()).collect();
            self.add_targets(rows.into_iter(), values).await?;
            for (taken, rival) in some {
                let owner = taken
                    .index
                    .owner_of(rival, self.value_after(rival, values, writes));
                if owner.as_ref() == Some(self.row(taken.owner_at)) {
                    failed.insert(taken.taker, taken.index);
                }
            }
            if !failed.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// A query for the rows that have a value without owning it. It is needed only if the index has duplicates, and the value is new for its
    /// taker. A row cannot gain the value after the query, because that would change the owner row.
    fn search_for(
        &self,
        taken: Taken<'_>,
        values: &[Observed],
        writes: &[Option<Write>],
    ) -> Option<IndexQuery> {
        let (index, row) = (taken.index, self.row(taken.taker));
        if !index.has_duplicates || self.reader.steps.broken(Mutant::DuplicateValueReleased) {
            return None;
        }
        let value = writes.get(taken.taker)?.as_ref()?.value.as_ref()?;
        let old = index.owner_of(row, values[taken.taker].value.as_ref());
        let is_new = old.as_ref() != Some(self.row(taken.owner_at));
        index.first_with_value_of(row, value).filter(|_| is_new)
    }

    /// Reads the next row of each query, and keeps the queries that have further pages.
    async fn search_rivals(
        &mut self,
        searches: &mut Vec<(Taken<'a>, IndexQuery)>,
    ) -> Result<Vec<(Taken<'a>, Row)>, Refusal> {
        let request = |(_, query): &(Taken<'_>, IndexQuery)| {
            let command = Command::QueryIndex(Box::new(query.clone()));
            Request::new(command, Level::Strong, self.call.deadline)
        };
        let requests = searches.iter().map(request).collect();
        let (results, mut rivals) = (self.reader.steps.send(requests).await, Vec::new());
        for ((taken, mut query), result) in std::mem::take(searches).into_iter().zip(results) {
            let Answer::IndexPage(page) = result?.answer else {
                return Err(unexpected_answer());
            };
            rivals.extend(page.rows.into_iter().map(|it| (taken, it.row.row)));
            if let Some(next) = page.next {
                query.selection.range = query.selection.range.remainder(query.order, next);
                searches.push((taken, query));
            }
        }
        Ok(rivals)
    }

    /// Returns the changes, and the targets that take the same value as an earlier target.
    fn owner_changes(
        &self,
        values: &[Observed],
        writes: &mut [Option<Write>],
    ) -> (OwnerChanges<'a>, BTreeMap<usize, &'a UniqueIndex>) {
        let (mut changes, mut failed) = (OwnerChanges::new(), BTreeMap::new());
        let call: &'a Call = self.call;
        for (at, (current, write)) in values.iter().zip(writes).enumerate() {
            let row = self.row(at);
            for index in call.unique.iter().filter(|it| it.covers(row)) {
                let old = index.owner_of(row, current.value.as_ref());
                let (new, ttl) = match write {
                    Some(write) if write.keeps_ttl && current.value.is_some() => {
                        let now = self.reader.steps.summary.hlc;
                        let new = index.owner_of(row, write.value.as_ref());
                        (new, time_to_live(current.expires_at, now))
                    }
                    Some(write) => {
                        // Apply the default here, so that the row cannot get another one than its owner rows.
                        let default = index.default_ttl.filter(|_| write.value.is_some());
                        write.ttl = write.ttl.or(default);
                        (index.owner_of(row, write.value.as_ref()), write.ttl)
                    }
                    None if call.registers_owners => {
                        let now = self.reader.steps.summary.hlc;
                        (old.clone(), time_to_live(current.expires_at, now))
                    }
                    None => continue,
                };
                let expires = ttl.is_some() || current.expires_at != Hlc::ZERO;
                let renews = expires && !self.reader.steps.broken(Mutant::OwnerNotRenewed);
                if write.is_some() && old == new && !renews {
                    continue;
                }
                let unchanged = || OwnerChange {
                    index,
                    taker: None,
                    releasers: Vec::new(),
                };
                if let Some(old) = old.filter(|it| Some(it) != new.as_ref()) {
                    let change = changes.entry(old).or_insert_with(unchanged);
                    change.releasers.push(row.clone());
                }
                if let Some(new) = new {
                    let change = changes.entry(new).or_insert_with(unchanged);
                    if change.taker.get_or_insert((at, owner_ttl(ttl))).0 != at {
                        failed.insert(at, index);
                    }
                }
            }
        }
        (changes, failed)
    }

    /// The write of an owner row that now names `owner`, unless the transaction fails.
    fn owner_write(
        &self,
        change: &OwnerChange<'_>,
        owner: Option<&Row>,
        current: &Observed,
    ) -> Option<Write> {
        let Some((taker, ttl)) = change.taker else {
            // A duplicate from before the index can give up a value that another row owns.
            let is_released = change.releasers.contains(owner?)
                || self.reader.steps.broken(Mutant::ForeignOwnerReleased);
            return is_released.then_some(Write::new(None, None));
        };
        let row = self.row(taker);
        let is_current = owner == Some(row) && ttl.is_none() && current.expires_at == Hlc::ZERO;
        let value = Some(row.as_bytes().clone());
        (!is_current).then_some(Write::new(value, ttl))
    }

    /// Makes distinct rows targets and reads them, unless they already are targets.
    async fn add_targets(
        &mut self,
        rows: impl Iterator<Item = Row>,
        values: &mut Vec<Observed>,
    ) -> Result<(), Refusal> {
        let first = self.targets.len();
        for row in rows {
            if self.targets.iter().all(|it| it.row != row) {
                self.targets.push(Target {
                    writes: row.is_internal(),
                    row,
                    reads: true,
                    reads_expiry: true,
                });
            }
        }
        values.extend(self.read(first..self.targets.len()).await?);
        Ok(())
    }

    /// The value that a target has if the transaction commits.
    fn value_after<'v>(
        &self,
        row: &Row,
        values: &'v [Observed],
        writes: &'v [Option<Write>],
    ) -> Option<&'v Bytes> {
        let at = self.targets.iter().position(|it| it.row == *row)?;
        match writes.get(at) {
            Some(Some(write)) => write.value.as_ref(),
            _ => values[at].value.as_ref(),
        }
    }
}
