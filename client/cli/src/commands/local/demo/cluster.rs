//! Starts and stops the demo's nodes, clients and *links*, which are the TCP proxies that delay the traffic between
//! regions.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_client::Client;
use hansa_node::settings::Settings;
use tokio::time::Instant;

use super::DemoArgs;
use super::dataset;
use super::files::Files;
use super::launcher::Launcher;
use super::links::{self, Links};
use super::ports::Ports;
use super::ready::{self, Nodes};
use super::secure;
use super::shape::{REGIONS, Shape, site_home};
use super::sites;

/// The demo's running links, nodes and clients.
pub(crate) struct Cluster {
    pub(crate) shape: Shape,
    pub(crate) ports: Ports,
    pub(crate) nodes: Nodes,
    pub(crate) files: Files,
    pub(crate) links: Arc<Links>,
    pub(crate) launcher: Launcher,
    /// One client per region. These clients do not fail over to other regions.
    pub(crate) clients: Vec<Client>,
    /// Time from the start until all links were up and all nodes counted toward quorums.
    pub(crate) ready_after: Duration,
}

/// Opens the `--data-dir`, which must have been created with the same options, or creates a temporary directory.
fn open_files(args: &DemoArgs, shape: &Shape) -> Result<Files> {
    let Some(path) = &args.data_dir else {
        return Files::temporary("demo");
    };
    let secure = if args.secure { " --secure" } else { "" };
    let sites = match args.sites {
        0 => String::new(),
        count => format!(" --sites {count}"),
    };
    let options = format!(
        "--nodes-per-region {} --engine {}{secure}{sites}",
        shape.nodes_per_region, args.engine
    );
    Files::kept("demo", path, &options)
}

impl Cluster {
    /// Starts the links and nodes, and waits until the cluster is ready. Returns `None` if `stop` completes first. After an error
    /// or a stop, nothing is left running.
    ///
    /// # Errors
    /// If a port is in use, a directory cannot be used, or a node does not become ready.
    pub(crate) async fn start(
        args: &DemoArgs,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Cluster>> {
        let started = Instant::now();
        let shape = Shape::new(args.nodes_per_region, &args.rtt);
        let ports = Ports::new(args.port_base, shape.nodes(), links::count(&shape))?;
        let ports = ports.with_sites(args.sites)?;
        ports.check_free()?;
        let ports = if args.smoke || args.bench_strong {
            ports
        } else {
            ports.with_dynamodb()
        };
        let site_keyspaces = match args.sites {
            0 => &[][..],
            _ => &sites::KEYSPACES[..],
        };
        let files = open_files(args, &shape)?;
        let plan = links::plan(&shape, ports);
        files.write_settings(&shape, ports, &plan, args, site_keyspaces)?;
        let nodes = Nodes {
            ports,
            certs: args
                .secure
                .then(|| secure::prepare(files.path()))
                .transpose()?,
        };
        check_settings(&shape, &files)?;
        let mut links = Links::start(&shape, &plan).await?;
        for site in 0..ports.sites() {
            let hub = ports.client(site_home(site));
            links.add_site(ports.site_link(site), hub).await?;
        }
        let links = Arc::new(links);
        let mut launcher = Launcher::start(&shape, &files)?;
        let started_up = async {
            ready::wait(&shape, &nodes, &files, &mut launcher).await?;
            if let Some(root) = &nodes.certs {
                secure::apply_rules((0..shape.nodes()).map(|it| nodes.url(it)), root).await?;
            }
            let clients = clients(&shape, &nodes).await?;
            if args.sites > 0 {
                sites::start(args, &shape, &nodes, &files, &clients[0], &mut launcher).await?;
            }
            anyhow::Ok(Some(clients))
        };
        let clients = tokio::select! {
            clients = started_up => clients,
            () = stop => Ok(None),
        };
        match clients {
            Ok(Some(clients)) => Ok(Some(Cluster {
                shape,
                ports,
                nodes,
                files,
                links,
                launcher,
                clients,
                ready_after: started.elapsed(),
            })),
            other => {
                launcher.stop().await;
                other.map(|_| None)
            }
        }
    }

    /// Loads the data set, unless an earlier run has already loaded it into the same `--data-dir`. Returns the number of lines loaded.
    ///
    /// # Errors
    /// When a write fails.
    pub(crate) async fn load(&self) -> Result<usize> {
        if self.files.is_loaded() {
            return Ok(0);
        }
        let lines = dataset::load(&self.clients, self.files.is_kept()).await?;
        self.files.set_loaded()?;
        Ok(lines)
    }

    /// Stops everything, and waits until all processes have exited. Returns the names of the nodes that had to be killed.
    pub(crate) async fn stop(self) -> Vec<String> {
        // Drop the clients first, because a stopping node waits for open streams.
        drop(self.clients);
        let killed = self.launcher.stop().await;
        if let Some(links) = Arc::into_inner(self.links) {
            links.shutdown().await;
        }
        killed
    }
}

/// Validates the settings files with the node's own checks, before a child process fails on them.
fn check_settings(shape: &Shape, files: &Files) -> Result<()> {
    use hansa_node::settings::Partial;
    let name = shape.node_name(0);
    let checked = Partial::file(&files.settings(&name))
        .and_then(|file| Settings::load(Partial::default(), Partial::default(), file));
    checked
        .map(drop)
        .context("the node settings generated by the demo are invalid")
}

async fn clients(shape: &Shape, nodes: &Nodes) -> Result<Vec<Client>> {
    let mut clients = Vec::with_capacity(REGIONS.len());
    for (region, name) in REGIONS.into_iter().enumerate() {
        let mut builder = Client::builder().region(name).stay_in_region();
        if let Some(certs) = &nodes.certs {
            builder = builder.certs(certs.clone());
        }
        for node in shape.nodes_of(region) {
            builder = builder.endpoint(name, nodes.url(node));
        }
        clients.push(builder.build().await?);
    }
    Ok(clients)
}
