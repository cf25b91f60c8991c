//! The constants that the core uses directly, so that the simulator cannot lower them.
//!
//! A limit that ends a page, a batch or a list belongs in `BatchSizes` or `Caps`, because a simulated run has too few rows to reach its
//! production value. `cargo xtask tidy` requires every other size or maximum to be in this table. `tests/integration/caps.rs` exceeds the
//! production values of some of them.
//!
//! | Constants | Reason |
//! | --- | --- |
//! | `GAPS_MAX`, `CAUSE_NODES_MAX`, `PROPOSERS_MAX`, `GROUPS_KEPT_MAX`, `COLLECTED_VERSION_MAX`, `INTENTS_MAX`, `INTENT_BYTES_MAX`, `CLAIMS_MAX`, `DECIDERS_PER_REGION`, `REPLICAS_MIN` | They shape stored values that all nodes must interpret alike. |
//! | `PAGES_MAX`, `SKETCH_SYMBOLS_MAX`, `SKETCH_MESSAGE_SYMBOLS_MAX`, `REPAIR_SYMBOLS_MAX`, `EXCHANGE_GROUPS`, `NUMBER_DIGITS_MAX`, `JSON_DEPTH_MAX`, `REGIONS_MAX`, `TOKEN_BYTES_MAX`, `CURSOR_NODES_MAX` | They are part of the stored or wire format. |
//! | `KEY_BYTES_MAX`, `VALUE_BYTES_MAX`, `ELEMENT_BYTES_MAX`, `ATOMIC_CHANGES_MAX`, `ATOMIC_BYTES_MAX`, `BUNDLE_BYTES_MAX`, `SIBLINGS_MAX`, `SIBLINGS_BYTES_MAX`, `SCAN_ROWS_MAX` | They limit requests, and clients depend on them. |
//! | `INDEX_FIELDS_MAX`, `MATCH_BYTES_MAX`, `ORDER_BYTES_MAX`, `POINTER_BYTES_MAX`, `OWNER_CHANGES_MAX`, `TRANSACTION_TARGETS_MAX`, `TRANSACTION_BYTES_MAX` | They limit indexes and transactions, and clients depend on them. |
//! | `GROUP_OPERATIONS_MAX`, `HANDED_MAX`, `SEQ_MAX` | They validate the messages of peers, whose caps may be higher. |
//! | `RECENT_ANSWERS_MAX`, `RECENT_SESSIONS_MAX`, `FOREIGN_REQUEST_IDS_MAX`, `RANGE_SLOTS_MAX` | They are the defaults of adjustable sizes, which replace them before the first step. |
//! | `TRANSFER_PAGE_BYTES`, `HISTORY_PAGE_FACTOR`, `TRANSFER_ROW_BYTES`, `PAGE_BYTES_MIN`, `COLLECT_ROW_BYTES`, `RECOVERY_HALVINGS_MAX`, `RECOVERY_WINDOW_FACTOR` | They bound or scale an adjustable size. |
//! | `SCAN_BYTES_MAX`, `PAGE_BYTES`, `STRONG_PAGE_ROWS` | They end a page outside the replica, where the caller's limit on rows takes the same path. |
//! | `GROUPS_AWAY_MAX`, `GROUPS_AWAY_AT_ONCE` | They are already small. |
//! | `COMBINE_BYTES_MAX` | The largest possible batch fits, so no node reaches it. |
//! | `PINGS_KEPT`, `CLOCK_SAMPLES_MAX`, `REPAIR_LAG_MAX` | A low value would make healthy peers look silent or behind. |
//! | `STALL_MAX`, `RECOVERY_MAX` | They specify availability, and no replica reads them. |
//! | `REQUEST_ID_LINK_BYTES_MIN`, `REQUEST_IDS_PER_PAGE`, `RIVALS_AT_ONCE` | They belong to links and transaction coordinators, which are outside the replica. |
//! | `URGENT_BYTES_MAX`, `URGENT_HEADROOM_BYTES`, `PASSING_FORWARDS_MAX`, `FIRST_WINDOW_BYTES`, `LEAST_WINDOW_BYTES`, `REGION_WINDOW_BYTES`, `WINDOW_BYTES_MAX`, `WINDOW_STEP_BYTES`, `BACKLOG_TRIPS`, `CROWDED_BYTES`, `PARTS_PER_WINDOW`, `PART_BYTES_MAX`, `SHARED_FRAME_BYTES`, `VOTE_WAIT_MAX`, `QUEUED_MESSAGE_BYTES`, `LINK_QUEUE_BYTES_MAX`, `VALUE_QUEUE_BYTES_MAX`, `BULK_QUEUE_BYTES_MAX`, `PUSH_QUEUE_BYTES_MAX`, `WRITE_OVERHEAD_BYTES`, `SATURATED_WRITE_BYTES_MIN`, `WRITE_WINDOWS`, `WRITE_BYTES_MIN` | They belong to flow control, which tests reach with large messages on a link of limited rate. |
//! | `GROUP_MEMBERS_MAX`, `GROUP_ROWS_MAX`, `GROUP_BYTES_MAX` | They end a group of transactions outside the replica. `tests/integration/contended/sale.rs` exceeds each of them. |
//! | `GROUP_READ_BYTES_MAX` | It ends a group whose values a node charges to its memory budget. `node/src/grpc/tests/transactions.rs` exceeds it. |
//! | `PAGE_ROWS_MAX`, `PINS_MAX`, `REPLACED_MAX`, `RECORD_ATTEMPTS_MAX`, `EPOCHS_MAX`, `EARLIER_RESTORES_MAX`, `DISCARDED_AT_ONCE` | They belong to the link of edge sites, which is outside the replica. |
//! | `SMALL_ROW_BYTES` | It decides only which rows of an endpoint a full disk accepts. |
//! | `TURNS_MAX`, `HOT_ROWS_MAX`, `HOT_BYTES_MAX`, `HOT_ROW_BYTES`, `LANES_KEPT`, `PRIORITIES_MAX`, `WASTED_TURNS_MAX`, `OWNED_ROWS_MAX` | They limit only the hints by which transactions take turns. |
//! | `TABLE_KEY_BYTES`, `ITEM_OVERHEAD` | They scale adjustable caps. A table takes the same path whether its rows or its bytes have filled it. |
//! | `ROW_OVERHEAD` | It scales the size of an index of expiry times, which the caller chooses. |
//! | `LATER_DOUBTS_MAX` | Beyond it, a session is told of a loss only afterward, as after a restart. |
//! | `DOUBLED_MAX`, `YIELDS_MAX` | They only schedule the recovery of a transaction. `tests/integration/contended/overload.rs` runs slow recoveries. |
//! | `REQUEST_ID_CACHE_BYTES` | With a small cache, a step would evict the tables on which its prediction relies. |
//! | `TASK_RANGES_MAX`, `RANGE_BYTES_MAX`, `RANGE_RECORDS_FIRST` | They limit only predictions, on which no result depends. |
//! | `REPAIR_ROWS_NAMED`, `NAMED_ITEMS_MAX` | They limit only the examples in a report or an error message. |
//! | `COLLECT_TRIES_MAX`, `ROUNDS_MAX`, `REPAIR_TRIES_MAX`, `TRIES_MAX`, `VALIDATIONS_MAX`, `DOUBTS_MAX`, `DELEGATE_MISSES_MAX`, `OWNER_ATTEMPTS_MAX`, `OWNER_ASKED_MAX` | They count attempts, and not items. |
//! | `BUCKETS`, `BUCKET_KEYS`, `AVERAGE_KEYS_MAX`, `BUFFERED_ITEMS_MAX`, `UNORDERED_MAX`, `INLINE_KEYS`, `LIST_ITEMS_RESERVED_MAX`, `ENCODED_TYPICALLY`, `TRAILING_BYTES`, `USUAL_FIELD_BYTES`, `SPAN_BYTES`, `PROBED_FRACTION` | They tune data structures and allocations. |
//! | `HEAD`, `ENTRY_HEAD`, `TAG_AT`, `STAMP_BYTES`, `VERSION_BYTES`, `SYMBOL_BYTES`, `ENTRY_BYTES`, `MARKER_BYTES`, `DENSE_FROM`, `RANK_MAX`, `STRONG_NUMBER_MAX`, `START_STEP_MAX`, `APART_MAX` | They describe encodings and ranges of numbers, and are not limits on work. |
