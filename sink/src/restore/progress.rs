//! Reports progress on standard error: as one changing line on a terminal, and as occasional lines otherwise.

use std::io::{IsTerminal as _, stderr};
use std::time::{Duration, Instant};

const EVERY_ON_TERMINAL: Duration = Duration::from_millis(200);
const EVERY_IN_LOG: Duration = Duration::from_secs(5);

/// Moves to the start of the line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

pub(super) fn row_count(count: u64) -> String {
    match count {
        1 => "1 row".to_owned(),
        _ => format!("{count} rows"),
    }
}

/// The progress of one step. Dropping it erases its line.
pub(super) struct Progress {
    keyspace: String,
    is_terminal: bool,
    shown_at: Instant,
}

impl Progress {
    pub(super) fn new(keyspace: &str) -> Progress {
        Progress {
            keyspace: keyspace.to_owned(),
            is_terminal: stderr().is_terminal(),
            shown_at: Instant::now(),
        }
    }

    /// Prints the text if enough time has passed since the last report.
    pub(super) fn show(&mut self, text: impl FnOnce() -> String) {
        match (self.is_terminal, self.shown_at.elapsed()) {
            (true, age) if age >= EVERY_ON_TERMINAL => {
                note_inline!("{ERASE_LINE}{}: {}", self.keyspace, text());
            }
            (false, age) if age >= EVERY_IN_LOG => note!("{}: {}", self.keyspace, text()),
            _ => return,
        }
        self.shown_at = Instant::now();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal {
            note_inline!("{ERASE_LINE}");
        }
    }
}
