//! Change streams and named consumers.
//!
//! A *change* reports a new version of a row. Clients can read the changes of a keyspace in two ways:
//!
//! - With a *change stream*, the client keeps its own position, a *cursor*, which is valid on every node.
//! - With a *named consumer*, the cluster stores the position, divides the work among workers, and redelivers each
//!   change until a worker acknowledges it.
//!
//! Consumers are built on change streams, so read `streams/changes.rs` first and then `streams/consumers.rs`. See
//! `docs/build/change-streams.md` for the user's view.

pub(super) mod changes;
pub(super) mod consumers;

use std::sync::Mutex;

use self::changes::ChangeStreams;
use self::consumers::Members;
use super::Service;

/// The part of a [`Service`] that serves change streams and consumers.
#[derive(Default)]
pub(super) struct StreamState {
    changes: ChangeStreams,
    members: Members,
    /// The warnings about consumers, as of the last time that the node read all consumers.
    consumer_warnings: Mutex<Vec<String>>,
}

impl Service {
    /// Wakes the calls that wait for changes, so that they notice when the node stops accepting clients.
    pub(super) fn wake_waiting_streams(&self) {
        self.streams.changes.closing.notify_waiters();
    }
}
