"""BatchWriteItem and BatchGetItem."""

import pytest
from nodes import eventually
from support import item, read, rejected


def complete(call, requests, unprocessed):
    """Sends a batch until nothing is left unprocessed, and returns all replies."""
    replies = []

    def send():
        replies.append(call(RequestItems=replies[-1][unprocessed] if replies else requests))
        return not replies[-1][unprocessed]

    eventually(send, "the batch")
    return replies


def test_full_batches_span_tables(eu, us, table, other_table, key):
    eu.put_item(TableName=other_table, Item=key)
    keys = [key | item(r=it) for it in range(99)]
    writes = {table: [{"PutRequest": {"Item": it}} for it in keys[:24]], other_table: [{"DeleteRequest": {"Key": key}}]}
    complete(eu.batch_write_item, writes, "UnprocessedItems")
    reads = {table: {"Keys": keys, "ConsistentRead": True}, other_table: {"Keys": [key], "ConsistentRead": True}}
    replies = complete(us.batch_get_item, reads, "UnprocessedKeys")
    found = [
        (name, int(it["r"]["N"])) for reply in replies for name, items in reply["Responses"].items() for it in items
    ]
    assert sorted(found) == [(table, it) for it in range(24)]


@pytest.mark.parametrize("sort_keys", [[], [0, 0], [0, "string"], range(26)])
def test_invalid_batch_writes_nothing(eu, table, key, sort_keys):
    with rejected():
        eu.batch_write_item(RequestItems={table: [{"PutRequest": {"Item": key | item(r=it)}} for it in sort_keys]})
    assert read(eu, table, key) is None


@pytest.mark.parametrize("sort_keys", [[], [0, 0], range(101)])
def test_invalid_batch_read(eu, table, key, sort_keys):
    with rejected():
        eu.batch_get_item(RequestItems={table: {"Keys": [key | item(r=it) for it in sort_keys]}})


def test_batch_read_cannot_mix_expressions_and_legacy_parameters(eu, table, other_table, key):
    reads = {
        table: {"Keys": [key], "ProjectionExpression": "a"},
        other_table: {"Keys": [key], "AttributesToGet": ["a"]},
    }
    with rejected():
        eu.batch_get_item(RequestItems=reads)
