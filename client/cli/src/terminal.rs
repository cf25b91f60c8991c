//! Terminal input and output: value parsers, output formats, progress, signals and exit codes.
//!
//! Both people and scripts read the output. Released exit codes, JSON fields and the names of tab-separated columns are
//! therefore stable; see `docs/operate/scripting.md`. A command that writes must report whether the write was applied,
//! even if a signal arrives or printing fails.
//!
//! Reading order:
//!
//! 1. `exit.rs`: the exit codes, and `Failure`, the error type of all commands.
//! 2. `output.rs`: the output formats. `items.rs` adds those of transactions.
//! 3. `hint.rs`: suggests a next step after an error. `tls.rs` classifies TLS errors.
//! 4. `interrupt.rs`: handles Ctrl-C and SIGTERM.
//! 5. `text.rs`: encodes and escapes keys and values, and formats durations.
//! 6. `parse.rs` and `numbers.rs`: parse option values and lists of number ranges.
//! 7. `progress.rs`: the progress bar.

pub(crate) mod exit;
pub(crate) mod hint;
pub(crate) mod interrupt;
pub(crate) mod items;
pub(crate) mod numbers;
pub(crate) mod output;
pub(crate) mod parse;
pub(crate) mod progress;
pub(crate) mod text;
pub(crate) mod tls;
