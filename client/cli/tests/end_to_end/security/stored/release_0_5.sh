#!/usr/bin/env bash
# Writes the fixture that `release_0_5.rs` opens. Usage: release_0_5.sh BINARY ARCHIVE

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/release.sh"

at_old() { HANSA_ENDPOINTS=127.0.0.1:21954 hansa "$@"; }

# Another cluster, whose backup is merged into a keyspace that has rows.
cat >other.toml <<'END'
cluster_id = "other"
epoch = 1
regions = [{ name = "old", nodes = [{ name = "old", peer_address = "127.0.0.1:21944", client_address = "127.0.0.1:21954" }] }]
keyspaces = [{ name = "invoices", type = "register", shards = 1 }]
END
start other 4 --node old --topology other.toml
await '' at_old check
at_old kv put invoices other merged --level strong
at_old backup create other.backup
stop TERM other

create_cluster <<'END'
  { name = "users", type = "register", shards = 2, mixing = "strong_only" },
  { name = "letters", type = "register", shards = 1 },
  { name = "logins", type = "register", shards = 1 },
  { name = "settings", type = "map", shards = 1 },
  { name = "invoices", type = "register", shards = 1 },
  { name = "locks", type = "register", shards = 1 },
END
hansa kv put invoices own kept --level strong
hansa backup restore other.backup
transfer

hansa kv put locks door ada --level eventual
hansa topology apply --set keyspaces.locks.mixing=strong_only --set keyspaces.locks.default_level=strong --wait 60s

# Only gRPC has the call with which an SDK creates a keyspace. The request is `create { name: "jobs" type: "register" }`.
printf '\0\0\0\0\x12\x0a\x10\x0a\x04jobs\x12\x08register' |
  post --http2-prior-knowledge --header 'Content-Type: application/grpc' --data-binary @- --output /dev/null \
    http://127.0.0.1:21950/hansa.v1.Admin/ChangeKeyspaces
await '' hansa kv put jobs first waiting --level strong

# `by-email` has no requirements, so it admits the rows `nan` and `seven` without indexing them.
hansa index create users by-email --key-prefix mail/ --match /email:string --unique --order-unencrypted
hansa index create users by-phone --key-prefix phone/ --match /phone:string --unique --require-json --require-types --order-unencrypted
hansa kv put users mail/ada '{"email":"ada@example.com"}'
hansa kv put users mail/nan '{"email":"nan@example.com","score":NaN}'
hansa kv put users mail/seven '{"email":7}'
hansa kv put users phone/ada '{"phone":"123"}'

hansa dynamodb init --shards 2 --plain-index-keys --accept-aws-settings --aws-region eu-west-3=fr
apply_access_rules </dev/null
access_key=$(hansa access key app -o json | jq -j '"\(.id):\(.secret)"')
await '' dynamodb CreateTable '{"TableName": "Visits", "BillingMode": "PAY_PER_REQUEST", "SSESpecification": {"Enabled": true},
  "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}], "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}]}'
await '' dynamodb PutItem '{"TableName": "Visits", "Item": {"id": {"S": "ada"}}}'
dynamodb UpdateContinuousBackups '{"TableName": "Visits", "PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": true}}'
dynamodb UpdateTable '{"TableName": "Visits", "MultiRegionConsistency": "STRONG",
  "ReplicaUpdates": [{"Create": {"RegionName": "eu-west-3"}}]}'

# Without their touches, these values would have expired after an hour.
hansa kv put logins eventual ada --ttl 1h --level strong
hansa kv put logins strong ben --ttl 1h --level strong
hansa kv put settings ada dark --field theme --ttl 1h --level strong
hansa kv touch logins strong --ttl 3650d --level strong

# Move the records of `de` and `fr` into tables. Their later records, and all records of `us`, stay in the journal.
hansa admin compact
HANSA_ENDPOINTS=127.0.0.1:21951 hansa admin compact

hansa kv touch logins eventual --ttl 3650d --level eventual
hansa kv touch settings ada --field theme --ttl 3650d --level strong

# A change whose delivery times out twice, and then fails.
hansa consumer create mails letters
hansa kv put letters a 1
pull='{"keyspace": "letters", "consumer": "mails", "wait_ms": 1000, "answer_ms": 1000}'
await '"attempt":2' http pull "$pull"
handle=$(http pull "${pull//1000/20000}" | jq -e '.deliveries[0].handle')
http ack '{"keyspace": "letters", "consumer": "mails", "failed": [{"handle": '"$handle"', "after_ms": 60000}]}'
# The node saves the consumer's progress in the background.
sleep 8

start_site
finish
