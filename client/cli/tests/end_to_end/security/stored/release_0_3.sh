#!/usr/bin/env bash
# Writes the fixture that `release_0_3.rs` opens. Needs curl, jq and faketime. Usage: release_0_3.sh BINARY ARCHIVE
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

hansa() { "$binary" "$@"; }
at_us() { HANSA_ENDPOINTS=127.0.0.1:21952 hansa "$@"; }
at_site() { HANSA_ENDPOINTS=127.0.0.1:21953 hansa "$@"; }
post() { curl -q --silent --show-error --fail-with-body --noproxy '*' "$@"; }
http() { post --json "$2" "http://127.0.0.1:21960/v1/kv/$1"; }
pull() { http pull '{"keyspace": "letters", "consumer": "mails", "wait_ms": 5000}' | jq -e '.deliveries[0].handle'; }
dynamodb() {
  post --aws-sigv4 aws:amz:de:dynamodb --user dummy:dummy --header "X-Amz-Target: DynamoDB_20120810.$1" --json "$2" http://127.0.0.1:21970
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

(umask 077 && head -c 32 /dev/urandom >de.key && head -c 32 /dev/urandom >fr.key)
cat >topology.toml <<'END'
cluster_id = "release"
epoch = 1
regions = [
  { name = "de", nodes = [{ name = "de", peer_address = "127.0.0.1:21940", client_address = "127.0.0.1:21950" }] },
  { name = "fr", nodes = [{ name = "fr", peer_address = "127.0.0.1:21941", client_address = "127.0.0.1:21951" }] },
  { name = "us", nodes = [{ name = "us", peer_address = "127.0.0.1:21942", client_address = "127.0.0.1:21952" }] },
]
keyspaces = [
  { name = "accounts", type = "register", shards = 2, mixing = "strong_only" },
  { name = "users", type = "register", shards = 2, mixing = "strong_only" },
  { name = "orders", type = "register", shards = 2 },
  { name = "letters", type = "register", shards = 1 },
  { name = "catalog", type = "register", shards = 1 },
  { name = "stock", type = "counter", shards = 1 },
  { name = "scans", type = "register", shards = 1, regions = ["us"] },
]
END
start_cluster
await '' hansa kv scan accounts --level strong

# Indexes: one is built from existing rows, and the other is maintained by writes.
hansa kv put orders 1 '{"status":"open","total":30}'
hansa kv put orders 2 '{"status":"open","total":20}'
hansa index create orders by-status --match /status:string --order /total:number --order-unencrypted --wait
hansa index create users by-email --match /email:string --unique --order-unencrypted
hansa kv put users ada '{"email":"ada@example.com"}'
hansa kv put users ben '{"email":"old@example.com"}'

hansa keyspace create plans --type register --quorum region --mixing strong_only --shards 2
hansa kv put plans ada free --level regional

hansa dynamodb init --shards 2 --plain-index-keys
dynamodb CreateTable '{"TableName": "Tickets", "BillingMode": "PAY_PER_REQUEST",
  "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}, {"AttributeName": "holder", "AttributeType": "S"}],
  "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
  "GlobalSecondaryIndexes": [{"IndexName": "by-holder", "KeySchema": [{"AttributeName": "holder", "KeyType": "HASH"}],
    "Projection": {"ProjectionType": "ALL"}}],
  "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"}}'
dynamodb CreateTable '{"TableName": "Carts", "BillingMode": "PAY_PER_REQUEST",
  "Tags": [{"Key": "hansa:keyspace", "Value": "dynamodb-regional"}],
  "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}], "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}]}'
await '' dynamodb UpdateTimeToLive '{"TableName": "Tickets", "TimeToLiveSpecification": {"Enabled": true, "AttributeName": "ends"}}'
await '' dynamodb PutItem '{"TableName": "Tickets", "Item": {"id": {"S": "1"}, "holder": {"S": "ada"}, "price": {"N": "12.5"}}}'
await '' dynamodb PutItem '{"TableName": "Carts", "Item": {"id": {"S": "ada"}, "goods": {"SS": ["tea"]}}}'
await '"Count":1' dynamodb Query '{"TableName": "Tickets", "IndexName": "by-holder",
  "KeyConditionExpression": "holder = :h", "ExpressionAttributeValues": {":h": {"S": "ada"}}}'

# The archive contains this transaction's items, its request ID and its transaction ID.
hansa kv put accounts ada 100
echo '{"items": [{"keyspace": "accounts", "key": "ada", "at_least": 30, "add": -30}, {"keyspace": "accounts", "key": "ben", "add": 30}]}' \
  >transfer.json
http request_id '{}' | jq -j '"\(.session)-\(.seq)-\(.issued_hlc)/strong/de"' >transfer.request
hansa kv transact transfer.json --request-id "$(<transfer.request)" -o json | jq -j .transaction_id >transfer.id

# Move the records of `de` into tables. Its later records stay in the journal.
hansa admin compact

# More than 1 MiB of large changes, which a flush leaves in the journal and refers to by pointers.
for number in 1 2 3 4 5 6; do
  head -c 400000 /dev/zero | tr '\0' "$number" >scan
  at_us kv put scans page --file scan
done
stop TERM "${nodes[@]}"
start_cluster

hansa kv put orders 2 '{"status":"paid","total":20}'
hansa kv put orders 3 '{"status":"open","total":4}'
hansa kv put users ben '{"email":"ben@example.com"}'
hansa kv transact - --level regional <<<'{"items": [{"keyspace": "plans", "key": "ada", "value": "free", "put": "pro"},
  {"keyspace": "plans", "key": "ben", "put": "free"}]}'

# A consumer with a parked change, a finished change and an unread change.
hansa consumer create mails letters
hansa kv put letters ada parked
handle=$(pull)
http ack '{"keyspace": "letters", "consumer": "mails", "failed": [{"handle": '"$handle"', "why": "no ink", "after_ms": 60000}]}'
hansa kv put letters ben finished
handle=$(pull)
http ack '{"keyspace": "letters", "consumer": "mails", "done": ['"$handle"']}'
# The node parks the failed change after two seconds, and then saves the position.
sleep 6
hansa kv put letters eva unread

# An edge site with a downloaded row, an uploaded increment and an increment that it has not sent yet.
cat >access.toml <<'END'
roles.all = [{ may = ["read", "write", "tables", "access", "operate"] }]
roles.marketing = [{ may = ["read"], keyspace = "orders", fields = ["status"] }]
roles.shop = [{ may = ["download"], keyspace = "catalog" }, { may = ["download", "upload"], keyspace = "stock", prefix = "{user}/" }]
users.anonymous.roles = ["all"]
users.app.roles = ["all"]
users.campaigns = { roles = ["marketing"], purpose = "marketing" }
users.kiosk.roles = ["shop"]
END
hansa access apply access.toml --yes
hansa access key app -o json | jq -j .id >app.id
hansa access token kiosk >token
hansa kv put catalog tea 'Assam'
hansa kv incr stock kiosk/tea 100
start kiosk 3 --hub http://127.0.0.1:21950 --token-file token
await Assam at_site kv get catalog tea
await 100 at_site kv get stock kiosk/tea
at_site kv incr stock kiosk/tea -2
await 98 hansa kv get stock kiosk/tea --level strong

# `fr` is killed, so that its next startup recovers an unsealed journal.
stop KILL fr
stop TERM de us
at_site kv incr stock kiosk/tea -3
stop TERM kiosk

tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner --mtime=2025-01-01 --exclude=ballast \
  "${nodes[@]}" kiosk de.key fr.key topology.toml token transfer.* app.id | gzip -9 >"$archive"
