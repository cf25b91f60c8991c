//! Builds the `hansa` binary of the previous release, from which the gate `upgrade` and the deployment gates start.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::test_build::target;
use crate::tool;

const VERSION: &str = "0.5.0";
const COMMIT: &str = "fcbb2902b431d950db2fee05f47de49e591f0923";

/// Returns the directory into which [`build`] unpacks the release's sources.
pub(super) fn sources(root: &Path) -> PathBuf {
    target(root).join("earlier-release").join(COMMIT)
}

/// Builds the release from Git's history, inside the target directory. Returns the path of the binary.
pub(super) fn build(root: &Path) -> anyhow::Result<PathBuf> {
    let folder = sources(root);
    fs::create_dir_all(&folder)?;
    // The archive gives each file the time of the commit, so a second call compiles nothing.
    let archive = folder.with_extension("tar");
    let mut git = tool::git(root);
    git.args(["archive", "--output"]).arg(&archive).arg(COMMIT);
    tool::output(&mut git).with_context(|| {
        format!("cannot read release {VERSION}: use a Git clone that has the commit {COMMIT}")
    })?;
    let mut tar = Command::new("tar");
    tool::output(tar.arg("-xf").arg(&archive).current_dir(&folder))?;
    fs::remove_file(archive)?;
    // In a shared target directory, this binary would replace the binary under test.
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--release", "--locked", "--package=hansa"]);
    cargo.arg("--target-dir=target").current_dir(&folder);
    let status = cargo.status().context("cannot start cargo")?;
    ensure!(
        status.success(),
        "cannot build release {VERSION} in {}",
        folder.display()
    );
    Ok(folder.join("target/release/hansa"))
}
