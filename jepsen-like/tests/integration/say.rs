//! Test output that bypasses the test runner's capture.

use std::io::Write as _;

/// Prints one uncaptured line, such as a measurement or the reason why a test was skipped.
pub(crate) fn say(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
