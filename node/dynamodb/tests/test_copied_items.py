"""A page copies the stored JSON of its items, unless it needs their attributes. Both ways must give the same page."""

import json
import time
from decimal import Decimal

import pytest
from nodes import eventually
from support import create_table, definitions, index, item, values

# This filter accepts every item, but makes the node parse it.
PARSING = {"FilterExpression": "attribute_not_exists(absent)"}

ESCAPES = '"\\/\0\n\u2028é😀'
NESTED = {ESCAPES: [None, True, b"\xff", Decimal("-1.5"), {1, 20}, {"", ESCAPES}, {b"", b"\0"}, {}, []]}
ITEMS = [
    item(p="a", r=ESCAPES, g="a", s=ESCAPES, nested=NESTED),
    item(p="a", r="unindexed"),
    # An item is returned until a sweep deletes it, and sweeps ignore times that are older than five years.
    item(p="a", r="old", g="a", s="old", expires=1),
    item(p="a", r="expiring", g="a", s="expiring", expires=int(time.time()) + 86400),
    # The JSON of these items is larger than their size, which must end a page after the fourth.
    *(item(p="a", r=f"large-{it}", g="a", s="large", text='"' * 300_000) for it in range(5)),
]
# A native client can store other forms of an item, and an index key of the wrong type.
NATIVE = {
    "spaces": r' { "g": {"S": "\u0061"}, "p": {"\u0053": "a"}, "r": {"S": "spaces"}, "s": {"S": "\ud83d\ude00\/"} } ',
    "unsorted": '{"r":{"S":"unsorted"},"p":{"S":"a"},"n":{"N":"1.0"},"g":{"S":"a"},"s":{"S":"x"}}',
    "mistyped": '{"g":{"N":"1"},"p":{"S":"a"},"r":{"S":"mistyped"},"s":{"BOOL":true}}',
}


@pytest.fixture(scope="module")
def filled(cluster, eu):
    table = create_table(
        eu,
        AttributeDefinitions=definitions(p="S", r="S", g="S", s="S"),
        LocalSecondaryIndexes=[index("local", "p", "s")],
        GlobalSecondaryIndexes=[index("global", "g", "s"), index("keys", "g", projection="KEYS_ONLY")],
    )
    eu.update_time_to_live(TableName=table, TimeToLiveSpecification={"Enabled": True, "AttributeName": "expires"})
    for it in ITEMS:
        eu.put_item(TableName=table, Item=it)
    stored = cluster.run("kv", "get", "dynamodb-catalog", "table", table, "--output", "json").stdout
    generation = json.loads(json.loads(stored)["value"])["generation"]
    for sort, text in NATIVE.items():
        cluster.run("kv", "put", "dynamodb", f"{table}/{generation}/a", text, "--sort", sort)

    def count():
        return sum(it["Count"] for it in pages(eu, "scan", TableName=table, Select="COUNT"))

    eventually(lambda: count() == len(ITEMS) + len(NATIVE), "the local replica")
    return table


def pages(client, operation, **request):
    responses = client.get_paginator(operation).paginate(ReturnConsumedCapacity="INDEXES", **request)
    return [{name: value for name, value in it.items() if name != "ResponseMetadata"} for it in responses]


@pytest.mark.parametrize("options", [{}, {"Limit": 2}, {"Select": "COUNT"}])
@pytest.mark.parametrize(("name", "partition"), [(None, "p"), ("local", "p"), ("global", "g"), ("keys", "g")])
@pytest.mark.parametrize("operation", ["query", "scan"])
def test_copied_and_parsed_items_give_the_same_pages(eu, filled, operation, name, partition, options):
    request = {"TableName": filled, **options}
    if name:
        request["IndexName"] = name
    if operation == "query":
        request |= {"KeyConditionExpression": f"{partition} = :a", **values(a="a")}
    copied = pages(eu, operation, **request)
    assert sum(it["Count"] for it in copied) == len(ITEMS) + len(NATIVE) - (2 if name else 0)
    if name == "keys":
        # The index lacks the filter's attribute, and must never copy a whole item.
        assert all(set(found) == {"p", "r", "g"} for it in copied for found in it.get("Items", []))
    else:
        assert len(copied) > 1 and copied == pages(eu, operation, **request, **PARSING)
