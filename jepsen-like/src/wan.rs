//! The [hosts of the network](crate::network::hosts) by themselves, for whoever strikes them without a
//! [`Network`](crate::network::Network).

pub use crate::network::hosts::*;
pub use crate::network::{WireState, settings_for, state_for};
