//! Checks that a write that is resent unchanged, without being marked as a retry, takes effect once or has an unknown outcome.

use hansa_node::store::Engine;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use hansa_proto::v1::update_request::Change;
use hansa_proto::v1::{self, RequestOptions, field};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::nodes::support::{Client, Cluster, KEYSPACE};

/// How requests are sent: as unary gRPC calls, or on `Pipe`, the stream that carries many requests.
#[derive(Clone, Copy, Debug)]
enum Way {
    Unary,
    Pipe,
}

/// A connection to one node.
enum Connection {
    Unary(Box<Client>),
    Pipe(
        mpsc::Sender<v1::PipeRequest>,
        Box<Streaming<v1::PipeReply>>,
        u64,
    ),
}

impl Connection {
    async fn open(cluster: &Cluster, node: usize, way: Way) -> Connection {
        let mut client = cluster.client(node).await;
        match way {
            Way::Unary => Connection::Unary(Box::new(client)),
            Way::Pipe => {
                let (requests, sent) = mpsc::channel(1);
                let replies = client.kv.pipe(ReceiverStream::new(sent)).await.unwrap();
                let mut replies = replies.into_inner();
                replies.message().await.unwrap().unwrap();
                Connection::Pipe(requests, Box::new(replies), 0)
            }
        }
    }

    /// Sends a request, and returns the reply or the error reason.
    async fn ask(&mut self, body: RequestBody) -> Result<Reply, String> {
        match self {
            Connection::Unary(client) => unary(client, body).await.map_err(|status| {
                let unknown = status.code() == Code::Unknown;
                if unknown {
                    "UNKNOWN_OUTCOME".to_owned()
                } else {
                    status.to_string()
                }
            }),
            Connection::Pipe(requests, replies, id) => {
                *id += 1;
                let body = Some(body);
                requests
                    .send(v1::PipeRequest {
                        id: *id,
                        body,
                        ..v1::PipeRequest::default()
                    })
                    .await
                    .unwrap();
                match replies.message().await.unwrap().unwrap().body.unwrap() {
                    Reply::Error(error) => Err(error.reason),
                    reply => Ok(reply),
                }
            }
        }
    }
}

async fn unary(client: &mut Client, body: RequestBody) -> Result<Reply, Status> {
    let kv = &mut client.kv;
    Ok(match body {
        RequestBody::Get(it) => Reply::Get(kv.get(it).await?.into_inner()),
        RequestBody::Put(it) => Reply::Put(kv.put(it).await?.into_inner()),
        RequestBody::Update(it) => Reply::Update(kv.update(it).await?.into_inner()),
        RequestBody::Atomic(it) => Reply::Atomic(kv.atomic(it).await?.into_inner()),
        other => panic!("not needed here: {other:?}"),
    })
}

fn put(keyspace: &str, value: &str, options: Option<RequestOptions>) -> RequestBody {
    RequestBody::Put(v1::PutRequest {
        keyspace: keyspace.to_owned(),
        key: "k".into(),
        value: value.to_owned().into(),
        options,
        ..v1::PutRequest::default()
    })
}

fn update(keyspace: &str, change: Change, options: Option<RequestOptions>) -> RequestBody {
    let field = field::Of::Counter("visits".into());
    RequestBody::Update(v1::UpdateRequest {
        keyspace: keyspace.to_owned(),
        key: "k".into(),
        change: Some(change),
        options,
        field: (keyspace == "map").then_some(v1::Field { of: Some(field) }),
        ..v1::UpdateRequest::default()
    })
}

fn atomic(options: Option<RequestOptions>) -> RequestBody {
    let change = v1::atomic_change::Change::Increment(5);
    RequestBody::Atomic(v1::AtomicRequest {
        keyspace: "counter".to_owned(),
        key: "k".into(),
        changes: vec![v1::AtomicChange {
            sort: "several".into(),
            change: Some(change),
        }],
        options,
        ..v1::AtomicRequest::default()
    })
}

/// The writes to repeat. Each idempotent write is paired with a write that undoes it before the repetition, so that applying it
/// twice is visible.
fn writes(
    options: impl Fn(u32) -> Option<RequestOptions>,
) -> Vec<(RequestBody, Option<RequestBody>)> {
    let add = || Change::Add("tea".into());
    vec![
        (update("counter", Change::Increment(5), options(1)), None),
        (update("quota", Change::Increment(5), options(2)), None),
        (update("map", Change::Increment(5), options(3)), None),
        (atomic(options(4)), None),
        (
            put(KEYSPACE, "old", options(5)),
            Some(put(KEYSPACE, "new", None)),
        ),
        (
            update("set", add(), options(6)),
            Some(update("set", Change::Remove("tea".into()), None)),
        ),
        (put("multi", "one", options(7)), None),
    ]
}

/// Reads the rows that the requests in `writes` change from a node, and returns their values as text.
async fn shown(cluster: &Cluster, node: usize) -> Vec<String> {
    let mut connection = Connection::open(cluster, node, Way::Unary).await;
    let get = |keyspace: &str, sort: &str| v1::GetRequest {
        keyspace: keyspace.to_owned(),
        key: "k".into(),
        sort: sort.to_owned().into(),
        ..v1::GetRequest::default()
    };
    let visits = field::Of::Counter("visits".into());
    let asked = [
        get("counter", ""),
        get("quota", ""),
        v1::GetRequest {
            field: Some(v1::Field { of: Some(visits) }),
            ..get("map", "")
        },
        get("counter", "several"),
        get(KEYSPACE, ""),
        v1::GetRequest {
            element: Some("tea".into()),
            ..get("set", "")
        },
        get("multi", ""),
    ];
    let mut all = Vec::new();
    for asked in asked {
        let Ok(Reply::Get(reply)) = connection.ask(RequestBody::Get(asked)).await else {
            panic!("no reply to a get");
        };
        use v1::get_reply::Content;
        all.push(match reply.content {
            Some(Content::Total(total)) => total.to_string(),
            Some(Content::Value(value)) => String::from_utf8(value.to_vec()).unwrap(),
            Some(Content::Siblings(it)) => format!("{} siblings", it.values.len()),
            None => reply.found.to_string(),
        });
    }
    all
}

const ONCE: [&str; 7] = ["5", "5", "5", "5", "new", "false", "1 siblings"];

async fn sent_again(way: Way) {
    let mut cluster = Cluster::start(3, Engine::Fjall);
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("ready", "yes").await;
    let status = client.admin.status(v1::StatusRequest {}).await.unwrap();
    let issued_hlc = status.into_inner().server_hlc;
    let named = |seq| {
        Some(RequestOptions {
            request_id: Some(v1::RequestId {
                session: 7,
                seq,
                issued_hlc,
                ..v1::RequestId::default()
            }),
            ..RequestOptions::default()
        })
    };
    let (mut here, mut there) = (
        Connection::open(&cluster, 0, way).await,
        Connection::open(&cluster, 1, way).await,
    );
    for (write, undo) in writes(named) {
        let first = here.ask(write.clone()).await.unwrap();
        if let Some(undo) = undo {
            here.ask(undo).await.unwrap();
        }
        let again = here.ask(write.clone()).await.unwrap();
        if let (Reply::Update(first), Reply::Update(again)) = (first, again) {
            assert_eq!(first.total, again.total, "{way:?}");
        }
    }
    client
        .put("last", "before", v1::Level::Eventual)
        .await
        .unwrap();
    cluster
        .client(1)
        .await
        .wait_for_value("last", "before")
        .await;
    for (write, _) in writes(named) {
        match there.ask(write).await {
            Ok(_) => {}
            Err(reason) => assert_eq!(reason, "UNKNOWN_OUTCOME", "{way:?}"),
        }
    }
    assert_eq!(shown(&cluster, 0).await, ONCE, "{way:?}");

    cluster.abort(0).await;
    cluster.restart(0).await;
    let mut client = cluster.client(0).await;
    client.put_when_there_is_a_quorum("ready", "again").await;
    let mut here = Connection::open(&cluster, 0, way).await;
    for (write, _) in writes(named) {
        let unknown = Err("UNKNOWN_OUTCOME".to_owned());
        assert_eq!(here.ask(write.clone()).await, unknown, "{way:?}");
        assert_eq!(there.ask(write).await, unknown, "{way:?}");
    }
    client
        .put("last", "after", v1::Level::Eventual)
        .await
        .unwrap();
    cluster
        .client(1)
        .await
        .wait_for_value("last", "after")
        .await;
    for node in [0, 1] {
        assert_eq!(shown(&cluster, node).await, ONCE, "{way:?}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_unary_write_sent_again_takes_effect_once() {
    sent_again(Way::Unary).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_resent_on_the_request_stream_takes_effect_once() {
    sent_again(Way::Pipe).await;
}
