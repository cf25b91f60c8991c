//! Selects the samples of the gates and the matrix, so that different commits test different parts.

use std::path::Path;
use std::{env, fs};

use anyhow::Context;

use crate::tool;

/// Overrides the rotation. The name must not start with `HANSA_`, because `hansa` rejects unknown variables with that prefix.
pub(super) const VARIABLE: &str = "CI_ROTATION";

/// The number that selects the samples of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Rotation(pub(super) u32);

impl Rotation {
    /// Takes the number from [`VARIABLE`], or else from the commit. Without Git, the changelog stands for the commit.
    pub(super) fn find(root: &Path) -> anyhow::Result<Rotation> {
        if let Some(value) = env::var_os(VARIABLE).filter(|it| !it.is_empty()) {
            let value = value.to_string_lossy();
            let number = value.parse::<u32>().with_context(|| {
                format!(
                    "invalid {VARIABLE}={value}: expected the number that an earlier run printed"
                )
            })?;
            return Ok(Rotation(number));
        }
        Rotation::of_commit(root).map_or_else(|| Rotation::of_changelog(root), Ok)
    }

    fn of_commit(root: &Path) -> Option<Rotation> {
        let commit = tool::output(tool::git(root).args(["rev-parse", "HEAD"])).ok()?;
        u32::from_str_radix(commit.get(..8)?, 16).ok().map(Rotation)
    }

    fn of_changelog(root: &Path) -> anyhow::Result<Rotation> {
        let bytes = fs::read(root.join("CHANGELOG.md")).context("cannot read the changelog")?;
        let sum = bytes.into_iter().map(u32::from).fold(0, u32::wrapping_add);
        Ok(Rotation(sum))
    }

    /// Derives the number for one gate's samples. With a shared number, some samples of different gates would never run together.
    pub(super) fn for_gate(self, name: &str) -> Rotation {
        // The factor is 2^32 divided by the golden ratio, as in Fibonacci hashing.
        let mix = |state: u32, byte: u8| {
            let product = (state ^ u32::from(byte)).wrapping_mul(0x9e37_79b1);
            product.rotate_left(15)
        };
        Rotation(name.bytes().fold(self.0, mix))
    }

    pub(super) fn pick<T: Copy>(self, items: &[T]) -> T {
        items[self.0 as usize % items.len()]
    }

    /// Selects one of `count` parts, in the harness's notation `NUMBER/COUNT`.
    pub(super) fn part(self, count: u32) -> String {
        format!("{}/{count}", self.0 % count + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn consecutive_rotations_select_every_part() {
        let parts = [4, 5, 6, 7].map(|number| Rotation(number).part(4));
        assert_eq!(parts, ["1/4", "2/4", "3/4", "4/4"]);
    }

    #[test]
    fn every_combination_of_the_samples_of_different_gates_occurs() {
        let parts = |it: Rotation| [it, it.for_gate("sink"), it.for_gate("bad-day")];
        let combinations: BTreeSet<[String; 3]> = (0..1000)
            .map(|number| parts(Rotation(number)).map(|it| it.part(4)))
            .collect();
        assert_eq!(combinations.len(), 4 * 4 * 4);
    }

    #[test]
    fn without_git_the_rotation_follows_the_changelog() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(Rotation::of_commit(root.path()), None);
        let rotation = |text: &str| {
            fs::write(root.path().join("CHANGELOG.md"), text).unwrap();
            Rotation::of_changelog(root.path()).unwrap()
        };
        assert_ne!(rotation("one change"), rotation("another change"));
    }
}
