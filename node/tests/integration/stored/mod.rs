//! Checks that data in every version of the on-disk format is read completely. Each *fixture* holds the data directories of two of the
//! three nodes of a small cluster, as an earlier version of Hansa wrote them. See `node/tests/stored/README.md`.

mod cluster;
mod evicted;
mod make;
mod migration;
mod pack;

use std::fs;
use std::path::{Path, PathBuf};

use hansa_node::store::Engine;
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::{Level, StatusRequest, TopologyRequest};
use tempfile::TempDir;

use cluster::{KEPT, Nodes, rows};

/// The formats and engines that have a fixture. Both engines store the same records, so one fixture is enough for `sled`.
const STORED: [(u8, Engine); 7] = [
    (1, Engine::Fjall),
    (1, Engine::Sled),
    (2, Engine::Fjall),
    (3, Engine::Fjall),
    (4, Engine::Fjall),
    (5, Engine::Fjall),
    (6, Engine::Fjall),
];

/// A keyspace that was added to the running cluster in the fixtures of format 2 and later. The nodes' stored metadata lists it, but the
/// topology file does not.
const ADDED: &str = "added";

/// A file of the fixture.
fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/stored")
        .join(name)
}

fn unpack((format, engine): (u8, Engine)) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let packed = fs::read(file(&format!("{format}/{engine}.lz4"))).unwrap();
    pack::unpack(&packed, dir.path());
    dir
}

/// Reads all rows from each node, at one level per node.
async fn check_rows(nodes: &Nodes, (format, engine): (u8, Engine), levels: [Level; 2]) {
    let expected = fs::read_to_string(file(&format!("{format}/{engine}.txt"))).unwrap();
    for (address, level) in nodes.addresses.iter().zip(levels) {
        let mut kv = KvClient::connect(format!("http://{address}")).await;
        let found = rows(kv.as_mut().unwrap(), level).await;
        assert_eq!(found, expected, "{format}/{engine}, {level:?} at {address}");
        let mut admin = AdminClient::connect(format!("http://{address}"))
            .await
            .unwrap();
        let topology = admin.topology(TopologyRequest::default()).await;
        let keyspaces = topology.unwrap().into_inner().keyspaces;
        assert_eq!(keyspaces.iter().any(|it| it.name == ADDED), format > 1);
        // The absent node holds back the switch to the newest format.
        let status = admin.status(StatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.stored_format, 6);
    }
}

async fn opens_whole(fixture: (u8, Engine)) {
    let dir = unpack(fixture);
    // Start twice, because the data that the first startup writes must also be complete.
    for levels in [
        [Level::Eventual, Level::Strong],
        [Level::Eventual, Level::Session],
    ] {
        let nodes = Nodes::start(dir.path(), fixture.1).await;
        check_rows(&nodes, fixture, levels).await;
        nodes.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_the_first_release_is_read_completely_on_fjall() {
    opens_whole(STORED[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_the_first_release_is_read_completely_on_sled() {
    opens_whole(STORED[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_2_is_read_completely() {
    opens_whole(STORED[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_3_is_read_completely() {
    opens_whole(STORED[3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_4_is_read_completely() {
    opens_whole(STORED[4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_5_is_read_completely() {
    opens_whole(STORED[5]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_format_6_is_read_completely() {
    opens_whole(STORED[6]).await;
}
