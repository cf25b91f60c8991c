//! `cargo xtask tidy`: checks the repository rules that the compiler cannot check.
//!
//! The *tree* is the set of files that Git tracks or would track. An *arrow* is a dependency of one crate or module on
//! another. A *violation* is one broken rule at one place, and is printed as `path:line: rule: message`. Each rule has
//! a test that introduces a violation on purpose.
//!
//! Start with the shared inputs and output:
//!
//! 1. [`arrows`]: the tables of allowed dependencies. Edit them to allow a new dependency.
//! 2. [`tree`]: reads the files.
//! 3. [`source`]: parses the Rust files.
//! 4. [`cargo`]: queries Cargo's view of the workspace.
//! 5. [`violation`]: the result of a failed rule.
//! 6. [`subsystems`]: finds the methods and calls of a type that several directories implement.
//!
//! The rules can then be read in any order:
//!
//! | Module | Rules |
//! | --- | --- |
//! | [`crates`] | Each crate has only its allowed workspace and external dependencies. |
//! | [`features`] | The test build's package enables all features that the workspace uses. |
//! | [`modules`] | A crate's modules have no dependency cycles, and respect its layers if it declares any. |
//! | [`wings`] | The replica's subsystems have no dependency cycles. |
//! | [`service`] | No layer of the node's service uses a higher layer. |
//! | [`row_writes`] | The replica writes rows only together with their index entries. |
//! | [`formats`] | Features name a capability instead of the number of a stored format. |
//! | [`limits`] | The simulator can lower each limit of the core, or a table gives the reason. |
//! | [`purity`] | The core is deterministic, and mutants (deliberate bugs) stay out of the product. |
//! | [`tokens`] | There is no unfinished code, unexplained disabled test or silenced unused-code warning. |
//! | [`text`] | There are no leftover notes, machine paths, registry hosts or non-ASCII characters in code. |
//! | [`docs`] | Each document has one title, and links and file names resolve. |
//! | [`mutants`] | The documented tables of mutants and their stored seeds match the code. |
//! | [`scripts`] | Scenario scripts have unique names. |
//! | [`long_tests`] | The long tests that take turns in CI exist. |
//!
//! The idea of testing code style comes from TigerBeetle's `tidy`.

mod arrows;
mod cargo;
mod crates;
mod docs;
mod features;
mod formats;
mod limits;
mod long_tests;
mod modules;
mod mutants;
mod purity;
mod row_writes;
mod scripts;
mod service;
mod source;
mod subsystems;
#[cfg(test)]
mod tests;
mod text;
mod tokens;
mod tree;
mod violation;
mod wings;

use std::path::Path;

use crate::test_build;
use source::Sources;
use tree::Tree;
use violation::Violation;

/// Checks the tree under `root` and prints the violations. Returns true if there are none. If `HANSA_REWRITE` is set, it first
/// regenerates the tables that are derived from the code.
///
/// # Errors
/// Fails if a file cannot be read, or cargo cannot describe the workspace. No violations are reported in that case.
pub(crate) fn run(root: &Path) -> anyhow::Result<bool> {
    let mut tree = Tree::read(root)?;
    if std::env::var_os("HANSA_REWRITE").is_some() {
        mutants::renew(root, &tree)?;
        tree = Tree::read(root)?;
    }
    let (sources, mut violations) = Sources::parse(&tree);
    violations.extend(check_files(&tree, &sources));
    violations.extend(check_workspace(root, &tree)?);
    violations.sort();
    violations.dedup();
    for violation in &violations {
        println!("{violation}");
    }
    println!(
        "tidy: {} files, {} violations",
        tree.files.len(),
        violations.len()
    );
    Ok(violations.is_empty())
}

/// Every rule that needs only the text of the files.
fn check_files(tree: &Tree, sources: &Sources) -> Vec<Violation> {
    let mut violations = text::check(tree);
    violations.extend(docs::check(tree));
    violations.extend(mutants::check(tree));
    violations.extend(scripts::check(tree));
    violations.extend(long_tests::check(tree));
    violations.extend(tokens::check(sources));
    violations.extend(wings::check(sources));
    violations.extend(service::check(sources));
    violations.extend(row_writes::check(sources));
    violations.extend(formats::check(sources));
    violations.extend(limits::check(tree, sources));
    violations.extend(modules::check(sources, arrows::LAYERS));
    violations.extend(purity::check_files(tree, sources));
    violations
}

/// Every rule that needs cargo's view of the workspace.
fn check_workspace(root: &Path, tree: &Tree) -> anyhow::Result<Vec<Violation>> {
    let metadata = cargo::metadata(root)?;
    let mut violations = crates::check(&metadata, tree, arrows::CRATES);
    violations.extend(purity::check_closure(&cargo::closure(root, purity::CORE)?));
    let built = cargo::features(root, "--workspace", "normal")?;
    violations.extend(purity::check_built_features(&built));
    let package = format!("--package={}", test_build::PACKAGE);
    let selected = cargo::features(root, &package, "normal,build")?;
    let tested = cargo::features(root, "--workspace", "normal,build,dev")?;
    violations.extend(features::check(&metadata, &selected, &tested));
    violations.extend(purity::check_forwarding(&metadata, tree));
    Ok(violations)
}
