use std::time::{Duration, SystemTime};

use super::three;
use crate::{Applied, Atomic, BatchItem, Client, Error, Expect, Expiry, Item};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

async fn expires_at(client: &Client, key: &str) -> Option<SystemTime> {
    client.get("profiles", key).await.unwrap().found.expires_at
}

/// Writes the row `a`, which must have the value 1, with `keep_ttl` in every possible way.
async fn write_in_every_way(client: &Client) -> [Result<(), Error>; 6] {
    let put = client.put("profiles", "a", "1");
    let cas = client.cas("profiles", "a", Expect::Value("1".into()), Some("2".into()));
    let atomic = client.atomic("profiles", Atomic::of("a").put("", "3"));
    let batch_item = BatchItem::put("a", "4").ttl(HOUR).keep_ttl();
    let item = Item::new("profiles", "a").add(1).ttl(HOUR).keep_ttl();
    let function = client.transaction(|tx| async move {
        tx.put_keeping_ttl("profiles", "a", "6", Some(HOUR));
        Ok::<_, Error>(())
    });
    [
        put.ttl(HOUR).keep_ttl().await.map(drop),
        cas.keep_ttl().await.map(drop),
        atomic.keep_ttl().await.map(drop),
        client.batch_write("profiles", [batch_item]).await.map(drop),
        client.transact().item(item).await.map(drop),
        function.await,
    ]
}

#[tokio::test]
async fn touch_extends_a_stored_value_and_never_shortens_it() {
    let (_cluster, client) = three().await;
    assert!(!client.touch("profiles", "a", HOUR).await.unwrap().found);
    client.put("profiles", "a", "1").ttl(MINUTE).await.unwrap();
    let before = expires_at(&client, "a").await;
    let touched = client.touch("profiles", "a", HOUR).await.unwrap();
    assert!(touched.found && touched.expires_at > before);
    let shorter = client.touch("profiles", "a", MINUTE).await.unwrap();
    assert_eq!(shorter.expires_at, touched.expires_at);
    assert_eq!(expires_at(&client, "a").await, touched.expires_at);

    // Zero must not select the keyspace's time to live, and this keyspace has none.
    for ttl in [Some(Duration::ZERO), None] {
        let error = client.touch("profiles", "a", ttl).await.unwrap_err();
        assert_eq!(error.applied(), Applied::No);
    }
}

#[tokio::test]
async fn keep_ttl_keeps_the_exact_expiry_of_a_value() {
    let (_cluster, client) = three().await;
    let put = client.put("profiles", "a", "1");
    // The second put does not have `keep_ttl`, so it removes the expiry.
    for (put, expires) in [(put.clone().ttl(MINUTE).keep_ttl(), true), (put, false)] {
        put.await.unwrap();
        let before = expires_at(&client, "a").await;
        assert_eq!(before.is_some(), expires);
        for result in write_in_every_way(&client).await {
            result.unwrap();
        }
        assert_eq!(expires_at(&client, "a").await, before);
    }
}

#[tokio::test]
async fn transact_add_keeps_the_expiry_unless_it_has_a_ttl() {
    let (_cluster, client) = three().await;
    client.put("profiles", "a", "1").ttl(MINUTE).await.unwrap();
    let before = expires_at(&client, "a").await;
    client.transact().add("profiles", "a", 1).await.unwrap();
    assert_eq!(expires_at(&client, "a").await, before);
    let item = Item::new("profiles", "a").add(1).ttl(HOUR);
    client.transact().item(item).await.unwrap();
    assert!(expires_at(&client, "a").await > before);
}

#[tokio::test]
async fn keep_ttl_is_rejected_unless_a_register_is_written() {
    let (cluster, client) = three().await;
    let cas = client.cas("profiles", "a", Expect::Absent, None);
    let batch = client.batch_write("profiles", [BatchItem::delete("a").keep_ttl()]);
    let item = || Item::new("profiles", "a").keep_ttl();
    let errors = [
        client.delete("profiles", "a").keep_ttl().await.unwrap_err(),
        client
            .increment("stock", "a", 1)
            .keep_ttl()
            .await
            .unwrap_err(),
        cas.keep_ttl().await.unwrap_err(),
        batch.await.unwrap_err(),
        client.transact().item(item().delete()).await.unwrap_err(),
        client.transact().item(item().read()).await.unwrap_err(),
    ];
    for error in errors {
        assert!(error.message().contains("`keep_ttl`"), "{error}");
    }
    assert!(cluster.seen().is_empty());
}

#[tokio::test]
async fn function_reads_the_expiry_after_its_own_writes() {
    let (_cluster, client) = three().await;
    client.put("profiles", "a", "1").ttl(MINUTE).await.unwrap();
    let stored = Expiry::At(expires_at(&client, "a").await.unwrap());
    let function = client.transaction(|tx| async move {
        assert_eq!(tx.expiry("profiles", "a").await?, stored);
        tx.put_keeping_ttl("profiles", "a", "2", Some(HOUR));
        assert_eq!(tx.expiry("profiles", "a").await?, stored);
        tx.put_with_ttl("profiles", "a", "3", HOUR);
        tx.put_keeping_ttl("profiles", "a", "4", None);
        assert_eq!(tx.expiry("profiles", "a").await?, Expiry::Ttl(HOUR));
        tx.delete("profiles", "a");
        assert_eq!(tx.expiry("profiles", "a").await?, Expiry::Absent);
        tx.put_keeping_ttl("profiles", "a", "5", None);
        assert_eq!(tx.expiry("profiles", "a").await?, Expiry::KeyspaceDefault);
        tx.put_keeping_ttl("profiles", "b", "1", Some(HOUR));
        tx.expiry("profiles", "b").await
    });
    assert_eq!(function.await.unwrap(), Expiry::Ttl(HOUR));
    assert_eq!(expires_at(&client, "a").await, None);
    assert!(expires_at(&client, "b").await.is_some());
}

#[tokio::test]
async fn function_runs_again_after_a_touch_only_if_it_has_read_the_expiry() {
    let (_cluster, client) = three().await;
    for (reads_expiry, expected_runs) in [(false, 1), (true, 2)] {
        client.put("profiles", "a", "1").ttl(MINUTE).await.unwrap();
        let (client, mut runs) = (&client, 0);
        let function = client.transaction(|tx| {
            runs += 1;
            let is_first = runs == 1;
            async move {
                tx.get("profiles", "a").await?;
                if reads_expiry {
                    tx.expiry("profiles", "a").await?;
                }
                if is_first {
                    client.touch("profiles", "a", HOUR).await?;
                }
                Ok::<_, Error>(())
            }
        });
        function.await.unwrap();
        assert_eq!(runs, expected_runs);
    }
}
