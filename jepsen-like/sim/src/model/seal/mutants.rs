//! The core's mutants that also apply to the model of log sealing.

use hansa_consistency::mutants::Mutant;

/// The mutants that the model must detect. The model can enable them in every build.
pub const MUTANTS: &[Mutant] = &[
    Mutant::CommittedAlone,
    Mutant::OldSeals,
    Mutant::SealNotDurable,
    Mutant::SealsAlone,
    Mutant::Longest,
    Mutant::SaysEarly,
    Mutant::VouchedWithoutEnds,
    Mutant::VouchesAfterPromise,
    Mutant::VouchedByOne,
    Mutant::CommitsBetweenTerms,
    Mutant::KeepsClocks,
    Mutant::RestDropped,
    Mutant::VoidKept,
    Mutant::VoidAcknowledged,
    Mutant::VoidApplied,
    Mutant::BlankCounts,
    Mutant::ForgetsPromises,
    Mutant::TrustsWhoeverStarts,
    Mutant::HeartbeatOverGap,
    Mutant::OvertakenBelieved,
    Mutant::CommittedByNew,
    Mutant::MoveEndsUnsealed,
];
