//! Commands that report on a running cluster.

pub(crate) mod check;
pub(crate) mod debug;
pub(crate) mod latency;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod tune;
