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

/// Milliseconds that each further transaction of an attempt adds to the timeout of its intents.
pub(crate) const INTENT_MS_PER_MEMBER: u64 = 5;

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

/// Milliseconds for which a claim lasts. A waiting request renews its claim sooner, and a crashed one delays others by this long.
pub(crate) const CLAIM_MS: u64 = 2000;

/// Round trips for which a transaction on a slow link waits before it renews its claims. This is about one turn of another node.
pub(crate) const CLAIM_RENEWAL_TRIPS: u32 = 5;

/// Round trips for which a claim lasts on a slow link. Besides that wait, they cover the claim's reply, an abort and the renewal.
pub(crate) const CLAIM_TRIPS: u32 = 12;

/// Milliseconds for which an acceptor holds the intent of a small transaction before it starts recovery. A live coordinator removes its
/// intents within about five round trips.
pub(crate) const INTENT_TIMEOUT_MS: u64 = 2000;

/// Round trips to a quorum for which an acceptor holds the intent of a small transaction, if they take longer than that timeout.
pub(crate) const INTENT_TIMEOUT_TRIPS: u32 = 8;

/// Milliseconds of a round trip to a quorum above which the link counts as slow, because those round trips exceed that timeout.
pub(crate) const SLOW_TRIP_MS: u64 = INTENT_TIMEOUT_MS / INTENT_TIMEOUT_TRIPS as u64;

/// Milliseconds of a round trip beyond which the timeouts stop growing. The intents and claims of a crashed node block rows until they end.
pub(crate) const SLOW_TRIP_MS_MAX: u64 = 1000;

/// The timeout in milliseconds for a group that takes turns with other nodes. Its finish should wait for the node's next turn.
pub(crate) const INTENT_TIMEOUT_MS_HOT: u64 = 2900;

/// Milliseconds before an intent's timeout at which its finish stops waiting for another operation on its row. The rest of the cleanup
/// must fit into them.
pub(crate) const FINISH_MARGIN_MS: u64 = 1200;

/// The upper limit of an intent's timeout, in milliseconds, for large transactions and slow links.
pub(crate) const INTENT_TIMEOUT_MS_MAX: u64 = 20_000;

/// Milliseconds after which an acceptor starts another recovery of the same intent, at the earliest.
pub(crate) const INTENT_REPEAT_MS: u64 = 4000;

/// Milliseconds up to which that interval doubles with each recovery. It bounds the delay after a long outage has ended.
pub(crate) const INTENT_REPEAT_MS_MAX: u64 = 8000;

/// Milliseconds by which an acceptor can defer a recovery because another node seems to work on the attempt. That node may never finish.
pub(crate) const INTENT_DEFERRAL_MS_MAX: u64 = 10_000;

/// Milliseconds by which each voter of a shard starts a recovery later than the previous one. The first step of a recovery reaches the
/// other regions within this time.
pub(crate) const INTENT_STAGGER_MS: u64 = 250;

/// The same interval for an attempt on which nodes work slowly. A message of an overloaded node can take this long.
pub(crate) const INTENT_SLOW_STAGGER_MS: u64 = 1000;

/// Milliseconds of ballots on an attempt's rows after which the work on it counts as slow. Slow work counts as ended after an equally
/// long time without a ballot.
pub(crate) const INTENT_SLOW_MS: u64 = 4000;

/// Written bytes that add one millisecond to that timeout. This allows for a link of 4 Mbit/s.
pub(crate) const INTENT_BYTES_PER_MS: u64 = 512;

/// Milliseconds between two searches for intents that have timed out.
pub(crate) const INTENT_SEARCH_MS: u64 = 100;

/// Milliseconds by which the pause of a request can grow while it keeps meeting locks. A released row is thus noticed soon.
pub(crate) const LOCK_BACKOFF_MS_MAX: u64 = 100;
