//! One etcd member: its process, its data directory and its resource use.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::Signal;
use tokio::process::Command;

use crate::cluster::data;
use crate::cluster::process::{self, Process, Termination, mortal};

/// How long a member may take to shut down before it is killed. A leader first transfers its leadership.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// The arguments for every start of a member.
pub(super) struct Launch {
    /// The `etcd` binary.
    pub(super) program: PathBuf,
    /// Its name in the cluster.
    pub(super) name: String,
    /// The directory for its data and log.
    pub(super) folder: PathBuf,
    /// Where it listens for clients.
    pub(super) clients: SocketAddr,
    /// Where it listens for peers.
    pub(super) peers: SocketAddr,
    /// The `HOST:PORT` that it advertises to peers.
    pub(super) advertised: String,
    /// The address of its door, the proxy for its connections to peers.
    pub(super) door: SocketAddr,
    /// The list of all members, in etcd's format.
    pub(super) cluster: String,
    /// The heartbeat interval.
    pub(super) heartbeat: Duration,
    /// The election timeout.
    pub(super) election: Duration,
}

impl Launch {
    /// Returns the file that receives the member's output.
    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Returns the data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    fn arguments(&self, standing: MemberState) -> Vec<String> {
        let state = match standing {
            MemberState::Founder | MemberState::Lost => "new",
            MemberState::Added => "existing",
        };
        let ms = |duration: Duration| duration.as_millis().to_string();
        let pairs = [
            ("--name", self.name.clone()),
            ("--data-dir", self.data().display().to_string()),
            ("--listen-client-urls", format!("http://{}", self.clients)),
            (
                "--advertise-client-urls",
                format!("http://{}", self.clients),
            ),
            ("--listen-peer-urls", format!("https://{}", self.peers)),
            (
                "--initial-advertise-peer-urls",
                format!("https://{}", self.advertised),
            ),
            ("--initial-cluster", self.cluster.clone()),
            ("--initial-cluster-state", state.to_owned()),
            ("--heartbeat-interval", ms(self.heartbeat)),
            ("--election-timeout", ms(self.election)),
            ("--logger", "zap".to_owned()),
        ];
        let pairs = pairs
            .into_iter()
            .flat_map(|(name, value)| [name.to_owned(), value]);
        pairs.chain(["--peer-auto-tls".to_owned()]).collect()
    }

    fn command(&self, standing: MemberState) -> Command {
        let mut command = mortal(&self.program);
        command
            .args(self.arguments(standing))
            // etcd and Go read settings from the environment, so pass only the intended variables.
            .env_clear()
            .env("HTTPS_PROXY", format!("http://{}", self.door));
        command
    }
}

/// A member's relationship to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberState {
    /// The member is part of the initial cluster.
    Founder,
    /// The member lost its data. It must not rejoin with its old identity, because it has forgotten its votes.
    Lost,
    /// The member replaces one that lost its data.
    Added,
}

/// A member. Its process is killed when it is dropped.
pub(super) struct Member {
    pub(super) launch: Launch,
    standing: MemberState,
    process: Option<Process>,
    /// How often its process was started.
    pub(super) starts: u64,
    /// The unexpected exits that have not been reported yet.
    deaths: Vec<String>,
}

impl Member {
    /// A member that does not run yet.
    pub(super) fn new(launch: Launch) -> Member {
        Member {
            launch,
            standing: MemberState::Founder,
            process: None,
            starts: 0,
            deaths: Vec::new(),
        }
    }

    /// Starts the process, unless it is running.
    ///
    /// # Errors
    /// Fails if the member lost its data, its log cannot be opened, or the process cannot be started.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.is_lost(), "{} lost its data", self.launch.name);
        self.look();
        if self.process.is_none() {
            let command = self.launch.command(self.standing);
            let started = Process::start(command, &self.launch.log());
            let name = &self.launch.name;
            self.process = Some(started.with_context(|| format!("can not start {name}"))?);
            self.starts += 1;
        }
        Ok(())
    }

    /// Kills the process with SIGKILL and waits for it, if it is running.
    ///
    /// # Errors
    /// Fails if waiting for the process fails.
    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        self.look();
        match self.process.take() {
            Some(process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Stops a running process with SIGTERM, and kills it after 5 s. After a clean shutdown, etcd exits successfully or
    /// by the signal itself. Any other exit is recorded as a death.
    pub(super) async fn stop(&mut self) {
        self.look();
        let Some(mut process) = self.process.take() else {
            return;
        };
        process.terminate().await;
        match process.wait_or_kill(STOP_WITHIN).await {
            Termination::Itself(status) if !status.success() && !by_term(status) => {
                self.died(&format!("{status} after SIGTERM"));
            }
            // A member that is cut off may wait longer for its peers.
            Termination::Itself(_) | Termination::Unheard | Termination::Killed => {}
        }
    }

    /// Deletes the member's data.
    ///
    /// # Errors
    /// Fails if the process is running or the data cannot be removed.
    pub(super) fn wipe(&mut self) -> anyhow::Result<()> {
        self.look();
        let name = &self.launch.name;
        anyhow::ensure!(self.process.is_none(), "{name} runs on its data");
        self.standing = MemberState::Lost;
        data::wipe(&self.launch.data())
    }

    /// Returns whether the member's data was deleted and it has not been replaced yet.
    pub(super) fn is_lost(&self) -> bool {
        self.standing == MemberState::Lost
    }

    /// Records that the member was added to the cluster as a replacement.
    pub(super) fn was_added(&mut self) {
        self.standing = MemberState::Added;
    }

    /// Pauses a running process, and waits until all its threads have stopped or it has exited.
    ///
    /// # Errors
    /// Fails if the process does not stop within 5 s.
    pub(super) async fn pause(&mut self) -> anyhow::Result<()> {
        self.look();
        match &mut self.process {
            Some(process) => process.pause().await,
            None => Ok(()),
        }
    }

    /// Resumes the process, if there is one.
    pub(super) async fn resume(&mut self) {
        self.look();
        if let Some(process) = &mut self.process {
            process.resume().await;
        }
    }

    /// Returns the process ID, even if the process has just exited.
    pub(super) fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(Process::id)
    }

    /// Returns whether the process is alive.
    pub(super) fn runs(&mut self) -> bool {
        self.look();
        self.process.is_some()
    }

    /// Describes the unexpected exits since the last call.
    pub(super) fn deaths(&mut self) -> Vec<String> {
        self.look();
        std::mem::take(&mut self.deaths)
    }

    /// Returns the memory bytes, disk bytes and open files, or `None` if the process is not running.
    pub(super) fn usage(&mut self) -> Option<(u64, u64, u64)> {
        self.look();
        let (memory, files) = process::used(self.process.as_ref()?.id())?;
        Some((memory, data::bytes(&self.launch.data()), files))
    }

    /// Records an unexpected exit.
    fn look(&mut self) {
        if let Some(status) = self.process.as_mut().and_then(Process::ended) {
            self.process = None;
            self.died(&status.to_string());
        }
    }

    fn died(&mut self, how: &str) {
        let log = fs::read_to_string(self.launch.log()).unwrap_or_default();
        let last = log.lines().next_back().unwrap_or("it printed nothing");
        let name = &self.launch.name;
        self.deaths.push(format!("{name} ended, {how}: {last}"));
    }
}

fn by_term(status: ExitStatus) -> bool {
    status.signal() == Some(Signal::TERM.as_raw())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::process::in_path;
    use crate::cluster::tests::soon;

    /// Returns a member that runs another program instead of etcd.
    fn member(program: &str) -> (Member, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let launch = Launch {
            program: in_path(program).unwrap(),
            name: "etcd-0".to_owned(),
            folder: folder.path().to_owned(),
            clients: address,
            peers: address,
            advertised: "192.0.2.1:2380".to_owned(),
            door: address,
            cluster: "etcd-0=https://192.0.2.1:2380".to_owned(),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
        };
        (Member::new(launch), folder)
    }

    #[tokio::test]
    async fn unexpected_exit_is_reported_once_with_its_last_output() {
        // `echo` prints its arguments and exits.
        let (mut member, _folder) = member("echo");
        member.start().unwrap();
        soon("it does not end", || !member.runs()).await;
        let deaths = member.deaths();
        assert_eq!(deaths.len(), 1);
        assert!(deaths[0].starts_with("etcd-0 ended, "), "{deaths:?}");
        assert!(deaths[0].contains("--election-timeout 1000"), "{deaths:?}");
        assert!(member.deaths().is_empty(), "told twice");
    }

    #[tokio::test]
    async fn exit_status_after_sigterm_is_checked() {
        use std::os::unix::fs::PermissionsExt as _;
        for (ends, wrong) in [
            ("exit 0", false),
            ("kill -TERM $$", false),
            ("exit 2", true),
        ] {
            let (mut member, folder) = member("sh");
            let script = format!(
                "#!/bin/sh\ntrap 'trap - TERM; {ends}' TERM\necho ready\nwhile :; do sleep 0.02; done\n"
            );
            member.launch.program = folder.path().join("script");
            fs::write(&member.launch.program, script).unwrap();
            let runs = fs::Permissions::from_mode(0o755);
            fs::set_permissions(&member.launch.program, runs).unwrap();
            member.start().unwrap();
            let log = || fs::read_to_string(member.launch.log()).unwrap_or_default();
            soon("the script does not run", || log().contains("ready")).await;
            member.stop().await;
            let deaths = member.deaths();
            assert_eq!(deaths.len(), usize::from(wrong), "{ends}: {deaths:?}");
            if let Some(death) = deaths.first() {
                assert!(death.contains("exit status: 2 after SIGTERM"), "{death}");
            }
        }
    }

    #[tokio::test]
    async fn stopped_member_accepts_every_action() {
        let (mut member, _folder) = member("echo");
        member.kill().await.unwrap();
        member.stop().await;
        member.pause().await.unwrap();
        member.resume().await;
        assert!(!member.runs());
        assert_eq!(member.usage(), None);
        assert!(member.deaths().is_empty());
    }

    #[tokio::test]
    async fn wiped_member_restarts_only_with_a_new_identity() {
        let (mut member, _folder) = member("sleep");
        fs::create_dir_all(member.launch.data().join("member")).unwrap();
        member.wipe().unwrap();
        assert!(!member.launch.data().exists());
        assert!(member.start().is_err());
        member.wipe().unwrap();
        member.was_added();
        let arguments = member.launch.arguments(member.standing).join(" ");
        assert!(arguments.contains("--initial-cluster-state existing"));
        member.start().unwrap();
    }
}
