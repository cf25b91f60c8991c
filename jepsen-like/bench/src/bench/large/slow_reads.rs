//! Adds latency to a server's disk reads, and counts them.
//!
//! A small preloaded library, `slow_reads.c`, wraps the C library's read functions. The delay is therefore above the
//! page cache, which cannot hide a read, and it works the same way for any dynamically linked server. A FUSE file
//! system would cost two context switches per read, and a delayed block device would need root and a memory limit.
//!
//! The benchmark and the library share a *control file* of three 64-bit numbers: the latency in nanoseconds, the number
//! of reads, and the bytes read.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;
use tokio::process::Command;

use crate::bench::compiler::compile;

const SOURCE: &str = include_str!("slow_reads.c");
const LIBRARY: &str = "slow_reads.so";
const CONTROL: &str = "slow_reads.control";

// The layout of the control file.
const LATENCY_AT: u64 = 0;
const CALLS_AT: u64 = 8;
const BYTES_AT: u64 = 16;
const CONTROL_BYTES: u64 = 24;

/// The disk reads of all servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Reads {
    pub(super) calls: u64,
    pub(super) bytes: u64,
}

/// The compiled library and its control file.
pub(super) struct SlowReads {
    folder: PathBuf,
    control: File,
}

impl SlowReads {
    /// Compiles the library in `folder`. It affects the regular files on the same file system, at first with no latency.
    pub(super) fn build(folder: &Path) -> Result<SlowReads> {
        // With _FORTIFY_SOURCE, the system headers define the wrapped functions themselves.
        let flags = ["-shared", "-fPIC", "-U_FORTIFY_SOURCE"];
        let library = folder.join(LIBRARY);
        compile("the library that delays reads", SOURCE, &flags, &library)?;
        let control = File::create_new(folder.join(CONTROL))?;
        control.set_len(CONTROL_BYTES)?;
        Ok(SlowReads {
            folder: folder.to_owned(),
            control,
        })
    }

    /// Makes the command load the library.
    pub(super) fn preload(&self, command: &mut Command) {
        command.env("LD_PRELOAD", self.folder.join(LIBRARY));
        command.env("SLOW_READS_CONTROL", self.folder.join(CONTROL));
    }

    /// Fails if a running process has not loaded the library.
    pub(super) fn check_loaded(process: u32) -> Result<()> {
        let maps = fs::read_to_string(format!("/proc/{process}/maps"))?;
        ensure!(
            maps.contains(CONTROL),
            "the server did not load the library that delays reads: use a dynamically linked binary, and a --dir \
             that allows execution and has no space or colon in its path"
        );
        Ok(())
    }

    /// Sets the latency of all later reads, also in running servers.
    pub(super) fn set_latency(&self, latency: Duration) -> Result<()> {
        let nanoseconds = (latency.as_nanos() as u64).to_ne_bytes();
        Ok(self.control.write_all_at(&nanoseconds, LATENCY_AT)?)
    }

    /// Returns the reads so far.
    pub(super) fn total(&self) -> Result<Reads> {
        let number = |at| -> Result<u64> {
            let mut bytes = [0; 8];
            self.control.read_exact_at(&mut bytes, at)?;
            Ok(u64::from_ne_bytes(bytes))
        };
        Ok(Reads {
            calls: number(CALLS_AT)?,
            bytes: number(BYTES_AT)?,
        })
    }

    /// Returns the reads since an earlier [`total`](Self::total).
    pub(super) fn since(&self, earlier: Reads) -> Result<Reads> {
        let now = self.total()?;
        Ok(Reads {
            calls: now.calls.saturating_sub(earlier.calls),
            bytes: now.bytes.saturating_sub(earlier.bytes),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    async fn read_three_times(reads: &SlowReads, file: &Path) {
        let mut command = Command::new("dd");
        command.arg(format!("if={}", file.display()));
        reads.preload(command.args(["bs=4", "count=3"]));
        let output = command.output().await.unwrap();
        assert_eq!(output.stdout.len(), 12, "{output:?}");
    }

    #[tokio::test]
    async fn reads_of_a_cached_file_are_counted_and_delayed_but_other_reads_are_not() {
        let folder = tempfile::tempdir().unwrap();
        let reads = SlowReads::build(folder.path()).unwrap();
        let file = folder.path().join("data");
        fs::write(&file, [7; 100]).unwrap();
        let latency = Duration::from_millis(20);
        reads.set_latency(latency).unwrap();

        let began = Instant::now();
        read_three_times(&reads, &file).await;
        assert!(began.elapsed() >= 3 * latency);
        let total = reads.total().unwrap();
        assert_eq!((total.calls, total.bytes), (3, 12));

        read_three_times(&reads, Path::new("/dev/zero")).await;
        assert_eq!(reads.since(total).unwrap(), Reads::default());
    }

    #[test]
    fn a_process_without_the_library_is_rejected() {
        let error = SlowReads::check_loaded(std::process::id()).unwrap_err();
        assert!(error.to_string().contains("did not load"), "{error}");
    }
}
