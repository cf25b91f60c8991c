//! Operations on the definitions of tables. `tables/request.rs` has the parameters of `CreateTable` and `UpdateTable`, and
//! `tables/schema.rs` has the rules that both apply.

pub(super) mod create;
pub(super) mod describe;
pub(super) mod protections;
mod replicas;
mod request;
mod schema;
pub(super) mod tags;
pub(super) mod update;
