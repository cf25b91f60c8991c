//! A Hansa node as a library: the storage, networking and request handling around the consistency core.
//!
//! Hansa is a geo-distributed key-value database. A *node* is one server process with its data directory. Every
//! decision that affects consistency is made by the *core*, the deterministic state machine in [`hansa_consistency`],
//! which has no I/O, clock or threads. This crate supplies them. It turns client requests, peer messages and timers
//! into *events* for the core, and executes the *effects* that the core returns: write these records, send this
//! message, reply to this client. `hansa serve` runs a node through [`server`].
//!
//! See `docs/internals/architecture.md` for the other crates, and `docs/reference/glossary.md` for the terms.
//!
//! # The path of one put
//!
//! A client calls `Kv.Put` at level `eventual`. The request moves down through four directories:
//!
//! 1. `grpc/gate.rs` checks the credentials and the memory budget before the request is decoded.
//!    `grpc/kv.rs` extracts the credentials and the transport's deadline, and calls `Service::serve`. `Service` is the state
//!    that all request handlers share. The streaming call `Pipe` (`grpc/pipe.rs`) and the HTTP gateway
//!    (`http/gateway.rs`) call the same function.
//! 2. `service/request/serve.rs` identifies the caller, and checks access rules, residency and rate limits.
//!    `service/request/dispatch.rs` calls the handler.
//! 3. `service/kv.rs` uses `wire.rs` to validate the message and convert it to a request of the core. `Service::execute` in
//!    `service.rs` submits that request and enforces its deadline.
//! 4. `DriverHandle::request` in `driver.rs` queues the request in `driver/mailbox.rs`. The async task now waits.
//! 5. The driver thread (`driver/turns.rs`) passes the request to the core, which reads through `store/overlay.rs`. The
//!    thread adds the resulting writes, messages and reply to the open *group* (`driver/group.rs`), which collects the
//!    results of many events for one disk sync.
//! 6. A commit thread (`driver/pipeline.rs`) applies the group as one atomic batch and syncs it. `store/checked.rs`
//!    adds checksums and optional encryption, and `store/lsm.rs` writes to the default storage engine.
//! 7. The commit thread then *releases* the group: it passes the messages to `peers.rs` and sends the reply to the
//!    waiting task, which returns it to the client.
//!
//! If the put needs answers from other nodes, because the region has several replicas or the level is `strong`, the core does not reply
//! to the first event. The answers arrive through `peers/inbound.rs` as further events, and steps 5 to 7 repeat until the core replies.
//!
//! # Invariants
//!
//! - Only the driver thread passes events to the core.
//! - A reply or message that depends on a write leaves the node only after that write is durable (`driver.rs`).
//! - A node serves nothing until it has checked its data directory for damaged metadata and lost data ([`open`]).
//! - Every client request for data passes through `Service::serve`, whatever its transport. The DynamoDB endpoint applies the same
//!   rules through `service/request/endpoint.rs`.
//! - Dependencies run one way: `server`, then `grpc`, `http` and `peers`, then `service`, `wire`, `driver` and `store`.
//!   `cargo xtask tidy` enforces the layers.
//!
//! # Reading order
//!
//! Follow the put first:
//!
//! - `server.rs`: startup and shutdown, which connect all other modules.
//! - `grpc.rs`, `http.rs`: the client transports. `json.rs` maps the API's messages to JSON.
//! - `service.rs`: request handling, independent of the transport.
//! - `wire.rs`: conversions between protobuf messages and the core's types.
//! - `failure.rs`: errors as clients see them.
//! - `driver.rs`: the threads that run the core, and group commit.
//! - `store.rs`: checksummed records in a storage engine.
//! - `peers.rs`: links to the other nodes.
//!
//! The data directory:
//!
//! - `open.rs`: the directory's layout, and the checks at startup.
//! - `identity.rs`: the file that ties the directory to one node.
//! - `members.rs`: the record of the nodes that an outdated topology file lacks.
//! - `earlier_defaults.rs`: the keyspaces that keep the defaults of an earlier release.
//! - `disk.rs`: the size and free space of the disk.
//! - `permissions.rs`: removing other users' access to the directory.
//! - `maintenance.rs`: background compaction.
//! - `scrub.rs`: background verification of all files and records.
//! - `salvage.rs`: reading the intact rows of a damaged store.
//! - `late.rs`: merging the writes of an old store back into the cluster.
//!
//! Settings and cluster metadata:
//!
//! - `settings.rs`: the node's settings and the topology.
//! - `configuration.rs`: applying each new version of the cluster's configuration.
//! - `defaults.rs`: the default consistency level of each keyspace.
//! - `format.rs`, `greeting.rs`: stored formats, and the handshake that negotiates them.
//! - `limits.rs`: size limits and timeouts.
//!
//! Security:
//!
//! - `certs.rs`: TLS certificates and their reloading.
//! - `access.rs`: users, roles and grants.
//! - `audit.rs`: the audit log.
//! - `residency.rs`: keeping a keyspace within its regions.
//! - `cipher.rs`, `provider.rs`, `subjects.rs`: the cipher, key providers, and encryption per data subject.
//!
//! Everything else:
//!
//! - `dates.rs`: how the dates that users state relate to the cluster's timestamps.
//! - `feed.rs`: cached log readers that the change streams of a keyspace share.
//! - `health.rs`: the cluster's health, derived from the status of its nodes.
//! - `metrics.rs`, `telemetry.rs`, `traces.rs`: metrics, logs and traces.
//! - `mutant.rs`: deliberate bugs that tests must detect.
//! - `background.rs`: background threads that can be stopped.
//! - `parsing.rs`: runs the parsers of large requests outside of the runtime.
//! - `lock.rs`: locking that ignores mutex poisoning.

pub mod access;
pub mod audit;
mod background;
mod certs;
pub mod cipher;
pub mod configuration;
mod dates;
mod defaults;
mod disk;
mod driver;
mod earlier_defaults;
pub mod endpoint;
mod failure;
mod feed;
pub mod format;
mod greeting;
pub mod grpc;
pub mod health;
mod http;
pub mod identity;
pub mod json;
mod late;
pub mod limits;
mod lock;
mod maintenance;
mod members;
pub mod metrics;
pub mod mutant;
pub mod open;
mod parsing;
mod peers;
pub mod permissions;
pub mod provider;
pub mod residency;
pub mod salvage;
mod scrub;
pub mod server;
mod service;
pub mod settings;
pub mod store;
mod subjects;
pub mod telemetry;
mod traces;
mod wire;
