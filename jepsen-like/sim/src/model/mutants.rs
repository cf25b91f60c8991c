//! The mutants that the model of the strong register must detect.

use hansa_consistency::mutants::Mutant;
#[cfg(feature = "mutants")]
use hansa_consistency::mutants::Rules;

/// Returns the mutants that the model must detect, each with the anomaly that it causes.
#[must_use]
pub fn mutants() -> Vec<(Mutant, &'static str)> {
    MUTANTS.to_vec()
}

const MUTANTS: &[(Mutant, &str)] = &[
    (Mutant::DoubleBallot, "a ballot carries two values"),
    (
        Mutant::MergeAtAccept,
        "the eventual view shows an unchosen write",
    ),
    (
        Mutant::RegionalKeepsClock,
        "a regional write loses to the value that it replaced",
    ),
    (Mutant::NoDedup, "a retried call takes effect twice"),
    (
        Mutant::DedupFloorNotRaised,
        "a retry that memory lost takes effect twice",
    ),
    (
        Mutant::ReadQuorumOne,
        "a read misses a write answered before it",
    ),
    (
        Mutant::PrepareQuorumOne,
        "a write is made from a value that lacks a chosen one",
    ),
    (
        Mutant::PromiseIgnored,
        "a value is chosen behind a later one's back",
    ),
    (
        Mutant::PromiseNotDurable,
        "a crash lets a value in behind a later one's back",
    ),
    (
        Mutant::ReadWithoutProof,
        "a read shows a value that is never chosen",
    ),
    (
        Mutant::CasFalseFromCache,
        "a condition is judged on a stale value",
    ),
    (
        Mutant::CasFalseAfterPrepare,
        "a condition is judged on a value that is never chosen",
    ),
    (
        Mutant::StrongReadJoinsEventual,
        "a read shows what a later strong operation does not",
    ),
    (
        Mutant::QuorumEqualityInsteadOfAbsorption,
        "a read shows what a later strong operation does not",
    ),
    (
        Mutant::CommitAboveProves,
        "the proof of one ballot is taken for that of another",
    ),
    (
        Mutant::EpochsCountedTogether,
        "an acceptor that lost its vote counts beside one that got it",
    ),
    (
        Mutant::ReadmittedWithoutVotes,
        "an acceptor forgets a value that it made chosen",
    ),
    (
        Mutant::ReadmittedByOne,
        "the only witness of a chosen value is not asked",
    ),
    (
        Mutant::ReadmittedInOldEpoch,
        "a forgotten vote counts behind the handover",
    ),
    (
        Mutant::StrongIncrementsOnOwnActor,
        "strong and eventual increments hide each other",
    ),
    (
        Mutant::GroupSharesDot,
        "two writes of a group share one version",
    ),
    (
        Mutant::DelegateNotStrict,
        "a ballot is executed twice, or behind a later one's back",
    ),
    (
        Mutant::DelegateIgnoresPromise,
        "a write is made from a value that lacks a chosen one",
    ),
    (
        Mutant::DelegatedToTwo,
        "two regions make two values of one ballot",
    ),
    (
        Mutant::ShippedPromiseNotDurable,
        "a crash lets a value in behind a later one's back",
    ),
    (
        Mutant::DelegatesWithoutVote,
        "an acceptor that lost its vote counts",
    ),
    (
        Mutant::DelegateDecides,
        "a value is answered that is not chosen",
    ),
    (
        Mutant::DelegationReusesBallot,
        "two regions make two values of one ballot",
    ),
    (
        Mutant::CombinedWithoutView,
        "a write does not rest on what its proposer has shown",
    ),
    (
        Mutant::CombinedBeforeChosen,
        "a value is answered that is not chosen",
    ),
    (
        Mutant::StrongValueWithoutDeps,
        "a reply lacks the causes of what it shows",
    ),
    (
        Mutant::KeptOnOldValue,
        "a write is made from a value that lacks a chosen one",
    ),
    (Mutant::KeptTwice, "a ballot carries two values"),
    (
        Mutant::KeptWithoutView,
        "a write does not rest on what its proposer has shown",
    ),
    (
        Mutant::AlongNotPromised,
        "a value is chosen behind a later one's back",
    ),
];

/// How a mutant was detected.
#[cfg(feature = "mutants")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caught {
    /// The number of schedules, including the one that detected the mutant. A scripted schedule counts as one.
    pub schedules: u64,
    /// The violated invariant and the observed behavior.
    pub what: String,
}

/// Runs schedules with a mutant until it is detected. Returns `None` if `budget` schedules do not detect it.
///
/// A mutant that random schedules rarely expose is first tested with a scripted schedule.
#[cfg(feature = "mutants")]
#[must_use]
pub fn catch(mutant: Mutant, budget: u64) -> Option<Caught> {
    let rules = Rules::without(mutant);
    if mutant == Mutant::CommitAboveProves
        && let Some(what) = super::script::commit_above_accepted(rules)
    {
        return Some(Caught { schedules: 1, what });
    }
    catch_randomly(mutant, budget)
}

/// Like [`catch`], but only with random schedules.
#[cfg(feature = "mutants")]
pub(super) fn catch_randomly(mutant: Mutant, budget: u64) -> Option<Caught> {
    let options = super::ModelOptions {
        schedules: budget,
        rules: Rules::without(mutant),
        violations_max: 1,
        ..super::ModelOptions::default()
    };
    let report = super::run(options);
    let schedules = report.schedules;
    let first = report.violations.into_iter().next()?;
    Some(Caught {
        schedules,
        what: first.what,
    })
}
