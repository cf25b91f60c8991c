//! Files of settings and secrets.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, ensure};

/// How long a file of settings or secrets may be: a wrong path must not fill the memory.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A small file, without the byte order mark that editors of Windows put first.
pub(crate) fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .context("can not be read")?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "has more than {FILE_BYTES_MAX} bytes: is it the right file?"
    );
    let text = str::from_utf8(&bytes).context("is no UTF-8 text: save it as that")?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
