//! The `check` and `export` commands, and the helpers that the harness's binaries share.

use std::env;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};

use crate::checker::{self, Verdict};
use crate::history::History;
use crate::transactions;

/// Runs every checker on the histories and prints one line per property. Returns `true` if all properties hold.
///
/// # Errors
/// When a file cannot be read, or is not a history: names the file and the line.
pub fn check(files: &[PathBuf]) -> anyhow::Result<bool> {
    let mut clean = true;
    for path in files {
        let name = path.display();
        let history = match read(path)? {
            Recorded::Operations(history) => history,
            Recorded::Transactions(history) => {
                println!("{name}: {} lines", history.transactions.len());
                clean &= check_transactions(&history);
                continue;
            }
        };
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

fn check_transactions(history: &transactions::History) -> bool {
    let anomalies = history.check();
    for anomaly in &anomalies {
        println!("  VIOLATED  {}", anomaly.render(history));
    }
    if anomalies.is_empty() {
        println!("  ok        transactions");
    }
    anomalies.is_empty()
}

/// The two kinds of history file.
enum Recorded {
    Operations(History),
    Transactions(transactions::History),
}

/// The first line decides the kind of history. The file is read only once, because it may be a pipe.
fn read(path: &Path) -> anyhow::Result<Recorded> {
    let name = path.display();
    let file = File::open(path).with_context(|| format!("cannot open {name}"))?;
    let (mut rest, mut first) = (BufReader::new(file), String::new());
    let context = || name.to_string();
    while first.trim().is_empty() && rest.read_line(&mut first).with_context(context)? > 0 {}
    let has_transactions = serde_json::from_str::<serde_json::Value>(&first)
        .is_ok_and(|it| it.get("body").is_some() && it.get("op").is_none());
    let lines = first.as_bytes().chain(rest);
    Ok(match has_transactions {
        true => Recorded::Transactions(transactions::History::read(lines).with_context(context)?),
        false => Recorded::Operations(History::read(lines).with_context(context)?),
    })
}

/// Writes a history as EDN (jepsen-like/history-format.md), of one key only if one is given; always `true`.
///
/// # Errors
/// When a file cannot be read or written, or the input is not a history or has no operation on the key.
pub fn export(path: &Path, edn: &Path, key: Option<&str>) -> anyhow::Result<bool> {
    let create = || File::create(edn).with_context(|| format!("cannot write {}", edn.display()));
    let history = match read(path)? {
        Recorded::Operations(history) => history,
        Recorded::Transactions(_) if key.is_some() => bail!(
            "{}: transactions span keys, so they cannot be exported by key; omit --key",
            path.display()
        ),
        Recorded::Transactions(history) => {
            println!("{}: {} lines", edn.display(), history.write_edn(create()?)?);
            return Ok(true);
        }
    };
    let of_key = |key| history.records.iter().any(|r| r.tells_of(key));
    if let Some(key) = key.filter(|key| !of_key(*key)) {
        bail!(
            "{}: no operation on key {key}; write keys as KEYSPACE/KEY",
            path.display()
        );
    }
    let count = checker::edn::write(&history, key, create()?)?;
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
    if found.is_some() && found == ours {
        return program.to_owned();
    }
    // A replay must check the same assertions as this build.
    match (cfg!(debug_assertions), cfg!(feature = "mutants")) {
        (true, _) => format!("cargo xtask run {program}"),
        (false, true) => format!("cargo run --release -p {package} --features mutants --"),
        (false, false) => format!("cargo run --release -p {package} --"),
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
