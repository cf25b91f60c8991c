"""Requests that need more than the node's memory budget has."""

from concurrent.futures import ThreadPoolExecutor
from time import monotonic
from uuid import uuid4

from botocore.exceptions import ClientError
from nodes import eventually
from support import item, read, values

LARGE = "x" * 390_000

# The seconds after which a busy node may end a batch, or stop waiting for memory.
HALF_TIME_LIMIT = 5


def put_items(client, table, key, count, text):
    keys = [key | item(r=it) for it in range(count)]
    for it in keys:
        client.put_item(TableName=table, Item=it | item(v=text))
    return keys


def test_batch_of_ordinary_items_needs_one_request(eu, other_table, key):
    keys = put_items(eu, other_table, key, 100, "x" * 4000)
    reply = eu.batch_get_item(RequestItems={other_table: {"Keys": keys, "ConsistentRead": True}})
    assert (len(reply["Responses"][other_table]), reply["UnprocessedKeys"]) == (100, {})


def test_batch_returns_16_mib_on_an_idle_node(eu, other_table, key):
    request = {"Keys": put_items(eu, other_table, key, 45, LARGE)}
    # A 44th item would exceed 16 MiB. With a projection, only the selected attributes count.
    for options, expected in [({}, 43), ({"ProjectionExpression": "r"}, 45)]:
        began = monotonic()
        reply = eu.batch_get_item(RequestItems={other_table: request | options})
        returned = [it["r"] for it in reply["Responses"][other_table]]
        assert len(returned) == expected or monotonic() - began >= HALF_TIME_LIMIT
        left = [it["r"] for it in reply["UnprocessedKeys"].get(other_table, {"Keys": []})["Keys"]]
        assert sorted(int(it["N"]) for it in returned + left) == list(range(45))


def test_concurrent_updates_of_large_items_are_applied_once(eu, other_table, key):
    keys = put_items(eu, other_table, key, 32, LARGE)

    def add(it):
        eu.update_item(TableName=other_table, Key=it, UpdateExpression="ADD n :n", **values(n=1))

    with ThreadPoolExecutor(len(keys)) as pool:
        list(pool.map(add, keys))
    assert [read(eu, other_table, it)["n"] for it in keys] == [{"N": "1"}] * len(keys)


def test_concurrent_transactions_on_large_items_wait_for_memory(cluster, eu, other_table, key):
    keys, client = put_items(eu, other_table, key, 20, LARGE), cluster.client("eu", retries=0)

    def add(some):
        updates = [{"TableName": other_table, "Key": it, "UpdateExpression": "ADD n :n", **values(n=1)} for it in some]
        began = monotonic()
        try:
            client.transact_write_items(TransactItems=[{"Update": it} for it in updates])
        except ClientError:
            if monotonic() - began < HALF_TIME_LIMIT:
                raise
            return []
        return some

    with ThreadPoolExecutor(2) as pool:
        committed = [it for some in pool.map(add, [keys[:10], keys[10:]]) for it in some]
    assert [read(eu, other_table, it)["n"] for it in committed] == [{"N": "1"}] * len(committed)


def test_request_beyond_the_largest_charge_succeeds_on_an_idle_node(eu, other_table, key):
    items = [key | item(r=it, v=LARGE) for it in range(25)]
    requests = {other_table: [{"PutRequest": {"Item": it}} for it in items]}

    def send():
        nonlocal requests
        requests = eu.batch_write_item(RequestItems=requests)["UnprocessedItems"]
        return not requests

    eventually(send, "the batch")
    assert read(eu, other_table, key | item(r=24)) == items[24]


def test_replay_of_the_largest_transaction_reports_all_its_items(eu, other_table, key):
    puts = [{"Put": {"TableName": other_table, "Item": key | item(r=it, v=LARGE)}} for it in range(10)]
    request = {"TransactItems": puts, "ClientRequestToken": str(uuid4()), "ReturnConsumedCapacity": "TOTAL"}
    eu.transact_write_items(**request)

    def reports_all_items():
        [consumed] = eu.transact_write_items(**request)["ConsumedCapacity"]
        # A transaction counts two units for every 4 KiB of an item.
        return consumed["ReadCapacityUnits"] == 2 * 96 * len(puts)

    eventually(reports_all_items, "the capacity of all items")
