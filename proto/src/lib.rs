//! Hansa's wire format: the messages and generated services of package `hansa.v1`.
//!
//! * [`v1`] contains the messages. Its modules, such as `v1::kv_client` and `v1::kv_server`, contain the services.
//! * [`FILE_DESCRIPTOR_SET`] describes them for server reflection.
//!
//! The `.proto` files under `proto/hansa/v1` are the reference, and document the unit and limit of every field. The generated code is
//! checked in under `src/generated`, so building Hansa needs no protobuf compiler. After you change a `.proto` file, regenerate it with
//! `HANSA_REWRITE=1 cargo xtask ci --only protobuf`.
//!
//! # Compatibility
//!
//! Field numbers are never changed or reused. Any release may add fields to a message, values to an enum, variants to a `oneof` and
//! RPCs to a service. To keep your program compiling:
//!
//! * End every message literal with `..Default::default()`, and every message pattern with `..`.
//! * Give every `match` on a generated enum a wildcard arm.
//!
//! ```
//! let request = hansa_proto::v1::GetRequest {
//!     keyspace: "profiles".to_owned(),
//!     ..Default::default()
//! };
//! # assert_eq!(request.keyspace, "profiles");
//! ```
//!
//! Every method of a server trait has a default implementation that returns `UNIMPLEMENTED`, so a new RPC does not break your
//! implementation of the trait.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod batch;

/// Package `hansa.v1`. Generated from the `.proto` files.
#[allow(warnings)]
pub mod v1 {
    include!("generated/hansa.v1.rs");
}

/// The encoded `google.protobuf.FileDescriptorSet` of all protos, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/hansa.v1.bin");

/// The gRPC name of the service that clients use. Health is reported under this name, and under this name followed by `/eventual`,
/// `/session` or `/strong`.
pub const KV_SERVICE: &str = "hansa.v1.Kv";

/// The name and value of the trailer with which a node ends a `Pipe` after it has answered every request that it read. Requests
/// without a reply were not applied, and can be sent to any node.
pub const UNANSWERED_TRAILER: (&str, &str) = ("hansa-unanswered", "not-applied");

/// The name and value of the request metadata with which a client asks a `Pipe` for progress messages during slow uploads.
pub const PROGRESS_METADATA: (&str, &str) = ("hansa-progress", "1");

/// The name and value of the request metadata with which a client promises to increase `attempt` in every retry on a `Pipe`.
pub const ATTEMPTS_METADATA: (&str, &str) = ("hansa-attempts", "numbered");

/// The maximum size of an encoded message that either side accepts, in bytes. It fits the largest value, its key and one more page.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
