//! The *test build*: the one set of features with which developers and CI compile the tests and the harness.
//!
//! `cargo xtest` runs tests in this build. `cargo run` accepts only one package, so `cargo xtask run` starts its programs.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

/// The package that selects the features of all libraries.
pub(crate) const PACKAGE: &str = "hansa-test-build";

/// Compiles the core's mutants into the tests and the harness. The node and the CLI are built without their `mutants` features, so
/// `hansa` cannot enable a mutant.
pub(crate) const CORE_MUTANTS: &str = "--features=hansa-test-build/mutants";

/// Builds one of the workspace's programs, and replaces this process with it. Returns false if the build failed.
pub(crate) fn run(root: &Path, program: &str, arguments: &[&str]) -> anyhow::Result<bool> {
    let built = Command::new("cargo")
        .args(["build", "--workspace", CORE_MUTANTS, "--bin", program])
        .current_dir(root)
        .status();
    if !built.context("cannot start cargo")?.success() {
        return Ok(false);
    }
    let error = Command::new(binary(root, program)).args(arguments).exec();
    Err(error).with_context(|| format!("cannot start {program}"))
}

/// Returns cargo's target directory.
pub(crate) fn target(root: &Path) -> PathBuf {
    root.join(env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Returns the path of a program of the test build.
pub(crate) fn binary(root: &Path, name: &str) -> PathBuf {
    target(root).join("debug").join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alias_selects_the_same_build() {
        let config = include_str!("../../.cargo/config.toml");
        let config: toml::Table = config.parse().unwrap();
        let expected = format!("test --package {PACKAGE} {CORE_MUTANTS}");
        assert_eq!(config["alias"]["xtest"].as_str(), Some(&*expected));
    }
}
