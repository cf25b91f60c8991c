#!/usr/bin/env bash
# Writes the fixture that `killed_0_4.rs` opens. Usage: killed_0_4.sh BINARY ARCHIVE
# The script fails if the kill has missed the transactions, the index build or the rebalancing. Run it again then.

# shellcheck source-path=SCRIPTDIR
source "$(dirname "$0")/release.sh"

rows=600

# metric NUMBER NAME: prints the sum of a node's metric.
metric() { post "http://127.0.0.1:2196$1/metrics" | awk -v name="$2" '$1 ~ "^hansa_" name "($|[{])" { sum += $2 } END { print sum + 0 }'; }
is_positive() { (($(metric "$@") > 0)); }

create_cluster <<<'  { name = "orders", type = "register", shards = 24, regions = ["de", "us"] },'
seq "$rows" | jq -c '{keyspace: "orders", op: "put", key: tostring, value: ({number: .} | tojson)}' >orders.jsonl
hansa kv import orders.jsonl --level eventual
await '' hansa repair verify

# A second node in `de` copies its shards slowly.
sed -i 's/21950" }/&, { name = "de-2", peer_address = "127.0.0.1:21943", client_address = "127.0.0.1:21953" }/' topology.toml
hansa topology apply topology.toml --max-rate 1kB/s
start de-2 3 --node de-2 --join
nodes+=(de-2)
await '' is_positive 3 move_copied_bytes

# Each client moves one unit after another between its own two rows, and stops at its first error.
for client in {0..5}; do
  post --fail-early --write-out '%{stderr}%{http_code}\n' --json '{"items": [
    {"keyspace": "accounts", "key": "'"$client"'/from", "add": -1}, {"keyspace": "accounts", "key": "'"$client"'/to", "add": 1}]}' \
    "http://127.0.0.1:2196$((client % 3))/v1/kv/transact#[1-1000]" >/dev/null 2>"$client.codes" &
  await 200 cat "$client.codes"
done

hansa index create orders by-number --order /number:number --order-unencrypted &
await '' is_positive 2 index_backfilled_rows_total
kill -KILL "${pids[@]}"
wait
pids=()
grep --count --no-filename '^200$' {0..5}.codes >acknowledged
pack acknowledged

# A node that runs alone cannot finish a transaction or a move. It resumes its index build, so it reads only the remaining rows.
start us 2 --node us
await '' is_positive 2 transaction_intents
await '' is_positive 2 move_stage
await '' hansa index query orders by-number --level eventual --endpoint 127.0.0.1:21952
remaining=$(metric 2 index_backfilled_rows_total)
echo "us had $(metric 2 transaction_intents) intents, and $remaining of $rows rows were not indexed"
((remaining > 0 && remaining < rows))
