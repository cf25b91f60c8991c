//! The limits of transactions (`transaction.rs`).

/// Items in one transaction. Each item costs two strong operations. DynamoDB has the same limit.
pub const TRANSACTION_ITEMS_MAX: usize = 100;

/// Rows that the node can pass to one transaction. The DynamoDB endpoint adds up to three rows to each item, and four to the transaction.
pub(crate) const TRANSACTION_TARGETS_MAX: usize = 4 * TRANSACTION_ITEMS_MAX + 4;

/// Bytes of all keys and values in one transaction, as in DynamoDB.
pub const TRANSACTION_BYTES_MAX: usize = 4 << 20;

/// Transactions that commit in one attempt. Each adds a version to the intents of the rows that they share.
pub(crate) const GROUP_MEMBERS_MAX: usize = 128;

/// Rows of those transactions, unless the first one alone has more. The record lists all of them.
pub(crate) const GROUP_ROWS_MAX: usize = 512;

/// Bytes that those transactions write, unless the first one alone writes more. The intents of several groups then fit on one row.
pub(crate) const GROUP_BYTES_MAX: usize = INTENT_BYTES_MAX / 4;

/// Bytes of the values that those transactions read, unless the first one alone reads more. Two copies of them fit into the largest
/// charge of a node's memory budget.
pub(crate) const GROUP_READ_BYTES_MAX: usize = 12 << 20;

/// Bytes of the hot rows that all lanes of a node's queue remember. Beyond it, the next call makes the lanes forget them, which costs only
/// time.
pub(crate) const HOT_BYTES_MAX: usize = 4 << 20;

/// Bytes that are counted for a hot row besides its key.
pub(crate) const HOT_ROW_BYTES: usize = 192;

/// Milliseconds that a function's run can take, and still get its rows reserved for the next run. Other writers of these rows wait
/// meanwhile, and their default deadline is five seconds.
pub(crate) const RESERVED_RUN_MS_MAX: u64 = 2000;

/// Milliseconds for which a transaction's record answers retries. It is far longer than any call.
pub const RECORD_TTL_MS: u64 = 600_000;

/// Intents on one row. Every message about the row contains all of them.
pub(crate) const INTENTS_MAX: usize = 32;

/// Bytes of the values in one row's intents. Intents thus add at most one value of the maximum size to a message.
pub(crate) const INTENT_BYTES_MAX: usize = super::VALUE_BYTES_MAX;

/// Claims on one row. The oldest are kept, because only they can be next.
pub(crate) const CLAIMS_MAX: usize = 32;

/// The shortest unit of time, in milliseconds (`transaction/time_unit.rs`). It leaves room for pauses and disks on a fast link.
pub(crate) const UNIT_MS_MIN: u64 = 250;

/// The longest unit, in milliseconds. The intents and claims of a crashed node block rows until they time out.
pub(crate) const UNIT_MS_MAX: u64 = 1000;

/// Units for which a claim lasts. A waiting request renews its claim after half of them.
pub(crate) const CLAIM_UNITS: u32 = 8;

/// Units for which an acceptor holds the intent of a small transaction before it starts recovery. A live coordinator removes its intents
/// within about five round trips.
pub(crate) const INTENT_UNITS: u32 = 8;

/// The same timeout for a group that takes turns with other nodes. Its finish should wait for the node's next turn.
pub(crate) const HOT_INTENT_UNITS: u32 = 12;

/// Units before an intent's timeout at which its finish stops waiting for another operation on its row. The rest of the cleanup must fit
/// into them.
pub(crate) const FINISH_UNITS: u32 = 5;

/// The upper limit of an intent's stored timeout, in milliseconds.
pub(crate) const INTENT_TIMEOUT_MS_MAX: u64 = 20_000;

/// Written bytes that add one millisecond to an intent's timeout. This allows for a link of 4 Mbit/s.
pub(crate) const INTENT_BYTES_PER_MS: u64 = 512;

/// Milliseconds between two searches for intents that have timed out.
pub(crate) const INTENT_SEARCH_MS: u64 = 100;

/// Milliseconds by which the pause of a request can grow while it keeps meeting locks. A released row is thus noticed soon.
pub(crate) const LOCK_BACKOFF_MS_MAX: u64 = 100;

/// The units of time that a node waits for a transaction that it has forwarded. The owner may still have to take turns with other nodes.
pub(crate) const FORWARD_UNITS: u32 = 12;

/// The contended rows whose owner, or whose latest caller, a node remembers. Further rows take turns.
pub(crate) const OWNED_ROWS_MAX: usize = 256;
