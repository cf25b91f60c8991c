//! `hansa-sim mutants` replays its stored seeds, and replaces those that miss.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Only the model of the strong register tests this mutant, and its first seeds miss it.
const MUTANT: &str = "KeptOnOldValue";

/// Runs the command for [`MUTANT`], and returns whether it passed, and its output.
fn mutants(file: &Path, rewrites: bool, options: &[&str]) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa-sim"));
    // The full name would also start a search in the simulator.
    command.args(["mutants", "--only", &MUTANT[1..], "--seed-file"]);
    command.arg(file).args(options).env_remove("HANSA_REWRITE");
    if rewrites {
        command.env("HANSA_REWRITE", "1");
    }
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.success(), text)
}

#[test]
fn a_seed_that_misses_is_replaced_only_on_request_and_the_new_seed_needs_no_search() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("seeds.txt");
    let outdated = format!("{MUTANT} model 1\n");
    fs::write(&file, &outdated).unwrap();
    let (passed, text) = mutants(&file, false, &[]);
    assert!(passed && text.contains("outdated seeds: 1"), "{text}");
    assert_eq!(fs::read_to_string(&file).unwrap(), outdated);

    assert!(mutants(&file, true, &[]).0);
    let (passed, text) = mutants(&file, false, &["--budget", "1"]);
    assert!(passed && !text.contains("outdated"), "{text}");
    let (_, text) = mutants(&file, false, &["--missing"]);
    assert!(text.contains("caught 0 of 0"), "{text}");
}

#[test]
fn a_mutant_that_escapes_fails_the_command_and_loses_its_seed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("seeds.txt");
    fs::write(&file, format!("{MUTANT} model 1\n")).unwrap();
    let (passed, text) = mutants(&file, true, &["--budget", "1"]);
    assert!(!passed && text.contains("escaped"), "{text}");
    assert!(!fs::read_to_string(&file).unwrap().contains(MUTANT));
}
