//! The complete examples of `topology.toml` and `node.toml` that `hansa config init` writes. Tests keep them valid.

/// A `node.toml` with every setting.
pub const NODE_EXAMPLE: &str = r#"# Settings for one Hansa node. All settings are described in docs/reference/settings.md.
# Flags (--data-dir) and environment variables (HANSA_DATA_DIR) override this file.
# Relative paths are resolved against the directory that contains this file.

# Name of this node. It must match a node name in the topology.
node = "us-east-1"

# Path of the topology file, which is the same on all nodes.
topology = "topology.toml"

# File in which the node records the nodes that its topology file lacks. Keep it off the data disk.
# "auto" is NODE.members.toml next to the topology file.
members_file = "auto"

# Directory that holds all of this node's data. Each node needs its own directory.
data_dir = "data/us-east-1"

# Listen addresses for clients, for other nodes, and for HTTP (/metrics and /healthz).
# Set metrics_listen to "off" to disable the HTTP server.
listen = "127.0.0.1:7101"
peer_listen = "127.0.0.1:7201"
metrics_listen = "127.0.0.1:9464"

# Listen address for the DynamoDB API, such as "127.0.0.1:8001", or "off". Also run `hansa dynamodb init` once.
dynamodb_listen = "off"

# Whether to serve the web console (/ui) and the HTTP gateway (/v1) on metrics_listen: "on", "off" or "local".
# "local" serves them only if metrics_listen is a loopback address.
# Without certificates, anyone who can reach them can read and write all data.
console = "local"

# Host names by which browsers may address the console and the gateway, besides localhost and IP addresses.
allowed_hosts = []

# Origins, such as "https://shop.example.com", whose pages may use the whole gateway.
allowed_origins = []

# Directory that contains ca.crt and this node's NODE.crt and NODE.key, as created by `hansa certs create`.
# "off" disables TLS.
certs = "off"

# Whether a node without certificates may listen on addresses other than loopback.
# Anyone who can reach such a node can read and write all data.
insecure = false

# Which plaintext connections a node with certificates accepts:
#   "local"   only from clients that connect over loopback
#   "accept"  from all clients and nodes; use this only while you migrate a cluster to or from TLS
plain = "local"

# Key provider for encryption at rest:
#   "file:PATH"     a file of 32 random bytes
#   "command:PATH"  a program that wraps and unwraps keys
#   "off"           no encryption
keys = "off"

# Storage engine: "fjall", "sled" or "memory". With "memory", the node loses its data when it restarts.
engine = "fjall"

# Memory for the storage engine's cache and write buffers: a size such as "256MiB", or "auto".
# "auto" is a quarter of the machine's memory, or of the container's memory limit if that is lower.
# Set a size if several nodes share a machine.
cache = "auto"

# How much data to verify before serving: "auto" verifies the metadata, and all records only if the store is small or may
# be damaged. "full" always verifies all records.
verify = "auto"

# Time in which the background scrub aims to verify every record once.
scrub_period = "24h"

# Maximum total size and age of the replication logs that this node keeps for unreachable nodes.
# A node that has missed more than the logs hold receives a full copy of the rows.
log_bytes = "1GiB"
log_age = "72h"

# Maximum age and total size of the change history that change streams read.
# Deleted values stay on disk for as long as they are in the history.
# The size is "auto", which is a tenth of the data disk, or a value such as "4GiB".
history = "24h"
history_bytes = "auto"

# Newest stored format that this node may write. Set it to the current format before an upgrade to keep a
# downgrade possible. Otherwise leave it unset.
# format_max = 6

# Log output format: "text" or "json".
log_format = "text"

# Log level: "off", "error", "warn", "info", "debug" or "trace".
log_level = "info"

# Duration from which the node logs a request as slow.
slow_request = "1s"

# URL of an OpenTelemetry collector, such as "http://127.0.0.1:4317", or "off".
# The node sends one span for each traced request.
traces = "off"

# Whether to serve gRPC server reflection, which lets clients call the API without the .proto files.
reflection = true

# To add this node to a running cluster without a topology file, set the URL of any node in the cluster and the
# region to join. If this node listens on 0.0.0.0, also set the host name at which others can reach it.
# join = "http://us-east-1:7101"
# region = "us-east"
# zone = "us-east-b"
# advertise = "us-east-2"

# To run an edge site, remove the setting topology. Set the URLs of the hub's nodes, the file with the site's token,
# and the directory with the hub's ca.crt, which defaults to the directory of the token file.
# hub = "https://us-east-1:7101,https://eu-central-1:7101"
# token_file = "hub/token"
# hub_certs = "hub"

# Addresses to use for specific peers instead of their peer_address in the topology, for example to use a proxy.
# [dial]
# eu-central-1 = "127.0.0.1:9002"
"#;

/// A `topology.toml` of three regions with one node each.
pub const TOPOLOGY_EXAMPLE: &str = r#"# Topology of a Hansa cluster. Use the same file on all nodes. Order matters: append entries, never reorder them.
cluster_id = "example"
epoch = 1

# Each region lists its nodes, with the addresses at which other nodes and clients reach them.
# Give each node of a region a zone, such as zone = "us-east-a", to keep the replicas of a shard in different zones.
# Add serves = false to make a region a witness, which stores data and votes but does not serve clients.
[[regions]]
name = "us-east"
nodes = [{ name = "us-east-1", peer_address = "127.0.0.1:7201", client_address = "127.0.0.1:7101" }]

[[regions]]
name = "eu-central"
nodes = [{ name = "eu-central-1", peer_address = "127.0.0.1:7202", client_address = "127.0.0.1:7102" }]

[[regions]]
name = "ap-northeast"
nodes = [{ name = "ap-northeast-1", peer_address = "127.0.0.1:7203", client_address = "127.0.0.1:7103" }]

# Each keyspace needs a name and a type: register, counter, quota, set, distinct, multi, map or bundle.
# The other settings are optional:
#   regions        Regions that hold the keyspace. Default: all regions.
#                  To make a region read-only, list it as { name = "ap-northeast", read_only = true }.
#   replicas       Replication factor within each region. Default: 3 if every region has three nodes.
#   shards         Number of shards. It cannot be changed later. Default: 64.
#   default_level  Consistency level for requests that do not specify one: eventual, session, strong or regional.
#                  Default: strong (regional with quorum = "region", and session for quotas).
#   mixing         strong_wins (the default) accepts writes at every level. strong_only accepts only strong writes.
#   quorum         "region" offers the level regional in place of strong. It cannot be changed later.
#   ttl            Default time to live for registers, such as "30s", "12h" or "90d". A write can override it.
#   residency      "restricted" keeps the keyspace's data inside its regions.
#   part_of        With prefix, stores the matching keys of another keyspace here, for example in fewer regions.
#   encrypted_by   Name of a keyspace of type keys. Encrypts values per data subject, so that they can be erased.
# See docs/reference/settings.md for all settings, and docs/operate/security.md for residency and erasure.
[[keyspaces]]
name = "profiles"
type = "register"

[[keyspaces]]
name = "stock"
type = "counter"

[[keyspaces]]
name = "carts"
type = "set"

[[keyspaces]]
name = "locks"
type = "register"
shards = 16
mixing = "strong_only"
"#;
