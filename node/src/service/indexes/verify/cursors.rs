//! The positions of the verifications on this node.
//!
//! A position contains a row's key, which the caller may not be allowed to read, or which must stay in its region. The node therefore keeps
//! each position in memory, and gives out only a random *handle* for it.

use std::collections::VecDeque;
use std::sync::Mutex;

use bytes::Bytes;
use hansa_consistency::index::IndexId;

use crate::lock::lock;

/// The most positions of one kind that a node keeps. A verification in progress uses two of them.
const CURSORS_MAX: usize = 256;

/// The positions of one kind, oldest first.
#[derive(Default)]
pub(super) struct Positions<P>(Mutex<VecDeque<Cursor<P>>>);

struct Cursor<P> {
    handle: Bytes,
    /// The handle of the previous page. It stays valid until this one is used, so that a caller can repeat a page.
    previous: Bytes,
    index: IndexId,
    position: P,
}

impl<P: Clone + Default> Positions<P> {
    /// The position of a handle. An empty handle stands for the first page.
    pub(super) fn resume(&self, index: IndexId, handle: &Bytes) -> Option<P> {
        if handle.is_empty() {
            return Some(P::default());
        }
        let mut all = lock(&self.0);
        let is_wanted = |it: &&Cursor<P>| it.handle == handle && it.index == index;
        let cursor = all.iter().find(is_wanted)?;
        let (previous, position) = (cursor.previous.clone(), cursor.position.clone());
        all.retain(|it| it.handle != previous);
        Some(position)
    }

    /// Stores the position that follows the page `previous`, and returns its handle.
    pub(super) fn save(&self, index: IndexId, previous: Bytes, position: P) -> Bytes {
        let handle = Bytes::copy_from_slice(&rand::random::<[u8; 8]>());
        let mut all = lock(&self.0);
        if all.len() == CURSORS_MAX {
            all.pop_front();
        }
        all.push_back(Cursor {
            handle: handle.clone(),
            previous,
            index,
            position,
        });
        handle
    }
}
