use std::time::Duration;

use super::{asked, builder, three};
use crate::fake::{Cluster, Fault};
use crate::{Applied, Consistency, Error, Transaction};

fn commands(cluster: &Cluster) -> Vec<&'static str> {
    cluster.seen().iter().map(|it| it.command).collect()
}

fn refusal(reason: &'static str, applied: Applied) -> Fault {
    Fault::Refuse {
        reason,
        code: 14,
        applied,
        retry_after_ms: 0,
    }
}

#[tokio::test]
async fn transaction_reruns_with_the_values_of_the_error_and_a_new_request_id() {
    let (cluster, client) = &three().await;
    let copy = client.transaction(|tx| async move {
        let value = tx.get("profiles", "a").await?;
        tx.get("profiles", "b").await?;
        if value.is_none() {
            client.put("profiles", "a", "new").await?;
            tx.put("profiles", "only in the first run", "");
        }
        assert_eq!(tx.get("profiles", "a").await?, value);
        tx.put("profiles", "b", value.unwrap_or_default());
        tx.get("profiles", "b").await
    });
    assert_eq!(copy.await.unwrap().unwrap(), "new");
    assert_eq!(
        commands(cluster),
        ["get", "get", "put", "transact", "transact"]
    );
    let seen = cluster.seen();
    assert_eq!(seen[0].level, Consistency::Eventual);
    assert_ne!(seen[3].request_id, seen[4].request_id);
    assert_eq!(client.scan("profiles").await.unwrap().rows.len(), 2);
}

#[tokio::test]
async fn transaction_reads_strongly_if_the_error_has_no_value() {
    let cluster = &Cluster::start(&["eu-central"]).unwrap();
    let client = &builder(cluster).build().await.unwrap();
    let take = client.transaction(|tx| async move {
        let value = tx.get("profiles", "a").await?;
        if value.is_none() {
            client.put("profiles", "a", "new").await?;
            cluster.nodes[0].fault(Fault::BreakAfter);
        }
        tx.delete("profiles", "a");
        Ok::<_, Error>(value)
    });
    assert_eq!(take.await.unwrap().unwrap(), "new");
    let reread = &cluster.seen()[4];
    assert_eq!((reread.command, reread.level), ("get", Consistency::Strong));
}

#[tokio::test]
async fn transaction_reads_strongly_if_a_local_read_is_denied() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(refusal("ACCESS_DENIED", Applied::No));
    let read = client.transaction(|tx| async move { tx.get("profiles", "a").await });
    assert_eq!(read.await.unwrap(), None);
    assert_eq!(commands(&cluster), ["get", "get", "transact"]);
    assert_eq!(cluster.seen()[1].level, Consistency::Strong);
}

#[tokio::test]
async fn transaction_withholds_the_functions_error_if_its_reads_cannot_be_checked() {
    let (cluster, client) = &three().await;
    let failing = client.transaction(|tx| async move {
        tx.get("profiles", "a").await?;
        cluster.nodes[1].fault(refusal("CONTENDED", Applied::No));
        Err::<(), _>(Error::invalid("sold out"))
    });
    assert_eq!(failing.await.unwrap_err().reason(), "CONTENDED");
}

#[tokio::test]
async fn transaction_does_not_rerun_after_an_unknown_outcome() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(refusal("DEADLINE_EXCEEDED", Applied::Maybe));
    let write = client.transaction(|tx| async move {
        tx.put("profiles", "a", "1");
        Ok::<_, Error>(())
    });
    let error = write.await.unwrap_err();
    assert_eq!(error.applied(), Applied::Maybe);
    assert!(error.unfinished().is_none() && error.message().contains("read its rows"));
    assert_eq!(commands(&cluster), ["transact"]);
}

#[tokio::test]
async fn transaction_is_contended_if_its_rows_change_until_the_deadline() {
    let (_cluster, client) = &three().await;
    let overtaken = client.transaction(|tx| async move {
        if tx.get("profiles", "a").await?.is_some() {
            // A paused clock jumps to the deadline.
            tokio::time::pause();
            std::future::pending::<()>().await;
        }
        client.put("profiles", "a", "new").await
    });
    let error = overtaken
        .deadline(Duration::from_secs(30))
        .await
        .unwrap_err();
    assert_eq!(
        (error.reason(), error.applied()),
        ("CONTENDED", Applied::No)
    );
    assert_eq!(error.failed_items()[0].key.partition, "a");
}

#[tokio::test]
async fn transaction_rejects_misuse_and_applies_nothing() {
    let (cluster, client) = three().await;
    client.increment("stock", "tea", 1).await.unwrap();
    let counter = client.transaction(|tx| async move { tx.get("stock", "tea").await });
    assert_eq!(counter.await.unwrap_err().reason(), "WRONG_TYPE");

    let escaping = client.transaction(|tx| async move {
        tx.put("profiles", "a", "1");
        Ok::<_, Error>(tx)
    });
    assert!(
        escaping
            .await
            .unwrap_err()
            .message()
            .contains("still in use")
    );

    let large = client.transaction(|tx| async move {
        for key in 0..1000 {
            tx.get("profiles", key.to_string()).await?;
            tx.put("profiles", key.to_string(), "1");
        }
        Ok::<_, Error>(())
    });
    assert!(large.await.unwrap_err().message().contains("not 101"));
    assert_eq!(cluster.executed(), 1);
}

#[tokio::test]
async fn transaction_fails_if_the_function_ignores_an_error_of_its_handle() {
    let (cluster, client) = three().await;
    client.increment("stock", "tea", 1).await.unwrap();
    let careless = client.transaction(|tx| async move {
        assert!(tx.get("stock", "tea").await.is_err());
        tx.put("profiles", "a", "1");
        Ok::<_, Error>(())
    });
    let error = careless.await.unwrap_err();
    assert_eq!(
        (error.reason(), error.keyspace(), error.applied()),
        ("WRONG_TYPE", "stock", Applied::No)
    );

    let large = client.transaction(|tx| async move {
        for key in 0..150 {
            tx.put("profiles", key.to_string(), "1");
        }
        Ok::<_, Error>(())
    });
    assert!(large.await.unwrap_err().message().contains("not 150"));

    let brief = client.transaction(|tx| async move {
        tx.put_with_ttl("profiles", "a", "1", Duration::from_millis(1));
        Ok::<_, Error>(())
    });
    assert_eq!(
        brief.await.unwrap_err().message(),
        "items[0] needs a time to live of at least 1 s; items[0] is a row in keyspace `profiles`"
    );
    assert!(!commands(&cluster).contains(&"transact"));
}

#[tokio::test]
async fn concurrent_transactions_lose_no_update() {
    async fn append(tx: Transaction) -> Result<(), Error> {
        let before = tx.get("profiles", "a").await?.unwrap_or_default();
        tx.put("profiles", "a", "x".repeat(before.len() + 1));
        Ok(())
    }
    let (_cluster, client) = three().await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let session = client.session();
        tasks.spawn(async move { session.transaction(append).await.unwrap() });
    }
    tasks.join_all().await;
    assert_eq!(
        client
            .get("profiles", "a")
            .await
            .unwrap()
            .bytes()
            .unwrap()
            .len(),
        8
    );
}

#[tokio::test]
async fn transaction_reports_its_runs_and_stays_with_the_node_of_a_conflict() {
    let (cluster, client) = &three().await;
    let slow = client.transaction(|tx| async move {
        if tx.get("profiles", "a").await?.is_none() {
            client.put("profiles", "a", "new").await?;
            tokio::time::sleep(Duration::from_millis(100)).await;
            // Moves the first commit away from the nearest node.
            cluster.nodes[1].fault(refusal("NOT_HERE", Applied::No));
        }
        tx.put("profiles", "a", "1");
        Ok::<_, Error>(())
    });
    slow.await.unwrap();
    let nodes = asked(cluster);
    assert_ne!(nodes[2], nodes[3]);
    assert_eq!(nodes[3], nodes[4]);

    let failing = client.transaction(|tx| async move {
        tx.get("profiles", "a").await?;
        Err::<(), _>(Error::invalid("sold out"))
    });
    assert_eq!(failing.await.unwrap_err().message(), "sold out");
    client.transact().read("profiles", "a").await.unwrap();
    let runs = cluster.function_runs();
    let summary = runs.iter().map(|it| (it.id == runs[0].id, it.earlier_runs));
    assert_eq!(
        summary.collect::<Vec<_>>(),
        [(true, 0), (true, 0), (true, 1), (false, 0)]
    );
    assert!(runs[0].run_ms >= 100);
}
