//! Detects rows that have the same key as an earlier row. The keys are sorted on disk, so the file can have any size.

use std::path::Path;

use anyhow::ensure;
use hansa_client::{Bytes, Key};

use crate::restore::spool::Sorter;

/// How many overwrites the error lists.
const EXAMPLES_MAX: usize = 10;

pub(super) struct Overwrites {
    keys: Sorter,
    rows: u64,
}

impl Overwrites {
    pub(super) fn new(temporary: &Path) -> Overwrites {
        Overwrites {
            keys: Sorter::new(temporary),
            rows: 0,
        }
    }

    /// Records the key of the next row.
    pub(super) fn record(&mut self, key: &Key) -> anyhow::Result<()> {
        self.rows += 1;
        let length = (key.partition.len() as u32).to_be_bytes();
        let whole = [&length[..], &key.partition[..], &key.sort[..]].concat();
        self.keys.add(&whole, self.rows, &[])
    }

    /// Fails if two rows have the same key.
    pub(super) fn check(self) -> anyhow::Result<()> {
        let mut sorted = self.keys.finish()?;
        let (mut count, mut examples) = (0_usize, Vec::new());
        let mut previous: Option<(Bytes, u64)> = None;
        while let Some((key, row, _)) = sorted.pop()? {
            if let Some((_, earlier)) = previous.filter(|it| it.0 == key) {
                count += 1;
                if count <= EXAMPLES_MAX {
                    examples.push(format!("row {row} would overwrite row {earlier}"));
                }
            }
            previous = Some((key, row));
        }
        if count > EXAMPLES_MAX {
            examples.push(format!("and {} more", count - EXAMPLES_MAX));
        }
        ensure!(
            count == 0,
            "some rows have the same key: {}. To keep them all, choose a unique --key or add --sort. \
             To keep only the last row of each key, add --last-wins",
            examples.join(", ")
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(keys: &[(&'static str, &'static str)]) -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let mut overwrites = Overwrites::new(directory.path());
        for &(partition, sort) in keys {
            let (partition, sort) = (Bytes::from(partition), Bytes::from(sort));
            overwrites.record(&Key { partition, sort })?;
        }
        overwrites.check()
    }

    #[test]
    fn import_rejects_only_rows_with_the_same_partition_key_and_sort_key() {
        assert!(check(&[]).is_ok());
        assert!(check(&[("ab", ""), ("a", "b"), ("a", "c")]).is_ok());
        let error = check(&[("a", "b"), ("c", ""), ("a", "b")]).unwrap_err();
        let expected = "same key: row 3 would overwrite row 1.";
        assert!(error.to_string().contains(expected), "{error}");
    }
}
