//! Reconfiguration: deciding the next configuration, applying it, and migrating shards.

pub(crate) mod absence;
pub(crate) mod chain;
pub(crate) mod configured;
pub(crate) mod moving;
