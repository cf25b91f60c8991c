//! The command line.

mod admin;
mod backup;
mod certs;
mod changes;
mod consumer;
mod differences;
mod groups;
mod import;
mod kv;
mod places;
#[cfg(test)]
mod reference;
mod security;
mod wan;
mod wanted;
mod watching;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;

use crate::exit::EXIT_CODES;
use crate::output::Format;
use crate::text::Encoding;

pub(crate) use admin::{AdminCommand, Direction, EvictArgs, LinkArgs, ReadmitArgs, RecoverArgs};
pub(crate) use backup::{BackupCommand, CreateArgs, RestoreArgs};
pub(crate) use certs::CertsCommand;
pub(crate) use changes::{ChangeLevel, ChangesArgs, Following, WatchArgs};
pub(crate) use consumer::{AudienceCommand, ConsumerCommand, NewConsumer};
pub(crate) use differences::{ConflictsCommand, RepairCommand};
pub(crate) use import::{Cells, ImportArgs, TableArgs};
pub(crate) use kv::{
    Again, AtomicArgs, ElementArgs, FieldKind, KeyArgs, KvCommand, Switch, ValueArgs,
};
pub(crate) use places::{
    ApplyTopologyArgs, ContextCommand, KeyspaceCommand, NodeCommand, RegionCommand, TopologyArgs,
    TopologyCommand, WantedTopology,
};
pub(crate) use security::{
    AccessCommand, Asking, AuditCommand, EraseArgs, KeysCommand, ResidencyCommand, TestArgs,
};
pub(crate) use wan::{Distance, WanArgs};
pub(crate) use wanted::Wanted;
pub(crate) use watching::{
    CheckArgs, CheckFormat, DebugArgs, LatencyArgs, TopArgs, TuneArgs, TuneCommand, WhatIf,
};

use wanted::wanted;

/// The ports of `demo`: what is asked when nobody names an endpoint.
pub(crate) const ENDPOINTS_DEFAULT: &str = "us-east=127.0.0.1:7101,\
eu-central=127.0.0.1:7102,ap-northeast=127.0.0.1:7103";

/// Where `demo` takes orders.
pub(crate) const DEMO_ADMIN_DEFAULT: &str = "http://127.0.0.1:7100";

/// The help heading of the options that select a cluster and authenticate to it.
const CONNECTION: &str = "Connection options";

/// The text that follows the options in `hansa --help`.
const ROOT_HELP: &str = "\
Add --help to any command to see its options and examples.

Examples:
  hansa demo
  hansa status
  hansa kv put profiles ada Lyon --level strong";

/// Hansa is a geo-distributed key-value database with three consistency levels, chosen per request.
#[derive(Parser, Debug)]
#[command(
    name = "hansa",
    version = crate::version::text(),
    after_help = format!("{ROOT_HELP}\n\n{EXIT_CODES}"),
    max_term_width = 100
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// How to print; of every command that prints an answer.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Printing {
    /// Output format [default: a table on a terminal, plain text otherwise]
    #[arg(short = 'o', long = "output", id = "output", global = true, value_enum)]
    pub(crate) format: Option<Format>,
}

/// How long to wait; of every command that asks a node or a demo.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// Timeout for each request, such as 500ms, 5s or 1m; the maximum is 60s
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        value_parser = duration,
        default_value = "5s",
        env = "HANSA_TIMEOUT",
        help_heading = CONNECTION
    )]
    pub(crate) timeout: Duration,
}

/// Whom to ask; of every command that asks nodes.
#[derive(Args, Clone, Debug)]
pub(crate) struct Reach {
    /// Client address of a node, optionally preceded by its region. Repeat the option or separate addresses with commas
    /// [env: HANSA_ENDPOINTS] [default: the current context, or the ports of `hansa demo`]
    // Filled in by `context::settle`.
    #[arg(
        long = "endpoint",
        global = true,
        value_name = "[REGION=]URL",
        value_delimiter = ',',
        help_heading = CONNECTION
    )]
    pub(crate) endpoints: Vec<String>,
    /// Connect to the cluster that was saved under this name with `hansa context set`
    #[arg(long, global = true, value_name = "CONTEXT", value_parser = word, env = "HANSA_CONTEXT", help_heading = CONNECTION)]
    pub(crate) cluster: Option<String>,
    /// Directory that contains ca.crt and the user's certificate; see `hansa certs` [default: the directory of the
    /// context in use, or HANSA_CERTS if no context is in use]
    // Filled in by `context::settle`, as the next one.
    #[arg(long, global = true, value_name = "DIR", help_heading = CONNECTION)]
    pub(crate) certs: Option<PathBuf>,
    /// Authenticate with this user's certificate from the --certs directory. Without this option, the first of these
    /// applies: HANSA_TOKEN, the context's user, HANSA_USER, the file `token` in the --certs directory, the user root
    #[arg(long, global = true, value_name = "NAME", value_parser = word, help_heading = CONNECTION)]
    pub(crate) user: Option<String>,
    // No flag: everybody on the machine can read those.
    #[arg(skip)]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    pub(crate) patience: Patience,
}

/// Options of every `kv` command.
#[derive(Args, Clone, Debug)]
pub(crate) struct KvOptions {
    /// Consistency level: eventual, session or strong. Reads also accept a staleness bound, such as bounded=2s, or a
    /// list of levels in order of preference, each with an optional latency limit, such as
    /// strong@80ms,session,bounded=2s [default: the keyspace's default level]
    #[arg(long, global = true, value_name = "LEVEL", value_parser = wanted, env = "HANSA_LEVEL")]
    pub(crate) level: Option<Wanted>,
    /// Home region of the client; its endpoints are tried first
    #[arg(long, global = true, value_parser = word, env = "HANSA_REGION")]
    pub(crate) region: Option<String>,
    /// Fail instead of falling back to a region other than --region
    #[arg(long, global = true)]
    pub(crate) stay: bool,
    #[command(flatten)]
    pub(crate) reach: Reach,
    /// Resume the session stored in this file and save it afterward. A missing file is created; an empty file is
    /// rejected
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) session: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) printing: Printing,
    /// Read and print keys and values as hexadecimal
    #[arg(long, global = true, conflicts_with = "base64")]
    hex: bool,
    /// Read and print keys and values as base64
    #[arg(long, global = true)]
    base64: bool,
    /// Print the receipt to standard error: the node that answered, the level reached, the latency and any merged
    /// writes
    #[arg(long, global = true)]
    pub(crate) explain: bool,
}

impl KvOptions {
    pub(crate) fn encoding(&self) -> Encoding {
        Encoding::of(self.hex, self.base64)
    }
}

impl Cli {
    /// Reads the command line of this process.
    pub(crate) fn read() -> Result<Cli, clap::Error> {
        Cli::read_from(std::env::args_os())
    }

    fn read_from<T>(line: impl IntoIterator<Item = T>) -> Result<Cli, clap::Error>
    where
        T: Into<std::ffi::OsString> + Clone,
    {
        let command = groups::with_grouped_help(Cli::command());
        let matches = with_dashes(command).try_get_matches_from(line)?;
        Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut Cli::command()))
    }
}

/// What stands behind an option that takes a value is its value, also when it begins with a dash, as getopt(3) has it. So is a negative
/// number where an argument is due; other arguments that begin with a dash stand behind `--`.
fn with_dashes(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|arg| match arg.get_env().and_then(std::env::var_os) {
        // Whoever can not take a variable away empties it.
        Some(value) if value.to_string_lossy().trim().is_empty() => arg.env(Resettable::Reset),
        _ => arg,
    });
    let command = command.mut_args(|arg| match (arg.is_positional(), arg.get_action()) {
        (true, _) => arg.allow_negative_numbers(true),
        // What follows a flag that may stand alone is the next flag.
        _ if arg.get_num_args().is_some_and(|it| it.min_values() == 0) => arg,
        (false, action) if action.takes_values() => arg.allow_hyphen_values(true),
        _ => arg,
    });
    command.mut_subcommands(with_dashes)
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a node until it receives SIGTERM or SIGINT
    Serve(ServeArgs),
    /// Run a local three-region cluster with simulated WAN latency
    Demo(crate::demo::DemoArgs),
    /// Simulate WAN latency between nodes on one machine
    Wan(WanArgs),
    /// Read and write keys
    #[command(after_help = "\
Examples:
  hansa kv put profiles ada Lyon --level strong
  hansa kv get profiles ada --level session --explain")]
    Kv {
        #[command(flatten)]
        options: KvOptions,
        #[command(subcommand)]
        command: KvCommand,
    },
    /// Print the current rows of a keyspace, then follow its changes
    #[command(
        after_help = "Examples:\n  hansa watch profiles\n  hansa watch profiles ada -o jsonl"
    )]
    Watch(WatchArgs),
    /// Replay and follow the change stream of a keyspace
    #[command(after_help = "\
Examples:
  hansa changes profiles --from 2h -o jsonl
  hansa changes profiles --level stable --cursor-file profiles.cursor

Exits with code 3 if the retained history does not reach back to the cursor.")]
    Changes(ChangesArgs),
    /// Manage named consumers of change streams
    #[command(after_help = "\
The cluster stores the position of a named consumer and redelivers each change until the application acknowledges it.

Example:
  hansa consumer create mails orders && hansa consumer list")]
    Consumer(Asking<ConsumerCommand>),
    /// Measure the overlap of sets without revealing their elements
    #[command(
        after_help = "Example:\n  hansa audience overlap audiences ours/runners theirs/hikers"
    )]
    Audience(Asking<AudienceCommand>),
    /// Create, verify and restore backups
    #[command(
        after_help = "Example:\n  hansa backup create backups/monday && hansa backup verify backups/monday"
    )]
    Backup {
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// List, show and restore values that lost to concurrent writes
    #[command(after_help = "Example:\n  hansa conflicts list profiles")]
    Conflicts {
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: ConflictsCommand,
    },
    /// Show the state of each node and its peers
    Status(StatusArgs),
    /// Check cluster health for a monitoring system
    Check(CheckArgs),
    /// Show round-trip times between regions and strong read latency
    Latency(LatencyArgs),
    /// Show live request statistics by region and level
    Top(TopArgs),
    /// Compare the latency of each level and change default levels
    Tune {
        #[command(flatten)]
        args: TuneArgs,
        #[command(subcommand)]
        command: Option<TuneCommand>,
    },
    /// Show the topology, and plan, apply or roll back changes to it
    #[command(after_help = "\
The topology lists the regions, nodes and keyspaces of a cluster. Use `apply` to create or drop a keyspace and to add or \
remove nodes and regions while the cluster serves requests. Use `back` to roll back a change that is still rebalancing.

Examples:
  hansa topology plan topology.toml
  hansa topology apply --set keyspaces.orders.type=register --wait 30s
  hansa topology back")]
    Topology(TopologyArgs),
    /// List keyspaces and their most requested keys
    #[command(after_help = "\
To create, change or drop a keyspace, use `hansa topology apply`.

Example:
  hansa keyspace list")]
    Keyspace {
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: KeyspaceCommand,
    },
    /// List regions with their node counts and replication lag
    #[command(after_help = "Example:\n  hansa region list")]
    Region {
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: RegionCommand,
    },
    /// Drain a node for maintenance, or resume serving clients
    #[command(after_help = "Example:\n  hansa node drain eu-central-1")]
    Node {
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// Save connection settings under a name and switch clusters
    #[command(after_help = "Example:\n  hansa context set prod --endpoint eu-1:7101,us-1:7101")]
    Context {
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: ContextCommand,
    },
    /// Create, renew and show TLS certificates for nodes and users
    #[command(after_help = "Example:\n  hansa certs create --topology topology.toml certs")]
    Certs {
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: CertsCommand,
    },
    /// Manage access control: users, roles, grants and tokens
    #[command(after_help = security::ACCESS_HELP)]
    Access(Asking<AccessCommand>),
    /// Verify that restricted keyspaces stay in their allowed regions
    #[command(after_help = "Example:\n  hansa residency verify")]
    Residency(Asking<ResidencyCommand>),
    /// Read and verify the audit logs of nodes
    #[command(after_help = "Example:\n  hansa audit read")]
    Audit(Asking<AuditCommand>),
    /// Show and rotate the keys that encrypt data at rest
    #[command(after_help = "Example:\n  hansa keys show")]
    Keys(Asking<KeysCommand>),
    /// Erase a data subject permanently in all regions and backups
    Erase(EraseArgs),
    /// Collect diagnostics from all nodes, without keys or values
    Debug(DebugArgs),
    /// Compare replicas and repair rows that differ
    #[command(after_help = "Example:\n  hansa repair status")]
    Repair {
        #[command(flatten)]
        reach: Reach,
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: RepairCommand,
    },
    /// Manage node settings; print alerts, a dashboard or the schema
    #[command(
        after_help = "Example:\n  hansa config init . && hansa config check --config node.toml"
    )]
    Config {
        #[command(flatten)]
        printing: Printing,
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Recover from lost nodes and regions; cut or heal demo links
    #[command(after_help = "Example:\n  hansa admin cut eu-central")]
    Admin {
        #[command(flatten)]
        printing: Printing,
        #[command(flatten)]
        patience: Patience,
        #[command(subcommand)]
        command: AdminCommand,
    },
    /// Write a man page for every command
    #[command(after_help = "Example:\n  hansa man ~/.local/share/man/man1 && man hansa-kv-put")]
    Man {
        /// Existing directory to write the pages into
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Print a shell completion script
    #[command(
        after_help = "Example:\n  hansa completions bash > ~/.local/share/bash-completion/completions/hansa"
    )]
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
}

impl Command {
    /// The output format that was asked for.
    pub(crate) fn format(&self) -> Option<Format> {
        match self {
            Command::Kv { options, .. } => options.printing.format,
            Command::Watch(WatchArgs { following, .. })
            | Command::Changes(ChangesArgs { following, .. }) => following.printing.format,
            Command::Status(args) => args.printing.format,
            Command::Latency(args) => args.printing.format,
            Command::Top(args) => args.printing.format,
            Command::Tune { args, .. } => args.printing.format,
            Command::Access(Asking { printing, .. })
            | Command::Residency(Asking { printing, .. })
            | Command::Audit(Asking { printing, .. })
            | Command::Keys(Asking { printing, .. })
            | Command::Consumer(Asking { printing, .. })
            | Command::Audience(Asking { printing, .. })
            | Command::Erase(EraseArgs { printing, .. })
            | Command::Topology(TopologyArgs { printing, .. })
            | Command::Backup { printing, .. }
            | Command::Conflicts { printing, .. }
            | Command::Repair { printing, .. }
            | Command::Keyspace { printing, .. }
            | Command::Region { printing, .. }
            | Command::Node { printing, .. }
            | Command::Context { printing, .. }
            | Command::Certs { printing, .. }
            | Command::Config { printing, .. }
            | Command::Admin { printing, .. } => printing.format,
            Command::Serve(_)
            | Command::Demo(_)
            | Command::Wan(_)
            | Command::Check(_)
            | Command::Debug(_)
            | Command::Man { .. }
            | Command::Completions { .. } => None,
        }
    }

    /// Whom it asks, if it asks nodes.
    pub(crate) fn reach(&mut self) -> Option<&mut Reach> {
        match self {
            Command::Kv { options, .. } => Some(&mut options.reach),
            Command::Watch(WatchArgs { following, .. })
            | Command::Changes(ChangesArgs { following, .. }) => Some(&mut following.reach),
            Command::Status(args) => Some(&mut args.reach),
            Command::Check(args) => Some(&mut args.reach),
            Command::Latency(args) => Some(&mut args.reach),
            Command::Top(args) => Some(&mut args.reach),
            Command::Tune { args, .. } => Some(&mut args.reach),
            Command::Debug(args) => Some(&mut args.reach),
            Command::Access(Asking { reach, .. })
            | Command::Residency(Asking { reach, .. })
            | Command::Audit(Asking { reach, .. })
            | Command::Keys(Asking { reach, .. })
            | Command::Consumer(Asking { reach, .. })
            | Command::Audience(Asking { reach, .. })
            | Command::Erase(EraseArgs { reach, .. })
            | Command::Topology(TopologyArgs { reach, .. })
            | Command::Backup { reach, .. }
            | Command::Conflicts { reach, .. }
            | Command::Repair { reach, .. }
            | Command::Keyspace { reach, .. }
            | Command::Region { reach, .. }
            | Command::Node { reach, .. } => Some(reach),
            Command::Admin { command, .. } => command.reach(),
            Command::Serve(_)
            | Command::Demo(_)
            | Command::Wan(_)
            | Command::Config { .. }
            | Command::Context { .. }
            | Command::Certs { .. }
            | Command::Man { .. }
            | Command::Completions { .. } => None,
        }
    }
}

/// Settings of a node: flag over environment over file over default.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct NodeArgs {
    /// Path of the node's settings file; `hansa config init` writes a template
    #[arg(long, value_name = "FILE", env = "HANSA_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Name of this node in the topology [env: HANSA_NODE]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Directory in which this node stores all its data [env: HANSA_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Path of the topology file [env: HANSA_TOPOLOGY] [default: topology.toml]
    #[arg(long, value_name = "FILE")]
    topology: Option<String>,
    /// Address to listen on for clients [env: HANSA_LISTEN] [default: 127.0.0.1:7101]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String>,
    /// Address to listen on for other nodes [env: HANSA_PEER_LISTEN] [default: 127.0.0.1:7201]
    #[arg(long, value_name = "IP:PORT")]
    peer_listen: Option<String>,
    /// Address to serve metrics and health checks on, or off [env: HANSA_METRICS_LISTEN] [default: 127.0.0.1:9464]
    #[arg(long, value_name = "IP:PORT|off")]
    metrics_listen: Option<String>,
    /// Serve the web console (/ui) and the HTTP gateway on the metrics address: on, off, or local to serve them only if
    /// that address is a loopback address [env: HANSA_CONSOLE] [default: local]
    #[arg(long, value_name = "WHERE")]
    console: Option<String>,
    /// Storage engine: fjall, sled or memory [env: HANSA_ENGINE] [default: fjall]
    #[arg(long, value_name = "ENGINE")]
    engine: Option<String>,
    /// Maximum total size of the replication log kept for unreachable nodes, such as 512MiB [env: HANSA_LOG_BYTES]
    /// [default: 1GiB]
    #[arg(long, value_name = "SIZE")]
    log_bytes: Option<String>,
    /// Maximum age of the replication log kept for unreachable nodes, such as 12h or 3d [env: HANSA_LOG_AGE] [default:
    /// 72h]
    #[arg(long, value_name = "TIME")]
    log_age: Option<String>,
    /// Retention time of the history that change streams can replay, such as 12h or 7d [env: HANSA_HISTORY] [default:
    /// 24h]
    #[arg(long, value_name = "TIME")]
    history: Option<String>,
    /// Maximum total size of the change stream history, such as 4GiB, or auto for a tenth of the data disk [env: HANSA_HISTORY_BYTES] [default: auto]
    #[arg(long, value_name = "SIZE")]
    history_bytes: Option<String>,
    /// Highest format version to write: a number, or newest. Set it to the older format during an upgrade to keep a
    /// downgrade possible [env: HANSA_FORMAT_MAX] [default: newest]
    #[arg(long, value_name = "FORMAT")]
    format_max: Option<String>,
    /// Format of log messages: text or json [env: HANSA_LOG_FORMAT] [default: text]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Log level: off, error, warn, info, debug, trace, or a filter expression [env: HANSA_LOG_LEVEL] [default: info]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// URL of the OpenTelemetry collector that receives request traces, such as `http://host:4317`, or off [env:
    /// HANSA_TRACES] [default: off]
    #[arg(long, value_name = "URL|off")]
    traces: Option<String>,
    /// Directory that contains ca.crt and this node's certificate, or off to disable TLS [env: HANSA_CERTS] [default:
    /// off]
    #[arg(long, value_name = "DIR|off")]
    certs: Option<String>,
    /// Plaintext connections to allow when TLS is enabled: local allows clients on this machine, and accept allows all
    /// connections during a migration to TLS [env: HANSA_PLAIN] [default: local]
    #[arg(long, value_name = "WHO")]
    plain: Option<String>,
    /// Provider of the key that encrypts data at rest: file:PATH, command:PATH, or off [env: HANSA_KEYS] [default: off]
    #[arg(long, value_name = "PROVIDER|off")]
    keys: Option<String>,
    /// Serve gRPC reflection: on or off [env: HANSA_REFLECTION] [default: on]
    #[arg(long, value_name = "on|off")]
    reflection: Option<String>,
    /// Peer addresses to use instead of those in the topology, as NAME=host:port,... [env: HANSA_DIAL]
    #[arg(long, value_name = "LIST")]
    dial: Option<String>,
    /// Join a running cluster as a new node. A node without data serves no requests until `hansa topology apply` adds
    /// it. If you give the URL of an existing node, no topology file is needed [env: HANSA_JOIN]
    #[arg(long, value_name = "URL", num_args = 0..=1, default_missing_value = "true")]
    join: Option<String>,
    /// Region to join; used with --join URL [env: HANSA_REGION]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Host at which other nodes and clients reach this node; used with --join URL [env: HANSA_ADVERTISE] [default: the
    /// listen addresses]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
}

impl NodeArgs {
    /// The flags that were given, by the names of the settings.
    pub(crate) fn flags(&self) -> Vec<(&'static str, String)> {
        let all = [
            ("node", &self.node),
            ("data_dir", &self.data_dir),
            ("topology", &self.topology),
            ("listen", &self.listen),
            ("peer_listen", &self.peer_listen),
            ("metrics_listen", &self.metrics_listen),
            ("console", &self.console),
            ("engine", &self.engine),
            ("log_bytes", &self.log_bytes),
            ("log_age", &self.log_age),
            ("history", &self.history),
            ("history_bytes", &self.history_bytes),
            ("format_max", &self.format_max),
            ("log_format", &self.log_format),
            ("log_level", &self.log_level),
            ("traces", &self.traces),
            ("certs", &self.certs),
            ("plain", &self.plain),
            ("keys", &self.keys),
            ("reflection", &self.reflection),
            ("dial", &self.dial),
            ("join", &self.join),
            ("region", &self.region),
            ("advertise", &self.advertise),
        ];
        let given = |(name, value): (&'static str, &Option<String>)| Some((name, value.clone()?));
        all.into_iter().filter_map(given).collect()
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  hansa config init /etc/hansa && hansa serve --config /etc/hansa/node.toml
  hansa serve --node us-east-1 --data-dir data --topology topology.toml
  hansa serve --node us-east-2 --data-dir data --region us-east --join us-east-1:7101 --listen 10.0.0.2:7101 --peer-listen 10.0.0.2:7201

Flags override environment variables, which override the settings file.

Exits with code 0 after a signal, 2 if a setting is invalid, and 3 if the node cannot serve. A second signal stops \
the node immediately; no acknowledged write is lost.")]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Move a damaged or truncated store into quarantine and restore this node's data from its peers; has no effect on
    /// a healthy store
    #[arg(long)]
    pub(crate) rebuild: bool,
    /// Stop when standard input closes; `hansa demo` uses this to ensure that no node outlives it
    #[arg(long, hide = true)]
    pub(crate) parent_pipe: bool,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  hansa status
  hansa status --endpoint http://127.0.0.1:7101 -o json

When the output is piped, the command prints a header and one tab-separated line per endpoint. The JSON output also \
lists the peers of each node.

Exits with code 0 if every endpoint responds, and 5 otherwise.")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) reach: Reach,
    #[command(flatten)]
    pub(crate) printing: Printing,
}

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

fn ttl(text: &str) -> Result<Duration, String> {
    let advice = "expected a whole number followed by s, m, h or d, from 1s to 3650d, such as 30s";
    hansa_node::settings::ttl_from(text).ok_or_else(|| advice.to_owned())
}

fn conflict(text: &str) -> Result<u64, String> {
    let digits = text.len() == 16 && text.bytes().all(|it| it.is_ascii_hexdigit());
    let id = u64::from_str_radix(text, 16).ok().filter(|_| digits);
    id.ok_or_else(|| {
        "expected a conflict ID of 16 hexadecimal digits, as shown by `hansa conflicts list`"
            .to_owned()
    })
}

/// A name. No name has blanks around it, and variables that were read from files do.
fn word(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim().to_owned())
}

fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let at = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(at);
    let seconds = match unit {
        "ms" => 0.001,
        "s" | "" => 1.0,
        "m" => 60.0,
        _ => return Err("expected a number followed by ms, s or m, such as 500ms".to_owned()),
    };
    let number: f64 = number
        .parse()
        .map_err(|_| "expected a duration such as 500ms or 5s".to_owned())?;
    let time = Duration::try_from_secs_f64(number * seconds).map_err(|error| error.to_string())?;
    if time.is_zero() || time > hansa_client::DEADLINE_MAX {
        return Err("the duration must be greater than 0 and at most 60s".to_owned());
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_value_may_begin_with_a_dash_wherever_one_is_taken() {
        let read = |line: &str| {
            let line = line.split(' ').map(ToOwned::to_owned);
            Cli::read_from(line.collect::<Vec<String>>())
        };
        let shown = |line: &str| format!("{:?}", read(line).unwrap().command);
        for (line, part) in [
            (
                "hansa kv cas p balance 4 --if-value -5",
                "if_value: Some(\"-5\")",
            ),
            (
                "hansa kv cas p k -x --if-value --level",
                "if_value: Some(\"--level\")",
            ),
            (
                "hansa kv get p k --sort -a --field --b",
                "field: Some(\"--b\")",
            ),
            ("hansa kv get p -5 -6", "sort_too: Some(\"-6\")"),
            ("hansa kv get p -- -x", "key: \"-x\""),
            ("hansa kv scan p k --prefix -x", "prefix: Some(\"-x\")"),
            ("hansa kv add p k -x", "element: \"-x\""),
            ("hansa kv atomic a k --incr -x -5", "incr: [\"-x\", \"-5\"]"),
        ] {
            assert!(shown(line).contains(part), "{line}: {}", shown(line));
        }
        // A mistyped option is no key, and what is no value says so itself.
        for (line, part) in [
            ("hansa kv get p k --lvel", "unexpected argument '--lvel'"),
            (
                "hansa kv scan p --limit -5",
                "invalid value '-5' for '--limit",
            ),
            (
                "hansa kv get p k --level --explain",
                "invalid value '--explain'",
            ),
        ] {
            let error = read(line).unwrap_err().to_string();
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    /// What `--help` says of a command and of all below it.
    fn help(command: &mut clap::Command, path: &str, text: &mut String) {
        let shown = command.clone().bin_name(path).term_width(100);
        let shown = shown.mut_args(|it| it.hide_env_values(true));
        *text += &format!("$ {path} --help\n{}\n", { shown }.render_long_help());
        let below = command.get_subcommands_mut();
        for one in below.filter(|it| it.get_name() != "help") {
            let path = format!("{path} {}", one.get_name());
            help(one, &path, text);
        }
    }

    /// HANSA_REWRITE=1 renews the file: read then what it says.
    #[test]
    fn every_help_is_as_it_was_read_last() {
        let mut command = groups::with_grouped_help(Cli::command());
        let mut text = String::new();
        command.build();
        help(&mut command, "hansa", &mut text);
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        let text = lines.join("\n") + "\n";
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/help.txt");
        if std::env::var_os("HANSA_REWRITE").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        let known = std::fs::read_to_string(&path).unwrap_or_default();
        let differs = text.lines().zip(known.lines()).find(|(a, b)| a != b);
        assert!(
            text == known,
            "HANSA_REWRITE=1 renews it; first: {differs:?}"
        );
    }

    #[test]
    fn times_have_units_and_bounds() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("1m"), Ok(Duration::from_secs(60)));
        for wrong in ["", "0", "5h", "61s", "-1s", "1e400", "."] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
        assert_eq!(ttl("12h"), Ok(Duration::from_secs(12 * 60 * 60)));
        for wrong in [
            "",
            "30",
            "999ms",
            "1.5s",
            "3651d",
            "s",
            "99999999999999999999d",
        ] {
            assert!(ttl(wrong).is_err(), "{wrong}");
        }
    }
}
