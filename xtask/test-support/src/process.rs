//! Child processes and their logs.

use std::fs::{self, File};
use std::path::Path;
use std::process::Child;

use crate::wait::until;

/// A child process, which is killed when this is dropped.
#[derive(Debug)]
pub struct Running(pub Child);

impl Running {
    /// Waits for the process to exit, and returns its exit code.
    pub async fn code(mut self) -> Option<i32> {
        until("its end", async || self.0.try_wait().unwrap().is_some()).await;
        self.0.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Opens a log that several processes can share, and creates it if necessary.
pub fn append_to(log: &Path) -> File {
    File::options().create(true).append(true).open(log).unwrap()
}

/// Returns the last lines of a log, or nothing if it does not exist.
pub fn log_end(log: &Path, count: usize) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}
