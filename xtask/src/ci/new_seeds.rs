//! The gate `new-seeds`, which simulates unused seeds of every focus.
//!
//! The search takes more than an hour, so it keeps its progress in the target directory. The next run simulates only the seeds that
//! have not passed. A failed seed thus fails the gate until its cause is fixed. A change to the core starts a new search.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::num::NonZero;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};

use crate::test_build::target;
use crate::tool;

const SEEDS: u64 = 500;
/// The sources of the core.
const CORE: &str = "consistency/src";

/// Runs or resumes the search with this `hansa-sim`. Returns whether all seeds have passed.
pub(super) fn search(root: &Path, simulator: &Path) -> anyhow::Result<bool> {
    let changes = tool::output(tool::git(root).args(["status", "--porcelain", CORE]))?;
    ensure!(changes.is_empty(), "commit your changes to {CORE} first");
    let core = tool::output(tool::git(root).args(["rev-parse", &format!("HEAD:{CORE}")]))?;
    let progress = target(root).join(format!("new-seeds-{}.txt", core.trim()));
    // No earlier search has reached this seed.
    let unused = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    resume(&progress, unused.try_into()?, |seed| {
        let mut command = Command::new(simulator);
        command.args(["search", "--seeds", "1", "--seed", &seed.to_string()]);
        let output = command.output().context("cannot start hansa-sim")?;
        let printed = [&output.stdout[..], &output.stderr].concat();
        print!("{}", String::from_utf8_lossy(&printed));
        Ok(output.status.success())
    })
}

/// Runs the seeds that have not passed. The first line of the file `progress` is the first seed, and each further line is a seed that has
/// passed. Without that file, the search starts at `unused`. A complete search deletes the file.
fn resume(
    progress: &Path,
    unused: u64,
    passes: impl Fn(u64) -> anyhow::Result<bool> + Sync,
) -> anyhow::Result<bool> {
    match File::create_new(progress) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        created => writeln!(created?, "{unused}")?,
    }
    let (seeds, next) = (remaining_seeds(progress)?, AtomicUsize::new(0));
    println!("{} of {SEEDS} seeds remain", seeds.len());
    let file = File::options().append(true).open(progress)?;
    let work = || {
        while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
            if passes(*seed)? {
                // A single write keeps the lines of the threads apart.
                (&file).write_all(format!("{seed}\n").as_bytes())?;
            }
        }
        anyhow::Ok(())
    };
    // Each seed ends with its longest run, which would leave the other cores idle.
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let mut results = workers.into_iter().map(|it| it.join());
        results.try_for_each(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    let failed = remaining_seeds(progress)?;
    if failed.is_empty() {
        fs::remove_file(progress)?;
    } else {
        println!("failed seeds: {failed:?}; fix their causes, and run this gate again");
    }
    Ok(failed.is_empty())
}

fn remaining_seeds(progress: &Path) -> anyhow::Result<Vec<u64>> {
    let invalid = || format!("invalid {}: delete it", progress.display());
    let text = fs::read_to_string(progress)?;
    let seeds: Result<Vec<u64>, _> = text.lines().map(str::parse).collect();
    let seeds = seeds.with_context(invalid)?;
    let (first, passed) = seeds.split_first().with_context(invalid)?;
    let all = *first..first.saturating_add(SEEDS);
    Ok(all.filter(|it| !passed.contains(it)).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn a_search_repeats_its_failed_seeds_until_they_pass_and_then_starts_again() {
        let folder = tempfile::tempdir().unwrap();
        let run = |unused, failing: &[u64]| {
            let seeds = Mutex::new(Vec::new());
            let passed = resume(&folder.path().join("progress"), unused, |seed| {
                seeds.lock().unwrap().push(seed);
                Ok(!failing.contains(&seed))
            });
            let mut seeds = seeds.into_inner().unwrap();
            seeds.sort_unstable();
            (passed.unwrap(), seeds)
        };
        assert_eq!(run(1000, &[1000, 1007]), (false, (1000..1500).collect()));
        assert_eq!(run(2000, &[1007]), (false, vec![1000, 1007]));
        assert_eq!(run(3000, &[]), (true, vec![1007]));
        assert_eq!(run(4000, &[]), (true, (4000..4500).collect()));
    }
}
