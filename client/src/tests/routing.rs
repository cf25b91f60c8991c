use std::time::Duration;

use super::{asked, builder, three, until};
use crate::fake::{Cluster, Fault};
use crate::{Applied, Client, Consistency, ErrorKind};

fn refuse(reason: &'static str, code: i32) -> Fault {
    Fault::Refuse {
        reason,
        code,
        applied: Applied::No,
        retry_after_ms: 5,
    }
}

#[tokio::test]
async fn the_home_region_is_tried_first() {
    let (cluster, client) = three().await;
    for _ in 0..3 {
        client.get("profiles", "k").await.unwrap();
    }
    assert_eq!(asked(&cluster), ["eu-central-1"; 3]);
    assert_eq!(client.endpoints()[0].node.as_deref(), Some("eu-central-1"));
}

#[tokio::test]
async fn the_other_regions_are_measured_too() {
    let (cluster, client) = three().await;
    until(|| {
        let known = |info: &crate::EndpointInfo| info.node.is_some() && info.round_trip.is_some();
        client.endpoints().iter().all(known)
    })
    .await;
    let others: Vec<_> = client.endpoints().drain(1..).collect();
    assert!(others[0].round_trip <= others[1].round_trip, "{others:?}");
    assert_eq!(cluster.seen(), []);
}

#[tokio::test]
async fn a_region_restricted_client_does_not_connect_to_other_regions() {
    let cluster = Cluster::start(&["us-east", "eu-central"]).unwrap();
    let elsewhere = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", elsewhere.local_addr().unwrap());
    let client = Client::builder()
        .region("eu-central")
        .stay_in_region()
        .endpoint("ap-northeast", url)
        .endpoint("eu-central", cluster.nodes[1].url())
        .build();
    let client = client.await.unwrap();
    client.get("profiles", "k").await.unwrap();
    let connected = tokio::time::timeout(Duration::from_millis(100), elsewhere.accept());
    assert!(connected.await.is_err());
}

#[tokio::test]
async fn calls_fail_over_and_come_back() {
    let (mut cluster, client) = three().await;
    client.get("profiles", "k").await.unwrap();
    cluster.nodes[1].stop();
    let got = client.get("profiles", "k").await.unwrap();
    assert_ne!(got.receipt.served_in, "eu-central");
    cluster.nodes[1].restart().unwrap();
    // The client notices the recovery in the background, so no call is delayed.
    until(|| client.endpoints()[0].region.as_deref() == Some("eu-central")).await;
    let got = client.get("profiles", "k").await.unwrap();
    assert_eq!(got.receipt.served_in, "eu-central");
    assert_eq!(got.receipt.attempts, 1);
}

#[tokio::test]
async fn a_second_node_of_the_region_comes_before_other_regions() {
    let mut cluster = Cluster::start(&["us-east", "eu-central", "eu-central"]).unwrap();
    let client = builder(&cluster)
        .region("eu-central")
        .build()
        .await
        .unwrap();
    cluster.nodes[1].stop();
    for _ in 0..3 {
        let got = client.get("profiles", "k").await.unwrap();
        assert_eq!(got.receipt.served_by, "eu-central-2");
    }
}

#[tokio::test]
async fn an_unreachable_cluster_is_reported_quickly_as_not_applied() {
    let (mut cluster, client) = three().await;
    cluster.nodes.iter_mut().for_each(|node| node.stop());
    let error = client
        .put("profiles", "k", "v")
        .deadline(Duration::from_secs(1))
        .await
        .unwrap_err();
    // The first write may have been sent on the old connection as it closed.
    if error.kind() != ErrorKind::Indeterminate {
        assert_eq!(
            (error.kind(), error.applied()),
            (ErrorKind::Unreachable, Applied::No)
        );
    }
    let began = std::time::Instant::now();
    let error = client.increment("stock", "k", 1).await.unwrap_err();
    assert_eq!(
        (error.kind(), error.applied()),
        (ErrorKind::Unreachable, Applied::No)
    );
    assert!(
        began.elapsed() < Duration::from_secs(4),
        "well before the deadline of 5 s"
    );
}

#[tokio::test]
async fn a_client_can_be_restricted_to_its_home_region() {
    let mut cluster = Cluster::start(&["us-east", "eu-central"]).unwrap();
    let builder = builder(&cluster).region("eu-central").stay_in_region();
    let client = builder.build().await.unwrap();
    cluster.nodes[1].stop();
    let error = client.get("profiles", "k").await.unwrap_err();
    assert!(
        matches!(
            error.kind(),
            ErrorKind::Unreachable | ErrorKind::Unavailable
        ),
        "{error}"
    );
    assert!(asked(&cluster).iter().all(|node| node != "us-east-1"));
}

#[tokio::test]
async fn an_endpoint_in_the_wrong_region_is_rejected() {
    let cluster = Cluster::start(&["us-east"]).unwrap();
    let url = cluster.nodes[0].url();
    let client = Client::builder()
        .endpoint("eu-central", url)
        .build()
        .await
        .unwrap();
    let error = client.get("profiles", "k").await.unwrap_err();
    assert_eq!(error.reason(), "WRONG_ENDPOINT");
    assert!(
        error.message().contains("is in region `us-east`"),
        "{error}"
    );
}

#[tokio::test]
async fn the_error_of_a_node_is_preferred_to_an_unreachable_endpoint() {
    let mut cluster = Cluster::start(&["local", "eu-central"]).unwrap();
    let (running, stopped) = (cluster.nodes[0].url(), cluster.nodes[1].url());
    cluster.nodes[1].stop();
    let client = Client::builder()
        .endpoint("us-east", running.clone())
        .endpoint("eu-central", stopped)
        .build()
        .await
        .unwrap();
    let error = client.put("profiles", "k", "v").await.unwrap_err();
    assert_eq!(
        (error.reason(), error.applied()),
        ("WRONG_ENDPOINT", Applied::No)
    );
    assert_eq!(error.endpoint(), running);
    assert!(error.message().contains("region `local`"), "{error}");
}

#[tokio::test]
async fn a_misspelled_home_region_causes_a_warning() {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let plain = Client::builder().endpoint_anywhere(cluster.nodes[0].url());
    let misspelled = plain.clone().region("eu-centrl").build().await.unwrap();
    let warning = misspelled.home_region_warning().unwrap();
    assert!(
        warning.contains("`eu-centrl`") && warning.contains("are in eu-central"),
        "{warning}"
    );
    for builder in [plain.clone().region("eu-central"), plain] {
        assert_eq!(builder.build().await.unwrap().home_region_warning(), None);
    }
}

#[tokio::test]
async fn invalid_settings_are_rejected() {
    let with = |url: &str| Client::builder().endpoint_anywhere(url);
    for builder in [
        Client::builder(),
        with("127.0.0.1"),
        with("https://127.0.0.1:1"),
        with("http://127.0.0.1:1").deadline(Duration::ZERO),
        with("http://127.0.0.1:1").stay_in_region(),
        Client::builder()
            .endpoint("a", "http://127.0.0.1:1")
            .region("b"),
    ] {
        let shown = format!("{builder:?}");
        let error = builder.build().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{shown}");
    }
}

#[tokio::test]
async fn an_overloaded_node_is_retried_after_its_suggested_delay() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::Refuse {
        reason: "OVERLOADED",
        code: 8,
        applied: Applied::No,
        retry_after_ms: 30,
    });
    let began = std::time::Instant::now();
    client.increment("stock", "k", 1).await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(30));
    assert_eq!(asked(&cluster), ["eu-central-1"; 2]);
    assert_eq!(cluster.executed(), 1);
}

#[tokio::test]
async fn a_call_fails_over_if_its_node_stays_overloaded() {
    let (cluster, client) = three().await;
    (0..3).for_each(|_| cluster.nodes[1].fault(refuse("OVERLOADED", 8)));
    client.increment("stock", "k", 1).await.unwrap();
    let asked = asked(&cluster);
    assert_eq!(asked[..3], ["eu-central-1"; 3]);
    assert_ne!(asked[3], "eu-central-1");
    assert_eq!((asked.len(), cluster.executed()), (4, 1));
}

#[tokio::test]
async fn overload_is_reported_after_every_node_was_tried() {
    let (cluster, client) = three().await;
    for node in &cluster.nodes {
        (0..3).for_each(|_| node.fault(refuse("OVERLOADED", 8)));
    }
    let error = client.increment("stock", "k", 1).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.applied()),
        ("OVERLOADED", Applied::No)
    );
    // The other nodes are tried only once, because more retries would worsen the overload.
    assert_eq!(error.attempts(), 5);
}

#[tokio::test]
async fn a_call_fails_over_immediately_if_the_retry_budget_of_its_node_is_exhausted() {
    let (cluster, client) = three().await;
    let nearest = client.endpoint(client.order()[0]);
    // The rejections continue into the future, so that the debt outlasts a slow test.
    let began = tokio::time::Instant::now() - Duration::from_secs(2);
    for ms in (0..60_000).step_by(10) {
        nearest.retries.rejected(began + Duration::from_millis(ms));
    }
    cluster.nodes[1].fault(refuse("OVERLOADED", 8));
    let done = client.increment("stock", "k", 1).await.unwrap();
    assert_eq!(done.receipt.attempts, 2);
    assert_ne!(done.receipt.served_in, "eu-central");
}

#[tokio::test]
async fn a_call_fails_over_immediately_if_its_node_cannot_serve() {
    for reason in ["STORE_FAILED", "SHUTTING_DOWN"] {
        let (cluster, client) = three().await;
        cluster.nodes[1].fault(refuse(reason, 14));
        let done = client.increment("stock", "k", 1).await.unwrap();
        assert_eq!(done.receipt.attempts, 2, "{reason}");
        assert_ne!(done.receipt.served_in, "eu-central", "{reason}");
        assert_eq!(cluster.executed(), 1);
    }
}

#[tokio::test]
async fn a_region_restricted_client_does_not_fail_over_if_its_node_cannot_serve() {
    for reason in ["STORE_FAILED", "SHUTTING_DOWN", "OVERLOADED"] {
        let cluster = Cluster::start(&["us-east", "eu-central"]).unwrap();
        let builder = builder(&cluster).region("eu-central").stay_in_region();
        let client = builder.build().await.unwrap();
        (0..3).for_each(|_| cluster.nodes[1].fault(refuse(reason, 14)));
        let error = client.increment("stock", "k", 1).await.unwrap_err();
        assert_eq!((error.reason(), error.applied()), (reason, Applied::No));
        assert_eq!(asked(&cluster), ["eu-central-1"; 3]);
    }
}

#[tokio::test]
async fn a_region_restricted_client_skips_an_endpoint_that_reports_another_region() {
    let mut cluster = Cluster::start(&["us-east"]).unwrap();
    let url = cluster.nodes[0].url();
    cluster.nodes[0].stop();
    let client = Client::builder()
        .region("eu-central")
        .stay_in_region()
        .endpoint_anywhere(url)
        .build()
        .await
        .unwrap();
    cluster.nodes[0].restart().unwrap();
    // The first call may learn the endpoint's region. The second call already knows it.
    for _ in 0..2 {
        let error = client.increment("stock", "k", 1).await.unwrap_err();
        assert_eq!(
            (error.kind(), error.applied()),
            (ErrorKind::Unreachable, Applied::No)
        );
    }
    assert_eq!(cluster.seen(), []);
}

/// Starts a proxy that forwards the first connection to `first` and all later connections to
/// `then`.
async fn moving(first: &str, then: &str) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let address = |url: &str| url.trim_start_matches("http://").to_owned();
    let (mut to, then) = (address(first), address(then));
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = tokio::net::TcpStream::connect(&to).await.unwrap();
            to.clone_from(&then);
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    url
}

#[tokio::test]
async fn an_address_that_moved_to_another_node_gets_no_retry_and_the_outcome_stays_unknown() {
    for stays_home in [true, false] {
        let cluster = Cluster::start(&["us-east", "eu-central"]).unwrap();
        let url = moving(&cluster.nodes[1].url(), &cluster.nodes[0].url()).await;
        let mut builder = Client::builder()
            .region("eu-central")
            .endpoint_anywhere(url);
        if stays_home {
            builder = builder.stay_in_region();
        }
        let client = builder.build().await.unwrap();
        cluster.nodes[1].fault(Fault::BreakAfter);
        // Any node can resolve a strong write, but not outside the region to which the client is restricted.
        let level = if stays_home {
            Consistency::Strong
        } else {
            Consistency::Eventual
        };
        let error = client
            .increment("stock", "k", 1)
            .level(level)
            .await
            .unwrap_err();
        assert_eq!(
            (error.kind(), error.applied()),
            (ErrorKind::Indeterminate, Applied::Maybe)
        );
        assert_eq!(asked(&cluster), ["eu-central-1"]);
        assert_eq!(cluster.executed(), 1);
    }
}

/// Starts a server that sends these bytes on every connection.
async fn says(bytes: &'static [u8]) -> String {
    use tokio::io::AsyncWriteExt as _;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            // The client may have closed the connection already.
            let _ = stream.write_all(bytes).await;
        }
    });
    url
}

#[tokio::test]
async fn an_endpoint_that_is_not_a_node_is_reported_with_its_response() {
    let rubbish = says(b"SSH-2.0-none\r\n").await;
    let page = says(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await;
    let client = Client::builder()
        .endpoint_anywhere(rubbish.clone())
        .endpoint_anywhere(page.clone())
        .build()
        .await
        .unwrap();
    let error = client.get("profiles", "k").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unreachable);
    for url in [rubbish, page] {
        let said = error.message().split(&format!("{url}: ")).nth(1);
        assert!(said.is_some_and(|said| said.len() > 10), "{error}");
    }
}

#[tokio::test]
async fn an_endpoint_that_never_sends_a_handshake_is_named_in_the_timeout_error() {
    let mute = says(b"").await;
    let client = Client::builder()
        .endpoint_anywhere(mute.clone())
        .connect_timeout(Duration::from_millis(200))
        .deadline(Duration::from_secs(1))
        .build()
        .await
        .unwrap();
    let error = client.put("profiles", "k", "v").await.unwrap_err();
    assert_eq!(
        (error.kind(), error.applied()),
        (ErrorKind::Unreachable, Applied::No)
    );
    assert!(error.message().contains(&mute), "{error}");
}

#[tokio::test]
async fn a_read_is_hedged_if_the_first_endpoint_does_not_respond() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::Silence);
    let got = client.get("profiles", "k").await.unwrap();
    assert_ne!(got.receipt.served_in, "eu-central");
    assert_eq!((got.receipt.attempts, asked(&cluster).len()), (2, 2));
    // Later reads avoid the silent endpoint, which stays marked as silent.
    let got = client.get("profiles", "k").await.unwrap();
    assert_ne!(got.receipt.served_in, "eu-central");
    assert_eq!(got.receipt.attempts, 1);
    client.endpoint(1).stream().await.unwrap();
    assert!(client.endpoint(1).is_silent());
}

#[tokio::test]
async fn a_slow_endpoint_comes_first_again_when_it_has_answered() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::Delay(Duration::from_secs(1)));
    let got = client.get("profiles", "k").await.unwrap();
    assert_ne!(got.receipt.served_in, "eu-central");
    until(|| !client.endpoint(1).is_silent()).await;
    let got = client.get("profiles", "k").await.unwrap();
    assert_eq!(got.receipt.served_in, "eu-central");
}

#[tokio::test]
async fn a_hung_endpoint_does_not_delay_building_a_client() {
    let cluster = Cluster::start(&["us-east", "eu-central"]).unwrap();
    let hanging = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", hanging.local_addr().unwrap());
    let client = Client::builder()
        .connect_timeout(Duration::from_secs(60))
        .endpoint_anywhere(url)
        .endpoint_anywhere(cluster.nodes[0].url());
    let client = client.build().await.unwrap();
    client.get("profiles", "k").await.unwrap();
    client.put("profiles", "k", "v").await.unwrap();
}

#[tokio::test]
async fn a_write_is_never_hedged() {
    let (cluster, client) = three().await;
    cluster.nodes[1].fault(Fault::Delay(Duration::from_secs(1)));
    client.put("profiles", "k", "v").await.unwrap();
    assert_eq!(asked(&cluster), ["eu-central-1"]);
}
