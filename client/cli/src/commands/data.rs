//! Commands that read, write, stream and back up data.
//!
//! A *keyspace* is similar to a table, and has one value type. A *row* is identified by a partition key and an optional
//! sort key. See `docs/concepts/data-model.md`.
//!
//! Reading order:
//!
//! 1. `kv/`: reads, writes, scans, import and export.
//! 2. `changes.rs`: change streams, printed one change per line.
//! 3. `consumer.rs`: named consumers, whose position in a change stream the cluster stores.
//! 4. `conflicts.rs`: register values that were overwritten by concurrent writes.
//! 5. `audience.rs`: the size of the overlap between two sets.
//! 6. `backup/`: creating, verifying and restoring backups.
//! 7. `index/`: secondary indexes, which find rows by fields of their values.
//! 8. `fields.rs`: the option `--fields`, which reads and streams share.
//! 9. `dynamodb/`: setting up the DynamoDB API, and importing DynamoDB's exports.

pub(crate) mod audience;
pub(crate) mod backup;
pub(crate) mod changes;
pub(crate) mod conflicts;
pub(crate) mod consumer;
pub(crate) mod dynamodb;
mod fields;
pub(crate) mod index;
pub(crate) mod kv;
