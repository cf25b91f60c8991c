//! Queries Cargo about the workspace. Every call passes `--locked`, because a gate must not modify `Cargo.lock`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde::Deserialize;

use crate::tool;

/// The part of `cargo metadata --no-deps` the rules use.
#[derive(Deserialize, Debug)]
pub(crate) struct Metadata {
    /// The members of the workspace.
    pub(crate) packages: Vec<Package>,
    /// The folder of the workspace manifest. All manifest paths are below it.
    pub(crate) workspace_root: String,
}

impl Metadata {
    /// The manifest of `package`, relative to the workspace.
    pub(crate) fn manifest<'a>(&self, package: &'a Package) -> &'a str {
        let below = package.manifest_path.strip_prefix(&self.workspace_root);
        below.map_or(package.manifest_path.as_str(), |path| {
            path.trim_start_matches('/')
        })
    }
}

/// One member of the workspace.
#[derive(Deserialize, Debug)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) manifest_path: String,
    pub(crate) dependencies: Vec<Dependency>,
    /// Maps each feature to the features that it enables.
    #[serde(default)]
    pub(crate) features: BTreeMap<String, Vec<String>>,
}

/// One line of a dependency table.
#[derive(Deserialize, Debug)]
pub(crate) struct Dependency {
    /// The package, whatever the manifest renames it to.
    pub(crate) name: String,
    /// `None` for a normal one, else `dev` or `build`.
    pub(crate) kind: Option<String>,
    /// The features that the dependency enables.
    #[serde(default)]
    pub(crate) features: Vec<String>,
}

/// The members and their direct dependencies.
pub(crate) fn metadata(root: &Path) -> anyhow::Result<Metadata> {
    let text = output(
        root,
        &["metadata", "--no-deps", "--format-version", "1", "--locked"],
    )?;
    serde_json::from_str(&text).context("cannot read the output of cargo metadata")
}

/// Every package that is compiled into `package` or runs to compile it, one per line, as `cargo
/// tree` prints them.
pub(crate) fn closure(root: &Path, package: &str) -> anyhow::Result<String> {
    output(
        root,
        &[
            "tree", "-p", package, "-e", "normal", "--prefix", "none", "--locked",
        ],
    )
}

/// Every package that `selection` reaches through dependencies of the given `kinds`, with its features. [`packages`] parses the result.
///
/// Cargo unifies the features of all packages that are selected together.
pub(crate) fn features(root: &Path, selection: &str, kinds: &str) -> anyhow::Result<String> {
    let format = ["--prefix=none", "--format={p}|{f}"];
    let query = ["tree", selection, "--edges", kinds, "--locked"];
    output(root, &[&query[..], &format].concat())
}

/// Splits each line of [`features`] into `name version (path)` and `feature,feature`.
pub(crate) fn packages(lines: &str) -> impl Iterator<Item = (&str, &str)> {
    // A package that was printed before ends in ` (*)`.
    let lines = lines.lines().map(|line| line.trim_end_matches(" (*)"));
    lines.filter_map(|line| line.split_once('|'))
}

/// The standard output of cargo in `root`.
fn output(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let said = tool::output(Command::new("cargo").current_dir(root).args(arguments));
    said.with_context(|| format!("cargo {}", arguments.join(" ")))
}
