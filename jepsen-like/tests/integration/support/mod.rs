//! The `hansa` binary that tests of real processes start.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::say::say;

/// The binary of this build profile. This package does not depend on it, so it is built here if it is missing or older
/// than its sources.
pub(crate) fn program() -> PathBuf {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    let find = || {
        if let Some(named) = std::env::var_os("HANSA_BIN") {
            return named.into();
        }
        let own = std::env::current_exe().unwrap();
        let beside = own.parent().and_then(Path::parent).unwrap().join("hansa");
        if let Some(reason) = reason_to_build(&beside) {
            say(&format!(
                "building {}, because {reason}. This can take minutes; set HANSA_BIN to use an existing binary",
                beside.display()
            ));
            let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
            let mut command = Command::new(cargo);
            command.args(["build", "--quiet", "--package", "hansa"]);
            command.current_dir(env!("CARGO_MANIFEST_DIR"));
            if !cfg!(debug_assertions) {
                command.arg("--release");
            }
            assert!(command.status().unwrap().success(), "no binary");
        }
        beside
    };
    FOUND.get_or_init(find).clone()
}

/// Returns the reason why the binary must be built, or `None` if it is current.
fn reason_to_build(binary: &Path) -> Option<String> {
    let Ok(built) = std::fs::metadata(binary).and_then(|it| it.modified()) else {
        return Some("it does not exist".to_owned());
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let parts = [
        "client/src",
        "client/cli/src",
        "consistency/src",
        "node/backup/src",
        "node/src",
        "proto/src",
        "proto/certs/src",
    ];
    let mut folders: Vec<PathBuf> = parts.iter().map(|part| root.join(part)).collect();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let path = entry.path();
            if is_test_module(&path) {
                continue;
            }
            if entry.file_type().unwrap().is_dir() {
                folders.push(path);
            } else if entry.metadata().unwrap().modified().unwrap() > built {
                let source = path.strip_prefix(&root).unwrap();
                return Some(format!("{} is newer", source.display()));
            }
        }
    }
    None
}

/// Whether a file or folder contains only unit tests. Cargo does not rebuild the binary when they change, so they can stay newer than it.
fn is_test_module(path: &Path) -> bool {
    let name = path.file_stem().unwrap().to_string_lossy();
    name == "tests" || name.ends_with("_tests") || name == "round_trip"
}
