//! The levels of change streams.

use crate::replica;

/// The point at which a change stream delivers a change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ChangeLevel {
    /// When the change is visible in this region.
    Eventual,
    /// When the replicas in every region hold the change, except for a minority that is far behind.
    Stable,
    /// Level `stable` with the option `writers_only`: when a majority of the replicas in every region that writes holds the change.
    StableInWriters,
    /// When this region knows that the version is chosen, unless a newer chosen version of the row was already delivered.
    Strong,
}

impl ChangeLevel {
    /// Whether changes have the same order at every node.
    pub fn is_stable(self) -> bool {
        matches!(self, ChangeLevel::Stable | ChangeLevel::StableInWriters)
    }
}

impl From<replica::ChangeLevel> for ChangeLevel {
    fn from(level: replica::ChangeLevel) -> ChangeLevel {
        match level {
            replica::ChangeLevel::Eventual => ChangeLevel::Eventual,
            replica::ChangeLevel::Stable => ChangeLevel::Stable,
            replica::ChangeLevel::Strong => ChangeLevel::Strong,
        }
    }
}
