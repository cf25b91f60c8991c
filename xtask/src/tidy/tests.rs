//! Tests every rule with a deliberate violation, and checks that a clean tree passes all rules.

use std::path::Path;

use tempfile::TempDir;

use super::arrows::Layers;
use super::cargo::Metadata;
use super::source::Sources;
use super::tree::Tree;
use super::violation::Violation;
use super::{arrows, check_files, crates, long_tests, modules, mutants, purity, service, wings};

/// A small workspace that breaks no rule.
const CLEAN: &[(&str, &str)] = &[
    ("Cargo.toml", "[workspace]\nmembers = [\"consistency\"]\n"),
    (
        "consistency/Cargo.toml",
        "[package]\nname = \"hansa-consistency\"\n\n[dependencies]\nbytes = \"1\"\n",
    ),
    (
        "consistency/clippy.toml",
        "disallowed-types = [\n\
         \"std::time::Instant\",\n\
         { path = \"std::time::SystemTime\", reason = \"time is an argument\" },\n\
         \"std::collections::HashMap\", \"std::collections::HashSet\",\n\
         \"std::thread::JoinHandle\",\n\
         ]\n\
         disallowed-methods = [\n\
         \"std::thread::spawn\", \"std::thread::sleep\", \"std::env::var\",\n\
         ]\n",
    ),
    (
        "consistency/src/lib.rs",
        "//! The core.\n#![forbid(clippy::disallowed_methods, clippy::disallowed_types)]\n\
         pub mod key;\npub mod replica;\npub use key::Key;\n",
    ),
    ("consistency/src/key.rs", "//! Keys.\npub struct Key;\n"),
    (
        "consistency/src/replica.rs",
        "//! The replica.\nuse crate::Key;\npub struct Replica(pub Key);\n",
    ),
    (
        "docs/architecture.md",
        "# Architecture\n\nSee [the core](../consistency/src/lib.rs#top) and [this](#here).\n",
    ),
];

fn write(root: &Path, path: &str, text: &str) {
    let full = root.join(path);
    std::fs::create_dir_all(full.parent().expect("a file has a folder")).expect("folder");
    std::fs::write(full, text).expect("file");
}

/// The clean tree with `planted` files added or replaced.
fn plant(planted: &[(&str, &str)]) -> (TempDir, Tree) {
    let folder = TempDir::new().expect("a temporary folder");
    for (path, text) in CLEAN.iter().chain(planted) {
        write(folder.path(), path, text);
    }
    let tree = Tree::read(folder.path()).expect("the tree is readable");
    (folder, tree)
}

/// Runs the file rules, and returns each violation as `path:line: rule`.
fn found(planted: &[(&str, &str)]) -> Vec<String> {
    let (_folder, tree) = plant(planted);
    let (sources, mut violations) = Sources::parse(&tree);
    violations.extend(check_files(&tree, &sources));
    short(violations)
}

fn short(mut violations: Vec<Violation>) -> Vec<String> {
    violations.sort();
    violations
        .iter()
        .map(|found| format!("{}:{}: {}", found.path, found.line, found.rule))
        .collect()
}

#[test]
fn a_clean_tree_passes() {
    assert_eq!(found(&[]), [""; 0]);
}

#[test]
fn only_the_index_module_and_tests_write_rows_directly() {
    let write = "fn f() {\n    step.delete(Family::Data, key);\n}\n";
    let harmless = "fn f() { step.put(Family::Meta, Family::Data); step.get(Family::Data); }\n\
                    #[cfg(test)]\nmod tests { fn f() { step.put(Family::Data, key); } }\n";
    let mut violations = found(&[
        ("consistency/src/replica/indexes.rs", write),
        ("consistency/src/replica/indexes/passes.rs", write),
        ("consistency/src/replica/listing.rs", harmless),
        ("consistency/src/replica/rows.rs", write),
    ]);
    violations.retain(|it| it.ends_with("row-writes"));
    assert_eq!(
        violations,
        ["consistency/src/replica/rows.rs:2: row-writes"]
    );
}

#[test]
fn features_do_not_use_the_numbers_of_stored_formats() {
    let numbered =
        "use hansa_consistency::configuration::FORMAT_7;\nfn f() -> bool { format >= 7 }\n";
    let harmless = "fn f() -> bool { Capability::RegionalDefault.is_in(format) && tries < FORMAT_ATTEMPTS }\n\
                    #[cfg(test)]\nmod tests { const OLD: u8 = FORMAT_6; }\n";
    let mut violations = found(&[
        ("node/src/greeting.rs", numbered),
        ("node/src/open/migration.rs", numbered),
        ("node/src/peers.rs", numbered),
        ("node/src/wire.rs", harmless),
    ]);
    violations.retain(|it| it.ends_with("format-numbers"));
    let expected = [1, 2].map(|line| format!("node/src/peers.rs:{line}: format-numbers"));
    assert_eq!(violations, expected);
}

#[test]
fn a_limit_of_the_core_is_only_a_default_unless_it_has_a_reason() {
    let limits = "const ROWS: usize = 9;\nconst TRIES_MAX: u8 = 3;\nconst PAUSE_MS_MAX: u64 = 5;\n";
    let code = "use crate::limits::ROWS;\n\
                impl Default for Sizes { fn default() -> Sizes { Sizes(ROWS) } }\n\
                fn f() { g(TRIES_MAX, PAUSE_MS_MAX); }\n\
                fn g() { rows.take(ROWS); }\n\
                const LOCAL_MAX: u32 = 7;\n";
    let mut violations = found(&[
        ("consistency/src/limits.rs", limits),
        ("consistency/src/limits/fixed.rs", "//! `TRIES_MAX`\n"),
        ("consistency/src/replica/rows.rs", code),
    ]);
    violations.retain(|it| it.ends_with(": limits"));
    assert_eq!(
        violations,
        [
            "consistency/src/replica/rows.rs:4: limits",
            "consistency/src/replica/rows.rs:5: limits"
        ]
    );
}

#[test]
fn a_violation_prints_its_path_line_rule_and_message() {
    let violation = Violation::new("a/b.rs", 7, "rule", "what");
    assert_eq!(violation.to_string(), "a/b.rs:7: rule: what");
}

#[test]
fn without_git_the_target_folder_is_left_out_and_binary_files_are_not_text() {
    let (folder, _) = plant(&[]);
    write(folder.path(), "target/debug/build.rs", "not rust");
    std::fs::write(folder.path().join("data.bin"), [0xff, 0x00]).expect("file");
    let tree = Tree::read(folder.path()).expect("the tree is readable");
    assert!(tree.file("target/debug/build.rs").is_none());
    assert!(tree.file("data.bin").is_none() && tree.paths.contains("data.bin"));
}

#[test]
fn with_git_new_files_count_and_ignored_ones_do_not() {
    let (folder, _) = plant(&[
        (".gitignore", "/ignored\n"),
        ("ignored/a.rs", "not rust"),
        ("new.rs", ""),
    ]);
    let status = std::process::Command::new("git")
        .args(["init", "--quiet"])
        .current_dir(folder.path())
        .status()
        .expect("git starts");
    assert!(status.success());
    let tree = Tree::read(folder.path()).expect("the tree is readable");
    assert!(tree.file("new.rs").is_some() && tree.file("ignored/a.rs").is_none());
}

#[test]
fn a_file_that_does_not_parse_is_reported() {
    assert_eq!(
        found(&[("consistency/src/key.rs", "fn (")]),
        ["consistency/src/key.rs:1: parse"]
    );
}

// Text.

#[test]
fn leftover_notes_in_code_are_reported() {
    let note = concat!("TO", "DO");
    let code = format!("//! A.\n// {note}: later\n// my{note} is a word of its own\n");
    let text = format!("{note} is a word people write about\n");
    assert_eq!(
        found(&[("a.rs", &code), ("a.md", &text)]),
        ["a.rs:2: left-over"]
    );
    let script = format!("#!/bin/sh\n# {}\n", concat!("FIX", "ME"));
    assert_eq!(found(&[(".ci/run", &script)]), [".ci/run:2: left-over"]);
}

#[test]
fn a_long_test_that_does_not_exist_is_reported() {
    let list = "const LONG_TESTS: A = [\n\"a::kept\",\n\"group::\",\n\"renamed\",\n];\n";
    let (_folder, tree) = plant(&[
        ("xtask/src/ci/gates.rs", list),
        ("a.rs", "mod group;\nfn kept() {}\n"),
    ]);
    assert_eq!(
        short(long_tests::check(&tree)),
        ["xtask/src/ci/gates.rs:4: long-test"]
    );
}

#[test]
fn machine_paths_are_reported_in_any_file() {
    let text = format!(
        "a = \"{}x\"\n-v c:{}y\n",
        concat!("/wo", "rk/"),
        concat!("/ro", "ot/")
    );
    assert_eq!(
        found(&[("a.txt", &text)]),
        ["a.txt:1: machine-path", "a.txt:2: machine-path"]
    );
    let innocent = format!(
        "https://example.org{0}x net{0}y ~{0}z\n",
        concat!("/ho", "me/")
    );
    assert_eq!(found(&[("a.txt", &innocent)]), [""; 0]);
    let root = concat!("/ro", "ot/");
    assert_eq!(
        found(&[("a.sh", &format!("rm \"$base\"{root}x\n"))]),
        [""; 0]
    );
    let script = format!("cd \"{root}x\"\na=\"{root}\"\n");
    assert_eq!(
        found(&[("a.sh", &script)]),
        ["a.sh:1: machine-path", "a.sh:2: machine-path"]
    );
}

#[test]
fn registry_hosts_are_reported_in_any_file() {
    let host = concat!("static.", "crates.io");
    assert_eq!(
        found(&[("deploy/a.yaml", &format!("x\nurl: https://{host}/x\n"))]),
        ["deploy/a.yaml:2: registry"]
    );
    assert_eq!(
        found(&[(".cargo/config.toml", "[source.mirror]\n")]),
        [".cargo/config.toml:1: registry"]
    );
}

#[test]
fn a_lock_file_names_only_the_public_registry() {
    let public = concat!(
        "registry+https://github.com/rust-lang/",
        "crates.io",
        "-index"
    );
    assert_eq!(
        found(&[("Cargo.lock", &format!("source = \"{public}\"\n"))]),
        [""; 0]
    );
    let mirror = "name = \"a\"\nsource = \"registry+https://mirror.example/index\"\n";
    assert_eq!(found(&[("Cargo.lock", mirror)]), ["Cargo.lock:2: registry"]);
    assert_eq!(
        found(&[("sink/Cargo.lock", mirror)]),
        ["sink/Cargo.lock:2: registry"]
    );
}

#[test]
fn rust_is_ascii() {
    assert_eq!(
        found(&[("a.rs", "//! A.\n// caf\u{e9}\n"), ("a.md", "caf\u{e9}\n")]),
        ["a.rs:2: ascii"]
    );
}

// Tokens.

#[test]
fn unfinished_code_is_reported() {
    let code = "fn a() { todo!() }\nfn b() { unimplemented!(\"later\") }\n\
                fn c(todo: bool) -> bool { todo != true } // todo!()\n\
                const D: &str = \"todo!()\";\n";
    assert_eq!(
        found(&[("a.rs", code)]),
        ["a.rs:1: unfinished", "a.rs:2: unfinished"]
    );
}

#[test]
fn ignored_tests_without_a_reason_are_reported() {
    let code = "#[test]\n#[ignore]\nfn a() {}\n#[test]\n#[ignore = \"needs root\"]\nfn b() {}\n";
    assert_eq!(found(&[("a.rs", code)]), ["a.rs:2: ignored-test"]);
}

#[test]
fn silenced_warnings_are_reported() {
    let code = "#[allow(dead_code)]\nfn a() {}\n\
                #[cfg_attr(test, allow(unused_variables))]\nfn b() {}\n\
                #[allow(clippy::too_many_arguments)]\nfn c() {}\n";
    assert_eq!(
        found(&[("a.rs", code)]),
        ["a.rs:1: silenced", "a.rs:3: silenced"]
    );
}

// Sources.

#[test]
fn test_files_are_recognized_by_their_folder_or_their_declaration() {
    let test_files = |planted: &[(&str, &str)]| -> Vec<String> {
        let (_folder, tree) = plant(planted);
        let files = Sources::parse(&tree).0.files.into_iter();
        files.filter(|it| it.is_test).map(|it| it.path).collect()
    };
    let integration = ("consistency/tests/laws.rs", "");
    let unit = ("consistency/src/key/tests.rs", "");
    let declaration = ("consistency/src/key.rs", "#[cfg(test)]\nmod tests;\n");
    assert_eq!(test_files(&[integration]), [integration.0]);
    assert_eq!(test_files(&[declaration, unit]), [unit.0]);
    assert_eq!(test_files(&[unit]), [""; 0]);
}

// Modules.

const UP: &str = "consistency/src/replica.rs";
const DOWN: &str = "consistency/src/key.rs";

/// Runs the module rule without any layers, and returns its violations.
fn cycles_told(planted: &[(&str, &str)]) -> Vec<Violation> {
    let (_folder, tree) = plant(planted);
    modules::check(&Sources::parse(&tree).0, &[])
}

fn cycles(planted: &[(&str, &str)]) -> Vec<String> {
    short(cycles_told(planted))
}

#[test]
fn module_cycles_are_reported() {
    let cycle = [format!("{DOWN}:1: module-arrows")];
    // The cycle is found through a path, a re-export of the root, a submodule, a grouped import and
    // a macro call.
    assert_eq!(
        cycles(&[(DOWN, "use crate::replica::Replica; pub struct Key;")]),
        cycle
    );
    assert_eq!(
        cycles(&[(DOWN, "use super::replica; pub struct Key;")]),
        cycle
    );
    assert_eq!(
        cycles(&[(
            DOWN,
            "use crate::{key, replica::{self, Replica}}; pub struct Key;"
        )]),
        cycle
    );
    assert_eq!(
        cycles(&[(DOWN, "fn a() { assert!(crate::replica::ok()); }")]),
        cycle
    );
    assert_eq!(
        cycles(&[(DOWN, "mod inner { use super::super::replica; }")]),
        cycle
    );
    let child = "consistency/src/key/part.rs";
    assert_eq!(
        cycles(&[(child, "use super::{Key, super::replica};")]),
        [format!("{child}:1: module-arrows")],
        "a module and its children count as one"
    );
}

#[test]
fn one_way_dependencies_and_dependencies_within_a_module_are_allowed() {
    let child = "consistency/src/key/part.rs";
    assert_eq!(
        found(&[(
            child,
            "use super::Key; use crate::key; pub(crate) struct Part;"
        )]),
        [""; 0]
    );
    assert_eq!(found(&[(DOWN, "mod inner { use super::Key; }")]), [""; 0]);
    let test = "pub struct Key;\n#[cfg(test)]\nmod tests { use crate::replica::Replica; }\n";
    assert_eq!(
        found(&[(DOWN, test)]),
        [""; 0],
        "a test may look from anywhere"
    );
    assert_eq!(
        found(&[(
            DOWN,
            "// crate::replica\nconst A: &str = \"crate::replica\";"
        )]),
        [""; 0]
    );
}

#[test]
fn a_replica_subsystem_is_named_only_within_itself() {
    let told = |file: &str, text: &str| {
        let (_folder, tree) = plant(&[(&format!("consistency/src/replica/{file}"), text)]);
        wings::check(&Sources::parse(&tree).0).len()
    };
    let import = "use crate::replica::{Replica, strong::group};";
    assert_eq!(told("strong/read.rs", import), 0);
    assert_eq!(told("logs/append.rs", import), 1);
    assert_eq!(told("shard.rs", "fn a() { super::logs::b(); }"), 1);
    assert_eq!(told("shard.rs", "struct Shard { logs: u8 }"), 0);
}

#[test]
fn a_subsystem_changes_the_replica_only_through_lower_subsystems() {
    let told = |file: &str, method: &str| {
        let (_folder, tree) = plant(&[
            (
                "consistency/src/replica/sessions.rs",
                "impl Replica { fn wake(&mut self) {} fn keep(&self, step: &mut Step) {} fn look(&self) {} }",
            ),
            (
                &format!("consistency/src/replica{file}"),
                &format!("impl Replica {{ fn act(&mut self) {{ self.{method}(); }} }}"),
            ),
        ]);
        wings::check(&Sources::parse(&tree).0).len()
    };
    for below in ["/logs/append.rs", "/pending.rs", ".rs"] {
        assert_eq!(
            ["wake", "keep", "look"].map(|it| told(below, it)),
            [1, 1, 0]
        );
    }
    for allowed in ["/sessions/waiting.rs", "/strong.rs", "/dispatch/links.rs"] {
        assert_eq!(told(allowed, "wake"), 0);
    }
}

/// Plants one file in a service whose layer `streams` has two methods, and returns the violations of the layers.
fn service_violations(file: &str, text: &str) -> Vec<String> {
    let (_folder, tree) = plant(&[
        ("node/Cargo.toml", "[package]\nname = \"hansa-node\"\n"),
        (
            "node/src/service/streams.rs",
            "impl Service { fn pull(&self) {} fn wake_streams(&self) {} }",
        ),
        (&format!("node/src/service{file}"), text),
    ]);
    short(service::check(&Sources::parse(&tree).0))
}

#[test]
fn service_layer_does_not_call_a_higher_layer() {
    for call in [
        "impl Service { fn get(&self) { self.pull(); } }",
        "impl Service { fn get(&self) { tokio::join!(self.pull::<u8>()); } }",
        "impl Service { fn get(&self) { Arc::clone(self).wake_streams(); } }",
        "impl Host { fn get(&self) { self.service.pull(); } }",
        "fn get() { run(Service::pull); }",
    ] {
        assert_eq!(
            service_violations("/kv/scan.rs", call),
            ["node/src/service/kv/scan.rs:1: service-layers"]
        );
        assert_eq!(service_violations("/streams/changes.rs", call), [""; 0]);
        assert_eq!(service_violations("/admin.rs", call), [""; 0]);
    }
    for harmless in [
        "impl Queue { fn get(&self) { self.pull(); } }",
        "impl Service { fn get(&self) { self.queue.pull(); } }",
        "#[cfg(test)] mod tests { fn get() { service.pull(); } }",
    ] {
        assert_eq!(service_violations("/kv/scan.rs", harmless), [""; 0]);
    }
}

#[test]
fn service_layer_does_not_name_a_higher_layer() {
    for (file, text, expected) in [
        ("/kv.rs", "use super::streams::Spec;", 1),
        ("/kv/scan.rs", "use super::super::streams;", 1),
        (
            "/kv/scan.rs",
            "use crate::service::{Service, base::lost, streams::Spec};",
            1,
        ),
        ("/kv/scan.rs", "use super::streams::Spec;", 0),
        ("/kv.rs", "use crate::settings::topology::Spec;", 0),
        (".rs", "use crate::service::streams::StreamState;", 0),
    ] {
        assert_eq!(service_violations(file, text).len(), expected, "{text}");
    }
}

#[test]
fn service_root_calls_upward_only_from_the_listed_methods() {
    for (method, expected) in [("execute", 0), ("submit", 1)] {
        let text = format!("impl Service {{ fn {method}(&self) {{ self.pull(); }} }}");
        assert_eq!(service_violations(".rs", &text).len(), expected);
    }
}

#[test]
fn service_has_no_unlisted_layer_and_no_unused_exception() {
    assert_eq!(service_violations("/unlisted.rs", "").len(), 1);
    let excepted = "/indexes/endpoint.rs";
    let import = "use crate::service::request::endpoint::LocalNode;";
    assert_eq!(service_violations(excepted, import).len(), 0);
    assert_eq!(service_violations(excepted, "").len(), 1);
}

#[test]
fn a_long_cycle_is_reported_once_with_its_path() {
    let violations = cycles_told(&[
        ("consistency/src/a.rs", "use crate::b;"),
        ("consistency/src/b.rs", "\nuse crate::c;"),
        ("consistency/src/c.rs", "\n\nuse crate::a;"),
    ]);
    assert_eq!(violations.len(), 1);
    let expected = "consistency/src/a.rs:1: module-arrows: cycle a -> b -> c -> a \
                    (consistency/src/a.rs:1, consistency/src/b.rs:2, consistency/src/c.rs:3)";
    assert_eq!(violations[0].to_string(), expected);
}

#[test]
fn a_glob_import_of_the_root_is_reported() {
    assert_eq!(
        found(&[(DOWN, "use crate::*;")]),
        [format!("{DOWN}:1: module-arrows")]
    );
    assert_eq!(
        found(&[(DOWN, "use super::*;")]),
        [format!("{DOWN}:1: module-arrows")]
    );
}

#[test]
fn layers() {
    let judge = |layers: Layers| {
        let (_folder, tree) = plant(&[]);
        let (sources, _) = Sources::parse(&tree);
        short(modules::check(&sources, &[layers]))
    };
    let name = "hansa-consistency";
    assert_eq!(judge((name, &[&["key"], &["replica"]])), [""; 0]);
    assert_eq!(judge((name, &[&["key", "replica"]])), [""; 0]);
    assert_eq!(
        judge((name, &[&["replica"], &["key"]])),
        [format!("{UP}:2: module-arrows")]
    );
    assert_eq!(
        judge((name, &[&["replica"]])),
        [format!("{DOWN}:1: module-arrows")]
    );
}

#[test]
fn the_core_and_the_node_keep_to_their_layers() {
    let version = "consistency/src/version.rs";
    assert_eq!(
        found(&[
            (version, "\nuse crate::request;"),
            ("consistency/src/request.rs", "")
        ]),
        [format!("{version}:2: module-arrows")]
    );
    let unknown = "consistency/src/helpers.rs";
    assert_eq!(
        found(&[(unknown, "")]),
        [format!("{unknown}:1: module-arrows")],
        "a new module needs a layer"
    );
    let store = "node/src/store.rs";
    let node = [
        ("node/Cargo.toml", "[package]\nname = \"hansa-node\"\n"),
        ("node/src/server.rs", "use crate::store;"),
        ("node/src/driver.rs", "use crate::store;"),
    ];
    assert_eq!(found(&[&node[..], &[(store, "")]].concat()), [""; 0]);
    assert_eq!(
        found(
            &[
                &node[..],
                &[
                    (store, "use crate::settings;"),
                    ("node/src/settings.rs", "")
                ]
            ]
            .concat()
        ),
        [format!("{store}:1: module-arrows")]
    );
}

#[test]
fn a_module_belongs_to_only_one_layer() {
    for (package, layers) in arrows::LAYERS {
        let mut modules = layers.concat();
        modules.sort_unstable();
        let count = modules.len();
        modules.dedup();
        assert!(
            count > 0 && modules.len() == count,
            "{package}: {modules:?}"
        );
    }
}

// Purity.

#[test]
fn the_core_forbids_what_its_clippy_list_bans() {
    let root = "consistency/src/lib.rs";
    let missing = format!("{root}:1: purity");
    assert_eq!(
        found(&[(root, "pub mod key;")]),
        [missing.clone(), missing.clone()]
    );
    assert_eq!(
        found(&[(
            root,
            "#![deny(clippy::disallowed_methods)]\n#![forbid(clippy::disallowed_types)]\n"
        )]),
        [missing]
    );
    let two = "#![forbid(clippy::disallowed_methods)]\n#![forbid(clippy::disallowed_types)]\n";
    assert_eq!(found(&[(root, two), (UP, "use crate::key::Key;")]), [""; 0]);
}

#[test]
fn the_clippy_list_bans_clocks_threads_and_hash_maps() {
    let list = "consistency/clippy.toml";
    let (_, clean) = CLEAN
        .iter()
        .find(|(path, _)| *path == list)
        .expect("it is there");
    let commented = clean.replace("\"std::time::Instant\",", "# \"std::time::Instant\",");
    assert_eq!(found(&[(list, &commented)]), [format!("{list}:1: purity")]);
    let all = arrows::CORE_BANNED_TYPES.len() + arrows::CORE_BANNED_METHODS.len();
    assert_eq!(found(&[(list, "")]).len(), all);
    assert_eq!(found(&[(list, "not toml")]), [format!("{list}:1: purity")]);
}

#[test]
fn the_core_is_built_from_listed_packages() {
    let clean = "hansa-consistency v0.1.0 (/x)\nbytes v1.0.0\nserde v1.0.0\nserde v1.0.0 (*)\n";
    assert_eq!(short(purity::check_closure(clean)), [""; 0]);
    let violations = purity::check_closure("bytes v1.0.0\ntokio v1.0.0\nleft-pad v0.1.0\n");
    assert_eq!(violations.len(), 2);
    assert!(
        violations[0]
            .what
            .starts_with("left-pad is not on the list")
    );
    assert!(violations[1].what.starts_with("tokio must never be part"));
}

#[test]
fn no_package_is_on_both_lists() {
    let both = arrows::CORE_CLOSURE
        .iter()
        .filter(|package| arrows::CORE_NEVER.contains(*package));
    assert_eq!(both.count(), 0);
}

#[test]
fn mutants_stay_out_of_the_product() {
    let clean =
        "hansa v0.1.0 (/x)|default\nhansa-consistency v0.1.0 (/x)|\n\nbytes v1.0.0|std (*)\n";
    assert_eq!(short(purity::check_built_features(clean)), [""; 0]);
    let core = "hansa-consistency v0.1.0 (/x)|default,mutants";
    let on = format!("{core}\n{core} (*)\n");
    assert_eq!(
        short(purity::check_built_features(&on)),
        ["Cargo.toml:1: mutants"]
    );
}

// Crates.

fn metadata(packages: &str) -> Metadata {
    let text = format!("{{\"workspace_root\": \"/x\", \"packages\": [{packages}]}}");
    serde_json::from_str(&text).expect("the planted metadata parses")
}

fn package(name: &str, folder: &str, rest: &str) -> String {
    format!("{{\"name\": \"{name}\", \"manifest_path\": \"/x/{folder}/Cargo.toml\", {rest}}}")
}

fn arrows_of(packages: &[String]) -> Vec<String> {
    let manifest =
        "[package]\nname = \"a\"\n\n[dependencies]\nbytes = \"1\"\nhansa-node.workspace = true\n";
    let (_folder, tree) = plant(&[("jepsen-like/Cargo.toml", manifest)]);
    short(crates::check(
        &metadata(&packages.join(",")),
        &tree,
        arrows::CRATES,
    ))
}

const NODE: &str = "\"dependencies\": [{\"name\": \"tokio\", \"kind\": null}]";

#[test]
fn crates_use_only_what_their_row_allows() {
    let node = package("hansa-node", "node", NODE);
    let arrow =
        |kind: &str| format!("\"dependencies\": [{{\"name\": \"hansa-node\", \"kind\": {kind}}}]");
    let good = package("hansa", "client/cli", &arrow("null"));
    assert_eq!(arrows_of(&[node.clone(), good]), [""; 0]);
    for kind in ["null", "\"dev\"", "\"build\""] {
        let bad = package("hansa-jepsen", "jepsen-like", &arrow(kind));
        assert_eq!(
            arrows_of(&[node.clone(), bad]),
            ["jepsen-like/Cargo.toml:6: crate-arrows"]
        );
    }
    let unknown = package("hansa-extra", "extra", "\"dependencies\": []");
    assert_eq!(arrows_of(&[unknown]), ["extra/Cargo.toml:1: crate-arrows"]);
}

#[test]
fn crates_use_only_allowed_external_crates() {
    let outside = |name: &str, kind: &str| {
        format!("\"dependencies\": [{{\"name\": \"{name}\", \"kind\": {kind}}}]")
    };
    let link = |rest: &str| arrows_of(&[package("hansa-linkproxy", "link", rest)]);
    assert_eq!(link(&outside("tokio", "null")), [""; 0]);
    assert_eq!(
        link(&outside("tonic", "null")),
        ["link/Cargo.toml:1: crate-arrows"]
    );
    assert_eq!(
        link(&outside("tonic", "\"dev\"")),
        [""; 0],
        "what only tests use is not in the product"
    );
    let client = package("hansa-client", "client", &outside("fjall", "null"));
    assert_eq!(arrows_of(&[client]), ["client/Cargo.toml:1: crate-arrows"]);
}

#[test]
fn only_the_listed_packages_forward_the_mutants_feature() {
    let judge = |name: &str, rest: &str| {
        let (_folder, tree) = plant(&[]);
        short(purity::check_forwarding(
            &metadata(&package(name, "a", rest)),
            &tree,
        ))
    };
    let forward =
        "\"dependencies\": [], \"features\": {\"mutants\": [\"hansa-consistency/mutants\"]}";
    for may in ["hansa-jepsen", "hansa-node", "hansa"] {
        assert_eq!(judge(may, forward), [""; 0]);
    }
    assert_eq!(judge("hansa-client", forward), ["a/Cargo.toml:1: mutants"]);
    let by_default =
        "\"dependencies\": [], \"features\": {\"default\": [\"mutants\"], \"mutants\": []}";
    assert_eq!(
        judge("hansa-jepsen", by_default),
        ["a/Cargo.toml:1: mutants"]
    );
    let core = "{\"name\": \"hansa-consistency\", \"kind\": \"dev\", \"features\": [\"mutants\"]}";
    let asked = format!("\"dependencies\": [{core}]");
    assert_eq!(judge("hansa-jepsen", &asked), ["a/Cargo.toml:1: mutants"]);
}

// Documents.

#[test]
fn documents_have_one_title() {
    assert_eq!(
        found(&[("docs/a.md", "Text\n")]),
        ["docs/a.md:1: doc-title"]
    );
    assert_eq!(
        found(&[("docs/b/a.md", "# One\n\n# Two\n")]),
        ["docs/b/a.md:3: doc-title"]
    );
    assert_eq!(
        found(&[("docs/a.md", "# One\n\n```sh\n# a comment\n```\n")]),
        [""; 0]
    );
}

#[test]
fn links_must_resolve() {
    let lost = "# One\n\n[a](b.md) [c](../consistency)\n[`d`](gone/e.md#f)\n";
    assert_eq!(
        found(&[("docs/a.md", lost)]),
        ["docs/a.md:3: doc-link", "docs/a.md:4: doc-link"]
    );
    assert_eq!(
        found(&[("README.md", "[docs](docs/none.md)\n")]),
        ["README.md:1: doc-link"]
    );
    assert_eq!(
        found(&[("README.md", "[a]: docs/none.md\n")]),
        ["README.md:1: doc-link"]
    );
    assert_eq!(
        found(&[("README.md", "[up](../../etc)\n[root](/docs)\n")]),
        ["README.md:1: doc-link", "README.md:2: doc-link"]
    );
    let comment = "//! A.\n// See `docs/architecture.md` and notes/none.md.\n";
    assert_eq!(found(&[("a.rs", comment)]), ["a.rs:2: doc-named"]);
    let code = "`src/lib.rs`, `ib.rs`, `cat a.rs`\n`replica.rs`\n";
    assert_eq!(found(&[("a.md", code)]), ["a.md:1: doc-code"]);
    let elsewhere = format!("See {} 4.1.\n", concat!("DES", "IGN"));
    assert_eq!(found(&[("a.md", &elsewhere)]), ["a.md:1: doc-named"]);
    let fine =
        "[a](https://example.org/x) [b](docs/) `[c](none)` [d](docs/architecture.md \"title\")\n";
    assert_eq!(found(&[("README.md", fine)]), [""; 0]);
}

#[test]
fn mutant_tables_are_regenerated_from_the_code() {
    let planted = [
        (
            "consistency/tests/mutants.md",
            "# Mutants\n\n## Rules of the core\n\nOld.\n",
        ),
        (
            "consistency/src/mutants.rs",
            "//! R.\nrules! {\n    /// A rule\n    /// goes.\n    One: Model, Processes;\n    /// Another.\n    Two: Script(\"a_claim\"), Stories(\"drawn\");\n    /// A seal.\n    Sealed: Simulator;\n    /// No model has it.\n    Unlisted: Model, Simulator;\n}\n",
        ),
        ("consistency/tests/scripts/seals/a_claim.txt", "# A claim\n"),
        (
            "node/src/mutant.rs",
            "//! M.\npub enum DiskMutant {\n    /// A sync.\n    Sync,\n}\n",
        ),
        (
            "jepsen-like/sim/src/model/mutants.rs",
            "//! R.\nconst MUTANTS: A = [(Mutant::One, \"a gap\")];\n",
        ),
        (
            "jepsen-like/sim/src/model/seal/mutants.rs",
            "//! S.\nconst MUTANTS: A = [Mutant::Sealed];\n",
        ),
        (
            "jepsen-like/cluster/src/run/mutants/list.rs",
            "//! L.\nconst ALL: A = [\"Sync\"];\n",
        ),
    ];
    let (folder, tree) = plant(&planted);
    assert_eq!(
        short(mutants::check(&tree)),
        ["consistency/tests/mutants.md:5: mutants"]
    );
    mutants::renew(folder.path(), &tree).expect("the page has a place");
    let tree = Tree::read(folder.path()).expect("the tree is readable");
    assert_eq!(short(mutants::check(&tree)), [""; 0]);
    let page = &tree
        .file("consistency/tests/mutants.md")
        .expect("the page")
        .text;
    assert!(page.starts_with("# Mutants\n\n## Rules of the core\n\n| mutant |"));
    for row in [
        "| `One` | A rule goes. | model; processes |",
        "| `Two` | Another. | [script](../../consistency/tests/scripts/seals/a_claim.txt); [stories](../../consistency/tests/integration/drawn/mod.rs) |",
        "| `Sync` | A sync. | processes |",
        "| `Sealed` | A seal. | model; simulator |",
        "| `Unlisted` | No model has it. | simulator |",
    ] {
        assert!(page.contains(row), "{row} is not in {page}");
    }
    let with = |rules: &str| {
        let changed = [("consistency/src/mutants.rs", rules)];
        let (_folder, tree) = plant(&[&planted[..], &changed[..]].concat());
        short(mutants::check(&tree))
    };
    let told = with("//! R.\nrules! {\n    /// A rule.\n    Three;\n}\n");
    assert!(
        told.contains(&"consistency/src/mutants.rs:1: mutants".to_owned()),
        "{told:?}"
    );
    let otherwise = with("//! None.\n");
    assert_eq!(otherwise, ["consistency/tests/mutants.md:1: mutants"]);
}

#[test]
fn stored_seeds_name_only_known_mutants() {
    let (_folder, tree) = plant(&[
        (
            "consistency/src/mutants.rs",
            "//! R.\nrules! {\n    /// A rule.\n    One: Simulator;\n}\n",
        ),
        (
            "jepsen-like/sim/mutant-seeds.txt",
            "# Seeds.\nLyingSync simulator 1\nOne simulator 2\nTwo model 3\n",
        ),
    ]);
    assert_eq!(
        short(mutants::check(&tree)),
        ["jepsen-like/sim/mutant-seeds.txt:4: mutants"]
    );
}

#[test]
fn scripts_in_different_folders_must_have_different_names() {
    let first = ("consistency/tests/scripts/clocks/a_claim.txt", "# A\n");
    let longer = ("consistency/tests/scripts/seals/not_a_claim.txt", "# B\n");
    let same = ("consistency/tests/scripts/seals/a_claim.txt", "# C\n");
    assert_eq!(found(&[first, longer]), [""; 0]);
    assert_eq!(
        found(&[first, same]),
        ["consistency/tests/scripts/seals/a_claim.txt:1: script-name"]
    );
}
