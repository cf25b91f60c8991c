//! Starts, observes and stops the server that holds one data set.

mod copy;

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use hansa_client::{Client, Consistency, DEADLINE_MAX};
use hansa_jepsen_cluster::cluster::process::{Process, Termination, mortal};
use hansa_jepsen_cluster::cluster::{Addresses, Ports, data};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::connection::{Connection, KEYSPACE};
use super::mongo;
use super::plan::Database;
use super::slow_reads::SlowReads;
use crate::bench::machine;

/// The node that is measured.
const FIRST: usize = 0;
/// The node that copies the data of the first node.
const REPLICA: usize = 1;
/// The longest time for a start or a stop.
const PATIENCE: Duration = Duration::from_secs(600);
/// The pause between attempts to reach a starting server, which is the resolution of the restart time.
const POLL_START: Duration = Duration::from_millis(2);
/// A server that writes less than this has finished its compactions.
const QUIET_BYTES_PER_SECOND: f64 = 1e6;
/// The number of log lines that an error shows.
const LOG_LINES: usize = 5;
/// The metric that counts the disk reads on Hansa's driver thread.
const BLOCKING_READS: &str = "hansa_driver_blocking_reads_total";
/// The directories of a Hansa store that hold the replication logs: the journal, and the tree of the column family `Log`.
const HISTORY_FOLDERS: [&str; 2] = ["store/current/db/journal", "store/current/db/keyspaces/4"];
/// The shards of the keyspace, which is Hansa's default.
const SHARDS: u16 = 64;

/// A server and its data. The data stays across restarts, and is deleted when this is dropped.
pub(in crate::bench) struct Server<'a> {
    pub(super) database: Database,
    reads: Option<&'a SlowReads>,
    program: &'a Path,
    /// The limit of Hansa's change history, or `None` for the node's default.
    history_mib: Option<u64>,
    cache_mib: u64,
    ports: Ports,
    processes: [Option<Process>; 2],
    peak_memory_bytes: u64,
    /// Declared last, so that it is deleted after the processes are killed.
    folder: TempDir,
}

impl<'a> Server<'a> {
    /// Creates the server's directory in `parent`, but does not start the server.
    pub(in crate::bench) fn new(
        database: Database,
        program: &'a Path,
        cache_mib: u64,
        parent: &Path,
    ) -> Result<Server<'a>> {
        Ok(Server {
            database,
            reads: None,
            program,
            history_mib: None,
            cache_mib,
            ports: Ports::take(2)?,
            processes: [None, None],
            peak_memory_bytes: 0,
            folder: tempfile::tempdir_in(parent)?,
        })
    }

    pub(super) fn with_history(mut self, mib: Option<u64>) -> Server<'a> {
        self.history_mib = mib;
        self
    }

    /// Makes the server load the library that delays and counts its reads.
    pub(super) fn with_reads(mut self, reads: &'a SlowReads) -> Server<'a> {
        self.reads = Some(reads);
        self
    }

    pub(super) fn reads(&self) -> Result<&'a SlowReads> {
        self.reads.context("the server's reads are not counted")
    }

    /// Returns the address for clients.
    pub(in crate::bench) fn address(&self) -> SocketAddr {
        self.ports.of(FIRST).client
    }

    pub(super) fn is_running(&self) -> bool {
        self.processes[FIRST].is_some()
    }

    /// Starts the server, and waits until it answers a strong get.
    pub(in crate::bench) async fn start(&mut self) -> Result<()> {
        let began = Instant::now();
        self.spawn(FIRST)?;
        loop {
            self.wait_for_port(FIRST).await?;
            match self.first_get().await {
                Ok(()) if self.reads.is_none() => return Ok(()),
                Ok(()) => return SlowReads::check_loaded(self.id(FIRST)?),
                Err(error) if began.elapsed() > PATIENCE => return Err(error),
                Err(_) => sleep(POLL_START).await,
            }
        }
    }

    async fn first_get(&self) -> Result<()> {
        for mut connection in self.connect(1).await? {
            connection.get(0, Consistency::Strong).await?;
        }
        Ok(())
    }

    async fn wait_for_port(&mut self, node: usize) -> Result<()> {
        let give_up = Instant::now() + PATIENCE;
        loop {
            self.check_alive()?;
            if TcpStream::connect(self.ports.of(node).client).await.is_ok() {
                return Ok(());
            }
            ensure!(Instant::now() < give_up, "the server did not start in time");
            sleep(POLL_START).await;
        }
    }

    /// Fails, with the end of the log, if a process has exited unexpectedly.
    pub(in crate::bench) fn check_alive(&mut self) -> Result<()> {
        for node in [FIRST, REPLICA] {
            if let Some(status) = self.processes[node].as_mut().and_then(Process::ended) {
                bail!("the server exited, {status}:\n{}", self.log_end(node));
            }
        }
        Ok(())
    }

    /// Stops the server with SIGTERM, and waits until it has exited.
    pub(super) async fn stop(&mut self) -> Result<()> {
        self.peak_memory_bytes = self.peak_memory_bytes();
        let Some(mut process) = self.processes[FIRST].take() else {
            return Ok(());
        };
        process.terminate().await;
        match process.wait_or_kill(PATIENCE).await {
            Termination::Itself(status) if status.success() => Ok(()),
            other => bail!(
                "the server did not stop cleanly ({other:?}):\n{}",
                self.log_end(FIRST)
            ),
        }
    }

    /// Kills all processes, and then deletes the data.
    pub(in crate::bench) async fn discard(mut self) {
        for process in self.processes.iter_mut().filter_map(Option::take) {
            process.wait_or_kill(Duration::ZERO).await;
        }
    }

    /// Opens `count` clients. Hansa's clients share one connection, and MongoDB's protocol needs one for each client.
    pub(super) async fn connect(&self, count: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        match self.database {
            Database::Hansa => {
                let builder = Client::builder().endpoint_anywhere(self.url());
                let client = builder.deadline(DEADLINE_MAX).build().await?;
                connections.resize_with(count, || Connection::Hansa(client.clone()));
            }
            Database::Mongodb => {
                for _ in 0..count {
                    let connection = mongo::Connection::open(self.address()).await?;
                    connections.push(Connection::Mongodb(connection));
                }
            }
        }
        Ok(connections)
    }

    /// Returns the highest resident memory of any run of the first node.
    pub(super) fn peak_memory_bytes(&self) -> u64 {
        let current = self.id(FIRST).and_then(peak_memory_of);
        self.peak_memory_bytes.max(current.unwrap_or(0))
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        data::bytes(&self.data(FIRST))
    }

    /// Returns the part of the disk space that holds the change history, or `None` if the store does not have that layout.
    ///
    /// The server must have stopped cleanly, because the journal otherwise also holds the rows that are not flushed yet. A clean stop
    /// leaves up to 1 MiB of them.
    pub(super) fn history_bytes(&self) -> Option<u64> {
        let folders = HISTORY_FOLDERS.map(|it| self.data(FIRST).join(it));
        let sizes = folders
            .iter()
            .map(|it| it.is_dir().then(|| data::bytes(it)));
        sizes.sum()
    }

    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        Ok(machine::cpu_of(&[self.id(FIRST)?]))
    }

    /// Returns the bytes that the running process has written to the disk.
    pub(super) fn written_bytes(&self) -> Result<u64> {
        written_by(&self.id(FIRST)?.to_string())
    }

    /// Waits until the server has hardly written for `quiet`, and returns the time before that period.
    pub(in crate::bench) async fn settle(&self, quiet: Duration) -> Result<Duration> {
        let began = Instant::now();
        loop {
            let (busy, before) = (began.elapsed(), self.written_bytes()?);
            sleep(quiet).await;
            let written = self.written_bytes()?.abs_diff(before) as f64;
            if written < QUIET_BYTES_PER_SECOND * quiet.as_secs_f64() {
                return Ok(busy);
            }
        }
    }

    /// Returns the number of reads that have blocked Hansa's driver, or `None` if the server has no such metric.
    pub(super) async fn blocking_reads(&self) -> Result<Option<f64>> {
        if self.database != Database::Hansa {
            return Ok(None);
        }
        Ok(sum_of_samples(&self.metrics(FIRST).await?, BLOCKING_READS))
    }

    async fn metrics(&self, node: usize) -> Result<String> {
        let mut stream = TcpStream::connect(self.ports.of(node).metrics).await?;
        let request = b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n";
        stream.write_all(request).await?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await?;
        let status = reply.lines().next().unwrap_or_default();
        ensure!(status.contains(" 200"), "cannot read the metrics: {status}");
        Ok(reply)
    }

    fn spawn(&mut self, node: usize) -> Result<()> {
        let Addresses {
            client,
            peer,
            metrics,
        } = self.ports.of(node);
        let data = self.data(node);
        let mut command = mortal(self.program);
        command.env_clear().current_dir(self.folder.path());
        if let Some(reads) = self.reads {
            reads.preload(&mut command);
        }
        match self.database {
            Database::Hansa => {
                let topology = data.with_extension("toml");
                fs::write(&topology, self.topology(node + 1))?;
                command.args(["serve", "--parent-pipe", "--node", &format!("node-{node}")]);
                command.arg("--data-dir").arg(&data);
                command.arg("--topology").arg(&topology);
                command.args(["--listen", &client.to_string()]);
                command.args(["--peer-listen", &peer.to_string()]);
                command.args(["--metrics-listen", &metrics.to_string()]);
                command.args(["--cache", &format!("{}MiB", self.cache_mib)]);
                if let Some(mib) = self.history_mib {
                    command.args(["--history-bytes", &format!("{mib}MiB")]);
                }
                if node == REPLICA {
                    command.arg("--join");
                }
            }
            Database::Mongodb => {
                fs::create_dir_all(&data)?;
                command.args(["--nounixsocket", "--quiet"]);
                command.arg("--dbpath").arg(&data);
                command.args(["--bind_ip", &client.ip().to_string()]);
                command.args(["--port", &client.port().to_string()]);
                let gib = self.cache_mib as f64 / 1024.0;
                command.args(["--wiredTigerCacheSizeGB", &gib.to_string()]);
            }
        }
        self.processes[node] = Some(Process::start(command, &self.log(node))?);
        Ok(())
    }

    /// Returns the topology file of one region, in which each of `nodes` nodes holds all rows.
    fn topology(&self, nodes: usize) -> String {
        let mut text = format!(
            "cluster_id = \"bench\"\nepoch = 1\n\n[[keyspaces]]\nname = \"{KEYSPACE}\"\ntype = \"register\"\n\
             replicas = {nodes}\nshards = {SHARDS}\n\n[[regions]]\nname = \"local\"\n"
        );
        for node in 0..nodes {
            let Addresses { client, peer, .. } = self.ports.of(node);
            // Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "\n[[regions.nodes]]\nname = \"node-{node}\"\npeer_address = \"{peer}\"\nclient_address = \"{client}\""
            );
        }
        text
    }

    fn id(&self, node: usize) -> Result<u32> {
        let process = self.processes[node].as_ref();
        Ok(process.context("the server is not running")?.id())
    }

    pub(in crate::bench) fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    fn data(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("node-{node}"))
    }

    fn log(&self, node: usize) -> PathBuf {
        self.data(node).with_extension("log")
    }

    fn log_end(&self, node: usize) -> String {
        let log = fs::read_to_string(self.log(node)).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }
}

/// Returns the bytes that all exited servers have written to the disk, including their writes during shutdown.
///
/// Linux adds a child's I/O counters to its parent's when the parent waits for it. This process writes almost nothing.
pub(super) fn written_by_exited_servers() -> Result<u64> {
    written_by("self")
}

/// Returns the bytes that a process has made dirty in the page cache, minus those that it deleted before write-back.
fn written_by(process: &str) -> Result<u64> {
    let cancelled = proc_number(process, "io", "cancelled_write_bytes:")?;
    Ok(proc_number(process, "io", "write_bytes:")?.saturating_sub(cancelled))
}

fn peak_memory_of(process: u32) -> Result<u64> {
    Ok(proc_number(&process.to_string(), "status", "VmHWM:")? * 1024)
}

fn proc_number(process: &str, file: &str, label: &str) -> Result<u64> {
    let path = format!("/proc/{process}/{file}");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("{path} has no {label}"))
}

/// Adds up the samples of a metric over all its labels.
fn sum_of_samples(metrics: &str, name: &str) -> Option<f64> {
    let samples = metrics.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?;
        let (labels, value) = rest.rsplit_once(' ')?;
        let is_this_metric = labels.is_empty() || labels.starts_with('{');
        value.parse::<f64>().ok().filter(|_| is_this_metric)
    });
    samples.reduce(|sum, sample| sum + sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_over_its_labels_and_may_be_absent() {
        let metrics =
            "# HELP reads 9\nreads{kind=\"a\"} 2\nreads{kind=\"b\"} 3\nreads_other 7\nplain 4\n";
        assert_eq!(sum_of_samples(metrics, "reads"), Some(5.0));
        assert_eq!(sum_of_samples(metrics, "plain"), Some(4.0));
        assert_eq!(sum_of_samples(metrics, "absent"), None);
    }
}
