//! Tests bounded staleness and ranked consistency preferences on one node. A read with preferences (`wishes`) lists several levels, best
//! first, and is served at the first level that the node can meet.

use hansa_consistency::key::RegionId;
use hansa_consistency::session::{Context, SessionToken};
use hansa_proto::v1::Wish;

use super::*;

/// A topology of three regions. The tests start only the first node, so the other two regions never answer.
const ISOLATED: &str = r#"
cluster_id = "forlorn"
epoch = 1
[[regions]]
name = "here"
nodes = [{ name = "only", peer_address = "127.0.0.1:1", client_address = "127.0.0.1:2" }]
[[regions]]
name = "there"
nodes = [{ name = "other", peer_address = "127.0.0.1:3", client_address = "127.0.0.1:4" }]
[[regions]]
name = "yonder"
nodes = [{ name = "third", peer_address = "127.0.0.1:5", client_address = "127.0.0.1:6" }]
[[keyspaces]]
name = "profiles"
type = "register"
"#;

fn wish(level: Level) -> Wish {
    Wish {
        level: level.into(),
        ..Wish::default()
    }
}

fn bounded(max_staleness_ms: u32) -> Wish {
    Wish {
        max_staleness_ms,
        ..wish(Level::Bounded)
    }
}

fn best_of(wishes: &[Wish]) -> Option<RequestOptions> {
    Some(RequestOptions {
        level: Level::Sla.into(),
        wishes: wishes.to_vec(),
        ..RequestOptions::default()
    })
}

fn within(max_staleness_ms: u32) -> Option<RequestOptions> {
    Some(RequestOptions {
        level: Level::Bounded.into(),
        max_staleness_ms,
        ..RequestOptions::default()
    })
}

/// The achieved level, the rank of the preference that was met, and the reasons why the higher-ranked ones were not.
fn granted(header: Option<v1::ReplyHeader>) -> (Level, Option<u32>, Vec<String>) {
    let header = header.unwrap();
    let level = header.level();
    let receipt = header.receipt.unwrap();
    (level, receipt.wish, receipt.missed_wishes)
}

#[tokio::test]
async fn read_uses_and_reports_the_best_preference_that_can_be_met() {
    let (alone, isolated) = (run(ALONE).await, run(ISOLATED).await);
    let wishes = [wish(Level::Strong), bounded(9), wish(Level::Eventual)];
    let mut request = get("profiles", b"k");
    request.options = best_of(&wishes);
    let reply = alone.kv().await.get(request.clone()).await.unwrap();
    let first = (Level::Strong, Some(0), Vec::new());
    assert_eq!(granted(reply.into_inner().header), first);

    let mut kv = isolated.kv().await;
    let reply = kv.get(request.clone()).await.unwrap().into_inner();
    let (level, rank, missed) = granted(reply.header);
    assert_eq!((level, rank), (Level::Eventual, Some(2)));
    assert_eq!(missed, ["QUORUM_UNREACHABLE", "AWAITING_READMISSION"]);
    let batch = v1::BatchGetRequest {
        keyspace: "profiles".to_owned(),
        keys: vec![
            v1::BatchKey {
                key: "k".into(),
                ..v1::BatchKey::default()
            };
            2
        ],
        options: request.options.clone(),
    };
    let reply = kv.batch_get(batch).await.unwrap().into_inner();
    assert_eq!(granted(reply.header).1, Some(2));

    request.options = best_of(&wishes[..2]);
    let status = kv.get(request).await.unwrap_err();
    let text = status.message();
    assert!(
        text.contains("(QUORUM_UNREACHABLE, AWAITING_READMISSION)"),
        "{text}"
    );
    assert_eq!(told(&status).1, "AWAITING_READMISSION");
}

/// A session token that covers a write from a region that never answers.
fn seen_there(node: &Running) -> bytes::Bytes {
    let now = Hlc::from_ms(node.service.driver.now().wall_ms);
    let context = Context::of(RegionId(1), now);
    SessionToken::encode(node.service.names().cluster(), &context)
}

#[tokio::test]
async fn read_falls_back_to_the_next_preference_after_a_timeout() {
    let node = run(ISOLATED).await;
    let patient = Wish {
        within_ms: 50,
        ..wish(Level::Session)
    };
    let mut request = get("profiles", b"k");
    let mut options = best_of(&[patient, wish(Level::Eventual)]).unwrap();
    options.session_token = seen_there(&node);
    request.options = Some(options);
    let mut kv = node.kv().await;
    let reply = kv.get(request.clone()).await.unwrap().into_inner();
    let missed = vec!["SESSION_UNAVAILABLE".to_owned()];
    assert_eq!(granted(reply.header), (Level::Eventual, Some(1), missed));

    // A preference without its own time limit leaves some time for the next one.
    let options = request.options.as_mut().unwrap();
    (options.deadline_ms, options.wishes[0].within_ms) = (200, 0);
    let reply = kv.get(request).await.unwrap().into_inner();
    assert_eq!(granted(reply.header).1, Some(1));
}

#[tokio::test]
async fn bounded_staleness_is_allowed_for_reads_and_scans_but_not_writes() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let mut request = get("profiles", b"k");
    request.options = within(1);
    let header = kv.get(request).await.unwrap().into_inner().header.unwrap();
    assert_eq!(header.level(), Level::Bounded);
    assert_eq!(header.receipt.unwrap().staleness_ms, Some(0));
    let page = v1::ScanRequest {
        keyspace: "profiles".to_owned(),
        options: within(1),
        ..v1::ScanRequest::default()
    };
    let header = kv.scan(page.clone()).await.unwrap().into_inner().header;
    assert_eq!(header.unwrap().level(), Level::Bounded);

    let refused = |status: Status| told(&status).1;
    for options in [within(1), best_of(&[wish(Level::Strong)])] {
        let mut write = put(b"k", b"value");
        write.options = options;
        let status = kv.put(write).await.unwrap_err();
        assert_eq!(refused(status), "LEVEL_NOT_SUPPORTED");
    }
    let ranked = v1::ScanRequest {
        options: best_of(&[wish(Level::Eventual)]),
        ..page
    };
    let status = kv.scan(ranked).await.unwrap_err();
    assert_eq!(refused(status), "LEVEL_NOT_SUPPORTED");
}

#[tokio::test]
async fn invalid_preferences_are_rejected_with_their_field() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    let (eventual, strong) = (wish(Level::Eventual), wish(Level::Strong));
    let staleness = "options.wishes.max_staleness_ms";
    for (wishes, field) in [
        (vec![], "options.wishes"),
        (vec![strong; 9], "options.wishes"),
        (vec![eventual, strong], "options.wishes"),
        (vec![wish(Level::Unspecified)], "options.wishes.level"),
        (vec![wish(Level::Sla)], "options.wishes.level"),
        (vec![bounded(0)], staleness),
        (vec![bounded(86_400_001)], staleness),
    ] {
        let mut request = get("profiles", b"k");
        request.options = best_of(&wishes);
        let status = kv.get(request).await.unwrap_err();
        let text = status.message();
        assert!(text.starts_with(&format!("{field}: ")), "{text}");
        assert_eq!(status.code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn a_read_is_counted_under_the_level_that_it_reached() {
    let node = run(ISOLATED).await;
    let mut read = get("profiles", b"key");
    read.options = best_of(&[wish(Level::Strong), wish(Level::Eventual)]);
    node.kv().await.get(read).await.unwrap();
    let metrics = node.service.metrics.encode().unwrap();
    let counted = |level: &str| metrics.contains(&format!("level=\"{level}\",outcome=\"ok\""));
    assert!(counted("eventual") && !counted("sla"), "{metrics}");
}
