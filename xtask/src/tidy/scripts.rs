//! The core's scenario scripts. They are sorted into one folder per subsystem, but the code refers to a script by its name alone.

use std::collections::BTreeMap;

use super::tree::Tree;
use super::violation::Violation;

const FOLDER: &str = "consistency/tests/scripts/";

/// Reports each script whose name is already used in another folder.
pub(crate) fn check(tree: &Tree) -> Vec<Violation> {
    let mut paths = BTreeMap::new();
    let mut violations = Vec::new();
    for (name, path) in names_and_paths(tree) {
        if let Some(other) = paths.insert(name, path) {
            let what = format!("{other} has the same name: rename one of the scripts");
            violations.push(Violation::new(path, 1, "script-name", what));
        }
    }
    violations
}

/// The path of the script with this name. For an unknown name, the path does not exist, so a link to it is reported as broken.
pub(crate) fn path(tree: &Tree, name: &str) -> String {
    match names_and_paths(tree).find(|(found, _)| *found == name) {
        Some((_, path)) => path.to_owned(),
        None => format!("{FOLDER}{name}.txt"),
    }
}

fn names_and_paths(tree: &Tree) -> impl Iterator<Item = (&str, &str)> {
    tree.files.iter().filter_map(|file| {
        let relative = file.path.strip_prefix(FOLDER)?.strip_suffix(".txt")?;
        Some((relative.rsplit('/').next()?, file.path.as_str()))
    })
}
