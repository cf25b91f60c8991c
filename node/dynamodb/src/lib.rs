//! A DynamoDB-compatible endpoint that runs inside a Hansa node. `docs/build/dynamodb.md` describes it for users, and
//! `docs/internals/decisions/0050-dynamodb-is-a-layer.md` gives the reasons for its design.
//!
//! The endpoint adds no replication protocol. A table is a key prefix in a register keyspace, an item is a register with DynamoDB's JSON, and
//! every request becomes native reads, compare-and-sets and transactions.
//!
//! This crate serves the `hansa` binary.
//!
//! # Reading order
//!
//! Each module depends only on those above it.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `limits.rs`, `error.rs`, `constraints.rs` | DynamoDB's limits and errors |
//! | `lock.rs` | Locking a mutex |
//! | `digest.rs` | Digests for the names of rows, and for requests |
//! | `item.rs` | Attribute values |
//! | `parsing.rs` | Parsing a request in bounded memory |
//! | `expression.rs` | Expressions |
//! | `table.rs`, `records.rs` | The stored forms of definitions, items and stream records |
//! | `invalid_rows.rs` | Rows of a table that are not valid items |
//! | `memory.rs` | A request's charge in the node's memory budget |
//! | `native.rs` | The node's operations |
//! | `streams.rs` | The storage of streams |
//! | `catalog.rs` | The definitions of all tables |
//! | `protection.rs` | The encryption and the backups that the cluster provides |
//! | `retries.rs` | The attempts of an SDK's call |
//! | `write.rs` | Committing writes |
//! | `future_times.rs` | Table definitions that were restored from the future |
//! | `maintenance.rs` | Time to live, and other background jobs |
//! | `audit.rs` | The audit record of a request |
//! | `call.rs`, `operations.rs` | One request, and the handler of each operation |
//! | `console.rs` | The requests of the web console |
//! | `server.rs` | HTTP and signatures |
//! | `admin.rs` | The interface for `hansa dynamodb` |

pub mod admin;
mod audit;
mod call;
mod catalog;
mod console;
mod constraints;
mod digest;
mod error;
mod expression;
mod future_times;
mod invalid_rows;
mod item;
mod limits;
mod lock;
mod maintenance;
mod memory;
mod native;
mod operations;
mod parsing;
mod protection;
mod records;
mod retries;
mod server;
mod streams;
mod table;
mod write;

pub use self::server::{start, start_for_development};
