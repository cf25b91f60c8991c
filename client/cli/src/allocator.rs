//! Selects and configures the memory allocator, so that a node returns freed memory to the system.
//!
//! jemalloc does so on its background threads, which the workspace's manifest enables.
//!
//! By default, glibc raises its thresholds whenever a large block is freed, until each of its many arenas keeps the memory of its own peak.
//! Changing that in a running process needs `unsafe` code, so `hansa serve` executes itself again with fixed thresholds in its environment.
//! glibc still keeps small free blocks below a block that is in use, and reuses them.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::terminal::output;

/// Durable puts use less CPU time with jemalloc than with the system allocator (`docs/internals/benchmarks.md`).
#[cfg(all(feature = "jemalloc", target_arch = "x86_64"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const USES_GLIBC: bool = cfg!(all(target_os = "linux", target_env = "gnu"))
    && !cfg!(all(feature = "jemalloc", target_arch = "x86_64"));

/// A block of at least this many bytes gets its own mapping, which is returned when the block is freed. Smaller blocks are too frequent to
/// pay for two system calls each.
const MAPPED_FROM_BYTES: usize = 512 << 10;

/// An arena returns the free memory at its end when that exceeds this many bytes. Several of the largest unmapped blocks fit, so that a
/// steady load does not shrink and grow the arena for each request.
const TRIMMED_FROM_BYTES: usize = 2 << 20;

/// The arenas for each core. Threads share free memory only within an arena, but contend for it if there are too few.
const ARENAS_PER_CORE: usize = 2;

const TUNABLES: &str = "GLIBC_TUNABLES";

/// Marks the second execution. [`TUNABLES`] cannot do that, because glibc removes it for a binary with file capabilities.
const CONFIGURED: &str = "_HANSA_ALLOCATOR_CONFIGURED";

/// If any of these variables is set, the allocator's settings are left as they are.
const OVERRIDES: [&str; 4] = [
    CONFIGURED,
    "MALLOC_ARENA_MAX",
    "MALLOC_MMAP_THRESHOLD_",
    "MALLOC_TRIM_THRESHOLD_",
];

/// Configures the allocator of `hansa serve`. This may replace the process, so call it before reading any input or starting a thread.
pub(crate) fn configure() {
    if !USES_GLIBC || env::args_os().nth(1).is_none_or(|it| it != "serve") {
        return;
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if let Some(tunables) = tunables(|name| env::var_os(name), cores)
        && let Err(error) = execute_again(&tunables)
    {
        output::note(format_args!(
            "warning: cannot configure the memory allocator: {error}; to make the node return freed memory, set {TUNABLES}={}",
            tunables.display()
        ));
    }
}

/// The new value of [`TUNABLES`], or `None` if the environment already configures the allocator.
fn tunables(variable: impl Fn(&str) -> Option<OsString>, cores: usize) -> Option<OsString> {
    let mut tunables = variable(TUNABLES).unwrap_or_default();
    if OVERRIDES.into_iter().any(|it| variable(it).is_some())
        || tunables.to_string_lossy().contains("glibc.malloc.")
    {
        return None;
    }
    if !tunables.is_empty() {
        tunables.push(":");
    }
    tunables.push(format!(
        "glibc.malloc.mmap_threshold={MAPPED_FROM_BYTES}:glibc.malloc.trim_threshold={TRIMMED_FROM_BYTES}:glibc.malloc.arena_max={}",
        ARENAS_PER_CORE * cores
    ));
    Some(tunables)
}

/// Replaces this process, which keeps its ID, its arguments and its open files. Returns only if that fails.
fn execute_again(tunables: &OsStr) -> io::Result<()> {
    let (program, mut arguments) = (env::current_exe()?, env::args_os());
    let is_loader = |name: &OsStr| name.as_encoded_bytes().starts_with(b"ld-");
    if program.file_name().is_some_and(is_loader) {
        return Err(io::Error::other("the dynamic loader has started hansa"));
    }
    Err(Command::new(program)
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .env(TUNABLES, tunables)
        .env(CONFIGURED, "1")
        .exec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocator_is_configured_once_and_never_against_the_operator() {
        let with = |name: &str, value: &str| {
            let set = tunables(|it| (it == name).then(|| OsString::from(value)), 2);
            set.map(|it| it.into_string().unwrap())
        };
        let ours = "glibc.malloc.mmap_threshold=524288:glibc.malloc.trim_threshold=2097152:glibc.malloc.arena_max=4";
        assert_eq!(with("PATH", "/bin").as_deref(), Some(ours));
        assert_eq!(
            with(TUNABLES, "glibc.pthread.rseq=0"),
            Some(format!("glibc.pthread.rseq=0:{ours}"))
        );
        assert_eq!(with(TUNABLES, "glibc.malloc.arena_max=1"), None);
        assert_eq!(with("MALLOC_ARENA_MAX", "1"), None);
        assert_eq!(with(CONFIGURED, "1"), None);
    }
}
