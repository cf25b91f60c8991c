//! Uncaptured test output.

use std::io::Write as _;

/// Prints a line that the test runner does not capture, such as a measurement or a skipped case.
pub(crate) fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
