//! Runs the two nodes of a *fixture*, the saved data directories of an old cluster, in this process. Also formats all their rows as text.

use std::fmt::Write as _;
use std::path::Path;

use hansa_node::server::{self, Listeners, ServeError};
use hansa_node::settings::{Settings, TopologySpec};
use hansa_node::store::Engine;
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::get_reply::Content;
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::{GetRequest, Level, RequestOptions, ScanRequest, ScanRow, StatusRequest};
pub(crate) use hansa_test_support::eventually as until;
use hansa_test_support::loopback_host;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

/// The nodes whose data is in the fixture: a majority of the three.
pub(crate) const KEPT: [&str; 2] = ["a", "b"];

/// One keyspace of each type, named after the type, and the strong-only keyspace `locks`.
pub(crate) const KEYSPACES: [&str; 9] = [
    "register", "locks", "counter", "quota", "set", "distinct", "multi", "map", "bundle",
];

/// How many times a long value repeats its prefix.
pub(crate) const REPEATED: usize = 600;

pub(crate) const TOPOLOGY: &str = include_str!("../../stored/topology.toml");

/// The sender that stops a node, and the node's task.
pub(crate) type Running = (oneshot::Sender<()>, JoinHandle<Result<(), ServeError>>);

/// The settings of one of the [`KEPT`] nodes, whose data directories are in `dir`. All nodes have fixed ports on `host`.
pub(crate) fn settings(dir: &Path, engine: Engine, host: &str, node: usize) -> Settings {
    let topology = TopologySpec::from_text(Path::new("topology.toml"), TOPOLOGY)
        .unwrap()
        .topology;
    let mut settings = Settings::new(KEPT[node], dir.join(KEPT[node]), topology).unwrap();
    let peer_address = |node: usize| format!("{host}:{}", 21901 + node);
    settings.listen = format!("{host}:{}", 21911 + node).parse().unwrap();
    settings.peer_listen = peer_address(node).parse().unwrap();
    settings.metrics_listen = None;
    settings.engine = engine;
    let names = settings.topology.nodes().map(|(_, it)| it.name.clone());
    settings.dial = names.zip((0..).map(peer_address)).collect();
    settings
}

/// Starts a node, and waits until it answers.
pub(crate) async fn start(settings: Settings) -> Running {
    let (address, listeners) = (settings.listen.to_string(), Listeners::open(&settings));
    let (stop, stopped) = oneshot::channel();
    let shutdown = async { drop(stopped.await) };
    let mut served = tokio::spawn(server::run(settings, listeners.unwrap(), shutdown));
    tokio::select! {
        _ = until(async || levels(&address).await) => (stop, served),
        ended = &mut served => panic!("the node did not start: {ended:?}"),
    }
}

pub(crate) async fn stop((stop, served): Running) {
    let _ = stop.send(());
    served.await.unwrap().unwrap();
}

/// Running nodes.
pub(crate) struct Nodes {
    /// The nodes' client addresses.
    pub(crate) addresses: Vec<String>,
    running: Vec<Running>,
}

impl Nodes {
    /// Starts the nodes whose data directories are in `dir`, and waits until they vote.
    pub(crate) async fn start(dir: &Path, engine: Engine) -> Nodes {
        let (host, mut addresses, mut running) = (loopback_host(), Vec::new(), Vec::new());
        for node in 0..KEPT.len() {
            let settings = settings(dir, engine, &host, node);
            addresses.push(settings.listen.to_string());
            running.push(start(settings).await);
        }
        for address in &addresses {
            is_ready(address).await;
        }
        Nodes { addresses, running }
    }

    /// Stops the nodes one after the other.
    pub(crate) async fn stop(self) {
        for node in self.running {
            stop(node).await;
        }
    }
}

/// The levels that the node at this address serves, if it answers.
pub(crate) async fn levels(address: &str) -> Result<Vec<String>, String> {
    let admin = AdminClient::connect(format!("http://{address}")).await;
    let mut admin = admin.map_err(|it| format!("{address}: {it}"))?;
    let status = admin.status(StatusRequest {}).await;
    Ok(status
        .map_err(|it| format!("{address}: {it}"))?
        .into_inner()
        .levels)
}

/// Waits until the node at this address serves `strong`.
pub(crate) async fn is_ready(address: &str) {
    until(async || {
        let levels = levels(address).await?;
        let is_strong = levels.iter().any(|it| it == "strong");
        is_strong
            .then_some(())
            .ok_or(format!("{address}: {levels:?}"))
    })
    .await;
}

pub(crate) fn options(level: Level) -> Option<RequestOptions> {
    Some(RequestOptions {
        level: level.into(),
        deadline_ms: 20_000,
        ..RequestOptions::default()
    })
}

/// Reads all rows of all keyspaces at this level, and returns them in order, one per line.
pub(crate) async fn rows(kv: &mut KvClient<Channel>, level: Level) -> String {
    let mut lines = Vec::new();
    // List the keys at level session instead of strong, because the releases that wrote the oldest fixtures have no strong scans.
    let pages = match level {
        Level::Strong => Level::Session,
        level => level,
    };
    for keyspace in KEYSPACES {
        let mut page = ScanRequest {
            keyspace: keyspace.to_owned(),
            options: options(pages),
            ..ScanRequest::default()
        };
        loop {
            let reply = kv.scan(page.clone()).await.unwrap().into_inner();
            for row in reply.rows {
                lines.push(read(kv, keyspace, row, level).await);
            }
            if reply.next_page_token.is_empty() {
                break;
            }
            page.page_token = reply.next_page_token;
        }
    }
    lines.sort();
    lines.concat()
}

async fn read(kv: &mut KvClient<Channel>, keyspace: &str, row: ScanRow, level: Level) -> String {
    let mut line = format!(
        "{keyspace} {}/{}",
        row.key.escape_ascii(),
        row.sort.escape_ascii()
    );
    if let Some(element) = &row.element {
        let _ = write!(line, " element {}", element.escape_ascii());
    }
    if let Some(of) = row.field.as_ref().and_then(|field| field.of.as_ref()) {
        let _ = write!(line, " field {of:?}");
    }
    let get = GetRequest {
        keyspace: keyspace.to_owned(),
        key: row.key,
        sort: row.sort,
        element: row.element,
        options: options(level),
        field: row.field,
    };
    let got = kv.get(get).await.unwrap().into_inner();
    assert!(got.found, "{line}: it is in a page and not there");
    match got.content {
        Some(Content::Value(value)) if value.len() > REPEATED => {
            let beginning = &value[..value.len() / REPEATED];
            assert!(beginning.repeat(REPEATED) == value, "{line} is not whole");
            let _ = write!(line, " = {REPEATED} times [{}]", beginning.escape_ascii());
        }
        Some(Content::Value(value)) => {
            let _ = write!(line, " = {}", value.escape_ascii());
        }
        Some(Content::Total(total)) => {
            let _ = write!(line, " = {total}");
        }
        Some(Content::Siblings(mut siblings)) => {
            siblings.values.sort();
            for value in siblings.values {
                let _ = write!(line, " | {}", value.escape_ascii());
            }
        }
        None => {}
    }
    if got.expires_at_ms > 0 {
        let _ = write!(line, " until {}", got.expires_at_ms);
    }
    line + "\n"
}
