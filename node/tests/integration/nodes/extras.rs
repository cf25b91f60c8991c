//! The test helpers for nodes and clients that the `end_to_end` target does not need. `support.rs` has the shared helpers.

use hansa_node::server::Listeners;
use hansa_node::settings::Settings;
use hansa_proto::v1::{self, Level, StatusRequest};
use tonic::Status;

use super::support::{Client, Cluster, KEYSPACE, Running, options};

/// Every level a client can ask for.
pub(crate) const LEVELS: [Level; 3] = [Level::Eventual, Level::Session, Level::Strong];

/// Starts a node, waits until it answers, and stops it.
pub(crate) async fn serve_briefly(settings: Settings) {
    let listeners = Listeners::open(&settings).unwrap();
    let address = listeners.client_address().unwrap().to_string();
    let node = Running::start(settings, listeners);
    let mut client = Client::connect(&address).await;
    client.admin.status(StatusRequest {}).await.unwrap();
    node.stop().await.unwrap();
}

impl Running {
    /// Aborts the node's tasks, so writes that have not reached the store are lost. The process survives, so
    /// the engine's buffers are not lost. The store's own tests cover killing a process.
    pub(crate) async fn abort(self) {
        self.served.abort();
        assert!(self.served.await.is_err(), "it had ended by itself");
    }
}

impl Cluster {
    /// Drops one node's tasks.
    pub(crate) async fn abort(&mut self, number: usize) {
        if let Some(node) = self.nodes[number].take() {
            node.abort().await;
        }
    }
}

impl Client {
    /// Writes the registers of several sort keys under one key, all or none.
    pub(crate) async fn put_all(&mut self, key: &str, all: &[(&str, i64)]) -> Result<(), Status> {
        let change = |(sort, value): &(&str, i64)| v1::AtomicChange {
            sort: (*sort).to_owned().into(),
            change: Some(v1::atomic_change::Change::Put(value.to_string().into())),
        };
        let request = v1::AtomicRequest {
            keyspace: KEYSPACE.to_owned(),
            key: key.to_owned().into(),
            changes: all.iter().map(change).collect(),
            options: options(Level::Eventual, &[]),
            ..v1::AtomicRequest::default()
        };
        self.kv.atomic(request).await.map(|_| ())
    }

    /// Scans one page of the registers under a partition key, and parses their values as numbers.
    pub(crate) async fn all_under(&mut self, key: &str) -> Result<Vec<i64>, Status> {
        let request = v1::ScanRequest {
            keyspace: KEYSPACE.to_owned(),
            key: key.to_owned().into(),
            options: options(Level::Eventual, &[]),
            ..v1::ScanRequest::default()
        };
        let number = |row: v1::ScanRow| match row.content {
            Some(v1::scan_row::Content::Value(value)) => {
                str::from_utf8(&value).unwrap().parse().unwrap()
            }
            other => panic!("no register: {other:?}"),
        };
        let page = self.kv.scan(request).await?.into_inner();
        Ok(page.rows.into_iter().map(number).collect())
    }
}
