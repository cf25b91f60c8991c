//! Restores the caps that reject or drop requests. The final checks send many requests at once, and need an answer to each.
//!
//! They also have the usual deadline, which pulls of one entry per round trip would exceed after a burst of reordered entries.

use hansa_consistency::event::Event;
use hansa_consistency::replica::BatchSizes;

use super::World;

impl World {
    /// Gives these caps and the size of pulls their defaults, at the running nodes and for later restarts. No duplicate of a forwarded request may be in
    /// flight, because a node that has evicted the request would serve it again.
    pub(in crate::sim) fn restore_request_caps(&mut self) {
        self.sizes.batches.pull_bytes = BatchSizes::default().pull_bytes;
        let (caps, defaults) = (&mut self.sizes.batches.caps, BatchSizes::default().caps);
        caps.open_requests = defaults.open_requests;
        caps.row_queue = defaults.row_queue;
        caps.uncommitted_entries = defaults.uncommitted_entries;
        caps.uncommitted_bytes = defaults.uncommitted_bytes;
        caps.served_forwards = defaults.served_forwards;
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.deliver(id, Event::Resize(Box::new(self.sizes.batches)));
        }
    }
}
