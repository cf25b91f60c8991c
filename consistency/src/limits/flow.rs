//! The sizes and times of flow control between nodes. [`crate::flow`] defines the terms.

use std::time::Duration;

/// The size up to which a vote, request or reply is urgent, in bytes. It takes 3 ms at 10 Mbit/s.
pub(crate) const URGENT_BYTES_MAX: usize = 4 << 10;

/// The bytes by which urgent messages may exceed the window, so that a burst of them does not wait for the window to grow.
pub(crate) const URGENT_HEADROOM_BYTES: usize = 256 << 10;

/// How many bytes of another class a link sends for each byte of bulk data, if both classes wait.
pub(crate) const BULK_COST: u64 = 3;

/// The most forwarded requests that pass a large one. The receiver can tell duplicates only among the last `SERVED_FORWARDS_MAX`.
pub(crate) const PASSING_FORWARDS_MAX: usize = super::SERVED_FORWARDS_MAX / 4;

/// The window of a new link, in bytes. It is above TCP's first window, and takes 52 ms at 10 Mbit/s.
pub(crate) const FIRST_WINDOW_BYTES: usize = 64 << 10;

/// The smallest window between regions, in bytes.
pub(crate) const LEAST_WINDOW_BYTES: usize = 32 << 10;

/// The smallest window within a region, in bytes. There, a delay is more often a busy CPU than a full link. It takes 8 ms at 1 Gbit/s.
pub(crate) const REGION_WINDOW_BYTES: usize = 1 << 20;

/// The largest window, in bytes. It fills a link of 250 ms and 100 Mbit/s, and leaves room for urgent messages in HTTP/2's window.
pub(crate) const WINDOW_BYTES_MAX: usize = (4 << 20) - 2 * URGENT_HEADROOM_BYTES;

/// The bytes that a window has beyond its measured need. They make links that share a bottleneck converge to equal shares.
pub(crate) const WINDOW_STEP_BYTES: usize = 8 << 10;

/// The least queueing in the network that a window aims at. It exceeds the usual scheduling delays of both nodes.
pub(crate) const LEAST_QUEUEING: Duration = Duration::from_millis(20);

/// The shortest time for which a link must have a queue before its window shrinks.
pub(crate) const WINDOW_PERIOD_MIN: Duration = Duration::from_millis(200);

/// The interval at which a link measures its base again, in seconds. That costs a full link about 3% of its capacity.
pub(crate) const EPOCH_S: u64 = 10;

/// The most that a backlog in TCP may stretch a link's round trip. A retransmission that is lost again takes three round trips.
pub(crate) const BACKLOG_TRIPS: u32 = 3;

/// The bytes in flight from which large messages crowd a connection. It is about TCP's first window.
pub(crate) const CROWDED_BYTES: usize = 16 << 10;

/// The interval at which the bypass measures the round trip while the main connection is crowded.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The number of parts that fill a window.
pub(crate) const PARTS_PER_WINDOW: usize = 16;

/// The largest part of a message, in bytes. It takes 5 ms at 100 Mbit/s.
pub(crate) const PART_BYTES_MAX: usize = 64 << 10;

/// The size in bytes from which a shared frame takes no further message. A peer handles no message of a frame until the whole frame has
/// arrived, so a larger frame would add latency on a slow link.
pub(crate) const SHARED_FRAME_BYTES: usize = 16 << 10;

/// The time after which the next frame gets a mark, however few bytes were sent.
pub(crate) const MARK_INTERVAL: Duration = Duration::from_millis(100);

/// The least lag of a message that has to wait for the window.
pub(crate) const LEAST_LAG: Duration = Duration::from_millis(10);

/// The longest wait of a large vote, or answer to a read, for its first byte to be sent. It leaves time within the default deadline.
pub(crate) const VOTE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The memory that a queued message takes besides its contents, in bytes.
pub(crate) const QUEUED_MESSAGE_BYTES: usize = 512;

/// The most memory of one link's queues, in bytes. Further messages are dropped, which the core tolerates.
pub const LINK_QUEUE_BYTES_MAX: usize = 32 << 20;

/// The memory of a link's queues from which it drops large requests, in bytes.
pub(crate) const VALUE_QUEUE_BYTES_MAX: usize = 30 << 20;

/// The memory of a link's queues from which it drops bulk data, in bytes. It leaves room for the replies to all pulls of a peer.
pub(crate) const BULK_QUEUE_BYTES_MAX: usize = 22 << 20;

/// The memory of a link's queues from which it drops pushes, in bytes. The peer pulls their entries later.
pub(crate) const PUSH_QUEUE_BYTES_MAX: usize = 12 << 20;

/// The time for which a replica remembers a link's lag. It is the longest deadline of a request.
pub(crate) const LAG_KEPT: Duration = Duration::from_secs(60);

/// The time for which a reported lag counts as the link's current one. A busy link reports several times in each round trip.
pub(crate) const LAG_CURRENT: Duration = Duration::from_secs(2);

/// The lag of requests from which a link counts as saturated.
pub(crate) const SATURATED_LAG: Duration = Duration::from_millis(100);

/// The bytes that a strong write counts besides its values, for its headers and its key.
pub(crate) const WRITE_OVERHEAD_BYTES: usize = 512;

/// The bytes that a node's strong writes of one class may always fill, even on saturated links.
pub(crate) const SATURATED_WRITE_BYTES_MIN: usize = 64 << 10;

/// The windows that a node's strong writes of one class may fill on links that are not saturated. It limits a burst that arrives before
/// the first report.
pub(crate) const WRITE_WINDOWS: usize = 8;

/// The bytes that a node's strong writes of one class may always fill on links that are not saturated.
pub(crate) const WRITE_BYTES_MIN: usize = 2 << 20;
