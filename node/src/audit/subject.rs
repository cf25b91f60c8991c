//! The operation and the table that the log records for a request of the DynamoDB API.

use std::sync::Arc;

/// An operation of an endpoint, and its table.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct AuditSubject {
    pub(super) operation: &'static str,
    pub(super) table: Option<Arc<str>>,
    /// Whether the table was not found, so that a client can have chosen any name.
    pub(super) is_missing: bool,
}

impl AuditSubject {
    /// An operation without a table.
    pub fn new(operation: &'static str) -> AuditSubject {
        AuditSubject {
            operation,
            table: None,
            is_missing: false,
        }
    }

    /// An operation on a table, whose name must be validated. The log limits the lines for tables that do not exist.
    pub fn of_table(operation: &'static str, table: &str, is_missing: bool) -> AuditSubject {
        AuditSubject {
            operation,
            table: Some(table.into()),
            is_missing,
        }
    }
}
