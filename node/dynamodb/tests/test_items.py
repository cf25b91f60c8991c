"""Reads and writes of single items."""

from decimal import Decimal

import boto3
import pytest
from boto3.dynamodb.conditions import Attr, Key
from support import item, read, rejected, unique


def test_resource_api_returns_every_type_in_another_region(cluster, table):
    eu, us = (cluster.client(it, factory=boto3.resource).Table(table) for it in ("eu", "us"))
    order = {"p": unique(), "r": 1, "price": Decimal("9.95"), "photo": b"\0\xff", "paid": False, "note": None}
    order |= {"labels": {"", "é"}, "sizes": {1, 2}, "codes": {b"a"}, "parts": [{"name": "😀"}, [], {}]}
    with eu.batch_writer() as batch:
        batch.put_item(order)
        batch.put_item(order | {"r": 2, "paid": True})
    unpaid = us.query(
        KeyConditionExpression=Key("p").eq(order["p"]), FilterExpression=Attr("paid").eq(False), ConsistentRead=True
    )
    assert (unpaid["Items"], unpaid["ScannedCount"]) == ([order], 2)


def test_put_and_delete_return_the_old_item(eu, us, table, key):
    request = {"TableName": table, "ReturnValues": "ALL_OLD"}
    assert "Attributes" not in eu.put_item(Item=key | item(a=1), **request)
    assert us.put_item(Item=key | item(b=2), **request)["Attributes"] == key | item(a=1)
    assert eu.delete_item(Key=key, **request)["Attributes"] == key | item(b=2)
    assert read(us, table, key) is None


@pytest.mark.parametrize(("written", "normal"), [("01.50", "1.5"), ("-0", "0"), ("1E+2", "100"), ("9" * 38, "9" * 38)])
def test_equal_numbers_are_the_same_key(eu, table, key, written, normal):
    eu.put_item(TableName=table, Item=key | {"r": {"N": written}})
    assert read(eu, table, key | {"r": {"N": normal}})["r"] == {"N": normal}


def test_item_can_have_exactly_400_kb(eu, table):
    key = item(p="large", r=1)
    # The three names take 3 bytes, the partition key takes 5, and the number takes 2.
    text = "x" * (400 * 1024 - 10)
    written = eu.put_item(TableName=table, Item=key | item(v=text), ReturnConsumedCapacity="TOTAL")
    assert written["ConsumedCapacity"]["CapacityUnits"] == 400
    with rejected(message="Item size"):
        eu.put_item(TableName=table, Item=key | item(v=text + "x"))
    assert read(eu, table, key) == key | item(v=text)


def test_failed_condition_returns_the_item_and_changes_nothing(eu, us, table, key):
    request = {"TableName": table, "ConditionExpression": "attribute_not_exists(p)"}
    eu.put_item(Item=key, **request)
    with rejected("ConditionalCheckFailedException") as caught:
        us.put_item(Item=key | item(a=1), ReturnValuesOnConditionCheckFailure="ALL_OLD", **request)
    assert caught.value.response["Item"] == read(eu, table, key) == key
