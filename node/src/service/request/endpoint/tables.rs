//! An endpoint's tables as seen by the rest of the node: the status reports and the web console.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::http::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{Client, LocalNode};
use crate::access::Credentials;
use crate::access::grant::{Need, Verb};
use crate::failure::Failure;
use crate::service::Service;

/// A protection that a table's settings request, and that only the cluster can provide.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Claim {
    /// Encryption at rest.
    Encryption,
    /// Restoring to a time.
    Recovery,
}

/// The tables of an endpoint.
pub trait Tables: Send + Sync {
    /// The keyspaces that hold tables or their definitions, as far as this node knows.
    fn keyspaces(&self) -> BTreeSet<String>;

    /// The claims of the tables that this node knows, each with the table's keyspace.
    fn claims(&self) -> BTreeSet<(String, Claim)>;

    /// Runs an operation for a user of the web console. The request and the response are JSON, as in the endpoint's protocol.
    fn serve_console(
        self: Arc<Self>,
        client: Client,
        operation: String,
        body: Bytes,
    ) -> BoxFuture<'static, Response<Vec<u8>>>;
}

impl LocalNode {
    /// Registers the node's only endpoint.
    pub(crate) fn register(&self, tables: Arc<dyn Tables>) {
        self.0
            .requests
            .tables
            .get_or_init(|| Arc::downgrade(&tables));
    }
}

impl Service {
    fn endpoint_tables(&self) -> Option<Arc<dyn Tables>> {
        self.requests.tables.get()?.upgrade()
    }

    /// The keyspaces that the endpoint's tables use. The list is empty on a node without an endpoint.
    pub(in crate::service) fn table_keyspaces(&self) -> Vec<String> {
        let tables = self.endpoint_tables();
        tables.into_iter().flat_map(|it| it.keyspaces()).collect()
    }

    /// The claims of the endpoint's tables. The set is empty on a node without an endpoint.
    pub(in crate::service) fn table_claims(&self) -> BTreeSet<(String, Claim)> {
        let tables = self.endpoint_tables();
        tables.map(|it| it.claims()).unwrap_or_default()
    }

    /// Passes an operation of the web console to the endpoint, which authorizes it like any other request.
    pub(crate) async fn serve_table_operation(
        &self,
        shown: &Credentials,
        operation: String,
        body: Bytes,
    ) -> Result<Response<Vec<u8>>, Failure> {
        let principal = self.identify(shown).await;
        self.require(&principal, "authenticate", Need::to(Verb::Status))?;
        let tables = self.endpoint_tables().ok_or_else(|| {
            Failure::not_served(
                "this node does not serve the DynamoDB API; open the console of a node that has the setting `dynamodb_listen`",
            )
        })?;
        Ok(tables
            .serve_console(Client(principal), operation, body)
            .await)
    }
}
