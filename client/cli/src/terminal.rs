//! Terminal input and output: value parsers, output formats, progress, signals and exit codes.

pub(crate) mod exit;
pub(crate) mod hint;
pub(crate) mod interrupt;
pub(crate) mod numbers;
pub(crate) mod output;
pub(crate) mod parse;
pub(crate) mod progress;
pub(crate) mod text;
