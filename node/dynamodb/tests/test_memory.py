"""Requests that need more than the node's memory budget has."""

from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

from nodes import eventually
from support import item, read, values

LARGE = "x" * 390_000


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
    request = {"Keys": put_items(eu, other_table, key, 45, LARGE), "ConsistentRead": True}
    first = eu.batch_get_item(RequestItems={other_table: request})
    second = eu.batch_get_item(RequestItems=first["UnprocessedKeys"])
    pages = [[int(it["r"]["N"]) for it in reply["Responses"][other_table]] for reply in (first, second)]
    # One more item would exceed 16 MiB.
    assert (len(pages[0]), second["UnprocessedKeys"]) == (43, {})
    assert sorted(pages[0] + pages[1]) == list(range(45))

    # Only the selected attributes count.
    projected = eu.batch_get_item(RequestItems={other_table: request | {"ProjectionExpression": "r"}})
    assert (len(projected["Responses"][other_table]), projected["UnprocessedKeys"]) == (45, {})


def test_concurrent_updates_of_large_items_are_applied_once(eu, other_table, key):
    keys = put_items(eu, other_table, key, 32, LARGE)

    def add(it):
        eu.update_item(TableName=other_table, Key=it, UpdateExpression="ADD n :n", **values(n=1))

    with ThreadPoolExecutor(len(keys)) as pool:
        list(pool.map(add, keys))
    assert [read(eu, other_table, it)["n"] for it in keys] == [{"N": "1"}] * len(keys)


def test_concurrent_transactions_on_large_items_wait_for_memory(eu, other_table, key):
    keys = put_items(eu, other_table, key, 20, LARGE)

    def add(some):
        updates = [{"TableName": other_table, "Key": it, "UpdateExpression": "ADD n :n", **values(n=1)} for it in some]
        reply = eu.transact_write_items(TransactItems=[{"Update": it} for it in updates])
        return reply["ResponseMetadata"]["RetryAttempts"]

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(add, [keys[:10], keys[10:]])) == [0, 0]
    assert [read(eu, other_table, it)["n"] for it in keys] == [{"N": "1"}] * len(keys)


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
