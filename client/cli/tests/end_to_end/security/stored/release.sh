# shellcheck shell=bash
# The steps that the generators of all release fixtures share. A generator sources this file, and needs curl, jq and faketime.
set -euo pipefail

# Set the clock back, so that every short-lived record has expired before the test first runs, and the test never changes its behavior.
if [[ -z ${FAKETIME:-} ]]; then
  FAKETIME_DONT_FAKE_MONOTONIC=1 exec faketime -m '2025-01-01 00:00:00 UTC' "$0" "$@"
fi

binary=$(realpath "$1") archive=$(realpath "$2") work=$(mktemp -d)
declare -A pids
trap 'kill -KILL "${pids[@]}" 2>/dev/null || true; wait; rm -r "$work"' EXIT
cd "$work"
export HANSA_ENDPOINTS=127.0.0.1:21950 HANSA_TIMEOUT=20s
nodes=(de fr us)
(umask 077 && head -c 32 /dev/urandom >de.key && head -c 32 /dev/urandom >fr.key)

hansa() { "$binary" "$@"; }
at_site() { HANSA_ENDPOINTS=127.0.0.1:21953 hansa "$@"; }
post() { curl -q --silent --show-error --fail-with-body --noproxy '*' "$@"; }
http() { post --json "$2" "http://127.0.0.1:21960/v1/kv/$1"; }

# dynamodb OPERATION BODY CURL_OPTIONS...
dynamodb() {
  post --aws-sigv4 aws:amz:de:dynamodb --user "${access_key:-dummy:dummy}" --header "X-Amz-Target: DynamoDB_20120810.$1" --json "$2" \
    "${@:3}" http://127.0.0.1:21970
}

# await TEXT COMMAND...: repeats the command until it succeeds and prints the text.
await() {
  local text=$1 output
  shift
  for _ in {1..300}; do
    output=$("$@" 2>&1) && [[ $output == *"$text"* ]] && return
    sleep 0.1
  done
  echo "timed out: $*: $output" >&2
  return 1
}

# start NAME NUMBER FLAGS...
start() {
  "$binary" serve --data-dir "$1" --listen "127.0.0.1:2195$2" --peer-listen "127.0.0.1:2194$2" --metrics-listen "127.0.0.1:2196$2" \
    --history 36500d --cache 4MiB --log-level error "${@:3}" &
  pids[$1]=$!
}

start_cluster() {
  start de 0 --node de --keys file:de.key --dynamodb-listen 127.0.0.1:21970
  start fr 1 --node fr --keys file:fr.key
  start us 2 --node us
  await '' hansa check
}

# stop SIGNAL NAME...
stop() {
  for name in "${@:2}"; do
    kill "-$1" "${pids[$name]}"
    wait "${pids[$name]}" || [[ $1 == KILL ]]
    unset "pids[$name]"
  done
}

# create_cluster: starts a new cluster. Standard input lists the keyspaces that only this release's fixture has.
create_cluster() {
  cat >topology.toml <<END
cluster_id = "release"
epoch = 1
regions = [
  { name = "de", nodes = [{ name = "de", peer_address = "127.0.0.1:21940", client_address = "127.0.0.1:21950" }] },
  { name = "fr", nodes = [{ name = "fr", peer_address = "127.0.0.1:21941", client_address = "127.0.0.1:21951" }] },
  { name = "us", nodes = [{ name = "us", peer_address = "127.0.0.1:21942", client_address = "127.0.0.1:21952" }] },
]
keyspaces = [
  { name = "accounts", type = "register", shards = 2, mixing = "strong_only" },
  { name = "catalog", type = "register", shards = 1 },
  { name = "stock", type = "counter", shards = 1 },
$(cat)
]
END
  start_cluster
  await '' hansa kv scan accounts --level strong
}

# Runs a transaction. The archive contains its items, its request ID and its transaction ID.
transfer() {
  hansa kv put accounts ada 100
  echo '{"items": [{"keyspace": "accounts", "key": "ada", "at_least": 30, "add": -30}, {"keyspace": "accounts", "key": "ben", "add": 30}]}' \
    >transfer.json
  http request_id '{}' | jq -j '"\(.session)-\(.seq)-\(.issued_hlc)/strong/de"' >transfer.request
  hansa kv transact transfer.json --request-id "$(<transfer.request)" -o json | jq -j .transaction_id >transfer.id
}

# apply_access_rules: standard input has the rules that only this release's fixture has.
apply_access_rules() {
  cat >access.toml
  cat >>access.toml <<'END'
roles.all = [{ may = ["read", "write", "tables", "access", "operate"] }]
roles.shop = [{ may = ["download"], keyspace = "catalog" }, { may = ["download", "upload"], keyspace = "stock", prefix = "{user}/" }]
users.anonymous.roles = ["all"]
users.app.roles = ["all"]
users.kiosk.roles = ["shop"]
END
  hansa access apply access.toml --yes
}

# Starts an edge site with a downloaded row and an uploaded increment. Needs the access rules.
start_site() {
  # shellcheck disable=SC2094
  hansa access token kiosk >token
  hansa kv put catalog tea 'Assam'
  hansa kv incr stock kiosk/tea 100
  start kiosk 3 --hub http://127.0.0.1:21950 --token-file token
  await Assam at_site kv get catalog tea
  await 100 at_site kv get stock kiosk/tea
  at_site kv incr stock kiosk/tea -2
  await 98 hansa kv get stock kiosk/tea --level strong
}

# pack FILE...: writes the archive with the cluster's files and these additional files.
pack() {
  tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner --mtime=2025-01-01 --exclude=ballast \
    "${nodes[@]}" de.key fr.key topology.toml "$@" | gzip -9 >"$archive"
}

# finish FILE...: stops all nodes, and writes the archive with these additional files.
finish() {
  # `fr` is killed, so that its next startup recovers an unsealed journal.
  stop KILL fr
  stop TERM de us
  # The site cannot send this increment.
  at_site kv incr stock kiosk/tea -3
  stop TERM kiosk
  pack kiosk token transfer.* "$@"
}
