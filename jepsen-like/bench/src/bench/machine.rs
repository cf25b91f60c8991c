//! Measures the machine's resource use and disk speed.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

/// The prefix of the generator's thread names. It separates their CPU time from that of the link proxies, which run in
/// the same process.
pub(super) const GENERATOR_THREAD: &str = "bench-load";
/// The name of the thread that runs a node's core, in every release of Hansa.
const DRIVER_THREAD: &str = "hansa-driver";
/// The unit of the times in a `stat` file, on every architecture that Hansa supports.
const TICKS_PER_SECOND: f64 = 100.0;
/// The size of the write before each measured sync.
const SYNC_BYTES: usize = 4096;
/// The number of measured syncs.
const SYNCS: usize = 200;

/// CPU times in seconds.
#[derive(Clone, Debug)]
pub(super) struct CpuTimes {
    /// All server processes together.
    pub(super) servers: f64,
    /// The driver thread of each server. `None` unless every server has such a thread.
    pub(super) drivers: Option<Vec<f64>>,
    /// The load generator.
    pub(super) generator: f64,
}

impl CpuTimes {
    /// Reads the CPU time that these server processes and the generator have used so far.
    pub(super) fn read(servers: &[u32]) -> CpuTimes {
        CpuTimes {
            servers: cpu_of(servers),
            drivers: servers.iter().copied().map(cpu_of_driver).collect(),
            generator: cpu_of_generator(),
        }
    }

    /// The CPU time that was used after an earlier reading of the same processes.
    pub(super) fn since(&self, earlier: &CpuTimes) -> CpuTimes {
        let drivers = self.drivers.as_ref().zip(earlier.drivers.as_ref());
        CpuTimes {
            servers: self.servers - earlier.servers,
            drivers: drivers.map(|(now, then)| now.iter().zip(then).map(|(a, b)| a - b).collect()),
            generator: self.generator - earlier.generator,
        }
    }
}

/// The CPU time of these processes, in seconds. A process that has exited counts as zero.
pub(super) fn cpu_of(processes: &[u32]) -> f64 {
    let stat = |id: &u32| std::fs::read_to_string(format!("/proc/{id}/stat")).ok();
    let ticks = processes
        .iter()
        .filter_map(stat)
        .filter_map(|it| ticks(&it));
    ticks.sum::<u64>() as f64 / TICKS_PER_SECOND
}

/// The CPU time of the generator's threads, in seconds.
fn cpu_of_generator() -> f64 {
    let ticks = threads("self")
        .filter_map(|thread| std::fs::read_to_string(thread.join("stat")).ok())
        .filter(|stat| stat.contains(&format!("({GENERATOR_THREAD}")))
        .filter_map(|stat| ticks(&stat));
    ticks.sum::<u64>() as f64 / TICKS_PER_SECOND
}

/// The CPU time of a process's driver thread, in seconds. `None` if the process has no such thread.
fn cpu_of_driver(process: u32) -> Option<f64> {
    let read = |thread: &Path, file: &str| std::fs::read_to_string(thread.join(file)).ok();
    let driver = threads(&process.to_string())
        .find(|thread| read(thread, "comm").is_some_and(|name| name.trim_end() == DRIVER_THREAD))?;
    // `stat` counts in steps of 10 ms, which is coarse for one thread. Not every kernel provides `schedstat`.
    let precise = read(&driver, "schedstat").and_then(|line| scheduled_seconds(&line));
    precise.or_else(|| Some(ticks(&read(&driver, "stat")?)? as f64 / TICKS_PER_SECOND))
}

/// The directory of each thread of a process.
fn threads(process: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(format!("/proc/{process}/task"));
    entries
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// The CPU time in a `schedstat` file, whose first field counts nanoseconds. It is 0 if the kernel does not record it.
fn scheduled_seconds(schedstat: &str) -> Option<f64> {
    let nanoseconds: u64 = schedstat.split_whitespace().next()?.parse().ok()?;
    (nanoseconds > 0).then_some(nanoseconds as f64 / 1e9)
}

/// The sum of the user and system time in a `stat` file, which are fields 14 and 15 (see proc(5)).
fn ticks(stat: &str) -> Option<u64> {
    // The second field is a name in parentheses, which can contain spaces.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// The CPU time of the calling thread.
pub(super) fn cpu_of_thread() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    // This clock is never negative.
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The median time of a disk sync: 4 KiB appended, then `fdatasync`, 200 times, in a file in this directory.
///
/// # Errors
/// When the file cannot be written.
pub(super) fn sync_p50(folder: &Path) -> Result<Duration> {
    let path = folder.join("sync");
    let measure = || -> std::io::Result<Vec<Duration>> {
        let mut file = File::create(&path)?;
        let page = [0x5a; SYNC_BYTES];
        let mut times = Vec::with_capacity(SYNCS);
        for _ in 0..SYNCS {
            let begun = Instant::now();
            file.write_all(&page)?;
            file.sync_data()?;
            times.push(begun.elapsed());
        }
        std::fs::remove_file(&path)?;
        Ok(times)
    };
    let mut times = measure().with_context(|| format!("cannot write {}", path.display()))?;
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_parsed_whatever_the_thread_name() {
        let line = "12 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20";
        assert_eq!(ticks(line), Some(300));
        assert_eq!(ticks("12 (a"), None);
        assert_eq!(scheduled_seconds("1500000000 164680 2\n"), Some(1.5));
        assert_eq!(scheduled_seconds("0 0 0\n"), None);
    }

    #[test]
    fn the_driver_thread_is_found_by_name_and_measured_alone() {
        let process = std::process::id();
        assert_eq!(CpuTimes::read(&[process]).drivers, None);
        let work = move || {
            let before = CpuTimes::read(&[process]);
            let until = cpu_of_thread() + Duration::from_millis(50);
            while cpu_of_thread() < until {}
            let used = CpuTimes::read(&[process]).since(&before);
            (used.drivers.unwrap(), cpu_of_thread().as_secs_f64())
        };
        let thread = std::thread::Builder::new().name(DRIVER_THREAD.to_owned());
        let (drivers, total) = thread.spawn(work).unwrap().join().unwrap();
        assert!(
            drivers[0] > 0.0 && drivers[0] < total + 0.02,
            "{drivers:?} of {total}"
        );
    }

    #[test]
    fn the_generator_is_measured_separately_from_other_threads() {
        let before = cpu_of_generator();
        let busy = || {
            let until = Instant::now() + Duration::from_secs(20);
            while cpu_of_generator() < 0.1 && Instant::now() < until {}
            cpu_of_generator()
        };
        let thread = std::thread::Builder::new().name(format!("{GENERATOR_THREAD}-x"));
        let after = thread.spawn(busy).unwrap().join().unwrap();
        assert!(after >= 0.1 && after > before, "{before} {after}");
        assert!(cpu_of(&[std::process::id()]) >= 0.1);
        assert!(cpu_of(&[u32::MAX]).abs() < f64::EPSILON);
    }

    #[test]
    fn sync_measurement_takes_time_and_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        assert!(sync_p50(folder.path()).unwrap() > Duration::ZERO);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
