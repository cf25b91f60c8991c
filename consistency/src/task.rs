//! Background work that the replica returns to its caller instead of running it immediately. The caller can then load the records that
//! the work needs before it runs the work.

use bytes::Bytes;

/// Background work that is due and that scans the store.
///
/// Two equal tasks do the same work, so it is enough to run one of them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackgroundTask(pub(crate) TaskKind);

impl BackgroundTask {
    /// The kind of work, for logs and tests.
    pub fn name(&self) -> &'static str {
        match self.0 {
            TaskKind::Collect => "collect_task",
            TaskKind::Index { .. } => "index_task",
            TaskKind::Move => "move_task",
            TaskKind::Repair => "repair_task",
            TaskKind::Slots(_) => "slots_task",
        }
    }

    /// Whether the work can add more than a few bytes to the store. The caller may drop such a task while its disk is full, because the
    /// replica's periodic maintenance schedules the task again.
    pub fn adds_data(&self) -> bool {
        self.0 == TaskKind::Index { may_backfill: true }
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
    /// Continues the scan after a restart, from this key, for rows with an accepted value that is not known to be chosen.
    Slots(Bytes),
    /// Continues the sweep of an index, or its backfill.
    Index { may_backfill: bool },
}
