//! The record of the release check: the last result of each gate, and the commit that it checked.
//!
//! The check takes hours, so it is often run in parts. The record is committed, and shows which gates are left.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, Write};
use std::path::Path;

use anyhow::Context;
use serde::Deserialize;

use super::report::{Outcome, Verdict};
use crate::tool;

const FILE: &str = ".ci/release-check.toml";
const HEADER: &str =
    "# The last result of each gate. `cargo xtask release-check` writes this file.\n";

#[derive(Deserialize)]
struct GateResult {
    passed: bool,
    commit: String,
    seconds: u64,
}

type Results = BTreeMap<String, GateResult>;

/// Returns the checked-out commit, or `None` if the sources differ from it or are not a Git clone.
pub(super) fn clean_commit(root: &Path) -> Option<String> {
    let changes = git_on_sources(root, &["status", "--porcelain"]).ok()?;
    let commit = git(root, &["rev-parse", "--short=12", "HEAD"]).ok()?;
    changes.is_empty().then(|| commit.trim().to_owned())
}

/// Replaces the result of a gate that started at `commit`. Returns false, and records nothing, if the gate checked other sources.
pub(super) fn record(root: &Path, commit: Option<&str>, outcome: &Outcome) -> anyhow::Result<bool> {
    let Some(commit) = commit.filter(|it| has_same_sources(root, it)) else {
        return Ok(false);
    };
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    let opened = options.open(root.join(FILE));
    let mut file = opened.with_context(|| format!("cannot open {FILE}"))?;
    // Several parts of the check may run concurrently.
    file.lock()?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let mut results = parse(&text)?;
    let result = GateResult {
        passed: outcome.verdict == Verdict::Passed,
        commit: commit.to_owned(),
        seconds: outcome.wall.as_secs(),
    };
    results.insert(outcome.name.to_owned(), result);
    let text = render(&results)?;
    file.set_len(0)?;
    file.rewind()?;
    file.write_all(text.as_bytes())?;
    Ok(true)
}

/// Returns lines that give the number of these gates that have passed on the current sources, and name the other gates.
pub(super) fn progress(root: &Path, gates: &[&str]) -> anyhow::Result<Vec<String>> {
    let results = match fs::read_to_string(root.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Results::new(),
        text => parse(&text.with_context(|| format!("cannot read {FILE}"))?)?,
    };
    let mut left: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for gate in gates {
        let state = match results.get(*gate) {
            None => "no result".to_owned(),
            Some(result) if !result.passed => format!("failed at {}", result.commit),
            Some(result) if has_same_sources(root, &result.commit) => continue,
            Some(result) => format!("passed on the other sources of {}", result.commit),
        };
        left.entry(state).or_default().push(gate);
    }
    let all = gates.len();
    let passed = all - left.values().map(Vec::len).sum::<usize>();
    let total = format!("xtask: {passed} of {all} gates have passed on these sources ({FILE})");
    let others = left.iter();
    let others = others.map(|(state, gates)| format!("  {state}: {}", gates.join(" ")));
    Ok([total].into_iter().chain(others).collect())
}

fn parse(text: &str) -> anyhow::Result<Results> {
    toml::from_str(text).with_context(|| format!("invalid {FILE}: restore it from Git"))
}

/// Writes one line for each gate, so that a diff shows each new result.
fn render(results: &Results) -> anyhow::Result<String> {
    let mut text = HEADER.to_owned();
    for (gate, result) in results {
        let GateResult {
            passed,
            commit,
            seconds,
        } = result;
        writeln!(
            text,
            r#"{gate} = {{ passed = {passed}, commit = "{commit}", seconds = {seconds} }}"#
        )?;
    }
    Ok(text)
}

/// Whether the working tree equals the commit. The record itself is not a source, so committing it does not outdate its results.
fn has_same_sources(root: &Path, commit: &str) -> bool {
    let differences = ["diff", "--quiet", "--end-of-options", commit];
    clean_commit(root).is_some() && git_on_sources(root, &differences).is_ok()
}

fn git_on_sources(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    git(root, &[arguments, &["--", &format!(":!{FILE}")]].concat())
}

fn git(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    tool::output(tool::git(root).args(arguments))
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use tempfile::TempDir;

    use super::*;

    fn repository() -> TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join(".ci")).unwrap();
        let mut init = Command::new("git");
        tool::output(init.arg("init").arg(root.path())).unwrap();
        fs::write(root.path().join("source"), "first").unwrap();
        commit(root.path());
        root
    }

    fn commit(root: &Path) -> String {
        git(root, &["add", "--all"]).unwrap();
        let author = ["-c", "user.name=test", "-c", "user.email=test@localhost"];
        let commit = ["commit", "--no-gpg-sign", "--message=test"];
        git(root, &[&author[..], &commit].concat()).unwrap();
        clean_commit(root).unwrap()
    }

    fn finish(root: &Path, commit: Option<&str>, name: &'static str, passed: bool) -> bool {
        let outcome = Outcome {
            name,
            verdict: Verdict::of(passed),
            wall: Duration::from_secs(7),
            cpu: None,
            output: String::new(),
        };
        record(root, commit, &outcome).unwrap()
    }

    #[test]
    fn results_add_up_until_a_source_changes() {
        let directory = repository();
        let root = directory.path();
        let progress = || progress(root, &["fmt", "sim", "doc"]).unwrap();
        let first = clean_commit(root).unwrap();
        assert!(finish(root, Some(&first), "fmt", true));
        assert!(finish(root, Some(&first), "sim", false));
        let second = commit(root);
        assert_eq!(
            progress(),
            [
                format!("xtask: 1 of 3 gates have passed on these sources ({FILE})"),
                format!("  failed at {first}: sim"),
                "  no result: doc".to_owned(),
            ]
        );
        assert!(finish(root, Some(&second), "sim", true));
        assert!(progress()[0].starts_with("xtask: 2 of 3 "));

        fs::write(root.join("source"), "second").unwrap();
        commit(root);
        assert!(progress()[0].starts_with("xtask: 0 of 3 "));
        assert!(progress().contains(&format!("  passed on the other sources of {first}: fmt")));
    }

    #[test]
    fn a_result_is_not_recorded_if_the_sources_differ_from_the_commit() {
        let directory = repository();
        let root = directory.path();
        let start = clean_commit(root).unwrap();
        fs::write(root.join("new"), "").unwrap();
        assert_eq!(clean_commit(root), None);
        assert!(!finish(root, None, "fmt", true));
        assert!(!finish(root, Some(&start), "fmt", true));
        commit(root);
        assert!(!finish(root, Some(&start), "fmt", true));
        assert!(!root.join(FILE).exists());
    }
}
