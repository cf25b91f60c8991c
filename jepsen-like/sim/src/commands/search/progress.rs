//! The file of `search --progress`. Its first line is the first seed of the search, and each further line is a seed that has passed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use anyhow::Context as _;

pub(super) struct Progress {
    file: File,
    pub(super) first: u64,
    pub(super) passed: BTreeSet<u64>,
}

impl Progress {
    /// Opens the file, or creates it for a search that starts at `first`.
    pub(super) fn open(path: &Path, first: u64) -> anyhow::Result<Progress> {
        let open = || {
            match File::create_new(path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                created => writeln!(created?, "{first}")?,
            }
            let file = File::options().append(true).open(path)?;
            anyhow::Ok((file, fs::read_to_string(path)?))
        };
        let (file, text) = open().with_context(|| format!("cannot open {}", path.display()))?;
        let invalid = || {
            let path = path.display();
            format!("{path} is not the progress of a search; name another file")
        };
        let seeds: Result<Vec<u64>, _> = text.lines().map(str::parse).collect();
        let seeds = seeds.with_context(invalid)?;
        let (first, passed) = seeds.split_first().with_context(invalid)?;
        Ok(Progress {
            file,
            first: *first,
            passed: passed.iter().copied().collect(),
        })
    }

    pub(super) fn add(&mut self, seed: u64) -> anyhow::Result<()> {
        // A single write cannot leave half a line if the search is interrupted.
        let written = self.file.write_all(format!("{seed}\n").as_bytes());
        written.context("cannot save the progress of the search")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_keeps_its_first_seed_and_the_seeds_that_have_passed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("progress");
        Progress::open(&path, 1000).unwrap().add(1001).unwrap();
        Progress::open(&path, 2000).unwrap().add(1000).unwrap();
        let progress = Progress::open(&path, 3000).unwrap();
        assert_eq!(progress.first, 1000);
        assert_eq!(progress.passed, BTreeSet::from([1000, 1001]));
        for other in ["", "notes\n"] {
            fs::write(&path, other).unwrap();
            assert!(Progress::open(&path, 1).is_err());
            assert_eq!(fs::read_to_string(&path).unwrap(), other);
        }
    }
}
