#!/usr/bin/env bash
# Writes the fixture that `release_0_3.rs` opens. Usage: release_0_3.sh BINARY ARCHIVE

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/release.sh"

at_us() { HANSA_ENDPOINTS=127.0.0.1:21952 hansa "$@"; }
pull() { http pull '{"keyspace": "letters", "consumer": "mails", "wait_ms": 5000}' | jq -e '.deliveries[0].handle'; }

create_cluster <<'END'
  { name = "users", type = "register", shards = 2, mixing = "strong_only" },
  { name = "orders", type = "register", shards = 2 },
  { name = "letters", type = "register", shards = 1 },
  { name = "scans", type = "register", shards = 1, regions = ["us"] },
END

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

transfer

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

apply_access_rules <<'END'
roles.marketing = [{ may = ["read"], keyspace = "orders", fields = ["status"] }]
users.campaigns = { roles = ["marketing"], purpose = "marketing" }
END
hansa access key app -o json | jq -j .id >app.id
start_site
finish app.id
