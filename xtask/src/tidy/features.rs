//! Checks that the package `hansa-test-build` enables every feature that the workspace and its tests enable.
//!
//! Selecting another package can only add features. So if this rule holds, every command that selects `hansa-test-build` has the
//! features of `cargo test --workspace`, and compiles no library again.

use std::collections::BTreeSet;

use super::cargo::{self, Metadata};
use super::violation::Violation;

const MANIFEST: &str = "xtask/test-build/Cargo.toml";

/// Compares two results of [`cargo::features`]: one for the test build's package, and one for the workspace with its tests.
pub(crate) fn check(metadata: &Metadata, selected: &str, workspace: &str) -> Vec<Violation> {
    let selected: BTreeSet<(&str, &str)> = cargo::packages(selected).collect();
    // No package can depend on a member that has no library.
    let is_only_a_program = |package: &str| {
        let name = package.split_whitespace().next();
        metadata.packages.iter().any(|it| Some(&*it.name) == name)
            && selected.iter().all(|it| it.0 != package)
    };
    let workspace: BTreeSet<(&str, &str)> = cargo::packages(workspace).collect();
    let missing = workspace.difference(&selected);
    missing
        .filter(|(package, _)| !is_only_a_program(package))
        .map(|(package, features)| {
            let what = format!(
                "the workspace uses {package} with the features [{features}], but this package does not: add the dependency that \
                 needs it"
            );
            Violation::new(MANIFEST, 1, "test-build", what)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_feature_or_library_is_reported_but_a_program_is_not() {
        let member =
            |name| serde_json::json!({"name": name, "manifest_path": "", "dependencies": []});
        let metadata =
            serde_json::json!({"workspace_root": "", "packages": [member("cli"), member("sdk")]});
        let metadata = serde_json::from_value(metadata).unwrap();
        let selected = "sdk v1|\ntokio v1|net\nsyn v2|full\n";
        let found = |more: &str| -> Vec<String> {
            let violations = check(&metadata, selected, &format!("{selected}{more}"));
            violations.iter().map(ToString::to_string).collect()
        };
        assert_eq!(found("cli v1|\n\nsyn v2|full (*)\n"), [""; 0]);
        for line in ["tokio v1|net,test-util", "sdk v1|fake", "proptest v1|std"] {
            let (package, features) = line.split_once('|').unwrap();
            let found = found(line);
            let expected = format!("uses {package} with the features [{features}]");
            assert!(
                found.len() == 1 && found[0].contains(&expected),
                "{found:?}"
            );
        }
    }
}
