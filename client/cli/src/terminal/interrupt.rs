//! Handles Ctrl-C and SIGTERM, so that a command can report the outcome of its writes before it exits.

use std::fs;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::exit::Failure;

/// The signals that stop a command. While this value exists, the signals do not terminate the process.
pub(crate) struct Interrupt {
    /// A signal is `None` if it was ignored at startup, as a shell arranges for background jobs.
    signals: [Option<Signal>; 2],
}

impl Interrupt {
    pub(crate) fn new() -> Result<Interrupt, Failure> {
        let ignored = ignored();
        let listen = |kind: SignalKind| match ignored & (1 << (kind.as_raw_value() - 1)) {
            0 => signal(kind).map(Some),
            _ => Ok(None),
        };
        let signals = || {
            Ok([
                listen(SignalKind::interrupt())?,
                listen(SignalKind::terminate())?,
            ])
        };
        let signals = signals().map_err(|error: std::io::Error| {
            Failure::local(format!("cannot install signal handlers: {error}"))
        })?;
        Ok(Interrupt { signals })
    }

    /// Waits for one of the signals.
    pub(crate) async fn received(&mut self) {
        let [interrupt, terminate] = &mut self.signals;
        tokio::select! {
            () = next(interrupt) => {}
            () = next(terminate) => {}
        }
    }
}

async fn next(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => {
            signal.recv().await;
        }
        None => std::future::pending().await,
    }
}

/// The bit mask of the signals that this process ignores; see proc(5).
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default()
}
