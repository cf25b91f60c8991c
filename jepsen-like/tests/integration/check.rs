//! `hansa-jepsen check`: stored histories, the program itself, its exit codes.

use std::fs;
use std::process::Command;

use hansa_jepsen_check::checker::ALL;

/// Checks these histories, asserts the exit code, and returns the standard output and the standard error.
fn check(files: &[&str], code: i32) -> [String; 2] {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/histories");
    let files = files.iter().map(|file| format!("{folder}/{file}"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa-jepsen"));
    let output = command.arg("check").args(files).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap())
}

#[test]
fn a_clean_history_exits_with_0_and_names_every_property() {
    let [text, _] = check(&["clean.jsonl"], 0);
    assert_eq!(text.matches("\n  ok  ").count(), ALL.len(), "{text}");
}

#[test]
fn a_lost_write_exits_with_1_and_is_shown() {
    let [text, _] = check(&["clean.jsonl", "lost_write.jsonl"], 1);
    for property in ["read_your_writes", "durability", "convergence"] {
        assert!(text.contains(&format!("VIOLATED  {property}")), "{text}");
    }
    assert!(text.contains("line 2: process 1 session s"), "{text}");
}

#[test]
fn a_malformed_history_exits_with_2() {
    for file in ["missing.jsonl", "../check.rs"] {
        let [_, text] = check(&[file], 2);
        assert!(text.contains(file), "{text}");
    }
}

#[test]
fn a_history_is_exported_as_edn() {
    let folder = tempfile::tempdir().unwrap();
    let edn = folder.path().join("history.edn");
    let history = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/histories/lost_write.jsonl"
    );
    let export = |key: Option<&str>| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa-jepsen"));
        command.arg("export").arg(history).arg("--edn").arg(&edn);
        command.args(key.iter().flat_map(|key| ["--key", key]));
        command.output().unwrap().status.code()
    };
    assert_eq!(export(None), Some(0));
    let text = fs::read_to_string(&edn).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(
        lines,
        [
            r#"{:type :invoke, :f :write, :key "t/k", :value "a", :process 0, :time 1, :index 0, :level :session}"#,
            r#"{:type :ok, :f :write, :key "t/k", :value "a", :process 0, :time 2, :index 1, :level :session}"#,
            r#"{:type :invoke, :f :read, :key "t/k", :value nil, :process 0, :time 5, :index 2, :level :session}"#,
            r#"{:type :ok, :f :read, :key "t/k", :value nil, :process 0, :time 6, :index 3, :level :session}"#,
        ]
    );
    assert_eq!(export(Some("nothing/there")), Some(2));
}

#[test]
fn check_shows_the_cycle_of_a_transaction_history() {
    let [text, _] = check(&["write_skew.jsonl"], 1);
    assert!(
        text.contains("line 1 precedes line 2 (read-write on key 1)"),
        "{text}"
    );
}

#[test]
fn documented_transaction_history_passes_and_gives_the_documented_export() {
    let page = include_str!("../../history-format.md");
    let (_, section) = page.split_once("## Transaction histories").unwrap();
    let block = |language| {
        section
            .split("```")
            .find_map(|it| it.strip_prefix(language))
            .unwrap()
    };
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("in"), block("json\n")).unwrap();
    let run = |arguments: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa-jepsen"));
        command.args(arguments.split(' ')).current_dir(&folder);
        command.output().unwrap().status.code()
    };
    assert_eq!(run("check in"), Some(0));
    assert_eq!(run("export in --edn out"), Some(0));
    assert_eq!(run("export in --edn out --key 0"), Some(2));
    let edn = fs::read_to_string(folder.path().join("out")).unwrap();
    assert_eq!(edn, block("clojure\n"));
}
