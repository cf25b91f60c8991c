//! The context of one request, and its response.

mod response;

use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_node::access::Verb;
use hansa_node::endpoint::{Admitted, Client, Failure, LocalNode};
use hansa_proto::v1::{Level, ReplyHeader, RequestOptions};
use http::StatusCode;

pub(crate) use self::response::Response;
use crate::audit::Trail;
use crate::catalog::Catalog;
use crate::constraints::{ACCOUNT, table_name};
use crate::error::{Error, Result, outcome};
use crate::lock::lock;
use crate::memory::Memory;
use crate::native::{Native, at};
use crate::protection::ClusterProtection;
use crate::retries::{Attempt, Rejections, WriteId};
use crate::table::Table;
use crate::write::Writers;

/// The state that all requests share.
pub(crate) struct Service {
    pub(crate) node: LocalNode,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) writers: Arc<Writers>,
    pub(crate) started: Instant,
    pub(crate) rejections: Rejections,
    pub(crate) protection: ClusterProtection,
}

pub(crate) struct Call<'a> {
    pub(crate) service: &'a Service,
    pub(crate) client: Client,
    pub(crate) trail: Trail<'a>,
    pub(crate) native: Native,
    pub(crate) memory: Arc<Memory>,
    pub(crate) attempt: Attempt,
    /// The ID of a write from an SDK.
    pub(crate) id: Option<WriteId>,
    /// The AWS region for which the client has signed. ARNs repeat it, so they are the same on every node.
    pub(crate) region: &'a str,
    pub(crate) host: &'a str,
    /// The level and the session of the reads that do not have `ConsistentRead`.
    pub(crate) reads: RequestOptions,
    /// The level and the session token of each native operation on items.
    pub(crate) served: Mutex<Vec<(Level, Bytes)>>,
}

fn about(table: &Table, mut failure: Failure) -> Error {
    failure.message = format!("Table {}: {}", table.name, failure.message);
    failure.into()
}

/// Records the outcome of an admitted item, and returns it.
pub(crate) fn end<T>(admitted: Admitted, result: Result<T>) -> Result<T> {
    admitted.end(outcome(&result));
    result
}

/// Converts the result of a request to a response without headers.
pub(crate) fn http_response(served: Result<Vec<u8>>) -> http::Response<Vec<u8>> {
    let error = match served {
        Ok(json) => return http::Response::new(json),
        Err(error) => error,
    };
    let mut response = http::Response::new(error.to_json());
    *response.status_mut() =
        StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

impl<'a> Call<'a> {
    /// Begins the audit record and the time limit of a request. The call has no retries and no session until the caller sets them.
    pub(crate) fn begin(
        service: &'a Service,
        client: Client,
        target: &str,
        region: &'a str,
    ) -> Result<Call<'a>> {
        let node = &service.node;
        let trail = Trail::new(node, &client, target);
        node.check_serving()
            .inspect_err(|it| trail.end(it.reason))?;
        let memory = Arc::new(Memory::new(node, &client));
        Ok(Call {
            service,
            trail,
            native: Native {
                client: Some(client.clone()),
                memory: Some(Arc::clone(&memory)),
                ..Native::new(node)
            },
            memory,
            client,
            attempt: Attempt::ONLY,
            id: None,
            region,
            host: "",
            reads: at(Level::Eventual),
            served: Mutex::default(),
        })
    }

    /// Looks up a table for a request on items. `name` is the parameter `TableName`.
    pub(crate) async fn table(
        &self,
        name: Option<&str>,
        is_consistent: bool,
    ) -> Result<Arc<Table>> {
        let (catalog, name) = (&self.service.catalog, table_name(name)?);
        let found = catalog.table(&self.native, name, is_consistent).await;
        self.check_visible(name, found, is_consistent)
    }

    /// Looks up a table in any state.
    pub(crate) async fn definition(&self, name: Option<&str>) -> Result<Arc<Table>> {
        let name = table_name(name)?;
        let found = self.service.catalog.describe(&self.native, name).await;
        self.check_visible(name, found, false)
    }

    pub(crate) fn is_visible(&self, table: &Table) -> bool {
        self.service.node.is_visible(
            &self.client,
            &table.keyspace,
            table.granted_prefix().as_bytes(),
        )
    }

    /// Notes the result of a lookup for the audit log. Rejects a client without any permission for the table, before a validation error
    /// can reveal its schema.
    fn check_visible(
        &self,
        name: &str,
        found: Result<Arc<Table>>,
        is_consistent: bool,
    ) -> Result<Arc<Table>> {
        self.trail.note(name, found.as_ref().ok());
        let (table, operation) = (found?, self.trail.operation);
        if self.is_visible(&table) {
            return Ok(table);
        }
        if operation.is_on_items {
            let level = self.read_options(is_consistent).level();
            self.admit(&table, operation.command, level, &[operation.verb])?;
        } else {
            let prefix = table.granted_prefix();
            self.service
                .node
                .permit(&self.client, operation.verb, &table.keyspace, &prefix)
                .map_err(|it| about(&table, it))?;
        }
        Ok(table)
    }

    /// Authorizes and rate-limits one item. `command` is the native command under which it is counted.
    pub(crate) fn admit(
        &self,
        table: &Table,
        command: &'static str,
        level: Level,
        verbs: &[Verb],
    ) -> Result<Admitted> {
        let prefix = table.granted_prefix();
        let admitted = self.service.node.admit(
            &self.client,
            command,
            self.trail.delegate(table),
            level,
            &table.keyspace,
            prefix.as_bytes(),
            verbs,
        );
        admitted.map_err(|it| about(table, it))
    }

    /// Authorizes and audits a change of a table's definition.
    pub(crate) async fn administer(
        &self,
        action: &'static str,
        table: &Table,
        change: BoxFuture<'_, Result<Table>>,
    ) -> Result<Table> {
        let mut result = Err(Error::timed_out());
        let work = async {
            result = change.await;
            outcome(&result)
        };
        self.service
            .node
            .administer(
                &self.client,
                action,
                self.trail.delegate(table),
                &table.keyspace,
                &table.granted_prefix(),
                work.boxed(),
            )
            .await
            .map_err(|it| about(table, it))?;
        result
    }

    /// Authorizes, audits and stores a change of an existing table. Returns the new definition.
    pub(crate) async fn edit(
        &self,
        action: &'static str,
        table: &Table,
        change: &(dyn Fn(&mut Table) -> Result<()> + Sync),
    ) -> Result<Table> {
        self.administer(
            action,
            table,
            self.service
                .catalog
                .edit(&self.native, table, change)
                .boxed(),
        )
        .await
    }

    pub(crate) fn read_options(&self, is_consistent: bool) -> RequestOptions {
        match is_consistent {
            true => at(Level::Strong),
            false => self.reads.clone(),
        }
    }

    pub(crate) fn note(&self, header: &ReplyHeader) {
        lock(&self.served).push((header.level(), header.session_token.clone()));
    }

    pub(crate) fn arn(&self, table: &Table) -> String {
        format!(
            "arn:aws:dynamodb:{}:{ACCOUNT}:table/{}",
            self.region, table.name
        )
    }
}

/// Removes the `null` members of an object, because DynamoDB omits them.
pub(crate) fn without_nulls(mut object: serde_json::Value) -> serde_json::Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, it| !it.is_null());
    }
    object
}
