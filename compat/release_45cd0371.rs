//! The public API of release `45cd0371`. See `compat/README.md`.

#![allow(warnings, clippy::all, reason = "generated code that is never run")]

include!("support.rs");
include!("generated/45cd0371.rs");

/// Written by hand: the type of the certificates is private, so callers pass `None`.
fn peers_start() -> hansa_node::peers::Peers {
    use std::sync::Arc;

    use hansa_node::{driver, greeting, grpc, peers, settings};

    peers::Peers::start(
        any::<&tokio::runtime::Handle>(),
        (any::<&settings::Settings>(), None),
        any::<Arc<peers::Outboxes>>(),
        any::<&driver::DriverHandle>(),
        any::<&Arc<greeting::Greeting>>(),
        any::<&Arc<grpc::Edge>>(),
    )
}
