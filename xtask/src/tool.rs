//! Runs an external program and captures its output.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};

/// Returns the standard output of a command. If the command fails, the error contains its standard
/// error.
pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().to_owned();
    let name = Path::new(&name).file_name().unwrap_or(OsStr::new("?"));
    let name = name.to_string_lossy().into_owned();
    let output = command.output();
    let output = output.with_context(|| format!("cannot start {name}"))?;
    if !output.status.success() {
        bail!("{name}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    String::from_utf8(output.stdout).with_context(|| format!("{name}: output is not UTF-8"))
}

/// Returns a command that runs Git on the repository in `root`.
pub(crate) fn git(root: &Path) -> Command {
    let mut git = Command::new("git");
    // Without `--git-dir`, sources that were unpacked inside another project would use that project's commit.
    git.arg("--git-dir=.git").current_dir(root);
    git
}
