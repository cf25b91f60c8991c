//! The simulator's checks detect selected mutants within a few runs.

use hansa_consistency::mutants::{Mutant, Rules};
use hansa_jepsen_sim::sim::mutants::Candidate;

/// Whether one of the first seeds violates a property only with the mutant. Other properties may fail in earlier seeds.
fn violates(mutant: Mutant, property: &str, seeds: u64) -> bool {
    let candidate = Candidate::of(mutant);
    (1..=seeds).any(|seed| {
        let control = || candidate.run_under(Rules::default(), seed, None, |_| {}).0;
        let run = candidate.run(seed, None);
        run.violations.iter().any(|it| it.0 == property) && control().violations.is_empty()
    })
}

#[test]
fn acknowledging_without_a_majority_violates_durability() {
    assert!(violates(Mutant::CommittedAlone, "durability", 60));
}

#[test]
fn a_timeout_that_says_not_applied_violates_rejections() {
    assert!(violates(Mutant::TimeoutSaysNotApplied, "rejections", 60));
}

#[test]
fn a_feed_that_hides_its_pages_beyond_the_tip_is_detected() {
    assert!(violates(Mutant::FeedEndsAtTip, "changes", 10));
}

#[test]
fn a_promise_that_a_restart_loses_shows_on_the_wire() {
    assert!(violates(Mutant::PromiseLostAtRestart, "wire", 10));
}

#[test]
fn a_vote_that_the_sequence_file_does_not_cover_is_detected() {
    let caught = Candidate::of(Mutant::VoteBeforeSequence)
        .catch(1, 2)
        .unwrap()
        .unwrap();
    let mut properties = caught.also.iter().chain([&caught.by]);
    assert!(properties.any(|it| it == "early_messages"), "{caught:?}");
}

#[test]
fn every_mutant_of_the_durability_rules_and_predictions_is_detected() {
    for (mutant, property) in [
        (Mutant::PendingReadIgnored, "early_messages"),
        (Mutant::ReplyOvertakesBatch, "early_messages"),
        (Mutant::ClockClaimIgnored, "early_messages"),
        (Mutant::StoredClaimIgnored, "early_messages"),
        (Mutant::IdleVoteSkipsSequenceFile, "early_messages"),
        (Mutant::OwnVoteSkipsSequenceFile, "early_messages"),
        (Mutant::HeldVoteSkipsSequenceFile, "early_messages"),
        (Mutant::BatchOmitsLogPositions, "audit"),
        (Mutant::RequestNotPredicted, "predictions"),
    ] {
        assert!(violates(mutant, property, 60), "{mutant:?}");
    }
}

#[test]
fn wrong_summaries_and_short_pages_are_detected() {
    for (mutant, property) in [
        (Mutant::RepairIgnoresExpiry, "summaries"),
        (Mutant::TruncationKeepsLogSize, "summaries"),
        (Mutant::EarlierDeletionIgnored, "summaries"),
        (Mutant::DigestWithoutEnds, "summaries"),
        (Mutant::ShortPageEndsScan, "reference"),
    ] {
        assert!(violates(mutant, property, 40), "{mutant:?}");
    }
}

#[test]
fn every_mutant_of_request_options_is_detected() {
    for (mutant, property) in [
        (Mutant::RetryIgnoresAckRegions, "reply_receipts"),
        (Mutant::RegionalIgnoresAckRegions, "reply_receipts"),
        (Mutant::AtomicIgnoresTtl, "reference"),
        (Mutant::ErrorDropsToken, "reply_tokens"),
    ] {
        assert!(violates(mutant, property, 60), "{mutant:?}");
    }
}

#[test]
fn every_mutant_of_shared_entries_is_detected() {
    for mutant in [
        Mutant::SharedEntryRepeatsPut,
        Mutant::SharedEntryRepeatsEtag,
        Mutant::SharedEntryHidesRequests,
        Mutant::SharedEntryAmongNeighbors,
    ] {
        assert!(violates(mutant, "reference", 40), "{mutant:?}");
    }
}

#[test]
fn selected_core_mutants_are_detected_within_60_runs() {
    for mutant in [
        Mutant::TimeoutSaysNotApplied,
        Mutant::RetryTakenElsewhere,
        Mutant::SessionServedUncovered,
        Mutant::GroupSharesDot,
        Mutant::LostKeyspaceServed,
    ] {
        assert!(
            Candidate::of(mutant).catch(1, 60).unwrap().is_some(),
            "{mutant:?}"
        );
    }
}

#[test]
fn replies_with_wrong_receipts_or_tokens_violate_their_rule() {
    for (mutant, rule) in [
        (Mutant::RegionDurableOnOneReplica, "P4"),
        (Mutant::StrongRegionsAssumed, "P4"),
        (Mutant::TokenReplaced, "K1"),
        (Mutant::FailedConditionNotInToken, "K3"),
        (Mutant::OmittedRowNotInToken, "K5"),
        (Mutant::QuotaChangeNotInToken, "K6"),
    ] {
        let (candidate, label) = (Candidate::of(mutant), format!(" ms: {rule}: "));
        let is_detected = (1..=20).any(|seed| {
            let control = || candidate.run_under(Rules::default(), seed, None, |_| {}).0;
            let run = candidate.run(seed, None);
            run.violations.iter().any(|it| it.1.contains(&label)) && control().violations.is_empty()
        });
        assert!(is_detected, "{mutant:?}");
    }
}

#[test]
fn a_page_with_parts_from_several_nodes_may_omit_a_row_that_only_one_of_them_has() {
    let candidate = Candidate::of(Mutant::ForgottenRowKeepsEntry);
    let (run, _) = candidate.run_under(Rules::default(), 43, None, |_| {});
    assert_eq!(run.violations, []);
}

#[test]
fn progress_alone_detects_a_mutant_that_forwards_only_within_its_region() {
    let caught = Candidate::of(Mutant::ForwardedOnlyWithinRegion)
        .catch(1, 1)
        .unwrap()
        .unwrap();
    assert!(
        caught.by == "progress" && caught.also.is_empty(),
        "{caught:?}"
    );
}

#[test]
fn sequences_detect_each_mutant_by_its_rule() {
    // The seeds repeat their sequences with a period of eight.
    for (mutant, first_seed, rule) in [
        (Mutant::StrongOnlyIgnoresBarrier, 1, "D1"),
        (Mutant::StrongOnlyWaitsForToken, 1, "D3"),
        (Mutant::RestoredRowUnmarked, 1, "D1"),
        (Mutant::EarlyWeakWriteUnmarked, 1, "D1"),
        (Mutant::DoubtfulTokenServed, 2, "D1"),
        (Mutant::WriteHidesDoubt, 2, "D1"),
        (Mutant::AssumedWritesNotInGap, 2, "D2"),
        (Mutant::LateWriterSkipped, 3, "D2"),
        (Mutant::WritersOnlyNeedsAllInEviction, 4, "D3"),
        (Mutant::SettledForgotten, 4, "D3"),
        (Mutant::DeafWriterNotSealed, 5, "D3"),
        (Mutant::DeafWriterPromised, 5, "D3"),
        (Mutant::FullDiskDoesNotForward, 6, "D3"),
        (Mutant::FullDiskAcceptsForwards, 6, "D5"),
        (Mutant::StableWaitsForSealed, 7, "D3"),
        (Mutant::DroppedFetchRepeatedLate, 8, "D3"),
        (Mutant::HistoryNotRecovered, 8, "D3"),
    ] {
        let candidate = Candidate::of(mutant);
        let is_detected = (first_seed..).step_by(8).take(3).any(|seed| {
            let run = candidate.run(seed, None);
            let mut violations = run.violations.iter();
            violations.any(|it| it.0 == "sequences" && it.1.starts_with(rule))
        });
        assert!(is_detected, "{mutant:?}");
    }
}
