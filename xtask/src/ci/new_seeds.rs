//! The gate `new-seeds`, which simulates unused seeds of every focus.
//!
//! The search takes more than half an hour, so it keeps its progress in the target directory. The next run simulates only the seeds that
//! have not passed. A failed seed thus fails the gate until its cause is fixed. A change to the core starts a new search.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use super::gates::succeeds;
use crate::test_build::target;
use crate::tool;

/// The sources of the core.
const CORE: &str = "consistency/src";

/// Runs or resumes the search with this `hansa-sim`. Returns whether all seeds have passed.
pub(super) fn search(root: &Path, simulator: &Path) -> anyhow::Result<bool> {
    let changes = tool::output(tool::git(root).args(["status", "--porcelain", CORE]))?;
    ensure!(changes.is_empty(), "commit your changes to {CORE} first");
    let core = tool::output(tool::git(root).args(["rev-parse", &format!("HEAD:{CORE}")]))?;
    let progress = target(root).join(format!("new-seeds-{}.txt", core.trim()));
    let mut command = Command::new(simulator);
    command.args(["search", "--seeds", "500", "--progress"]);
    let passed = succeeds(command.arg(&progress))?;
    if passed {
        fs::remove_file(progress)?;
    }
    Ok(passed)
}
