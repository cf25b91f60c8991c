//! `hansa config`: checks or prints a node's settings, and generates a commented settings file and monitoring
//! configuration.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::Subcommand;
use hansa_certs::files::Folder;
use hansa_node::cipher::fresh_secret;
use hansa_node::configuration::{fetched_file, initial_names};
use hansa_node::identity::{Identity, IdentityError};
use hansa_node::settings::{
    FIELDS, Join, KEYS_TYPE, NODE_EXAMPLE, Origin, Partial, Settings, TOPOLOGY_EXAMPLE,
};
use serde_json::json;

use super::join::Joiner;
use super::monitoring;
use super::node_args::NodeArgs;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::hint::invocation;
use crate::terminal::output::{Output, OutputOptions, bytes, note};

#[derive(Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Validate a node's settings; exits with code 2 if any is invalid
    #[command(after_help = "Example:\n  hansa config check --config /etc/hansa/node.toml")]
    Check(NodeArgs),
    /// Print a node's effective settings and the source of each value
    #[command(after_help = "Example:\n  hansa config show --config node.toml --engine sled")]
    Show(NodeArgs),
    /// Print alerting rules for Prometheus
    #[command(after_help = "Example:\n  hansa config alerts > /etc/prometheus/hansa-alerts.yaml")]
    Alerts,
    /// Print a Grafana dashboard that covers every node metric
    #[command(after_help = "Example:\n  hansa config dashboard > hansa.json")]
    Dashboard,
    /// Print the JSON Schema of the output that commands produce with -o json
    #[command(after_help = "\
The schema of each command is listed in `$defs` under the command's name, such as `kv get`. The `error` entry \
describes the object that a failed command prints to standard error.

Example:
  hansa config schema > hansa-output.schema.json")]
    Schema,
    /// Write node.toml and topology.toml templates that explain every setting
    #[command(after_help = "Examples:\n  hansa config init .\n  hansa config init --print")]
    Init {
        /// Directory to write the files into; existing files are not overwritten
        #[arg(default_value = ".")]
        directory: PathBuf,
        /// Print the templates instead of writing files
        #[arg(long)]
        print: bool,
    },
}

/// Merges the settings: flags override the environment, then the file, then the defaults. With `--join URL`, the returned settings have
/// an empty *topology* (the list of regions, nodes and keyspaces), because the node fetches its topology from the cluster later.
pub(crate) fn load(sources: [Partial; 3]) -> Result<Settings, Failure> {
    let [flags, environment, file] = sources.clone();
    let joining = Settings::load_joining(flags, environment, file).map_err(wrong)?;
    let [flags, environment, file] = sources;
    joining.map_or_else(
        || Settings::load(flags, environment, file).map_err(wrong),
        Ok,
    )
}

/// Converts a settings error to a command failure.
pub(crate) fn wrong(error: impl Display) -> Failure {
    Failure::local(error.to_string())
}

/// Reads the settings from the flags, the environment and the file, in this order.
pub(crate) fn sources(args: &NodeArgs) -> Result<[Partial; 3], Failure> {
    let flags = Partial::flags(args.flags()).map_err(wrong)?;
    // A variable that is not valid Unicode cannot be a Hansa setting.
    let text = |value: OsString| Some(value.into_string().ok()?.trim().to_owned());
    let variables = std::env::vars_os();
    let variables =
        variables.filter_map(|(name, value)| Some((name.into_string().ok()?, text(value)?)));
    let environment = Partial::environment(variables);
    let file = match &args.config {
        Some(path) => Partial::file(path).map_err(wrong)?,
        None => Partial::default(),
    };
    Ok([flags, environment, file])
}

/// Checks that peers would accept the node's certificate now, if the node has one.
pub(crate) fn check_certs(settings: &Settings) -> Result<(), Failure> {
    let Some(dir) = &settings.certs else {
        return Ok(());
    };
    // A node that joins by URL has an empty cluster ID until it fetches the topology, so the certificate's cluster ID is not checked
    // for it.
    let cluster = Some(settings.topology.cluster_id.as_str()).filter(|it| !it.is_empty());
    let folder = Folder::read(dir, Some(&settings.node)).map_err(wrong)?;
    let now = SystemTime::now();
    let verified = folder.identity().map_or(Ok(()), |identity| {
        let validity = identity.chain().verify_node(&settings.node, cluster, now)?;
        validity.check(now)
    });
    verified.map_err(wrong)
}

/// Checks that the *key provider* (the file or command that wraps the node's data encryption keys) works. Also checks that each
/// keyspace of type `keys` has enough replicas to survive the loss of a disk. Such a keyspace stores the encryption keys of other
/// keyspaces' values, and is not in ordinary backups.
fn check_keys(settings: &Settings) -> Result<(), Failure> {
    let keys = settings
        .topology
        .keyspaces
        .iter()
        .filter(|it| it.value_type == KEYS_TYPE);
    let few = keys
        .filter(|it| it.regions.len() < 2 && it.replicas < 3)
        .map(|it| {
            format!(
                "topology, keyspace {}: too few replicas for a keyspace of type keys. Its keys \
                 are not in ordinary backups, so losing its disks would erase all data subjects; give it \
                 at least two regions (three are recommended), or at least three replicas",
                it.name
            )
        });
    let away = settings
        .keys
        .as_ref()
        .and_then(|it| it.wrap(&fresh_secret()).err());
    fail_if_any(few.chain(away.map(|it| it.to_string())).collect())
}

pub(crate) fn run(
    printing: OutputOptions,
    command: ConfigCommand,
    root_command: fn() -> clap::Command,
) -> Result<Code, Failure> {
    let output = Output::new(printing.format);
    match command {
        ConfigCommand::Check(args) => {
            let settings = &load(sources(&args)?)?;
            check_variables(&root_command())?;
            if let Join::Url(url) = &settings.join {
                return check_joining(output, url, settings);
            }
            check_addresses(settings)?;
            check_data(settings)?;
            check_certs(settings)?;
            check_keys(settings)?;
            let topology = &settings.topology;
            if let Some(region) = settings.region.as_ref().filter(|it| !it.is_empty()) {
                output.remark(&format!(
                    "warning: region: the node ignores `{region}`, because this setting applies only to a node that joins by URL; \
                     remove it, or set `join` to the URL of a running node"
                ));
            }
            let line = match &settings.hub {
                Some(hub) => format!(
                    "ok: node {} is an edge site of {}; the hub was not contacted\n",
                    settings.node,
                    hub.urls.join(", ")
                ),
                None => format!(
                    "ok: node {} of cluster {}, {}, {}\n",
                    settings.node,
                    topology.cluster_id,
                    counted(topology.regions.len(), "region"),
                    counted(topology.keyspaces.len(), "keyspace")
                ),
            };
            match output.is_json() {
                true => output.json(&json!({"ok": true, "node": settings.node}))?,
                false => output.value(line.as_bytes())?,
            }
        }
        ConfigCommand::Show(args) => show(output, sources(&args)?)?,
        ConfigCommand::Alerts => bytes(monitoring::alerts().as_bytes())?,
        ConfigCommand::Dashboard => bytes(monitoring::dashboard().as_bytes())?,
        ConfigCommand::Schema => bytes(include_bytes!("../../schema.json"))?,
        ConfigCommand::Init { print: true, .. } => {
            bytes(
                format!("# node.toml\n{NODE_EXAMPLE}\n# topology.toml\n{TOPOLOGY_EXAMPLE}")
                    .as_bytes(),
            )?;
        }
        ConfigCommand::Init { directory, .. } => init(output, &directory)?,
    }
    Ok(Code::Ok)
}

fn counted(count: usize, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}

/// Reports a join URL with an unsupported scheme. A node that has already fetched its topology starts despite such a URL, so the
/// problem is an error only if the node has certainly not fetched it.
fn check_join_scheme(output: Output, url: &str, settings: &Settings) -> Result<(), Failure> {
    let is_supported = |scheme: &str| scheme == "https" || scheme.eq_ignore_ascii_case("http");
    if url
        .split_once("://")
        .is_none_or(|(scheme, _)| is_supported(scheme))
    {
        return Ok(());
    }
    let problem = format!(
        "join: `{url}` has an unsupported scheme; use http://host:port, or https://host:port with certificates"
    );
    if matches!(fetched_file(&settings.data_dir).try_exists(), Ok(false)) {
        return Err(Failure::local(problem));
    }
    output.remark(&format!("warning: {problem}"));
    Ok(())
}

/// Runs the checks that do not need the topology, which a joining node fetches from the cluster.
fn check_joining(output: Output, url: &str, settings: &Settings) -> Result<Code, Failure> {
    check_join_scheme(output, url, settings)?;
    Joiner::new(url, settings)?;
    check_certs(settings)?;
    check_keys(settings)?;
    let (node, json) = (&settings.node, json!({"ok": true, "node": settings.node}));
    let line = format!(
        "ok: node {node} is configured to join through {url}; the topology and the data directory \
         were not checked\n"
    );
    output.either(&json, &line)?;
    Ok(Code::Ok)
}

/// Reports `HANSA_` variables that nothing reads. They are usually misspelled.
fn check_variables(root_command: &clap::Command) -> Result<(), Failure> {
    let mut known: BTreeSet<String> = FIELDS.map(|field| field.environment.to_owned()).into();
    known.extend(
        [
            "HANSA_ENDPOINTS",
            "HANSA_CONTEXTS",
            "HANSA_USER",
            "HANSA_TOKEN",
        ]
        .map(str::to_owned),
    );
    if cfg!(feature = "mutants") {
        known.insert("HANSA_MUTANT".to_owned());
    }
    variables_of(root_command, &mut known);
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let ours = |name: &String| name.starts_with("HANSA_") && !is_kubernetes_service_variable(name);
    let unknown = names.filter(|name| ours(name) && !known.contains(name));
    let wrong: Vec<String> = unknown
        .map(|name| {
            let near = known
                .iter()
                .max_by(|a, b| likeness(&name, a).total_cmp(&likeness(&name, b)));
            let near = near.map_or("", String::as_str);
            format!("unknown environment variable {name}; did you mean {near}?")
        })
        .collect();
    fail_if_any(wrong)
}

fn likeness(name: &str, other: &str) -> f64 {
    strsim::jaro(name, other)
}

/// Collects the environment variables that a command or its subcommands read.
fn variables_of(command: &clap::Command, found: &mut BTreeSet<String>) {
    let read = command
        .get_arguments()
        .filter_map(|arg| arg.get_env()?.to_str());
    found.extend(read.map(str::to_owned));
    for one in command.get_subcommands() {
        variables_of(one, found);
    }
}

/// Whether Kubernetes set this variable to describe a service, as with HANSA_SERVICE_HOST or HANSA_PORT_7101_TCP_ADDR.
fn is_kubernetes_service_variable(name: &str) -> bool {
    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT")
        || name.contains("_TCP")
}

/// Reports IPv6 addresses without brackets. Peers cannot dial them, because the last group is indistinguishable from a port.
fn check_addresses(settings: &Settings) -> Result<(), Failure> {
    let of_nodes = settings.topology.nodes().flat_map(|(_, node)| {
        let peer = (
            format!("topology, node {}, peer_address", node.name),
            &node.peer_address,
        );
        let client = (
            format!("topology, node {}, client_address", node.name),
            &node.client_address,
        );
        [peer, client]
    });
    let dialled = settings
        .dial
        .iter()
        .map(|(name, address)| (format!("dial.{name}"), address));
    let wrong = of_nodes.chain(dialled).filter_map(|(place, address)| {
        let (host, port) = address.rsplit_once(':')?;
        let is_bare = host.contains(':') && !host.starts_with('[');
        is_bare.then(|| {
            format!(
                "{place}: the IPv6 address in `{address}` must be enclosed in brackets; write \
                 [{host}]:{port}"
            )
        })
    });
    fail_if_any(wrong.collect())
}

/// Fails with all the problems, if there are any.
fn fail_if_any(wrong: Vec<String>) -> Result<(), Failure> {
    match wrong.is_empty() {
        true => Ok(()),
        false => Err(Failure::local(wrong.join("\n"))),
    }
}

/// Checks that the data directory belongs to this node, as the node does at startup.
fn check_data(settings: &Settings) -> Result<(), Failure> {
    let wrong = |error: String| Failure::local(error);
    let dir = &settings.data_dir;
    let found = match Identity::read(&dir.join("identity")) {
        // An unreadable directory is not an error, because the node often runs as a different user than this command. The node repeats
        // the check at startup.
        Err(IdentityError::Io { path, source, .. }) => {
            note(format!(
                "note: the data directory was not checked: cannot read {}: {source}",
                path.display()
            ));
            return Ok(());
        }
        found => found.map_err(|error| wrong(error.to_string()))?,
    };
    let Some(mut identity) = found else {
        return Ok(());
    };
    let names = initial_names(settings).map_err(|error| wrong(error.to_string()))?;
    let fits = identity
        .check(dir, names.cluster_id(), &settings.node)
        .and_then(|()| identity.take_layout(dir, names.layout()));
    fits.map_err(|error| wrong(error.to_string()))
}

/// A setting's name, its value, and the source of that value: a flag, the environment, the file or the default.
type SettingWithOrigin = (&'static str, String, Origin);

fn show(output: Output, sources: [Partial; 3]) -> Result<(), Failure> {
    load(sources.clone())?;
    let [flags, environment, file] = sources;
    let origins = Partial::merge(flags, environment, file).origins();
    if output.is_json() {
        let one = |(name, text, origin): &SettingWithOrigin| json!({"setting": name, "value": text, "origin": origin.to_string()});
        let all: Vec<_> = origins.iter().map(one).collect();
        return output.json(&json!({"settings": all}));
    }
    let row = |(name, text, origin): &SettingWithOrigin| {
        vec![(*name).to_owned(), text.clone(), origin.to_string()]
    };
    let rows: Vec<_> = origins.iter().map(row).collect();
    output.rows(&["setting", "value", "origin"], &rows)
}

/// Writes both files, or neither if one of them already exists.
fn init(output: Output, directory: &Path) -> Result<(), Failure> {
    let failed =
        |path: &Path, error: std::io::Error| Failure::local(format!("{}: {error}", path.display()));
    std::fs::create_dir_all(directory).map_err(|error| failed(directory, error))?;
    let files = [
        ("node.toml", NODE_EXAMPLE),
        ("topology.toml", TOPOLOGY_EXAMPLE),
    ];
    if let Some((name, _)) = files.iter().find(|(name, _)| directory.join(name).exists()) {
        let path = directory.join(name);
        let advice = "already exists; use a different directory, or use --print to print the examples \
             instead";
        return Err(Failure::local(format!("{} {advice}", path.display())));
    }
    for (name, text) in files {
        let path = directory.join(name);
        let mut options = OpenOptions::new();
        let file = options.write(true).create_new(true).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes()))
            .map_err(|error| failed(&path, error))?;
    }
    let node = directory.join("node.toml");
    let text = format!(
        "wrote {} and {}\nnext: edit both files, then run `{} config check --config {}`\n",
        node.display(),
        directory.join("topology.toml").display(),
        invocation(),
        node.display()
    );
    output.value(text.as_bytes()).map_err(Failure::afterwards)
}
