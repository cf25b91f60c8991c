//! Several sinks write one table in SeaweedFS, while they are killed and the store becomes unreachable.

use object_store::ObjectStoreExt as _;
use object_store::aws::AmazonS3;
use serde_json::Value as Json;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::backup::check_multipart_upload;
use crate::node::Node;
use crate::weed::{self, KEYS, Weed};
use crate::world::{has_python, python, until};

/// Forwards connections from one port to another, until the result is shut down.
async fn proxy(from: u16, to: u16) -> JoinSet<()> {
    let listener = TcpListener::bind(("127.0.0.1", from)).await.unwrap();
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut server = TcpStream::connect(("127.0.0.1", to)).await?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    task
}

/// The position in the newest commit. The search starts at `version`, and advances it.
async fn position(bucket: &AmazonS3, version: &mut u64) -> Option<u64> {
    let mut position = None;
    for next in *version.. {
        let path = format!("orders/_delta_log/{next:020}.json");
        let Ok(commit) = bucket.get(&path.into()).await else {
            break;
        };
        let bytes = commit.bytes().await.ok()?;
        let first: Json = serde_json::from_slice(bytes.split(|&it| it == b'\n').next()?).ok()?;
        (*version, position) = (next, first["commitInfo"]["hansa"]["position"].as_u64());
    }
    position
}

#[tokio::test]
async fn racing_sinks_write_each_change_to_s3_once_despite_kills_and_an_outage() {
    let Some(weed) = weed::binary("the table in S3") else {
        return;
    };
    if !has_python("the table in S3") {
        return;
    }
    let node = Node::start(&[]).await;
    let folder = node.folder.path();
    let (proxy_port, s3_port) = (node.ports + 9, node.ports + 10);
    let store = Weed::start(&weed, folder, s3_port);
    // The table starts with this row.
    node.put_stable("orders/first").await;
    let (bucket, endpoint) = (store.bucket("lake").await, store.endpoint.as_str());

    let proxied = format!("http://127.0.0.1:{proxy_port}");
    let environment = [
        KEYS[0],
        KEYS[1],
        ("AWS_ENDPOINT", proxied.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let sink = "[[sink]]\nname = 'lake'\nfrom = { keyspace = 'data', key_prefix = 'orders/' }\n\
                to = 's3://lake/orders'\nevery = '1s'\n";
    let start = || node.run(sink, &environment);
    let mut forwarding = proxy(proxy_port, s3_port).await;
    let mut sinks = [start(), start(), start()];
    let (mut version, mut written) = (0, 1);
    let mut reaches = async |count: u64| {
        until("a commit", async || {
            position(&bucket, &mut version).await >= Some(count)
        })
        .await;
    };
    reaches(written).await;

    for round in 0..4 {
        if round == 3 {
            forwarding.shutdown().await;
        }
        let logged = node.log().len();
        for order in 0..30 {
            let put = node
                .client
                .put("data", format!("orders/{order}"), round.to_string());
            put.await.unwrap();
        }
        if round == 3 {
            until("a report of the outage", async || {
                node.log()[logged..].contains("HTTP error")
            })
            .await;
            forwarding = proxy(proxy_port, s3_port).await;
        }
        // The kill comes right after a commit, while the other sinks are writing the same version.
        reaches(written + 1).await;
        written += 30;
        assert!(
            sinks
                .iter_mut()
                .all(|it| it.0.try_wait().unwrap().is_none())
        );
        sinks[round % 3] = start();
    }
    reaches(written).await;
    drop(sinks);

    let program = format!(
        "import deltalake, os\n\
         options = dict(endpoint='{endpoint}', allow_http='true', region='us-east-1', access_key_id='test', secret_access_key='test')\n\
         table = deltalake.DeltaTable('s3://lake/orders', storage_options=options)\n\
         query = 'SELECT count(*), count(DISTINCT id), count(DISTINCT position), max(position) FROM t'\n\
         counts = deltalake.QueryBuilder().register('t', table).execute(query).read_all()\n\
         print([it.to_pylist()[0] for it in counts.columns], flush=True)\n\
         os._exit(0)"
    );
    let counts: [u64; 4] = serde_json::from_str(&python(folder, &program)).unwrap();
    assert_eq!(counts, [written; 4]);

    check_multipart_upload(&node, &store, "lake").await;
}
