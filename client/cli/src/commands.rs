//! The commands, grouped by task.

pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod local;
pub(crate) mod observe;
pub(crate) mod security;
