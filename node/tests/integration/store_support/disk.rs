//! File systems for fault injection: ext4 on a loop device, and a small file system in memory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::say;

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
fn image_home() -> TempDir {
    let memory = tempfile::tempdir_in("/dev/shm");
    memory.or_else(|_| tempfile::tempdir()).unwrap()
}

fn run(program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {args:?}: {text}");
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// An ext4 file system that can lose its power.
pub(crate) struct Ext4 {
    home: TempDir,
    mount: PathBuf,
}

impl Ext4 {
    pub(crate) fn new(mebibytes: u64) -> Ext4 {
        let home = image_home();
        let image = File::create(home.path().join("image")).unwrap();
        image.set_len(mebibytes << 20).unwrap();
        let mount = home.path().join("mount");
        std::fs::create_dir(&mount).unwrap();
        let disk = Ext4 { home, mount };
        run("mkfs.ext4", &["-q", "-F", text(&disk.image())]);
        disk.mount();
        disk
    }

    fn image(&self) -> PathBuf {
        self.home.path().join("image")
    }

    fn mount(&self) {
        run(
            "mount",
            &["-o", "loop", text(&self.image()), text(&self.mount)],
        );
    }

    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }

    /// Simulates a power cut. From now on nothing reaches the disk, not even ext4's journal, and every write and sync fails.
    pub(crate) fn cut(&self) {
        let dir = File::open(&self.mount).unwrap();
        shut_down(&dir).unwrap();
    }

    /// Simulates the return of power. Only the data that was synced before the cut remains.
    pub(crate) fn restore(&self) {
        run("umount", &[text(&self.mount)]);
        self.mount();
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        // Unmount lazily, because a store may still be open when a test fails.
        let _ = Command::new("umount")
            .args(["-l", text(&self.mount)])
            .status();
    }
}

/// Shuts the file system down with the ioctl `EXT4_IOC_SHUTDOWN`, without flushing its data or its journal, as in a power cut.
#[allow(unsafe_code)]
fn shut_down(dir: &File) -> rustix::io::Result<()> {
    use rustix::ioctl::{Setter, ioctl, opcode};
    const SHUTDOWN: rustix::ioctl::Opcode = opcode::read::<u32>(b'X', 125);
    const NO_LOG_FLUSH: u32 = 2;
    // Safety: this call reads one u32 from the pointer it is given, and `Setter` gives it one.
    unsafe { ioctl(dir, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }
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
