//! Checks that each update is shown for as long as it lives, and not after it has expired or was deleted.
//!
//! The increments of a counter are distinct powers of two, so a total shows which increments it contains. All rules use real time,
//! and allow for the largest permitted difference between clocks.

use std::collections::BTreeMap;

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_consistency::request::Level;

const CLOCK_ERROR_US: u64 = CLOCKS_APART_MAX_MS * 1000;

/// The completion time of an operation whose outcome is unknown, which can take effect at any later time.
pub(super) const NEVER: u64 = u64::MAX;

/// What an operation does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Adds this bit to a counter.
    Increment(i64),
    /// Adds an element.
    Add,
    /// Deletes a counter or removes an element.
    Delete,
    /// Deletes all rows of the partition key.
    Clear,
    Read,
    /// A read after all replicas have converged.
    FinalRead,
}

/// An operation that was applied or may have been applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) client: usize,
    pub(super) level: Level,
    pub(super) keyspace: KeyspaceId,
    pub(super) key: u8,
    /// The sort key or the element. A clear ignores it.
    pub(super) row: u8,
    pub(super) kind: Kind,
    pub(super) invoked_us: u64,
    pub(super) completed_us: u64,
    /// The total that the reply showed. For an element, 1 if it is in the set and 0 otherwise.
    pub(super) shown: Option<i64>,
}

impl Operation {
    /// The bit that an update sets in [`Operation::shown`].
    fn bit(&self) -> Option<i64> {
        match self.kind {
            Kind::Increment(bit) => Some(bit),
            Kind::Add => Some(1),
            Kind::Delete | Kind::Clear | Kind::Read | Kind::FinalRead => None,
        }
    }

    fn deletes(&self) -> bool {
        matches!(self.kind, Kind::Delete | Kind::Clear)
    }

    /// Whether the guarantees of the levels require this operation to observe `earlier`.
    fn must_observe(&self, earlier: &Operation) -> bool {
        let in_session = self.client == earlier.client && self.level >= Level::Session;
        // A clear finds its rows at level session, whatever its own level.
        let is_strong = |it: &Operation| it.level == Level::Strong && it.kind != Kind::Clear;
        earlier.completed_us < self.invoked_us
            && (self.kind == Kind::FinalRead
                || in_session
                || (is_strong(self) && is_strong(earlier)))
    }
}

/// The operations that concern one row, in the order of their invocation.
struct RowHistory<'a> {
    operations: Vec<&'a Operation>,
    /// [`NEVER`] if the row has no time to live.
    ttl_us: u64,
}

impl RowHistory<'_> {
    fn updates(&self) -> impl Iterator<Item = &Operation> {
        let operations = self.operations.iter().copied();
        operations.filter(|it| it.bit().is_some())
    }

    fn deletions(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().copied().filter(|it| it.deletes())
    }

    /// Whether the update cannot have expired at this time.
    fn lives_at(&self, update: &Operation, at_us: u64) -> bool {
        at_us.saturating_add(CLOCK_ERROR_US) < update.invoked_us.saturating_add(self.ttl_us)
    }

    /// The time by which the update has expired on all clocks. Later increments keep an increment alive.
    fn expired_by(&self, update: &Operation) -> u64 {
        let own_end = |it: &Operation| {
            let end = it.completed_us.saturating_add(self.ttl_us);
            end.saturating_add(CLOCK_ERROR_US)
        };
        let mut end = own_end(update);
        for other in self.updates().filter(|it| it.kind != Kind::Add) {
            if other.invoked_us <= end {
                end = end.max(own_end(other));
            }
        }
        end
    }

    fn must_show(&self, read: &Operation, update: &Operation) -> bool {
        let may_cancel = |deletion: &Operation| {
            deletion.invoked_us <= read.completed_us && deletion.completed_us >= update.invoked_us
        };
        read.must_observe(update)
            && self.lives_at(update, read.completed_us)
            && !self.deletions().any(may_cancel)
    }

    fn may_show(&self, read: &Operation, update: &Operation) -> bool {
        let cancels = |deletion: &Operation| {
            deletion.must_observe(update)
                && self.lives_at(update, deletion.completed_us)
                && read.must_observe(deletion)
        };
        update.invoked_us <= read.completed_us
            && read.invoked_us <= self.expired_by(update)
            && !self.deletions().any(cancels)
    }

    fn violation(&self, read: &Operation) -> Option<String> {
        let shown = read.shown?;
        let is_shown = |update: &Operation| update.bit().is_some_and(|bit| shown & bit != 0);
        let mut updates = self.updates();
        if let Some(update) = updates.find(|it| !is_shown(it) && self.must_show(read, it)) {
            return Some(format!("{read:?} lacks the live update {update:?}"));
        }
        let allowed = self.updates().filter(|it| self.may_show(read, it));
        let allowed = allowed.filter_map(Operation::bit);
        let excess = allowed.fold(shown, |rest, bit| rest & !bit);
        (excess != 0).then(|| {
            format!("{read:?} shows the updates {excess:#b}, which have expired, were deleted or were never made")
        })
    }
}

/// Returns the violations. `operations` must be in the order of their invocation.
pub(super) fn check(operations: &[Operation], ttl_us: u64) -> Vec<String> {
    let mut by_key = BTreeMap::<_, Vec<&Operation>>::new();
    for operation in operations {
        let key = (operation.keyspace, operation.key);
        by_key.entry(key).or_default().push(operation);
    }
    let mut violations = Vec::new();
    for of_key in by_key.values() {
        let last_row = of_key.iter().map(|it| it.row).max().unwrap_or(0);
        for row in 0..=last_row {
            let of_row = of_key.iter().copied();
            let of_row = of_row.filter(|it| it.row == row || it.kind == Kind::Clear);
            let history = RowHistory {
                operations: of_row.collect(),
                ttl_us,
            };
            let mut reads = history.operations.iter();
            violations.extend(reads.find_map(|read| history.violation(read)));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks operations of one session, each with its second and what it showed. The time to live is 3 seconds.
    fn is_valid(steps: &[(u64, Kind, Option<i64>)]) -> bool {
        let operation = |&(second, kind, shown): &(u64, Kind, Option<i64>)| Operation {
            client: 0,
            level: Level::Session,
            keyspace: KeyspaceId(1),
            key: 0,
            row: 0,
            kind,
            invoked_us: second * 1_000_000,
            completed_us: second * 1_000_000 + 1,
            shown,
        };
        let operations: Vec<Operation> = steps.iter().map(operation).collect();
        check(&operations, 3_000_000).is_empty()
    }

    #[test]
    fn lifetimes_checker_rejects_early_and_late_expiry() {
        let first = (0, Kind::Increment(1), Some(1));
        let read = |second, total| (second, Kind::Read, Some(total));
        assert!(is_valid(&[first, read(1, 1), read(5, 0)]));
        assert!(!is_valid(&[first, read(1, 0)]));
        assert!(!is_valid(&[first, read(5, 1)]));
        assert!(!is_valid(&[first, (5, Kind::Increment(2), Some(3))]));
        let renewal = (2, Kind::Increment(2), Some(3));
        assert!(is_valid(&[first, renewal, read(5, 3)]));
    }

    #[test]
    fn lifetimes_checker_requires_a_clear_to_delete_only_earlier_updates() {
        let (add, clear) = (|at| (at, Kind::Add, None), (1, Kind::Clear, None));
        let read = |second, found| (second, Kind::Read, Some(found));
        assert!(is_valid(&[add(0), clear, read(2, 0)]));
        assert!(!is_valid(&[add(0), clear, read(2, 1)]));
        assert!(!is_valid(&[clear, add(2), read(3, 0)]));
    }
}
