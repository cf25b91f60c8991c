//! Clock faults through `libfaketime`, which is preloaded into a node and rereads its setting from a file on every
//! call. Only the wall clock is affected; monotonic clocks stay correct.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use hansa_jepsen_check::nemesis::{Clock, NodeIndex, Refused};

use super::files::Files;
use super::spec::Spec;

/// The library's Debian path for each CPU architecture.
const LIBRARIES: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
];

/// The clock of one node.
struct NodeClock {
    file: PathBuf,
    /// The start time of the process, from which the library computes drift.
    started: SystemTime,
    /// The current clock setting.
    clock: Clock,
}

/// The clocks of all nodes.
pub(super) struct Clocks {
    library: &'static str,
    nodes: Vec<NodeClock>,
}

impl Clocks {
    /// Gives all nodes a correct clock.
    ///
    /// # Errors
    /// Returns [`Refused::NotHere`] if the library is not installed. Also fails if a file cannot be written.
    pub(super) fn prepare(spec: &Spec, files: &Files) -> Result<Clocks> {
        let file = |node| files.clock(&spec.node_name(node));
        Clocks::with_files((0..spec.layout.nodes()).map(file).collect())
    }

    /// Like [`Clocks::prepare`], for one process per file.
    pub(super) fn with_files(files: Vec<PathBuf>) -> Result<Clocks> {
        let library = LIBRARIES.into_iter().find(|path| Path::new(path).is_file());
        let library = library.ok_or_else(|| {
            Refused::NotHere("clocks of their own: install Debian's `faketime`".to_owned())
        })?;
        let own = |file| NodeClock {
            file,
            started: SystemTime::now(),
            clock: Clock::True,
        };
        let mut clocks = Clocks {
            library,
            nodes: files.into_iter().map(own).collect(),
        };
        for node in 0..clocks.nodes.len() {
            clocks.set(node, Clock::True)?;
        }
        Ok(clocks)
    }

    /// Returns the environment for a process that starts now. The process keeps the node's latest clock setting.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(super) fn environment(&mut self, node: NodeIndex) -> Result<Vec<(&'static str, OsString)>> {
        let own = &mut self.nodes[node];
        own.started = SystemTime::now();
        if let clock @ Clock::Rate(_) = own.clock {
            // A restart discards the accumulated drift, as if the clock were set at boot.
            self.set(node, clock)?;
        }
        let own = &self.nodes[node];
        Ok(vec![
            ("LD_PRELOAD", self.library.into()),
            ("FAKETIME_TIMESTAMP_FILE", own.file.clone().into()),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            // Disables a workaround of the library that ends timed waits at once, which makes the allocator's background threads spin.
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0".into()),
            // A frozen clock is given in Unix seconds instead of local time.
            ("FAKETIME_FMT", "%s".into()),
        ])
    }

    /// Records that a node's process has started. The library computes drift from this time.
    pub(super) fn began(&mut self, node: NodeIndex) {
        self.nodes[node].started = SystemTime::now();
    }

    /// Sets a node's clock; its process need not run.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub(super) fn set(&mut self, node: NodeIndex, clock: Clock) -> Result<()> {
        let own = &mut self.nodes[node];
        own.clock = clock;
        let now = SystemTime::now();
        let text = text(clock, now, own.started);
        // Replace the file atomically, because the node may read it at any time.
        let fresh = own.file.with_extension("clock-new");
        let written = fs::write(&fresh, text).and_then(|()| fs::rename(&fresh, &own.file));
        written.with_context(|| format!("cannot set the clock {}", own.file.display()))
    }
}

/// Formats a clock setting for the library. The rate is always included, because the library otherwise keeps the old
/// rate.
fn text(clock: Clock, now: SystemTime, started: SystemTime) -> String {
    let age = now.duration_since(started).unwrap_or(Duration::ZERO);
    match clock {
        Clock::True => "+0 x1\n".to_owned(),
        Clock::Offset(ms) => format!("{:+.3} x1\n", ms as f64 / 1000.0),
        Clock::Rate(permille) => {
            // The library computes drift from the start of the process. Subtract the drift so far, so that the clock is
            // correct at this moment.
            let rate = permille as f64 / 1000.0;
            let gathered = age.as_secs_f64() * (rate - 1.0);
            format!("{:+.6} x{rate:.3}\n", -gathered)
        }
        Clock::Frozen => {
            let since = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
            format!("{}.{:06}\n", since.as_secs(), since.subsec_micros())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_settings_use_the_libfaketime_format() {
        let started = UNIX_EPOCH + Duration::from_secs(1000);
        let now = started + Duration::from_millis(10_250);
        let say = |clock| text(clock, now, started);
        assert_eq!(say(Clock::True), "+0 x1\n");
        assert_eq!(say(Clock::Offset(-120)), "-0.120 x1\n");
        assert_eq!(say(Clock::Offset(240)), "+0.240 x1\n");
        assert_eq!(say(Clock::Rate(1040)), "-0.410000 x1.040\n");
        assert_eq!(say(Clock::Rate(960)), "+0.410000 x0.960\n");
        assert_eq!(say(Clock::Frozen), "1010.250000\n");
    }
}
