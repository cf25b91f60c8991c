//! `cargo xtask dist`: builds the release packages in one directory.
//!
//! | File | Contents |
//! | --- | --- |
//! | `hansa-VERSION-ARCH-linux.tar.gz` | The installed files, to be unpacked into `/usr/local` |
//! | `hansa_VERSION_ARCH.deb` | The same files under `/usr` |
//! | `*.crate` | The SDK, the binary and their workspace dependencies, as built by `cargo package` |
//! | `SHA256SUMS` | The checksum of each package |
//!
//! The packages are reproducible: the same sources and tools produce identical files. They do not record when, where or
//! by whom they were built.
//!
//! Reading order:
//!
//! 1. This file: the build steps.
//! 2. [`tree`]: lays out the installed files.
//! 3. [`licences`]: collects the licenses of dependencies.
//! 4. [`debian`]: builds the Debian package.

mod debian;
mod licences;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::tool::output;

/// The one version of the workspace, this crate's too.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The crates, in the order in which they need each other.
const CRATES: [&str; 8] = [
    "hansa-proto",
    "hansa-certs",
    "hansa-client",
    "hansa-consistency",
    "hansa-backup",
    "hansa-node",
    "hansa-linkproxy",
    "hansa",
];

/// Programs that make the packages, and what brings them on Debian. Asked for before anything is built.
const TOOLS: [(&str, &str); 8] = [
    ("git", "git"),
    ("tar", "tar"),
    ("gzip", "gzip"),
    ("strip", "binutils"),
    ("sha256sum", "coreutils"),
    ("dpkg-deb", "dpkg"),
    ("dpkg-shlibdeps", "dpkg-dev"),
    ("dpkg-gencontrol", "dpkg-dev"),
];

/// Dates every file in the packages, seconds since 1970: <https://reproducible-builds.org/specs/source-date-epoch/>.
const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// What the command line asks for.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Options {
    /// A ready binary; without one the one that ships is built.
    binary: Option<PathBuf>,
    /// Where the files go.
    out: Option<PathBuf>,
}

impl Options {
    /// Reads `[--binary FILE] [--out DIR]`; nothing when there is anything else.
    pub(crate) fn read(mut words: &[&str]) -> Option<Options> {
        let mut options = Options {
            binary: None,
            out: None,
        };
        while let [name, value, rest @ ..] = words {
            let place = match *name {
                "--binary" => &mut options.binary,
                "--out" => &mut options.out,
                _ => return None,
            };
            *place = Some(PathBuf::from(value));
            words = rest;
        }
        words.is_empty().then_some(options)
    }
}

/// Makes everything. True, or the error: half of the packages are none.
pub(crate) fn run(root: &Path, target: &Path, options: &Options) -> anyhow::Result<bool> {
    tools()?;
    let out = options.out.clone().unwrap_or(target.join("packages"));
    let staging = out.join("staging");
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    fs::create_dir_all(&staging).with_context(|| format!("cannot make {}", staging.display()))?;
    // Some tools run in other folders.
    let (out, staging) = (out.canonicalize()?, staging.canonicalize()?);
    let binary = match &options.binary {
        Some(binary) => binary.canonicalize().context("--binary")?,
        None => build(root, target)?,
    };
    let said = output(Command::new(&binary).arg("--version"))?;
    ensure!(
        said.split_whitespace().take(2).eq(["hansa", VERSION]),
        "{} reports version {}, but these sources are hansa {VERSION}",
        binary.display(),
        said.trim()
    );
    let epoch = epoch(root)?;

    let name = format!("hansa-{VERSION}-{}-linux", std::env::consts::ARCH);
    let top = staging.join(&name);
    tree::fill(root, &binary, &top)?;
    let archive = format!("{name}.tar.gz");
    output(
        Command::new("tar")
            .args(["--create", "--sort=name", "--format=gnu", "--numeric-owner"])
            .args(["--owner=0", "--group=0", "--use-compress-program=gzip -n"])
            .arg(format!("--mtime=@{epoch}"))
            .arg("--file")
            .arg(out.join(&archive))
            .arg("--directory")
            .args([staging.as_path(), Path::new(&name)]),
    )?;
    let mut made = vec![archive, debian::make(root, &top, &staging, &out, &epoch)?];
    made.extend(crates(root, target, &out)?);
    fs::remove_dir_all(&staging)?;
    let sums = output(Command::new("sha256sum").args(&made).current_dir(&out))?;
    fs::write(out.join("SHA256SUMS"), &sums)?;
    print!("{}:\n{sums}", out.display());
    Ok(true)
}

/// Nothing, or every tool that is missing.
fn tools() -> anyhow::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = |tool: &str| std::env::split_paths(&path).any(|it| it.join(tool).exists());
    let missing: Vec<String> = TOOLS
        .iter()
        .filter(|(tool, _)| !is_there(tool))
        .map(|(tool, package)| format!("{tool} (Debian's package {package})"))
        .collect();
    ensure!(missing.is_empty(), "missing: {}", missing.join(", "));
    Ok(())
}

/// The binary that ships.
fn build(root: &Path, target: &Path) -> anyhow::Result<PathBuf> {
    let status = Command::new("cargo")
        .args(["build", "--locked", "--profile", "dist"])
        .args(["--package", "hansa", "--features", "jemalloc"])
        .current_dir(root)
        .status()
        .context("cannot start cargo")?;
    ensure!(status.success(), "the binary was not built");
    Ok(target.join("dist").join("hansa"))
}

/// The time that the files bear: as the caller says, else that of the last commit.
fn epoch(root: &Path) -> anyhow::Result<String> {
    if let Ok(epoch) = std::env::var(EPOCH) {
        let digits = !epoch.is_empty() && epoch.bytes().all(|byte| byte.is_ascii_digit());
        ensure!(digits, "{EPOCH}={epoch} is not a number of seconds");
        return Ok(epoch);
    }
    let mut git = Command::new("git");
    git.args(["-c", "safe.directory=*", "log", "-1", "--format=%ct"]);
    let said = output(git.current_dir(root));
    let said =
        said.with_context(|| format!("cannot read the time of the last commit, which is used for file timestamps: set {EPOCH}"))?;
    Ok(said.trim().to_owned())
}

/// The crates. Cargo refuses what is not committed. It would build most of them twice, by itself and for the next one;
/// `deploy/test-packages.sh --all` builds them once.
fn crates(root: &Path, target: &Path, out: &Path) -> anyhow::Result<Vec<String>> {
    let mut cargo = Command::new("cargo");
    cargo.args(["package", "--quiet", "--locked", "--no-verify"]);
    cargo.args(CRATES.map(|name| format!("--package={name}")));
    output(cargo.current_dir(root))?;
    let mut made = Vec::new();
    for name in CRATES {
        let file = format!("{name}-{VERSION}.crate");
        fs::copy(target.join("package").join(&file), out.join(&file))
            .with_context(|| format!("cannot copy {file}"))?;
        made.push(file);
    }
    Ok(made)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_come_in_any_order_and_nothing_else_does() {
        let read = Options::read(&["--out", "a", "--binary", "b"]).expect("it is right");
        assert_eq!(read.out, Some(PathBuf::from("a")));
        assert_eq!(read.binary, Some(PathBuf::from("b")));
        assert!(Options::read(&[]).is_some());
        assert_eq!(Options::read(&["--out"]), None);
        assert_eq!(Options::read(&["--outer", "a"]), None);
    }
}
