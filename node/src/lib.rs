//! A Hansa node as a library.

pub mod access;
pub mod audit;
mod certs;
pub mod cipher;
pub mod configuration;
pub mod defaults;
pub mod driver;
pub mod format;
pub mod greeting;
pub mod grpc;
pub mod http;
pub mod identity;
mod late;
pub mod limits;
mod maintenance;
pub mod metrics;
pub mod mutant;
pub mod open;
pub mod peers;
pub mod provider;
pub mod residency;
pub mod server;
pub mod settings;
pub mod store;
mod subjects;
pub mod telemetry;
pub mod traces;
