//! Finds the commit that `hansa --version` shows, and passes it to the compiler as `BUILD_COMMIT`.
//!
//! The name must not start with `HANSA_`: `cargo run` also passes the variable to the program, and `hansa config check` rejects unknown
//! variables with that prefix.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// How many hexadecimal digits of the commit are shown.
const DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=BUILD_COMMIT");
    // Builds without a repository, such as the container image, set `BUILD_COMMIT` themselves.
    let named = env::var("BUILD_COMMIT").ok().filter(|it| !it.is_empty());
    let commit = named.or_else(packaged_commit).or_else(checked_out_commit);
    let commit = commit.as_deref().unwrap_or("unknown");
    let short: String = commit.chars().take(DIGITS).collect();
    println!("cargo::rustc-env=BUILD_COMMIT={short}");
}

/// The commit that `cargo package` recorded, if these sources come from a packaged crate.
fn packaged_commit() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = info.split_once("\"sha1\":")?;
    rest.split('"').nth(1).map(str::to_owned)
}

/// The commit that is checked out, if Git tracks these sources and this is a release build.
fn checked_out_commit() -> Option<String> {
    // Every commit would recompile the binary, so a debug build does not name one.
    if env::var("PROFILE").is_ok_and(|it| it == "debug") {
        return None;
    }
    // Sources that were unpacked inside another project must not report that project's commit.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // A checkout changes HEAD, and a commit changes the branch's file. A packed branch has no file to watch, so also watch the reflog.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would treat a missing file as changed in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

/// The output of a Git command, if it succeeds.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
