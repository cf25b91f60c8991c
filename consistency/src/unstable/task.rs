//! Background work that a step returns to its caller, so that the caller can load the records first.

use bytes::Bytes;

/// A timer that is due and that scans the store.
///
/// Two equal tasks do the same work, so it is enough to run one of them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub struct BackgroundTask(pub(crate) TaskKind);

impl BackgroundTask {
    /// The kind of work, for logs and tests.
    #[doc(hidden)]
    pub fn name(&self) -> &'static str {
        match self.0 {
            TaskKind::Collect => "collect_task",
            TaskKind::Move => "move_task",
            TaskKind::Repair => "repair_task",
            TaskKind::Slots(_) => "slots_task",
        }
    }
}

/// The work of a task.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TaskKind {
    /// Continues tombstone collection.
    Collect,
    /// Continues rebalancing.
    Move,
    /// Reads the next rows for repair to compare.
    Repair,
    /// Continues the scan for unsettled slots after a restart, from this key.
    Slots(Bytes),
}
