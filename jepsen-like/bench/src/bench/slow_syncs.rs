//! Adds latency to every `fsync` and `fdatasync` of the benchmark and its servers.
//!
//! The benchmark restarts itself through a small launcher, `slow_syncs.c`, whose seccomp filter all servers inherit. The kernel suspends
//! each sync until the launcher resumes it. The delays of concurrent syncs overlap, as on a network disk. A preloaded library would
//! miss etcd, because Go programs make system calls without the C library.
//!
//! The benchmark's own measurement of the disk is delayed too, so each run reports the sync time that its servers had.

use std::env;
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::compiler::compile;

const SOURCE: &str = include_str!("slow_syncs.c");
const NAME: &str = "slow_syncs";
/// Passes the latency to the launcher, and shows the restarted benchmark that it runs under the launcher.
const VARIABLE: &str = "SLOW_SYNCS_NS";

/// Delays the syncs of this process and its future children. Call this before any other work, because it first restarts the program with
/// the same arguments, and returns successfully only in the restarted program.
pub(crate) fn inject(latency: Duration) -> Result<()> {
    if env::var_os(VARIABLE).is_some() {
        return check_delayed(latency);
    }
    let launcher = Launcher::build()?;
    let error = launcher.command(latency).args(env::args_os()).exec();
    Err(error).context(
        "cannot run the program that delays syncs: set TMPDIR to a directory that allows execution",
    )
}

fn check_delayed(latency: Duration) -> Result<()> {
    let file = tempfile::tempfile().context("cannot create a temporary file")?;
    // After this sync, the measured sync has nothing to write.
    file.sync_all()?;
    let begun = Instant::now();
    file.sync_data()?;
    ensure!(
        begun.elapsed() >= latency,
        "--sync-latency has no effect, so nothing was measured: remove {VARIABLE} from the environment"
    );
    Ok(())
}

/// The compiled launcher. Its file is already deleted, because no destructor runs after `exec`.
struct Launcher(File);

impl Launcher {
    fn build() -> Result<Launcher> {
        let folder = tempfile::tempdir().context("cannot create a temporary directory")?;
        let program = folder.path().join(NAME);
        compile("the program that delays syncs", SOURCE, &[], &program)?;
        Ok(Launcher(File::open(program)?))
    }

    /// A command that runs its arguments with delayed syncs.
    fn command(&self, latency: Duration) -> Command {
        let mut command = Command::new(format!("/proc/self/fd/{}", self.0.as_raw_fd()));
        command
            .arg0(NAME)
            .env(VARIABLE, latency.as_nanos().to_string());
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_sync_are_delayed_in_descendants_and_the_exit_code_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let launcher = Launcher::build().unwrap();
        let latency = Duration::from_millis(150);
        let script = "echo > data && env -i sync data && env -i sync --data data && exit 7";
        let mut command = launcher.command(latency);
        command
            .args(["sh", "-c", script])
            .current_dir(folder.path());
        let begun = Instant::now();
        // The output ends only when the process that delays syncs has exited too.
        let output = command.output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        if errors.contains("seccomp notifications") {
            println!("not run: {errors}");
            return;
        }
        assert_eq!(output.status.code(), Some(7), "{errors}");
        assert!(begun.elapsed() >= 2 * latency);
    }

    #[test]
    fn a_process_whose_syncs_are_not_delayed_is_rejected() {
        let error = check_delayed(Duration::from_secs(3600)).unwrap_err();
        assert!(error.to_string().contains("has no effect"), "{error}");
    }
}
