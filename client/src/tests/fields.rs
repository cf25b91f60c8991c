use std::time::Duration;

use super::three;

#[tokio::test]
async fn invalid_fields_are_rejected_before_anything_is_sent() {
    let (cluster, client) = three().await;
    let none: [&str; 0] = [];
    let mut changes = client.changes("profiles").fields(none);
    let mut worker = client.consumer("profiles", "mails").fields(none);
    for error in [
        client
            .get("profiles", "ada")
            .fields(none)
            .await
            .unwrap_err(),
        client.scan("profiles").fields(none).await.unwrap_err(),
        client
            .put("profiles", "ada", "{}")
            .fields(["town"])
            .await
            .unwrap_err(),
        changes.next().await.unwrap().unwrap_err(),
        worker.pull(1, Duration::ZERO).await.unwrap_err(),
    ] {
        assert_eq!(
            (error.reason(), error.field()),
            ("INVALID", "options.fields")
        );
    }
    assert!(cluster.seen().is_empty());
}

#[tokio::test]
async fn the_fake_rejects_fields() {
    let (_cluster, client) = three().await;
    let get = client.get("profiles", "ada");
    assert_eq!(get.clone().projected().await.unwrap().projection, None);
    let error = get.fields(["town"]).await.unwrap_err();
    assert!(error.message().contains("the fake cluster"), "{error}");
}
