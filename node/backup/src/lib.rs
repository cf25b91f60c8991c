//! The format of Hansa's backups. The node, the `hansa` command and `hansa-sink` share this crate.
//!
//! A *page* is a batch of rows, or of logged changes, that a node has encoded. A backup stores the pages of each shard in
//! one file. This crate encodes and decodes those files, but leaves it to the caller to store them.
//!
//! # Reading order
//!
//! 1. [`page`]: pages of rows.
//! 2. [`log`]: pages of logged changes, which a continuous backup stores between its full backups.
//! 3. [`mod@format`]: the files of a backup and their checksums.
//! 4. [`encryption`]: the optional encryption of pages.
//! 5. [`provider`] and [`cipher`]: key providers and the cipher. A node also encrypts its store with them.
//! 6. [`undecided`]: strong writes that replicas have accepted, when a shard is read from all of its replicas.
//! 7. [`selection`]: the keyspaces that a backup contains.
//! 8. [`subjects`]: copying the encryption keys of data subjects (partition keys that are each encrypted with their own key).
//!    No backup contains these keys.
//! 9. [`indexes`]: the definitions of secondary indexes.
//! 10. `predecessor`: the record that tells a cluster which keyspace a restore replaces. `earlier` has that keyspace's own restores.
//! 11. `counts`: the results of reading restored rows back.
//! 12. `tables`: the catalog of DynamoDB tables.

pub mod cipher;
pub mod counts;
pub mod earlier;
pub mod encryption;
pub mod format;
pub mod indexes;
pub mod log;
pub mod page;
pub mod predecessor;
pub mod provider;
pub mod selection;
pub mod subjects;
pub mod tables;
pub mod undecided;
