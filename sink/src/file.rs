//! Reads small text files that contain settings or secrets.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, ensure};

/// The maximum size of a file of settings or secrets. A wrong path must not fill the memory.
const FILE_BYTES_MAX: u64 = 1 << 20;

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
