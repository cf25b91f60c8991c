//! Runs the scenario scripts in `scripts/SUBSYSTEM/*.txt`. Each file tests one statement about the cluster's behavior, and is named after
//! that statement. A script is identified by its name alone, so the name must be unique across all folders.
//!
//! A comment (`# ...`) explains the scenario, a command follows `> `, and its expected output is on the next lines. `support/play.rs` lists
//! the commands. A *mutant* is a deliberate bug that disables one protocol rule, to check that a test detects it.
//!
//! These environment variables affect `every_script_shows_what_it_claims`:
//!
//! | Variable | Effect |
//! | --- | --- |
//! | `HANSA_SCRIPT=TEXT` | Runs only the scripts whose path below `scripts/` contains the text. |
//! | `HANSA_REWRITE=1` | Replaces the expected output with the actual output. Review the difference before you keep it. |
//! | `HANSA_MUTANT=NAME` | Enables a mutant, so that the test fails with the scripts that detect it. Needs the `mutants` feature. |

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use hansa_consistency::mutants::Rules;

use crate::support::Play;

fn folder() -> PathBuf {
    // Prefer the run-time value of `CARGO_MANIFEST_DIR` to its compile-time value, so that a test program can run on another copy of the
    // scripts.
    let package = std::env::var_os("CARGO_MANIFEST_DIR");
    let package = package.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).join("tests/scripts")
}

fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|it| it.to_string_lossy().into_owned())
}

/// The protocol rules, with the mutant of this name enabled.
#[cfg(feature = "mutants")]
fn rules_without(name: &str) -> Rules {
    let mut mutants = hansa_consistency::mutants::Mutant::ALL.into_iter();
    let mutant = mutants.find(|it| format!("{it:?}") == name);
    Rules::without(mutant.unwrap_or_else(|| panic!("HANSA_MUTANT={name} is not a mutant")))
}

#[cfg(not(feature = "mutants"))]
fn rules_without(name: &str) -> Rules {
    panic!("HANSA_MUTANT={name} needs `--features mutants`")
}

/// Finds the scripts in `root` and all folders below it. Panics if two scripts have the same name.
fn scripts_by_name(root: &Path) -> BTreeMap<String, PathBuf> {
    let mut scripts = BTreeMap::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
            if let Some(other) = scripts.insert(name, path.clone()) {
                panic!("{path:?} and {other:?} have the same name: rename one of the scripts");
            }
        }
    }
    scripts
}

/// All scripts, ordered by name.
fn files() -> Vec<PathBuf> {
    scripts_by_name(&folder()).into_values().collect()
}

/// Runs a script, and returns it with the actual output of its commands.
fn played(script: &str) -> String {
    played_under(Rules::default(), script)
}

fn played_under(rules: Rules, script: &str) -> String {
    let mut play = Play::with_rules(rules);
    let mut now = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            writeln!(now, "{line}").unwrap();
            let shown = play.run(command);
            if !shown.is_empty() {
                writeln!(now, "{shown}").unwrap();
            }
        } else if line.starts_with('#') || line.is_empty() {
            writeln!(now, "{line}").unwrap();
        }
    }
    now
}

/// Calls `job` for each item, on one thread per core. Returns the results in the order of the items.
fn in_parallel<T: Sync, R: Send>(items: &[T], job: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut results = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else {
                return results;
            };
            results.push((index, job(item)));
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let mut results: Vec<(usize, R)> = thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let workers = workers.into_iter();
        workers.flat_map(|it| it.join().unwrap()).collect()
    });
    results.sort_by_key(|it| it.0);
    results.into_iter().map(|it| it.1).collect()
}

/// The first line in which two texts differ, with its number.
fn first_difference(written: &str, now: &str) -> String {
    let mut lines = written.lines();
    for (number, line) in (1..).zip(now.lines()) {
        let before = lines.next().unwrap_or("(end)");
        if before != line {
            return format!("line {number}:\n  written: {before}\n  now:     {line}");
        }
    }
    format!("written, but not shown now: {}", lines.next().unwrap_or(""))
}

#[test]
fn documented_failure_scenarios_produce_their_documented_output() {
    let document = folder().join("../../../docs/internals/failure-scenarios.md");
    let document = std::fs::read_to_string(document).unwrap();
    let stories = document.split("```story\n").skip(1);
    let stories = stories.map(|rest| rest.split("```").next().unwrap());
    let mut told = 0;
    for story in stories {
        let now = played(story);
        assert!(now == story, "{}", first_difference(story, &now));
        told += 1;
    }
    assert!(told >= 5, "{told} stories");
}

#[test]
fn every_script_shows_what_it_claims() {
    let rewrite = std::env::var_os("HANSA_REWRITE").is_some();
    let mutant = variable("HANSA_MUTANT");
    assert!(
        !(rewrite && mutant.is_some()),
        "HANSA_REWRITE would store the output of a mutant: unset it or HANSA_MUTANT"
    );
    let rules = mutant.as_deref().map_or_else(Rules::default, rules_without);
    let filter = variable("HANSA_SCRIPT").unwrap_or_default();
    let root = folder();
    let name_of = |file: &Path| file.strip_prefix(&root).unwrap().display().to_string();
    let mut files = files();
    files.retain(|file| name_of(file).contains(&filter));
    assert!(!files.is_empty(), "HANSA_SCRIPT={filter} matches no script");

    let outputs = in_parallel(&files, |file| {
        let written = std::fs::read_to_string(file).unwrap();
        // Catch a panic, so that the failure names its script and the other scripts still run.
        let now = catch_unwind(AssertUnwindSafe(|| played_under(rules, &written))).ok();
        (written, now)
    });
    let mut wrong = String::new();
    for (file, (written, now)) in files.into_iter().zip(outputs) {
        let name = name_of(&file);
        let Some(now) = now else {
            writeln!(wrong, "{name} panicked").unwrap();
            continue;
        };
        if now == written {
            continue;
        }
        if rewrite {
            std::fs::write(&file, &now).unwrap();
            println!("rewritten: {name}");
        } else {
            writeln!(wrong, "{name}, {}", first_difference(&written, &now)).unwrap();
        }
    }
    assert!(
        wrong.is_empty(),
        "{wrong}\nHANSA_REWRITE=1 replaces the expected output with the actual output"
    );
}

#[test]
fn every_script_starts_with_a_description_and_has_expected_output() {
    let files = files();
    assert!(files.len() >= 25, "{} scripts", files.len());
    for file in files {
        let script = std::fs::read_to_string(&file).unwrap();
        let name = file.display();
        assert!(
            script.starts_with("# "),
            "{name} does not begin with its story"
        );
        let shows = script
            .lines()
            .any(|line| !line.is_empty() && !line.starts_with('#') && !line.starts_with("> "));
        assert!(shows, "{name} shows nothing");
    }
}

/// Each mutant lists the scripts that detect it. Each of those scripts must produce different output when the mutant is enabled.
#[cfg(feature = "mutants")]
#[test]
fn scripts_detect_the_mutants_that_name_them() {
    use hansa_consistency::mutants::Mutant;
    let named = |mutant: Mutant| mutant.scripts().map(move |name| (mutant, name));
    let scripts = scripts_by_name(&folder());
    let mut unnoticed = Vec::new();
    for (mutant, name) in Mutant::ALL.into_iter().flat_map(named) {
        let Some(file) = scripts.get(name) else {
            panic!("{mutant:?} names the script {name}, which does not exist");
        };
        let script = std::fs::read_to_string(file).unwrap();
        let now = played_under(Rules::without(mutant), &script);
        match now == script {
            true => unnoticed.push((mutant, name)),
            false => println!("{mutant:?}: {}", first_difference(&script, &now)),
        }
    }
    assert!(unnoticed.is_empty(), "{unnoticed:?}");
}

#[test]
fn running_a_script_twice_gives_the_same_output() {
    for file in files().into_iter().step_by(5) {
        let script = std::fs::read_to_string(&file).unwrap();
        assert_eq!(played(&script), played(&script));
    }
}
