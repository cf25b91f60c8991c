//! The node settings that `hansa serve` and `hansa config` accept as flags.

use std::path::PathBuf;

use clap::Args;

/// Settings of a node. The order of precedence is flag, environment variable, file, default.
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
    /// File in which the node records the nodes that its topology file lacks [env: HANSA_MEMBERS_FILE] [default:
    /// NODE.members.toml next to the topology file]
    #[arg(long, value_name = "FILE")]
    members_file: Option<String>,
    /// Address to listen on for clients [env: HANSA_LISTEN] [default: 127.0.0.1:7101]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String>,
    /// Address to listen on for other nodes [env: HANSA_PEER_LISTEN] [default: 127.0.0.1:7201]
    #[arg(long, value_name = "IP:PORT")]
    peer_listen: Option<String>,
    /// Address to serve metrics and health checks on, or off [env: HANSA_METRICS_LISTEN] [default: 127.0.0.1:9464]
    #[arg(long, value_name = "IP:PORT|off")]
    metrics_listen: Option<String>,
    /// Address to serve the DynamoDB API on, or off [env: HANSA_DYNAMODB_LISTEN] [default: off]
    #[arg(long, value_name = "IP:PORT|off")]
    dynamodb_listen: Option<String>,
    /// Serve the web console (/ui) and the HTTP gateway on the metrics address: on, off, or local to serve them only if
    /// that address is a loopback address [env: HANSA_CONSOLE] [default: local]
    #[arg(long, value_name = "WHERE")]
    console: Option<String>,
    /// Host names by which browsers may address the console and the HTTP gateway, separated by commas [env:
    /// HANSA_ALLOWED_HOSTS]
    #[arg(long, value_name = "LIST")]
    allowed_hosts: Option<String>,
    /// Origins whose pages may use the HTTP gateway, such as `https://shop.example.com`, separated by commas [env:
    /// HANSA_ALLOWED_ORIGINS]
    #[arg(long, value_name = "LIST")]
    allowed_origins: Option<String>,
    /// Storage engine: fjall, sled or memory [env: HANSA_ENGINE] [default: fjall]
    #[arg(long, value_name = "ENGINE")]
    engine: Option<String>,
    /// Memory for the storage engine's cache and write buffers, such as 256MiB, or auto for a quarter of the available
    /// memory [env: HANSA_CACHE] [default: auto]
    #[arg(long, value_name = "SIZE")]
    cache: Option<String>,
    /// Data to verify before serving: auto for the metadata, or full for all records [env: HANSA_VERIFY] [default: auto]
    #[arg(long, value_name = "auto|full")]
    verify: Option<String>,
    /// Time in which the background scrub aims to verify every record, such as 12h or 7d [env: HANSA_SCRUB_PERIOD]
    /// [default: 24h]
    #[arg(long, value_name = "TIME")]
    scrub_period: Option<String>,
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
    /// Maximum total size of the change stream history, such as 4GiB, or auto for a tenth of the data disk; also limits the
    /// unsent writes of an edge site [env: HANSA_HISTORY_BYTES] [default: auto]
    #[arg(long, value_name = "SIZE")]
    history_bytes: Option<String>,
    /// Highest stored format to write: 6, 7 or newest. Set it to the older format during an upgrade to keep a
    /// downgrade possible [env: HANSA_FORMAT_MAX] [default: newest]
    #[arg(long, value_name = "FORMAT")]
    format_max: Option<String>,
    /// Format of log messages: text or json [env: HANSA_LOG_FORMAT] [default: text]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Log level: off, error, warn, info, debug, trace, or a filter expression [env: HANSA_LOG_LEVEL] [default: info]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Duration from which a request is logged as slow, such as 250ms [env: HANSA_SLOW_REQUEST] [default: 1s]
    #[arg(long, value_name = "TIME")]
    slow_request: Option<String>,
    /// URL of the OpenTelemetry collector that receives request traces, such as `http://host:4317`, or off [env:
    /// HANSA_TRACES] [default: off]
    #[arg(long, value_name = "URL|off")]
    traces: Option<String>,
    /// Directory that contains ca.crt and this node's certificate, or off to disable TLS [env: HANSA_CERTS] [default:
    /// off]
    #[arg(long, value_name = "DIR|off")]
    certs: Option<String>,
    /// Allow addresses other than loopback without certificates; anyone who can reach the node can then read and write all
    /// data [env: HANSA_INSECURE]
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true")]
    insecure: Option<String>,
    /// Plaintext connections to allow when TLS is enabled: local allows clients on loopback, and accept allows all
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
    /// Fetch the topology from the running node at this URL, instead of reading a topology file [env: HANSA_JOIN]
    #[arg(long, value_name = "URL", num_args = 0..=1, default_missing_value = "auto")]
    join: Option<String>,
    /// Region to join; used with --join URL [env: HANSA_REGION]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// Zone of this node within its region; used with --join URL [env: HANSA_ZONE]
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// Host at which other nodes and clients reach this node; used with --join URL or --hub [env: HANSA_ADVERTISE] [default: the
    /// listen addresses]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Run an edge site of the cluster with these node URLs, separated by commas and tried in order. A site needs no
    /// topology file, and defaults to --node site, --data-dir hansa-site, --peer-listen 127.0.0.1:0 and --cache 8MiB
    /// [env: HANSA_HUB]
    #[arg(long, value_name = "URL")]
    hub: Option<String>,
    /// File that contains the site's token from `hansa access token`; required with --hub [env: HANSA_HUB_TOKEN_FILE]
    #[arg(long, value_name = "FILE")]
    token_file: Option<String>,
    /// Directory that contains the hub's ca.crt, for https URLs in --hub [env: HANSA_HUB_CERTS] [default: the directory
    /// of the token file]
    #[arg(long, value_name = "DIR")]
    hub_certs: Option<String>,
}

impl NodeArgs {
    /// The arguments of a node that has only a settings file, or no arguments.
    pub(crate) fn with_config(config: Option<PathBuf>) -> NodeArgs {
        NodeArgs {
            config,
            ..NodeArgs::default()
        }
    }

    /// The flags that were given, by the names of the settings.
    pub(crate) fn flags(&self) -> Vec<(&'static str, String)> {
        let all = [
            ("node", &self.node),
            ("data_dir", &self.data_dir),
            ("topology", &self.topology),
            ("members_file", &self.members_file),
            ("listen", &self.listen),
            ("peer_listen", &self.peer_listen),
            ("metrics_listen", &self.metrics_listen),
            ("dynamodb_listen", &self.dynamodb_listen),
            ("console", &self.console),
            ("allowed_hosts", &self.allowed_hosts),
            ("allowed_origins", &self.allowed_origins),
            ("engine", &self.engine),
            ("cache", &self.cache),
            ("verify", &self.verify),
            ("scrub_period", &self.scrub_period),
            ("log_bytes", &self.log_bytes),
            ("log_age", &self.log_age),
            ("history", &self.history),
            ("history_bytes", &self.history_bytes),
            ("format_max", &self.format_max),
            ("log_format", &self.log_format),
            ("log_level", &self.log_level),
            ("slow_request", &self.slow_request),
            ("traces", &self.traces),
            ("certs", &self.certs),
            ("insecure", &self.insecure),
            ("plain", &self.plain),
            ("keys", &self.keys),
            ("reflection", &self.reflection),
            ("dial", &self.dial),
            ("join", &self.join),
            ("region", &self.region),
            ("zone", &self.zone),
            ("advertise", &self.advertise),
            ("hub", &self.hub),
            ("token_file", &self.token_file),
            ("hub_certs", &self.hub_certs),
        ];
        let given = |(name, value): (&'static str, &Option<String>)| Some((name, value.clone()?));
        all.into_iter().filter_map(given).collect()
    }
}
