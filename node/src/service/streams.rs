//! Change streams and named consumers.

pub(super) mod changes;
mod consumers;

use self::changes::ChangeStreams;
use self::consumers::Members;
use super::Edge;

/// The part of an [`Edge`] that serves change streams and consumers.
#[derive(Default)]
pub(super) struct StreamState {
    changes: ChangeStreams,
    members: Members,
}

impl Edge {
    /// Wakes the calls that wait for changes, so that they notice when the node stops accepting clients.
    pub(super) fn wake_waiting_streams(&self) {
        self.streams.changes.closing.notify_waiters();
    }
}
