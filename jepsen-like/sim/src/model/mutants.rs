//! The mutants that the model of the strong register must detect.

use hansa_consistency::mutants::Mutant;
#[cfg(feature = "mutants")]
use hansa_consistency::mutants::Rules;

#[cfg(feature = "mutants")]
use super::{ModelOptions, ModelViolation, script, seal};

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

/// Returns whether this model or the model of log sealing implements the mutant.
#[cfg(feature = "mutants")]
pub(crate) fn has_mutant(mutant: Mutant) -> bool {
    MUTANTS.iter().any(|it| it.0 == mutant) || seal::MUTANTS.contains(&mutant)
}

/// Runs `schedules` seeds from `seed` on with a mutant, and returns the first violation. The model of log sealing runs the mutants that
/// this model lacks.
///
/// A mutant that random schedules rarely expose is first tested with a scripted schedule, which counts as the first seed.
#[cfg(feature = "mutants")]
#[must_use]
pub fn catch(mutant: Mutant, seed: u64, schedules: u64) -> Option<ModelViolation> {
    if MUTANTS.iter().all(|it| it.0 != mutant) {
        return seal::run(schedules, seed, Some(mutant)).violation;
    }
    let rules = Rules::without(mutant);
    if mutant == Mutant::CommitAboveProves
        && let Some(what) = script::commit_above_accepted(rules)
    {
        let trace = Vec::new();
        return Some(ModelViolation { seed, what, trace });
    }
    let options = ModelOptions {
        schedules,
        seed,
        rules,
        violations_max: 1,
    };
    super::run(options).violations.pop()
}
