//! Checks small archives in memory.

use std::env::temp_dir;

use hansa_backup::log::LoggedChange;
use hansa_consistency::transaction::{TransactionId, TransactionTag};

use super::*;
use crate::archive::catalog::LostWrites;
use crate::archive::coverage::Missing;
use crate::restore::history::tests::{KEYSPACE, LATE_MS, PASSED_MS, build, change, put, rows_at};

/// One of the two writes of a transaction.
fn published(key: &'static str, started_ms: u64) -> LoggedChange {
    let mut change = change(key, put(started_ms), started_ms, 0);
    let id = TransactionId {
        started: change.logged,
        session: 1,
        seq: 2,
    };
    change.transaction = Some(TransactionTag { id, rows: 2 });
    change
}

async fn findings(archive: &Archive, point: &RestorePoint) -> Findings {
    Findings::of(archive, point, point.time_ms, &temp_dir())
        .await
        .unwrap()
}

async fn findings_at(archive: &Archive, time_ms: u64) -> Findings {
    findings(archive, &archive.point(KEYSPACE, time_ms).unwrap()).await
}

#[tokio::test]
async fn restore_finds_a_row_that_was_published_much_later() {
    let later = change("c", put(200_000), 200_000, 0);
    let archive = build(
        Vec::new(),
        vec![published("a", 7000), later, published("b", 7000)],
    )
    .await;
    for (time_ms, rows) in [(6999, 0), (7000, 2)] {
        assert_eq!(rows_at(&archive, time_ms).await.len(), rows);
        let findings = findings_at(&archive, time_ms).await;
        assert!(findings.problems.is_empty() && findings.early_end_ms.is_none());
        assert_eq!(findings.has_transaction_after(6999), rows > 0);
    }
}

#[tokio::test]
async fn missing_row_stops_a_restore_unless_the_full_backup_may_have_it() {
    let changes = vec![
        published("a", PASSED_MS),
        published("a", 7000),
        published("a", 7000),
    ];
    let archive = build(Vec::new(), changes).await;
    findings_at(&archive, 6999).await.report(false).unwrap();
    let partial = findings_at(&archive, 7000).await;
    partial.report(true).unwrap();
    let error = partial.report(false).unwrap_err().to_string();
    for words in ["1 of the 2 rows", "00:00:07.000Z", "--allow-partial"] {
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn absent_writes_stop_a_restore_only_with_transactions_and_until_the_next_full_backup() {
    let archive = build(Vec::new(), vec![published("a", 7000), published("b", 7000)]).await;
    let (point, region) = (archive.point(KEYSPACE, 8000).unwrap(), "eu".to_owned());
    let with_hole = |since_ms: u64| {
        let (mut point, region) = (point.clone(), region.clone());
        point.chain.add_hole(Missing { region, since_ms }, 1);
        point
    };
    assert!(
        findings(&archive, &with_hole(68_000))
            .await
            .problems
            .is_empty()
    );
    let mut with_loss = point.clone();
    with_loss.chain.lost_writes.push(LostWrites {
        region: region.clone(),
        from_ms: 0,
        to_ms: LATE_MS,
        outdated_before: 1,
    });
    for mut point in [with_hole(67_999), with_loss] {
        for (full, last_ms, problems) in [(0, 7000, 1), (0, 0, 0), (1, 7000, 0)] {
            (point.full.id, point.chain.last_transaction_ms) = (full, last_ms);
            assert_eq!(findings(&archive, &point).await.problems.len(), problems);
        }
    }
}

#[tokio::test]
async fn latest_moves_back_only_for_transactions_at_the_end_of_the_archive() {
    for (age_ms, second_key, keyspaces, left_out_ms) in [
        (10, "b", 1, 0),
        (10, "a", 1, 11),
        (10, "b", 2, 5000),
        (5000, "b", 2, 0),
        (9000, "a", 2, 9001),
        (61_000, "a", 1, 0),
    ] {
        let changes = ["a", second_key].map(|key| published(key, LATE_MS - age_ms));
        let archive = build(Vec::new(), changes.to_vec()).await;
        let names = vec![KEYSPACE.to_owned(); keyspaces];
        let time_ms = latest_whole(&archive, &names, LATE_MS, &temp_dir())
            .await
            .unwrap();
        assert_eq!(LATE_MS - time_ms, left_out_ms, "{age_ms} {second_key}");
        let warns = findings_at(&archive, time_ms).await.early_end_ms.is_some();
        assert_eq!(warns, age_ms < LOGGED_WITHIN_MS);
    }
}
