//! Commands that read, write, stream and back up data.

pub(crate) mod audience;
pub(crate) mod backup;
pub(crate) mod changes;
pub(crate) mod conflicts;
pub(crate) mod consumer;
pub(crate) mod kv;
