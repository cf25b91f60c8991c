//! The size limits, intervals and timeouts of the core, each with its unit and its reason.

/// Longest partition key plus sort key, bytes. Keys are held in memory by open operations.
pub const KEY_BYTES_MAX: usize = 4096;

/// Longest register value or set element, bytes. One value must fit in one peer message.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// Longest set element, bytes: an element is part of its row's key.
pub const ELEMENT_BYTES_MAX: usize = 4096;

/// Changes of one atomic write, at most. Their rows are read in one step, in which nobody else is served.
pub const ATOMIC_CHANGES_MAX: usize = 100;

/// Names and values of an atomic write, bytes, together: it is one log entry, which is no longer than that of the largest value.
pub const ATOMIC_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// Names and values of the registers of a bundle, bytes, together: every strong write carries all of them.
pub const BUNDLE_BYTES_MAX: usize = 64 << 10;

/// Concurrent values that a `multi` row takes, at most, as far as the node that writes sees. More come together where regions
/// write apart from each other; they are kept, and nothing is added to them.
pub const SIBLINGS_MAX: usize = 32;

/// Bytes of them together, at most, and so the longest value of a `multi` row: what all regions write apart from each other is no
/// more than a register may hold, so it fits wherever one does.
pub const SIBLINGS_BYTES_MAX: usize = VALUE_BYTES_MAX / REGIONS_MAX;

/// How far the clocks of two nodes may differ, milliseconds: each within [`CLOCK_AHEAD_MAX_MS`] of a third. What ends within
/// this time may have been seen expired elsewhere.
pub const CLOCKS_APART_MAX_MS: u64 = 2 * CLOCK_AHEAD_MAX_MS;

/// Shortest time to live, milliseconds: what lives for less may end elsewhere before it was written.
pub const TTL_MS_MIN: u64 = CLOCKS_APART_MAX_MS;

/// Longest time to live, milliseconds: ten years. Whoever means longer means for ever, and a hybrid clock value holds it.
pub const TTL_MS_MAX: u64 = 10 * 365 * 24 * 60 * 60 * 1000;

/// How far a remote hybrid clock may run ahead of the time that a node goes by, milliseconds.
///
/// Beyond it a message or token is refused: one bad clock must not drag everybody into the future. So far, too, a node's wall
/// clock may differ from those of a majority before the node goes by theirs.
pub const CLOCK_AHEAD_MAX_MS: u64 = 500;

/// Where a clock was set back, time goes on and loses one part in so many until the clock has caught up. What lives for an hour lives
/// for seven minutes more then.
pub const CLOCK_SLOWED: i64 = 10;

/// After a start, writes wait for a majority to tell its clocks for so long at most, milliseconds: until the second heartbeat, should the
/// first one be lost.
pub const CLOCKS_HEARD_MS: u64 = HEARTBEAT_IDLE_MS + 500;

/// They do not wait where the wall clock is at most so far from what the store had reserved, milliseconds: should it be wrong, others
/// would not take what is written for no longer than that.
pub const CLOCK_TRUSTED_MS: u64 = 10_000;

/// Writes wait for a clock that is ahead by no more than this, and are refused by one that is further ahead, milliseconds.
/// Each quick restart puts it ahead by [`CLOCK_RESERVE_MS`].
pub const CLOCK_WAITED_MS: u64 = 2000;

/// How far ahead of the newest issued stamp the clock is reserved durably, milliseconds.
///
/// A restart resumes at the reserved bound, so a stamp is never issued twice. Well below
/// [`CLOCK_AHEAD_MAX_MS`]: else the peers of a node that restarts quickly would refuse its clock.
pub const CLOCK_RESERVE_MS: u64 = 250;

/// Strong operations combined under one ballot, at most.
pub const GROUP_OPERATIONS_MAX: usize = 32;

/// Strong operations that may wait for one row at one coordinator; more are refused as overloaded.
pub const ROW_QUEUE_MAX: usize = 1024;

/// Requests a replica holds open at once; more are refused as overloaded.
pub const OPEN_REQUESTS_MAX: usize = 65_536;

/// Sessions whose latest request id one strong row remembers.
pub const DEDUP_SESSIONS_MAX: usize = 1024;

/// The highest strong version of a row that tombstone collection removes. New rows of a shard start above the versions of its removed
/// rows, so this limit leaves each of them more than a billion strong writes.
pub(crate) const COLLECTED_VERSION_MAX: u32 = 3 << 30;

/// The average number of request IDs in a full stored page. A table up to this size is stored and sent as part of its value, because a
/// separate record or a difference would save little.
pub(crate) const REQUEST_IDS_PER_PAGE: usize = 8;

/// The size of one generation of cached tables of request IDs, in encoded bytes: 64 full tables. The acceptor has a cache of two
/// generations, and all outgoing links share another.
pub(crate) const REQUEST_ID_CACHE_BYTES: usize = 4 << 20;

/// The smallest share of [`REQUEST_ID_CACHE_BYTES`] that one link gets: two full tables.
pub(crate) const REQUEST_ID_LINK_BYTES_MIN: usize = 128 << 10;

/// Entries in one answer to a pull, bytes. Well under the 4 MiB message bound of the wire.
pub const PULL_BYTES_MAX: usize = 1 << 20;

/// Entries in one push, bytes, about at most (the entry that crosses the bound is still in it): with one
/// value of [`VALUE_BYTES_MAX`] behind it well under the 4 MiB message bound of the wire.
pub const PUSH_BYTES_MAX: usize = 1 << 20;

/// Own entries pushed to a replica of the region and not acknowledged for this long are pushed again,
/// milliseconds. Above a slow disk's sync.
pub const PUSH_AGAIN_MS: u64 = 100;

/// Own entries of a node that wait for a majority of the region's replicas, at most; more writes are
/// refused as overloaded. They are held in memory.
pub const UNCOMMITTED_ENTRIES_MAX: usize = 65_536;

/// Bytes of those entries, about at most.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Pulls under way per peer at once, to catch up.
pub const PULLS_PER_PEER_MAX: usize = 8;

/// Pulls under way per peer at once for sessions that wait: they do not queue behind catching up.
pub const SESSION_PULLS_PER_PEER_MAX: usize = 64;

/// Shards per peer that are known to lag and wait for their pull; further ones are found again by a
/// later exchange.
pub const LAGS_PER_PEER_MAX: usize = 4096;

/// Pushes per peer that are remembered though others before them have not come: more than pass each other between two
/// heartbeats of a busy peer. Further ones count with the next heartbeat.
pub const EARLY_PUSHES_MAX: usize = 1024;

/// What all logs of a node keep together for replicas that lack it, bytes, where nothing else is set. A node of which nobody
/// takes anything takes no more eventual writes then.
pub const LOG_BYTES: u64 = 1 << 30;

/// How long a log keeps entries for replicas that lack them, seconds, where nothing else is set: three days, a weekend.
pub const LOG_AGE_S: u64 = 72 * 3600;

/// What the entries that stay for who reads changes take at most in all keyspaces together, bytes, where nothing else is set.
pub const HISTORY_BYTES: u64 = 64 << 20;

/// History goes in about so many pieces: so it outlasts its time by one of them.
pub const HISTORY_SEGMENTS: u32 = 16;

/// For so long an entry stays in history however many bytes there are, milliseconds.
pub const HISTORY_LEAST_MS: u64 = 5000;

/// What an entry of history counts for whose size a restart has forgotten, bytes.
pub const HISTORY_ENTRY_BYTES: u64 = 256;

/// Rows with a time to live that a keyspace may have for their ends to be told: each takes some 200 bytes of memory.
pub const ENDS_MAX: usize = 1_000_000;

/// A stable time that is so far behind is late, milliseconds: it takes two heartbeats and their ways.
pub const STABLE_LATE_MS: u64 = 3 * HEARTBEAT_IDLE_MS;

/// What a read of changes takes of one log at once, bytes. It has all logs of a keyspace open.
pub const CHANGES_READ_AHEAD_BYTES: usize = 4096;

/// Shards whose logs are looked at in one step, to drop what they need not hold.
pub const LOGS_LOOKED_AT: usize = 256;

/// Kept for programs of version 0.1.0 that name it.
#[deprecated(note = "nodes do not use this constant")]
pub const AGREED_MS: u64 = 10_000;

/// For so long at least a deletion is remembered, milliseconds: longer than a backup restored at home, a retried request or
/// a page of rows may be under way.
pub const DELETED_MS: u64 = 600_000;

/// How often a replica looks for deleted rows that may be forgotten, milliseconds.
pub const COLLECT_LOOK_MS: u64 = 500;

/// Pause before it goes on within a shard, milliseconds: five thousand rows a second, a hundredth of the driver's time.
pub const COLLECT_STEP_MS: u64 = 50;

/// Shards that it goes through each time, at most: others lead the collection there, or are away.
pub const COLLECT_SHARDS_LOOKED: usize = 64;

/// Rows looked at each time, in bytes; each counts for [`COLLECT_ROW_BYTES`] more.
pub const COLLECT_BYTES_SEEN: usize = 1 << 16;

/// What looking at a row costs beside its bytes, and at a shard beside its rows.
pub const COLLECT_ROW_BYTES: usize = 256;

/// Rows that one collection forgets.
pub const COLLECT_ROWS_MAX: usize = 256;

/// Deletions that the strong register is told of in one step.
pub const COLLECT_ABSORBED_MAX: usize = 16;

/// So often the same deleted rows are looked at again at once, because votes on them were brought in order.
pub const COLLECT_TRIES_MAX: u8 = 32;

/// For so long one replica of a shard sees to its deleted rows, then the next, milliseconds.
pub const COLLECT_TURN_MS: u64 = 2000;

/// How long a replica has for a step of a collection before it is asked again, milliseconds.
pub const COLLECT_AGAIN_MS: u64 = 2000;

/// A collection that took longer is given up, milliseconds.
pub const COLLECT_ROUND_MS: u64 = 30_000;

/// Who holds a part of a quota and did not give it is asked again after this long, milliseconds.
pub const SHARES_AGAIN_MS: u64 = 1000;

/// Time between a change of a quota and the check whether its shares need spreading, in milliseconds. One check covers all changes
/// in that time, and earlier transfers have arrived by then.
pub(crate) const SPREAD_DELAY_MS: u64 = 3000;

/// Changed quota rows that wait for that check. The limit bounds memory: a scan finds the rows that did not fit.
pub(crate) const SPREAD_QUEUE_MAX: usize = 2048;

/// Quota rows that one maintenance step checks, so that requests do not wait long behind the step.
pub(crate) const SPREAD_ROWS_AT_ONCE: usize = 1024;

/// Bytes of quota rows that one maintenance step scans. A page of this size has fewer than [`SPREAD_ROWS_AT_ONCE`] rows.
pub(crate) const SPREAD_SCAN_BYTES: usize = 16 * 1024;

/// Shards that one maintenance step scans for quota rows, because an empty shard also costs a read.
pub(crate) const SPREAD_SCAN_SHARDS: usize = 64;

/// How long a peer that sends a shard's rows may take for a page before others are asked for the next one, milliseconds.
pub const TRANSFER_ROWS_MS: u64 = 10_000;
#[doc(hidden)]
pub use TRANSFER_ROWS_MS as SNAPSHOT_PAGE_MS;

/// Slots that are dropped in one step before votes are taken over, at most.
pub const SLOTS_DROPPED_AT_ONCE: usize = 8192;

/// Times in which a region may have lost writes that are told apart. Of more the oldest are told as one.
pub const GAPS_MAX: usize = 8;

/// How long everything goes to each node directly after a value that went over relays was not accepted in time,
/// milliseconds.
pub const RELAYS_SHUNNED_MS: u64 = 10_000;

/// Groups of shards a version-vector exchange is narrowed down to before vectors are sent.
pub const EXCHANGE_GROUPS: usize = 16;

/// Shards whose vectors go into one exchange answer, at most.
pub const EXCHANGE_SHARDS_MAX: usize = 512;

/// Prefixes in one exchange answer, about at most (the shard that crosses the bound is still in it): a
/// shard has one for every origin that ever wrote to it.
pub const EXCHANGE_PREFIXES_MAX: usize = 16_384;

/// Rows one page of a scan holds, at most.
pub const SCAN_ROWS_MAX: usize = 1000;

/// Bytes one page of a scan holds, about at most (the row that crosses the bound is still in it).
pub const SCAN_BYTES_MAX: usize = 1 << 20;

/// Rows that one page of a scan looks at, at most: deleted ones are not shown, but have to be read.
pub const SCAN_VISITED_MAX: usize = 2 * SCAN_ROWS_MAX;

/// Nodes of each region that decide the next configuration.
pub const DECIDERS_PER_REGION: usize = 3;

/// About so long an attempt to decide the next configuration may take before another one begins, milliseconds.
pub const CHAIN_ATTEMPT_MS: u64 = 2000;

/// For so long a node tries to have an eviction or a gap decided, milliseconds.
pub const PROPOSED_FOR_MS: u64 = 5000;

/// About so long after its ballot was refused a node tries again, milliseconds.
pub const CHAIN_REFUSED_MS: u64 = 600;

/// Messages under a configuration that is not known yet which a node keeps until it is. More are dropped.
pub const EARLY_MESSAGES_MAX: usize = 128;

/// How often a node looks at its part in a move, milliseconds.
pub const MOVE_STEP_MS: u64 = 50;

/// A move does without nodes, where it can, that have not been reachable for so long, milliseconds. That begins its stage anew, which a
/// quick restart is not worth.
pub const ABSENT_AFTER_MS: u64 = 3000;

/// When all nodes have done a stage, each decider leaves the one before it so long to propose the next, milliseconds.
pub const STAGE_TURN_MS: u64 = 1500;

/// So much a node copies for a move, unless an operator names another rate: the disks and links that it takes are serving clients.
pub const COPY_BYTES_PER_SECOND: std::num::NonZeroU64 =
    std::num::NonZeroU64::new(32_000_000).expect("not 0");

/// A copy makes up for so long in which nothing came, milliseconds: after each pause for its rate it waits a round trip.
pub const COPY_MADE_UP_MS: u64 = 500;

/// Shards of which a node asks the other replicas at once.
pub const TRANSFER_SHARDS_MAX: usize = 64;
#[doc(hidden)]
pub use TRANSFER_SHARDS_MAX as HANDOVERS_PER_PEER_MAX;

/// A page of their votes, bytes, about at most (the record that crosses the bound is still in it).
pub const TRANSFER_PAGE_BYTES: usize = 64 << 10;
#[doc(hidden)]
pub use TRANSFER_PAGE_BYTES as HANDOVER_BYTES_MAX;

/// Such a page is asked for again after this time, milliseconds.
pub const TRANSFER_AGAIN_MS: u64 = 2000;

/// The same after a loss, when all votes come: longer than what is under way takes over a slow link.
pub const LOST_VOTES_AGAIN_MS: u64 = 10_000;
#[doc(hidden)]
pub use LOST_VOTES_AGAIN_MS as HANDOVER_AGAIN_MS;

/// The same where a node's own entries have to come back first.
pub const OWN_LOGS_AGAIN_MS: u64 = 500;
#[doc(hidden)]
pub use OWN_LOGS_AGAIN_MS as HANDOVER_PAUSE_MS;

/// Rows that a node proposes anew at once, since it could not take over their votes.
pub const TRANSFER_PROPOSED_MAX: usize = 64;

/// It waits at least so long before that, milliseconds. As a rule it has promised more to an operation that is under way, whose value
/// it is about to accept, and which every new replica that proposed would outbid.
pub const TRANSFER_PROPOSE_AFTER_MS: u64 = 500;

/// Records of shards that a node holds no more which it deletes in one step.
pub const DELETED_AT_ONCE: usize = 1024;

/// Ended logs that all rosters together may name: a heartbeat carries them whole, and has to fit into one message of 4 MiB.
pub const ENDED_LOGS_MAX: usize = 200_000;

/// Who takes a page of rows looks at one own row more than the page has for so many bytes that a page may have.
pub const TRANSFER_ROW_BYTES: usize = 128;

/// Heartbeat interval while nobody waits, milliseconds.
pub const HEARTBEAT_IDLE_MS: u64 = 1000;

/// How long writes wait at a start for peers to say what they saw of earlier ones, milliseconds. Where nobody does they begin a new
/// log, which all replicas remember.
pub const START_ANSWERED_MS: u64 = 2000;

/// How often a node does its housekeeping, milliseconds.
pub const UPKEEP_MS: u64 = 1000;

/// The same while it gets back what it lost: it serves little until then.
pub const UPKEEP_LOST_MS: u64 = 100;

/// Heartbeat interval towards a peer at which somebody waits, milliseconds.
pub const HEARTBEAT_BUSY_MS: u64 = 20;

/// Own logs that one heartbeat states, about at most (the shard that crosses the bound is still in it): some 25 bytes each, well
/// under the 4 MiB message bound of the wire. Where there are more, the next heartbeat goes on.
pub const HEARTBEAT_LOGS_MAX: usize = 1 << 15;

/// How long a peer that asked for fast heartbeats keeps getting them, milliseconds.
pub const HEARTBEAT_BUSY_FOR_MS: u64 = 200;

/// Shortest time between two records of up to when each peer's writes are known, milliseconds. They go
/// with batches that are written anyway.
pub const CLOSED_TIMESTAMPS_STORE_MS: u64 = 1000;

/// A peer not heard of for this long does not count as reachable, milliseconds.
pub const PEER_SILENT_MS: u64 = 3500;

/// Shortest time a session request waits locally where waiting is predicted to be sooner, before it is
/// forwarded all the same, milliseconds. It waits twice the predicted time where that is longer.
pub const SESSION_WAIT_MIN_MS: u64 = 100;

/// One attempt of a strong operation lasts this many round trips to its quorum before a new ballot.
pub const ATTEMPT_ROUND_TRIPS: u32 = 3;

/// One attempt of a strong operation lasts at least this long, milliseconds.
pub const ATTEMPT_MS_MIN: u64 = 400;

/// A group that is delegated or handed over is proposed anew a quarter beyond the time that it should take, and this
/// much more, milliseconds: syncs, and what a busy machine adds.
pub const DELEGATE_HEDGE_MS: u64 = 50;

/// A group travels to a delegate with the value that its proposer holds and comes back with another: above this many
/// bytes of both it is prepared instead, which sends the new value alone. Far below the bound of a message.
pub const DELEGATE_BYTES_MAX: usize = 256 << 10;

/// Delegations in a row that a replica did not answer in time before it is shunned.
pub const DELEGATE_MISSES_MAX: u8 = 2;

/// A replica that did not answer its last delegations in time is handed none for this long, milliseconds.
pub const DELEGATE_SHUNNED_MS: u64 = 5000;

/// A group that is delegated through several replicas may take so much longer for each further one, milliseconds: it syncs
/// on the way there and on the way back.
pub const DELEGATE_STEP_MS: u64 = 20;

/// A contended row's operations go to the coordinator whose ballots won it for this long after it last did,
/// milliseconds; then they are proposed where they are asked for, which takes fewer round trips when nobody else asks.
pub const OWNER_KEPT_MS: u64 = 2000;

/// Owners whose round trips to their quorums fall into the same step of so many milliseconds are as near as each other.
pub const OWNER_RANK_MS: u128 = 10;

/// An owner that others wait for tries again at once so many times when it is refused; then it pauses like anybody else.
pub const OWNER_ATTEMPTS_MAX: u32 = 16;

/// An owner that answers otherwise is asked so many times for the same group before it is proposed where it was asked for:
/// who goes on without it gets in its way.
pub const OWNER_ASKED_MAX: usize = 2;

/// Rows whose owner is remembered, at most.
pub const OWNERS_MAX: usize = 4096;

/// Groups of one row that a coordinator may have handed to the row's owner at once; what comes by meanwhile goes out
/// together with the next one.
pub const GROUPS_AWAY_MAX: usize = 4;

/// So many of them go at once; further ones wait a part of the way there and back, so that what comes by together goes
/// out together.
pub const GROUPS_AWAY_AT_ONCE: usize = 2;

/// Groups that a value remembers of each proposer, and by how many a group may be behind the oldest one that its
/// coordinator has under way: a row's next group waits otherwise.
pub const GROUPS_KEPT_MAX: usize = 16;

/// Groups of other coordinators under one ballot, and waiting for the next, at most; more go unanswered, and are proposed
/// where they were asked for. A node has up to [`GROUPS_AWAY_MAX`] there.
pub const HANDED_MAX: usize = 256;

/// How long a group of another coordinator goes out with new ballots, milliseconds: longer than its coordinator waits for
/// an answer.
pub const HANDED_FOR_MS: u64 = 3000;

/// Values that a group writes, bytes, about at most (the operation that crosses the bound is still in it): it has to fit
/// into one message with the value it rests on, well under the 4 MiB message bound of the wire.
pub const GROUP_BYTES_MAX: usize = 1 << 20;

/// Longest group that is handed to another coordinator, bytes, with what its node has applied: a group of the largest kind.
pub const COMBINE_BYTES_MAX: usize = 13 << 18;

/// Rows whose next ballot is kept, at most: those written last. Without it a write takes a round trip more.
pub const KEPT_ROWS_MAX: usize = 16_384;

/// A ballot that was kept for longer serves no more, milliseconds: somebody else may have written the row where this node
/// did not hear of it, and a refusal costs more than to ask.
pub const KEPT_FOR_MS: u64 = 60_000;

/// Longest pause between two attempts of a strong operation, milliseconds.
pub const BACKOFF_MS_MAX: u64 = 2000;

/// Round trip assumed towards a peer that was not measured yet, milliseconds.
pub const ROUND_TRIP_UNKNOWN_MS: u64 = 200;

/// An accepted value not known chosen for this long is recovered by its acceptor, milliseconds.
pub const RECOVERY_AFTER_MS: u64 = 2000;

/// Rows whose unsettled state is looked at per tick.
pub const RECOVERY_ROWS_PER_TICK: usize = 64;

/// Slots of earlier starts that are looked at in one step, for accepted values that nobody finished: below a millisecond.
pub const RECOVERY_SLOTS_LOOKED: usize = 256;

/// Pause between two such steps, milliseconds: some ten thousand slots a second.
pub const RECOVERY_SLOTS_MS: u64 = 20;

/// Deadline of a request that names none, milliseconds.
pub const DEADLINE_DEFAULT_MS: u64 = 5000;

/// Longest deadline a request may name, milliseconds.
pub const DEADLINE_MAX_MS: u64 = 60_000;

/// Regions a cluster may have: one clock value each in every session token.
pub const REGIONS_MAX: usize = 16;

/// How often a node looks after the seals of its region, milliseconds: a part of the times below.
pub const SEAL_LOOK_MS: u64 = 100;
#[doc(hidden)]
pub use SEAL_LOOK_MS as ROSTER_LOOK_MS;

/// A replica of the region whose link is down for this long is taken for dead, milliseconds. Longer than a restart of
/// the link alone.
pub const REPLICA_GONE_MS: u64 = 500;

/// A replica of the region that says nothing for this long is taken for dead, milliseconds: two heartbeats.
pub const REPLICA_SILENT_MS: u64 = 2 * HEARTBEAT_IDLE_MS;

/// Who heard a replica of the region within this time has nobody close it, milliseconds: a heartbeat.
pub const REPLICA_HEARD_MS: u64 = HEARTBEAT_IDLE_MS;

/// Each further replica of a region waits so much longer before it proposes a roster, milliseconds: so that as a rule one
/// does.
pub const SEAL_TURN_MS: u64 = 200;
#[doc(hidden)]
pub use SEAL_TURN_MS as ROSTER_TURN_MS;

/// A proposal of a seal that is not decided by then is made anew, milliseconds. Entries that came by meanwhile stay.
pub const SEAL_ATTEMPT_MS: u64 = 500;
#[doc(hidden)]
pub use SEAL_ATTEMPT_MS as ROSTER_ATTEMPT_MS;

/// Shards of which one attempt seals a writer's logs, at most: its messages name them all.
pub const SEAL_SHARDS_MAX: usize = 2048;

/// Values that lost to concurrent writes, all together with what is said of them, bytes: about at most.
pub const CONFLICT_LOG_BYTES_MAX: u64 = 64 << 20;

/// How long such a value is kept, milliseconds: a week, so that nobody has to look after it on a Sunday.
pub const CONFLICT_LOG_AGE_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// So many of them are dropped in one step at most, when there are too many or they are too old.
pub const CONFLICT_LOG_DROPPED_AT_ONCE: usize = 64;

/// Conflicts that one step checks for keyspaces that have left the region. The limit keeps the step short.
pub(crate) const CONFLICTS_SWEPT_AT_ONCE: usize = 1024;

/// Coded symbols of a sketch that are kept up to date whenever a row is written: enough to find some 700 differing items
/// without going through all rows. Twice as many would make each write dearer by a tenth of what the first ones cost.
pub const SKETCH_KEPT_SYMBOLS: u32 = 1024;

/// Coded symbols in one message, at most: 17 bytes each, well under the 4 MiB message bound of the wire.
pub const SKETCH_MESSAGE_SYMBOLS_MAX: u32 = 1 << 15;

/// Rows that are read in one step to compare them with a peer's, at most: about a millisecond.
pub const REPAIR_STEP_ROWS: usize = 256;

/// Shards that such a step goes through, at most: many are empty.
pub const REPAIR_STEP_SHARDS: usize = 16;

/// Bytes of such rows, about at most (the row that crosses the bound is still in it).
pub const REPAIR_STEP_BYTES: usize = 64 << 10;

/// The longest pause between two such steps, in milliseconds: 2,560 rows a second. Large data shortens the pause.
pub const REPAIR_STEP_MS: u64 = 100;

/// The shortest such pause, which also applies while an operator waits for the outcome: a tenth of the driver's time.
pub const REPAIR_STEP_URGENT_MS: u64 = 10;

/// How long after a start, and after all rows were compared, they are compared again, milliseconds.
pub const REPAIR_PAUSE_MS: u64 = 3_600_000;

/// Neighbouring shards are compared together while their logs have had no more entries than this: each comparison costs a few
/// hundred bytes though nothing differs, and takes the longer the more rows there are, while others are written.
pub const REPAIR_ENTRIES_TOGETHER: u64 = 1 << 14;

/// Rows that differed and are remembered by name, of each peer.
pub const REPAIR_ROWS_NAMED: usize = 20;

/// Comparisons that a replica leads at once.
pub const REPAIRS_AT_ONCE: usize = 4;

/// Comparisons that a replica takes part in at once for others, at most: each has its symbols in memory, 260 KB.
pub const REPAIRS_ANSWERED_MAX: usize = 16;

/// Shards are not compared while one replica has applied more entries than this beyond the other: they come by themselves, and
/// every row of theirs would differ.
pub const REPAIR_LAG_MAX: u64 = 1000;

/// A comparison that can not be made is tried again after so long, milliseconds: a peer that was just connected, or is catching up.
pub const REPAIR_AGAIN_MS: u64 = 1000;

/// How often it is tried again before it is left to the next time.
pub const REPAIR_TRIES_MAX: u8 = 10;

/// Who does not answer within a comparison for so long, and four times as long as the rows took to be read, is given up,
/// milliseconds.
pub const REPAIR_SILENT_MS: u64 = 10_000;

/// Coded symbols that begin the answer to a comparison: enough for some ten rows that differ, and not much where none does.
pub const REPAIR_SYMBOLS_FIRST: u32 = 23;

/// Coded symbols of one comparison, at most: enough for some 5 000 rows that differ. With more, all rows are sent.
pub const REPAIR_SYMBOLS_MAX: u32 = 1 << 13;

/// Damaged rows that are remembered to be fetched from a peer; further ones are met again.
pub const DAMAGED_ROWS_MAX: usize = 4096;

/// Damaged rows that are asked for at once.
pub const DAMAGED_ROWS_ASKED: usize = 64;

/// How often damaged rows are asked for, milliseconds.
pub const DAMAGED_ROWS_MS: u64 = 1000;

/// Coded symbols of one sketch, at most: enough to find some 190 000 differing items. Whoever decodes them holds up to 40 MB
/// meanwhile, even if they are damaged; with more differences whole shards are cheaper to send.
pub const SKETCH_SYMBOLS_MAX: u32 = 1 << 18;

// The names that version 0.1.0 had for some.
#[doc(hidden)]
pub use {
    CLOSED_TIMESTAMPS_STORE_MS as SAFE_TIMES_STORE_MS, CONFLICT_LOG_AGE_MS as LEDGER_AGE_MS,
    CONFLICT_LOG_BYTES_MAX as LEDGER_BYTES_MAX,
    CONFLICT_LOG_DROPPED_AT_ONCE as LEDGER_DROPPED_AT_ONCE, RECOVERY_AFTER_MS as SETTLE_AFTER_MS,
    RECOVERY_ROWS_PER_TICK as SETTLE_ROWS_PER_TICK,
};
