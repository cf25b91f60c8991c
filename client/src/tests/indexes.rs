use super::{asked, three};
use crate::fake::Fault;
use crate::{Applied, ErrorKind, IndexQuery};

#[tokio::test]
async fn index_query_tries_every_endpoint_while_the_index_is_building() {
    let (cluster, client) = three().await;
    // A call makes at most three passes over the endpoints.
    for node in cluster.nodes.iter().cycle().take(9) {
        node.fault(Fault::Refuse {
            reason: "INDEX_BUILDING",
            code: 14,
            applied: Applied::No,
            retry_after_ms: 0,
        });
    }
    let query = client.query_index("profiles", IndexQuery::of("by-town").matching("Visby"));
    let error = query.await.unwrap_err();
    assert_eq!(
        (error.reason(), error.kind()),
        ("INDEX_BUILDING", ErrorKind::Unavailable)
    );
    let asked = asked(&cluster);
    assert!(cluster.nodes.iter().all(|it| asked.contains(&it.name)));
}

#[tokio::test]
async fn index_calls_and_scan_positions_fail_on_the_fake_cluster() {
    let (_cluster, client) = three().await;
    let query = client.query_index("profiles", IndexQuery::of("by-town"));
    for call in [
        query.clone(),
        client.scan("profiles").start_after("ada"),
        client.scan("profiles").slice(0, 2),
    ] {
        assert_eq!(call.await.unwrap_err().reason(), "NOT_SERVED");
    }
    let error = client.drop_index("profiles", "by-town").await.unwrap_err();
    assert_eq!(error.reason(), "NOT_SERVED");

    // Sending these calls without the option would widen them.
    for call in [query.slice(0, 2), client.scan("profiles").slice(0, 0)] {
        assert_eq!(call.await.unwrap_err().reason(), "INVALID");
    }
    let members = client.members("carts", "ada").start_after("TEA");
    assert_eq!(members.await.unwrap_err().reason(), "INVALID");
}
