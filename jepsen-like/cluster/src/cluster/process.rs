//! Starts, signals, waits for and measures one child process.
//!
//! Signals use a pidfd instead of a process ID, so they cannot reach an unrelated process that reuses the ID.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
};
use tokio::process::{Child, ChildStdin, Command};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// The throttling period. A throttled process runs for its share of each period and is stopped for the rest.
const TURN: Duration = Duration::from_millis(100);

/// How long a process may take to stop after SIGSTOP. A thread that is writing to a slow disk stops only after the
/// write.
const PAUSE_WITHIN: Duration = Duration::from_secs(5);

/// The interval at which to poll whether a process has stopped.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// How long a new process may take to install its SIGTERM handler.
const LISTENS_WITHIN: Duration = Duration::from_secs(10);

/// How to start a process.
pub(super) struct Launch<'a> {
    /// The command that runs the program on the node's host.
    pub(super) command: Command,
    pub(super) settings: &'a Path,
    /// The working directory.
    pub(super) folder: &'a Path,
    pub(super) log: &'a Path,
    /// Whether the node should set damaged data aside.
    pub(super) rebuild: bool,
    /// Variables to set.
    pub(super) environment: Vec<(&'static str, OsString)>,
}

/// How a process exited after SIGTERM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Termination {
    /// It exited in time with this status.
    Itself(ExitStatus),
    /// SIGTERM killed it before it had installed a handler.
    Unheard,
    /// It took too long and was killed with SIGKILL.
    Killed,
}

/// A child process that has not been reaped yet.
#[derive(Debug)]
pub struct Process {
    child: Child,
    id: u32,
    handle: Arc<OwnedFd>,
    throttle: Option<JoinHandle<()>>,
    started: Instant,
    /// Whether SIGTERM was sent before the process had installed a handler.
    unheard: bool,
    /// Held open and never written. A node stops when its standard input closes, so it cannot outlive the harness.
    _lifeline: Option<ChildStdin>,
}

impl Process {
    /// Starts a node and appends its output to its log.
    ///
    /// # Errors
    /// Fails if the log cannot be opened or the process cannot be started.
    pub(super) fn spawn(launch: Launch<'_>) -> Result<Process> {
        let mut command = launch.command;
        command
            .args(["serve", "--parent-pipe", "--config"])
            .arg(launch.settings)
            .current_dir(launch.folder);
        if launch.rebuild {
            command.arg("--rebuild");
        }
        // Environment variables override the settings file, so nodes must not inherit variables meant for clients.
        let ours = std::env::vars_os().map(|(name, _)| name);
        for variable in ours.filter(|name| name.as_encoded_bytes().starts_with(b"HANSA_")) {
            command.env_remove(variable);
        }
        command.envs(launch.environment.iter().map(|(name, value)| (name, value)));
        Process::start(command, launch.log)
    }

    /// Starts any program and appends its output to the log. Its standard input is empty and stays open.
    ///
    /// # Errors
    /// Fails if the log cannot be opened or the process cannot be started.
    pub fn start(mut command: Command, log: &Path) -> Result<Process> {
        let log = open_log(log)?;
        let errors = log
            .try_clone()
            .context("cannot duplicate the handle of the log file")?;
        command
            .stdin(Stdio::piped())
            .stdout(log)
            .stderr(errors)
            // Ctrl-C on the terminal is for the harness, which stops its nodes in order.
            .process_group(0)
            .kill_on_drop(true);
        let started = command.spawn();
        let program = || format!("{:?}", command.as_std().get_program());
        let mut child = started.with_context(program)?;
        // Take the handle, because waiting for a child closes the standard input that it still owns.
        let lifeline = child.stdin.take();
        let id = child.id().context("the process exited immediately")?;
        let raw = i32::try_from(id).ok().and_then(Pid::from_raw);
        let raw = raw.context("the process ID is out of range")?;
        let handle =
            pidfd_open(raw, PidfdFlags::empty()).context("cannot get a handle to the process")?;
        Ok(Process {
            child,
            id,
            handle: Arc::new(handle),
            throttle: None,
            started: Instant::now(),
            unheard: false,
            _lifeline: lifeline,
        })
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Pauses the process and waits until it has stopped or exited.
    ///
    /// # Errors
    /// Fails if the process does not stop within 5 s.
    pub(crate) async fn pause(&mut self) -> Result<()> {
        self.unthrottle().await;
        signal(&self.handle, Signal::STOP);
        let give_up = Instant::now() + PAUSE_WITHIN;
        while !self.stands() && self.ended().is_none() {
            if Instant::now() >= give_up {
                let seconds = PAUSE_WITHIN.as_secs();
                bail!("process {} did not pause within {seconds} s", self.id);
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Resumes the process without throttling.
    pub(crate) async fn resume(&mut self) {
        self.unthrottle().await;
        signal(&self.handle, Signal::CONT);
    }

    /// Limits the process to this percentage of the time, from 1 to 99, until it is paused or resumed.
    pub(super) async fn throttle(&mut self, percent: u8) {
        self.unthrottle().await;
        let handle = self.handle.clone();
        let runs = TURN * u32::from(percent.clamp(1, 99)) / 100;
        self.throttle = Some(tokio::spawn(async move {
            loop {
                signal(&handle, Signal::CONT);
                sleep(runs).await;
                signal(&handle, Signal::STOP);
                sleep(TURN - runs).await;
            }
        }));
    }

    /// Sends SIGTERM, and ends any pause or throttling.
    pub async fn terminate(&mut self) {
        self.unthrottle().await;
        self.unheard = self.started.elapsed() < LISTENS_WITHIN && !listens(self.id);
        signal(&self.handle, Signal::TERM);
        // A stopped process would never handle the signal.
        signal(&self.handle, Signal::CONT);
    }

    /// Waits for the process to exit, and kills it after `within`.
    pub async fn wait_or_kill(mut self, within: Duration) -> Termination {
        if let Ok(Ok(status)) = timeout(within, self.child.wait()).await {
            let by_term = status.signal() == Some(Signal::TERM.as_raw());
            return match by_term && self.unheard {
                true => Termination::Unheard,
                false => Termination::Itself(status),
            };
        }
        // An error means that the process has already exited.
        let _ = self.kill().await;
        Termination::Killed
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    ///
    /// # Errors
    /// Fails if waiting for the process fails.
    pub(crate) async fn kill(mut self) -> Result<()> {
        self.unthrottle().await;
        let id = self.id;
        let killed = self.child.kill().await;
        killed.with_context(|| format!("cannot kill process {id}"))
    }

    async fn unthrottle(&mut self) {
        if let Some(task) = self.throttle.take() {
            task.abort();
            // The task ends only by being aborted, so the error is expected.
            let _ = task.await;
        }
    }

    fn stands(&self) -> bool {
        use std::os::fd::AsFd as _;
        // NOWAIT leaves the status pending. The kernel clears it when the process resumes.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let news = waitid(WaitId::PidFd(self.handle.as_fd()), options);
        news.ok().flatten().is_some_and(|status| status.stopped())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(task) = &self.throttle {
            task.abort();
        }
    }
}

/// Searches `PATH` for a program.
pub fn in_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let all = std::env::split_paths(&path).map(|folder| folder.join(name));
    let mut programs = all.filter(|file| file.is_file());
    programs.next()
}

/// Returns a command whose process is killed when the harness exits for any reason. Without the helper program, the
/// process may outlive the harness.
pub fn mortal(program: &Path) -> Command {
    match in_path("setpriv") {
        Some(setpriv) => {
            let mut command = Command::new(setpriv);
            command.args(["--pdeathsig", "KILL", "--"]).arg(program);
            command
        }
        None => Command::new(program),
    }
}

/// Returns a process's resident memory in bytes and its number of open files, or `None` if it has exited.
pub fn used(id: u32) -> Option<(u64, u64)> {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let resident = status.lines().find_map(|it| it.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = resident.trim().strip_suffix(" kB")?.parse().ok()?;
    let files = std::fs::read_dir(format!("/proc/{id}/fd")).ok()?.count();
    Some((kibibytes * 1024, files as u64))
}

/// The resident memory of a process, in bytes.
pub(crate) struct Memory {
    /// The pages that do not belong to a file, including those that were swapped out.
    pub(crate) anonymous: u64,
    /// The pages of files, such as the program, which the kernel can reclaim.
    pub(crate) files: u64,
    /// The highest sum of both kinds so far.
    pub(crate) high_water: u64,
}

impl Memory {
    pub(crate) fn of(id: u32) -> Result<Memory> {
        let exited =
            || format!("cannot read the memory of process {id}, which has probably exited");
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).with_context(exited)?;
        let bytes = |name: &str| -> Result<u64> {
            let value = status.lines().find_map(|it| it.strip_prefix(name));
            let value = value.and_then(|it| it.trim().strip_suffix(" kB"));
            Ok(value.with_context(exited)?.parse::<u64>()? * 1024)
        };
        Ok(Memory {
            anonymous: bytes("RssAnon:")? + bytes("VmSwap:")?,
            files: bytes("RssFile:")? + bytes("RssShmem:")?,
            high_water: bytes("VmHWM:")?,
        })
    }
}

/// Returns whether a process is alive and has a SIGTERM handler.
fn listens(id: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
    let caught = status.lines().find_map(|it| it.strip_prefix("SigCgt:"));
    let caught = caught.and_then(|it| u64::from_str_radix(it.trim(), 16).ok());
    // Signals are counted from 1.
    caught.is_some_and(|caught| caught >> (Signal::TERM.as_raw() - 1) & 1 == 1)
}

/// Sends a signal. Ignores errors, because a process that has exited does not need the signal.
fn signal(handle: &OwnedFd, signal: Signal) {
    let _ = pidfd_send_signal(handle, signal);
}

fn open_log(path: &Path) -> Result<File> {
    let mut options = OpenOptions::new();
    let opened = options.create(true).append(true).open(path);
    opened.with_context(|| format!("cannot write the log {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::soon;

    /// Runs a shell script instead of a node, and waits until it has printed a line.
    async fn start(script: &str) -> (Process, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]);
        let launch = Launch {
            command,
            settings: Path::new("settings"),
            folder: folder.path(),
            log: &log,
            rebuild: false,
            environment: Vec::new(),
        };
        let process = Process::spawn(launch).unwrap();
        let is_ready = || std::fs::read_to_string(&log).unwrap().contains("ready");
        soon("the script does not run", is_ready).await;
        (process, folder)
    }

    async fn told_to_end(script: &str, within: Duration) -> Termination {
        let (mut process, _folder) = start(script).await;
        process.terminate().await;
        process.wait_or_kill(within).await
    }

    #[test]
    fn this_process_uses_memory_and_files() {
        let (memory, files) = used(std::process::id()).unwrap();
        assert!(memory > 1 << 20 && files > 2, "{memory} {files}");
        assert_eq!(used(u32::MAX), None);
        let memory = Memory::of(std::process::id()).unwrap();
        assert!(memory.anonymous > 0 && memory.files > 0 && memory.high_water > 0);
        assert!(Memory::of(u32::MAX).is_err());
    }

    #[tokio::test]
    async fn termination_reports_how_sigterm_was_handled() {
        let long = Duration::from_secs(30);
        for code in [0, 3, 101] {
            let script =
                format!("trap 'exit {code}' TERM; echo ready; while :; do sleep 0.02; done");
            match told_to_end(&script, long).await {
                Termination::Itself(status) => assert_eq!(status.code(), Some(code)),
                other => panic!("{other:?}"),
            }
        }
        let deaf = "trap '' TERM; echo ready; while :; do sleep 0.02; done";
        assert_eq!(
            told_to_end(deaf, Duration::from_millis(200)).await,
            Termination::Killed
        );
        let early = "echo ready; while :; do sleep 0.02; done";
        assert_eq!(told_to_end(early, long).await, Termination::Unheard);
    }

    #[tokio::test]
    async fn earlier_exit_is_not_attributed_to_sigterm() {
        let (mut process, _folder) = start("echo ready; exit 7").await;
        soon("it does not end", || process.ended().is_some()).await;
        process.terminate().await;
        match process.wait_or_kill(PAUSE_WITHIN).await {
            Termination::Itself(status) => assert_eq!(status.code(), Some(7)),
            other => panic!("{other:?}"),
        }
    }
}
