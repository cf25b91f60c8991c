"""Requests that need more than the node's memory budget has."""

from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest
from nodes import eventually
from support import item, read, values

LARGE = "x" * 390_000


def rejections(cluster):
    return cluster.metric("eu", "hansa_request_memory_rejections_total")


def put_items(client, table, key, count, text):
    keys = [key | item(r=it) for it in range(count)]
    for it in keys:
        client.put_item(TableName=table, Item=it | item(v=text))
    return keys


def test_batch_of_ordinary_items_needs_one_request(eu, other_table, key):
    keys = put_items(eu, other_table, key, 100, "x" * 4000)
    reply = eu.batch_get_item(RequestItems={other_table: {"Keys": keys, "ConsistentRead": True}})
    assert (len(reply["Responses"][other_table]), reply["UnprocessedKeys"]) == (100, {})


@pytest.mark.parametrize("is_consistent", [False, True])
def test_batch_returns_16_mib_on_an_idle_node(cluster, eu, other_table, key, is_consistent):
    request = {"Keys": put_items(eu, other_table, key, 45, LARGE), "ConsistentRead": is_consistent}
    before = rejections(cluster)

    def page_sizes(options):
        pages, left = [], {other_table: request | options}
        while left:
            reply = eu.batch_get_item(RequestItems=left)
            pages.append([int(it["r"]["N"]) for it in reply["Responses"][other_table]])
            left = reply["UnprocessedKeys"]
        assert sorted(it for page in pages for it in page) == list(range(45))
        assert rejections(cluster) == before
        return [len(it) for it in pages]

    # A 44th item would exceed 16 MiB. A busy node may end a batch earlier.
    eventually(lambda: page_sizes({})[0] == 43, "a full response")
    # With a projection, only the selected attributes count.
    eventually(lambda: page_sizes({"ProjectionExpression": "r"}) == [45], "one response with all keys")


def test_concurrent_updates_of_large_items_are_applied_once(eu, other_table, key):
    keys = put_items(eu, other_table, key, 32, LARGE)

    def add(it):
        eu.update_item(TableName=other_table, Key=it, UpdateExpression="ADD n :n", **values(n=1))

    with ThreadPoolExecutor(len(keys)) as pool:
        list(pool.map(add, keys))
    assert [read(eu, other_table, it)["n"] for it in keys] == [{"N": "1"}] * len(keys)


def test_concurrent_transactions_on_large_items_wait_for_memory(cluster, eu, other_table, key):
    keys, rounds = put_items(eu, other_table, key, 20, LARGE), 0

    def add(some):
        updates = [{"TableName": other_table, "Key": it, "UpdateExpression": "ADD n :n", **values(n=1)} for it in some]
        eu.transact_write_items(TransactItems=[{"Update": it} for it in updates])

    def both_commit_without_rejection():
        nonlocal rounds
        before = rejections(cluster)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(add, [keys[:10], keys[10:]]))
        rounds += 1
        return rejections(cluster) == before

    # On a busy node, the wait for memory can time out. The client then retries, so every round commits.
    eventually(both_commit_without_rejection, "two transactions without a rejection")
    assert [read(eu, other_table, it)["n"] for it in keys] == [{"N": str(rounds)}] * len(keys)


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
