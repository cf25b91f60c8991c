//! Generates and checks the tables in `consistency/tests/mutants.md`. They list each mutant (a deliberate bug
//! that disables one protocol rule) and the tests that detect it.
//!
//! The tables are derived from the source text, because most of those tests are compiled only in builds that enable
//! mutants.

use std::path::Path;

use anyhow::Context;

use super::scripts;
use super::tree::Tree;
use super::violation::Violation;

const PAGE: &str = "consistency/tests/mutants.md";

/// The heading at which the tables start. They fill the rest of the page.
const BEGIN: &str = "## Rules of the core\n";

/// The enums that declare mutants, each with its file.
const CORE: (&str, &str) = ("Mutant", "consistency/src/mutants.rs");
const DISK: (&str, &str) = ("DiskMutant", "node/src/mutant.rs");

/// The files in which the models list the mutants that they support.
const MODELS: [&str; 2] = [
    "jepsen-like/sim/src/model/mutants.rs",
    "jepsen-like/sim/src/model/seal/mutants.rs",
];

/// The file that lists the mutant runs with real processes.
const ROUNDS: &str = "jepsen-like/cluster/src/run/mutants/list.rs";

/// The file with the seed that detects each mutant. Each line starts with a mutant's name.
const SEEDS: &str = "jepsen-like/sim/mutant-seeds.txt";

/// The mutant of the simulator's disk, which the core does not declare.
const LYING_SYNC: &str = "LyingSync";

/// Checks that the tables and the stored seeds match the code, and that every mutant has a test that detects it.
pub(crate) fn check(tree: &Tree) -> Vec<Violation> {
    let mut violations = check_seeds(tree).unwrap_or_default();
    let Some((written, now)) = tables(tree) else {
        let what = "cannot generate the tables: the mutants are not declared in the form that `xtask/src/tidy/mutants.rs` parses";
        let page = tree
            .file(PAGE)
            .map(|_| Violation::new(PAGE, 1, "mutants", what.to_owned()));
        violations.extend(page);
        return violations;
    };
    let differs = |(_, (one, other)): &(usize, (&str, &str))| one != other;
    let lines = written.lines().zip(now.lines());
    if written != now {
        let before = lines.enumerate().find(differs).map_or(0, |(at, _)| at);
        let first = tree.line_of(PAGE, |line| line == BEGIN.trim_end());
        let what =
            "outdated: run `HANSA_REWRITE=1 cargo xtask tidy` to regenerate the tables".to_owned();
        violations.push(Violation::new(PAGE, first + before, "mutants", what));
    }
    for row in now.lines().filter(|row| row.ends_with("|  |")) {
        let what = format!("no test detects this mutant: {row}");
        violations.push(Violation::new(CORE.1, 1, "mutants", what));
    }
    violations
}

/// Reports the stored seeds of unknown mutants. `None` if the seeds or the declarations are missing.
fn check_seeds(tree: &Tree) -> Option<Vec<Violation>> {
    let rules = rules(tree, CORE.0, CORE.1)?;
    let unknown = |(line, number): (&str, usize)| {
        let name = line.split_whitespace().next()?;
        let is_known = name == LYING_SYNC || rules.iter().any(|it| it.name == name);
        (!is_known && !name.starts_with('#')).then(|| {
            let what = format!("`{name}` is not a mutant: delete this line");
            Violation::new(SEEDS, number, "mutants", what)
        })
    };
    Some(
        text(tree, SEEDS)?
            .lines()
            .zip(1..)
            .filter_map(unknown)
            .collect(),
    )
}

/// Regenerates the tables from the code.
pub(crate) fn renew(root: &Path, tree: &Tree) -> anyhow::Result<()> {
    let (written, now) =
        tables(tree).with_context(|| format!("{PAGE} has no section for the mutant tables"))?;
    let page = tree.file(PAGE).map_or("", |file| &file.text);
    let head = page.strip_suffix(written).unwrap_or(page);
    Ok(std::fs::write(root.join(PAGE), format!("{head}{now}"))?)
}

/// Returns the tables in the page and the tables generated from the code. `None` if the page or the code is
/// missing.
fn tables(tree: &Tree) -> Option<(&str, String)> {
    let page = &tree.file(PAGE)?.text;
    let written = &page[page.find(BEGIN)?..];
    let table = |title: &str| {
        format!("{title}\n| mutant | what is broken | found by |\n| --- | --- | --- |\n")
    };
    let mut now = table(BEGIN);
    for Rule { name, what, by } in rules(tree, CORE.0, CORE.1)? {
        let model = is_modelled(tree, name)?.then(|| "model".to_owned());
        let others = by.split(", ").filter(|it| *it != "Model");
        let found = model.into_iter().chain(others.map(|it| finder(tree, it)));
        let found = found.collect::<Vec<_>>().join("; ");
        now += &format!("| `{name}` | {what} | {found} |\n");
    }
    now += &table("\n## Rules of a process and its disk\n");
    for Rule { name, what, .. } in rules(tree, DISK.0, DISK.1)? {
        let found = finders_of_disks(tree, name)?.join("; ");
        now += &format!("| `{name}` | {what} | {found} |\n");
    }
    Some((written, now))
}

fn text<'a>(tree: &'a Tree, path: &str) -> Option<&'a str> {
    tree.file(path).map(|file| file.text.as_str())
}

/// A mutant, as the code declares it.
struct Rule<'a> {
    name: &'a str,
    /// The text of its doc comment.
    what: String,
    /// The test that detects it, if the declaration names one.
    by: &'a str,
}

/// Parses the variants of an enum, or the macro entries that generate them: `Name: Model, Script("a_claim");`.
fn rules<'a>(tree: &'a Tree, name: &str, path: &str) -> Option<Vec<Rule<'a>>> {
    let text = text(tree, path)?;
    let declared = text.split_once("\nrules! {\n");
    let (_, body) = declared.or_else(|| text.split_once(&format!("enum {name} {{\n")))?;
    let (mut found, mut comment) = (Vec::new(), Vec::new());
    for line in body.lines().take_while(|line| *line != "}") {
        let line = line.trim();
        if let Some(said) = line.strip_prefix("/// ") {
            comment.push(said);
        } else if let Some(rule) = line.strip_suffix([',', ';']) {
            let (name, by) = rule.split_once(": ").unwrap_or((rule, ""));
            let what = comment.join(" ");
            found.push(Rule { name, what, by });
            comment.clear();
        }
    }
    Some(found)
}

/// Whether a model lists this mutant of the core. The model's tests then show that it detects the mutant.
fn is_modelled(tree: &Tree, mutant: &str) -> Option<bool> {
    let lists = |path| Some(named(text(tree, path)?, "Mutant::").any(|(it, _)| it == mutant));
    Some(lists(MODELS[0])? | lists(MODELS[1])?)
}

/// Formats `Simulator`, `Script("a_claim")` or `Stories("atomic")` for the table.
fn finder(tree: &Tree, declared: &str) -> String {
    let folder = "consistency/tests";
    match declared.trim_end_matches("\")").split_once("(\"") {
        Some(("Script", name)) => format!("[script](../../{})", scripts::path(tree, name)),
        Some((_, name)) => {
            let file = format!("{folder}/integration/{name}.rs");
            let file = tree
                .file(&file)
                .map_or(format!("{folder}/integration/{name}/mod.rs"), |_| file);
            format!("[stories](../../{file})")
        }
        None => declared.to_lowercase(),
    }
}

/// Returns each identifier that follows `prefix` in the code, together with the code after it.
fn named<'a>(code: &'a str, prefix: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let pieces: Vec<&str> = code.split(prefix).skip(1).collect();
    let is_part = |letter: char| letter.is_alphanumeric();
    let cut =
        move |piece: &'a str| piece.split_at(piece.find(|it| !is_part(it)).unwrap_or(piece.len()));
    pieces.into_iter().map(cut)
}

/// Lists the tests that detect a mutant of a process or its disk.
fn finders_of_disks(tree: &Tree, mutant: &str) -> Option<Vec<String>> {
    let tested = tree.files.iter().any(|file| {
        let inline = file.text.split_once("mod tests {").map_or("", |(_, it)| it);
        let tests = if file.path.contains("/tests") {
            &file.text
        } else {
            inline
        };
        file.path.starts_with("node/src/")
            && named(tests, "DiskMutant::").any(|(it, _)| it == mutant)
    });
    let mut found = Vec::new();
    found.extend(tested.then(|| "unit tests".to_owned()));
    let rounds = text(tree, ROUNDS)?;
    if let Some((_, behind)) = rounds.split_once(&format!("proved(\"{mutant}\"")) {
        found.push(format!("equivalent mutant: {}", behind.split('"').nth(1)?));
    } else if rounds.contains(&format!("\"{mutant}\"")) {
        found.push("processes".to_owned());
    }
    Some(found)
}
