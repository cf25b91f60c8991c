//! Tests that the documented commands exist, with their options and values. Their behavior is tested with the command line
//! (`client/cli/tests/end_to_end/demo.rs`).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hansa_jepsen_check::parallel::in_order;

/// The ways in which documents invoke `hansa`.
const HANSA: [&str; 3] = ["hansa ", "cargo run -- ", "cargo run --release -- "];

/// The ways in which documents invoke the harness.
const HARNESS: [&str; 5] = [
    "hansa-jepsen ",
    "target/release/hansa-jepsen ",
    "target/dist/hansa-jepsen ",
    // `hansa-sim` has a subset of the commands of `hansa-jepsen`, with the same options.
    "cargo xtask run hansa-sim ",
    "cargo run --release -p hansa-jepsen -- ",
];

fn documents() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let in_folder = |folder: PathBuf| {
        let files = fs::read_dir(folder).unwrap();
        let files = files.map(|file| file.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|it| it == "md"))
    };
    let mut folders = vec![root.join("docs")];
    let mut next = 0;
    while let Some(folder) = folders.get(next) {
        let entries = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        folders.extend(entries.filter(|path| path.is_dir()));
        next += 1;
    }
    folders.extend([root.join("deploy"), root]);
    folders.into_iter().flat_map(in_folder).collect()
}

/// The lines of code blocks, and the inline code spans.
fn code(document: &str) -> Vec<&str> {
    let (mut found, mut in_block) = (Vec::new(), false);
    for line in document.lines() {
        match (line.starts_with("```"), in_block) {
            (true, _) => in_block = !in_block,
            (false, true) => found.push(line.strip_prefix("$ ").unwrap_or(line)),
            (false, false) => found.extend(line.split('`').skip(1).step_by(2)),
        }
    }
    found
}

/// The arguments that follow one of these invocations.
fn behind<'a>(code: &'a str, calls: &[&str]) -> Option<&'a str> {
    calls.iter().find_map(|call| code.strip_prefix(call))
}

/// The arguments of a documented command, without redirections, comments and further commands.
fn arguments(words: &str) -> String {
    // Arguments after `--` are not options.
    let (words, _) = words.split_once(" -- ").unwrap_or((words, ""));
    let (words, _) = words
        .split_once([';', '&', '|', '>'])
        .unwrap_or((words, ""));
    let (words, _) = words.split_once(" #").unwrap_or((words, ""));
    // Optional arguments are written in brackets.
    words.replace(['[', ']'], "").trim().to_owned()
}

/// Runs a command with its arguments and `--help`. Unknown arguments are reported before the help is printed.
fn refused(program: &Path, words: &str) -> Option<String> {
    // A shell splits the words.
    let output = Command::new("bash")
        .args(["-c", &format!("\"$0\" {words} --help")])
        .arg(program)
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&output.stderr);
    (!output.status.success()).then(|| format!("{words}: {told}"))
}

#[test]
fn documented_commands_exist_with_their_options() {
    let hansa = crate::support::program();
    let harness = PathBuf::from(env!("CARGO_BIN_EXE_hansa-jepsen"));
    // Documents repeat many commands, so each distinct command runs once.
    let mut mentions: BTreeMap<(PathBuf, String), Vec<PathBuf>> = BTreeMap::new();
    for path in documents() {
        let document = fs::read_to_string(&path).unwrap();
        for code in code(&document) {
            let (program, words) = match (behind(code, &HANSA), behind(code, &HARNESS)) {
                (Some(words), _) => (&hansa, words),
                // This command exists only in builds with mutants.
                (None, Some(words)) if words.starts_with("mutants") => continue,
                (None, Some(words)) => (&harness, words),
                (None, None) => continue,
            };
            let command = (program.clone(), arguments(words));
            mentions.entry(command).or_default().push(path.clone());
        }
    }
    assert!(mentions.len() > 120, "{} commands", mentions.len());

    let commands: Vec<(PathBuf, String)> = mentions.keys().cloned().collect();
    let errors = in_order(commands.len() as u64, move |index| {
        let (program, words) = &commands[index as usize];
        refused(program, words)
    });
    let errors: Vec<Option<String>> = errors.collect();
    assert_eq!(errors.len(), mentions.len(), "a thread has panicked");
    let mut wrong = Vec::new();
    for (paths, error) in mentions.values().zip(errors) {
        if let Some(error) = error {
            wrong.extend(paths.iter().map(|it| format!("{}: {error}", it.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
