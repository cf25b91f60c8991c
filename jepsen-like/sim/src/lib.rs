//! Hansa's deterministic simulator and protocol models.

#![forbid(unsafe_code)]

pub mod args;
pub mod commands;
pub mod matrix;
pub mod model;
pub mod shrink;
pub mod sim;
