use super::three;
use crate::{Applied, ConsumerSpec, Error, IndexQuery, IndexSpec, IndexType, Key};

#[track_caller]
fn assert_rejects(error: &Error, field: &str) {
    assert_eq!(
        (error.reason(), error.applied(), error.field()),
        ("INVALID", Applied::No, field)
    );
}

#[tokio::test]
async fn listings_reject_an_empty_key_prefix_or_lower_bound_before_sending() {
    let (cluster, client) = three().await;
    let ada = || client.query("profiles", "ada");
    let index = |query: IndexQuery| client.query_index("profiles", query);
    let by_town = || IndexQuery::of("by-town").matching("Visby");
    for (call, field) in [
        (client.query("profiles", ""), "key"),
        (client.query("profiles", Key::default()), "key"),
        (client.query("profiles", ("ada", "")), "sort_prefix"),
        (client.session().scan_key("profiles", ""), "key"),
        (client.fields("profiles", ""), "key"),
        (client.scan_prefix("profiles", ""), "key_prefix"),
        (ada().gte(""), "range.gte"),
        (ada().gt(""), "range.gt"),
        (index(by_town().prefix("")), "prefix"),
        (index(by_town().gte("")), "range.gte"),
        (index(by_town()).gt(""), "range.gt"),
    ] {
        assert_rejects(&call.clone().await.unwrap_err(), field);
        assert_rejects(&call.count().await.unwrap_err(), field);
    }
    let members = client.members("carts", "ada").gte("");
    assert_rejects(&members.await.unwrap_err(), "range.gte");
    assert_rejects(&client.clear("carts", "").await.unwrap_err(), "key");
    assert_rejects(&client.list_indexes("").await.unwrap_err(), "keyspace");
    assert!(cluster.seen().is_empty());
}

#[tokio::test]
async fn streams_consumers_and_indexes_reject_an_empty_key_or_prefix_before_sending() {
    let (cluster, client) = three().await;
    for (mut stream, field) in [
        (client.watch("profiles").key(""), "key"),
        (client.watch("profiles").key(("ada", "")), "sort_prefix"),
        (client.changes("profiles").key_prefix(""), "key_prefix"),
    ] {
        assert_rejects(&stream.next().await.unwrap().unwrap_err(), field);
        assert!(stream.next().await.is_none());
    }
    let consumer = ConsumerSpec::new("profiles").key_prefix("");
    let created = client.create_consumer("mails", &consumer).await;
    assert_rejects(&created.unwrap_err(), "key_prefix");
    let index = IndexSpec::new().match_field("/town", IndexType::String);
    let index = index.key_prefix("");
    let created = client.create_index("profiles", "by-town", &index).await;
    assert_rejects(&created.unwrap_err(), "key_prefix");
    assert!(cluster.seen().is_empty());
}

#[tokio::test]
async fn listings_keep_the_narrow_meaning_of_an_empty_argument() {
    let (_cluster, client) = three().await;
    for key in [("ada", ""), ("ada", "2026"), ("eve", "")] {
        client.put("profiles", key, "order").await.unwrap();
    }
    let ada = || client.query("profiles", Key::from("ada"));
    for (call, rows) in [
        (ada().lt(""), 0),
        (ada().lte(""), 1),
        (ada(), 2),
        (client.scan("profiles"), 3),
    ] {
        assert_eq!(call.await.unwrap().rows.len(), rows);
    }
}
