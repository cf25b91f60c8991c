//! Checks that the driver's tests detect each disk *mutant*: a deliberate bug, such as a skipped sync (`mutant.rs`).

use super::peers::{a_repeated_entry_is_acknowledged, pair};
use super::{tips, *};
use crate::mutant::DiskMutant;

/// Whether a scenario panics when the mutant is active.
fn fails<F: Future<Output = ()>>(
    mutant: DiskMutant,
    config: Config,
    scenario: impl FnOnce(Fixture) -> F + Send + 'static,
) -> bool {
    let run = move || {
        let fixture = Fixture {
            rules: DiskRules::without(mutant),
            ..Fixture::with(config)
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(scenario(fixture));
    };
    std::thread::spawn(run).join().is_err()
}

#[test]
fn a_skipped_sync_is_caught() {
    let mutant = DiskMutant::SyncSkipped;
    assert!(fails(mutant, config(), the_power_is_cut));
    assert!(fails(mutant, pair(false), a_repeated_entry_is_acknowledged));
}

#[test]
fn a_vote_sent_before_the_sequence_file_is_synced_is_caught() {
    let mutant = DiskMutant::SequenceNotSynced;
    assert!(fails(mutant, config(), votes_wait_for_the_sequence_file));
}

#[test]
fn a_repeated_acknowledgement_sent_before_the_sync_is_caught() {
    let mutant = DiskMutant::ClaimsIgnored;
    assert!(fails(mutant, pair(false), a_repeated_entry_is_acknowledged));
}

#[test]
fn a_reply_sent_before_its_sync_is_caught() {
    let mutant = DiskMutant::RepliedBeforeSync;
    assert!(fails(mutant, config(), the_power_is_cut));
}

#[test]
fn a_message_sent_before_its_sync_is_caught() {
    let mutant = DiskMutant::SentBeforeSync;
    assert!(fails(mutant, pair(false), a_repeated_entry_is_acknowledged));
}

#[test]
fn a_change_published_before_its_sync_is_caught() {
    let (mutant, config) = (DiskMutant::TipBeforeSync, tips::with_history());
    assert!(fails(mutant, config, tips::a_change_waits_for_its_sync));
}

async fn every_answer_has_a_sync_of_its_own(fixture: Fixture) {
    let driver = fixture.start();
    for n in 0..25 {
        let before = fixture.store.syncs();
        let written = put(&driver.handle(), &format!("key {n}"), Level::Eventual).await;
        written.unwrap();
        assert!(fixture.store.syncs() > before, "write {n}");
    }
}

#[test]
fn an_occasionally_skipped_sync_is_caught() {
    let scenario = every_answer_has_a_sync_of_its_own;
    assert!(fails(DiskMutant::SyncSkippedAtTimes, config(), scenario));
}

#[tokio::test]
async fn without_mutants_every_write_is_synced_before_its_reply() {
    every_answer_has_a_sync_of_its_own(Fixture::new()).await;
}
