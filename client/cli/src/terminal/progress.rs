//! A progress bar on standard error. It appears only on a terminal, and only after a command has run for a second.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::text::for_terminal;

/// The time between two redraws.
pub(crate) const PERIOD: Duration = Duration::from_millis(250);

/// Commands that finish within this time show no bar.
const PATIENCE: Duration = Duration::from_secs(1);

/// The width of the bar in characters.
const WIDTH: usize = 24;

/// The progress bar of one command. Errors while drawing it are ignored.
#[derive(Debug)]
pub(crate) struct ProgressBar {
    terminal: bool,
    began: Instant,
    /// The time of the last redraw in milliseconds since the start, or 0 if the bar has not been drawn.
    drawn: AtomicU64,
}

impl ProgressBar {
    pub(crate) fn new() -> ProgressBar {
        ProgressBar {
            terminal: io::stderr().is_terminal(),
            began: Instant::now(),
            drawn: AtomicU64::new(0),
        }
    }

    /// Shows that `done` of `all` items are finished, followed by the text from `words`. If the total is unknown, `all` is 0 and only
    /// the text is shown. Frequent calls are cheap, because the bar is redrawn at most once per `PERIOD`.
    pub(crate) fn show(&self, done: u64, all: u64, words: impl FnOnce() -> String) {
        let past = self.began.elapsed();
        let drawn = Duration::from_millis(self.drawn.load(Ordering::Relaxed));
        if !self.terminal || past < PATIENCE || past < drawn + PERIOD {
            return;
        }
        self.drawn.store(past.as_millis() as u64, Ordering::Relaxed);
        let bar = match all {
            0 => String::new(),
            all => bar(past, done, all),
        };
        over(&(bar + &words()));
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.drawn.load(Ordering::Relaxed) > 0 {
            over("");
        }
    }
}

/// Overwrites the terminal's current line.
fn over(text: &str) {
    let text = for_terminal(text.as_bytes());
    let mut stderr = io::stderr().lock();
    let _ = write!(stderr, "\r\x1b[K{text}").and_then(|()| stderr.flush());
}

/// For example `[######------------------]  25 %, 30 s left: `.
fn bar(past: Duration, done: u64, all: u64) -> String {
    let part = (done as f64 / all as f64).min(1.0);
    let full = (part * WIDTH as f64) as usize;
    let bar = "#".repeat(full) + &"-".repeat(WIDTH - full);
    let left = match part {
        0.0 => String::new(),
        part => format!(", {:.0} s left", past.as_secs_f64() * (1.0 - part) / part),
    };
    format!("[{bar}] {:3.0} %{left}: ", part * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_estimated_from_the_progress() {
        let after = |done, all| bar(Duration::from_secs(10), done, all);
        assert_eq!(after(1, 4), "[######------------------]  25 %, 30 s left: ");
        assert_eq!(after(0, 4), "[------------------------]   0 %: ");
        assert_eq!(after(9, 4), "[########################] 100 %, 0 s left: ");
    }
}
