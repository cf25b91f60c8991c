//! Tests the migration of old stores: kills at each of its steps, and peers that still run with an old stored format.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use futures_util::stream;
use hansa_consistency::replica::Retention;
use hansa_node::configuration::initial_names;
use hansa_node::open::{self, Plan};
use hansa_node::server::{self, Listeners};
use hansa_node::settings::Settings;
use hansa_node::store::{self, Engine, Options};
use hansa_proto::v1::peer_client::PeerClient;
use hansa_proto::v1::peer_frame::Body;
use hansa_proto::v1::peer_server::{Peer, PeerServer};
use hansa_proto::v1::{self, Level, PeerFrame};
use hansa_test_support::loopback_host;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::cluster::{KEPT, Nodes, settings, start, stop};
use super::{STORED, check_rows, unpack};

/// The paths and the contents of all files below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let contents = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), fs::read(path).unwrap())].into(),
    };
    paths.flat_map(contents).collect()
}

/// The last step that a migration has completed before it is killed.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
enum Step {
    /// The old journals are flushed into the trees.
    Flushed,
    /// The files of the new layout exist.
    NewFiles,
    /// The file `FORMAT` names the new layout, but the old files still exist.
    NewLayout,
    /// The engine has converted its files.
    Converted,
    /// The store has its new format.
    Recorded,
    /// The directory is marked as migrated, but the core has not run.
    Marked,
}

/// Brings a data directory to the state that a kill after this step leaves.
fn migrate_until(settings: &Settings, step: Step) {
    let (dir, engine) = (&settings.data_dir, settings.engine);
    if step >= Step::Recorded {
        let names = initial_names(settings).unwrap();
        let plan = Plan {
            dir,
            engine,
            options: Options::default(),
            names: &names,
            node: names.node(&settings.node).unwrap(),
            rebuild: false,
            retention: Retention::default(),
        };
        drop(open::open(plan, &AtomicBool::new(false)).unwrap());
        if step == Step::Recorded {
            fs::remove_file(dir.join("migrated")).unwrap();
        }
        return;
    }
    let (before, db) = (files(dir), dir.join("store/current/db"));
    drop(store::open(engine, &dir.join("store"), Options::default()).unwrap());
    for (path, content) in before {
        let is_in_tree = (1..=5).any(|it| path.starts_with(db.join(format!("keyspaces/{it}"))));
        let is_deleted_last = step <= Step::NewLayout && !path.exists() && !is_in_tree;
        if is_deleted_last || (step <= Step::NewFiles && path.ends_with("FORMAT")) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }
    if step == Step::Flushed {
        fs::remove_file(db.join("checkpoint")).unwrap();
        fs::remove_dir_all(db.join("journal")).unwrap();
    }
}

/// Kills each of the two nodes after another step, and then starts them. The third node stays absent.
async fn survives_kills(fixture: (u8, Engine), kills: &[[Step; 2]]) {
    for steps in kills {
        let dir = unpack(fixture);
        for (node, step) in steps.iter().enumerate() {
            let settings = settings(dir.path(), fixture.1, "127.0.0.1", node);
            migrate_until(&settings, *step);
        }
        let nodes = Nodes::start(dir.path(), fixture.1).await;
        check_rows(&nodes, fixture, [Level::Eventual, Level::Strong]).await;
        nodes.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conversion_of_the_old_layout_survives_a_kill_after_each_step() {
    let kills = [
        [Step::Flushed, Step::NewFiles],
        [Step::NewLayout, Step::Converted],
    ];
    for fixture in STORED
        .into_iter()
        .filter(|it| it.0 < 4 && it.1 == Engine::Fjall)
    {
        survives_kills(fixture, &kills).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn change_of_the_stored_format_survives_a_kill_after_each_step() {
    for fixture in STORED {
        survives_kills(fixture, &[[Step::Recorded, Step::Marked]]).await;
    }
}

/// The first two frames of a link.
type FirstFrames = (Option<PeerFrame>, Option<PeerFrame>);

/// A node of an old release. It passes on the first frames of each link that it accepts.
struct OldPeer {
    /// The `stored_format` in its reports, or `None` if its release has no reports.
    reported: Option<u32>,
    hello: v1::PeerHello,
    links: mpsc::UnboundedSender<FirstFrames>,
}

impl OldPeer {
    /// Starts the second node of the fixture, as a node that reads format 6 but writes format 5. Returns its handshake and its links.
    async fn start(
        first: &Settings,
        reported: Option<u32>,
    ) -> (v1::PeerHello, mpsc::UnboundedReceiver<FirstFrames>) {
        let names = first.names().unwrap();
        let hello = v1::PeerHello {
            format_version: 5,
            newest_format: 6,
            cluster_id: names.cluster_id().to_owned(),
            topology_epoch: names.epoch(),
            topology_digest: names.digest().to_be_bytes().to_vec().into(),
            node: KEPT[1].to_owned(),
            region: "here".to_owned(),
            ..v1::PeerHello::default()
        };
        let (links, accepted) = mpsc::unbounded_channel();
        let peer = OldPeer {
            reported,
            hello: hello.clone(),
            links,
        };
        let listener = TcpListener::bind(&first.dial[KEPT[1]]).await.unwrap();
        let server = Server::builder().add_service(PeerServer::new(peer));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (hello, accepted)
    }
}

fn frames(hello: &v1::PeerHello) -> [PeerFrame; 1] {
    let body = Some(Body::Hello(hello.clone()));
    [PeerFrame { body, mark: None }]
}

#[tonic::async_trait]
impl Peer for OldPeer {
    type LinkStream = stream::Iter<std::array::IntoIter<Result<PeerFrame, Status>, 1>>;

    async fn link(
        &self,
        request: Request<Streaming<PeerFrame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let mut incoming = request.into_inner();
        let hello = incoming.message().await?;
        let _ = self.links.send((hello, incoming.message().await?));
        Ok(Response::new(stream::iter(frames(&self.hello).map(Ok))))
    }

    async fn report(
        &self,
        _: Request<v1::PeerReportRequest>,
    ) -> Result<Response<v1::NodeReport>, Status> {
        let status = v1::StatusReply {
            stored_format: self.reported.ok_or_else(|| Status::unimplemented(""))?,
            ..v1::StatusReply::default()
        };
        Ok(Response::new(v1::NodeReport {
            status: Some(status),
            ..v1::NodeReport::default()
        }))
    }

    async fn changes(
        &self,
        _: Request<v1::PeerChangesRequest>,
    ) -> Result<Response<v1::PeerChangesReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn transact(
        &self,
        _: Request<v1::PeerTransactRequest>,
    ) -> Result<Response<v1::PeerTransactReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn quiesce(
        &self,
        _: Request<v1::PeerQuiesceRequest>,
    ) -> Result<Response<v1::PeerQuiesceReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn verify_index(
        &self,
        _: Request<v1::PeerVerifyIndexRequest>,
    ) -> Result<Response<v1::PeerVerifyIndexReply>, Status> {
        Err(Status::unimplemented(""))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_exits_without_changing_its_old_store_while_an_older_peer_runs() {
    for fixture in STORED.into_iter().filter(|it| it.0 < 6) {
        // Reports exist since format 3. Only 0.5.0, which can also write format 5, names its format in them.
        let reported = match fixture.0 {
            1 | 2 => None,
            3 | 4 => Some(0),
            _ => Some(5),
        };
        let dir = unpack(fixture);
        let settings = settings(dir.path(), fixture.1, &loopback_host(), 0);
        let (_, mut links) = OldPeer::start(&settings, reported).await;
        let (before, listeners) = (files(dir.path()), Listeners::open(&settings).unwrap());
        let served = server::run(settings, listeners, std::future::ready(())).await;
        let error = served.unwrap_err().to_string();
        assert!(
            error.contains("older format: b.") && error.contains("Stop all nodes"),
            "{fixture:?}: {error}"
        );
        assert!(files(dir.path()) == before, "{fixture:?}");
        assert!(links.try_recv().is_err(), "the peer got a handshake");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_format_6_starts_while_a_peer_with_an_empty_disk_reports_format_1() {
    let dir = unpack((6, Engine::Fjall));
    let settings = settings(dir.path(), Engine::Fjall, &loopback_host(), 0);
    let _peer = OldPeer::start(&settings, Some(1)).await;
    stop(start(settings).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_does_not_make_an_older_peer_switch_and_sends_it_no_messages() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path(), Engine::Fjall, &loopback_host(), 0);
    let (hello, mut links) = OldPeer::start(&settings, Some(5)).await;
    // The second startup finds a store without a format, like a store of format 1.
    for _ in 0..2 {
        let node = start(settings.clone()).await;
        let client = PeerClient::connect(format!("http://{}", settings.peer_listen)).await;
        let rejected = client.unwrap().link(stream::iter(frames(&hello))).await;
        let status = rejected.unwrap_err();
        assert!(status.message().contains("neither of the two"), "{status}");
        // That handshake has ended the node's wait to join. Of its next two calls, the second has begun after that.
        while links.try_recv().is_ok() {}
        for _ in 0..2 {
            let (first, second) = links.recv().await.unwrap();
            let Some(Body::Hello(theirs)) = first.and_then(|it| it.body) else {
                panic!("the first frame is not a handshake");
            };
            assert_eq!((theirs.format_version, second), (1, None));
        }
        stop(node).await;
    }
}
