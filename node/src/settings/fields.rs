//! The table of node settings. `docs/reference/settings.md` is generated from it.

/// One node setting: its names, its default and its description.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Field {
    /// The name in `node.toml`. The flag has the same name with dashes instead of underscores.
    pub name: &'static str,
    /// The environment variable.
    pub environment: &'static str,
    /// The default value, or `None` if the setting is required.
    pub default: Option<&'static str>,
    /// Its description for users, in Markdown.
    pub help: &'static str,
}

/// Every setting of a node.
pub const FIELDS: [Field; 37] = [
    Field {
        name: "node",
        environment: "HANSA_NODE",
        default: None,
        help: "Name of this node. It must match a node name in the topology, unless the node joins by URL. An edge \
               site defaults to `site`.",
    },
    Field {
        name: "data_dir",
        environment: "HANSA_DATA_DIR",
        default: None,
        help: "Directory that holds all of this node's data. Each node needs its own directory. An edge site defaults to \
               `hansa-site`.",
    },
    Field {
        name: "topology",
        environment: "HANSA_TOPOLOGY",
        default: Some("topology.toml"),
        help: "Path of the topology file. An edge site has none.",
    },
    Field {
        name: "members_file",
        environment: "HANSA_MEMBERS_FILE",
        default: Some("auto"),
        help: "File in which the node records the nodes that its topology file lacks, so that it does not form a new cluster \
               after a disk loss. It should not be on the data disk. `auto` is `NODE.members.toml` next to the topology file.",
    },
    Field {
        name: "listen",
        environment: "HANSA_LISTEN",
        default: Some("127.0.0.1:7101"),
        help: "Address (`ip:port`) on which the node accepts client connections.",
    },
    Field {
        name: "peer_listen",
        environment: "HANSA_PEER_LISTEN",
        default: Some("127.0.0.1:7201"),
        help: "Address (`ip:port`) on which the node accepts connections from other nodes. An edge site defaults to \
               `127.0.0.1:0`.",
    },
    Field {
        name: "metrics_listen",
        environment: "HANSA_METRICS_LISTEN",
        default: Some("127.0.0.1:9464"),
        help: "Address (`ip:port`) of the HTTP server for `/metrics` and `/healthz`, or `off`.",
    },
    Field {
        name: "dynamodb_listen",
        environment: "HANSA_DYNAMODB_LISTEN",
        default: Some("off"),
        help: "Address (`ip:port`) on which the node serves the DynamoDB API, or `off`.",
    },
    Field {
        name: "console",
        environment: "HANSA_CONSOLE",
        default: Some("local"),
        help: "Whether to serve the web console (`/ui`) and the HTTP gateway (`/v1`) on `metrics_listen`: `on`, `off` or \
               `local`. `local` serves them only if `metrics_listen` is a loopback address. Without certificates, \
               anyone who can reach them can read and write all data.",
    },
    Field {
        name: "allowed_hosts",
        environment: "HANSA_ALLOWED_HOSTS",
        default: Some(""),
        help: "Host names by which browsers may address the web console and the HTTP gateway, besides `localhost` and IP \
               addresses. In the flag or environment variable, separate the names with commas.",
    },
    Field {
        name: "allowed_origins",
        environment: "HANSA_ALLOWED_ORIGINS",
        default: Some(""),
        help: "Origins, such as `https://shop.example.com`, whose pages may use the whole HTTP gateway. In the flag or \
               environment variable, separate the origins with commas.",
    },
    Field {
        name: "certs",
        environment: "HANSA_CERTS",
        default: Some("off"),
        help: "Directory that contains `ca.crt` and this node's `NODE.crt` and `NODE.key`, as created by `hansa certs \
               create`. `off` disables TLS.",
    },
    Field {
        name: "insecure",
        environment: "HANSA_INSECURE",
        default: Some("false"),
        help: "Whether a node without certificates may listen on addresses other than loopback. Anyone who can reach such \
               a node can read and write all data.",
    },
    Field {
        name: "plain",
        environment: "HANSA_PLAIN",
        default: Some("local"),
        help: "Which plaintext connections a node with certificates accepts. `local` accepts them only from clients that \
               connect over loopback. `accept` accepts them from all clients and nodes; use it only while you migrate a \
               cluster to or from TLS.",
    },
    Field {
        name: "keys",
        environment: "HANSA_KEYS",
        default: Some("off"),
        help: "Key provider for encryption at rest: `file:PATH` (a file of 32 random bytes), `command:PATH` (a program \
               that wraps and unwraps keys), or `off` for no encryption.",
    },
    Field {
        name: "engine",
        environment: "HANSA_ENGINE",
        default: Some("fjall"),
        help: "Storage engine: `fjall`, `sled` or `memory`. With `memory`, the node loses its data when it restarts.",
    },
    Field {
        name: "cache",
        environment: "HANSA_CACHE",
        default: Some("auto"),
        help: "Memory for the storage engine's cache and write buffers. Use a whole number with `MiB` or `GiB`, at least \
               `4MiB`. `auto` is a quarter of the machine's memory, or of the container's memory limit if that is lower. \
               An edge site defaults to `8MiB`.",
    },
    Field {
        name: "verify",
        environment: "HANSA_VERIFY",
        default: Some("auto"),
        help: "How much data the node verifies before it serves. `auto` verifies the metadata, and all records only if the \
               store is small or may be damaged. `full` always verifies all records.",
    },
    Field {
        name: "scrub_period",
        environment: "HANSA_SCRUB_PERIOD",
        default: Some("24h"),
        help: "Time in which the background scrub aims to verify every record once. Use a whole number with `s`, `m`, `h` \
               or `d`.",
    },
    Field {
        name: "log_bytes",
        environment: "HANSA_LOG_BYTES",
        default: Some("1GiB"),
        help: "Maximum total size of the replication logs that the node keeps for unreachable nodes. A node that has \
               missed more receives a full copy of the rows. Use a whole number with `KiB`, `MiB`, `GiB` or `TiB`.",
    },
    Field {
        name: "log_age",
        environment: "HANSA_LOG_AGE",
        default: Some("72h"),
        help: "Maximum age of the log entries that the node keeps for unreachable nodes. Use a whole number with `s`, \
               `m`, `h` or `d`.",
    },
    Field {
        name: "history",
        environment: "HANSA_HISTORY",
        default: Some("24h"),
        help: "How long the node keeps changes for change streams. Deleted values stay on disk for this long. Use a whole \
               number with `s`, `m`, `h` or `d`. `0s` disables change streams.",
    },
    Field {
        name: "history_bytes",
        environment: "HANSA_HISTORY_BYTES",
        default: Some("auto"),
        help: "Maximum size of the change history across all keyspaces. Use a whole number with `KiB`, `MiB`, `GiB` or `TiB`. \
               `auto` is a tenth of the disk that holds `data_dir`. At an edge site, this is also the limit of the \
               writes that have not been uploaded yet.",
    },
    Field {
        name: "format_max",
        environment: "HANSA_FORMAT_MAX",
        default: Some("newest"),
        help: "Newest stored format that the node may write. Set it to the current format before an upgrade to keep a \
               downgrade possible. `newest` uses the newest format that all nodes can read.",
    },
    Field {
        name: "log_format",
        environment: "HANSA_LOG_FORMAT",
        default: Some("text"),
        help: "Log output format: `text` or `json`.",
    },
    Field {
        name: "log_level",
        environment: "HANSA_LOG_LEVEL",
        default: Some("info"),
        help: "Log level: `off`, `error`, `warn`, `info`, `debug` or `trace`. Also accepts a per-module filter such as \
               `hansa_node=debug,warn`.",
    },
    Field {
        name: "slow_request",
        environment: "HANSA_SLOW_REQUEST",
        // A strong request between continents takes about a fifth of this time.
        default: Some("1s"),
        help: "Duration from which the node logs a request as slow. Use a whole number with `ms`, `s` or `m`.",
    },
    Field {
        name: "traces",
        environment: "HANSA_TRACES",
        default: Some("off"),
        help: "URL of an OpenTelemetry collector (OTLP over gRPC), such as `http://host:4317`, or `off`. The node sends \
               one span for each traced request.",
    },
    Field {
        name: "reflection",
        environment: "HANSA_REFLECTION",
        default: Some("on"),
        help: "Whether to serve gRPC server reflection, which lets clients call the API without the `.proto` files. Use \
               `true` or `false` in the file, and `on` or `off` in the flag or environment variable.",
    },
    Field {
        name: "dial",
        environment: "HANSA_DIAL",
        default: Some(""),
        help: "Addresses to use for specific peers instead of their `peer_address` in the topology, for example to \
               connect through a proxy. In the file, write a `[dial]` table of `NAME = \"host:port\"` entries. In the \
               flag or environment variable, write `NAME=host:port` pairs separated by commas.",
    },
    Field {
        name: "join",
        environment: "HANSA_JOIN",
        default: Some("auto"),
        help: "URL of a running node, from which a new node fetches the topology. With `auto`, the node uses its topology \
               file. `true` and `false` mean `auto`.",
    },
    Field {
        name: "region",
        environment: "HANSA_REGION",
        default: Some(""),
        help: "Region to join. Required if `join` is a URL.",
    },
    Field {
        name: "zone",
        environment: "HANSA_ZONE",
        default: Some(""),
        help: "Zone of a node that joins by URL. Required if the other nodes of the region have zones.",
    },
    Field {
        name: "advertise",
        environment: "HANSA_ADVERTISE",
        default: Some(""),
        help: "Host name or IP address at which other nodes and clients reach a node that joins by URL, or an edge \
               site. Set it if that host differs from the listen addresses, for example if the node listens on `0.0.0.0`.",
    },
    Field {
        name: "hub",
        environment: "HANSA_HUB",
        default: Some(""),
        help: "Makes this node an edge site of a central cluster, the hub. Use the URLs of one or more hub nodes, such as \
               `https://us-east-1:7101`, separated by commas. The site tries them in order. `http` is allowed only for a \
               loopback address.",
    },
    Field {
        name: "token_file",
        environment: "HANSA_HUB_TOKEN_FILE",
        default: Some(""),
        help: "File that contains the token of the site's user at the hub, as printed by `hansa access token`. Required with \
               `hub`.",
    },
    Field {
        name: "hub_certs",
        environment: "HANSA_HUB_CERTS",
        default: Some(""),
        help: "Directory that contains the hub's `ca.crt`, which an `https` URL in `hub` requires. If it is not set, the site \
               uses the directory of `token_file`.",
    },
];
