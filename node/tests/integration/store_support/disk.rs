//! A file system for fault injection: ext4 on a loop device.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::mounts::{image_home, run, text};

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
