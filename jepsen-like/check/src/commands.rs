//! The `check` and `export` commands, and the helpers that the harness's binaries share.

use std::env;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};

use crate::checker::{self, Verdict};
use crate::history::History;

/// Runs every checker on the histories and prints one line per property. Returns `true` if all properties hold.
///
/// # Errors
/// When a file cannot be read, or is not a history: names the file and the line.
pub fn check(files: &[PathBuf]) -> anyhow::Result<bool> {
    let mut clean = true;
    for path in files {
        let name = path.display();
        let history = read(path)?;
        println!("{name}: {} lines", history.records.len());
        for (property, verdict) in checker::check_all(&history) {
            clean &= verdict.is_ok();
            match verdict {
                Verdict::Ok => println!("  ok        {property}"),
                Verdict::Violation(violation) => {
                    println!("  VIOLATED  {}", violation.render(&history));
                }
                Verdict::Unknown { why } => println!("  UNDECIDED {property}: {why}"),
            }
        }
    }
    Ok(clean)
}

fn read(path: &Path) -> anyhow::Result<History> {
    let name = path.display();
    let file = File::open(path).with_context(|| format!("cannot open {name}"))?;
    History::read(BufReader::new(file)).with_context(|| name.to_string())
}

/// Writes a history as EDN (jepsen-like/history-format.md), of one key only if one is given; always `true`.
///
/// # Errors
/// When a file cannot be read or written, or the input is not a history or has no operation on the key.
pub fn export(path: &Path, edn: &Path, key: Option<&str>) -> anyhow::Result<bool> {
    let history = read(path)?;
    let of_key = |key| history.records.iter().any(|r| r.tells_of(key));
    if let Some(key) = key.filter(|key| !of_key(*key)) {
        bail!(
            "{}: no operation on key {key}; write keys as KEYSPACE/KEY",
            path.display()
        );
    }
    let out = File::create(edn).with_context(|| format!("cannot write {}", edn.display()))?;
    let count = checker::edn::write(&history, key, out)?;
    println!("{}: {count} lines", edn.display());
    Ok(true)
}

/// The command that runs this program: its name if the shell would find it, or else the form that works in the
/// repository.
#[must_use]
pub fn invocation() -> String {
    let ours = env::current_exe().and_then(|exe| exe.canonicalize()).ok();
    let (program, package) = match ours.as_ref().is_some_and(|exe| exe.ends_with("hansa-sim")) {
        true => ("hansa-sim", "hansa-jepsen-sim"),
        false => ("hansa-jepsen", "hansa-jepsen"),
    };
    let found = env::var_os("PATH").and_then(|path| {
        let mut folders = env::split_paths(&path);
        folders.find_map(|folder| folder.join(program).canonicalize().ok())
    });
    // A replay must check the same assertions as this build.
    let profile = match cfg!(debug_assertions) {
        true => "--profile test --config .cargo/gates.toml",
        false => "--release",
    };
    match (found.is_some() && found == ours, cfg!(feature = "mutants")) {
        (true, _) => program.to_owned(),
        (false, true) => format!("cargo run {profile} -p {package} --features mutants --"),
        (false, false) => format!("cargo run {profile} -p {package} --"),
    }
}

/// Converts a command's result to an exit code: 0 if all checks passed, 1 if one failed, and 2 for an error, which is printed.
#[must_use]
pub fn exit_code(program: &str, result: anyhow::Result<bool>) -> ExitCode {
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("{program}: {error:#}");
            ExitCode::from(2)
        }
    }
}
