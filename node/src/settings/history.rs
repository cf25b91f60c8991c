//! The size limit of the *change history*, the log entries that a node retains for change streams. The default limit depends on the size of
//! the data disk.

use std::path::Path;

use hansa_consistency::limits::HISTORY_BYTES;

use super::problem::SettingsError;
use super::source::Partial;
use super::units::Size;
use crate::disk::DiskSpace;
use crate::store::Engine;

/// With `auto`, the history may take the disk's size divided by this number.
const DISK_DIVISOR: u64 = 10;

/// Reads the `history_bytes` setting.
pub(super) fn history_bytes(partial: &Partial, engine: Engine) -> Result<u64, SettingsError> {
    if partial.text("history_bytes")? != "auto" {
        let size = partial.parse::<Size>("history_bytes", "use auto or a size such as 4GiB")?;
        return Ok(size.0);
    }
    let disk = match engine {
        // This engine keeps the history in memory, so the disk's size is irrelevant.
        Engine::Memory => None,
        Engine::Fjall | Engine::Sled => disk_bytes(&partial.path("data_dir")?),
    };
    Ok(disk.map_or(HISTORY_BYTES, |it| it / DISK_DIVISOR))
}

/// The size of the file system that contains `dir`, or will contain it once it is created. `None` if no size is reported.
fn disk_bytes(dir: &Path) -> Option<u64> {
    let dir = std::path::absolute(dir).ok()?;
    let disk = dir.ancestors().find_map(|it| DiskSpace::of(it).ok())?;
    disk.total_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_defaults_to_a_tenth_of_the_data_disk() {
        let folder = tempfile::tempdir().unwrap();
        let data_dir = folder.path().join("not/created/yet").display().to_string();
        let limit = |given: Option<&str>, engine| {
            let mut flags = vec![("data_dir", data_dir.clone())];
            flags.extend(given.map(|it| ("history_bytes", it.to_owned())));
            let partial = Partial::flags(flags).unwrap().over(Partial::defaults());
            history_bytes(&partial, engine).ok()
        };
        let disk = rustix::fs::statvfs(folder.path()).unwrap();
        let tenth = disk.f_blocks * disk.f_frsize / 10;
        assert_eq!(limit(None, Engine::Fjall), Some(tenth));
        assert_eq!(limit(None, Engine::Memory), Some(HISTORY_BYTES));
        assert_eq!(limit(Some("1MiB"), Engine::Fjall), Some(1 << 20));
        assert_eq!(limit(Some("much"), Engine::Fjall), None);
    }
}
