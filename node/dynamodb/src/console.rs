//! Serves the node's own view of the tables: the requests of the web console, and the keyspaces and claims for the status reports.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_node::endpoint::{Claim, Client, Tables};
use http::Response;

use crate::call::{Call, Service, http_response};
use crate::catalog::rows;
use crate::error::{Result, ensure, invalid};
use crate::operations;
use crate::table::Status;

/// The operations that the console needs. Some others depend on the region of a signature, which the console does not have.
const OPERATIONS: [&str; 8] = [
    "ListTables",
    "DescribeTable",
    "Scan",
    "Query",
    "GetItem",
    "PutItem",
    "UpdateItem",
    "DeleteItem",
];

impl Tables for Service {
    fn keyspaces(&self) -> BTreeSet<String> {
        if self.node.keyspace(rows::KEYSPACE).is_err() {
            return BTreeSet::new();
        }
        let tables = self.catalog.known_tables();
        let live = tables.iter().filter(|it| it.status != Status::Deleting);
        let used: BTreeSet<&str> = live
            .map(|it| it.keyspace.as_str())
            .chain([rows::KEYSPACE])
            .collect();
        used.into_iter().map(str::to_owned).collect()
    }

    fn claims(&self) -> BTreeSet<(String, Claim)> {
        let (tables, mut claims) = (self.catalog.known_tables(), BTreeSet::new());
        for table in tables.iter().filter(|it| it.status != Status::Deleting) {
            if table.requests_encryption() {
                claims.insert((table.keyspace.clone(), Claim::Encryption));
            }
            if table.requests_recovery() {
                claims.insert((table.keyspace.clone(), Claim::Recovery));
            }
        }
        claims
    }

    fn serve_console(
        self: Arc<Self>,
        client: Client,
        operation: String,
        body: Bytes,
    ) -> BoxFuture<'static, Response<Vec<u8>>> {
        async move { http_response(self.run_for_console(client, &operation, &body).await) }.boxed()
    }
}

impl Service {
    async fn run_for_console(
        &self,
        client: Client,
        operation: &str,
        body: &[u8],
    ) -> Result<Vec<u8>> {
        ensure!(
            OPERATIONS.contains(&operation),
            invalid(
                "The console does not have this operation; send it to the port of the DynamoDB API"
            )
        );
        let target = format!("DynamoDB_20120810.{operation}");
        let (handler, region) = (operations::handler(&target)?, self.node.region());
        let call = Call::begin(self, client, &target, &region)?;
        handler.run(&call, body).await
    }
}
