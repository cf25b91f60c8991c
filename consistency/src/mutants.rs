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
///
/// `Mutant` was released as an exhaustive enum, so a new variant would break programs that match on it. The mutants after
/// `@test_builds_only` are therefore variants only with the `mutants` feature. In other builds, each is a constant whose value does
/// not matter, because [`Rules::broken`] ignores its argument there. Add new mutants at the end.
macro_rules! rules {
    (
        $($(#[doc = $text:literal])+ $name:ident: $($finder:expr),+;)+
        @test_builds_only
        $($(#[doc = $new_text:literal])+ $new_name:ident: $($new_finder:expr),+;)*
    ) => {
        #[cfg(feature = "mutants")]
        declare_mutants! {
            $($(#[doc = $text])+ $name: $($finder),+;)+
            $($(#[doc = $new_text])+ $new_name: $($new_finder),+;)*
        }

        #[cfg(not(feature = "mutants"))]
        declare_mutants! {
            $($(#[doc = $text])+ $name: $($finder),+;)+
        }

        #[cfg(not(feature = "mutants"))]
        #[allow(non_upper_case_globals, reason = "each constant replaces an enum variant")]
        impl Mutant {
            $(#[doc(hidden)] pub const $new_name: Mutant = Mutant::ALL[0];)*
        }
    };
}

/// Declares the `Mutant` enum with these variants.
macro_rules! declare_mutants {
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
    /// A node executes a retry before it knows whether it lost the record of the first attempt.
    RetryTakenInDoubt: Script("a_node_that_may_have_lost_the_first_attempt_rejects_the_retry");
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
    /// A node reports cluster time as its own wall clock.
    TakenOverTold: Script("a_short_jump_of_all_clocks_changes_nothing");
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
    /// An acceptor reports a retired tombstone to strong operations, which then absorb it.
    RetiredTold: Script("a_strong_read_does_not_absorb_a_retired_tombstone");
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
    /// A node continues its log although it is not sure where the log ended.
    LogResumedInDoubt: Script("an_unconfirmed_store_writes_to_a_new_log");
    /// After a crash, a replica forgets which writers it has fenced.
    FenceNotDurable: Script("a_roster_promise_survives_a_restart");
    /// A node that closes a replica ends that replica's logs at the local copy instead of at the longest copy in a majority.
    EndOfOneself: Script("the_log_of_a_dead_node_ends_at_its_longest_copy");
    /// A replica is closed after a single replica has fenced it, instead of a majority.
    ClosesAlone: Script("one_promise_is_not_enough_to_end_a_log");
    /// A closed replica starts new logs without a roster that reopens it.
    OpensUnannounced: Script("a_closed_node_writes_only_after_a_roster_readmits_it");
    /// A node trusts a closed timestamp without knowing the roster version under which the timestamp was reported.
    StatementWithoutRoster: Script("statements_after_an_accepted_roster_need_that_roster");
    /// The unfinished writes of a closed replica are dropped instead of being logged again.
    RestDropped: Model, Script("a_sealed_writer_appends_its_uncommitted_entries_again");
    /// Replicas are closed until only a minority of the region can write.
    MajorityClosed: Script("a_majority_of_a_region_stays_open");
    /// A reserved ballot is used although the proposer's acceptor has since accepted a value under another ballot.
    KeptOnOldValue: Model;
    /// A reserved ballot is used again after it was rejected or timed out.
    KeptTwice: Model;
    /// A batch under a reserved ballot ignores the eventual writes that the proposer has applied.
    KeptWithoutView: Model, Simulator;
    /// An acceptor reports a promise for the proposer's next ballot without recording it.
    AlongNotPromised: Model;
    /// After a shard transfer, a replica adopts the log positions of the last page instead of the lowest positions of all pages.
    SnapshotEndsLate: Script("a_write_to_a_copied_row_arrives_after_the_copy");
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
    /// A restore merges the strong operations in another cluster's backup as if this cluster had executed them.
    ForeignChainMerged: Script("a_backup_of_another_cluster_adds_up_with_strong_operations");
    /// A strong read checks expiry against the time of the request instead of the time that its quorum reports.
    ExpiryByOwnClock: Script("a_strong_read_never_sees_an_expired_value_alive_again");
    /// The session token does not record that the session saw a value expire.
    ExpiryNotInToken: Script("a_session_never_sees_an_expired_value_alive_again");
    /// A reserved ballot is used for a value that expires soon, although other nodes may already have reported it as expired.
    KeptThoughEnding: Script("a_reserved_ballot_is_not_used_for_a_value_that_expires_soon");
    /// An eventual register write does not record which write it replaced.
    LineageOmitted: Script("a_causal_overwrite_is_not_a_conflict_in_any_delivery_order");
    /// A damaged row is replaced by a peer's copy without reapplying the entries that the peer lacks.
    HealedWithoutRest: Script("a_damaged_row_is_rebuilt_with_all_its_writes");
    /// Only the first row of an atomic write from another region is applied.
    AtomicHalved: Simulator, Script("an_atomic_write_is_shown_whole_or_not_at_all"), Stories("atomic");
    /// A page of a shard transfer ends between two rows of the same partition key.
    SnapshotCutsKeys: Script("a_row_copy_never_exposes_part_of_an_atomic_write"), Stories("atomic");
    /// A put without a context replaces siblings that its client has not read.
    PutReplacesUnread: Simulator, Script("a_blind_put_replaces_no_sibling"), Stories("unread");
    /// A node spends the whole remaining quota, including the shares of other nodes.
    TakesForeignShares: Stories("shares");
    /// Messages from an evicted region are accepted although its stores are outdated.
    OutdatedHeard: Script("an_evicted_region_is_ignored_until_it_replaces_its_store"), Stories("canaries");
    /// Heartbeats to an evicted node list only the changes since an earlier heartbeat, which that node no longer remembers.
    OutdatedEchoKept: Script("an_evicted_node_replaces_its_store_after_a_move_that_it_missed");
    /// Replicas collect tombstones together although they disagree about which regions are evicted.
    EvictedAlone: Script("a_collection_waits_until_all_replicas_know_of_an_eviction");
    /// The late writes of an evicted region still count as late after they were merged, so they can be merged again.
    MergedStaysLate: Script("an_old_copy_of_an_outdated_store_brings_nothing_back");
    /// A late write from an evicted region keeps the strong version of a row that was since garbage-collected.
    LateKeepsStrongVersion: Script("a_late_write_loses_to_a_newer_write_of_a_collected_row");
    /// An eviction is trusted although it is reported by a node that runs on an old copy of its store.
    EvictionOfOldCopy: Script("a_withdrawn_eviction_does_not_return_with_an_old_disk");
    /// An eviction known only from heartbeats stays in effect although it leaves no quorum together with an eviction in the configuration.
    HearsayOverDecision: Script("a_decided_eviction_overrides_an_undecided_one");
    /// A node that replaced its store after an eviction votes before the configuration records the new store.
    RenewalUndecided: Script("an_evicted_node_votes_when_its_new_store_is_decided");
    /// An evicted node treats its late writes as merged because other nodes in its region have merged theirs.
    NeighbourEndsLateness: Script("a_node_that_replaces_its_store_after_its_neighbour_keeps_its_late_writes");
    /// A node that learns of an old eviction assumes that the region's nodes have lost their data, although they have since rejoined.
    RenewedTakenForLost: Script("a_region_that_was_evicted_once_is_asked_for_its_votes");
    /// The session token does not cover the rows that a scan page returned.
    PageNotInToken: Script("a_session_depends_on_the_rows_of_a_page");
    /// The token returned for a retry does not cover the write of the first attempt.
    RepeatNotInToken: Script("a_retry_adds_the_first_attempt_to_its_session");
    /// An increment ignores the node's own uncommitted increments.
    UncommittedNotCounted: Script("back_to_back_increments_all_count");
    /// A restarted node spends its earlier quota shares before it knows whether it lost data.
    SharesTakenInDoubt: Script("the_share_of_an_unconfirmed_store_is_not_spent");
    /// A node transfers a larger quota share than it holds.
    GivesWhatItLacks: Script("a_node_transfers_no_more_than_its_remaining_share");
    /// A write with a context also replaces siblings that were written after that context was read.
    ReplacesUnread: Simulator, Script("a_blind_put_replaces_no_sibling");
    /// A strong put replaces siblings that its client has not read.
    StrongPutReplacesUnread: Simulator, Script("a_blind_put_replaces_no_sibling");
    /// Each change in an atomic write gets a different timestamp.
    AtomicTicks: Simulator, Script("the_registers_of_an_atomic_write_share_one_version");
    /// Repair accepts a row that a peer sent before the row was garbage-collected.
    MendsForgotten: Script("a_delayed_repair_does_not_revive_a_collected_row");
    /// Repair rejects a row that was read before a tombstone collection, and never requests it again.
    RefusedForGood: Script("a_row_that_came_too_late_is_compared_again");
    /// A node that lost its data does not compare its rows with its peers when it resumes voting.
    ReadmittedUncompared: Script("a_node_that_votes_again_compares_its_rows");
    /// The digest that anti-entropy compares covers which logs exist, but not how long they are.
    DigestWithoutEnds: Simulator, Script("a_replica_that_cannot_hear_a_writer_fetches_from_others");
    /// A node starts a new log at every startup.
    LogEachStart: Simulator;
    /// At startup, a node does not look for accepted values whose proposals were never completed.
    AcceptedForgotten: Script("an_accepted_value_is_settled_after_its_acceptors_restart");
    /// A node that lost its data cancels a shard transfer although only that transfer can deliver the watermark of retired tombstones.
    RetiredNotAwaited: Script("a_lost_node_learns_a_watermark_that_only_one_peer_has");
    /// A starting node waits for a peer that lost its data, while that peer waits for the starting node.
    LostPeerAwaited: Script("one_of_two_replicas_restarts_and_the_other_loses_its_disk"), Script("a_new_node_votes_although_one_of_two_replicas_has_lost_data");
    /// A peer that lost its own data can confirm that a starting node lost nothing.
    LostPeerVouches: Script("a_third_region_detects_the_old_disk_of_one_of_two_replicas");
    /// After a restart, a node forgets the store sequences of its peers that it learned only from heartbeats.
    WitnessForgets: Script("a_third_region_detects_the_old_disk_of_one_of_two_replicas"), Script("a_peer_that_saw_a_node_vote_detects_its_older_disk_after_a_crash");
    /// A voting node never checks its store sequence with a peer that was unreachable at startup.
    LateWitnessUnasked: Script("replicas_converge_although_an_old_disk_is_detected_late");
    /// A node's time follows a large step of its own wall clock.
    LeapBelieved: Script("a_clock_jump_in_one_of_two_regions_is_ignored");
    /// A node does not adopt the agreed time that its peers report.
    AgreedTimeKept: Script("an_agreed_time_seen_by_one_node_counts_for_all");
    /// A node forgets the agreed time when it restarts.
    AgreedTimeForgotten: Script("an_agreed_time_seen_by_one_node_counts_for_all");
    /// The last reading from a long-unresponsive node's clock still counts toward a majority.
    SilentClockCounts: Script("the_clock_of_a_dead_node_does_not_confirm_a_jump");
    /// Two leaders of a tombstone collection keep outbidding each other's proposals.
    LeadersDuel: Script("two_leaders_of_a_collection_do_not_outbid_each_other");
    /// A node requests a new term before its peers have confirmed its store.
    LetInInDoubt: Script("a_sealed_writer_starts_a_term_only_after_its_store_is_confirmed");
    /// A roster still lists entries that were lost with the stores of an evicted region.
    EvictedEndsAwaited: Script("an_evicted_node_that_was_closed_comes_back");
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
    /// A node on an old copy of its store commits its void entries because other replicas have applied entries at those positions.
    OwnVoidCommitted: Script("an_old_disk_commits_no_void_entry");
    /// The proposer of a configuration version ignores another proposal that voters have already accepted for that version.
    AcceptedVersionIgnored: Script("a_version_that_was_accepted_is_decided_first");
    /// A configuration voter votes on a store that the configuration does not list, without recovering its earlier votes.
    AnyDisk: Script("a_decider_on_a_new_disk_first_recovers_its_votes");
    /// A configuration voter on a new disk recovers its votes only from the first node that responds.
    DeciderTakesFromOne: Script("a_decider_on_a_new_disk_first_recovers_its_votes");
    /// A configuration voter on a new disk does not adopt the version that the other voters accepted.
    DeciderTakesNothing: Script("deciders_lose_their_disks_one_after_the_other");
    /// A configuration version is decided by its own voters instead of the voters of the previous version.
    ChainOfNext: Script("a_version_is_decided_by_the_deciders_of_the_previous_version");
    /// The first configuration version is decided by a majority of the voters instead of by all of them.
    FirstByMajority: Script("the_first_version_needs_every_decider");
    /// A node processes a message that was sent under a configuration version it does not know.
    LinksLate: Script("a_heartbeat_from_an_unknown_version_is_ignored");
    /// A node that lost its data serves a newly discovered keyspace without fetching its rows.
    NewShardsNotRefilled: Script("a_lost_node_fetches_a_keyspace_that_its_file_lacks");
    /// A voting node accepts a configuration with new keyspaces from a peer before that peer has confirmed the node's store.
    ShardsTakenUnasked: Script("a_node_without_shards_checks_for_a_loss_before_it_gains_some");
    /// A node that lost its data resumes voting before the configuration voters have sent it the newest version.
    ReadmittedUninformed: Script("a_lost_node_waits_for_the_deciders");
    /// A rebalancing stage ends before all required nodes have completed it.
    LeavesEarly: Script("a_move_waits_for_every_node");
    /// In the `joint` stage, a quorum of the old replicas is sufficient.
    OnlyOld: Script("a_joint_shard_needs_a_quorum_of_both");
    /// In the `joint` stage, a quorum of the new replicas is sufficient.
    OnlyNew: Script("a_joint_shard_needs_a_quorum_of_both");
    /// A replica votes on a request from an earlier rebalancing stage.
    OldStageVotes: Script("a_proposal_from_an_earlier_stage_is_rejected");
    /// New replicas do not copy any votes.
    VotesEmpty: Script("new_replicas_copy_the_votes");
    /// A new replica copies the votes of only one other replica.
    CopiesFromOne: Script("a_new_replica_copies_the_votes_of_all_old_replicas");
    /// A replica adopts a copied vote although it has promised a higher ballot.
    TakesBelowPromises: Script("a_vote_below_a_promise_is_not_adopted");
    /// A write is delegated to a new replica, which executes it without the shard's watermark.
    LearnerExecutes: Script("a_new_replica_executes_no_delegated_write");
    /// Tombstones are garbage-collected in a shard that is being rebalanced.
    CollectedInMove: Script("tombstones_are_kept_while_their_shard_moves");
    /// A new replica that cannot adopt a vote because of a higher promise skips the row instead of running a Paxos round for it.
    PromisedRowsLeftOut: Script("a_row_whose_vote_cannot_be_adopted_is_proposed");
    /// A copied vote that omits its value is completed from the local row without checking that the digests match.
    VoteOfOtherRow: Script("a_copied_vote_is_not_completed_from_a_different_row");
    /// Rebalancing ends before the new replicas have the last writes of the old replicas.
    ForgetsLeavers: Script("a_move_ends_with_the_last_entries_of_the_old_replica");
    /// An old replica reports the end of its log while it can still append to the log.
    LeaverAnswersEarly: Script("an_old_replica_finishes_its_writes_in_progress");
    /// A replica in a read-only region accepts writes, although sessions never wait for its log.
    ReadOnlyWrites: Script("a_read_only_region_serves_reads_and_forwards_writes");
    /// A replica that is becoming a voter logs the values it proposed, although the rebalancing can still be rolled back.
    LogsBeforeServing: Script("a_read_only_replica_logs_nothing_before_it_serves");
    /// The only voter continues its log without checking its store sequence with the read-only replicas.
    SoleVoterUnasked: Script("the_only_voter_checks_its_store_with_the_read_only_regions");
    /// A read-only region counts toward the majority of regions.
    ReadOnlyVotes: Script("a_read_only_region_does_not_count_toward_quorums");
    /// Tombstone collection waits for a read-only replica to accept the delete, which never happens.
    ReadOnlyAwaitsVote: Script("tombstones_are_collected_in_a_read_only_region");
    /// A node serves a session whose token has a newer rebalancing stage than the node knows.
    BareTokens: Script("a_force_removed_node_serves_no_stale_session_read");
    /// A session is not notified that writes it saw may have been lost with a force-removed node.
    GivenUpUntold: Script("a_force_removed_node_serves_no_stale_session_read");
    /// A node continues to vote although its store has no record of a stage that all nodes completed.
    StageSkipped: Script("a_store_that_missed_a_stage_has_lost_data");
    /// While a node is absent, a new replica copies a vote that is not known to be chosen, and does not propose it again.
    AbsentVotesIgnored: Script("a_vote_that_an_absent_node_may_have_outbid_is_proposed");
    /// A node applies the closed timestamp of an absent node also to shards that moved here after that timestamp was received.
    AbsentBelievedEverywhere: Script("the_heartbeats_of_an_absent_node_do_not_cover_new_shards");
    /// A node trusts a heartbeat whose sender does not know which shards the receiver has acquired.
    OldHeartbeatBelieved: Script("the_heartbeats_of_an_absent_node_do_not_cover_new_shards");
    /// New replicas do not receive the closed timestamp of an absent node.
    AbsentNeverClosed: Script("a_move_continues_without_an_isolated_region");
    /// New replicas do not receive the store sequence of an absent node.
    AbsentUnwitnessed: Script("new_replicas_detect_the_old_disk_of_an_absent_node");
    /// A node that missed rebalancing stages serves sessions before it has the writes of the former replicas.
    MissedNothing: Script("a_node_that_missed_a_move_catches_up_before_it_serves_sessions");
    /// A node takes a shard back while it is still deleting the shard's earlier records.
    ReturnsUndeleted: Script("a_shard_returns_only_after_its_old_copy_is_deleted");
    /// A node that lost its data serves a shard after copying it only from a replica that missed rebalancing stages.
    RefilledByWhoMissed: Script("a_node_that_missed_a_move_is_not_enough_for_a_recovery");
    /// Every replica in a new region copies its shards from another region.
    EachLearnerCopies: Script("a_new_region_copies_a_shard_from_other_regions_only_once");
    /// Rebalancing continues before the logs are sealed with the new replicas.
    MoveEndsUnsealed: Model, Script("a_move_ends_when_its_logs_are_sealed");
    /// A replica that has promised the final roster continues to accept entries.
    LastWithoutFence: Script("a_replica_that_promised_the_last_roster_rejects_further_entries");
    /// A node appends to a log that the final roster has ended.
    EndedLogGoesOn: Script("a_replica_that_promised_the_last_roster_rejects_further_entries");
    /// A replica that uses the new replica set treats an uncommitted entry from the old set as committed.
    PushTakenForCommitted: Script("a_replica_that_has_left_shows_no_uncommitted_entry");
    /// A node that spends the quota share of a former replica does not record that it now owns the share.
    InheritedUnbooked: Script("shares_of_former_replicas_are_spent_once");
    /// A writer recovers one of its entries from a peer and never sends it, but its replication messages claim to be complete.
    PushesHideUnshipped: Script("a_push_does_not_hide_an_entry_that_its_writer_pulled_back");
    /// The log positions in a delayed heartbeat are combined with the timestamp of a newer heartbeat.
    OvertakenBelieved: Model, Script("a_delayed_heartbeat_does_not_shorten_a_log"), Script("a_delayed_heartbeat_does_not_renew_a_vouch");
    /// A node that rebalancing left as its region's only replica does not commit pending entries when it resumes voting.
    AloneUncommitted: Script("a_sole_remaining_replica_commits_after_a_restart"), Script("a_sole_remaining_replica_commits_after_a_data_loss");
    /// An absent node counts as vouching for a writer until a time that other nodes relayed, instead of until it was last heard.
    AbsentVouchesOn: Script("an_absent_node_vouches_only_as_far_as_it_was_heard");
    /// A vouch made during a rolled-back rebalancing still counts in the next rebalancing.
    FormerVouches: Script("a_vouch_from_a_rolled_back_move_is_ignored");
    /// A node waits for entries announced during a rebalancing after that rebalancing was rolled back.
    StatedOutlivesMove: Script("a_void_entry_is_not_awaited_after_a_rollback");
    /// A replica that missed the end of a rebalancing keeps its stale rows and votes when the next rebalancing returns the shard.
    LeaverKeepsShard: Script("a_node_that_missed_the_end_of_a_move_does_not_revive_a_row");
    /// The node that evicts a region assumes that its closed timestamp for the region also covers shards that it does not hold.
    EvictorKnowsAll: Script("an_eviction_loses_no_write_to_a_shard_that_the_evictor_lacks");
    /// Rebalancing continues before an evicted node has merged its late writes.
    MovedBeforeMerged: Script("a_move_waits_for_the_late_writes_of_an_evicted_node");
    /// A node is force-removed or a keyspace is added although a quorum would then need an evicted region.
    EvictedCountedOn: Script("a_forced_removal_is_rejected_if_the_quorum_would_need_an_evicted_node"), Script("a_keyspace_is_not_added_if_it_needs_an_evicted_region");
    /// A rebalancing that force-removed a node can be rolled back.
    GivenUpTakenBack: Script("a_forced_removal_cannot_be_rolled_back");
    /// The only region of a keyspace can be evicted.
    OnlyHomeEvicted: Script("the_only_region_of_a_keyspace_is_not_evicted");
    /// A recovering node keeps votes that it copied from a peer that has since lost its own data.
    LostVotesHandedOn: Script("a_lost_node_discards_votes_from_a_disk_that_was_lost_since");
    /// A recovering node skips another recovering node that has not yet learned of the first node's data loss.
    LostPeerUntold: Script("a_lost_node_waits_until_another_one_has_heard_of_its_loss");
    /// A node that evicts a region for the second time assumes that its closed timestamp also covers shards that it does not hold.
    EarlierEvictionKnowsAll: Script("a_second_eviction_loses_no_write_to_a_shard_that_the_evictor_lacks");
    /// A node assumes that a peer knows of its data loss because the peer acknowledged a heartbeat from before the loss was detected.
    EchoFromBeforeLoss: Script("an_old_copy_waits_until_another_lost_node_has_heard_of_its_loss");
    /// A node is force-removed although a recovering node still needs its votes.
    WitnessGivenUp: Script("a_forced_removal_is_rejected_if_a_recovering_node_needs_its_votes");
    /// A heartbeat from a rolled-back rebalancing is processed after the next rebalancing has begun.
    StatedInEarlierMove: Script("a_void_entry_is_not_awaited_in_the_move_after_a_rollback");
    /// A configuration voter on a new disk skips a recovering voter that has not yet learned of its restart.
    LostDeciderUntold: Script("a_decider_on_a_new_disk_waits_until_lost_deciders_know_of_its_restart");
    /// The proposer of a configuration version still counts the acceptance of a voter that has since restarted.
    AcceptanceOutlivesStart: Script("the_acceptance_of_a_decider_that_lost_its_disk_stops_counting");
    /// A read-only replica agrees to collect a tombstone, but keeps an older vote for the row until the tombstone is retired.
    ReadOnlyKeepsVote: Script("an_old_vote_of_a_read_only_replica_brings_no_deleted_row_back");
    /// An entry older than a garbage-collected tombstone is applied to a row that a shard transfer has already copied.
    AppliedBehindCopy: Script("a_late_entry_brings_no_deleted_row_back_during_a_copy");
    /// A replica filled by a shard transfer accepts a row that was read before the row's tombstone was garbage-collected.
    CopyTakesForgotten: Script("a_delayed_repair_does_not_revive_a_row_on_a_new_disk"), Script("a_delayed_page_does_not_revive_a_row_on_a_new_disk");
    /// A collection that began before a data loss drops votes that the replica has already sent to the recovering node.
    RetiredAfterHandover: Script("a_lost_node_keeps_no_vote_for_a_collected_tombstone"), Script("a_lost_read_only_replica_keeps_no_old_vote_of_another_one");
    /// A replica retires tombstones for an older collection after it has retired tombstones for a newer collection.
    RetiredOutOfOrder: Script("a_collection_that_was_overtaken_retires_nothing");
    /// A damaged retired tombstone is repaired as a tombstone that is not retired.
    HealedUnretired: Script("a_damaged_tombstone_stays_retired"), Script("a_delayed_copy_of_a_damaged_row_brings_no_tombstone_to_a_new_disk");
    /// A row damaged during a shard transfer is repaired from a peer that lacks writes that the transfer has delivered.
    HealedBehindCopy: Script("a_row_that_is_damaged_during_a_copy_keeps_its_copied_writes");
    /// Closed timestamps received while a shard was being deleted are trusted when the shard returns.
    ReturnsUnstated: Script("a_shard_that_returns_to_an_old_disk_serves_no_stale_session_read");
    /// A region is evicted although a configuration version that may have been chosen makes it the only region of a keyspace.
    AcceptedHomeEvicted: Script("the_only_region_of_a_keyspace_in_an_accepted_version_is_not_evicted"), Script("an_eviction_by_a_node_that_missed_the_first_version_is_withdrawn");
    /// A configuration voter votes on the first configuration version although it knows that another voter is evicted.
    FirstBesideEviction: Script("the_first_version_is_not_chosen_while_a_region_is_evicted");
    /// A node keeps requesting a damaged row after the row's shard has moved away.
    DamageOutlivesShard: Script("a_damaged_row_is_dropped_with_its_shard");
    /// A shard transfer stops deleting garbage-collected rows when it reaches a damaged row.
    DamageHidesForgotten: Script("a_damaged_row_does_not_hide_a_collected_row_from_a_copy");
    /// When a forwarded request is rejected, the node also forgets the earlier request IDs of that session.
    RefusalForgetsEarlier: Script("a_rejected_request_does_not_make_an_earlier_one_look_new");
    /// A node that no longer serves a shard answers "not applied" to the retry of a write that it applied.
    LeaverDisowns: Script("a_removed_node_does_not_deny_a_write_that_it_applied");
    /// A new replica proposes a row before it has the shard's watermark.
    LearnerProposes: Script("a_new_replica_proposes_no_row_before_it_has_the_watermark");
    /// A writer replicates entries within its region before a majority of the region has confirmed its store.
    PushedInDoubt: Script("an_old_disk_does_not_append_entries_again_for_the_last_roster");
    /// A node bases a proposal on its local row and watermark before peers have confirmed its store, or after it lost data.
    ProposedInDoubt: Script("an_old_disk_does_not_propose_a_collected_row");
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
    /// A change stream emits the expiry of a version that the reader has not received.
    EndsBeforeTold: Script("a_stream_reports_an_expiry_once");
    /// A change stream silently omits the expiry of rows that were garbage-collected.
    ForgottenEndsSkipped: Script("a_reader_that_missed_the_expiry_of_a_collected_row_is_too_old");
    /// A strong change stream emits versions that no log entry marks as chosen.
    UnchosenTold: Simulator;
    /// A strong change stream emits a version after a newer version of the same row.
    OlderChosenTold: Simulator;
    /// Change pages from several nodes are merged although they end at different timestamps.
    JoinedUnequal: Simulator;

    @test_builds_only
    /// An acceptor stores a row's request IDs in several pages, but skips one of the pages that a write has changed.
    RequestIdPageNotRewritten: Stories("request_ids");
    /// A shard transfer copies accepted values without the request IDs that are stored in pages.
    PagedRequestIdsNotCopied: Stories("request_ids");
    /// An acceptor stores request IDs in pages before all nodes can read stored format 3.
    RequestIdsPagedBeforeFormat3: Stories("request_ids");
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
    /// A node that lost its disk does not recover a vote whose value is already in its row.
    LoggedVoteNotRecovered: Script("recovered_votes_answer_retries_without_the_other_voter"), Script("a_recovered_vote_counts_in_a_region_of_several_nodes");
    /// A replica that has a vote for a row ignores a newer vote in a shard transfer.
    FirstCopiedVoteKept: Script("recovered_votes_answer_retries_without_the_other_voter"), Script("replicas_that_stay_copy_the_votes_of_those_that_leave");
    /// A shard transfer omits votes whose accepted value contains only request IDs and no row state.
    StatelessVoteNotCopied: Script("recovered_votes_survive_the_loss_of_a_second_disk"), Script("moved_votes_answer_retries_without_the_other_voter");
    /// A shard transfer ends after the first page of votes.
    OnlyFirstVotePageSent: Script("recovered_votes_answer_retries_without_the_other_voter"), Script("moved_votes_answer_retries_without_the_other_voter");
    /// A node that lost its disk does not recover the watermark of garbage-collected rows.
    WatermarkNotRecovered: Script("a_recovered_watermark_rejects_requests_of_collected_rows");
    /// An increment builds on the counter totals in the last uncommitted entry instead of the highest totals in all such entries.
    LastUncommittedTotalsUsed: Script("an_uncommitted_strong_entry_hides_no_increment");
    /// A counter update ignores the node's own uncommitted decrements.
    UncommittedDecrementsIgnored: Script("overlapping_counter_updates_all_count");
    /// A write builds only on the first change of each uncommitted atomic write.
    OnlyFirstUncommittedChangeSeen: Script("overlapping_atomic_writes_build_on_every_change");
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
    /// The session token does not cover the removal of a set element that a read did not find.
    RemovedElementNotInToken: Script("a_row_that_a_get_did_not_find_stays_deleted");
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
    /// A Paxos message of a strong operation leaves the node before metadata, such as the shard epoch, is synced.
    MessageSentBeforeMetadata: Stories("early_messages");
    /// An accept request leaves the node before an earlier acceptance of the same row by that node is synced.
    AcceptSentBeforeEarlierAcceptance: Stories("early_messages");
    /// An accept request leaves the node before an eventual write that it absorbs is synced.
    AcceptSentBeforeAbsorbedWrite: Stories("early_messages");
    /// A promise leaves the node before its record is synced, even before stored format 3, which allows that, is in use.
    PromiseSentEarlyBeforeFormat3: Stories("early_messages");
    /// A node discards the rows of a damaged shard, but keeps the positions of the shard's logs.
    DiscardKeepsLogPositions: Simulator;
    /// Once a row's strong version has reached its maximum, a strong write is no longer ordered after the previous write.
    LastVersionUnordered: Stories("request_ids");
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
    WriteIgnoresIntent: Script("strong_operations_wait_for_an_intent");
    /// A strong read ignores intents.
    ReadIgnoresIntent: Script("strong_operations_wait_for_an_intent");
    /// A check lets reads pass although the row has changed since the prepare.
    ChangedRowPassesCheck: Script("a_check_blocks_reads_of_a_row_that_has_changed");
    /// A check does not block writes.
    CheckDoesNotLock: Script("a_check_blocks_writes_but_not_reads");
    /// An intent does not reserve a strong version.
    VersionNotReserved: Script("an_eventual_write_loses_to_a_prepared_transaction");
    /// A row drops an intent as soon as it has absorbed the published value.
    SupersededIntentDropped: Script("a_superseded_intent_still_proves_its_prepare");
    /// A row does not remember that it rejected a prepare, so a duplicate can succeed.
    RejectionNotRemembered: Script("a_rejected_prepare_stays_rejected");
    /// An inspection does not prevent a prepare that arrives later.
    InspectDoesNotFence: Script("an_inspection_prevents_a_late_prepare");
    /// Tombstone collection ignores intents.
    CollectsLockedRow: Script("a_locked_tombstone_is_not_collected");
    /// A node publishes a value although its slot no longer has the intent.
    PublishWithoutIntent: Script("a_late_publish_does_not_revive_a_collected_row");
    /// A node publishes the intent in its slot, although another execution of the prepare was chosen.
    UnchosenIntentPublished: Script("a_replica_does_not_publish_an_intent_that_was_not_chosen");
    /// A node logs an eventual write as chosen, although an earlier intent still locks the row and may replace the write.
    WriteBehindIntentLogged: Script("a_strong_stream_skips_an_eventual_write_that_loses_to_an_intent");
    /// A transaction's coordinator replies before it has published the values.
    ReplyBeforePublish: Script("a_transaction_prepares_publishes_decides_and_finishes");
    /// A transaction commits although the prepare of its record did not succeed.
    CommitWithoutRecord: Script("a_retried_transaction_is_replayed_in_another_region");
    /// A transaction's coordinator treats an unknown outcome of a prepare as a rejection.
    UnknownCountsAsRejected: Script("a_prepare_with_an_unknown_outcome_is_inspected");
    /// Recovery aborts a transaction although all of its rows are prepared.
    RecoveryAlwaysAborts: Script("recovery_commits_a_transaction_that_is_fully_prepared");
    /// A transaction's rows are finished before its record has the decision.
    FinishBeforeDecide: Script("rows_are_finished_after_the_decision_and_before_the_record");
    /// A decision to abort a transaction overrides an earlier decision to commit it.
    DecisionNotFinal: Script("the_first_decision_of_a_transaction_is_final");
    /// A transaction's record is finished before its rows.
    RecordFinishedEarly: Script("rows_are_finished_after_the_decision_and_before_the_record");
    /// Combined transactions are all evaluated on the value from before the first of them.
    MemberSeesOldValue: Script("combined_transactions_commit_in_one_attempt");
    /// The writes of combined transactions to one row have the same strong version.
    MembersShareVersion: Script("combined_transactions_have_their_own_versions");
    /// Only the last write of combined transactions to a row is logged.
    EarlierVersionsNotPublished: Script("a_stream_has_every_write_of_combined_transactions");
    /// A combined transaction does not write its own record.
    MemberHasNoRecord: Script("a_retry_of_a_combined_transaction_is_replayed");
    /// The record of a combined transaction does not name the published writes, so the session token of a replay lacks them.
    MemberRecordLacksWrites: Script("the_replay_of_a_combined_transaction_covers_its_writes");
    /// Rows with a narrower quorum are prepared at the same time as the record, although recovery does not inspect them.
    NarrowRowsPreparedLate: Script("rows_with_a_narrower_quorum_are_prepared_first");
    /// All rows are prepared at once, so recovery needs the quorum of every keyspace.
    RecoveryNeedsNarrowRows: Script("a_dead_region_does_not_lock_shared_rows");
    /// Finishing a committed intent relies on the published entry, and does not merge the value.
    FinishDoesNotMerge: Script("finishing_an_intent_restores_a_lost_published_value");
    /// A read-only transaction returns its strong reads without comparing them with its local reads.
    ReadsNotValidated: Script("a_read_only_transaction_returns_a_snapshot");
    /// One round of strong reads confirms a transaction's read of an eventual write or an expired value.
    WeakValueTrusted: Script("a_read_only_transaction_confirms_an_eventual_write_twice");
    /// The retry of a transaction reports a failed condition without writing it to the record.
    FailureNotRecorded: Script("a_retry_that_fails_its_condition_stops_the_first_call");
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
    /// Recovery finishes a transaction's rows without publishing them, so their entries have no tag.
    RecoveryDoesNotPublish: Script("recovery_commits_a_transaction_that_is_fully_prepared");
    /// A restore dates a transaction's writes by their log entries instead of by their tag.
    RestoreByLogTime: Stories("transaction_logs");
    /// A restore does not count the rows of a transaction.
    RestoreDoesNotCount: Stories("transaction_logs");
    /// An acceptor never starts the recovery of an abandoned intent.
    IntentsNotRecovered: Script("recovery_aborts_a_transaction_that_is_not_fully_prepared");
    /// The slot of an absent row is collected although one voter has never accepted it, so that voter's watermark is too low.
    EmptySlotNotAcceptedByAll: Script("every_voter_remembers_the_requests_of_a_collected_empty_slot");
    /// A voter that has never voted on an internal row agrees to collect it, but does not raise its watermark.
    MissingVoteNotCovered: Stories("transactions");
    /// A row is collected although a replica has forwarded a batch for it since the collection began, so a late copy revives the row.
    CollectsForwardedRow: Script("a_batch_that_is_forwarded_during_a_collection_takes_effect_once"), Script("the_eventual_state_in_a_late_batch_does_not_revive_a_collected_row");
    /// An owner proposes a late batch until it has retired the row itself, although the other voters have already dropped their slots.
    LateBatchProposedBeforeRetire: Script("a_late_batch_is_dropped_before_its_owner_retires_the_row");
    /// A leader collects a row on which it coordinates a strong operation, and then logs a value from before the deletion.
    LeaderCollectsBusyRow: Script("the_leader_of_a_collection_skips_a_row_that_it_is_writing");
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
    /// A stream passes a late writer that shares a shard with another node of its region, so a key's changes arrive out of order.
    SharedShardPassesWriter: Script("a_stream_by_key_keeps_the_order_of_a_shared_shard");
    /// A forwarded batch that was sent before a collection is proposed after it, so its writes take effect again.
    LateBatchProposed: Script("a_late_forwarded_batch_does_not_revive_a_collected_row");
    /// A strong scan continues after the first report.
    StrongScanQuorumOne: Simulator, Script("a_strong_scan_returns_the_writes_that_its_replica_lacks");
    /// A strong scan ignores the rows that only other voters have.
    StrongScanListsOwnRows: Simulator, Script("a_strong_scan_returns_the_writes_that_its_replica_lacks");
    /// A strong scan returns a local row although a voter has reported another state.
    StrongScanIgnoresDifference: Simulator, Script("a_strong_scan_returns_the_writes_that_its_replica_lacks");
    /// A voter does not report the rows whose accepted value may be newer than their state.
    StrongScanIgnoresUnsettled: Simulator, Script("a_strong_scan_returns_a_write_that_its_quorum_has_only_accepted");
    /// A voter does not report the rows that have intents.
    StrongScanIgnoresIntents: Script("a_strong_scan_waits_for_a_locked_row");
    /// A strong scan returns an eventual write without absorbing it.
    StrongScanReturnsUnchosen: Script("a_strong_scan_absorbs_the_eventual_writes_that_it_returns");
    /// The page of a strong scan extends beyond the end of a voter's report.
    StrongScanPassesReport: Script("a_strong_page_ends_with_the_shortest_report");
    /// A voter reports on a range before it has found its unsettled rows after a restart.
    StrongScanTrustsRestartedVoter: Script("a_restarted_voter_reads_its_slots_for_a_strong_scan");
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
    /// A backfill or a sweep ends after its first page.
    IndexPassEndsAfterPage: Script("a_replica_answers_only_after_its_backfill");
    /// A replica answers an index query before its backfill has passed the shard.
    IncompleteIndexQueried: Simulator, Script("a_replica_answers_only_after_its_backfill");
    /// A replica answers an index query although a damaged row has missed changes.
    IndexIgnoresDamagedRow: Script("a_replica_with_a_damaged_row_answers_no_query");
    /// An index counts as complete after a restart, although a damaged row has missed a change.
    MissedChangeLeavesIndexComplete: Script("a_restart_does_not_hide_that_a_damaged_row_missed_a_write");
    /// The merged page of an index query extends beyond the end of one node's page.
    IndexMergePassesPart: Simulator, Script("a_merged_page_ends_with_the_shortest_part");
    /// A node answers an index query for all of its shards instead of the assigned ones.
    IndexAssignmentIgnored: Simulator, Script("a_query_reads_each_shard_on_one_node");
    /// A node checks the session token and the staleness bound of an index query in only one shard.
    IndexWaitsForOneShard: Script("a_query_waits_for_every_shard");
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
    /// When the retry of a forwarded write is rejected, the node forgets that the first attempt may have been applied.
    RejectedRetryForgetsFirstAttempt: Script("a_rejected_retry_does_not_make_a_forwarded_write_look_new");
    /// A regional write raises the strong version, so the region with the most writes wins instead of the last writer.
    RegionalRaisesVersion: Script("isolated_regions_compare_and_set_and_the_last_writer_wins");
    /// A regional write can have a lower timestamp than the value that it replaces.
    RegionalKeepsClock: Model;
    /// A replica takes a ballot of another region as proof that its own region has chosen and logged a value.
    RemoteBallotCounts: Script("a_ballot_of_another_region_settles_nothing");
    /// A shard transfer copies the votes of another region's registers.
    RemoteVotesCopied: Script("a_lost_replica_copies_only_the_votes_of_its_region");
    /// A later write of another region unlocks a row whose regional transaction is undecided.
    RemoteWriteSupersedesIntent: Script("a_write_of_another_region_does_not_unlock_a_row");
    /// A regional request is forwarded to another region if the local replicas are unreachable.
    RegionalForwardedElsewhere: Script("a_regional_request_stays_in_its_region");
    /// The old replicas of a regional shard choose values without the new replicas in the `joint` stage.
    RegionalNotJoint: Script("regional_votes_move_with_their_shard");
    /// A region that has lost its votes applies the retry of an earlier request again.
    LostRegionRepeatsRequests: Script("the_only_replica_of_a_region_recovers_from_the_other_regions");
    /// Other regions confirm the store of a node whose regional votes only its own region has seen.
    RegionDoesNotConfirmStore: Script("a_region_confirms_the_stores_of_its_voters");
    /// A restarted node serves a shard whose replicas have not confirmed its store.
    UnconfirmedShardVotes: Script("a_region_confirms_the_stores_of_its_voters");
    /// A node forgets which peers have learned its store sequence in an unconfirmed start, so its next start looks like a data loss.
    ReportedSequenceForgotten: Script("an_isolated_region_serves_while_its_nodes_restart");
    /// A peer that knows no earlier start of a node confirms that node's store for their shards.
    EmptyPeerWitnesses: Script("an_empty_store_is_not_a_witness");
    /// An unconfirmed only replica serves a session that has seen a write between the store's newest entry and the restart.
    DoubtfulTokenServed: Simulator, Script("a_rolled_back_node_serves_no_stale_session_read");
    /// An unconfirmed only replica serves a session whose eventual write has moved its token past a write that may be lost.
    WriteHidesDoubt: Simulator, Script("a_new_write_does_not_hide_a_rollback_from_a_session");
    /// A gap omits the writes that other regions have kept, although an unconfirmed only replica has served without them.
    AssumedWritesNotInGap: Simulator, Script("a_wrong_assumption_of_an_only_replica_is_reported");
    /// A region drops the slots of a deleted row although its voters have accepted different ballots.
    RegionalBallotsNotCompared: Script("a_region_drops_its_slots_only_if_they_are_equal");
    /// The regional writes of an evicted region are dropped after a collection, as if a quorum of regions had stored them.
    RegionalWriteNeverLate: Script("an_evicted_region_keeps_its_regional_writes");
    /// A regional write that loses to another region's write before it is logged does not enter the conflict log.
    UnloggedLoserNotRecorded: Script("a_write_that_loses_before_it_is_logged_enters_the_conflict_log");
    /// A replica leaves tombstone collection to another region's leader, although only its own region can repair its votes.
    YieldsToBlockedLeader: Script("a_region_that_blocks_a_collection_takes_its_turn");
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
    /// A replica stops pulling a shard if a late push has already applied the entries of a reply, although more entries remain.
    OvertakenReplyEndsPulls: Stories("replication");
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
    /// A coordinator keeps proposing a batch from before a unique index.
    OutdatedBatchProposed: Script("a_barrier_voids_the_batches_in_progress");
    /// An acceptor accepts a proposal from a node that does not know a unique index.
    OutdatedProposalAccepted: Script("a_late_proposal_from_before_a_barrier_is_rejected");
    /// The proposer of a contended row keeps the batches that were forwarded to it before a unique index.
    ForwardedBatchPassesBarrier: Script("a_barrier_returns_forwarded_batches");
    /// The check of a unique index starts although an acceptor has an earlier write that may still be chosen.
    BarrierIgnoresAcceptedWrites: Simulator, Script("a_barrier_settles_writes_that_timed_out");
    /// The check of a unique index starts although earlier weak writes have not arrived.
    BarrierIgnoresWeakWrites: Simulator, Script("a_barrier_waits_for_earlier_weak_writes");
    /// A replica does not queue a row that has received a value without a check of the unique indexes.
    UncheckedRowNotQueued: Simulator, Script("a_row_that_bypasses_a_unique_index_is_queued");
    /// A write can take a duplicated value that its owner has given up, although another row still has it.
    DuplicateValueReleased: Simulator, Script("a_duplicated_value_stays_taken");
    /// A coordinator waits only a few round trips for a contended row's owner, so the coordinators keep preempting a slow owner.
    SlowOwnerPreempted: Stories("contended");
    /// An acceptor starts to recover a transaction although it sees another node working on it.
    RecoveryIgnoresOtherNodes: Stories("contended");
    /// An acceptor keeps starting recoveries of unsettled rows at its full rate, although its earlier ones do not finish.
    RowRecoveryNotPaced: Stories("contended");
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
    /// A scan skips a range of deleted rows although a row in it has been written since.
    DeadRunSurvivesWrite: Stories("deleted_rows");
    /// The session token does not cover the deleted rows that a scan has skipped.
    DeadRunNotInToken: Stories("deleted_rows");
    /// A strong scan omits an eventual delete without absorbing it.
    StrongScanOmitsUnchosen: Stories("deleted_rows");
    /// A restore does not change the ID by which edge sites know a keyspace.
    RestoreKeepsKeyspaceId: Stories("repeated_restores");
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
    /// Intents time out as soon on a slow link as on a fast link, so that recoveries compete with live coordinators.
    SlowLinkRecovered: Stories("contended");
    /// A transaction that has run out of time starts again at the end of its rows' queues.
    RetryLosesPlace: Stories("contended");
    /// A strong write that has run out of time behind transactions on a slow link starts again at the end of its row's queue.
    WriteLosesPlace: Stories("contended");
    /// Claims expire as soon on a slow link as on a fast link, so that younger requests pass a waiting request.
    SlowClaimExpires: Stories("contended");
    /// The nodes that wait for a row on a slow link propose their own steps, so that their ballots compete.
    ClaimedRowLosesOwner: Stories("contended");
    /// A transaction whose client has disconnected on a slow link leaves its claims until they expire.
    CancelledCallKeepsClaims: Stories("contended");
    /// A node withdraws the claims of a failed condition while the client reads the rows again.
    RereadLosesPlace: Stories("contended");
    /// A node of a new cluster issues a cursor from before its change history, which it then rejects as too old.
    CursorBeforeHorizon: Stories("new_cluster");
    /// A stream that has waited for its first stable timestamp skips the writes made during the wait.
    StreamStartsAfterWait: Stories("waiting_streams");
    /// Such a stream subtracts its wait from the stable timestamp instead of the current time, and delivers old writes.
    WaitCountsFromStableTime: Stories("waiting_streams");
    /// Such a stream gets a cursor from before the node's change history, which the node then rejects as too old.
    WaitReachesBeforeHorizon: Stories("waiting_streams");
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
