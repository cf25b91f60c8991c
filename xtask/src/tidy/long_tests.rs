//! Checks the names of the long tests that take turns in CI. A renamed test would silently run for every commit again.

use super::tree::Tree;
use super::violation::Violation;

const GATES: &str = "xtask/src/ci/gates.rs";

/// Reports each entry of `LONG_TESTS` whose last segment is neither a function nor a module.
pub(crate) fn check(tree: &Tree) -> Vec<Violation> {
    let text = tree.file(GATES).map_or("", |it| it.text.as_str());
    let lines = text.lines().zip(1..);
    let list = lines
        .skip_while(|it| !it.0.starts_with("const LONG_TESTS"))
        .take_while(|it| it.0 != "];");
    let violation = |(line, number): (&str, usize)| {
        let entry = line.split('"').nth(1)?;
        let name = entry.trim_end_matches("::").rsplit("::").next()?;
        let (function, module) = (format!("fn {name}("), format!("mod {name};"));
        let mut sources = tree.files.iter().filter(|it| it.has_extension("rs"));
        let exists = sources.any(|it| it.text.contains(&function) || it.text.contains(&module));
        let what = format!("`{entry}` is not a test: update or remove the entry");
        (!exists).then(|| Violation::new(GATES, number, "long-test", what))
    };
    list.filter_map(violation).collect()
}
