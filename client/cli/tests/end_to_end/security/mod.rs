//! Access control, residency, encryption, erasure and the audit log, tested through the binary with real node processes.

mod access;
mod at_rest;
mod audit;
mod bank;
mod certificates;
mod changes;
mod consumers;
mod erasure;
mod fields;
mod moves;
mod old_files;
mod residency;
mod stored;
mod topology;
