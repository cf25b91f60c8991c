//! `cargo xtask dist`: builds the release packages in one directory.
//!
//! | File | Contents |
//! | --- | --- |
//! | `hansa-VERSION-ARCH-linux.tar.gz` | `hansa`, `hansa-sink`, `hansa-jepsen` and their files, to be unpacked into `/usr/local` |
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

/// The version that all crates of the workspace share.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The published crates, in dependency order.
const CRATES: [&str; 9] = [
    "hansa-proto",
    "hansa-certs",
    "hansa-client",
    "hansa-consistency",
    "hansa-backup",
    "hansa-node",
    "hansa-dynamodb",
    "hansa-linkproxy",
    "hansa",
];

/// The packaging tools, each with the Debian package that provides it. They are checked before the build starts.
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

/// Sets the timestamp of every packaged file, in Unix seconds:
/// <https://reproducible-builds.org/specs/source-date-epoch/>.
const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// The command-line options.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Options {
    /// A prebuilt `hansa`, which may have a `hansa-jepsen` next to it. Without it, both are built.
    binary: Option<PathBuf>,
    /// A prebuilt `hansa-sink`. Without it, the sink is built if `hansa` is built, and is otherwise left out.
    sink_binary: Option<PathBuf>,
    /// The output directory.
    out: Option<PathBuf>,
}

impl Options {
    /// Parses `[--binary FILE] [--sink-binary FILE] [--out DIR]`. Returns `None` for any other argument.
    pub(crate) fn read(mut words: &[&str]) -> Option<Options> {
        let mut options = Options {
            binary: None,
            sink_binary: None,
            out: None,
        };
        while let [name, value, rest @ ..] = words {
            let place = match *name {
                "--binary" => &mut options.binary,
                "--sink-binary" => &mut options.sink_binary,
                "--out" => &mut options.out,
                _ => return None,
            };
            *place = Some(PathBuf::from(value));
            words = rest;
        }
        words.is_empty().then_some(options)
    }
}

/// Builds all packages. Returns true or an error, because an incomplete set of packages is useless.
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
    // The sink comes first, so that a missing librdkafka is reported before any slow build.
    let sink = match (&options.sink_binary, &options.binary) {
        (Some(sink), _) => Some(sink.canonicalize().context("--sink-binary")?),
        (None, None) => Some(build_sink(root, target)?),
        (None, Some(_)) => None,
    };
    match &sink {
        Some(sink) => check_version(sink, "hansa-sink")?,
        None => eprintln!("warning: the packages will not contain hansa-sink: add --sink-binary"),
    }
    let binary = match &options.binary {
        Some(binary) => binary.canonicalize().context("--binary")?,
        None => build(root, target)?,
    };
    let harness = match options.binary {
        Some(_) => Some(binary.with_file_name("hansa-jepsen")).filter(|it| it.exists()),
        None => Some(build_harness(root, target)?),
    };
    match &harness {
        Some(harness) => check_version(harness, "hansa-jepsen")?,
        None => eprintln!(
            "warning: the packages will not contain hansa-jepsen: put it next to the hansa binary"
        ),
    }
    check_version(&binary, "hansa")?;
    let epoch = epoch(root)?;

    let name = format!("hansa-{VERSION}-{}-linux", std::env::consts::ARCH);
    let top = staging.join(&name);
    tree::fill(root, &binary, sink.as_deref(), harness.as_deref(), &top)?;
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

/// Fails with a list of the missing tools, if there are any.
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

/// Builds the release binary, and returns its path.
fn build(root: &Path, target: &Path) -> anyhow::Result<PathBuf> {
    let status = Command::new("cargo")
        .args(["build", "--locked", "--profile", "dist"])
        .args(["--package", "hansa"])
        .current_dir(root)
        .status()
        .context("cannot start cargo")?;
    ensure!(status.success(), "the binary was not built");
    Ok(target.join("dist").join("hansa"))
}

/// Builds the harness, which runs the self-check, and returns its path. A separate build keeps its libraries' features out of `hansa`.
fn build_harness(root: &Path, target: &Path) -> anyhow::Result<PathBuf> {
    let mut cargo = Command::new("cargo");
    cargo.args([
        "build",
        "--locked",
        "--release",
        "--package",
        "hansa-jepsen",
    ]);
    let status = cargo
        .current_dir(root)
        .status()
        .context("cannot start cargo")?;
    ensure!(status.success(), "hansa-jepsen was not built");
    Ok(target.join("release").join("hansa-jepsen"))
}

/// Builds the release binary of the sink, which is a separate workspace, and returns its path.
fn build_sink(root: &Path, target: &Path) -> anyhow::Result<PathBuf> {
    output(Command::new("pkg-config").args(["--print-errors", "--exists", "rdkafka"])).context(
        "hansa-sink links librdkafka: install the packages librdkafka-dev and pkg-config",
    )?;
    let status = Command::new("cargo")
        .args(["build", "--locked", "--release"])
        .args(["--manifest-path", "sink/Cargo.toml", "--target-dir"])
        .arg(target)
        .current_dir(root)
        .status()
        .context("cannot start cargo")?;
    ensure!(status.success(), "hansa-sink was not built");
    Ok(target.join("release").join("hansa-sink"))
}

/// Checks that a binary is the named program, in the version of these sources.
fn check_version(binary: &Path, name: &str) -> anyhow::Result<()> {
    let said = output(Command::new(binary).arg("--version"))?;
    ensure!(
        said.split_whitespace().take(2).eq([name, VERSION]),
        "{} reports version {}, but these sources are {name} {VERSION}",
        binary.display(),
        said.trim()
    );
    Ok(())
}

/// Returns the timestamp for packaged files: `SOURCE_DATE_EPOCH` if it is set, and otherwise the time of the last
/// commit.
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

/// Packages the crates. Cargo rejects uncommitted changes. Verification is skipped because it would build most crates
/// twice, alone and as a dependency; `deploy/test-packages.sh --all` builds them once.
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
    fn options_are_accepted_in_any_order_and_unknown_arguments_are_rejected() {
        let read = Options::read(&["--out", "a", "--binary", "b"]).expect("it is right");
        assert_eq!(read.out, Some(PathBuf::from("a")));
        assert_eq!(read.binary, Some(PathBuf::from("b")));
        assert_eq!(read.sink_binary, None);
        let read = Options::read(&["--sink-binary", "c"]).expect("it is right");
        assert_eq!(read.sink_binary, Some(PathBuf::from("c")));
        assert!(Options::read(&[]).is_some());
        assert_eq!(Options::read(&["--out"]), None);
        assert_eq!(Options::read(&["--outer", "a"]), None);
    }
}
