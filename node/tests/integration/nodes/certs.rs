//! Tests of authentication on each port of a node that has certificates.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hansa_certs::files::Folder;
use hansa_certs::{Dialler, Kind, dns_name, tls};
use hansa_node::cipher::sha256;
use hansa_node::limits::CERTS_LOOKED_AT;
use hansa_node::store::Engine;
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::peer_client::PeerClient;
use hansa_proto::v1::security_client::SecurityClient;
use hansa_proto::v1::{self, peer_frame, pipe_reply, pipe_request};
use hansa_proto::{FILE_DESCRIPTOR_SET, KV_SERVICE};
use prost_reflect::DescriptorPool;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    PublicKeyData as _, date_time_ymd,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::nodes::support::{Cluster, PATIENCE, until};

/// The cluster ID that `support.rs` gives to all test clusters.
const CLUSTER: &str = "three";
const ADMIN_SERVICE: &str = "hansa.v1.Admin";
/// Identities that pass the TLS handshake but are not authenticated: no certificate, or a
/// certificate for another cluster.
const STRANGERS: [&str; 3] = ["nobody", "elsewhere", "node-elsewhere"];
/// Certificates that fail the TLS handshake.
const UNTRUSTED: [&str; 2] = ["ended", "other-authority"];

const DAY: Duration = Duration::from_secs(86_400);
/// The age of all certificates, in days.
const AGE_DAYS: u32 = 10;

/// A certificate authority with its own directory.
struct Authority {
    folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Authority {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, CLUSTER);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let certificate = params.self_signed(&key).unwrap();
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.crt"), certificate.pem()).unwrap();
        Authority {
            folder,
            issuer: Issuer::new(params, key),
        }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Issues a certificate for a node or user, valid until `days` from now, and writes it to the
    /// directory.
    fn make(&self, file: &str, kind: Kind, name: &str, cluster: &str, days: i32) {
        self.make_for(
            &KeyPair::generate().unwrap(),
            file,
            kind,
            name,
            cluster,
            days,
        );
    }

    fn make_for(
        &self,
        key: &KeyPair,
        file: &str,
        kind: Kind,
        name: &str,
        cluster: &str,
        days: i32,
    ) {
        let names = [
            dns_name(kind, name, cluster),
            "localhost".into(),
            "127.0.0.1".into(),
        ];
        let mut params = CertificateParams::new(names).unwrap();
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let began = date_time_ymd(1970, 1, 1) + now - AGE_DAYS * DAY;
        params.not_before = began;
        params.not_after = began + (AGE_DAYS.saturating_add_signed(days)) * DAY;
        let certificate = params.signed_by(key, &self.issuer).unwrap();
        let place = |ending| self.path().join(format!("{file}.{ending}"));
        fs::write(place("key"), key.serialize_pem()).unwrap();
        fs::set_permissions(place("key"), fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(place("crt"), certificate.pem()).unwrap();
    }
}

/// Creates the cluster's certificate authority, and all certificates that the tests present.
fn certificates() -> Authority {
    let authority = Authority::new();
    for node in ["node-0", "node-1", "node-2"] {
        authority.make(node, Kind::Node, node, CLUSTER, 30);
    }
    authority.make("user", Kind::User, "ada", CLUSTER, 30);
    authority.make("ended", Kind::User, "ada", CLUSTER, -1);
    authority.make("elsewhere", Kind::User, "ada", "other", 30);
    authority.make("node-elsewhere", Kind::Node, "node-1", "other", 30);
    authority
}

fn secured(nodes: usize, certs: PathBuf) -> Cluster {
    Cluster::start_with(nodes, Engine::Memory, |all| {
        for settings in all {
            settings.certs = Some(certs.clone());
            settings.metrics_listen = Some("127.0.0.1:0".parse().unwrap());
        }
    })
}

/// Connects with the certificate named `shown`. The name `nobody` presents no certificate.
async fn channel(folder: &Path, shown: &str, address: impl ToString) -> Result<Channel, String> {
    let shown = Some(shown).filter(|name| *name != "nobody");
    let folder = Folder::read(folder, shown).unwrap();
    let dialler = Dialler::new(tls::dialling(&folder).unwrap());
    let endpoint = Endpoint::from_shared(format!("http://{}", address.to_string())).unwrap();
    let connected = endpoint.connect_with_connector(dialler).await;
    connected.map_err(|error| format!("{error:?}"))
}

/// Calls every method of all services with an empty request, and returns each result.
async fn call_all(channel: &Channel) -> Vec<(String, Result<(), Status>)> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let mut answers = Vec::new();
    for service in [
        KV_SERVICE,
        ADMIN_SERVICE,
        "hansa.v1.Security",
        "hansa.v1.Cluster",
    ] {
        for method in pool.get_service_by_name(service).unwrap().methods() {
            let path = format!("/{service}/{}", method.name());
            // Skip `Pipe`, the stream that carries many requests, because anyone may open it. `ask_a_pipe` tests a request on it.
            if method.name() == "Pipe" {
                continue;
            }
            let mut client = Grpc::new(channel.clone());
            client.ready().await.unwrap();
            let codec = ProstCodec::<(), ()>::default();
            let target = path.parse().unwrap();
            let answer = client.unary(Request::new(()), target, codec).await;
            answers.push((path, answer.map(|_| ())));
        }
    }
    assert!(answers.len() > 20, "{answers:?}");
    answers
}

/// Sends a plaintext HTTP request, and returns the status code.
pub(super) async fn status_of(address: SocketAddr, asked: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head =
        "Host: node\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: 2";
    let request = format!("{asked} HTTP/1.1\r\n{head}\r\n\r\n{{}}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer.split(' ').nth(1).unwrap().to_owned()
}

/// Sends a read on a `Pipe`, and returns the reply.
async fn ask_a_pipe(channel: Channel) -> pipe_reply::Body {
    let get = v1::GetRequest {
        keyspace: "things".to_owned(),
        key: "k".into(),
        ..v1::GetRequest::default()
    };
    let ask = v1::PipeRequest {
        id: 1,
        body: Some(pipe_request::Body::Get(get)),
        ..v1::PipeRequest::default()
    };
    let replies = KvClient::new(channel).pipe(tokio_stream::iter([ask])).await;
    let mut replies = replies.unwrap().into_inner();
    let hello = replies.message().await.unwrap().unwrap();
    assert!(matches!(hello.body, Some(pipe_reply::Body::Hello(_))));
    replies.message().await.unwrap().unwrap().body.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_is_rejected_without_a_certificate_of_the_cluster() {
    let authority = certificates();
    let mut cluster = secured(1, authority.path().to_owned());
    let address = cluster.settings(0).listen;
    let plain = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut strangers = vec![("plain", plain.connect().await.unwrap())];
    for shown in STRANGERS {
        strangers.push((
            shown,
            channel(authority.path(), shown, address).await.unwrap(),
        ));
    }
    for (who, stranger) in strangers {
        for (call, answer) in call_all(&stranger).await {
            let code = answer.err().map(|status| status.code());
            assert_eq!(code, Some(Code::Unauthenticated), "{who}: {call}");
        }
        match ask_a_pipe(stranger).await {
            pipe_reply::Body::Error(error) => assert_eq!(error.reason, "UNAUTHENTICATED"),
            other => panic!("{who}: {other:?}"),
        }
    }
    let pages = cluster.settings(0).metrics_listen.unwrap();
    for (asked, expected) in [
        ("POST /v1/kv/get", "401"),
        ("POST /v1/admin/status", "401"),
        ("POST /v1/admin/none", "401"),
        ("GET /healthz?ts=1", "200"),
        ("GET /healthz?level=weak", "400"),
        ("GET /metrics", "200"),
    ] {
        assert_eq!(status_of(pages, asked).await, expected, "{asked}");
    }
    let user = channel(authority.path(), "user", address).await.unwrap();
    for (call, answer) in call_all(&user).await {
        let code = answer.err().map(|status| status.code());
        assert_ne!(code, Some(Code::Unauthenticated), "{call}");
    }

    let other = Authority::new();
    other.make("other-authority", Kind::User, "ada", CLUSTER, 30);
    fs::copy(authority.path().join("ca.crt"), other.path().join("ca.crt")).unwrap();
    for shown in UNTRUSTED {
        let folder = if shown == "ended" { &authority } else { &other };
        // Either the connection or its first call must fail. In TLS 1.3, a client learns that its certificate was rejected only after its
        // side of the handshake.
        if let Ok(channel) = channel(folder.path(), shown, address).await {
            let mut client = Grpc::new(channel);
            assert!(
                client.ready().await.is_err() || refuses(client).await,
                "{shown}"
            );
        }
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_is_rejected_for_a_user_without_grants() {
    let authority = certificates();
    let mut cluster = secured(1, authority.path().to_owned());
    let user = channel(authority.path(), "user", cluster.settings(0).listen)
        .await
        .unwrap();
    let rules = r#"{"format":1,"version":0,"users":{"ada":{}}}"#.to_owned();
    // A node that has just started rejects the call until it has read the current rules.
    let request = v1::SetAccessRequest { rules };
    until(async || {
        SecurityClient::new(user.clone())
            .set_access(request.clone())
            .await
    })
    .await;
    for (call, answer) in call_all(&user).await {
        let status = answer.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{call}");
        assert!(
            status.message().contains("user `ada` has no grant"),
            "{call}: {status}"
        );
    }
    assert!(
        matches!(ask_a_pipe(user).await, pipe_reply::Body::Error(it) if it.reason == "ACCESS_DENIED")
    );
    let root = channel(authority.path(), "node-0", cluster.settings(0).listen)
        .await
        .unwrap();
    let (mut root, unlisted) = (
        Grpc::new(root),
        format!("/{ADMIN_SERVICE}/Later").parse().unwrap(),
    );
    root.ready().await.unwrap();
    let answer = root
        .unary(Request::new(()), unlisted, ProstCodec::<(), ()>::default())
        .await;
    assert!(answer.unwrap_err().message().contains("no such call"));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_certificate_of_a_denied_key_is_rejected() {
    let (authority, key) = (certificates(), KeyPair::generate().unwrap());
    for file in ["stolen", "twin"] {
        authority.make_for(&key, file, Kind::User, "root", CLUSTER, 30);
    }
    let mut cluster = secured(1, authority.path().to_owned());
    let address = cluster.settings(0).listen;
    let client =
        async |shown| SecurityClient::new(channel(authority.path(), shown, address).await.unwrap());
    let denied = sha256(&key.subject_public_key_info());
    let rules = format!(r#"{{"format":1,"version":0,"denied":["{denied}"]}}"#);
    let mut admin = client("node-0").await;
    admin
        .set_access(v1::SetAccessRequest { rules })
        .await
        .unwrap();
    for shown in ["stolen", "twin"] {
        let answer = client(shown)
            .await
            .access(v1::AccessRequest::default())
            .await;
        assert!(answer.unwrap_err().message().contains("deny"), "{shown}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outgoing_connection_trusts_only_the_expected_node_and_accepts_its_renewed_certificate() {
    let authority = certificates();
    authority.make("node-0", Kind::Node, "node-0", CLUSTER, -1);
    let mut cluster = secured(1, authority.path().to_owned());
    let address = format!("http://{}", cluster.settings(0).peer_listen);
    let dial = async |kind, name, cluster| {
        let folder = Folder::read(authority.path(), Some("node-1")).unwrap();
        let dialler = Dialler::expecting(
            tls::dialling(&folder).unwrap(),
            dns_name(kind, name, cluster),
        );
        let endpoint = Endpoint::from_shared(address.clone()).unwrap();
        let connected = endpoint.connect_with_connector(dialler.unwrap()).await;
        connected.map(drop).map_err(|error| format!("{error:?}"))
    };
    let why = dial(Kind::Node, "node-0", CLUSTER).await.unwrap_err();
    assert!(why.to_lowercase().contains("expired"), "{why}");

    authority.make("node-0", Kind::Node, "node-0", CLUSTER, 30);
    let begun = Instant::now();
    while let Err(why) = dial(Kind::Node, "node-0", CLUSTER).await {
        assert!(begun.elapsed() < PATIENCE, "{why}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for (kind, name, cluster) in [
        (Kind::Node, "node-2", CLUSTER),
        (Kind::User, "node-0", CLUSTER),
        (Kind::Node, "node-0", "other"),
    ] {
        let why = dial(kind, name, cluster).await.unwrap_err();
        assert!(
            why.contains("NotValidForName") || why.contains("not valid for name"),
            "{why}"
        );
    }
    cluster.stop_all().await;
}

/// Whether the first call fails because the connection was closed.
async fn refuses(mut client: Grpc<Channel>) -> bool {
    let path = format!("/{ADMIN_SERVICE}/Status").parse().unwrap();
    let codec = ProstCodec::<(), ()>::default();
    let answer = client.unary(Request::new(()), path, codec).await;
    answer.is_err_and(|status| status.code() != Code::Unauthenticated)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_connection_requires_the_certificate_of_the_node_named_in_its_handshake() {
    let authority = certificates();
    let mut cluster = secured(3, authority.path().to_owned());
    let settings = cluster.settings(0).clone();
    let names = settings.topology_file().names().unwrap();
    let hello = v1::PeerHello {
        format_version: 6,
        newest_format: 6,
        cluster_id: CLUSTER.to_owned(),
        topology_epoch: 1,
        topology_digest: names.digest().to_be_bytes().to_vec().into(),
        node: "node-1".to_owned(),
        region: "region-1".to_owned(),
        start: 1,
        incarnation: 1,
        ..v1::PeerHello::default()
    };
    let link = async |shown: &str| {
        let channel = channel(authority.path(), shown, settings.peer_listen).await?;
        let frame = v1::PeerFrame {
            body: Some(peer_frame::Body::Hello(hello.clone())),
            mark: None,
        };
        let frames = tokio_stream::iter([frame]);
        let answered = PeerClient::new(channel).link(frames).await;
        answered
            .map(|_| ())
            .map_err(|status| status.message().to_owned())
    };
    assert_eq!(link("node-1").await, Ok(()));
    for shown in ["user", "node-2", "elsewhere", "node-elsewhere"] {
        let why = link(shown).await.unwrap_err();
        assert!(why.contains("its certificate does not"), "{shown}: {why}");
    }
    for shown in ["nobody", "ended"] {
        let why = link(shown).await.unwrap_err();
        assert!(!why.contains("its certificate does not"), "{shown}: {why}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_certificates_are_loaded_without_a_restart_and_broken_ones_are_ignored() {
    let authority = certificates();
    let mut cluster = secured(1, authority.path().to_owned());
    let address = cluster.settings(0).listen;
    let ends_at = async || {
        cluster
            .counter(0, "hansa_certificate_expires_seconds", "")
            .await
    };
    let first = ends_at().await;

    let key = authority.path().join("node-0.key");
    let kept = fs::read(&key).unwrap();
    fs::copy(authority.path().join("node-1.key"), &key).unwrap();
    // The node does not report that it has checked and ignored the files, so wait for two checks.
    tokio::time::sleep(2 * CERTS_LOOKED_AT).await;
    assert!(channel(authority.path(), "user", address).await.is_ok());
    assert_eq!(ends_at().await, first);
    fs::write(&key, kept).unwrap();

    authority.make("node-0", Kind::Node, "node-0", CLUSTER, 60);
    let begun = Instant::now();
    while ends_at().await == first {
        assert!(begun.elapsed() < PATIENCE, "the new one is not taken");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(channel(authority.path(), "user", address).await.is_ok());
    cluster.stop_all().await;
}

/// A client must still connect quickly after other connections have sent nothing, or have sent an invalid TLS handshake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_handshakes_do_not_delay_other_clients() {
    const BROKEN: u64 = 10_000;
    // Twice this number fits in the listener's accept queue of 128. If the queue overflows, TCP retries the connection only after a second.
    const AT_ONCE: u64 = 60;
    let authority = certificates();
    let mut cluster = secured(1, authority.path().to_owned());
    let address = cluster.settings(0).listen;
    let failed = async || {
        let label = "outcome=\"failed\"";
        cluster.counter(0, "hansa_handshakes_total", label).await
    };
    // This request also waits until the node has started to accept connections.
    assert_eq!(failed().await, 0);
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    let mut breaking = JoinSet::new();
    for number in 0..BROKEN {
        if breaking.len() as u64 >= AT_ONCE {
            breaking.join_next().await.unwrap().unwrap();
        }
        breaking.spawn(async move {
            let mut stream = TcpStream::connect(address).await.unwrap();
            // Send an invalid TLS record. Ignore errors, because the node may have closed the connection already.
            let _ = stream.write_all(&[0x16, 3, 1, 0, 4, 9, 9, 9, 9]).await;
            // Wait until the node has closed the connection, except in the last batch, with which the real client competes.
            if number < BROKEN - AT_ONCE {
                let _ = stream.shutdown().await;
                let mut alert = Vec::new();
                let closed = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut alert)).await;
                assert!(closed.is_ok(), "the node keeps a broken connection open");
            }
        });
    }
    while breaking.join_next().await.is_some() {}
    let begun = Instant::now();
    let channel = channel(authority.path(), "user", address).await.unwrap();
    let taken = begun.elapsed();
    assert!(
        taken < Duration::from_secs(5),
        "as long as a silent one may take: {taken:?}"
    );
    drop(channel);
    while failed().await < BROKEN {
        assert!(begun.elapsed() < PATIENCE, "{} failed", failed().await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    drop(silent);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_counts_a_transaction_once_in_each_keyspace() {
    let authority = certificates();
    let mut cluster = secured(1, authority.path().to_owned());
    let user = channel(authority.path(), "user", cluster.settings(0).listen).await;
    let item = |(keyspace, key): (&str, &'static str)| v1::TransactItem {
        keyspace: keyspace.to_owned(),
        key: key.into(),
        field: (keyspace == "map").then(|| v1::Field {
            of: Some(v1::field::Of::Register("name".into())),
        }),
        read: true,
        ..v1::TransactItem::default()
    };
    let items = [("things", "a"), ("map", "a"), ("things", "b"), ("map", "b")]
        .map(item)
        .into();
    let request = v1::TransactRequest {
        items,
        ..v1::TransactRequest::default()
    };
    KvClient::new(user.unwrap())
        .transact(request)
        .await
        .unwrap();
    cluster.stop_all().await;
    let files = fs::read_dir(cluster.settings(0).data_dir.join("audit")).unwrap();
    let log: String = files
        .map(|it| fs::read_to_string(it.unwrap().path()).unwrap())
        .collect();
    for keyspace in ["things", "map"] {
        let line = format!(r#""did":"transact","keyspace":"{keyspace}","outcome":"ok","count":1,"#);
        assert!(log.contains(&line), "{log}");
    }
}
