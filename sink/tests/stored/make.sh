#!/usr/bin/env bash
# Makes a continuous backup with released binaries. Needs faketime. Usage: make.sh HANSA HANSA_SINK DIRECTORY
set -euo pipefail

# Set the clock back, so that the backup is older than its retention on every date on which a test reads it.
if [[ -z ${FAKETIME:-} ]]; then
  FAKETIME_DONT_FAKE_MONOTONIC=1 exec faketime -m '2025-01-01 00:00:00 UTC' "$0" "$@"
fi

hansa=$(realpath "$1") sink=$(realpath "$2") archive=$(realpath "$3") work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -r "$work"' EXIT
cd "$work"
export HANSA_ENDPOINTS=127.0.0.1:21900

cat >topology.toml <<'END'
cluster_id = "home"
epoch = 1
regions = [{ name = "r", nodes = [{ name = "only", peer_address = "127.0.0.1:21901", client_address = "127.0.0.1:21900" }] }]
keyspaces = [
  { name = "stock", type = "register", shards = 2 },
  { name = "likes", type = "counter", shards = 1 },
  { name = "users", type = "register", shards = 1, mixing = "strong_only" },
]
END
cat >access.toml <<'END'
roles.all = [{ may = ["read", "write", "access", "operate", "backup"] }]
users.anonymous.roles = ["all"]
END
cat >sinks.toml <<END
format = 1
endpoints = { r = "http://127.0.0.1:21900" }
backup = [{ name = "main", to = "file://$archive", every = "1s" }]
END
"$hansa" serve --node only --data-dir data --listen 127.0.0.1:21900 --peer-listen 127.0.0.1:21901 --metrics-listen off --log-level error &
sleep 3

"$hansa" access apply access.toml --yes
"$hansa" index create users by-email --match /email:string --unique
"$hansa" kv put stock ada one
"$hansa" kv put stock cid deleted
"$hansa" kv incr likes ada 1
"$sink" run sinks.toml &
backup=$!
sleep 5

# These rows are in the changes after the first full backup, and in the second full backup.
"$hansa" kv put stock bob two
"$hansa" kv incr likes ada 2
"$hansa" kv put users nan '{"email":NaN}'
sleep 3
date --utc '+between the full backups: %FT%TZ'
sleep 3
"$sink" backup full "$archive"

# These rows are only in the changes.
"$hansa" kv put stock ada three
"$hansa" kv delete stock cid
"$hansa" kv incr likes ada 4
"$hansa" kv transact - <<<'{"items": [
  {"keyspace": "users", "key": "ada", "put": "{\"email\":\"ada@example.com\"}"},
  {"keyspace": "users", "key": "bob", "put": "{\"email\":\"bob@example.com\"}"}]}'
sleep 10
kill "$backup"
wait "$backup" || true

# Reading needs neither the reserved disk space nor the older catalogs.
rm "$archive/reserve"
printf '%s\n' "$archive"/catalog/* | head -n -1 | xargs rm
"$sink" backup list "$archive"
