//! Re-exports the [packet-level network emulation](crate::network::hosts), for callers that inject faults without a
//! [`Network`](crate::network::Network).

pub use crate::network::hosts::*;
pub use crate::network::{WireState, settings_for, state_for};
