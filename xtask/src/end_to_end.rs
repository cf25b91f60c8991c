//! Runs the slow tests, which `cargo test` skips.
//!
//! `cargo test --test end_to_end` would compile the node and the harness a second time, because the settings that cargo chooses for
//! procedural macros depend on the selected targets. So this gate selects the integration tests too, and runs only the slow ones.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use serde_json::Value;

/// The name of the test target in each crate that has slow tests.
const TARGET: &str = "end_to_end";

/// Builds the slow tests with cargo's `options`, and runs the tests that `filters` select. Returns whether all passed.
pub(crate) fn run(root: &Path, options: &[&str], filters: &[&str]) -> anyhow::Result<bool> {
    let built = Command::new("cargo")
        .args(["test", "--no-run"])
        .args(options)
        .args(["--test", TARGET, "--test", "integration"])
        .arg("--message-format=json-render-diagnostics")
        .current_dir(root)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start cargo")?;
    let executables = executables(&String::from_utf8_lossy(&built.stdout));
    let mut passed = built.status.success() && !executables.is_empty();
    for (executable, package) in executables {
        // With `--show-output`, a test can report what the machine did not permit.
        let status = Command::new(&executable)
            .arg("--show-output")
            .args(filters)
            .current_dir(package)
            .status();
        passed &= status
            .with_context(|| format!("cannot start {}", executable.display()))?
            .success();
    }
    Ok(passed)
}

/// The executables of the slow tests in cargo's JSON messages, each with the folder of its package.
fn executables(messages: &str) -> Vec<(PathBuf, PathBuf)> {
    let executable = |line: &str| {
        let message: Value = serde_json::from_str(line).ok()?;
        let package = Path::new(message["manifest_path"].as_str()?).parent()?;
        let found = (message["executable"].as_str()?.into(), package.into());
        (message["target"]["name"] == TARGET).then_some(found)
    };
    messages.lines().filter_map(executable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_slow_test_executables_are_selected() {
        let messages = r#"{"manifest_path":"a/Cargo.toml","target":{"name":"integration"},"executable":"fast"}
{"manifest_path":"a/Cargo.toml","target":{"name":"end_to_end"},"executable":"slow"}
{"reason":"build-finished","success":true}"#;
        assert_eq!(executables(messages), [("slow".into(), "a".into())]);
    }
}
