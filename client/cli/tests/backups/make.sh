#!/usr/bin/env bash
# Makes a backup of every value type and of a unique index with a released binary. Usage: make.sh BINARY DIRECTORY
set -euo pipefail
hansa=$1 backup=$2
work=$(mktemp -d)
export HANSA_ENDPOINTS=127.0.0.1:21900

{
  echo 'cluster_id = "released"'
  echo 'epoch = 1'
  echo '[[regions]]'
  echo 'name = "here"'
  echo 'nodes = [{ name = "only", peer_address = "127.0.0.1:21901", client_address = "127.0.0.1:21900" }]'
  for type in register counter quota set map multi distinct bundle; do
    printf '[[keyspaces]]\nname = "%s"\ntype = "%s"\nshards = 1\n' "$type" "$type"
  done
  printf '[[keyspaces]]\nname = "users"\ntype = "register"\nshards = 1\nmixing = "strong_only"\n'
} >"$work/topology.toml"
"$hansa" serve --node only --data-dir "$work/data" --topology "$work/topology.toml" \
  --listen 127.0.0.1:21900 --peer-listen 127.0.0.1:21901 --metrics-listen off 2>"$work/log" &
node=$!
trap 'kill "$node"; wait "$node"; rm -r "$work"' EXIT

kv() { "$hansa" kv "$@" >/dev/null; }
for _ in {1..50}; do
  kv put register strong Oslo --level strong 2>/dev/null && break
  sleep 0.2
done
kv put register eventual Lyon
kv put register deleted soon --level strong
kv delete register deleted
kv incr counter tea 7
kv incr counter tea 5 --level strong
kv incr quota seats 10
kv incr quota seats -- -3
kv add set cart tea --level strong
kv add set cart salt
kv add set cart rum
kv remove set cart rum --level strong
kv put map ada Bonn --field town
kv incr map ada 2 --field visits
kv put multi note one
kv put multi note two --level strong
kv add distinct page ada
kv add distinct page ben
kv put bundle account 90 --sort cash
kv put bundle account 10 --sort debt
# The row `nan` is not valid JSON, so the index cannot check it.
kv put users ada '{"email":"ada@example.com"}'
kv put users nan '{"email":NaN}'
"$hansa" index create users by-email --match /email:string --unique
"$hansa" backup create "$backup"
