//! New public structs and enums must be able to grow without breaking programs that use them. The `unstable` modules, and the core's
//! hidden `sites` module, are exempt.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Context;
use syn::{Item, Visibility};

use super::source::{Sources, attributes, is_test_only};
use super::violation::Violation;

/// The frozen programs, which import every released item.
const FROZEN: &str = "compat/generated";

/// Released types that exist only with the `mutants` feature, which the frozen programs do not cover.
const RELEASED_WITH_MUTANTS: [(&str, &str); 1] = [("hansa-node", "UnknownRule")];

/// Released types that are defined in another crate than the one that released them, which re-exports them.
const RELEASED_ELSEWHERE: [(&str, &str); 1] = [("hansa-backup", "Provider")];

/// The unpublished crates that only the harness and the tests use, which construct and match their types.
const EXEMPT: [&str; 5] = [
    "hansa-jepsen-bench",
    "hansa-jepsen-check",
    "hansa-jepsen-cluster",
    "hansa-jepsen-sim",
    "hansa-test-support",
];

/// Private modules whose types, and those of their children, are exported only through an `unstable` module.
const EXPORTED_AS_UNSTABLE: [&str; 5] = [
    "consistency/src/index",
    "consistency/src/record/transaction",
    "consistency/src/register/intent",
    "consistency/src/site_rows",
    "consistency/src/transaction",
];

/// Released items, each as its crate and its name.
pub(crate) type Released = BTreeSet<(String, String)>;

/// Reads the released items from the imports of the frozen programs.
pub(crate) fn released(root: &Path) -> anyhow::Result<Released> {
    let listed = RELEASED_WITH_MUTANTS.into_iter().chain(RELEASED_ELSEWHERE);
    let mut items: Released = listed
        .map(|(package, name)| (package.to_owned(), name.to_owned()))
        .collect();
    for file in fs::read_dir(root.join(FROZEN)).context(FROZEN)? {
        items.extend(imports(&fs::read_to_string(file?.path())?));
    }
    Ok(items)
}

pub(crate) fn imports(program: &str) -> Released {
    let import = |line: &str| {
        let path = line.strip_prefix("use ")?.strip_suffix(" as _;")?;
        let (package, name) = (path.split_once("::")?.0, path.rsplit_once("::")?.1);
        Some((package.replace('_', "-"), name.to_owned()))
    };
    program.lines().filter_map(import).collect()
}

/// Reports each unreleased public enum, and each unreleased public struct without a private field, that is not `#[non_exhaustive]`.
pub(crate) fn check(sources: &Sources, released: &Released) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources.files.iter().filter(|it| !it.is_test) {
        if EXEMPT.contains(&source.package.as_str())
            || source.path.contains("/src/unstable/")
            || source.path.starts_with("consistency/src/sites/")
            || is_exported_as_unstable(&source.path)
        {
            continue;
        }
        for name in exhaustive_types(&source.syntax.items) {
            if !released.contains(&(source.package.clone(), name.to_string())) {
                let what = format!("{name} is a new public type: mark it #[non_exhaustive]");
                let line = name.span().start().line;
                violations.push(Violation::new(&source.path, line, "non-exhaustive", what));
            }
        }
    }
    violations
}

fn is_exported_as_unstable(path: &str) -> bool {
    EXPORTED_AS_UNSTABLE
        .iter()
        .filter_map(|module| path.strip_prefix(module))
        .any(|rest| rest == ".rs" || rest.starts_with('/'))
}

/// The names of the public types that another crate could construct or match exhaustively.
fn exhaustive_types(items: &[Item]) -> Vec<&syn::Ident> {
    let is_public = |visibility: &Visibility| matches!(visibility, Visibility::Public(_));
    let mut names = Vec::new();
    for item in items {
        let attributes = attributes(item);
        if is_test_only(attributes)
            || attributes
                .iter()
                .any(|it| it.path().is_ident("non_exhaustive"))
        {
            continue;
        }
        match item {
            Item::Enum(it) if is_public(&it.vis) => names.push(&it.ident),
            Item::Struct(it)
                if is_public(&it.vis) && it.fields.iter().all(|field| is_public(&field.vis)) =>
            {
                names.push(&it.ident);
            }
            Item::Mod(it) => names.extend(
                it.content
                    .iter()
                    .flat_map(|(_, items)| exhaustive_types(items)),
            ),
            _ => {}
        }
    }
    names
}
