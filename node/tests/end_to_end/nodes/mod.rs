//! Slow tests of complete nodes in this process, on loopback addresses.

mod damage_sweep;
mod exchange;
#[path = "../../integration/nodes/files.rs"]
mod files;
mod healing;
mod sites;
#[path = "../../integration/nodes/support.rs"]
mod support;
