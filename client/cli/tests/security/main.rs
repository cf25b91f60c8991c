//! Rights, residency, encryption, erasure and the audit log, as an operator meets them: real processes, and the binary.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod at_rest;
mod audit;
mod bank;
mod changes;
mod consumers;
mod erasure;
mod moves;
mod residency;
mod stored;
mod topology;
