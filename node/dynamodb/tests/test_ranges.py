"""Queries, scans and indexes."""

from decimal import Decimal

import pytest
from nodes import eventually
from support import all_items, create_table, definitions, index, item, values, wait_until_active

# The attributes `r`, `s` and `b` all increase from one item to the next.
ITEMS = [
    item(p="a", g="a", r=Decimal(number), s=string, b=binary)
    for number, string, binary in [
        ("-10", "a", b"\0"),
        ("-1.5", "a\0", b"\0\0"),
        ("0", "ab", b"\x80"),
        ("2", "\uffff", b"\xff"),
        ("10", "😀", b"\xff\xff"),
    ]
]
UNINDEXED = [item(p=f"other-{it}", r=0) for it in range(4)]


@pytest.fixture(scope="module")
def filled(eu):
    table = create_table(
        eu,
        AttributeDefinitions=definitions(p="S", r="N", g="S", s="S", b="B"),
        LocalSecondaryIndexes=[index("local", "p", "s")],
        GlobalSecondaryIndexes=[index("global", "g", "b"), index("multi", "g p", "s b")],
    )
    for it in ITEMS + UNINDEXED:
        eu.put_item(TableName=table, Item=it)
    eventually(lambda: eu.scan(TableName=table)["Count"] == len(ITEMS + UNINDEXED), "the local replica")
    return table


@pytest.mark.parametrize("forward", [True, False])
@pytest.mark.parametrize(
    ("name", "condition", "value", "expected"),
    [
        (None, "p = :a AND r <= :v", 10, ITEMS),
        (None, "p = :a AND :v < r", 0, ITEMS[3:]),
        ("local", "p = :a AND s BETWEEN :a AND :v", "😀", ITEMS),
        ("local", "p = :a AND begins_with(s, :v)", "a", ITEMS[:3]),
        ("global", "g = :a AND b > :v", b"\0", ITEMS[1:]),
        ("global", "g = :a AND begins_with(b, :v)", b"\xff", ITEMS[3:]),
        ("multi", "g = :a AND p = :a AND s > :v", "a", ITEMS[1:]),
        ("multi", "g = :a AND p = :a AND s = :a AND b < :v", b"\xff", ITEMS[:1]),
    ],
)
def test_query_pages_are_in_key_order(eu, filled, name, condition, value, expected, forward):
    request = {"TableName": filled, "KeyConditionExpression": condition, **values(a="a", v=value)}
    if name:
        request["IndexName"] = name
    found = all_items(eu, "query", Limit=2, ScanIndexForward=forward, **request)
    assert found == (expected if forward else expected[::-1])


def test_limit_applies_before_the_filter(eu, filled):
    page = eu.query(
        TableName=filled, KeyConditionExpression="p = :a", FilterExpression="s = :a", Limit=3, **values(a="a")
    )
    assert (page["Items"], page["ScannedCount"], page["LastEvaluatedKey"]) == (ITEMS[:1], 3, item(p="a", r=0))


@pytest.mark.parametrize(("options", "expected"), [({}, ITEMS + UNINDEXED), ({"IndexName": "global"}, ITEMS)])
def test_parallel_scan_returns_each_item_once(eu, filled, options, expected):
    request = {"TableName": filled, "TotalSegments": 3, "Limit": 2, **options}
    found = [it for segment in range(3) for it in all_items(eu, "scan", Segment=segment, **request)]
    assert len(found) == len(expected) and all(it in found for it in expected)


def test_new_index_covers_existing_items_and_follows_updates(eu, key):
    table = create_table(eu)
    eu.put_item(TableName=table, Item=key | item(g="a", unprojected=1))
    updates = [{"Create": index("new", "g", projection="KEYS_ONLY")}]
    eu.update_table(TableName=table, AttributeDefinitions=definitions(g="S"), GlobalSecondaryIndexUpdates=updates)
    wait_until_active(eu, table)
    query = {"TableName": table, "IndexName": "new", "KeyConditionExpression": "g = :g", **values(g="a")}
    assert eventually(lambda: eu.query(**query)["Items"], "the index entry") == [key | item(g="a")]
    eu.update_item(TableName=table, Key=key, UpdateExpression="REMOVE g")
    eventually(lambda: not eu.query(**query)["Items"], "the removal of the index entry")
