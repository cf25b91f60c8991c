//! The levels of change streams.

/// The point at which a change stream delivers a change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ChangeLevel {
    /// When the change is visible in this region.
    Eventual,
    /// Level `eventual` with the option `order_by_key`: a failed node does not hold back the changes of its region's other nodes.
    EventualByKey,
    /// When the replicas in every region hold the change, except for a minority that is far behind.
    Stable,
    /// Level `stable` with the option `writers_only`: when a majority of the replicas in every region that writes holds the change.
    StableInWriters,
    /// When this region knows that the version is chosen, unless a newer chosen version of the row was already delivered.
    Strong,
}

impl ChangeLevel {
    /// Whether a change is delivered as soon as it is visible in this region.
    pub fn is_eventual(self) -> bool {
        matches!(self, ChangeLevel::Eventual | ChangeLevel::EventualByKey)
    }

    /// Whether changes have the same order at every node.
    pub fn is_stable(self) -> bool {
        matches!(self, ChangeLevel::Stable | ChangeLevel::StableInWriters)
    }
}
