#!/usr/bin/env bash
# Writes the fixture that `defaults_0_5.rs` opens. Usage: defaults_0_5.sh BINARY ARCHIVE

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/release.sh"

# The region has enough nodes for three replicas. No topology is ever applied, so the nodes keep following this file.
cat >topology.toml <<'END'
cluster_id = "release"
epoch = 1
regions = [{ name = "all", nodes = [
  { name = "de", peer_address = "127.0.0.1:21940", client_address = "127.0.0.1:21950" },
  { name = "fr", peer_address = "127.0.0.1:21941", client_address = "127.0.0.1:21951" },
  { name = "us", peer_address = "127.0.0.1:21942", client_address = "127.0.0.1:21952" },
] }]
keyspaces = [
  { name = "notes", type = "register", shards = 6 },
  { name = "seats", type = "quota", shards = 1 },
  { name = "carts", type = "register", shards = 1, quorum = "region" },
]
END
start_cluster
for key in {a..l}; do
  hansa kv put notes "$key" "$key"
done
hansa kv incr seats hall 10
hansa kv put carts ada tea
stop TERM "${nodes[@]}"
pack
