//! Private mounts for a test, and a small file system in memory. The `end_to_end` target also includes this file.

use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::say::say;

/// The environment variable that marks a process with private mounts.
const PRIVATE: &str = "HANSA_STORE_PRIVATE_MOUNTS";

/// Runs `body` in a process with private mounts, which disappear however the process ends. `case` is the
/// path of the calling test, including the crate name, because the process runs that test again.
pub(crate) fn with_private_mounts(case: &str, body: impl FnOnce()) {
    if std::env::var_os(PRIVATE).is_some() {
        return body();
    }
    if let Err(reason) = private_mounts_work() {
        return say(&format!("not run: store {case}: {reason}"));
    }
    let (_crate, name) = case.split_once("::").unwrap();
    let output = unshare()
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture", "--test-threads=1"])
        .env(PRIVATE, "1")
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{case}: see the process's output above"
    );
    // Check that the test ran, because the process also exits with 0 if the name matches no test.
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains(" 1 passed"), "{case} did not run: {report}");
}

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args([
        "--mount",
        "--propagation",
        "private",
        "--kill-child",
        "--fork",
        "--",
    ]);
    command
}

/// Checks in a separate process that private mounts of a loop device work.
fn private_mounts_work() -> Result<(), String> {
    let dir = image_home();
    let script =
        "truncate -s 16M image && mkfs.ext4 -q -F image && mkdir m && mount -o loop image m";
    let tried = unshare()
        .args(["sh", "-c", script])
        .current_dir(dir.path())
        .output()
        .map_err(|error| format!("unshare: {error}"))?;
    if tried.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&tried.stderr);
    Err(format!(
        "no private mounts of a loop device: {}",
        text.lines().next().unwrap_or("no reason given")
    ))
}

/// A directory for disk images: in memory where possible, since the tests sync thousands of times.
pub(super) fn image_home() -> TempDir {
    let memory = tempfile::tempdir_in("/dev/shm");
    memory.or_else(|_| tempfile::tempdir()).unwrap()
}

pub(super) fn run(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args:?}: {text}");
}

pub(super) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A small file system in memory.
pub(crate) struct Small {
    home: TempDir,
}

impl Small {
    pub(crate) fn new(mebibytes: u64) -> Small {
        let home = tempfile::tempdir().unwrap();
        let size = format!("size={mebibytes}m");
        run(
            "mount",
            &["-t", "tmpfs", "-o", &size, "tmpfs", text(home.path())],
        );
        Small { home }
    }

    pub(crate) fn path(&self) -> &Path {
        self.home.path()
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .args(["-l", text(self.home.path())])
            .status();
    }
}
