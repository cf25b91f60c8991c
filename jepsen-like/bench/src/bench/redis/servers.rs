//! Starts a Redis primary, and replicas that follow it over emulated links.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use hansa_jepsen_cluster::cluster::process::{Process, Termination, in_path, mortal, used};
use hansa_jepsen_cluster::cluster::{Ports, data};
use hansa_jepsen_cluster::network::Network;
use hansa_jepsen_cluster::target::Usage;
use tokio::time::sleep;

use super::commands;
use super::connection::Connection;
use super::resp::Reply;
use crate::bench::Setup;

/// The region of the primary.
const PRIMARY: usize = 0;
/// How long a server may take to shut down before it is killed.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// The timeout of a request from the harness.
const PATIENCE: Duration = Duration::from_secs(5);
/// The interval between checks of whether the replicas have caught up.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Finds the `redis-server` binary in `PATH`.
///
/// # Errors
/// When it is not installed.
pub(in crate::bench) fn program() -> Result<PathBuf> {
    in_path("redis-server").context(
        "there is no redis-server in PATH: install it (Debian: apt-get install redis-server; its service can \
         stay disabled, because the harness starts its own processes), or remove redis from --target",
    )
}

/// A server for each region.
pub(in crate::bench) struct Servers {
    processes: Vec<Process>,
    names: Vec<String>,
    /// The parent of each server's data directory.
    folder: PathBuf,
    ports: Ports,
    network: Network,
}

impl Servers {
    /// Starts the servers with their data in this directory, and waits until every replica follows the primary.
    ///
    /// # Errors
    /// When Redis is not installed, or a server does not get ready in time.
    pub(in crate::bench) async fn start(
        setup: &Setup,
        folder: &Path,
        within: Duration,
    ) -> Result<Servers> {
        let program = program()?;
        let regions = setup.layout.regions;
        let spec = setup.spec();
        let ports = Ports::take(regions)?;
        let listen: Vec<_> = (0..regions).map(|it| ports.of(it).client).collect();
        let mut servers = Servers {
            processes: Vec::new(),
            names: (0..regions).map(|it| spec.region_name(it)).collect(),
            folder: folder.to_owned(),
            ports,
            network: Network::proxies(&listen, |a, b| spec.round_trip(a, b)).await?,
        };
        for region in 0..regions {
            servers.spawn(&program, region)?;
        }
        match servers.settle(within).await {
            Ok(()) => Ok(servers),
            Err(error) => {
                servers.stop().await;
                Err(error)
            }
        }
    }

    /// Where a region's server has its data.
    fn data(&self, region: usize) -> PathBuf {
        self.folder.join(format!("redis-{}", self.names[region]))
    }

    fn spawn(&mut self, program: &Path, region: usize) -> Result<()> {
        let (name, own) = (&self.names[region], self.data(region));
        std::fs::create_dir_all(&own)
            .with_context(|| format!("cannot create {}", own.display()))?;
        let mut command = mortal(program);
        command.current_dir(&own).env_clear();
        command.args(arguments(self.ports.of(region).client, &own));
        if let Some(through) = self.network.dial(region, PRIMARY) {
            let address = format!("{} {}", through.ip(), through.port());
            command.args(["--replicaof", &address]);
        }
        let process = Process::start(command, &own.join("log"));
        self.processes
            .push(process.with_context(|| format!("cannot start redis for {name}"))?);
        Ok(())
    }

    /// Where a region's own server listens, and where it finds the primary.
    pub(in crate::bench) fn addresses(&self, region: usize) -> (SocketAddr, SocketAddr) {
        let own = self.ports.of(region).client;
        (own, self.network.dial(region, PRIMARY).unwrap_or(own))
    }

    /// The process ids of all servers.
    pub(in crate::bench) fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }

    /// The resource use of each running server.
    pub(in crate::bench) fn usage(&self) -> Vec<Usage> {
        let used = self
            .processes
            .iter()
            .enumerate()
            .filter_map(|(region, process)| {
                let (memory, files) = used(process.id())?;
                Some(Usage {
                    node: region,
                    memory,
                    disk: data::bytes(&self.data(region)),
                    files,
                })
            });
        used.collect()
    }

    /// Waits until every replica has reached the primary's current offset.
    ///
    /// # Errors
    /// When the wait times out, or a server has exited.
    pub(in crate::bench) async fn settle(&mut self, within: Duration) -> Result<()> {
        let begun = Instant::now();
        loop {
            let Err(missing) = self.settled().await else {
                return Ok(());
            };
            let deaths = self.deaths();
            ensure!(deaths.is_empty(), "{}", deaths.join("\n"));
            if begun.elapsed() >= within {
                return Err(missing);
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn settled(&self) -> Result<()> {
        let primary = info(self.ports.of(PRIMARY).client).await?;
        let offset = number(&primary, "master_repl_offset")?;
        let online = primary.matches("state=online").count();
        let replicas = self.processes.len() - 1;
        ensure!(
            online == replicas,
            "{online} of {replicas} replicas are online"
        );
        for region in (0..self.processes.len()).filter(|it| *it != PRIMARY) {
            let replica = info(self.ports.of(region).client).await?;
            let has = number(&replica, "slave_repl_offset")?;
            let name = &self.names[region];
            ensure!(
                replica.contains("master_link_status:up"),
                "{name} does not follow"
            );
            ensure!(has >= offset, "{name} has {has} of {offset} bytes");
        }
        Ok(())
    }

    fn deaths(&mut self) -> Vec<String> {
        let all = self.names.iter().zip(&mut self.processes);
        let ended = all.filter_map(|(name, process)| {
            let status = process.ended()?;
            Some(format!(
                "the redis server of {name} exited unexpectedly, {status}"
            ))
        });
        ended.collect()
    }

    /// Stops all servers. Returns a description of each server that exited unexpectedly or did not stop cleanly.
    pub(in crate::bench) async fn stop(mut self) -> Vec<String> {
        let mut wrong = self.deaths();
        for process in &mut self.processes {
            process.terminate().await;
        }
        for (name, process) in self.names.iter().zip(self.processes) {
            if process.wait_or_kill(STOP_WITHIN).await == Termination::Killed {
                wrong.push(format!(
                    "the redis server of {name} did not exit and was killed"
                ));
            }
        }
        wrong.extend(self.network.stop().await);
        wrong
    }
}

/// The arguments of every server. All other settings keep their defaults.
fn arguments(listen: SocketAddr, folder: &Path) -> Vec<String> {
    let pairs = [
        ("--port", listen.port().to_string()),
        ("--bind", listen.ip().to_string()),
        ("--dir", folder.display().to_string()),
        ("--daemonize", "no".to_owned()),
        // Sync each write before the reply, like the other databases.
        ("--appendonly", "yes".to_owned()),
        ("--appendfsync", "always".to_owned()),
        // Disable snapshots, which would duplicate the log.
        ("--save", String::new()),
        // A new replica gets its copy at once.
        ("--repl-diskless-sync-delay", "0".to_owned()),
    ];
    let words = pairs.into_iter();
    words
        .flat_map(|(name, value)| [name.to_owned(), value])
        .collect()
}

/// A server's replication status.
async fn info(address: SocketAddr) -> Result<String> {
    let connection = Connection::open(address, PATIENCE).await?;
    let asked = connection.ask(commands(&[&[b"INFO", b"replication"]]), 1);
    let replies = tokio::time::timeout(PATIENCE, asked).await;
    let replies = replies
        .context("a redis server is not responding")?
        .map_err(anyhow::Error::msg)?;
    match &replies[..] {
        [Reply::Bulk(Some(said))] => Ok(String::from_utf8_lossy(said).into_owned()),
        other => bail!("a redis server did not report its replication state: {other:?}"),
    }
}

/// The numeric value of a field in the status.
fn number(info: &str, name: &str) -> Result<u64> {
    let mut pairs = info.lines().filter_map(|line| line.split_once(':'));
    let found = pairs.find(|(key, _)| *key == name);
    let found = found.and_then(|(_, value)| value.trim().parse().ok());
    found.with_context(|| format!("a redis server did not report its {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replication_status_is_parsed() {
        let said =
            "# Replication\r\nrole:master\r\nslave0:ip=1,state=online\r\nmaster_repl_offset:17\r\n";
        assert_eq!(number(said, "master_repl_offset").unwrap(), 17);
        let why = number(said, "slave_repl_offset").unwrap_err().to_string();
        assert!(why.contains("slave_repl_offset"), "{why}");
    }

    #[test]
    fn servers_sync_before_they_answer() {
        let words = arguments(([127, 0, 0, 1], 7).into(), Path::new("/x"));
        let said = words.join(" ");
        assert!(
            said.contains("--appendonly yes --appendfsync always"),
            "{said}"
        );
        assert!(said.starts_with("--port 7 --bind 127.0.0.1"), "{said}");
    }
}
