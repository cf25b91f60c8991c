//! Released items that have a successor. They only convert and delegate, and no other code may use them.

#![deprecated(since = "0.3.0", note = "use the client SDK or the gRPC API")]
#![allow(missing_docs, reason = "the successors are documented")]
#![allow(deprecated, reason = "these items use the released types of the core")]

pub(crate) mod access;
mod described;
pub(crate) mod driver;
mod failure;
mod peers;
mod settings;
pub(crate) mod wire;

pub use described::Described;
pub use peers::StartArguments;
pub use settings::{
    Loaded, ServerSettings, Settings, names_at_start, serve, serve_on, serve_with, startup_names,
};
