//! The `hansa` binary that tests of real processes start.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The binary that `HANSA_BIN` names, or else the binary of this build. This package does not depend on it, so cargo builds it only if
/// `hansa` is selected too.
pub(crate) fn program() -> PathBuf {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    PROGRAM.get_or_init(find_program).clone()
}

/// Finds the binary, and panics if it is older than one of its sources.
fn find_program() -> PathBuf {
    if let Some(named) = std::env::var_os("HANSA_BIN") {
        return named.into();
    }
    let own = std::env::current_exe().unwrap();
    let deps = own.parent().unwrap();
    let binary = deps.with_file_name("hansa");
    let advice = "select --workspace instead of one package, or set HANSA_BIN";
    let Ok(built) = fs::metadata(&binary) else {
        panic!("{} does not exist: {advice}", binary.display());
    };
    for source in sources(deps, built.ino()) {
        let changed = fs::metadata(&source).and_then(|it| it.modified());
        assert!(
            !changed.is_ok_and(|it| it > built.modified().unwrap()),
            "{} is newer than {}: {advice}",
            source.display(),
            binary.display()
        );
    }
    binary
}

/// The files that the compiler read for the product's libraries, and for the executable with this inode.
///
/// The compiler lists them in a makefile beside each of its outputs, with one line `FILE:` for each.
fn sources(deps: &Path, inode: u64) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut sources = Vec::new();
    for entry in fs::read_dir(deps).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let library = name
            .strip_prefix("lib")
            .and_then(|it| it.strip_suffix(".rlib"));
        let output = library.unwrap_or(&name);
        let is_product = output.starts_with("hansa") && !output.starts_with("hansa_jepsen");
        if is_product && (library.is_some() || entry.metadata().is_ok_and(|it| it.ino() == inode)) {
            let makefile = fs::read_to_string(deps.join(format!("{output}.d"))).unwrap();
            let files = makefile.lines().filter_map(|it| it.strip_suffix(':'));
            sources.extend(files.map(|it| root.join(it)));
        }
    }
    sources
}
