//! Commands that change or repair a cluster.

pub(crate) mod admin;
pub(crate) mod keyspace;
pub(crate) mod node;
mod recover;
pub(crate) mod region;
pub(crate) mod repair;
pub(crate) mod topology;
