//! Mutants: protocol rules that tests break on purpose, to verify that the checkers detect the resulting bug.
//!
//! Each [`Mutant`] disables one rule. The code that enforces the rule calls [`Rules::broken`], which is `false` at compile time unless the
//! `mutants` feature is enabled. Only tests and the harness enable that feature.
//!
//! # Terms in the descriptions
//!
//! Strong operations:
//!
//! - A *batch* is the strong operations on one row that a node proposes together with Paxos. A *vote* is a promise or an acceptance.
//! - A strong operation *absorbs* eventual writes by merging them into its proposal. A row's *strong version* counts its strong writes.
//! - A *delegate* is a replica in another region that executes a batch for its proposer.
//! - A *reserved ballot* was promised during the proposer's previous write, so that its next write can skip the prepare phase.
//! - A *shard epoch* changes when a replica recovers lost votes.
//! - A *watermark* is an upper bound that replaces discarded ballots, request IDs or tombstones.
//!
//! Transactions:
//!
//! - A transaction *prepares* each row, which adds a lock called an *intent*. A *check* is an intent without a write.
//! - It then *publishes* its values in the logs, stores the decision in its *record*, and *finishes* the intents, which removes them.
//! - Recovery *inspects* a row to learn whether it was prepared. A *claim* is the place of a waiting request in the queue for a row.
//!
//! Indexes and strong scans:
//!
//! - A *backfill* adds the index entries of older rows, and a *sweep* deletes entries that no row has.
//! - A *removal marker* keeps the session context of a row that has left its place in an index. The *floor* covers all older markers.
//! - For a strong scan, each voter sends a *report* on its rows in the range. A row is *unsettled* if its accepted value may be newer.
//! - A *barrier* separates the writes from before a unique index from later writes. A value's *owner row* names the row that has the value.
//!
//! Logs and sessions:
//!
//! - Each replica is a *writer*: it appends to its own log for each shard. An entry is *committed* once a majority of its region has it.
//! - A *token* is a session token, which *covers* the writes that the session has seen. Its *floor* is the time of the nodes that it
//!   does not name. A *weak* write is one below level `strong`, and its *mark* makes strong requests wait for it.
//! - A *closed timestamp* is the time up to which a replica has all writes of a node or a region. Heartbeats advance it.
//! - A *seal* is a region's decision about where one writer's logs end. Uncommitted entries beyond a seal are *void*.
//! - A *term* is the period between two seals in which a writer may append.
//! - A replica *vouches* for an unresponsive writer by stating that the writer has written nothing beyond its seal.
//! - In stored format 1, a *roster* takes the place of seals. It lists the replicas of a region that may write. To *close* a replica, a
//!   majority first *fences* it by rejecting its entries, and then ends its logs in a new roster. A *final roster* ends all logs before the
//!   switch to seals.
//! - The *agreed time* is the latest time that the clocks of a majority of regions have shown.
//!
//! Data loss and membership:
//!
//! - The *store sequence* is a counter that increases as a node writes. Peers remember it, and *confirm* at startup that the node's store
//!   has lost nothing. The *sequence file* holds a copy of the counter outside the store.
//! - In a *shard transfer*, a replica that is new or has lost data copies a shard's rows and votes from other replicas, in pages.
//! - The *configuration* is the versioned cluster metadata. The *configuration voters* of each version decide the next version.
//! - A rebalancing has the stages `learning`, `joint` and `moved`. It can continue without an unreachable node, which is then *absent*, or
//!   without a node that an operator has *force-removed* as permanently gone.
//! - An operator *evicts* a region that is down for a long time. Its nodes must replace their *outdated* stores, and merge their *late
//!   writes*, which no other region has received.
//! - In a *collection*, the replicas of a shard *retire* some tombstones, which marks them as ready for removal, and then remove them.
//!
//! Edge sites (`sites.rs` explains the terms). The simulator recognizes these mutants by the prefix `Site`.
//!
//! Change streams and value types:
//!
//! - The *change history* is the log entries that a node retains for change streams. A *cursor* is a reader's position in a stream.
//! - A *resolved timestamp* is the time up to which a node has all writes of one region to a keyspace.
//! - A *feed* reads a keyspace's changes once for all readers at a node, and caches the pages.
//! - A *quota* is a counter that never goes below zero. A node's *share* is the part that it can spend without contacting other nodes.
//! - *Siblings* are the concurrent values of a multi-value register. A put's *context* names the siblings that its client has read.

/// A kind of test that detects a mutant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Finder {
    /// The model of the strong register, or the model of log sealing.
    Model,
    /// Simulated runs.
    Simulator,
    /// Real processes.
    Processes,
    /// The scripted scenario with this name in `consistency/tests/scripts`.
    Script(&'static str),
    /// The randomized scenarios of the test module with this name in `consistency/tests/integration`.
    Stories(&'static str),
}

/// Declares the mutants. Each has a description, a name, and the tests that detect it.
macro_rules! rules {
    ($($(#[doc = $text:literal])+ $name:ident: $($finder:expr),+;)+) => {
        /// A deliberate bug that disables one protocol rule.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
        pub enum Mutant {
            $($(#[doc = $text])+ $name,)+
        }

        impl Mutant {
            /// All mutants, in declaration order.
            pub const ALL: [Mutant; [$(stringify!($name)),+].len()] = [$(Mutant::$name),+];

            /// Describes the bug in one sentence.
            pub fn what(self) -> &'static str {
                let text = match self {
                    $(Mutant::$name => concat!($($text),+),)+
                };
                text.trim_start()
            }

            /// The tests that detect this mutant.
            pub fn found_by(self) -> &'static [Finder] {
                use Finder::{Model, Processes, Script, Simulator, Stories};
                match self {
                    $(Mutant::$name => &[$($finder),+],)+
                }
            }

            /// The scripts whose output changes when this mutant is enabled.
            pub fn scripts(self) -> impl Iterator<Item = &'static str> {
                self.found_by().iter().filter_map(|finder| match finder {
                    Finder::Script(name) => Some(*name),
                    _ => None,
                })
            }
        }
    };
}

rules! {
    /// One ballot is used to propose two different batches.
    DoubleBallot: Model, Simulator, Processes;
    /// An accepted value becomes visible to eventual reads before it is chosen.
    MergeAtAccept: Model, Simulator;
    /// Request IDs are not checked, so a retry is applied again.
    NoDedup: Model, Simulator, Processes;
    /// Old request IDs are discarded without raising the watermark, so a retry of such a request looks new.
    DedupFloorNotRaised: Model, Stories("transactions");
    /// A strong read returns after one response instead of a quorum.
    ReadQuorumOne: Model, Simulator, Processes;
    /// A proposer continues after one promise instead of a quorum.
    PrepareQuorumOne: Model, Simulator, Processes;
    /// An acceptor accepts a ballot lower than the ballot that it promised.
    PromiseIgnored: Model, Simulator, Processes;
    /// An acceptor sends a promise without writing it to disk.
    PromiseNotDurable: Model;
    /// A strong read returns the newest accepted value without proof that it was chosen.
    ReadWithoutProof: Model, Simulator;
    /// A compare-and-set reports a failed condition based only on the local acceptor state.
    CasFalseFromCache: Model, Simulator;
    /// A compare-and-set reports a failed condition after the prepare phase, although the promises disagree.
    CasFalseAfterPrepare: Model, Simulator;
    /// A strong read merges eventual writes into its result without first getting them chosen.
    StrongReadJoinsEventual: Model, Simulator;
    /// A strong read treats eventual writes as chosen because the whole quorum has them.
    QuorumEqualityInsteadOfAbsorption: Model, Simulator;
    /// A strong read treats the newest accepted value as chosen because a higher ballot is known to be chosen.
    CommitAboveProves: Model;
    /// A vote keeps referring to its row after a weaker write has changed the row.
    RowChangeLosesVote: Simulator;
    /// Votes from two different shard epochs count toward the same quorum.
    EpochsCountedTogether: Model, Script("a_stale_epoch_is_refused_and_adopted");
    /// A strong write is acknowledged before its log entry is durable in the local region.
    ReplyBeforeEntry: Simulator;
    /// A strong read returns a chosen value before a log entry with that value is applied.
    ReadWithoutEntry: Simulator;
    /// A session put does not wait for the writes that its token covers.
    SessionPutDoesNotWait: Simulator;
    /// A strong operation does not wait for the writes that its token covers.
    StrongIgnoresToken: Simulator, Processes;
    /// A chosen value becomes visible to eventual reads without being written to a replication log.
    ViewJoinedAtCommit: Simulator;
    /// The token in a reply contains the timestamp of the value instead of the timestamp of its log entry.
    TokenFromStamp: Simulator;
    /// A strong value omits its causal dependencies and the dependencies of the writes that it absorbed.
    StrongValueWithoutDeps: Model;
    /// A counter's log entry is applied as an increment instead of as an absolute total.
    AdditiveCounterEntries: Simulator;
    /// A counter records strong increments under the proposer's own ID instead of the one ID that all strong increments share.
    StrongIncrementsOnOwnActor: Model, Simulator;
    /// All operations in a batch get the same version and tie-breaker.
    GroupSharesDot: Model, Simulator;
    /// A heartbeat lists the changes since the last sent heartbeat instead of the last acknowledged heartbeat.
    HeartbeatSinceSent: Simulator;
    /// A heartbeat advances the closed timestamp although log entries are missing.
    HeartbeatOverGap: Model, Simulator;
    /// A heartbeat that covers only some of the sender's logs advances the closed timestamp.
    PartBelieved: Simulator;
    /// A replication message advances the closed timestamp although earlier messages are missing.
    PushesOverGap: Simulator;
    /// A replication message claims to be complete although the sender has older uncommitted entries.
    PushesHideUncommitted: Simulator;
    /// Peers trust the heartbeats of a starting node before it knows whether it lost data.
    TrustsWhoeverStarts: Model, Simulator;
    /// A node sends a vote before its store sequence is synced.
    VoteBeforeSequence: Simulator;
    /// A node that lost data continues to write under its old log ID (its incarnation) instead of starting new logs.
    IncarnationReused: Simulator, Processes;
    /// Reads do not see the pending writes of the current group commit.
    PendingNotOverlaid: Simulator;
    /// The token in a reply replaces the session's token instead of being merged with it.
    TokenReplaced: Simulator, Processes;
    /// A log entry omits its causal dependencies, which are the writes that its client's session had seen.
    DepsOmitted: Simulator;
    /// After a restart, the hybrid clock does not resume from its stored upper bound.
    ClockNotReserved: Simulator;
    /// A write that is in flight at its deadline is reported as not applied.
    TimeoutSaysNotApplied: Simulator, Processes;
    /// A node executes a retry although another node received the first attempt.
    RetryTakenElsewhere: Simulator;
    /// A restarted node executes a repeated request that is not marked as a retry.
    RepetitionTaken: Simulator, Script("a_duplicate_request_takes_effect_once");
    /// A session read that times out while waiting returns stale local data.
    SessionServedUncovered: Simulator, Processes;
    /// A node commits its entries as soon as they are durable locally, without a majority of its region.
    CommittedAlone: Model, Simulator;
    /// A delegate executes a ballot lower than its promise, or executes the same ballot twice.
    DelegateNotStrict: Model, Simulator;
    /// A delegate uses only its own acceptor state and ignores the value in the proposer's promise.
    DelegateIgnoresPromise: Model, Simulator;
    /// A batch is delegated to two regions under the same ballot.
    DelegatedToTwo: Model, Simulator;
    /// A proposer sends its promise to a delegate without writing it to disk.
    ShippedPromiseNotDurable: Model;
    /// A node that is not allowed to vote delegates a write and counts its own acceptance.
    DelegatesWithoutVote: Model;
    /// A value counts as chosen as soon as the delegate accepts it.
    DelegateDecides: Model, Simulator;
    /// A value that a message omits is taken from the receiver's row, although the row has another value.
    OmittedValueUnchecked: Simulator;
    /// When a delegate does not respond, the batch is sent to another region under the same ballot.
    DelegationReusesBallot: Model, Simulator;
    /// A batch that its proposer abandoned still takes effect when it arrives late.
    StaleGroupApplied: Simulator;
    /// A batch proposed on behalf of another node ignores the eventual writes that the other node has applied.
    CombinedWithoutView: Model;
    /// A batch proposed on behalf of another node is acknowledged before it is chosen.
    CombinedBeforeChosen: Model, Simulator;
    /// A node adopts a timestamp that is too far in the future.
    FarClockAccepted: Simulator, Script("a_write_with_a_future_timestamp_replicates_only_when_it_is_due");
    /// A node does not advance its hybrid clock to the timestamps of incoming messages and entries.
    ClockNotMerged: Simulator;
    /// A node follows its own clock although a majority of regions disagrees with it.
    OwnClockRules: Simulator, Script("a_clock_behind_follows_the_others");
    /// The clock that is farthest ahead is treated as the majority's time.
    FastestClockRules: Simulator, Script("a_clock_ten_minutes_ahead_is_overruled");
    /// A node's time moves backward when its wall clock is set back.
    TimeSetBack: Simulator, Script("clocks_that_were_all_ahead_can_be_corrected");
    /// A register write from another region gets a new timestamp when it arrives.
    StampedAtReceipt: Simulator;
    /// A strong read or a failed condition gives the row a new version.
    ReadsRestamp: Simulator;
    /// A tombstone is removed as soon as all replicas have it, while older writes can still be in flight.
    ForgottenWhenAgreed: Simulator, Stories("canaries");
    /// A tombstone is retired before all older writes have arrived, so those writes override it.
    RetiredTooEarly: Simulator;
    /// A retired tombstone that other replicas have already removed overrides new writes.
    RetiredWins: Simulator;
    /// The acceptor state of garbage-collected rows is dropped without a watermark to replace it.
    NoFloor: Simulator;
    /// A set element does not record which adds were removed.
    RemovalForgotten: Simulator;
    /// Removing a set element also cancels adds that the remove has not seen.
    RemovesUnseen: Simulator;
    /// Staleness is measured from a peer's last message instead of from the peer's entries that were applied.
    FreshWhenHeard: Simulator;
    /// A region counts as storing an entry as soon as the entry is sent to it.
    RegionsAssumed: Simulator;
    /// Log entries are applied although earlier entries are missing.
    EntriesOverGap: Simulator;
    /// Anti-entropy skips the last shard that differs.
    ExchangeSkipsLast: Simulator;
    /// A scan page skips its first row.
    PageSkipsRow: Simulator;
    /// An unanswered request for missing entries is never retried.
    PullNotRepeated: Simulator;
    /// The unfinished writes of a closed replica are dropped instead of being logged again.
    RestDropped: Model, Script("a_sealed_writer_appends_its_uncommitted_entries_again");
    /// A reserved ballot is used although the proposer's acceptor has since accepted a value under another ballot.
    KeptOnOldValue: Model;
    /// A reserved ballot is used again after it was rejected or timed out.
    KeptTwice: Model;
    /// A batch under a reserved ballot ignores the eventual writes that the proposer has applied.
    KeptWithoutView: Model, Simulator;
    /// An acceptor reports a promise for the proposer's next ballot without recording it.
    AlongNotPromised: Model;
    /// The acceptance of a replica that forwards a value within its region also counts for all replicas that it forwards to.
    RelayCountsForAll: Simulator;
    /// A node that lost its votes resumes voting without recovering them.
    ReadmittedWithoutVotes: Model, Simulator;
    /// A node that lost its votes resumes voting after recovering them from only one replica.
    ReadmittedByOne: Model, Script("recovered_votes_answer_retries_without_the_other_voter");
    /// A node that lost its votes resumes voting in the same shard epoch.
    ReadmittedInOldEpoch: Model, Script("a_proposal_from_before_a_recovery_is_rejected");
    /// Sessions are not notified that writes they saw may have been lost with a disk.
    LossUntold: Simulator, Script("a_session_is_notified_once_of_a_lost_write");
    /// Only the first row of an atomic write from another region is applied.
    AtomicHalved: Simulator, Script("an_atomic_write_is_shown_whole_or_not_at_all"), Stories("atomic");
    /// A put without a context replaces siblings that its client has not read.
    PutReplacesUnread: Simulator, Script("a_blind_put_replaces_no_sibling"), Stories("unread");
    /// A write with a context also replaces siblings that were written after that context was read.
    ReplacesUnread: Simulator, Script("a_blind_put_replaces_no_sibling");
    /// A strong put replaces siblings that its client has not read.
    StrongPutReplacesUnread: Simulator, Script("a_blind_put_replaces_no_sibling");
    /// Each change in an atomic write gets a different timestamp.
    AtomicTicks: Simulator, Script("the_registers_of_an_atomic_write_share_one_version");
    /// The digest that anti-entropy compares covers which logs exist, but not how long they are.
    DigestWithoutEnds: Simulator, Script("a_replica_that_cannot_hear_a_writer_fetches_from_others");
    /// A node starts a new log at every startup.
    LogEachStart: Simulator;
    /// A replica applies void entries when it learns that their log positions are committed.
    VoidApplied: Model, Script("a_replica_that_missed_a_term_does_not_apply_a_void_entry");
    /// A replica that holds void entries counts as holding the entries that replaced them.
    VoidAcknowledged: Model, Script("an_acknowledgement_from_an_earlier_term_does_not_count");
    /// A replica that has promised a seal ballot still accepts entries under a lower ballot.
    OldSeals: Model, Script("a_replica_that_promised_a_seal_rejects_further_entries");
    /// A seal uses the longest copy of a log instead of the copy with the highest ballot.
    Longest: Model, Script("the_tail_with_the_higher_ballot_wins_over_a_longer_one");
    /// A seal takes effect before a majority holds its entries.
    SaysEarly: Model, Script("a_seal_counts_when_a_majority_holds_its_entries");
    /// A log is sealed at the position reported by the first replica that responds.
    SealsAlone: Model, Script("a_seal_needs_a_promise_from_every_majority");
    /// Entries beyond a seal are logged again with their old timestamps.
    KeepsClocks: Model, Script("an_entry_beyond_a_seal_is_appended_again_with_a_new_timestamp");
    /// A writer continues to commit entries while it requests a new term.
    CommitsBetweenTerms: Model, Script("a_writer_commits_nothing_between_two_terms");
    /// A replica forgets its promise for a seal when it restarts.
    SealNotDurable: Model, Script("a_replica_that_promised_a_seal_rejects_further_entries");
    /// A replica continues to vouch for a writer after promising that writer a new term.
    VouchesAfterPromise: Model, Script("a_replica_stops_vouching_when_it_promises_a_new_term");
    /// One replica that vouches for an unresponsive writer is trusted without a majority.
    VouchedByOne: Model, Script("it_takes_a_majority_to_vouch_for_a_writer");
    /// A node trusts the replicas that vouch for an unresponsive writer before it has the writer's sealed entries.
    VouchedWithoutEnds: Model, Script("a_vouch_counts_only_with_the_sealed_entries");
    /// A replica that lost its disk resumes voting before the logs of its region are sealed again.
    ForgetsPromises: Model, Script("logs_are_sealed_again_after_a_replica_loses_its_disk");
    /// The log positions reported by a replica that lost its disk count toward a seal.
    BlankCounts: Model, Script("a_blank_replica_does_not_count_for_a_seal");
    /// In the `joint` stage, the new replicas of a region commit entries without the old replicas.
    CommittedByNew: Model, Script("a_commit_needs_both_replica_sets_in_stage_joint");
    /// A replica that learns of a new term keeps its unapplied entries from the previous term.
    VoidKept: Model, Script("a_replica_that_learns_of_a_new_term_drops_its_void_entries");
    /// Rebalancing continues before the logs are sealed with the new replicas.
    MoveEndsUnsealed: Model, Script("a_move_ends_when_its_logs_are_sealed");
    /// The log positions in a delayed heartbeat are combined with the timestamp of a newer heartbeat.
    OvertakenBelieved: Model, Script("a_delayed_heartbeat_does_not_shorten_a_log"), Script("a_delayed_heartbeat_does_not_renew_a_vouch");
    /// A change stream emits all applied entries instead of stopping at the resolved timestamp.
    ToldBeyondResolved: Simulator;
    /// A node uses its wall clock as its resolved timestamp, although it can issue lower timestamps after a restart.
    ResolvedBeyondReserve: Simulator;
    /// A change stream emits a version once for every log entry that contains it.
    ToldAtEachEntry: Simulator, Script("a_reader_gets_each_version_once_across_regions");
    /// A change stream treats a version as new when its timestamp equals the newest timestamp in the cursor.
    EqualClockIsNews: Simulator;
    /// A node resumes a change stream from a cursor that is ahead of the node's data.
    ResumesUncovered: Simulator;
    /// A change stream silently skips entries that are no longer in the change history.
    HoleSkipped: Simulator;
    /// A change stream does not report writes that a region has lost.
    LossNotStreamed: Simulator;
    /// A change stream emits changes one log at a time instead of in timestamp order.
    ToldLogByLog: Simulator;
    /// A change stream that starts with the existing rows omits changes while it sends those rows.
    RowsHideChanges: Simulator;
    /// Log entries are deleted as soon as all replicas have them, without being kept as change history.
    HistoryForgotten: Simulator, Script("a_cursor_is_too_old_once_its_history_expires");
    /// The change history of a log counts as complete although a shard transfer skipped some entries by copying rows instead.
    CopyKeepsHistory: Simulator;
    /// A stream at level `stable` uses the local resolved timestamp, without waiting until all replicas have the writes.
    StableHere: Simulator;
    /// A strong change stream emits versions that no log entry marks as chosen.
    UnchosenTold: Simulator;
    /// A strong change stream emits a version after a newer version of the same row.
    OlderChosenTold: Simulator;
    /// Change pages from several nodes are merged although they end at different timestamps.
    JoinedUnequal: Simulator;

    /// A descending scan returns its rows in ascending order.
    DescendingScanAscends: Simulator;
    /// A page of a descending scan skips its first row.
    DescendingPageSkipsRow: Simulator;
    /// A row's fencing number, which must rise with every strong write, restarts at 1 after the row is deleted and garbage-collected.
    FenceRestarts: Simulator;
    /// A failed compare-and-set reports a possibly stale value from an eventual read as the current value.
    StaleCurrentValue: Simulator;
    /// A node that lost the only voting replica of a keyspace never votes again in any keyspace.
    LostKeyspaceBlocksNode: Simulator, Script("a_lost_keyspace_does_not_keep_its_node_from_voting");
    /// A node that lost the only voting replica of a keyspace serves the keyspace as if it were complete.
    LostKeyspaceServed: Simulator, Script("a_lost_keyspace_does_not_keep_its_node_from_voting"), Script("a_lost_keyspace_serves_only_eventual_reads_of_what_survived");
    /// An amount added to a quota stays in the region that added it, instead of being divided among the regions.
    QuotaNotSpread: Simulator, Script("a_lost_region_strands_only_its_part_of_a_quota");
    /// A new replica copies a shard's rows but not its change history.
    HistoryNotMoved: Simulator, Script("history_moves_when_all_regions_are_scaled_at_once");
    /// A delete of a counter subtracts the observed value, so concurrent deletes subtract it twice.
    CounterDeleteSubtracts: Simulator, Script("a_counter_deleted_in_two_regions_is_reset_once");
    /// An increment of an expired counter continues from the expired value.
    ExpiredCounterContinues: Simulator, Script("a_counter_expires_and_starts_again_from_zero");
    /// Adding an element again does not restart its time to live.
    AddKeepsExpiry: Simulator, Script("an_element_expires_after_its_last_add");
    /// A clear, which deletes a whole partition key, set or map, reports success after its first page of rows.
    ClearEndsAfterPage: Simulator;
    /// A clear that fails after it has deleted some rows reports that nothing was applied.
    PartialClearSaysNotApplied: Simulator;
    /// A change stream checks every region for new entries against the cursor's newest timestamp, so it skips a lagging region's entries.
    NewsByNewestRegion: Simulator, Script("a_feed_delivers_late_entries_of_a_lagging_region");
    /// If a feed needs several pages to reach the resolved timestamps, it caches only the last page.
    FeedDropsPartialPage: Simulator, Script("a_feed_serves_only_cursors_at_the_start_of_a_cached_page");
    /// A feed serves a cursor from the next cached page, although that page does not begin at the cursor.
    FeedServesNearestPage: Simulator, Script("a_feed_serves_only_cursors_at_the_start_of_a_cached_page");
    /// A feed reports that no more changes are available once a reader has reached the feed's tip, although later pages are cached.
    FeedEndsAtTip: Simulator;
    /// When the oldest segment of the change history expires, a log with no entries in that segment loses newer entries instead.
    SegmentDropsLaterMarks: Simulator, Script("history_is_fully_retained_in_every_log_and_segment");
    /// The size limit of the change history also discards the entries of the last five seconds, which must always be kept.
    SizeLimitDropsRecentHistory: Simulator, Script("the_size_limit_keeps_the_last_five_seconds");
    /// A change stream does not mark a delete as the row's current version after the row's tombstone was collected.
    CollectedDeleteNotCurrent: Simulator, Script("a_slow_reader_gets_the_deletes_of_collected_rows");
    /// A change stream marks a put as the row's current version after the row was deleted and its tombstone was collected.
    CollectedPutIsCurrent: Simulator, Script("a_slow_reader_gets_the_deletes_of_collected_rows");
    /// The session token does not cover the deleted rows that a scan or a listing omitted.
    OmittedRowNotInToken: Simulator, Script("a_row_that_a_page_omitted_stays_deleted"), Script("an_omitted_row_adds_the_dependencies_of_its_delete");
    /// The reported time range of lost writes begins where the best-replicated shard ends, so it omits earlier losses in other shards.
    GapFromNewestShard: Simulator, Script("a_loss_in_one_shard_is_reported_though_another_shard_is_ahead");
    /// A node does not record that it is deleting a shard that moved away, so a restart leaves the remaining records on its disk.
    DeletionNotResumed: Simulator, Stories("many_shards");
    /// The deletion of a shard that moved away skips to the next column family after the first chunk of records.
    DeletionEndsAfterBatch: Simulator, Stories("many_shards");
    /// After a restart, a node searches only the first chunk of its acceptor records for values that are not known to be chosen.
    SlotScanEndsAfterBatch: Simulator;
    /// The search for tombstones leaves a shard after the first chunk of rows.
    TombstoneSearchEndsAfterBatch: Simulator;
    /// The stored record that holds the log positions of 16 shards omits the last of those shards.
    GroupOmitsLastShard: Simulator, Script("log_positions_of_every_shard_survive_a_restart");
    /// Anti-entropy uses the digest of the last changed shard for a whole group of shards, instead of the sum of their digests.
    GroupDigestOfOneShard: Simulator, Script("anti_entropy_finds_a_difference_in_any_shard_of_a_group");
    /// After a data loss, a node drops only the first chunk of each shard's earlier votes.
    LostSlotsKeptAfterBatch: Simulator;
    /// A node that lost data waits ten seconds for each dropped request for votes, although the holder responds to heartbeats.
    DroppedFetchRepeatedLate: Simulator, Script("a_lost_node_soon_repeats_a_dropped_request_for_votes");
    /// After a restart, a node does not treat its stored clock bound as a promised ballot, so it can break a promise that was not synced.
    PromiseLostAtRestart: Simulator;
    /// A ballot leaves the node before the stored upper bound of the clock exceeds it, so a restart can reuse the ballot.
    BallotSentBeforeClockBound: Simulator;
    /// A promise or the answer to a strong read reports a row or an accepted value that is not synced.
    UnsyncedStateReported: Simulator;
    /// An acceptance leaves the node, or counts as the proposer's own vote, before it is synced.
    AcceptanceSentEarly: Simulator;
    /// A node discards the rows of a damaged shard, but keeps the positions of the shard's logs.
    DiscardKeepsLogPositions: Simulator;
    /// A reply or a message leaves the node before the sync, although it is based on a read of a write that is not durable.
    PendingReadIgnored: Simulator;
    /// The reply to a request that wrote nothing leaves the node before the earlier group commits are durable.
    ReplyOvertakesBatch: Simulator;
    /// A message whose ballot comes from the clock leaves the node before the clock's upper bound is durable.
    ClockClaimIgnored: Simulator;
    /// A message that describes the sender's state leaves the node before the earlier group commits are durable.
    StoredClaimIgnored: Simulator;
    /// A node with no pending writes sends a vote before the sequence file has reached the vote's store sequence.
    IdleVoteSkipsSequenceFile: Simulator;
    /// A node counts its own vote, and sends the resulting replies before the sequence file has reached the vote's store sequence.
    OwnVoteSkipsSequenceFile: Simulator;
    /// A vote that waited for its group commit leaves the node before the sequence file has reached the vote's store sequence.
    HeldVoteSkipsSequenceFile: Simulator;
    /// A group commit omits one of the records of log positions that its writes have changed.
    BatchOmitsLogPositions: Simulator;
    /// The records that a request will read are not prefetched.
    RequestNotPredicted: Simulator;
    /// A replica reports only one time for all keyspaces, so an absent node holds back the keyspaces that it does not write.
    ProgressNotByKeyspace: Simulator, Script("a_stable_stream_does_not_wait_for_a_node_without_its_keyspace");
    /// A replica reports progress in a keyspace without waiting for the writes of other nodes.
    ProgressIgnoresWriters: Simulator, Script("a_stable_stream_waits_until_every_region_has_a_write");
    /// The stable timestamp waits for a replica that is far behind the majority of its region.
    StableWaitsForAll: Simulator, Script("a_stable_stream_continues_with_a_majority_of_each_region");
    /// The stable timestamp continues with the fastest replica of a region, without a majority.
    StableByOne: Simulator, Script("a_stable_stream_waits_for_a_majority_of_each_region");
    /// A stable stream with `writers_only` waits for read-only regions.
    WritersOnlyWaitsForReaders: Simulator, Script("a_stream_of_writers_does_not_wait_for_a_read_only_region");
    /// A stable stream with `writers_only` waits for every replica while a region is evicted.
    WritersOnlyNeedsAllInEviction: Simulator, Script("a_stream_of_writers_continues_with_a_majority_during_an_eviction");
    /// A replica does not store that an evicted node is settled, so a restart needs the reports of all replicas again.
    SettledForgotten: Simulator, Script("a_stream_of_writers_continues_with_a_majority_during_an_eviction");
    /// A replica does not ask other replicas for the closed timestamp of a writer that it cannot reach.
    ClosedTimestampNotRelayed: Simulator, Script("a_stable_stream_continues_while_a_replica_reaches_only_its_region");
    /// A read with a staleness bound needs a connection to every writer whose logs are not sealed.
    FreshnessNotRelayed: Simulator, Script("a_bounded_read_succeeds_while_replicas_reach_only_their_regions");
    /// The clocks of an unreachable writer's region bound its staleness, although its closed timestamp has not reached them.
    FreshWithoutEntries: Simulator, Script("a_bounded_read_needs_the_entries_of_an_unreachable_writer");
    /// A region does not seal the logs of a writer that sends heartbeats but receives nothing.
    DeafWriterNotSealed: Simulator, Script("a_writer_that_receives_nothing_is_sealed");
    /// A replica promises a new term to a writer that receives nothing, and so stops vouching for it.
    DeafWriterPromised: Simulator, Script("a_writer_that_receives_nothing_gets_no_promise");
    /// The stable timestamp waits for a replica whose logs are sealed, until that replica is far behind.
    StableWaitsForSealed: Simulator, Script("a_stable_stream_continues_with_a_majority_of_each_region");
    /// A strong write that another node logs for its failed proposer counts from the time of that entry.
    RecoveredWriteDatedLater: Simulator, Script("a_recovered_strong_write_keeps_its_time");
    /// A backup's replay keeps a tombstone that the cluster has collected, so the tombstone hides later writes.
    ReplayKeepsTombstone: Simulator, Script("a_replay_shows_a_write_after_a_collected_tombstone");
    /// A node that returns from an eviction reports no gap, although only its old store has some of its writes.
    RenewalHidesLoss: Simulator, Script("an_eviction_reports_a_loss_only_if_writes_are_missing");
    /// A strong write outside a transaction ignores intents.
    WriteIgnoresIntent: Simulator, Script("strong_operations_wait_for_an_intent");
    /// A strong read ignores intents.
    ReadIgnoresIntent: Simulator, Script("strong_operations_wait_for_an_intent");
    /// A check does not block writes.
    CheckDoesNotLock: Simulator, Script("a_check_blocks_writes_but_not_reads");
    /// An intent does not reserve a strong version.
    VersionNotReserved: Simulator, Script("an_eventual_write_loses_to_a_prepared_transaction");
    /// A row drops an intent as soon as it has absorbed the published value.
    SupersededIntentDropped: Simulator, Script("a_superseded_intent_still_proves_its_prepare");
    /// A node logs an eventual write as chosen, although an earlier intent still locks the row and may replace the write.
    WriteBehindIntentLogged: Simulator, Script("a_strong_stream_skips_an_eventual_write_that_loses_to_an_intent");
    /// A transaction takes a unique value without checking that the owner row is unchanged.
    OwnerNotChecked: Simulator, Script("racing_regions_cannot_take_one_unique_value");
    /// A transaction takes a unique value from a row that has given it up, without checking that this row is unchanged.
    FormerOwnerNotChecked: Simulator, Script("a_unique_value_is_not_taken_from_a_row_that_has_it_again");
    /// A write that keeps its unique value does not check that its row is unchanged.
    KeptValueNotChecked: Simulator, Script("a_stale_write_does_not_restore_a_unique_value");
    /// A row that gives up a unique value deletes the owner row, even if that names another row.
    ForeignOwnerReleased: Simulator, Script("a_duplicate_does_not_release_the_value_of_its_owner");
    /// A write that keeps its unique value does not extend the life of the owner row.
    OwnerNotRenewed: Simulator, Script("an_owner_row_outlives_its_row");
    /// A token names only the region of a write, so its session waits for a failed node that it has not used.
    TokenOmitsNode: Simulator, Script("a_session_does_not_wait_for_a_failed_node_that_it_has_not_used");
    /// A row names the node that has applied an entry instead of the entry's writer, so a token does not cover what its session has read.
    RowNamesApplyingNode: Simulator, Script("a_session_waits_for_the_node_whose_write_it_has_read");
    /// A strong request in a `strong_only` keyspace waits for the log entries of its session's strong writes.
    StrongOnlyWaitsForToken: Simulator, Script("a_strong_only_request_does_not_wait_for_its_token");
    /// A strong request ignores its token although its node lacks weak writes from before the keyspace became `strong_only`.
    StrongOnlyIgnoresBarrier: Simulator, Script("a_strong_only_request_waits_for_earlier_weak_writes");
    /// A restored row has no mark, so a strong request of the same session can miss it.
    RestoredRowUnmarked: Simulator, Script("a_strong_only_request_waits_for_a_restored_row");
    /// A weak write has no mark although a peer still knows its keyspace as `strong_only`.
    EarlyWeakWriteUnmarked: Simulator, Script("a_strong_request_waits_at_a_node_that_still_assumes_strong_only");
    /// A stream that needs only the order of each key waits for a failed node before it delivers the writes of that node's region.
    LateWriterHoldsRegion: Simulator, Script("a_stream_by_key_continues_without_a_failed_node");
    /// A stream passes a late writer without listing it in its cursor, so it misses that writer's last entries.
    LateWriterSkipped: Simulator, Script("a_stream_by_key_continues_without_a_failed_node");
    /// A forwarded batch that was sent before a collection is proposed after it, so its writes take effect again.
    LateBatchProposed: Simulator, Script("a_late_forwarded_batch_does_not_revive_a_collected_row");
    /// A strong scan continues after the first report.
    StrongScanQuorumOne: Simulator, Script("a_strong_scan_returns_the_writes_that_its_replica_lacks");
    /// A strong scan ignores the rows that only other voters have.
    StrongScanListsOwnRows: Simulator, Script("a_strong_scan_returns_the_writes_that_its_replica_lacks");
    /// A strong scan returns a local row although a voter has reported another state.
    StrongScanIgnoresDifference: Simulator, Script("a_strong_scan_returns_the_writes_that_its_replica_lacks");
    /// A voter omits a row from an index query although its vote has replaced a write that the row does not show yet.
    IndexQueryIgnoresReplacedVote: Script("a_strong_query_reads_only_the_unsettled_rows_that_may_enter_it");
    /// A voter does not report the rows whose accepted value may be newer than their state.
    StrongScanIgnoresUnsettled: Simulator, Script("a_strong_scan_returns_a_write_that_its_quorum_has_only_accepted");
    /// A strong clear lists its rows at level `session`.
    StrongClearListsLocally: Simulator, Script("a_strong_clear_deletes_the_rows_that_its_replica_lacks");
    /// A write leaves the index entry of the row's previous value.
    IndexKeepsOldEntry: Simulator, Script("only_the_winning_value_of_a_row_has_an_entry");
    /// A write that loses to the row's value gets an index entry.
    IndexesLosingWrite: Simulator, Script("only_the_winning_value_of_a_row_has_an_entry");
    /// A row that is copied from another replica does not change its index entries.
    CopiedRowNotIndexed: Simulator, Script("copied_rows_get_their_entries");
    /// Tombstone collection leaves the index entries of an expired row.
    CollectedRowKeepsEntry: Simulator, Script("an_expired_row_loses_its_entry_when_it_is_collected");
    /// A row copy deletes a row that its sender has collected, but leaves the row's index entries.
    ForgottenRowKeepsEntry: Simulator, Script("a_copy_deletes_the_entries_of_collected_rows");
    /// The repair of a damaged row does not search for the index entries of its lost value.
    DamagedRowKeepsEntry: Simulator, Script("a_replica_with_a_damaged_row_answers_no_query");
    /// A shard that leaves a node leaves its index entries.
    MovedShardKeepsEntries: Simulator, Script("entries_move_with_their_shard");
    /// A node that discards damaged shards does not rebuild its indexes.
    DiscardKeepsIndexes: Simulator, Script("a_node_that_discards_a_shard_rebuilds_its_indexes");
    /// A replica answers an index query before its backfill has passed the shard.
    IncompleteIndexQueried: Simulator, Script("a_replica_answers_only_after_its_backfill");
    /// The merged page of an index query extends beyond the end of one node's page.
    IndexMergePassesPart: Simulator, Script("a_merged_page_ends_with_the_shortest_part");
    /// A node answers an index query for all of its shards instead of the assigned ones.
    IndexAssignmentIgnored: Simulator, Script("a_query_reads_each_shard_on_one_node");
    /// The token of an index query does not cover the write that moved a row out of its range.
    OverwriteLeavesNoMarker: Simulator, Script("a_row_that_left_a_query_does_not_return");
    /// The token of an index query does not cover the write to which a value in its range has lost.
    LosingWriteLeavesNoMarker: Simulator, Script("a_value_that_lost_a_merge_does_not_return_to_a_query");
    /// A removal marker is discarded without raising the floor of its index.
    FoldedMarkerForgotten: Simulator, Script("a_row_that_left_a_query_does_not_return");
    /// The floor of an index does not cover the removal markers from before a restart.
    MarkersLostAtRestart: Simulator, Script("a_row_that_left_a_query_does_not_return");
    /// A row that is copied from another replica does not raise the floor of its index.
    CopyLeavesIndexFloor: Simulator, Script("a_value_that_a_copy_skipped_does_not_return_to_a_query");
    /// A backfill does not raise the floor of its index.
    BackfillLeavesIndexFloor: Simulator, Script("a_value_from_before_the_index_does_not_return_to_a_query");
    /// A regional write can have a lower timestamp than the value that it replaces.
    RegionalKeepsClock: Model;
    /// An unconfirmed only replica serves a session that has seen a write between the store's newest entry and the restart.
    DoubtfulTokenServed: Simulator, Script("a_rolled_back_node_serves_no_stale_session_read");
    /// An unconfirmed only replica serves a session whose eventual write has moved its token past a write that may be lost.
    WriteHidesDoubt: Simulator, Script("a_new_write_does_not_hide_a_rollback_from_a_session");
    /// A gap omits the writes that other regions have kept, although an unconfirmed only replica has served without them.
    AssumedWritesNotInGap: Simulator, Script("a_wrong_assumption_of_an_only_replica_is_reported");
    /// The digest by which repair compares a register omits the register's expiry time.
    RepairIgnoresExpiry: Simulator;
    /// Truncation does not subtract the dropped entries from the size of their log.
    TruncationKeepsLogSize: Simulator;
    /// A shard keeps the first deletion time that it has learned, instead of the earliest time among its rows.
    EarlierDeletionIgnored: Simulator;
    /// An eventual or session scan ends with a page that has reached the node's size limit before the request's limit.
    ShortPageEndsScan: Simulator;
    /// Another region counts as storing an entry as soon as one of its replicas has acknowledged the entry.
    RegionDurableOnOneReplica: Simulator;
    /// The receipt of a strong write lists all voting regions as durable, including those outside its quorum.
    StrongRegionsAssumed: Simulator;
    /// The session token of a failed condition does not cover the version on which the condition failed.
    FailedConditionNotInToken: Simulator;
    /// A quota's row does not record the timestamps of later changes, so the session token of a read does not cover them.
    QuotaChangeNotInToken: Simulator;
    /// The retry of an eventual or session write is answered without waiting for the requested regions.
    RetryIgnoresAckRegions: Simulator;
    /// A regional write is answered without waiting for the requested regions.
    RegionalIgnoresAckRegions: Simulator;
    /// The puts of an atomic write do not get the time to live of the request.
    AtomicIgnoresTtl: Simulator;
    /// The session token in the error of a strong operation covers only the new entry, and not the request's token.
    ErrorDropsToken: Simulator, Stories("error_tokens");
    /// A node does not forward a request to another region while the shard's replicas in its own region are down.
    ForwardedOnlyWithinRegion: Simulator;
    /// A replica without a majority in its region does not forward writes and strong requests to an intact region.
    MinorityDoesNotForward: Simulator, Script("a_replica_without_a_majority_forwards_writes_to_an_intact_region");
    /// A replica with a full disk rejects writes, although the other replicas in its region can commit them.
    FullDiskDoesNotForward: Simulator, Script("a_replica_with_a_full_disk_forwards_writes");
    /// A replica with a full disk accepts the writes that its peers forward.
    FullDiskAcceptsForwards: Simulator, Script("a_replica_with_a_full_disk_forwards_writes");
    /// A replica admits a strong write that was planned without a unique index that the replica knows.
    OutdatedPlanAdmitted: Simulator, Script("a_write_from_an_older_catalog_is_rejected");
    /// The check of a unique index starts although an acceptor has an earlier write that may still be chosen.
    BarrierIgnoresAcceptedWrites: Simulator, Script("a_barrier_settles_writes_that_timed_out");
    /// The check of a unique index starts although earlier weak writes have not arrived.
    BarrierIgnoresWeakWrites: Simulator, Script("a_barrier_waits_for_earlier_weak_writes");
    /// A replica does not queue a row that has received a value without a check of the unique indexes.
    UncheckedRowNotQueued: Simulator, Script("a_row_that_bypasses_a_unique_index_is_queued");
    /// A write can take a duplicated value that its owner has given up, although another row still has it.
    DuplicateValueReleased: Simulator, Script("a_duplicated_value_stays_taken");
    /// The hub stamps a site's write when it arrives.
    SiteRowStampedOnArrival: Simulator;
    /// A page gets its timestamp from the site's clock.
    SiteClockStampsPage: Simulator;
    /// A site's page can have an earlier timestamp than its previous page.
    SitePageTimeFalls: Simulator;
    /// An uploaded write ignores the strong version of the hub's row.
    SiteWriteIgnoresVersion: Simulator;
    /// An upload reads the strong version of a row from one replica.
    SiteVersionReadWeakly: Simulator;
    /// A site omits the writes that are old enough to have expired.
    SiteOmitsExpiredWrites: Simulator;
    /// The hub merges a page that it has recorded as applied.
    SiteRepeatMerged: Simulator;
    /// The hub acknowledges the repeat of a page that it has only claimed.
    SiteClaimCountsAsApplied: Simulator;
    /// The hub merges a page without claiming the site's position.
    SitePageNotClaimed: Simulator;
    /// The hub overwrites a site's record although it has changed since it was read.
    SiteRecordWrittenBlindly: Simulator;
    /// A page's ID is its sequence number.
    SitePagesNumbered: Simulator;
    /// A page's ID is a checksum of its rows.
    SitePageIdIsChecksum: Simulator;
    /// The hub checks only the page IDs of the page's keyspace.
    SiteCheckedInOneLane: Simulator;
    /// An idle site sends no empty pages.
    SiteMakesNoIdleContact: Simulator;
    /// A reset admits a site's directory that was replaced earlier.
    SiteReplacedDirectoryReturns: Simulator;
    /// The claim of a page does not pin the strong versions of deleted rows.
    SiteClaimPinsNothing: Simulator;
    /// A repeat merges with pinned versions without claiming the page again.
    SiteRepeatReusesPins: Simulator;
    /// An upload merges a row with the version that it has read, although a higher version is pinned.
    SitePinsIgnored: Simulator;
    /// An upload merges its rows although the page was applied before it could pin their versions.
    SiteUnpinnedRowsMerged: Simulator;
    /// An upload claims a page although its reads are older than another claim.
    SiteClaimAfterOtherClaim: Simulator;
    /// An upload records a page as applied although another request has claimed it since.
    SiteFinishAfterOtherClaim: Simulator;
    /// An uploaded write that loses to a tombstone takes the tombstone's strong version.
    SiteLoserTakesVersion: Simulator;
    /// The claim of another page drops the pins of an unfinished page.
    SiteNextPageUnpins: Simulator;
    /// An applied page drops the pins of rows that it does not contain.
    SitePageUnpinsAllRows: Simulator;
    /// A site's new directory drops the pins of its old directory.
    SiteResetUnpins: Simulator;
    /// A site's request omits the ID of a page that was sent and then held.
    SiteForgetsHeldId: Simulator;
    /// A site holds a pending page without sending it again.
    SiteHoldsWithoutRepeat: Simulator;
    /// The hub checks the grant before it recognizes an applied page.
    SiteGrantCheckedFirst: Simulator;
    /// A site puts a rejected pending page behind its held pages.
    SiteHoldsPendingLast: Simulator;
    /// A site builds a new page before it releases held rows.
    SiteOvertakesHeld: Simulator;
    /// A site does not search a newly held page for granted rows.
    SiteSkipsNewHeldPage: Simulator;
    /// A page carries single increments instead of a counter's totals.
    SiteSendsIncrements: Simulator;
    /// A site's new directory writes counters as the same actor as its old directory.
    SiteDirectoriesShareActor: Simulator;
    /// A site sends nothing again after the hub was restored.
    SiteResendsNothing: Simulator;
    /// A site also sends the pages from before the restored time again.
    SiteResendsEverything: Simulator;
    /// A page that is sent again after a restore gets a new timestamp.
    SiteResendsWithNewTime: Simulator;
    /// A page counts as applied when the site gets the reply.
    SiteAckHasReplyTime: Simulator;
    /// A site discards its unacknowledged page when it follows a restore.
    SiteRestoreDropsPending: Simulator;
    /// A site does not report that it has discarded a page that the restored hub lacks.
    SiteHidesGap: Simulator;
    /// A site takes the keyspace that it last used for the predecessor of a restored keyspace.
    SiteAssumesLastKeyspace: Simulator;
    /// A site sends its uploads again after a backup was merged into the keyspace that already has them.
    SiteRestartsAfterMerge: Simulator;
    /// Of several possible predecessors of a restored keyspace, a site considers only the newest.
    SiteTrustsNewestSource: Simulator;
    /// A site ignores the earlier restores of a restored keyspace, which it may have missed.
    SiteIgnoresMissedRestore: Simulator;
    /// A site uploads into a new keyspace before its restore has begun.
    SiteUploadsBeforeRestore: Simulator;
    /// The hub serves sites during a restore.
    SiteServedDuringRestore: Simulator;
    /// A site reloads from a new keyspace before its restore has begun.
    SiteReloadsBeforeRestore: Simulator;
    /// A site adds its own part of a counter to the hub's whole total.
    SiteCopiesWholeTotal: Simulator;
    /// The hub reads a counter for a site from a replica that is behind the cursor.
    SiteCounterReadBehindCursor: Simulator;
    /// A site writes rows before it saves a cursor that has moved back.
    SiteRewindNotSaved: Simulator;
    /// A site's reload starts by discarding the copy.
    SiteReloadClearsFirst: Simulator;
    /// A site's reload keeps the rows that it has not received.
    SiteReloadDoesNotSweep: Simulator;
    /// The copy of an equal value does not change a site's row.
    SiteSkipsEqualCopy: Simulator;
    /// A site's reload takes its start time after it has written the first rows.
    SiteReloadBeginsLate: Simulator;
    /// A site's sweep treats unlisted counters as absent instead of requesting them.
    SiteSweepAssumesAbsence: Simulator;
    /// A site's sweep skips a counter that the site has written during the reload.
    SiteSweepsByTimeOnly: Simulator;
    /// A site's reload counts as finished although the hub has rejected the cursor of its sweep.
    SiteRejectedSweepFinishes: Simulator;
    /// A rebalancing ends, and the old replicas delete a shard, before the new replica has copied its change history.
    MoveEndsWithoutHistory: Simulator, Script("a_new_replica_serves_before_its_history_has_arrived");
    /// A new replica permanently rejects a cursor whose change history it is still copying.
    MissingHistoryIsTooOld: Simulator, Script("a_new_replica_serves_before_its_history_has_arrived");
    /// A new replica serves readers before it knows since when the old replicas have a change history.
    ServedWithoutHorizons: Simulator, Script("a_new_replica_knows_the_horizons_before_it_serves");
    /// A node that has lost its data recovers its rows and votes, but not its change history.
    HistoryNotRecovered: Simulator, Script("history_survives_the_replacement_of_every_disk");
    /// A put shares the log entry of a batch write although it was accepted before.
    SharedEntryRepeatsPut: Simulator, Script("a_put_in_a_shared_entry_takes_effect_once");
    /// A replica learns only the first request ID of a log entry that the puts of a batch write share.
    SharedEntryHidesRequests: Simulator, Script("a_put_in_a_shared_entry_takes_effect_once");
    /// The puts of a batch write share a log entry although another replica in the region writes to the same shard.
    SharedEntryAmongNeighbors: Simulator, Script("puts_share_an_entry_only_at_the_sole_replica_of_a_region");
    /// The puts of a batch write that share a log entry get the same timestamp and etag.
    SharedEntryRepeatsEtag: Simulator, Script("each_put_in_a_shared_entry_has_its_own_etag");
}

/// The enabled mutant, if any. This type is empty unless the `mutants` feature is enabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rules {
    #[cfg(feature = "mutants")]
    broken: Option<Mutant>,
}

impl Rules {
    /// Enables one mutant and keeps all other rules in force.
    #[cfg(feature = "mutants")]
    pub fn without(mutant: Mutant) -> Rules {
        Rules {
            broken: Some(mutant),
        }
    }

    /// Whether this mutant is enabled. Always `false` in production builds.
    #[inline]
    pub fn broken(self, mutant: Mutant) -> bool {
        #[cfg(feature = "mutants")]
        {
            self.broken == Some(mutant)
        }
        #[cfg(not(feature = "mutants"))]
        {
            let _ = mutant;
            false
        }
    }

    /// Whether any mutant is enabled. Assertions of invariants are skipped in that case, so that the checkers detect the mutant instead of
    /// a panic.
    pub(crate) fn has_mutant(self) -> bool {
        self != Rules::default()
    }
}
