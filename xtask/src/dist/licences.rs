//! Collects the licenses of all libraries that are compiled into the binaries. Most of them must be distributed with the binaries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde::Deserialize;

use crate::tool::output;

const INTRODUCTION: &str = "\
Hansa is licensed under MIT or Apache-2.0, at your choice: LICENSE-MIT and
LICENSE-APACHE beside this file. Copyright (c) 2026 The Hansa developers.

The programs contain these libraries, whose notices follow:

";

/// The name prefixes of files that contain a license or a notice.
const NAMES: [&str; 5] = ["license", "licence", "copying", "copyright", "notice"];

/// The part of `cargo metadata` that is used.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    resolve: Resolve,
}

#[derive(Deserialize, Clone)]
struct Package {
    id: String,
    name: String,
    version: String,
    license: Option<String>,
    manifest_path: String,
    /// `None` for a crate of this repository.
    source: Option<String>,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<Edge>,
}

#[derive(Deserialize)]
struct Edge {
    pkg: String,
    dep_kinds: Vec<DependencyKind>,
}

#[derive(Deserialize)]
struct DependencyKind {
    /// `None` for a normal dependency, and otherwise `dev` or `build`.
    kind: Option<String>,
}

/// Returns the notice file: a list of the libraries, then each distinct license text with the libraries that use it. Each program
/// is the name of a package, with the directory of its workspace.
pub(super) fn notice(programs: &[(&str, PathBuf)]) -> anyhow::Result<String> {
    let mut libraries: BTreeMap<String, Package> = BTreeMap::new();
    for (program, workspace) in programs {
        for package in libraries_of(program, workspace)? {
            libraries.insert(format!("{} {}", package.name, package.version), package);
        }
    }
    let mut text = INTRODUCTION.to_owned();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, package) in libraries {
        let license = package.license.as_deref();
        writeln!(text, "  {name}: {}", license.unwrap_or("see below"))?;
        for found in texts_of(&package.manifest_path)? {
            texts.entry(found).or_default().push(name.clone());
        }
    }
    for (found, names) in texts {
        write!(
            text,
            "\n{}\n{}:\n\n{found}\n",
            "-".repeat(79),
            names.join(", ")
        )?;
    }
    Ok(text)
}

/// Returns the external packages that are compiled into a program.
fn libraries_of(program: &str, workspace: &Path) -> anyhow::Result<Vec<Package>> {
    let mut cargo = Command::new("cargo");
    cargo.args([
        "metadata",
        "--locked",
        "--format-version=1",
        "--all-features",
    ]);
    cargo.args(["--filter-platform", &host()?]);
    let metadata = output(cargo.current_dir(workspace))?;
    let metadata: Metadata = serde_json::from_str(&metadata).context("cargo metadata")?;
    let inside = closure(&metadata, program);
    let packages = metadata.packages.iter();
    let external = packages.filter(|it| it.source.is_some() && inside.contains(it.id.as_str()));
    Ok(external.cloned().collect())
}

/// The platform that this compiler builds for.
fn host() -> anyhow::Result<String> {
    let said = output(Command::new("rustc").arg("-vV"))?;
    let host = said.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(host
        .context("rustc did not report a host target")?
        .to_owned())
}

/// Returns the IDs of all packages that are compiled into the named package.
fn closure<'a>(metadata: &'a Metadata, name: &str) -> BTreeSet<&'a str> {
    let nodes = metadata.resolve.nodes.iter();
    let nodes: BTreeMap<&str, &Node> = nodes.map(|node| (node.id.as_str(), node)).collect();
    let first = metadata.packages.iter().filter(|it| it.name == name);
    let mut open: Vec<&str> = first.map(|it| it.id.as_str()).collect();
    let mut inside = BTreeSet::new();
    while let Some(id) = open.pop() {
        if !inside.insert(id) {
            continue;
        }
        let edges = nodes.get(id).into_iter().flat_map(|node| &node.deps);
        let compiled = edges.filter(|edge| edge.dep_kinds.iter().any(|it| it.kind.is_none()));
        open.extend(compiled.map(|edge| edge.pkg.as_str()));
    }
    inside
}

/// Reads the license files next to a manifest. Also searches one directory below, where bundled libraries in other
/// languages keep theirs.
fn texts_of(manifest: &str) -> anyhow::Result<BTreeSet<String>> {
    let top = Path::new(manifest).parent().context("no folder")?;
    let mut files = Vec::new();
    for path in list(top)? {
        if path.is_dir() {
            files.extend(list(&path)?);
        } else {
            files.push(path);
        }
    }
    let mut texts = BTreeSet::new();
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let name = name.to_lowercase();
        if file.is_file() && NAMES.iter().any(|begin| name.starts_with(begin)) {
            let text = fs::read(&file)?;
            texts.insert(String::from_utf8_lossy(&text).trim().to_owned());
        }
    }
    Ok(texts)
}

fn list(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?
        .map(|entry| Ok(entry?.path()))
        .collect()
}
