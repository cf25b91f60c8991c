//! Rules broken on purpose, to see the checkers catch it.
//!
//! [`Rules::broken`] is `false` at compile time unless feature `mutants` is on,
//! and nothing but the harness turns it on. Each [`Mutant`] names one rule of the
//! protocol; the code asks at the one place where the rule is kept.

/// Who notices that a rule is broken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Finder {
    /// The model of the strong register, or that of a region's logs.
    Model,
    /// Simulated runs.
    Simulator,
    /// Real processes.
    Processes,
    /// The script of this name: `consistency/tests/scripts`.
    Script(&'static str),
    /// Stories drawn by the test of this name: `consistency/tests`.
    Stories(&'static str),
}

/// Declares the rules: what is broken, its name, and who notices.
macro_rules! rules {
    ($($(#[doc = $text:literal])+ $name:ident: $($finder:expr),+;)+) => {
        /// One rule that can be left out.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
        pub enum Mutant {
            $($(#[doc = $text])+ $name,)+
        }

        impl Mutant {
            /// All of them, in the order of the declaration.
            pub const ALL: [Mutant; [$(stringify!($name)),+].len()] = [$(Mutant::$name),+];

            /// What is done wrong, in a sentence.
            pub fn what(self) -> &'static str {
                let text = match self {
                    $(Mutant::$name => concat!($($text),+),)+
                };
                text.trim_start()
            }

            /// Who notices.
            pub fn found_by(self) -> &'static [Finder] {
                use Finder::{Model, Processes, Script, Simulator, Stories};
                match self {
                    $(Mutant::$name => &[$($finder),+],)+
                }
            }

            /// The scripts that show something else without the rule.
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
    /// A ballot carries a second group.
    DoubleBallot: Model, Simulator, Processes;
    /// The eventual view takes over accepted values, chosen or not.
    MergeAtAccept: Model, Simulator;
    /// A request id is not looked up.
    NoDedup: Model, Simulator, Processes;
    /// Request ids are forgotten without raising the watermark.
    DedupFloorNotRaised: Model;
    /// A strong read returns after one answer.
    ReadQuorumOne: Model, Simulator, Processes;
    /// A proposer goes on after one promise.
    PrepareQuorumOne: Model, Simulator, Processes;
    /// An acceptor accepts below its promise.
    PromiseIgnored: Model, Simulator, Processes;
    /// A promise is answered without being written.
    PromiseNotDurable: Model;
    /// A strong read returns the newest accepted value, chosen or not.
    ReadWithoutProof: Model, Simulator;
    /// A failed compare-and-set is answered from the own slot alone.
    CasFalseFromCache: Model, Simulator;
    /// A failed compare-and-set is answered though promises differ.
    CasFalseAfterPrepare: Model, Simulator;
    /// A strong read joins eventual state instead of absorbing it.
    StrongReadJoinsEventual: Model, Simulator;
    /// Eventual state on which the quorum agrees counts as absorbed.
    QuorumEqualityInsteadOfAbsorption: Model, Simulator;
    /// A commit above the newest accepted ballot counts as its proof.
    CommitAboveProves: Model;
    /// Votes of two shard epochs are counted together.
    EpochsCountedTogether: Model, Script("a_stale_epoch_is_refused_and_adopted");
    /// A strong write is answered before its entry is durable in the region.
    ReplyBeforeEntry: Simulator;
    /// A strong read is answered before an entry with its ballot is applied.
    ReadWithoutEntry: Simulator;
    /// A session put does not wait for its token.
    SessionPutDoesNotWait: Simulator;
    /// A strong operation does not wait for its token.
    StrongIgnoresToken: Simulator, Processes;
    /// The eventual view takes over a chosen ballot without a log entry.
    ViewJoinedAtCommit: Simulator;
    /// A reply's token names the stamp's clock instead of the entry's.
    TokenFromStamp: Simulator;
    /// A strong value lacks its causes and those of what it absorbed.
    StrongValueWithoutDeps: Model;
    /// A counter entry carries the increment, not the new totals.
    AdditiveCounterEntries: Simulator;
    /// Strong increments count on the proposer's own actor.
    StrongIncrementsOnOwnActor: Model, Simulator;
    /// All operations of a group share version and tie-breaker.
    GroupSharesDot: Model, Simulator;
    /// A heartbeat lists what changed since the last one sent, not echoed.
    HeartbeatSinceSent: Simulator;
    /// A heartbeat raises the closed timestamp over missing entries.
    HeartbeatOverGap: Model, Simulator;
    /// A heartbeat about a part of its sender's logs raises the closed timestamp.
    PartBelieved: Simulator;
    /// A push raises the closed timestamp over missing pushes.
    PushesOverGap: Simulator;
    /// A push claims to be complete though older own entries are uncommitted.
    PushesHideUncommitted: Simulator;
    /// A node is believed before it knows what it lost.
    TrustsWhoeverStarts: Model, Simulator;
    /// A vote leaves before its store sequence is synced.
    VoteBeforeSequence: Simulator;
    /// A node that lost data goes on under its old incarnation.
    IncarnationReused: Simulator, Processes;
    /// Reads do not see the effects of the running group.
    PendingNotOverlaid: Simulator;
    /// A reply's token replaces the session's instead of being merged.
    TokenReplaced: Simulator, Processes;
    /// A log entry does not carry its writer's context.
    DepsOmitted: Simulator;
    /// A restart does not take up the clock's bound.
    ClockNotReserved: Simulator;
    /// A write that had begun by its deadline is called not applied.
    TimeoutSaysNotApplied: Simulator, Processes;
    /// A retry is taken by a node that was not asked first.
    RetryTakenElsewhere: Simulator;
    /// A node takes a retry before it knows whether it lost the first attempt.
    RetryTakenInDoubt: Script("a_node_that_may_have_lost_the_first_attempt_takes_no_retry");
    /// A restarted node takes a repeated request that does not call itself a retry.
    RepetitionTaken: Simulator, Script("a_request_sent_again_as_it_was_takes_effect_once");
    /// A session's read that waited long enough is served what is there.
    SessionServedUncovered: Simulator, Processes;
    /// Own entries count as committed in the region once durable here.
    CommittedAlone: Model, Simulator;
    /// A delegate executes below its promise, or a ballot twice.
    DelegateNotStrict: Model, Simulator;
    /// A delegate rests on its own promise alone.
    DelegateIgnoresPromise: Model, Simulator;
    /// A group is delegated to two regions under one ballot.
    DelegatedToTwo: Model, Simulator;
    /// A proposer ships a promise that it does not write.
    ShippedPromiseNotDurable: Model;
    /// A node that may not vote delegates, and counts its own accept.
    DelegatesWithoutVote: Model;
    /// What a delegate accepted counts as chosen.
    DelegateDecides: Model, Simulator;
    /// A group whose delegate is silent goes elsewhere under the same ballot.
    DelegationReusesBallot: Model, Simulator;
    /// A group that its proposer gave up takes effect when it arrives late.
    StaleGroupApplied: Simulator;
    /// A group combined for another node lacks what that node has applied.
    CombinedWithoutView: Model;
    /// A group combined for another node is answered before it is chosen.
    CombinedBeforeChosen: Model, Simulator;
    /// A clock value too far ahead is taken over.
    FarClockAccepted: Simulator, Script("what_was_written_alone_in_the_future_waits_for_its_time");
    /// Clock values of messages and entries are not taken over.
    ClockNotMerged: Simulator;
    /// A node goes by its own clock, though a majority contradicts it.
    OwnClockRules: Simulator, Script("a_clock_behind_follows_the_others");
    /// The clock that is farthest ahead counts as a majority.
    FastestClockRules: Simulator, Script("a_clock_ten_minutes_ahead_is_overruled");
    /// A node's time goes back with its wall clock.
    TimeSetBack: Simulator, Script("clocks_that_were_ahead_together_are_set_right");
    /// A node tells the time of others as that of its own clock.
    TakenOverTold: Script("a_clock_that_creeps_away_takes_nobody_along");
    /// Another region's register write is stamped when it comes.
    StampedAtReceipt: Simulator;
    /// A strong read or a failed condition gives the row a new stamp.
    ReadsRestamp: Simulator;
    /// A deletion that everybody has is forgotten while older writes are under way.
    ForgottenWhenAgreed: Simulator, Stories("canaries");
    /// Anything wins over a deleted row before all older writes are there.
    RetiredTooEarly: Simulator;
    /// A deleted row that others have forgotten wins over new writes.
    RetiredWins: Simulator;
    /// The strong register is told of deletions being forgotten.
    RetiredTold: Script("a_deletion_that_is_being_forgotten_does_not_begin_anew");
    /// Nothing stands in for the slots of forgotten rows.
    NoFloor: Simulator;
    /// A set's row does not remember which adds were removed.
    RemovalForgotten: Simulator;
    /// A remove takes away adds that it has not seen.
    RemovesUnseen: Simulator;
    /// Staleness counts from a peer's last word, not from what is applied.
    FreshWhenHeard: Simulator;
    /// A region counts as holding an entry when the entry is sent.
    RegionsAssumed: Simulator;
    /// Entries are applied though earlier ones are missing.
    EntriesOverGap: Simulator;
    /// An exchange leaves out the last shard that differs.
    ExchangeSkipsLast: Simulator;
    /// A page begins one row too late.
    PageSkipsRow: Simulator;
    /// A pull that was not answered is never asked again.
    PullNotRepeated: Simulator;
    /// A node that is not sure where its log ended goes on with it.
    LogResumedInDoubt: Simulator;
    /// A crash makes a replica forget whose entries it refuses.
    FenceNotDurable: Script("a_refusal_outlives_a_restart");
    /// Who closes a replica ends its logs where it holds them itself.
    EndOfOneself: Script("a_dead_nodes_log_ends_where_the_longest_prefix_does");
    /// One replica's refusal is enough to close another.
    ClosesAlone: Script("one_refusal_ends_no_log");
    /// A closed replica begins new logs by itself.
    OpensUnannounced: Script("a_closed_node_writes_when_it_was_let_in");
    /// A node is believed by who does not know its roster.
    StatementWithoutRoster: Script("who_let_a_node_in_is_believed_by_who_knows_of_it");
    /// What a closed replica had not finished is dropped, not published again.
    RestDropped: Model, Script("a_closed_node_publishes_what_it_had_not_finished");
    /// Replicas are closed until a minority writes.
    MajorityClosed: Script("a_majority_of_a_region_stays_open");
    /// A kept ballot's group is applied to the own value, not the promised one.
    KeptOnOldValue: Model;
    /// A kept ballot that was refused or not answered serves again.
    KeptTwice: Model;
    /// A kept ballot's group leaves out what this node has applied.
    KeptWithoutView: Model, Simulator;
    /// An acceptor claims a promise of the next ballot that it did not give.
    AlongNotPromised: Model;
    /// A copy of rows counts for what its last page contains.
    SnapshotEndsLate: Simulator;
    /// A relay's answer counts for all whom it hands the value.
    RelayCountsForAll: Simulator;
    /// A node that forgot its votes votes again without getting them back.
    ReadmittedWithoutVotes: Model, Simulator;
    /// A node that forgot its votes votes again when one other handed over.
    ReadmittedByOne: Model;
    /// A node that forgot its votes votes again in the same epoch.
    ReadmittedInOldEpoch: Model;
    /// Nobody is told that what a session saw may be lost with a disk.
    LossUntold: Script("a_session_is_told_once_of_what_its_region_lost");
    /// Another cluster's strong operations are merged as if done here.
    ForeignChainMerged: Script("a_backup_of_another_cluster_adds_up_with_strong_operations");
    /// A strong read judges expiry by the moment at which it was asked.
    ExpiryByOwnClock: Script("a_strong_read_never_sees_an_expired_value_alive_again");
    /// That something was shown as expired is not in the token.
    ExpiryNotInToken: Script("a_session_never_sees_an_expired_value_alive_again");
    /// A kept ballot serves though others may have seen the value expired.
    KeptThoughEnding: Script("a_kept_ballot_is_not_used_for_a_value_that_ends_soon");
    /// An eventual register write does not name what it was made over.
    LineageOmitted: Script("a_write_that_followed_is_no_conflict_in_any_order");
    /// A damaged row becomes a peer's, without what only this replica applied.
    HealedWithoutRest: Script("a_damaged_row_is_what_it_had_been");
    /// Of another region's atomic write only the first row is changed.
    AtomicHalved: Simulator, Script("an_atomic_write_is_shown_whole_or_not_at_all"), Stories("atomic");
    /// A page of rows ends between the rows of one partition key.
    SnapshotCutsKeys: Script("who_gets_the_rows_is_shown_no_part_of_an_atomic_write"), Stories("atomic");
    /// A put to siblings replaces what its client has not read.
    PutReplacesUnread: Simulator, Script("who_has_read_nothing_replaces_nothing"), Stories("unread");
    /// A node takes all that is left of a quota, whoever holds it.
    TakesForeignShares: Stories("shares");
    /// An evicted region is heard though its stores are outdated.
    OutdatedHeard: Script("an_evicted_region_has_no_say_until_it_begins_anew"), Stories("canaries");
    /// Heartbeats to an evicted node rest on one that it has forgotten.
    OutdatedEchoKept: Script("an_evicted_node_begins_anew_after_a_move_that_it_missed");
    /// Rows are forgotten with others that do not know of the same evictions.
    EvictedAlone: Script("nobody_forgets_with_who_waits_for_an_evicted_region");
    /// What an evicted region wrote counts as unknown though it was merged in.
    MergedStaysLate: Script("an_old_copy_of_an_outdated_store_brings_nothing_back");
    /// A late write keeps the strong version of a row that was forgotten since.
    LateKeepsStrongVersion: Script("a_late_write_loses_to_a_newer_one_of_a_forgotten_row");
    /// An eviction counts though a store that went back tells it.
    EvictionOfOldCopy: Script("an_eviction_that_was_given_up_does_not_return_with_an_old_copy");
    /// An eviction that was only told counts beside a decided one, though they leave no quorum.
    HearsayOverDecision: Script("a_decided_eviction_wins_over_one_that_was_told");
    /// A store that began after an eviction votes before the configuration says so.
    RenewalUndecided: Script("an_evicted_node_votes_when_its_new_store_is_decided");
    /// An evicted node takes its own late writes for known, since its neighbours have merged in theirs.
    NeighbourEndsLateness: Script("a_node_that_begins_anew_after_its_neighbour_loses_no_late_write");
    /// Who hears of an eviction takes the region for lost, though it has begun anew since.
    RenewedTakenForLost: Script("a_region_that_was_evicted_once_is_asked_for_its_votes");
    /// What a page has shown is not in its session's token.
    PageNotInToken: Script("what_a_page_has_shown_is_seen_everywhere");
    /// A repeated request's token does not name the first attempt's write.
    RepeatNotInToken: Script("who_repeats_a_write_sees_it_everywhere");
    /// An increment leaves out own ones that are uncommitted.
    UncommittedNotCounted: Script("increments_that_follow_at_once_all_count");
    /// A node takes earlier starts' quota shares before it knows what it lost.
    SharesTakenInDoubt: Script("a_share_in_doubt_is_not_taken");
    /// A node gives more of a quota than it holds.
    GivesWhatItLacks: Script("who_is_asked_for_a_share_gives_no_more_than_it_has");
    /// A write that names a read also replaces siblings that came since.
    ReplacesUnread: Simulator, Script("who_has_read_nothing_replaces_nothing");
    /// A strong put replaces siblings that its client has not read.
    StrongPutReplacesUnread: Simulator, Script("who_has_read_nothing_replaces_nothing");
    /// Each change of an atomic write has a clock value of its own.
    AtomicTicks: Simulator, Script("what_is_written_at_once_has_one_version");
    /// A row sent before it was forgotten is taken back.
    MendsForgotten: Script("a_row_that_was_read_before_it_was_forgotten_stays_away");
    /// A row that was read before others were forgotten is not asked for again.
    RefusedForGood: Script("a_row_that_came_too_late_is_compared_again");
    /// A node that lost its data does not compare its rows when it votes again.
    ReadmittedUncompared: Script("a_node_that_votes_again_compares_its_rows");
    /// The digest of logs tells which there are, not how far they go.
    DigestWithoutEnds: Script("who_does_not_hear_a_writer_learns_from_others");
    /// A node begins a new log with each start.
    LogEachStart: Simulator;
    /// A start does not look for accepted values that nobody finished.
    AcceptedForgotten: Script("an_accepted_value_is_settled_by_who_was_restarted");
    /// A node that lost its data gives up a copy of rows that alone tells what was retired.
    RetiredNotAwaited: Script("a_lost_node_learns_what_only_one_peer_has_retired");
    /// A start waits for the word of a peer that lost its data, and waits for this node.
    LostPeerAwaited: Script("of_two_homes_one_restarts_and_the_other_loses_its_disk"), Script("a_new_node_votes_though_one_of_two_homes_has_lost_data");
    /// A peer that lost its data vouches that this node lost none.
    LostPeerVouches: Script("a_home_on_an_old_disk_is_found_out_by_a_third_region");
    /// What only heartbeats told of a peer's store is forgotten at a restart.
    WitnessForgets: Script("a_home_on_an_old_disk_is_found_out_by_a_third_region"), Script("who_heard_a_node_vote_knows_an_older_copy_of_it");
    /// A node that votes does not ask a peer that was away at its start what it saw of earlier ones.
    LateWitnessUnasked: Script("replicas_agree_though_an_old_copy_was_found_out_late");
    /// A node goes by a clock that leaps ahead before a majority has shown that time.
    LeapBelieved: Script("of_two_clocks_one_leaps_ahead");
    /// What one node has seen a majority of clocks show counts for no other.
    AgreedTimeKept: Script("what_one_node_saw_a_majority_show_counts_for_all");
    /// What a majority of clocks has shown is forgotten at a restart.
    AgreedTimeForgotten: Script("what_one_node_saw_a_majority_show_counts_for_all");
    /// The last word of a clock that has long been silent helps another one to a majority.
    SilentClockCounts: Script("a_silent_clock_bears_out_no_leap");
    /// The leader of a collection answers another leader's proposal with one of its own.
    LeadersDuel: Script("two_leaders_of_a_collection_do_not_outbid_each_other");
    /// A node asks for a new term before its peers have confirmed its store.
    LetInInDoubt: Script("a_closed_node_waits_for_its_peers_before_it_is_let_in");
    /// A roster goes on naming entries that were lost with an evicted region's stores.
    EvictedEndsAwaited: Script("an_evicted_node_that_was_closed_comes_back");
    /// A neighbour applies void entries when it hears that their places are committed.
    VoidApplied: Model, Script("who_missed_a_term_applies_no_void_entry");
    /// A neighbour that holds void entries counts as holding those that replaced them.
    VoidAcknowledged: Model, Script("who_missed_a_term_confirms_no_entry");
    /// Who has promised a seal takes entries under an older one.
    OldSeals: Model, Script("who_promises_a_seal_takes_no_more_entries");
    /// Of several tails the longest counts, whatever their seals.
    Longest: Model, Script("of_two_tails_the_one_under_the_higher_seal_counts");
    /// A seal counts before a majority holds its entries.
    SaysEarly: Model, Script("a_seal_counts_when_a_majority_holds_its_entries");
    /// A log is sealed at what the first to answer holds.
    SealsAlone: Model, Script("a_seal_asks_one_of_every_majority");
    /// What lay behind a seal is written again with its old clock values.
    KeepsClocks: Model, Script("what_lay_behind_a_seal_is_written_again");
    /// A writer goes on committing while it asks for a new term.
    CommitsBetweenTerms: Model, Script("a_writer_commits_nothing_between_two_terms");
    /// The promise of a seal is forgotten at a restart.
    SealNotDurable: Model, Script("who_promises_a_seal_takes_no_more_entries");
    /// A replica vouches for a writer after it has promised that one a term.
    VouchesAfterPromise: Model, Script("who_has_promised_a_term_vouches_no_more");
    /// One replica's word for a silent writer is believed.
    VouchedByOne: Model, Script("it_takes_a_majority_to_vouch_for_a_writer");
    /// The word for a silent writer is believed without its entries.
    VouchedWithoutEnds: Model, Script("a_word_for_a_writer_counts_with_its_entries");
    /// A replica that lost its disk votes again before its neighbours' logs are sealed anew.
    ForgetsPromises: Model, Script("a_replica_that_lost_its_disk_has_logs_sealed_anew");
    /// What a replica that lost its disk holds of a log counts for a seal.
    BlankCounts: Model, Script("a_blank_replica_tells_nothing_of_a_log");
    /// In stage joint the new replicas of a region commit alone.
    CommittedByNew: Model, Script("in_stage_joint_both_sets_commit");
    /// A neighbour that hears of a new term keeps what it had not applied.
    VoidKept: Model, Script("who_hears_of_a_term_drops_what_it_had_not_applied");
    /// A store that went back commits its void entries when others have applied their places.
    OwnVoidCommitted: Script("an_old_disk_commits_no_void_entry");
    /// Who proposes a configuration passes over one that was accepted.
    AcceptedVersionIgnored: Script("a_version_that_was_accepted_is_decided_first");
    /// A decider votes on a disk that the configuration does not name, without its earlier votes.
    AnyDisk: Script("a_decider_on_a_new_disk_first_takes_over_its_votes");
    /// A decider on a new disk takes over its votes from whoever answers first.
    DeciderTakesFromOne: Script("a_decider_on_a_new_disk_first_takes_over_its_votes");
    /// It does not take over what the others have accepted.
    DeciderTakesNothing: Script("deciders_lose_their_disks_one_after_the_other");
    /// A version is decided by the deciders that it names itself.
    ChainOfNext: Script("a_version_is_decided_by_the_deciders_before_it");
    /// The first configuration, before which no disk is named, is decided by a majority.
    FirstByMajority: Script("the_first_version_takes_every_decider");
    /// A message is read by who does not know its configuration.
    LinksLate: Script("a_heartbeat_counts_under_its_configuration");
    /// A node that lost its data shows a keyspace that it learns of later without fetching it.
    NewShardsNotRefilled: Script("a_lost_node_fetches_a_keyspace_that_its_file_lacks");
    /// A node that votes takes on shards without asking what the peer that tells of them saw of it.
    ShardsTakenUnasked: Script("a_node_without_shards_asks_whether_it_lost_some");
    /// A node that lost its data votes again before the deciders have told it the newest configuration.
    ReadmittedUninformed: Script("a_lost_node_waits_for_the_deciders");
    /// A stage of a move ends before every node has done it that it waits for.
    LeavesEarly: Script("a_move_waits_for_every_node");
    /// In stage joint a quorum of the old replicas is enough.
    OnlyOld: Script("a_joint_shard_needs_a_quorum_of_both");
    /// In stage joint a quorum of the new replicas is enough.
    OnlyNew: Script("a_joint_shard_needs_a_quorum_of_both");
    /// A replica votes on what was asked under an earlier stage.
    OldStageVotes: Script("nobody_votes_under_an_earlier_stage");
    /// New replicas take over no votes.
    VotesEmpty: Script("new_replicas_take_over_the_votes");
    /// A new replica takes over the votes of one other replica only.
    CopiesFromOne: Script("a_new_replica_takes_over_the_votes_of_all");
    /// A vote is taken over although a higher ballot is promised.
    TakesBelowPromises: Script("no_vote_is_taken_over_below_a_promise");
    /// A write is delegated to a new replica, which executes it without the watermark of the shard.
    LearnerExecutes: Script("a_new_replica_executes_no_delegated_write");
    /// Deletions are forgotten in a shard that moves.
    CollectedInMove: Script("no_deletion_is_forgotten_while_its_shard_moves");
    /// A new replica that has promised more than a vote that it is to take over does without it.
    PromisedRowsLeftOut: Script("a_row_whose_vote_can_not_be_taken_is_proposed");
    /// A vote that is taken over gets the state of the taker's row, whatever that holds.
    VoteOfOtherRow: Script("a_vote_is_not_made_of_a_row_that_differs");
    /// A move ends before the new replicas have what the old ones wrote last.
    ForgetsLeavers: Script("a_move_ends_with_the_last_entries_of_the_old_replica");
    /// An old replica tells where its log ends while it may still write to it.
    LeaverAnswersEarly: Script("an_old_replica_finishes_what_it_began");
    /// A replica in a read-only region takes writes, for which no session waits.
    ReadOnlyWrites: Script("a_read_only_region_serves_reads_and_forwards_writes");
    /// A replica that is about to vote logs what it has proposed, though the move may be taken back.
    LogsBeforeServing: Script("a_read_only_replica_logs_nothing_before_it_serves");
    /// The only voter goes on in its log without asking the read-only replicas what they saw of it.
    SoleVoterUnasked: Script("the_only_voter_asks_the_read_only_regions_what_it_has_lost");
    /// A read-only region counts for the majority of regions.
    ReadOnlyVotes: Script("a_read_only_region_costs_no_quorum");
    /// A deletion is forgotten only when a read-only replica has accepted it, which that never does.
    ReadOnlyAwaitsVote: Script("deletions_are_forgotten_in_a_read_only_region");
    /// A session is served by a node that knows no stage as new as its token.
    BareTokens: Script("a_node_that_was_given_up_shows_no_session_the_past");
    /// A session that may have seen what a node that was given up took along is not told.
    GivenUpUntold: Script("a_node_that_was_given_up_shows_no_session_the_past");
    /// A store that has not done a stage which all have done goes on voting.
    StageSkipped: Script("a_store_that_missed_a_stage_has_lost_data");
    /// A move that does without a node takes over a vote that is not known to be chosen, and leaves it at that.
    AbsentVotesIgnored: Script("a_vote_that_an_absent_node_may_have_outbid_is_proposed");
    /// The closed timestamp of an absent node counts also for shards that are new at who has heard it.
    AbsentBelievedEverywhere: Script("an_absent_node_has_said_nothing_of_new_shards");
    /// A heartbeat counts whose sender does not know which shards its receiver has taken on.
    OldHeartbeatBelieved: Script("an_absent_node_has_said_nothing_of_new_shards");
    /// New replicas are not told the closed timestamp of an absent node.
    AbsentNeverClosed: Script("a_move_does_without_a_region_that_is_cut_off");
    /// New replicas are not told how far the store of an absent node came.
    AbsentUnwitnessed: Script("new_replicas_stand_witness_for_an_absent_node");
    /// A node that has missed stages serves sessions before it has what former replicas wrote.
    MissedNothing: Script("who_has_missed_a_move_catches_up_before_it_serves_sessions");
    /// A shard is held again while its earlier records are being deleted.
    ReturnsUndeleted: Script("a_shard_returns_when_it_is_deleted");
    /// A node that lost data shows a shard when it has what one holds that has missed stages.
    RefilledByWhoMissed: Script("who_has_missed_a_move_refills_nobody_alone");
    /// Each replica of a new region copies its shards over the border.
    EachLearnerCopies: Script("a_new_region_copies_a_shard_over_the_border_once");
    /// A move goes on before the logs are sealed with the new replicas.
    MoveEndsUnsealed: Model, Script("a_move_ends_when_its_logs_are_sealed");
    /// Who promises the last roster goes on taking entries.
    LastWithoutFence: Script("who_promises_the_last_roster_takes_no_more_entries");
    /// A log that the last roster has ended is written further.
    EndedLogGoesOn: Script("who_promises_the_last_roster_takes_no_more_entries");
    /// A replica that goes by the new set takes an uncommitted entry of the old one for committed.
    PushTakenForCommitted: Script("a_replica_that_has_left_shows_no_uncommitted_entry");
    /// Who takes from the share of a former replica does not write down that it is its own now.
    InheritedUnbooked: Script("shares_of_former_replicas_are_taken_once");
    /// Pushes show no gap where an own entry came back from a peer, and was never pushed.
    PushesHideUnshipped: Script("a_push_leaves_out_no_entry_that_came_back_by_a_pull");
    /// What an overtaken heartbeat states counts at the clock of a newer one.
    OvertakenBelieved: Model, Script("a_late_heartbeat_shortens_no_log"), Script("a_late_heartbeat_vouches_for_nobody");
    /// A replica that a move has left alone in its region does not commit what it had logged before it voted again.
    AloneUncommitted: Script("a_replica_that_is_left_alone_commits_after_a_restart"), Script("a_replica_that_is_left_alone_commits_after_a_loss");
    /// An absent node vouches for a silent writer up to the closed timestamp that others tell of it.
    AbsentVouchesOn: Script("an_absent_node_vouches_only_as_far_as_it_was_heard");
    /// A vouch from a move that was taken back counts in the next move.
    FormerVouches: Script("a_vouch_of_a_move_that_was_taken_back_counts_no_more");
    /// Entries that were stated during a move are waited for after it was taken back.
    StatedOutlivesMove: Script("no_void_entry_is_awaited_after_a_move_was_taken_back");
    /// A replica that misses the end of a move keeps its rows and votes if the next move brings the shard back.
    LeaverKeepsShard: Script("who_missed_the_end_of_a_move_brings_no_deleted_row_back");
    /// Who evicts a region takes its closed timestamp for shards that it does not hold, too.
    EvictorKnowsAll: Script("an_eviction_loses_no_write_to_a_shard_that_the_evictor_lacks");
    /// A move goes on before an evicted node has merged in what was written there late.
    MovedBeforeMerged: Script("a_move_waits_for_the_late_writes_of_an_evicted_node");
    /// A node is given up, or a keyspace added, though a quorum then needs an evicted region.
    EvictedCountedOn: Script("no_node_is_given_up_whose_place_only_an_evicted_one_could_take"), Script("no_keyspace_is_added_that_needs_an_evicted_region");
    /// A move that has given a node up is taken back.
    GivenUpTakenBack: Script("a_node_that_was_given_up_is_not_taken_back");
    /// A region is evicted that alone holds a keyspace.
    OnlyHomeEvicted: Script("the_only_home_of_a_keyspace_is_not_evicted");
    /// A node that lost data keeps the votes that it took over from a peer that has lost data since.
    LostVotesHandedOn: Script("a_lost_node_keeps_no_vote_of_a_disk_that_was_lost_since");
    /// A node that lost data does without another such node that has not heard of that.
    LostPeerUntold: Script("a_lost_node_waits_until_another_one_has_heard_of_its_loss");
    /// A second eviction goes by what the first says is known, also of shards that the evictor lacks.
    EarlierEvictionKnowsAll: Script("a_second_eviction_loses_no_write_to_a_shard_that_the_evictor_lacks");
    /// A peer counts as told of a loss that has echoed a heartbeat from before the loss was known.
    EchoFromBeforeLoss: Script("an_old_copy_waits_until_another_lost_node_has_heard_of_its_loss");
    /// A node is given up whose votes one that has lost data still needs.
    WitnessGivenUp: Script("no_node_is_given_up_whose_votes_a_lost_one_needs");
    /// A heartbeat of a move that was taken back is read once the next move has begun.
    StatedInEarlierMove: Script("no_void_entry_is_awaited_in_the_move_after_one_that_was_taken_back");
    /// A decider on a new disk does without a lost one that has not heard of its start.
    LostDeciderUntold: Script("a_decider_on_a_new_disk_waits_until_a_lost_one_has_heard_it");
    /// Who proposes a version goes on counting the acceptance of a decider that has started anew.
    AcceptanceOutlivesStart: Script("the_acceptance_of_a_decider_that_lost_its_disk_counts_no_more");
    /// A read-only replica agrees to a deletion, and keeps an older vote on the row until it retires that.
    ReadOnlyKeepsVote: Script("an_old_vote_of_a_read_only_replica_brings_no_deleted_row_back");
    /// An entry from before a forgotten deletion is applied to a row that a copy has passed already.
    AppliedBehindCopy: Script("a_late_entry_brings_no_deleted_row_back_during_a_copy");
    /// A replica that got its rows by a copy takes a row that was read before its deletion was forgotten.
    CopyTakesForgotten: Script("a_late_row_of_a_comparison_stays_away_from_a_new_disk"), Script("a_late_page_of_rows_stays_away_from_a_new_disk");
    /// A replica drops votes in a collection from before a loss, after it has told them to the lost node.
    RetiredAfterHandover: Script("a_lost_node_keeps_no_vote_for_a_forgotten_deletion"), Script("a_lost_read_only_replica_keeps_no_old_vote_of_another_one");
    /// A replica retires rows in a collection that began before one in which it has retired others.
    RetiredOutOfOrder: Script("a_collection_that_was_overtaken_retires_nothing");
    /// A damaged row that was retired is fetched as a deletion that is not.
    HealedUnretired: Script("a_damaged_deletion_stays_retired"), Script("a_late_answer_for_a_damaged_row_brings_no_deletion_to_a_new_disk");
    /// A row that is damaged during a copy is taken from a peer that has less than the copy brought.
    HealedBehindCopy: Script("a_row_that_is_damaged_during_a_copy_loses_nothing_of_it");
    /// Closed timestamps that were heard while a shard was being deleted count for it when it returns.
    ReturnsUnstated: Script("a_shard_that_returns_to_an_old_copy_shows_no_session_the_past");
    /// A region is evicted that alone holds a keyspace of a version which is accepted, and may be chosen.
    AcceptedHomeEvicted: Script("the_only_home_in_an_unknown_first_version_is_not_evicted"), Script("an_eviction_by_who_missed_the_first_version_yields_to_it");
    /// A decider votes on the first version though it knows another one to be evicted.
    FirstBesideEviction: Script("no_first_version_is_chosen_beside_an_eviction");
    /// A damaged row is still asked for when its shard has left the node.
    DamageOutlivesShard: Script("a_damaged_row_is_not_missed_when_its_shard_has_left");
    /// A copy keeps the forgotten rows that lie behind a damaged one.
    DamageHidesForgotten: Script("a_damaged_row_hides_no_forgotten_one_from_a_copy");
    /// A request that was handed on and refused is forgotten together with the earlier ones of its session.
    RefusalForgetsEarlier: Script("a_refused_request_does_not_make_an_earlier_one_new");
    /// A node that serves a shard no more answers the retry of a write that it took with "not applied".
    LeaverDisowns: Script("a_node_that_has_left_does_not_deny_a_write_that_it_took");
    /// A new replica proposes a row before it has the watermark of the shard.
    LearnerProposes: Script("a_new_replica_proposes_no_row_before_it_has_the_watermark");
    /// A writer pushes entries to its region before a majority of that has confirmed its store.
    PushedInDoubt: Script("an_old_copy_writes_nothing_again_for_the_last_roster");
    /// A node proposes on its own row and watermark before peers have confirmed its store, or when it has lost data.
    ProposedInDoubt: Script("an_old_copy_proposes_nothing_that_is_forgotten");
    /// Changes are told as far as they are applied, not as far as they are resolved.
    ToldBeyondResolved: Simulator;
    /// A node's own resolved time is its wall clock, of which a restart knows nothing.
    ResolvedBeyondReserve: Simulator;
    /// A version is told at each entry that carries it.
    ToldAtEachEntry: Simulator, Script("a_reader_is_told_each_version_once_wherever_it_asks");
    /// A version counts as news whose clock equals the newest of the cursor.
    EqualClockIsNews: Simulator;
    /// A node goes on from a cursor that names more than it has.
    ResumesUncovered: Simulator;
    /// Entries that history lacks are read over.
    HoleSkipped: Simulator;
    /// A reader of changes is not told what a region has lost.
    LossNotStreamed: Simulator;
    /// Changes are told log by log, not by their clocks.
    ToldLogByLog: Simulator;
    /// No changes are told while rows are read.
    RowsHideChanges: Simulator;
    /// Entries leave the store as soon as no replica needs them.
    HistoryForgotten: Simulator, Script("history_ends_by_its_time_and_says_so");
    /// The history of a log goes on over entries in whose place rows came.
    CopyKeepsHistory: Simulator;
    /// What this node has resolved counts as stable.
    StableHere: Simulator;
    /// The end of a version is told that its reader has not been told of.
    EndsBeforeTold: Script("a_time_to_live_ends_once_in_a_stream");
    /// Ends are left out in silence whose rows are forgotten.
    ForgottenEndsSkipped: Script("no_end_is_left_out_whose_row_is_forgotten");
    /// At level strong versions are told that no entry carries as chosen.
    UnchosenTold: Simulator;
    /// At level strong a version is told after a newer one of its row.
    OlderChosenTold: Simulator;
    /// Pages of several nodes are joined though they end at different times.
    JoinedUnequal: Simulator;
}

/// Which rule is broken, if any. Carries nothing unless feature `mutants` is on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rules {
    #[cfg(feature = "mutants")]
    broken: Option<Mutant>,
}

impl Rules {
    /// All rules but one.
    #[cfg(feature = "mutants")]
    pub fn without(mutant: Mutant) -> Rules {
        Rules {
            broken: Some(mutant),
        }
    }

    /// Whether this rule is left out. Always `false` in the product.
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
}
