use super::{asked, builder, three, two_homes};
use crate::fake::{Cluster, Fault};
use crate::{Applied, ErrorKind, IndexQuery};

fn refusal(reason: &'static str, code: i32) -> Fault {
    Fault::Refuse {
        reason,
        code,
        applied: Applied::No,
        retry_after_ms: 0,
    }
}

#[tokio::test]
async fn index_query_tries_every_endpoint_while_the_index_is_building() {
    let (cluster, client) = three().await;
    // A call makes at most three passes over the endpoints.
    for node in cluster.nodes.iter().cycle().take(9) {
        node.fault(refusal("INDEX_BUILDING", 14));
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

#[tokio::test]
async fn index_query_keeps_every_value_in_the_regions_of_an_equal_key() {
    let (cluster, client) = two_homes().await;
    let query = || IndexQuery::of("by-key").matching("open");
    for european in [
        query().matching("eu/ada"),
        query().order("eu/ada"),
        query().prefix("eu/ada"),
        query().gt("eu/ada"),
        query().lte("eu/ada"),
        query().start_after("eu/ada", [1]),
        query().start_after("bob", ["eu/ada"]),
        query().matching("eu/ada").start_after("bob", [1]),
    ] {
        let error = client.query_index("profiles", european).await.unwrap_err();
        assert_eq!(error.reason(), "NOT_SERVED");
    }
    let scan = client.scan_prefix("profiles", "eu/ada").start_after("bob");
    assert_eq!(scan.await.unwrap_err().reason(), "NOT_SERVED");

    let both = query().gte("eu/ada").lt("us/bob");
    let error = client.query_index("profiles", both).await.unwrap_err();
    assert_eq!((error.reason(), error.attempts()), ("RESIDENCY", 2));
    assert_eq!(asked(&cluster), ["eu-1"; 9]);
}

#[tokio::test]
async fn not_unique_is_final_and_resolves_an_unknown_outcome() {
    let cluster = Cluster::start(&["eu"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    cluster.nodes[0].fault(Fault::BreakBefore);
    cluster.nodes[0].fault(refusal("NOT_UNIQUE", 6));
    let error = client.put("profiles", "ada", "tea").await.unwrap_err();
    assert_eq!(
        (error.reason(), error.kind(), error.applied()),
        ("NOT_UNIQUE", ErrorKind::Invalid, Applied::No)
    );
    assert_eq!(cluster.seen().len(), 2);
}
