//! The commands, grouped by task.
//!
//! A command's module holds its clap arguments and an entry function, usually `run`, that returns an exit code or a
//! failure. Shared code for reaching a cluster is in `connect`, and shared code for printing is in `terminal`.
//!
//! The folders can be read in any order:
//!
//! * `data/`: read, write, stream and back up data.
//! * `observe/`: report on a running cluster.
//! * `cluster/`: change or repair a cluster.
//! * `security/`: manage access rules, certificates, encryption keys, data residency and audit logs.
//! * `local/`: configure and run nodes on this machine.

pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod local;
pub(crate) mod observe;
pub(crate) mod security;
