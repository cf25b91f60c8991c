//! Local files: reads settings and secrets, and chooses the directory for temporary files.

use std::env;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

/// The maximum size of a file of settings or secrets. A wrong path must not fill the memory.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The default directory for temporary files. Unlike `/tmp`, it is not normally held in memory.
const LARGE_TEMPORARY_FILES: &str = "/var/tmp";

/// The directory for large temporary files, unless an option names one.
pub(crate) fn temporary_directory() -> PathBuf {
    match env::var_os("TMPDIR").is_none() && Path::new(LARGE_TEMPORARY_FILES).is_dir() {
        true => LARGE_TEMPORARY_FILES.into(),
        false => env::temp_dir(),
    }
}

/// Reads a small file, and removes the byte order mark that Windows editors add.
pub(crate) fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .context("cannot read the file")?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "the file has more than {FILE_BYTES_MAX} bytes: check that the path is correct"
    );
    let text = str::from_utf8(&bytes).context("the file must be saved as UTF-8 text")?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
