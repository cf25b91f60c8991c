//! The settings, data and logs of the demo's nodes, stored in a temporary directory or in a directory that is kept.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use tempfile::TempDir;

use super::links::PlannedLink;
use super::ports::Ports;
use super::secure::{self, CERTS};
use super::shape::{REGIONS, Shape};
use super::{DemoArgs, dynamodb};

/// The keyspaces of the sample data, and their types.
const KEYSPACES: [(&str, &str); 4] = [
    ("carts", "set"),
    ("stock", "counter"),
    ("profiles", "register"),
    ("counters", "counter"),
];

/// An empty keyspace for each value type that the sample data does not use. They come last in the topology file, because a reused
/// `--data-dir` may have been created without them, and a node with existing data accepts new keyspaces only at the end of the list.
const EMPTY_KEYSPACES: [(&str, &str); 5] = [
    ("tickets", "quota"),
    ("customers", "map"),
    ("notes", "multi"),
    ("visitors", "distinct"),
    ("shipments", "bundle"),
];

/// The shards of each empty keyspace. Few shards keep the demo's startup and background work small.
const EMPTY_KEYSPACE_SHARDS: u16 = 8;

/// A marker file that exists once the data set is loaded.
const LOADED: &str = "dataset-loaded";

/// The directory of one run of `hansa demo` or `hansa dev`.
#[derive(Debug)]
pub(crate) struct Files {
    /// The command that owns the directory: `demo` or `dev`.
    command: &'static str,
    path: PathBuf,
    /// Dropping this deletes the directory and its contents.
    temporary: Option<TempDir>,
}

impl Files {
    /// A new temporary directory, removed at the end.
    ///
    /// # Errors
    /// If the directory cannot be created.
    pub(crate) fn temporary(command: &'static str) -> Result<Files> {
        let prefix = format!("hansa-{command}-");
        let made = tempfile::Builder::new().prefix(&prefix).tempdir();
        let temporary = made
            .context("cannot create a temporary directory; specify a directory with --data-dir")?;
        Ok(Files {
            command,
            path: temporary.path().to_owned(),
            temporary: Some(temporary),
        })
    }

    /// A directory that is kept and reused by later runs.
    ///
    /// # Errors
    /// If the directory cannot be created, or was created by another command or with other `options`.
    pub(crate) fn kept(command: &'static str, path: &Path, options: &str) -> Result<Files> {
        let refused = || format!("cannot use --data-dir {}", path.display());
        fs::create_dir_all(path).with_context(refused)?;
        let path = fs::canonicalize(path).with_context(refused)?;
        let note = path.join(format!("{command}.txt"));
        match fs::read_to_string(&note) {
            Ok(before) if before.trim() == options => {}
            Ok(before) => bail!(
                "--data-dir {} was created by `hansa {command}` with `{}`; use the same options, or use a \
                 different directory",
                path.display(),
                before.trim()
            ),
            Err(_) if fs::read_dir(&path).with_context(refused)?.next().is_some() => bail!(
                "--data-dir {} is not empty and was not created by `hansa {command}`; use an empty or new \
                 directory",
                path.display()
            ),
            Err(_) => fs::write(&note, format!("{options}\n")).with_context(refused)?,
        }
        Ok(Files {
            command,
            path,
            temporary: None,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Prevents a temporary directory from being deleted.
    pub(crate) fn keep(&mut self) {
        if let Some(temporary) = self.temporary.take() {
            self.path = temporary.keep();
        }
    }

    /// Whether an earlier demo may have written here.
    pub(crate) fn is_kept(&self) -> bool {
        self.temporary.is_none()
    }

    /// The cluster ID. Each temporary directory gets a new ID, so that nodes reject a client's saved session from an earlier run.
    /// Otherwise, that session's reads would wait for writes that no longer exist.
    pub(crate) fn cluster(&self) -> String {
        match self.is_kept() {
            true => self.command.to_owned(),
            false => format!("{}-{:08x}", self.command, rand::random::<u32>()),
        }
    }

    /// Whether the data set was loaded completely.
    pub(crate) fn is_loaded(&self) -> bool {
        self.path.join(LOADED).exists()
    }

    /// Records that the data set was loaded completely.
    ///
    /// # Errors
    /// If the marker file cannot be written.
    pub(crate) fn set_loaded(&self) -> Result<()> {
        fs::write(self.path.join(LOADED), "").context("cannot write to the data directory")
    }

    /// A node's settings file.
    pub(crate) fn settings(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.toml"))
    }

    /// A node's log.
    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.log"))
    }

    /// Writes the topology and every node's settings. `more_keyspaces` has the names and types of further keyspaces.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub(crate) fn write_settings(
        &self,
        shape: &Shape,
        ports: Ports,
        plan: &[PlannedLink],
        args: &DemoArgs,
        more_keyspaces: &[(&str, &str)],
    ) -> Result<()> {
        let write = |path: PathBuf, text: String| {
            let failed = || format!("cannot write {}", path.display());
            fs::write(&path, text).with_context(failed)
        };
        let mut topology = topology(shape, ports, &self.cluster());
        for keyspace in secure::KEYSPACES.iter().filter(|_| args.secure) {
            let _ = write!(
                topology,
                "\n[[keyspaces]]\n{keyspace}\nreplicas = {}\n",
                shape.nodes_per_region
            );
        }
        for (name, value_type) in EMPTY_KEYSPACES.iter().chain(more_keyspaces) {
            topology += &keyspace(shape, name, value_type);
            let _ = writeln!(topology, "shards = {EMPTY_KEYSPACE_SHARDS}");
        }
        topology += &dynamodb::keyspaces(shape.nodes_per_region);
        write(self.path.join("topology.toml"), topology)?;
        for node in 0..shape.nodes() {
            let text = settings(shape, ports, plan, args, node);
            write(self.settings(&shape.node_name(node)), text)?;
        }
        Ok(())
    }

    /// The certificate directory of a secure demo.
    pub(crate) fn certs(&self) -> PathBuf {
        self.path.join(CERTS)
    }

    /// The last lines of a node's log, indented; for errors.
    pub(crate) fn log_end(&self, name: &str) -> String {
        const LINES: usize = 8;
        let text = fs::read_to_string(self.log(name)).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(LINES);
        lines[from..].iter().fold(String::new(), |mut out, line| {
            let _ = write!(out, "\n  {line}");
            out
        })
    }
}

/// The text of the topology file. The region, node and keyspace names are built from constants, so they need no TOML escaping.
fn topology(shape: &Shape, ports: Ports, cluster: &str) -> String {
    let mut text = format!("# Written by `hansa demo`.\ncluster_id = \"{cluster}\"\nepoch = 1\n");
    // Writing to a String does not fail, here and below.
    for (region, name) in REGIONS.iter().enumerate() {
        let _ = write!(text, "\n[[regions]]\nname = \"{name}\"\n");
        for node in shape.nodes_of(region) {
            let name = shape.node_name(node);
            let (peer, client) = (ports.peer(node), ports.client(node));
            let _ = write!(
                text,
                "\n[[regions.nodes]]\nname = \"{name}\"\npeer_address = \"{peer}\"\nclient_address = \"{client}\"\n"
            );
        }
    }
    for (name, value_type) in KEYSPACES {
        text += &keyspace(shape, name, value_type);
    }
    text
}

/// The TOML table that defines a keyspace with a replica on every node.
fn keyspace(shape: &Shape, name: &str, value_type: &str) -> String {
    let replicas = shape.nodes_per_region;
    format!("\n[[keyspaces]]\nname = \"{name}\"\ntype = \"{value_type}\"\nreplicas = {replicas}\n")
}

/// The cache size of each node. All nodes share one machine, so the default would be too large.
const CACHE: &str = "16MiB";

/// The text of one node's settings file. Its `[dial]` table routes the node's connections to other regions through the proxies in
/// `plan`, which add the simulated latency.
fn settings(
    shape: &Shape,
    ports: Ports,
    plan: &[PlannedLink],
    args: &DemoArgs,
    node: usize,
) -> String {
    let name = shape.node_name(node);
    let (client, peer, metrics) = (ports.client(node), ports.peer(node), ports.metrics(node));
    let engine = &args.engine;
    let dynamodb = ports
        .dynamodb(node)
        .map_or("off".to_owned(), |it| it.to_string());
    let (certs, keys) = match args.secure {
        true => (
            CERTS,
            format!("file:{}.key", REGIONS[shape.region_of(node)]),
        ),
        false => ("off", "off".to_owned()),
    };
    let mut text = format!(
        "# Written by `hansa demo`.\nnode = \"{name}\"\ntopology = \"topology.toml\"\n\
         data_dir = \"{name}\"\nlisten = \"{client}\"\npeer_listen = \"{peer}\"\n\
         metrics_listen = \"{metrics}\"\nengine = \"{engine}\"\ncache = \"{CACHE}\"\n\
         certs = \"{certs}\"\nkeys = \"{keys}\"\ndynamodb_listen = \"{dynamodb}\"\n\n[dial]\n"
    );
    for link in plan.iter().filter(|link| link.from == node) {
        let _ = writeln!(text, "{} = \"{}\"", shape.node_name(link.to), link.listen);
    }
    text
}

#[cfg(test)]
mod tests {
    use hansa_node::settings::{Partial, Settings, StorageSettings, TopologySpec};

    use super::super::links;
    use super::super::ports::BASE_DEFAULT;
    use super::*;

    #[test]
    fn generated_settings_are_valid_and_use_proxies_only_for_other_regions() {
        let shape = Shape::new(2, &[]);
        let ports = Ports::new(BASE_DEFAULT, shape.nodes(), links::count(&shape)).unwrap();
        let plan = links::plan(&shape, ports);
        let files = Files::temporary("demo").unwrap();
        let args = super::super::tests::parse(&["--engine", "memory"]).unwrap();
        files
            .write_settings(&shape, ports, &plan, &args, &[])
            .unwrap();
        for node in 0..shape.nodes() {
            let name = shape.node_name(node);
            let file = Partial::file(&files.settings(&name)).unwrap();
            let storage =
                StorageSettings::load(Partial::default(), Partial::default(), file.clone());
            assert_eq!(storage.unwrap().cache_bytes, 16 << 20);
            let loaded = Settings::load(Partial::default(), Partial::default(), file).unwrap();
            assert_eq!(loaded.listen, ports.client(node));
            assert_eq!(loaded.dial.len(), 4, "the nodes of two regions");
            let own = shape.nodes_of(shape.region_of(node));
            for neighbour in own.map(|node| shape.node_name(node)) {
                assert!(!loaded.dial.contains_key(&neighbour));
            }
        }
    }

    #[test]
    fn the_demo_has_a_keyspace_of_every_type_and_lists_the_empty_keyspaces_last() {
        let shape = Shape::new(1, &[]);
        let ports = Ports::new(BASE_DEFAULT, shape.nodes(), links::count(&shape)).unwrap();
        let files = Files::temporary("demo").unwrap();
        let args = super::super::tests::parse(&["--secure"]).unwrap();
        files
            .write_settings(&shape, ports, &[], &args, &[])
            .unwrap();
        let path = files.path().join("topology.toml");
        let spec = TopologySpec::from_text(&path, &fs::read_to_string(&path).unwrap()).unwrap();
        let keyspaces = &spec.topology.keyspaces;
        for value_type in [
            "register", "counter", "quota", "set", "distinct", "multi", "map", "bundle",
        ] {
            assert!(
                keyspaces.iter().any(|it| it.value_type == value_type),
                "{value_type}"
            );
        }
        assert_eq!(keyspaces[KEYSPACES.len()].name, "profiles-de");
    }

    #[test]
    fn a_reused_data_directory_rejects_different_options() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kept");
        for _ in 0..2 {
            assert!(
                Files::kept("demo", &path, "--engine fjall")
                    .unwrap()
                    .is_kept()
            );
        }
        let error = Files::kept("demo", &path, "--engine sled")
            .unwrap_err()
            .to_string();
        assert!(error.contains("--engine fjall"), "{error}");
        fs::write(folder.path().join("mine"), "").unwrap();
        let error = Files::kept("demo", folder.path(), "--engine fjall").unwrap_err();
        assert!(
            error.to_string().contains("not created by `hansa demo`"),
            "{error}"
        );
    }

    #[test]
    fn a_temporary_directory_is_deleted_unless_it_is_kept() {
        let files = Files::temporary("demo").unwrap();
        let path = files.path().to_owned();
        drop(files);
        assert!(!path.exists());
        let mut files = Files::temporary("demo").unwrap();
        files.keep();
        let path = files.path().to_owned();
        drop(files);
        assert!(path.exists());
        fs::remove_dir_all(path).unwrap();
    }
}
