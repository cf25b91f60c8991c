//! Compiles the small C programs that inject disk latency.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// Compiles `source` to the file `output`, next to which it leaves the source. `what` names the result in errors.
pub(super) fn compile(what: &str, source: &str, flags: &[&str], output: &Path) -> Result<()> {
    let path = output.with_extension("c");
    fs::write(&path, source).with_context(|| format!("cannot write {}", path.display()))?;
    let compiled = Command::new("cc")
        .args(flags)
        .args(["-O2", "-o"])
        .arg(output)
        .arg(&path)
        .output()
        .with_context(|| format!("cannot run `cc` to build {what}: install a C compiler"))?;
    ensure!(
        compiled.status.success(),
        "cannot build {what}: {}",
        String::from_utf8_lossy(&compiled.stderr)
    );
    Ok(())
}
