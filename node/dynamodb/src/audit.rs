//! Records every request in the audit log, under its operation and its tables.
//!
//! The node records each item that is admitted, and each change of a definition. A request's [`Trail`] records the rest: descriptions,
//! lists, and the requests that fail before they get that far.

use std::sync::{Arc, Mutex};

use hansa_node::access::Verb;
use hansa_node::endpoint::{AuditSubject, Client, LocalNode};

use crate::lock::lock;
use crate::table::Table;

pub(crate) struct Operation {
    name: &'static str,
    /// The field `did` of the audit log. For an operation on items, it is a native command.
    pub(crate) command: &'static str,
    /// The permission that a rejection names if the client has none for the table.
    pub(crate) verb: Verb,
    pub(crate) is_on_items: bool,
}

const fn on_items(name: &'static str, command: &'static str, verb: Verb) -> Operation {
    Operation {
        name,
        command,
        verb,
        is_on_items: true,
    }
}

const fn change(name: &'static str, command: &'static str) -> Operation {
    Operation {
        name,
        command,
        verb: Verb::Tables,
        is_on_items: false,
    }
}

const fn description(name: &'static str, command: &'static str) -> Operation {
    Operation {
        name,
        command,
        verb: Verb::Get,
        is_on_items: false,
    }
}

static OPERATIONS: [Operation; 29] = [
    on_items("GetItem", "get", Verb::Get),
    on_items("PutItem", "put", Verb::Put),
    on_items("UpdateItem", "put", Verb::Put),
    on_items("DeleteItem", "delete", Verb::Delete),
    on_items("Query", "scan", Verb::Scan),
    on_items("Scan", "scan", Verb::Scan),
    on_items("BatchGetItem", "get", Verb::Get),
    on_items("BatchWriteItem", "batch_write", Verb::Put),
    on_items("TransactGetItems", "transact", Verb::Get),
    on_items("TransactWriteItems", "transact", Verb::Put),
    on_items("GetRecords", "changes", Verb::Scan),
    change("CreateTable", "create_table"),
    change("UpdateTable", "update_table"),
    change("DeleteTable", "delete_table"),
    change("UpdateTimeToLive", "update_table"),
    change("UpdateContinuousBackups", "update_table"),
    change("TagResource", "update_table"),
    change("UntagResource", "update_table"),
    description("ListTables", "list_tables"),
    description("DescribeTable", "describe_table"),
    description("DescribeTimeToLive", "describe_table"),
    description("DescribeContinuousBackups", "describe_table"),
    description("ListTagsOfResource", "describe_table"),
    description("ListStreams", "list_streams"),
    description("DescribeStream", "describe_stream"),
    description("GetShardIterator", "describe_stream"),
    description("DescribeEndpoints", "describe_service"),
    description("DescribeLimits", "describe_service"),
    description("DescribeKey", "describe_service"),
];

/// Stands for an operation without a handler.
static UNKNOWN: Operation = description("Unknown", "unknown");

/// Whether the request with this value of the header `X-Amz-Target` can change anything.
pub(crate) fn is_write(target: &str) -> bool {
    matches!(
        Operation::of(target).verb,
        Verb::Put | Verb::Delete | Verb::Tables
    )
}

impl Operation {
    /// Looks up the value of the header `X-Amz-Target`.
    fn of(target: &str) -> &'static Operation {
        let name = target.split_once('.').map_or("", |it| it.1);
        OPERATIONS
            .iter()
            .find(|it| it.name == name)
            .unwrap_or(&UNKNOWN)
    }
}

/// A table that a request has named.
struct NamedTable {
    /// The table, or only its name if it was not found.
    lookup: Result<Arc<Table>, String>,
    is_recorded: bool,
}

impl NamedTable {
    fn name(&self) -> &str {
        match &self.lookup {
            Ok(table) => &table.name,
            Err(name) => name,
        }
    }
}

/// The audit record of one request. Dropping it counts the request for each table for which the node has not recorded it.
pub(crate) struct Trail<'a> {
    node: &'a LocalNode,
    client: Client,
    pub(crate) operation: &'static Operation,
    tables: Mutex<Vec<NamedTable>>,
    outcome: Mutex<&'static str>,
}

impl<'a> Trail<'a> {
    pub(crate) fn new(node: &'a LocalNode, client: &Client, target: &str) -> Trail<'a> {
        Trail {
            node,
            client: client.clone(),
            operation: Operation::of(target),
            tables: Mutex::default(),
            outcome: Mutex::new("abandoned"),
        }
    }

    /// Notes that the request names a table. `name` must be validated.
    pub(crate) fn note(&self, name: &str, found: Option<&Arc<Table>>) {
        let mut tables = lock(&self.tables);
        if tables.iter().all(|it| it.name() != name) {
            tables.push(NamedTable {
                lookup: found.cloned().ok_or_else(|| name.to_owned()),
                is_recorded: false,
            });
        }
    }

    /// Leaves the record for a table to the node, and returns the subject of that record.
    pub(crate) fn delegate(&self, table: &Table) -> AuditSubject {
        let mut tables = lock(&self.tables);
        let named = tables.iter_mut().find(|it| it.name() == table.name);
        let is_missing = named.as_ref().is_none_or(|it| it.lookup.is_err());
        match named {
            Some(named) => named.is_recorded = true,
            None => tables.push(NamedTable {
                lookup: Err(table.name.clone()),
                is_recorded: true,
            }),
        }
        AuditSubject::of_table(self.operation.name, &table.name, is_missing)
    }

    /// Sets the request's outcome: `ok`, or the reason of an error.
    pub(crate) fn end(&self, outcome: &'static str) {
        *lock(&self.outcome) = outcome;
    }
}

impl Drop for Trail<'_> {
    fn drop(&mut self) {
        let (tables, outcome) = (lock(&self.tables), *lock(&self.outcome));
        let (operation, command) = (self.operation.name, self.operation.command);
        if tables.is_empty() {
            let subject = AuditSubject::new(operation);
            self.node
                .audit(&self.client, command, None, &subject, outcome);
        }
        for table in tables.iter().filter(|it| !it.is_recorded) {
            let keyspace = table.lookup.as_ref().ok().map(|it| it.keyspace.as_str());
            let subject = AuditSubject::of_table(operation, table.name(), keyspace.is_none());
            self.node
                .audit(&self.client, command, keyspace, &subject, outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn audit_log_names_exactly_the_operations_that_have_a_handler() {
        let handled: BTreeSet<&str> = include_str!("operations.rs")
            .lines()
            .filter_map(|it| it.trim().strip_prefix('"')?.split_once("\" => handle!"))
            .map(|it| it.0)
            .collect();
        assert_eq!(
            handled,
            BTreeSet::from_iter(OPERATIONS.iter().map(|it| it.name))
        );
    }
}
