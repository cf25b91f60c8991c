//! Runs the test harness commands that the documentation shows. Documented commands that query a running cluster are
//! tested in `client/cli/tests/end_to_end/demo.rs` instead.

use std::env;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;

/// The documents that contain the commands.
const DOCUMENTS: [&str; 2] = ["docs/internals/harness.md", "docs/internals/benchmarks.md"];

/// The start of a command in those documents, before and after the name of the build profile.
const CALL: [&str; 2] = ["$ target/", "/hansa-jepsen "];

/// An option that takes longer than all gates together, however short each load is.
const TOO_LONG: &str = "--bars";

/// The longest `run`, in seconds.
const RUN_SECONDS_MAX: u64 = 15;

/// The options with which `bench large` takes a few seconds. They replace the documented values.
const LARGE_OPTIONS: [(&str, &str); 3] =
    [("--warm-up", "0.1"), ("--time", "0.1"), ("--rows", "1000")];

/// External programs that a benchmark may need, each after the argument that selects it.
const NEEDED: [(&str, &str); 2] = [("etcd", "etcd"), ("redis", "redis-server")];

/// Runs the documented commands with the most recently built binaries, in a directory below `target`. Returns true if all commands
/// exit with code 0.
pub(crate) fn run(root: &Path, target: &Path) -> anyhow::Result<bool> {
    let folder = target.join("documented");
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    let harness = target.join("debug").join("hansa-jepsen").canonicalize();
    let harness = harness.context("the harness is not built")?;
    let mut passed = true;
    for document in DOCUMENTS {
        let text = fs::read_to_string(root.join(document))?;
        let found = commands(&text);
        anyhow::ensure!(!found.is_empty(), "{document} shows no command");
        for words in found {
            if let Some(why) = left_out(words) {
                println!("not run: hansa-jepsen {words}: {why}");
                continue;
            }
            println!("xtask: hansa-jepsen {words}");
            // A shell splits the arguments and handles any output redirection.
            let status = Command::new("bash")
                .args(["-c", &format!("\"$0\" {}", shorter(&without_binary(words)))])
                .arg(&harness)
                .current_dir(&folder)
                .status()?;
            passed &= status.success();
        }
    }
    Ok(passed)
}

fn commands(document: &str) -> Vec<&str> {
    let [begin, program] = CALL;
    let calls = document.lines().filter_map(|line| {
        let (_profile, words) = line.strip_prefix(begin)?.split_once(program)?;
        Some(words)
    });
    calls.collect()
}

/// Removes `--bin FILE`, so that the command starts the `hansa` that was built with the harness.
fn without_binary(words: &str) -> String {
    take_option(words, "--bin").1.trim_start().to_owned()
}

/// Shortens a command, because this gate checks only that it works. A benchmark without `--time` runs each load for a second.
fn shorter(words: &str) -> String {
    if let Some(options) = words.strip_prefix("bench large") {
        let mut options = options.to_owned();
        for (name, value) in LARGE_OPTIONS {
            options = format!(" {name} {value}{}", take_option(&options, name).1);
        }
        return format!("bench large{options}");
    }
    if let Some(options) = words.strip_prefix("run") {
        let (time, others) = take_option(options, "--time");
        let time = time.and_then(|it| it.parse().ok()).unwrap_or(u64::MAX);
        return format!("run --time {}{others}", time.min(RUN_SECONDS_MAX));
    }
    match words.strip_prefix("bench ") {
        Some(rest) if !rest.contains("--time") => format!("bench --warm-up 1 --time 1 {rest}"),
        _ => words.to_owned(),
    }
}

/// Removes `NAME VALUE` or `NAME=VALUE` from a command line. Returns the value, and the other words, each after a space.
fn take_option<'a>(options: &'a str, name: &str) -> (Option<&'a str>, String) {
    let (mut value, mut others) = (None, String::new());
    let mut words = options.split_whitespace();
    while let Some(word) = words.next() {
        match word.split_once('=') {
            Some((option, given)) if option == name => value = Some(given),
            None if word == name => value = words.next(),
            _ => others.extend([" ", word]),
        }
    }
    (value, others)
}

/// Returns the reason for skipping a command, or `None` if it should run.
fn left_out(words: &str) -> Option<String> {
    if words.contains(TOO_LONG) {
        return Some("it takes many minutes".to_owned());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let is_there = |program: &str| env::split_paths(&path).any(|it| it.join(program).exists());
    let needed = NEEDED.iter().filter(|(word, _)| words.contains(word));
    let missing = needed.map(|(_, program)| program).find(|it| !is_there(it));
    missing.map(|program| format!("{program} is not installed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_and_their_loads_are_shortened() {
        let document = "```console\n$ cargo build\n$ target/dist/hansa-jepsen bench --mix b\n";
        assert_eq!(commands(document), ["bench --mix b"]);
        assert_eq!(
            shorter("bench --mix b"),
            "bench --warm-up 1 --time 1 --mix b"
        );
        assert_eq!(shorter("run --time 60"), "run --time 15");
        assert_eq!(without_binary("bench --bin a/b --mix b"), "bench --mix b");
    }

    #[test]
    fn benchmarks_never_run_with_their_targets() {
        assert!(left_out("bench --bars --json").is_some());
        assert_eq!(left_out("bench --mix b"), None);
        assert_eq!(left_out("run --time 60"), None);
    }

    #[test]
    fn every_run_is_capped() {
        for (documented, shortened) in [
            ("run --time 600", "run --time 15"),
            (
                "run --secure --time=45 # tls",
                "run --time 15 --secure # tls",
            ),
            ("run --time 5 --out a", "run --time 5 --out a"),
            ("run --secure", "run --time 15 --secure"),
        ] {
            assert_eq!(shorter(documented), shortened);
        }
    }

    #[test]
    fn the_large_benchmark_is_made_small() {
        let small = "bench large --rows 1000 --time 0.1 --warm-up 0.1";
        assert_eq!(shorter("bench large"), small);
        assert_eq!(
            shorter("bench large --rows 2000000 --parts gets --time=9 > out"),
            format!("{small} --parts gets > out")
        );
    }
}
