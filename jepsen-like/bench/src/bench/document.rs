//! The results and their environment, as printed by `--json` and shown in the report.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde::Serialize;

use super::bars::Bar;
use super::driver_cpu::DriverCpu;
use super::gaps::Loss;
use super::sweep::Series;
use super::{Database, Run, Setup};

/// The version of the format. Fields are added, never changed.
pub(crate) const VERSION: u32 = 1;

/// The JSON output of `bench`: the fields of a [`Document`], the CPU time of the driver threads, and the sync latency.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Results {
    #[serde(flatten)]
    pub(crate) document: Document,
    /// One entry for each run of Hansa, in the order of the runs.
    pub(crate) driver_cpu: Vec<DriverCpu>,
    /// The latency that was added to each sync. The sync time of each run includes it.
    pub(crate) sync_latency_ms: f64,
}

impl Results {
    pub(crate) fn new(facts: Facts, sync_latency_ms: f64) -> Results {
        Results {
            document: Document::new(facts),
            driver_cpu: Vec::new(),
            sync_latency_ms,
        }
    }
}

/// The results of a benchmark.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine and the programs.
    pub facts: Facts,
    /// Every load on every database.
    pub runs: Vec<Run>,
    /// The performance targets and their verdicts. Empty without `--bars`.
    pub bars: Vec<Bar>,
    /// Regions that were lost under load.
    pub losses: Vec<Loss>,
    /// The results at each size, with `--series`.
    pub series: Option<Series>,
    /// The names of the targets that need another run.
    pub bars_not_decided: Vec<&'static str>,
}

impl Document {
    /// A document without results.
    #[must_use]
    pub fn new(facts: Facts) -> Document {
        Document {
            version: VERSION,
            facts,
            runs: Vec::new(),
            bars: Vec::new(),
            losses: Vec::new(),
            series: None,
            bars_not_decided: Vec::new(),
        }
    }
}

/// The machine and the programs of a benchmark. A value that is not available is empty or zero.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Facts {
    /// The benchmark's command line.
    pub command: String,
    /// The number of available CPU cores.
    pub processors: usize,
    /// The CPU model.
    pub processor: String,
    /// Memory of the machine, bytes.
    pub memory_bytes: u64,
    /// The operating system.
    pub system: String,
    /// The system's load average in the minute before the benchmark.
    pub load_before: f64,
    /// The version of each database.
    pub versions: BTreeMap<&'static str, String>,
}

impl Facts {
    /// Describes the machine. Call this before the benchmark starts.
    pub(super) fn of_machine(command: String) -> Facts {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        Facts {
            command,
            processors: std::thread::available_parallelism().map_or(0, usize::from),
            processor: field(&read("/proc/cpuinfo"), "model name").unwrap_or_default(),
            memory_bytes: memory(&read("/proc/meminfo")).unwrap_or_default(),
            system: format!("Linux {}", read("/proc/sys/kernel/osrelease").trim()),
            load_before: load(&read("/proc/loadavg")).unwrap_or_default(),
            versions: BTreeMap::new(),
        }
    }

    /// Describes the machine and these databases. Call this before the benchmark starts.
    #[must_use]
    pub fn gather(command: String, databases: &[Database], setup: &Setup) -> Facts {
        let versions = databases.iter().filter_map(|database| {
            let said = version_of(&database.program(setup).ok()?)?;
            Some((database.name(), said))
        });
        Facts {
            versions: versions.collect(),
            ..Facts::of_machine(command)
        }
    }
}

/// The first line that a program prints about its version.
pub(super) fn version_of(program: &Path) -> Option<String> {
    let said = Command::new(program).arg("--version").output().ok()?;
    let said = String::from_utf8_lossy(&said.stdout);
    said.lines().next().map(|line| line.trim().to_owned())
}

/// The value in the first line of the form `name: value`.
fn field(text: &str, name: &str) -> Option<String> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(':'));
    let found = pairs.find(|(key, _)| key.trim() == name);
    found.map(|(_, value)| value.trim().to_owned())
}

fn memory(meminfo: &str) -> Option<u64> {
    let total = field(meminfo, "MemTotal")?;
    let kibibytes: u64 = total.strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes * 1024)
}

/// The load average of the last minute.
fn load(loadavg: &str) -> Option<f64> {
    loadavg.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::super::testing::setup;
    use super::*;

    #[test]
    fn facts_are_parsed_from_system_files() {
        let cpu = "processor\t: 0\nmodel name\t: A: B\nmodel name\t: C\n";
        assert_eq!(field(cpu, "model name").as_deref(), Some("A: B"));
        assert_eq!(memory("MemTotal:       2048 kB\n"), Some(2 << 20));
        assert_eq!(load("1.50 0.70 0.30 1/2 3"), Some(1.5));
        assert_eq!((memory("x"), load("")), (None, None));
    }

    #[test]
    fn machine_reports_its_cores_and_a_missing_program_has_no_version() {
        let missing = Setup {
            program: Some("/nowhere/hansa".into()),
            ..setup()
        };
        let facts = Facts::gather("bench".to_owned(), &[Database::Hansa], &missing);
        assert!(facts.processors > 0 && facts.memory_bytes > 0);
        assert!(facts.versions.is_empty(), "{facts:?}");
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("program");
        std::fs::write(&program, "#!/bin/sh\necho \"program 7 $1\"\necho more\n").unwrap();
        let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(&program, executable).unwrap();
        let said = version_of(&program);
        assert_eq!(said.as_deref(), Some("program 7 --version"));
    }
}
