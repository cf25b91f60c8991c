//! Tests that a node learns from its peers which keyspaces a continuous backup reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::Response;
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hansa_backup::tables::CATALOG;
use hansa_node::endpoint::{self, Claim, Endpoint, EndpointBody, LocalNode, Tables};
use hansa_node::server::Listeners;
use hansa_node::store::Engine;
use hansa_proto::v1::{ReadLogRequest, StatusRequest};

use crate::nodes::support::{Client, KEYSPACE, Running, settings, until};

/// An endpoint with one table that reports point-in-time recovery.
struct RecoverableTable;

impl Tables for RecoverableTable {
    fn keyspaces(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn claims(&self) -> BTreeSet<(String, Claim)> {
        BTreeSet::from([(KEYSPACE.to_owned(), Claim::Recovery)])
    }

    fn serve_console(
        self: Arc<Self>,
        _: endpoint::Client,
        _: String,
        _: Bytes,
    ) -> BoxFuture<'static, Response<Vec<u8>>> {
        unreachable!("the test does not use the console")
    }
}

impl Endpoint for RecoverableTable {
    fn respond<'a>(
        &'a self,
        _: &'a Parts,
        _: EndpointBody<'a>,
    ) -> BoxFuture<'a, Response<Vec<u8>>> {
        unreachable!("the test sends no request to the endpoint")
    }
}

fn start_endpoint(_: LocalNode) -> Arc<dyn Endpoint> {
    Arc::new(RecoverableTable)
}

/// Waits until a node has this many warnings about missing backups.
async fn wait_for_warnings(client: &Client, expected: usize) {
    until(async || {
        let status = client.admin.clone().status(StatusRequest {}).await;
        let mut warnings = status
            .map_err(|it| it.to_string())?
            .into_inner()
            .table_warnings;
        warnings.retain(|it| it.contains("no continuous backup"));
        match warnings.len() == expected {
            true => Ok(()),
            false => Err(format!("the warnings are {warnings:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_warning_ends_when_a_backup_reads_from_a_peer() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let bound = [0, 1].map(|number: usize| {
        let mut own = settings(2, number, dirs[number].path(), Engine::Memory);
        let mut catalog = own.topology.keyspaces[0].clone();
        CATALOG.clone_into(&mut catalog.name);
        own.topology.keyspaces.push(catalog);
        own.dynamodb_listen = Some(own.listen);
        let mut listeners = Listeners::open(&own).unwrap();
        listeners.open_dynamodb(&own, start_endpoint).unwrap();
        (own, listeners)
    });
    let dial = bound.each_ref().map(|(own, listeners)| {
        let address = listeners.peer_address().unwrap();
        (own.node.clone(), address.to_string())
    });
    let (mut clients, mut nodes) = (Vec::new(), Vec::new());
    for (mut own, listeners) in bound {
        own.dial = dial.clone().into();
        let address = listeners.client_address().unwrap().to_string();
        clients.push(Client::connect(&address).await);
        nodes.push(Running::start(own, listeners));
    }

    wait_for_warnings(&clients[0], 1).await;
    for keyspace in [KEYSPACE, CATALOG] {
        let request = ReadLogRequest {
            keyspace: keyspace.to_owned(),
            ..ReadLogRequest::default()
        };
        until(async || clients[1].admin.clone().read_log(request.clone()).await).await;
    }
    wait_for_warnings(&clients[0], 0).await;
    for node in nodes {
        node.stop().await.unwrap();
    }
}
