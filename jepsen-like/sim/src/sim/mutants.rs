//! The mutants that the simulator must detect, and the simulation profile for each.
//!
//! Most mutants use the profiles that the seeds select. If a rule guards against a rare situation, its profile makes
//! that situation more likely. All mutants face the same checkers.

use std::time::Duration;

use hansa_consistency::mutants::{Finder, Mutant, Rules};
use hansa_jepsen_check::parallel::in_parallel;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Mix, Workload};

use super::focus::{Focus, Setup};
use super::outages::conditions::{Case, Condition, Load};
use super::outages::streams;
use super::profile::{Profile, Shape};
use super::scenario::Scenario;
use super::{Reports, Run, run_scenario, run_setup, run_with_report};

/// A mutant to detect in simulated runs.
#[derive(Clone)]
pub struct Candidate {
    /// Its name in reports.
    pub name: String,
    /// `None` for the disk that ignores syncs.
    pub(crate) mutant: Option<Mutant>,
    /// The rules with the mutant enabled.
    pub rules: Rules,
    shape: Option<Shape>,
    focus: Option<Focus>,
    /// Adjusts the profile so that the mutant matters. This does not introduce a bug.
    setting: fn(&mut Profile),
    /// Introduces a bug below the core.
    disk: fn(&mut Profile),
    /// Builds a scenario for a seed, if random runs never reach the mutant's situation.
    scenario: Option<fn(u64) -> Scenario>,
    /// Sets up one case of the focus, if the focus has so many cases that its seeds rarely select the right one.
    case: Option<fn(Profile, &mut Random) -> Setup>,
}

/// How a mutant was detected.
#[derive(Debug)]
pub struct Caught {
    /// The seed that showed it.
    pub seed: u64,
    /// The checker that detected it.
    pub by: String,
    /// The other properties that the same run violated.
    pub also: Vec<String>,
}

impl Candidate {
    /// Returns the candidate for a mutant of the core.
    #[must_use]
    pub fn of(mutant: Mutant) -> Candidate {
        Candidate {
            name: format!("{mutant:?}"),
            mutant: Some(mutant),
            rules: Rules::without(mutant),
            shape: shape_for(mutant),
            focus: focus_for(mutant),
            disk: match mutant {
                Mutant::VoteBeforeSequence => |profile| profile.sequence_late = true,
                Mutant::PendingNotOverlaid => |profile| profile.hides_pending = true,
                _ => |_| {},
            },
            setting: setting_for(mutant),
            scenario: match mutant {
                // Only a node that starts in isolation with a wrong clock sends timestamps from the future.
                Mutant::FarClockAccepted => Some(|seed| Scenario::clock_off(seed, 3_000)),
                _ => None,
            },
            case: case_for(mutant),
        }
    }

    /// Returns the candidate for a disk that ignores syncs.
    #[must_use]
    pub fn lying_sync() -> Candidate {
        Candidate {
            name: "LyingSync".into(),
            mutant: None,
            rules: Rules::default(),
            shape: Some(Shape::Crashing),
            focus: None,
            setting: |_| {},
            disk: |profile| profile.lying_sync = true,
            scenario: None,
            case: None,
        }
    }

    /// Returns all candidates: the core's mutants, and the disk that ignores syncs.
    #[must_use]
    pub fn all() -> Vec<Candidate> {
        let rules = Mutant::ALL.into_iter().map(Candidate::of);
        rules.chain([Candidate::lying_sync()]).collect()
    }

    /// Returns whether the simulator is expected to detect this mutant.
    pub(crate) fn is_simulated(&self) -> bool {
        self.mutant
            .is_none_or(|it| it.found_by().contains(&Finder::Simulator))
    }

    /// The same candidate with another focus, if one is given.
    #[must_use]
    pub fn with_focus(self, focus: Option<Focus>) -> Candidate {
        Candidate {
            case: self.case.filter(|_| focus.is_none()),
            focus: focus.or(self.focus),
            ..self
        }
    }

    /// Runs one seed with the mutant, in the given shape or else in the shape that exposes the mutant.
    #[must_use]
    pub fn run(&self, seed: u64, shape: Option<Shape>) -> Run {
        self.run_with_report(seed, shape).0
    }

    /// Like [`Candidate::run`], but also returns the results of the run's additional clients.
    pub(crate) fn run_with_report(&self, seed: u64, shape: Option<Shape>) -> (Run, Reports) {
        self.run_under(self.rules, seed, shape, self.disk)
    }

    /// Runs one seed with the given rules and disk behavior, in this candidate's shape and setting.
    pub fn run_under(
        &self,
        rules: Rules,
        seed: u64,
        shape: Option<Shape>,
        disk: fn(&mut Profile),
    ) -> (Run, Reports) {
        let setting = self.setting;
        if let Some(scenario) = self.scenario.filter(|_| shape.is_none()) {
            return (
                run_scenario(&scenario(seed), rules, disk),
                Reports::default(),
            );
        }
        if let Some(case) = self.case {
            let profile = Profile::of(seed, shape.or(Some(Shape::Busy)));
            let mut setup = case(profile, &mut Random::new(seed));
            setting(&mut setup.profile);
            disk(&mut setup.profile);
            return run_setup(seed, rules, self.focus, setup);
        }
        run_with_report(seed, rules, shape.or(self.shape), self.focus, |profile| {
            setting(profile);
            disk(profile);
        })
    }

    /// Runs a scenario with the mutant.
    #[must_use]
    pub fn run_scenario(&self, scenario: &Scenario) -> Run {
        run_scenario(scenario, self.rules, self.disk)
    }

    /// Runs `count` seeds from `first` on, until a checker detects the mutant. Returns `None` if no seed detects it.
    ///
    /// # Errors
    /// Fails if the same seed, shape and setting also violate a property without the mutant, which shows a fault in the core or in a checker.
    pub fn catch(&self, first: u64, count: u64) -> Result<Option<Caught>, String> {
        let broken = self.clone();
        let runs = in_parallel(first, count, move |seed| broken.run(seed, None));
        for run in runs {
            let seed = run.seed;
            let mut properties = run.violations.into_iter().map(|(by, _)| by);
            let Some(by) = properties.next() else {
                continue;
            };
            let mut also: Vec<String> = properties.filter(|other| *other != by).collect();
            also.dedup();
            let control = self.run_under(Rules::default(), seed, None, |_| {}).0;
            if let Some((property, what)) = control.violations.first() {
                let what = what.lines().next().unwrap_or_default();
                return Err(format!("seed {seed} violates {property}: {what}"));
            }
            return Ok(Some(Caught { seed, by, also }));
        }
        Ok(None)
    }
}

const MOSTLY_EVENTUAL: Mix = Mix {
    eventual: 900,
    session: 50,
};

/// Returns the profile adjustments that a mutant needs in addition to its shape.
fn setting_for(mutant: Mutant) -> fn(&mut Profile) {
    match mutant {
        // A disk must lose writes that no other node has.
        Mutant::RegionsAssumed => |profile| {
            profile.restart_us = 300_000;
            profile.mix = MOSTLY_EVENTUAL;
        },
        // The copy of a forwarded batch must arrive after its row was deleted and collected.
        Mutant::LateBatchProposed => |profile| {
            Shape::Contended.bend(profile);
            profile.retention.deleted = Duration::from_millis(1);
            profile.recipe = Workload::Register.recipe();
            (profile.recipe.deletes, profile.recipe.rotate_after) = (29, 30);
            (profile.recipe.identified, profile.stragglers) = (Some(0), 500);
        },
        // The node must overwrite the lost end of its log before the peers that have it reply.
        Mutant::DescendingScanAscends | Mutant::DescendingPageSkipsRow => {
            |profile| profile.recipe = Workload::Scan.recipe()
        }
        Mutant::PageSkipsRow => |profile| profile.recipe = Workload::Scan.recipe(),
        Mutant::AtomicHalved | Mutant::AtomicTicks => {
            |profile| profile.recipe = Workload::Atomic.recipe()
        }
        Mutant::QuotaNotSpread | Mutant::QuotaChangeNotInToken => {
            |profile| profile.recipe = Workload::Quota.recipe()
        }
        // An entry must reach only a minority of another region, while its client waits for that region.
        Mutant::RegionDurableOnOneReplica => |profile| {
            (profile.replicas, profile.mix) = (3, MOSTLY_EVENTUAL);
            (profile.recipe.acked, profile.recipe.acking) = (1000, 1);
        },
        Mutant::LostKeyspaceBlocksNode | Mutant::LostKeyspaceServed => {
            |profile| profile.idle_regions = 1
        }
        Mutant::PutReplacesUnread | Mutant::ReplacesUnread | Mutant::StrongPutReplacesUnread => {
            |profile| profile.recipe = Workload::Siblings.recipe()
        }
        // A counter must be incremented again before the region commits the previous increment.
        // With one replica per region, a node commits its own entries immediately.
        Mutant::PushesHideUncommitted => |profile| profile.replicas = 3,
        Mutant::RetryTakenElsewhere => retry_elsewhere,
        // The client must retry at the node that may have applied the request.
        Mutant::RepetitionTaken | Mutant::RetryIgnoresAckRegions => |profile| {
            (profile.hop, profile.replicas) = (0, 1);
            leave_outcomes_unknown(profile);
        },
        // A strong write must arrive before the peers have replied.
        Mutant::DelegatesWithoutVote => |profile| {
            profile.replicas = 1;
            profile.restart_us = 60_000;
            profile.mix = Mix {
                eventual: 50,
                session: 50,
            };
            profile.think_us = 20_000;
        },
        // A write on a single node is lost only if that node loses its disk before any other node receives the write.
        Mutant::CommittedAlone => |profile| {
            profile.replicas = 3;
            profile.weather.loss = 750;
            profile.mix = Mix {
                eventual: 600,
                session: 300,
            };
        },
        // Only the sole replica of a region records a gap.
        Mutant::RenewalHidesLoss => |profile| (profile.replicas, profile.seals) = (1, false),
        Mutant::CollectedRowKeepsEntry | Mutant::ForgottenRowKeepsEntry => |profile| {
            profile.retention.deleted = Duration::from_millis(1);
        },
        // The focus aims its own faults at the barrier. Random faults would only postpone the check until the load has ended.
        _ if focus_for(mutant) == Some(Focus::UniqueCreation) => {
            |profile| profile.fault_every_us = 4 * profile.load_us
        }
        _ => setting_for_streams(mutant),
    }
}

/// Like [`setting_for`], for the mutants that only a change stream reader can detect.
fn setting_for_streams(mutant: Mutant) -> fn(&mut Profile) {
    match mutant {
        Mutant::ToldBeyondResolved
        | Mutant::ResolvedBeyondReserve
        | Mutant::ToldAtEachEntry
        | Mutant::EqualClockIsNews
        | Mutant::ResumesUncovered
        | Mutant::HoleSkipped
        | Mutant::StableHere
        | Mutant::UnchosenTold
        | Mutant::OlderChosenTold
        | Mutant::ToldLogByLog
        | Mutant::RowsHideChanges
        | Mutant::HistoryForgotten
        | Mutant::HistoryNotMoved
        | Mutant::MoveEndsWithoutHistory
        | Mutant::MissingHistoryIsTooOld
        | Mutant::ServedWithoutHorizons
        | Mutant::CopyKeepsHistory => Profile::add_readers,
        Mutant::JoinedUnequal => |profile| {
            profile.replicas = profile.replicas.max(2);
            profile.add_readers();
        },
        // A disk must lose writes that no other node has.
        Mutant::LossNotStreamed => |profile| {
            (profile.replicas, profile.mix) = (1, MOSTLY_EVENTUAL);
            profile.faults.isolate = 10;
            profile.add_readers();
        },
        _ => |_| {},
    }
}

/// Makes writes time out after another region has received them.
fn leave_outcomes_unknown(profile: &mut Profile) {
    (profile.recipe.acked, profile.recipe.acking) = (1000, 1);
    profile.mix = MOSTLY_EVENTUAL;
    profile.faults.isolate = 10;
}

/// Makes clients switch nodes after an increment with an unknown outcome.
fn retry_elsewhere(profile: &mut Profile) {
    (profile.hop, profile.recipe) = (600, Workload::CounterIds.recipe());
    leave_outcomes_unknown(profile);
}

/// The only outage that exposes a mutant.
fn case_for(mutant: Mutant) -> Option<fn(Profile, &mut Random) -> Setup> {
    match mutant {
        Mutant::MinorityDoesNotForward => Some(majority_down),
        Mutant::WritersOnlyWaitsForReaders => Some(read_only_region_down),
        Mutant::FreshnessNotRelayed | Mutant::FreshWithoutEntries => Some(node_cut_from_regions),
        _ => None,
    }
}

fn majority_down(profile: Profile, random: &mut Random) -> Setup {
    Case::new(Condition::MajorityDown, 3, Load::Levels).setup(profile, random)
}

fn node_cut_from_regions(profile: Profile, random: &mut Random) -> Setup {
    Case::new(Condition::NodeCutFromRegions, 3, Load::Levels).setup(profile, random)
}

fn read_only_region_down(profile: Profile, random: &mut Random) -> Setup {
    streams::setup(profile, streams::READ_ONLY_TURN, random)
}

/// The focus that a rule needs. It also selects the shapes, unless [`shape_for`] names one.
fn focus_for(mutant: Mutant) -> Option<Focus> {
    match mutant {
        Mutant::NewsByNewestRegion
        | Mutant::FeedDropsPartialPage
        | Mutant::FeedServesNearestPage
        | Mutant::FeedEndsAtTip
        | Mutant::SegmentDropsLaterMarks
        | Mutant::SizeLimitDropsRecentHistory
        | Mutant::CollectedDeleteNotCurrent
        | Mutant::CollectedPutIsCurrent => Some(Focus::Streams),
        Mutant::StableByOne
        | Mutant::StableWaitsForAll
        | Mutant::WritersOnlyWaitsForReaders
        | Mutant::TokenOmitsNode
        | Mutant::LateWriterHoldsRegion
        | Mutant::ClosedTimestampNotRelayed
        | Mutant::FreshnessNotRelayed
        | Mutant::FreshWithoutEntries
        | Mutant::ProgressIgnoresWriters
        | Mutant::ForwardedOnlyWithinRegion
        | Mutant::MinorityDoesNotForward
        | Mutant::ProgressNotByKeyspace => Some(Focus::Outages),
        Mutant::StrongOnlyWaitsForToken
        | Mutant::StrongOnlyIgnoresBarrier
        | Mutant::RestoredRowUnmarked
        | Mutant::EarlyWeakWriteUnmarked
        | Mutant::DoubtfulTokenServed
        | Mutant::WriteHidesDoubt
        | Mutant::AssumedWritesNotInGap
        | Mutant::LateWriterSkipped
        | Mutant::WritersOnlyNeedsAllInEviction
        | Mutant::SettledForgotten
        | Mutant::DroppedFetchRepeatedLate
        | Mutant::HistoryNotRecovered
        | Mutant::DeafWriterNotSealed
        | Mutant::DeafWriterPromised
        | Mutant::FullDiskDoesNotForward
        | Mutant::FullDiskAcceptsForwards
        | Mutant::StableWaitsForSealed => Some(Focus::Sequences),
        Mutant::ReplayKeepsTombstone | Mutant::RecoveredWriteDatedLater => Some(Focus::Backups),
        Mutant::WriteIgnoresIntent
        | Mutant::ReadIgnoresIntent
        | Mutant::CheckDoesNotLock
        | Mutant::VersionNotReserved
        | Mutant::SupersededIntentDropped
        | Mutant::WriteBehindIntentLogged => Some(Focus::Queues),
        Mutant::RegionalKeepsClock | Mutant::RegionalIgnoresAckRegions => Some(Focus::Regional),
        Mutant::StrongScanQuorumOne
        | Mutant::StrongScanListsOwnRows
        | Mutant::StrongScanIgnoresDifference
        | Mutant::StrongScanIgnoresUnsettled
        | Mutant::StrongClearListsLocally
        | Mutant::IndexKeepsOldEntry
        | Mutant::IndexesLosingWrite
        | Mutant::CopiedRowNotIndexed
        | Mutant::CollectedRowKeepsEntry
        | Mutant::ForgottenRowKeepsEntry
        | Mutant::DamagedRowKeepsEntry
        | Mutant::MovedShardKeepsEntries
        | Mutant::DiscardKeepsIndexes
        | Mutant::IncompleteIndexQueried
        | Mutant::IndexMergePassesPart
        | Mutant::IndexAssignmentIgnored
        | Mutant::OverwriteLeavesNoMarker
        | Mutant::LosingWriteLeavesNoMarker
        | Mutant::FoldedMarkerForgotten
        | Mutant::MarkersLostAtRestart
        | Mutant::CopyLeavesIndexFloor
        | Mutant::BackfillLeavesIndexFloor => Some(Focus::Indexes),
        Mutant::OwnerNotChecked
        | Mutant::FormerOwnerNotChecked
        | Mutant::KeptValueNotChecked
        | Mutant::ForeignOwnerReleased
        | Mutant::OwnerNotRenewed => Some(Focus::Unique),
        Mutant::OutdatedPlanAdmitted
        | Mutant::BarrierIgnoresAcceptedWrites
        | Mutant::BarrierIgnoresWeakWrites
        | Mutant::UncheckedRowNotQueued
        | Mutant::DuplicateValueReleased => Some(Focus::UniqueCreation),
        Mutant::OmittedRowNotInToken => Some(Focus::Absence),
        Mutant::ShortPageEndsScan
        | Mutant::AtomicIgnoresTtl
        | Mutant::SharedEntryRepeatsPut
        | Mutant::SharedEntryRepeatsEtag
        | Mutant::SharedEntryAmongNeighbors
        | Mutant::SharedEntryHidesRequests => Some(Focus::Reference),
        Mutant::ErrorDropsToken => Some(Focus::Caps),
        Mutant::OmittedValueUnchecked => Some(Focus::Queues),
        Mutant::ExpiredCounterContinues
        | Mutant::AddKeepsExpiry
        | Mutant::ClearEndsAfterPage
        | Mutant::PartialClearSaysNotApplied => Some(Focus::Lifetimes),
        Mutant::GapFromNewestShard | Mutant::LossUntold | Mutant::DiscardKeepsLogPositions => {
            Some(Focus::Losses)
        }
        Mutant::DeletionNotResumed
        | Mutant::DeletionEndsAfterBatch
        | Mutant::SlotScanEndsAfterBatch
        | Mutant::LostSlotsKeptAfterBatch
        | Mutant::TombstoneSearchEndsAfterBatch => Some(Focus::Background),
        Mutant::PromiseLostAtRestart => Some(Focus::Background),
        Mutant::GroupOmitsLastShard | Mutant::GroupDigestOfOneShard => Some(Focus::Shards),
        _ if format!("{mutant:?}").starts_with("Site") => Some(Focus::Sites),
        _ => None,
    }
}

/// Returns the shape that exposes a mutant, or `None` if the random shapes suffice.
fn shape_for(mutant: Mutant) -> Option<Shape> {
    match mutant {
        Mutant::VoteBeforeSequence
        | Mutant::IncarnationReused
        | Mutant::CommittedAlone
        | Mutant::ReadmittedWithoutVotes
        | Mutant::LossNotStreamed
        | Mutant::RegionsAssumed => Some(Shape::TailLosing),
        Mutant::PendingNotOverlaid => Some(Shape::Busy),
        Mutant::RegionDurableOnOneReplica => Some(Shape::Lossy),
        Mutant::CopyKeepsHistory => Some(Shape::Away),
        Mutant::HistoryNotMoved
        | Mutant::MoveEndsWithoutHistory
        | Mutant::MissingHistoryIsTooOld
        | Mutant::ServedWithoutHorizons => Some(Shape::Moving),
        Mutant::RenewalHidesLoss => Some(Shape::Evicting),
        Mutant::LostKeyspaceBlocksNode | Mutant::LostKeyspaceServed => Some(Shape::Homes),
        Mutant::ForgottenWhenAgreed
        | Mutant::RetiredTooEarly
        | Mutant::RetiredWins
        | Mutant::FenceRestarts
        | Mutant::NoFloor => Some(Shape::Forgetting),
        Mutant::PromiseNotDurable | Mutant::PromiseLostAtRestart => Some(Shape::Crashing),
        Mutant::UnsyncedStateReported | Mutant::AcceptanceSentEarly => Some(Shape::Contended),
        // A clock goes backward only if the downtime is shorter than the clock's lead.
        Mutant::ClockNotReserved => Some(Shape::Flapping),
        Mutant::OwnClockRules | Mutant::FastestClockRules | Mutant::TimeSetBack => {
            Some(Shape::Astray)
        }
        // Only a group of several writes can share a version.
        Mutant::GroupSharesDot => Some(Shape::Contended),
        Mutant::HeartbeatSinceSent
        | Mutant::HeartbeatOverGap
        | Mutant::PushesOverGap
        | Mutant::ExchangeSkipsLast
        | Mutant::EntriesOverGap
        | Mutant::PullNotRepeated => Some(Shape::Lossy),
        // Sessions must arrive during a one-way partition, just after a node has restarted.
        Mutant::TrustsWhoeverStarts | Mutant::RepetitionTaken | Mutant::DelegatesWithoutVote => {
            Some(Shape::Forgetful)
        }
        Mutant::RowNamesApplyingNode => Some(Shape::Neighbours),
        Mutant::DepsOmitted | Mutant::PushesHideUncommitted => Some(Shape::Torn),
        Mutant::RestDropped | Mutant::RelayCountsForAll => Some(Shape::Neighbours),
        Mutant::TokenReplaced
        | Mutant::TokenFromStamp
        | Mutant::ReplyBeforeEntry
        | Mutant::ReadWithoutEntry
        | Mutant::ViewJoinedAtCommit
        | Mutant::StrongIgnoresToken
        | Mutant::SessionPutDoesNotWait
        | Mutant::SessionServedUncovered => Some(Shape::Wandering),
        Mutant::PendingReadIgnored | Mutant::ReplyOvertakesBatch | Mutant::StoredClaimIgnored => {
            Some(Shape::Busy)
        }
        Mutant::ClockClaimIgnored => Some(Shape::Contended),
        Mutant::SlotScanEndsAfterBatch => Some(Shape::Flapping),
        Mutant::LostSlotsKeptAfterBatch => Some(Shape::TailLosing),
        Mutant::LogEachStart => Some(Shape::Old),
        // A deletion must arrive after a later deletion in the same shard.
        Mutant::EarlierDeletionIgnored => Some(Shape::Torn),
        // A replica must have received an owner row, but not yet the row that it names.
        Mutant::FormerOwnerNotChecked => Some(Shape::Lossy),
        // The focus restores an old disk only in runs without rebalancing.
        Mutant::ForgottenRowKeepsEntry => Some(Shape::Busy),
        _ if matches!(
            focus_for(mutant),
            Some(Focus::Transactions | Focus::Unique | Focus::UniqueCreation)
        ) =>
        {
            Some(Shape::Busy)
        }
        _ => None,
    }
}
