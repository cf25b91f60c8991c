#!/usr/bin/env bash
# Writes the fixture that `release_0_4.rs` opens. Usage: release_0_4.sh BINARY ARCHIVE

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/release.sh"

at_old() { HANSA_ENDPOINTS=127.0.0.1:21954 hansa "$@"; }

# save_session PORT KEYSPACE KEY VALUE: writes a row, and prints the session token as JSON.
save_session() {
  post --json '{"keyspace": "'"$2"'", "key": "'"$3"'", "value": "'"$4"'", "options": {"level": "session"}}' \
    "http://127.0.0.1:$1/v1/kv/put" | jq -ce .header.session_token
}

# Two lost clusters, of which `second` was restored from `first`. The backup of each lacks the last write of a session.
for name in first second; do
  cat >"$name.toml" <<END
cluster_id = "$name"
epoch = 1
regions = [{ name = "old", nodes = [{ name = "old", peer_address = "127.0.0.1:21944", client_address = "127.0.0.1:21954" }] }]
keyspaces = [{ name = "invoices", type = "register", shards = 1 }]
END
  start "$name" 4 --node old --topology "$name.toml"
  await '' at_old check
  [[ $name == first ]] || at_old backup restore first.backup
  at_old kv put invoices "$name" saved --level strong
  at_old backup create "$name.backup"
  save_session 21964 invoices "$name" lost >"$name.session"
  stop TERM "$name"
done

create_cluster <<'END'
  { name = "users", type = "register", shards = 2, mixing = "strong_only" },
  { name = "letters", type = "register", shards = 1 },
  { name = "holds", type = "register", shards = 1 },
  { name = "invoices", type = "register", shards = 2 },
  { name = "drafts", type = "register", shards = 1 },
END
hansa backup restore second.backup

# The row `nan` is older than the index, and is not valid JSON. The row `seven` has a number in the string field.
hansa kv put users nan '{"email":"nan@example.com","score":NaN}'
hansa index create users by-email --match /email:string --unique --require-json --order-unencrypted --wait
hansa kv put users ada '{"email":"ada@example.com"}'
hansa kv put users seven '{"email":7}'

# The puts of each batch share a log entry.
hansa consumer create mails letters --level stable --writers-only
http batch_write '{"keyspace": "letters", "items": [{"key": "a", "put": "1"}, {"key": "b", "put": "2"}, {"key": "c", "put": "3"}]}'

transfer
hansa kv put drafts ada unsent --level strong
for key in eventual strong transaction batch; do
  hansa kv put holds "$key" old --ttl 3650d --level strong
done

# Drop `drafts` by applying a file that omits it.
grep -v drafts topology.toml >next.toml
hansa topology apply next.toml --wait 30s

hansa dynamodb init --shards 2 --plain-index-keys
apply_access_rules </dev/null
access_key=$(hansa access key app -o json | jq -j '"\(.id):\(.secret)"')
table='"BillingMode": "PAY_PER_REQUEST",
  "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}], "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}]'
stream='"StreamSpecification": {"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"}'
await '' dynamodb CreateTable '{"TableName": "Visits", '"$table"'}'
dynamodb CreateTable '{"TableName": "Tickets", '"$table, $stream"'}'
dynamodb CreateTable '{"TableName": "Carts", "Tags": [{"Key": "hansa:keyspace", "Value": "dynamodb-regional"}], '"$table, $stream"'}'

# Two attempts of one SDK call for each table. The test repeats the call for `Visits`, and needs the same bytes as the body.
for name in Visits Tickets Carts; do
  await '' dynamodb GetItem '{"TableName": "'$name'", "Key": {"id": {"S": "ada"}}}'
  jq -cjS . >"$name.update" <<<'{"TableName": "'$name'", "Key": {"id": {"S": "ada"}},
    "UpdateExpression": "ADD uses :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}'
  for attempt in 1 2; do
    dynamodb UpdateItem "@$name.update" --header "amz-sdk-invocation-id: $name" --header "amz-sdk-request: attempt=$attempt; max=3"
  done
done
dynamodb TransactWriteItems '{"ClientRequestToken": "once",
  "TransactItems": [{"Put": {"TableName": "Visits", "Item": {"id": {"S": "ben"}, "uses": {"N": "5"}}}}]}'
# The nodes append the stream records in the background.
sleep 3

# Move the records of `de` and `fr` into tables. Their later records, and all records of `us`, stay in the journal.
hansa admin compact
HANSA_ENDPOINTS=127.0.0.1:21951 hansa admin compact

http batch_write '{"keyspace": "letters", "items": [{"key": "a", "put": "4"}, {"key": "d", "put": "5"}]}'
save_session 21960 letters e 6 >release.session

hansa kv put holds eventual new --keep-ttl --level eventual
hansa kv put holds strong new --keep-ttl --level strong
hansa kv transact - <<<'{"items": [{"keyspace": "holds", "key": "transaction", "put": "new", "keep_ttl": true}]}'
http batch_write '{"keyspace": "holds", "items": [{"key": "batch", "put": "new", "keep_ttl": true}]}'

# Concurrent transactions on one row, which the node commits in groups.
post --no-progress-meter --parallel --parallel-immediate --json '{"items": [{"keyspace": "users", "key": "count", "add": 1}]}' \
  'http://127.0.0.1:21960/v1/kv/transact#[1-12]'

start_site
finish {first,second,release}.session Visits.update
