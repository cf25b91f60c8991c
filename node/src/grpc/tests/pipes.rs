//! Tests of `Kv.Pipe`, which carries many requests over one stream.

use std::collections::BTreeMap;

use hansa_proto::v1::pipe_reply::Body;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use hansa_proto::v1::{PipeReply, PipeRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::*;
use crate::access::rules::Rules;
use crate::mutant::{DiskMutant, holds_unless};
use crate::service::request::serve;
use crate::settings::TOPOLOGY_EXAMPLE;

async fn pipe(node: &Running) -> (mpsc::Sender<PipeRequest>, Streaming<PipeReply>) {
    let (ask, asked) = mpsc::channel(4096);
    let replies = node.kv().await.pipe(ReceiverStream::new(asked)).await;
    (ask, replies.unwrap().into_inner())
}

async fn next(replies: &mut Streaming<PipeReply>) -> (u64, Body) {
    let reply = replies.message().await.unwrap().unwrap();
    (reply.id, reply.body.unwrap())
}

fn ask(id: u64, body: RequestBody) -> PipeRequest {
    PipeRequest {
        id,
        body: Some(body),
        ..PipeRequest::default()
    }
}

fn empty(id: u64) -> PipeRequest {
    PipeRequest {
        id,
        ..PipeRequest::default()
    }
}

#[tokio::test]
async fn pipe_sends_hello_and_then_answers_each_request_once() {
    let node = run(ALONE).await;
    let (sender, mut replies) = pipe(&node).await;
    let (id, Body::Hello(hello)) = next(&mut replies).await else {
        panic!("no hello");
    };
    assert_eq!((id, hello.epoch), (0, 3));
    assert_eq!(
        (hello.cluster_id.as_str(), hello.node.as_str()),
        ("alone", "only")
    );
    assert!(hello.server_hlc > 0);

    // Send more requests than a Pipe allows in flight. The excess requests wait in the stream.
    let count = 3000u64;
    let feed = tokio::spawn(async move {
        for id in 1..=count {
            let key = format!("k{id}");
            let body = match id % 2 {
                0 => RequestBody::Put(put(key.as_bytes(), b"v")),
                _ => RequestBody::Get(get("profiles", key.as_bytes())),
            };
            sender.send(ask(id, body)).await.unwrap();
        }
    });
    let mut seen = BTreeMap::new();
    while let Some(reply) = replies.message().await.unwrap() {
        let body = reply.body.unwrap();
        let fits = match reply.id % 2 {
            0 => matches!(body, Body::Put(_)),
            _ => matches!(body, Body::Get(_)),
        };
        assert!(fits, "{body:?}");
        assert_eq!(seen.insert(reply.id, ()), None);
    }
    feed.await.unwrap();
    assert_eq!(seen.len() as u64, count);
}

#[tokio::test]
async fn rejected_request_does_not_end_the_pipe() {
    let node = run(ALONE).await;
    let (sender, mut replies) = pipe(&node).await;
    next(&mut replies).await;
    sender
        .send(ask(1, RequestBody::Get(get("mars", b"k"))))
        .await
        .unwrap();
    let (id, Body::Error(error)) = next(&mut replies).await else {
        panic!("not refused");
    };
    assert_eq!(
        (id, error.code, error.reason.as_str()),
        (1, 5, "UNKNOWN_KEYSPACE")
    );
    assert_eq!(error.applied(), v1::Applied::No);
    sender.send(empty(2)).await.unwrap();
    let (id, Body::Error(error)) = next(&mut replies).await else {
        panic!("not refused");
    };
    assert_eq!((id, error.field.as_str()), (2, "body"));
    // An ID may be reused once its request is answered.
    sender
        .send(ask(2, RequestBody::Put(put(b"k", b"v"))))
        .await
        .unwrap();
    assert!(matches!(next(&mut replies).await, (2, Body::Put(_))));
    drop(sender);
    assert!(replies.message().await.unwrap().is_none());
}

#[tokio::test]
async fn protocol_violation_ends_the_pipe() {
    let node = run(ALONE).await;
    let (sender, mut replies) = pipe(&node).await;
    next(&mut replies).await;
    sender
        .send(ask(0, RequestBody::Get(get("profiles", b"k"))))
        .await
        .unwrap();
    let status = replies.message().await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);

    // Send two requests with the same ID. Use an in-memory stream, so that the Pipe reads both before it answers either.
    let requests = [7, 7].map(|id| {
        Ok(pipe::Incoming::from(ask(
            id,
            RequestBody::Get(get("profiles", b"k")),
        )))
    });
    let requests = tokio_stream::iter(requests);
    let mut replies = pipe::Replies::new(Arc::clone(&node.service), anybody(), requests);
    use futures_util::StreamExt as _;
    assert!(replies.next().await.unwrap().is_ok());
    let status = replies.next().await.unwrap().unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(replies.next().await.is_none());
}

#[test]
fn new_access_rules_apply_to_an_open_pipe() {
    let is_refused_later = async || {
        let node = run(ALONE).await;
        let (sender, mut replies) = pipe(&node).await;
        next(&mut replies).await;
        let mut read = async |id| {
            sender
                .send(ask(id, RequestBody::Get(get("profiles", b"ada"))))
                .await
                .unwrap();
            next(&mut replies).await.1
        };
        assert!(matches!(read(1).await, Body::Get(_)));
        let mut nobody = Rules::default();
        nobody.version = 1;
        node.service.access().take(&nobody).unwrap();
        matches!(read(2).await, Body::Error(error) if error.reason == "UNAUTHENTICATED")
    };
    // Use a single-threaded runtime, because `holds_unless` repeats the check with a deliberate bug enabled, and enables that bug only on
    // the test's own thread.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    holds_unless(DiskMutant::PipeTrusted, || {
        runtime.block_on(is_refused_later())
    });
}

#[tokio::test]
async fn request_future_is_small_and_a_busy_pipe_yields_to_other_tasks() {
    use futures_util::{FutureExt as _, StreamExt as _, stream};
    let (node, shown) = (run(ALONE).await, anybody());
    let read = || RequestBody::Get(get("profiles", b"ada"));
    let bytes = size_of_val(
        &node
            .service
            .serve(read(), serve::RequestContext::alone(&shown, None)),
    );
    assert!(
        bytes <= 8 << 10,
        "{bytes} bytes are copied for each request"
    );

    let taken = std::cell::Cell::new(0);
    let requests = stream::iter(1..=1000)
        .inspect(|id| taken.set(*id))
        .map(|id| Ok(pipe::Incoming::from(ask(id, read()))));
    let mut replies = pipe::Replies::new(Arc::clone(&node.service), shown, requests);
    while replies.next().now_or_never().flatten().is_some() {}
    assert_eq!(taken.get(), crate::limits::PIPE_TURN_MAX as u64);
    replies.count().await;
    assert_eq!(taken.get(), 1000);
}

#[tokio::test]
async fn pipe_ends_only_after_a_topology_change_that_restricts_a_keyspace_to_other_regions() {
    let node = run(TOPOLOGY_EXAMPLE).await;
    let change = |set: &str| {
        let set: Vec<String> = set.split(' ').map(|it| format!("keyspaces.{it}")).collect();
        let next = node.service.names().described().with_values(&set).unwrap();
        node.service.publish_topology(&next.names().unwrap().into());
    };
    let (sender, mut replies) = pipe(&node).await;
    next(&mut replies).await;
    change("near.type=set near.regions=us-east near.residency=restricted");
    sender.send(empty(1)).await.unwrap();
    assert_eq!(next(&mut replies).await.0, 1);
    change("far.type=set far.regions=eu-central far.residency=restricted");
    let ended = replies.message().await.unwrap_err();
    assert!(ended.message().contains("open a new Pipe"), "{ended}");
    let (_, Body::Hello(hello)) = next(&mut pipe(&node).await.1).await else {
        panic!("no hello");
    };
    assert!(hello.homes.iter().any(|it| it.keyspace == "far"));
}

#[tokio::test]
async fn pipe_serves_other_requests_while_readers_wait_and_frees_cancelled_readers() {
    let node = run(ALONE).await;
    let (sender, mut replies) = pipe(&node).await;
    let (_, Body::Hello(hello)) = next(&mut replies).await else {
        panic!("no hello");
    };
    assert!(hello.supports_cancel);
    assert!(hello.supports_keep_ttl);
    let reader = || {
        RequestBody::Changes(v1::ChangesRequest {
            keyspace: "profiles".to_owned(),
            wait_ms: 30_000,
            ..v1::ChangesRequest::default()
        })
    };
    let most = u64::from(hello.waiting_max);
    for id in 1..=most + 1 {
        sender.send(ask(id, reader())).await.unwrap();
    }
    let (id, Body::Error(error)) = next(&mut replies).await else {
        panic!("a reader did not wait");
    };
    assert_eq!((id, error.reason.as_str()), (most + 1, "OVERLOADED"));
    let read = ask(most + 2, RequestBody::Get(get("profiles", b"ada")));
    sender.send(read).await.unwrap();
    assert!(matches!(next(&mut replies).await, (_, Body::Get(_))));

    // Cancel all readers. The last one was already rejected, which tests a cancellation that arrives after the reply was sent.
    for id in 1..=most + 1 {
        let cancel = PipeRequest {
            cancel: true,
            ..empty(id)
        };
        sender.send(cancel).await.unwrap();
    }
    let ping = PipeRequest {
        ping: true,
        ..empty(1)
    };
    sender.send(ping).await.unwrap();
    assert!(matches!(next(&mut replies).await, (1, Body::Hello(it)) if it.epoch == hello.epoch));
    // The stream ends only when nothing is in flight, so its end shows that the cancelled readers are gone.
    drop(sender);
    let end = tokio::time::timeout(Duration::from_secs(10), replies.message());
    assert!(end.await.unwrap().unwrap().is_none());
}

#[tokio::test]
async fn pipe_records_a_failed_condition_unless_its_client_numbers_attempts() {
    let node = run(ALONE).await;
    for (key, numbers_attempts, is_function) in
        [("a", false, false), ("b", true, false), ("c", false, true)]
    {
        let (requests, asked) = mpsc::channel(1);
        let mut call = tonic::Request::new(ReceiverStream::new(asked));
        if numbers_attempts {
            let (name, value) = hansa_proto::ATTEMPTS_METADATA;
            call.metadata_mut().insert(name, value.parse().unwrap());
        }
        let mut replies = node.kv().await.pipe(call).await.unwrap().into_inner();
        next(&mut replies).await;
        let items = serde_json::json!([{"key": key, "found": true, "put": "2"}]);
        let mut request = transactions::request(items);
        request.options.as_mut().unwrap().request_id = Some(node.service.new_request_id().unwrap());
        request.function = is_function.then(Default::default);
        let mut fails = async || {
            let body = RequestBody::Transact(request.clone());
            requests.send(ask(1, body)).await.unwrap();
            match next(&mut replies).await.1 {
                Body::Transact(_) => false,
                Body::Error(error) if error.reason == "CONDITION_FAILED" => true,
                other => panic!("{other:?}"),
            }
        };
        assert!(fails().await);
        transactions::commit(&node, serde_json::json!([{"key": key, "put": "1"}])).await;
        assert_eq!(fails().await, !numbers_attempts && !is_function);
    }
}
