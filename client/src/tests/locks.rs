//! Fencing numbers, the value that a failed condition reports, and locks.

use std::time::Duration;

use super::{builder, three};
use crate::fake::{Cluster, Fault};
use crate::{Consistency, ErrorKind, Expect, LockBuilder};

/// Longer than any test, and than any stall of a busy machine.
const LONG: Duration = Duration::from_secs(600);

fn door(client: &crate::Client) -> LockBuilder {
    client.lock("profiles", "door").lease(LONG)
}

#[tokio::test]
async fn strong_replies_have_fences_and_failed_conditions_have_values() {
    let (_cluster, client) = three().await;
    let put = client.put("profiles", "k", "secret");
    let weak = put.clone().level(Consistency::Eventual);
    assert_eq!(weak.fenced().await.unwrap().fence, None);
    let fence = put.fenced().await.unwrap().fence;
    assert!(fence.is_some());
    let get = client.get("profiles", "k").level(Consistency::Strong);
    let got = get.fenced().await.unwrap();
    assert_eq!(got.fence, fence);
    let batch = client.batch_get("profiles", ["k", "absent"]);
    let batch = batch.level(Consistency::Strong).fenced().await.unwrap();
    assert_eq!(batch.fence, [fence, None]);

    let failed = client
        .cas("profiles", "k", Expect::Absent, None)
        .await
        .unwrap_err();
    assert_eq!(
        (failed.current(), failed.current_fence()),
        (Some(&got.reply.found), fence)
    );
    assert!(!format!("{failed} {failed:?}").contains("secret"));
}

#[tokio::test]
async fn a_lock_has_one_holder_at_a_time_and_rising_fences() {
    let (_cluster, client) = three().await;
    let first = door(&client)
        .owner("ada")
        .acquire(LONG)
        .await
        .unwrap()
        .unwrap();
    assert!(first.is_held());
    assert!(
        door(&client)
            .acquire(Duration::ZERO)
            .await
            .unwrap()
            .is_none()
    );
    let stored = client.get("profiles", "door").await.unwrap();
    let words: Vec<_> = str::from_utf8(stored.bytes().unwrap())
        .unwrap()
        .split(' ')
        .collect();
    assert_eq!(
        (words[0], words[1].len(), words[2]),
        ("hansa-lock/1", 32, "ada")
    );
    assert!(stored.found.expires_at.is_some());

    let mut fences = vec![first.fence()];
    let (second, released) = tokio::join!(door(&client).acquire(LONG), first.release());
    released.unwrap();
    // Dropping the lock releases it too.
    fences.push(second.unwrap().unwrap().fence());
    let third = door(&client)
        .acquire(Duration::from_secs(60))
        .await
        .unwrap()
        .unwrap();
    fences.push(third.fence());
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");

    let short = door(&client).lease(Duration::ZERO).acquire(LONG).await;
    assert_eq!(short.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test]
async fn a_client_takes_over_a_lock_from_its_own_attempt_with_an_unknown_outcome() {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let builder = builder(&cluster).deadline(Duration::from_millis(300));
    let client = builder.build().await.unwrap();
    // The first request is the read.
    cluster.nodes[0].fault(Fault::Delay(Duration::ZERO));
    cluster.nodes[0].fault(Fault::Silence);
    let lock = door(&client)
        .acquire(Duration::from_secs(60))
        .await
        .unwrap();
    assert!(lock.unwrap().is_held());
}

#[tokio::test]
async fn a_lost_lock_is_reported_and_its_release_leaves_the_new_holder_alone() {
    let (_cluster, client) = three().await;
    let lock = door(&client).lease(Duration::from_secs(1));
    let lock = lock.acquire(LONG).await.unwrap().unwrap();
    client.put("profiles", "door", "other").await.unwrap();
    lock.lost().await;
    assert!(!lock.is_held());
    lock.release().await.unwrap();
    let stored = client.get("profiles", "door").await.unwrap();
    assert_eq!(stored.bytes().unwrap(), "other");
}

#[tokio::test]
async fn a_waiter_writes_nothing_while_the_lock_is_held() {
    let (cluster, client) = three().await;
    let _held = door(&client).acquire(LONG).await.unwrap().unwrap();
    let before = cluster.seen().len();
    let waiter = door(&client).acquire(Duration::from_millis(200));
    assert!(waiter.await.unwrap().is_none());
    let seen = &cluster.seen()[before..];
    assert!(seen.iter().all(|it| it.command == "get"), "{seen:?}");
    assert_eq!(seen.last().unwrap().level, Consistency::Strong);
}

#[tokio::test]
async fn work_is_stopped_with_an_error_when_its_lock_is_lost() {
    let (_cluster, client) = three().await;
    let lock = door(&client).acquire(LONG).await.unwrap().unwrap();
    assert_eq!(lock.run(async { 7 }).await.unwrap(), 7);

    let lock = door(&client).lease(Duration::from_secs(1));
    let lock = lock.acquire(LONG).await.unwrap().unwrap();
    client.put("profiles", "door", "other").await.unwrap();
    let error = lock.run(std::future::pending::<()>()).await.unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("LOCK_LOST: lock `door` in `profiles`: "),
        "{error}"
    );
}
