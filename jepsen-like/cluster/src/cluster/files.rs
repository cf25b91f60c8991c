//! The files of a cluster's nodes: settings, data and logs, in a temporary directory or a kept one.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::workload::keyspaces;
use tempfile::TempDir;

use super::data;
use super::spec::{Extras, Spec};
use crate::network::Network;
use crate::network::ports::{Addresses, Ports};

/// The number of log lines that an error message includes.
const LOG_LINES: usize = 8;

/// The directory of one cluster.
#[derive(Debug)]
pub(super) struct Files {
    path: PathBuf,
    /// Dropping this removes the directory and its contents.
    _temporary: Option<TempDir>,
}

/// The settings and data of a cloned node.
#[derive(Debug)]
pub(super) struct Copy {
    /// The settings file.
    pub(super) settings: PathBuf,
    /// The data directory, which the caller must remove.
    pub(super) data: PathBuf,
    /// Reserves the clone's ports while it runs.
    _ports: Ports,
}

impl Files {
    /// Uses the specified directory, or creates a temporary one.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or is not empty.
    pub(super) fn new(spec: &Spec) -> Result<Files> {
        let Some(path) = &spec.folder else {
            let made = tempfile::Builder::new().prefix("hansa-jepsen-").tempdir();
            let temporary = made.context("cannot create a temporary directory: name one")?;
            return Ok(Files {
                path: temporary.path().to_owned(),
                _temporary: Some(temporary),
            });
        };
        let refused = || format!("cannot use the directory {}", path.display());
        fs::create_dir_all(path).with_context(refused)?;
        if fs::read_dir(path).with_context(refused)?.next().is_some() {
            bail!("{} is not empty: choose another directory", path.display());
        }
        Ok(Files {
            path: fs::canonicalize(path).with_context(refused)?,
            _temporary: None,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// A node's settings file.
    pub(super) fn settings(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.toml"))
    }

    /// A node's log.
    pub(super) fn log(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.log"))
    }

    /// The file that sets a node's wall clock.
    pub(super) fn clock(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.clock"))
    }

    /// A node's data directory.
    pub(super) fn data(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The backing directory of a node's emulated disk.
    pub(super) fn backing(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}-disk"))
    }

    /// The directory for a saved copy of a node's data.
    pub(super) fn kept(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}-kept"))
    }

    /// Writes the topology and every node's settings.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub(super) fn write(
        &self,
        spec: &Spec,
        extras: &Extras,
        ports: &Ports,
        network: &Network,
    ) -> Result<()> {
        let mut topology = regions(spec, ports, extras.has_zones);
        let keyspaces = extras.keyspaces.clone();
        topology += &keyspaces.unwrap_or_else(|| workload_keyspaces(spec));
        write(&self.path.join("topology.toml"), &topology)?;
        if spec.encrypted {
            let key = self.path.join("store.key");
            fs::write(&key, rand::random::<[u8; 32]>())?;
            fs::set_permissions(key, fs::Permissions::from_mode(0o600))?;
        }
        for node in 0..spec.layout.nodes() {
            let name = spec.node_name(node);
            let text = settings(spec, node, &name, ports.of(node), |to| {
                network.dial(node, to)
            });
            write(&self.settings(&name), &text)?;
        }
        Ok(())
    }

    /// The directory that contains all certificates.
    pub(super) fn certs(&self) -> PathBuf {
        self.path.join("certs")
    }

    /// Makes certificates for the nodes of the topology, and for `root`.
    ///
    /// # Errors
    /// Returns the error output of `hansa certs` if it fails.
    pub(super) fn make_certs(&self, hansa: &Path) -> Result<()> {
        let topology = self.path.join("topology.toml");
        let create = [
            "create".as_ref(),
            "--topology".as_ref(),
            topology.as_os_str(),
        ];
        run_certs(hansa, &create, &self.certs())
    }

    /// Issues the certificates of a replacement cluster with the old CA, and installs them in place of the old ones.
    pub(super) fn replace_certs(&self, hansa: &Path) -> Result<()> {
        let (topology, old) = (self.path.join("topology.toml"), self.certs());
        let create = [
            "create".as_ref(),
            "--topology".as_ref(),
            topology.as_os_str(),
            "--ca-from".as_ref(),
            old.as_os_str(),
        ];
        let new = self.path.join("new-certs");
        run_certs(hansa, &create, &new)?;
        for entry in fs::read_dir(&new)?.collect::<Result<Vec<_>, _>>()? {
            fs::rename(entry.path(), old.join(entry.file_name()))?;
        }
        Ok(())
    }

    /// Renews all certificates.
    ///
    /// # Errors
    /// As [`Files::make_certs`].
    pub(super) fn renew_certs(&self, hansa: &Path) -> Result<()> {
        run_certs(hansa, &["renew".as_ref()], &self.certs())
    }

    /// Copies a node's data and writes settings for a second process on the copy: other ports, the same name, the
    /// same links to the others.
    ///
    /// # Errors
    /// When a file cannot be copied or written, or no port is left.
    pub(super) fn write_copy(
        &self,
        spec: &Spec,
        node: NodeIndex,
        network: &Network,
    ) -> Result<Copy> {
        let folder = format!("{}-copy", spec.node_name(node));
        let ports = network.ports_of_copy(node)?;
        let dial = |to| network.dial(node, to);
        let text = settings(spec, node, &folder, ports.of(0), dial);
        let copy = Copy {
            settings: self.settings(&folder),
            data: self.data(&folder),
            _ports: ports,
        };
        data::copy(&self.data(&spec.node_name(node)), &copy.data)?;
        write(&copy.settings, &text)?;
        Ok(copy)
    }

    /// Returns the log lines that report a panic, starting at the offset `from`. Advances `from` past the last complete
    /// line.
    pub(super) fn panics(&self, name: &str, from: &mut u64) -> Vec<String> {
        let mut bytes = Vec::new();
        let read = File::open(self.log(name)).and_then(|mut log| {
            log.seek(SeekFrom::Start(*from))?;
            log.read_to_end(&mut bytes)
        });
        // A node that was never started has no log.
        let whole = bytes.iter().rposition(|byte| *byte == b'\n');
        let (Ok(_), Some(end)) = (read, whole) else {
            return Vec::new();
        };
        *from += end as u64 + 1;
        let text = String::from_utf8_lossy(&bytes[..end]);
        let panics = text.lines().filter(|line| line.contains(" panicked at "));
        panics.map(str::to_owned).collect()
    }

    /// The last lines of a node's log, indented.
    pub(super) fn log_end(&self, name: &str) -> String {
        let text = fs::read_to_string(self.log(name)).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(LOG_LINES);
        lines[from..].iter().fold(String::new(), |mut out, line| {
            // Writing to a String does not fail, here and below.
            let _ = write!(out, "\n  {line}");
            out
        })
    }
}

fn run_certs(hansa: &Path, arguments: &[&OsStr], folder: &Path) -> Result<()> {
    let mut command = Command::new(hansa);
    let command = command.env_clear().arg("certs").args(arguments);
    let output = command.arg(folder).output();
    let output = output.with_context(|| format!("cannot run {}", hansa.display()))?;
    ensure!(
        output.status.success(),
        "no certificates: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// The topology file without its keyspaces. The names are generated, so they need no escaping.
fn regions(spec: &Spec, ports: &Ports, has_zones: bool) -> String {
    // A unique cluster ID makes nodes reject sessions of another run, instead of waiting for writes that will never
    // arrive.
    let cluster = format!("jepsen-{:08x}", rand::random::<u32>());
    let mut text = format!("cluster_id = \"{cluster}\"\nepoch = 1\n");
    for region in 0..spec.layout.regions {
        let _ = write!(
            text,
            "\n[[regions]]\nname = \"{}\"\n",
            spec.region_name(region)
        );
        for node in spec.layout.nodes_of(region) {
            let Addresses { client, peer, .. } = ports.of(node);
            let _ = write!(
                text,
                "\n[[regions.nodes]]\nname = \"{}\"\npeer_address = \"{peer}\"\nclient_address = \"{client}\"\n",
                spec.node_name(node)
            );
            if has_zones {
                let _ = writeln!(text, "zone = \"zone-{node}\"");
            }
        }
    }
    text
}

/// The keyspaces of the workloads, as topology file text.
fn workload_keyspaces(spec: &Spec) -> String {
    let mut text = String::new();
    for (name, value_type, _) in keyspaces::ALL {
        let replicas = spec.layout.nodes_per_region;
        let _ = write!(
            text,
            "\n[[keyspaces]]\nname = \"{name}\"\ntype = \"{value_type}\"\nreplicas = {replicas}\n"
        );
        if let Some(shards) = spec.shards {
            let _ = writeln!(text, "shards = {shards}");
        }
    }
    if spec.encrypted {
        let (name, replicas) = (Spec::PERSONAL, spec.layout.nodes_per_region);
        let _ = write!(
            text,
            "\n[[keyspaces]]\nname = \"people\"\ntype = \"keys\"\nreplicas = {replicas}\n\
             \n[[keyspaces]]\nname = \"{name}\"\ntype = \"register\"\nreplicas = {replicas}\nencrypted_by = \"people\"\n"
        );
    }
    text
}

/// Returns a node's settings. The node dials each peer through their link proxy, if there is one.
fn settings(
    spec: &Spec,
    node: NodeIndex,
    folder: &str,
    addresses: Addresses,
    dial: impl Fn(NodeIndex) -> Option<SocketAddr>,
) -> String {
    let Addresses {
        client,
        peer,
        metrics,
    } = addresses;
    let (name, engine) = (spec.node_name(node), &spec.engine);
    let certs = if spec.secure {
        "certs = \"certs\"\n"
    } else {
        ""
    };
    let keys = if spec.encrypted {
        "keys = \"file:store.key\"\n"
    } else {
        ""
    };
    let history = if spec.history {
        ""
    } else {
        "history = \"0s\"\n"
    };
    let mut text = format!(
        "node = \"{name}\"\ntopology = \"topology.toml\"\ndata_dir = \"{folder}\"\nlisten = \"{client}\"\n\
         peer_listen = \"{peer}\"\nmetrics_listen = \"{metrics}\"\nengine = \"{engine}\"\n{certs}{keys}{history}\n[dial]\n"
    );
    for to in (0..spec.layout.nodes()).filter(|to| *to != node) {
        if let Some(address) = dial(to) {
            let _ = writeln!(text, "{} = \"{address}\"", spec.node_name(to));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonempty_directory_is_rejected_and_kept_directory_remains() {
        let outer = tempfile::tempdir().unwrap();
        let mut spec = Spec::new(crate::one_node_per_region(1));
        spec.folder = Some(outer.path().join("kept"));
        let files = Files::new(&spec).unwrap();
        fs::write(files.log("a"), "one\ntwo\n").unwrap();
        assert_eq!(files.log_end("a"), "\n  one\n  two");
        let path = files.path().to_owned();
        drop(files);
        assert!(path.exists());
        let error = Files::new(&spec).unwrap_err().to_string();
        assert!(error.contains("not empty"), "{error}");
        spec.folder = None;
        let files = Files::new(&spec).unwrap();
        let path = files.path().to_owned();
        drop(files);
        assert!(!path.exists());
    }
}
