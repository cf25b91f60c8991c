"""The records, iterators and rows of streams that both regions write to."""

import json

import pytest
from support import STREAM, StreamReader, create_table, item, rejected, unique, values

KEY = item(p="a", r=0)


@pytest.fixture(scope="module")
def reader(eu, us, streams):
    table = create_table(eu, StreamSpecification=STREAM)
    reader = StreamReader(eu, streams, table)
    # The second put and the second delete change nothing, so they have no records.
    for client in (eu, us):
        client.put_item(TableName=table, Item=KEY)
    us.update_item(TableName=table, Key=KEY, UpdateExpression="SET n = :n", **values(n=1))
    eu.transact_write_items(TransactItems=[{"Put": {"TableName": table, "Item": KEY | item(n=2)}}])
    for client in (eu, us):
        client.delete_item(TableName=table, Key=KEY)
    # A removal does not create the item again, so it has no record either.
    eu.update_item(TableName=table, Key=KEY, UpdateExpression="REMOVE n")
    eu.update_table(TableName=table, StreamSpecification={"StreamEnabled": False})
    reader.read_until(lambda: not any(reader.iterators.values()))
    return reader


def test_each_change_appears_once_and_in_order(reader):
    assert [
        (it["eventName"], it["dynamodb"].get("OldImage"), it["dynamodb"].get("NewImage")) for it in reader.records
    ] == [
        ("INSERT", None, KEY),
        ("MODIFY", KEY, KEY | item(n=1)),
        ("MODIFY", KEY | item(n=1), KEY | item(n=2)),
        ("REMOVE", KEY | item(n=2), None),
    ]
    numbers = [int(it["dynamodb"]["SequenceNumber"]) for it in reader.records]
    assert numbers == sorted(set(numbers))


@pytest.mark.parametrize(("kind", "first"), [("AT_SEQUENCE_NUMBER", 1), ("AFTER_SEQUENCE_NUMBER", 2)])
def test_iterator_resumes_in_another_region(cluster, eu, reader, kind, first):
    record = reader.records[1]
    iterator = reader.iterator(record["shard"], kind, SequenceNumber=record["dynamodb"]["SequenceNumber"])
    resumed = StreamReader(eu, cluster.client("eu", "dynamodbstreams"), reader.arn.split("/")[1])
    resumed.iterators = {record["shard"]: iterator}
    resumed.read_until(lambda: not any(resumed.iterators.values()))
    assert resumed.records == reader.records[first:]


def test_disabled_stream_has_closed_shards(streams, reader):
    description = streams.describe_stream(StreamArn=reader.arn)["StreamDescription"]
    assert description["StreamStatus"] == "DISABLED"
    assert all("EndingSequenceNumber" in it["SequenceNumberRange"] for it in description["Shards"])


@pytest.fixture(scope="module")
def open_table(eu):
    return create_table(eu, StreamSpecification=STREAM)


@pytest.mark.parametrize("limit", [1, 3, 1000])
def test_latest_iterator_has_only_later_writes_with_any_limit(eu, streams, open_table, key, limit):
    eu.put_item(TableName=open_table, Item=key)
    reader = StreamReader(eu, streams, open_table, start="LATEST", limit=limit)
    later = [key | item(n=it) for it in range(7)]
    for it in later:
        eu.put_item(TableName=open_table, Item=it)
    reader.read_until(lambda: later[-1] in reader.new_images())
    assert reader.new_images() == later


def test_item_can_have_the_name_that_the_json_parser_reserves(eu, streams, open_table, key):
    name = "$serde_json::private::RawValue"
    reader = StreamReader(eu, streams, open_table, start="LATEST")
    stored = key | item(**{name: "1", "map": {name: "2"}})
    eu.put_item(TableName=open_table, Item=stored)
    condition = {"KeyConditionExpression": "p = :p", "FilterExpression": "attribute_exists(#m)"}
    names = {"ExpressionAttributeNames": {"#m": "map"}, "ExpressionAttributeValues": {":p": key["p"]}}
    assert eu.query(TableName=open_table, ConsistentRead=True, **condition, **names)["Items"] == [stored]
    eu.delete_item(TableName=open_table, Key=key)
    reader.read_until(lambda: len(reader.records) == 2)
    assert reader.new_images() == [stored, None]
    assert reader.records[1]["dynamodb"]["OldImage"] == stored


def test_native_scan_and_backup_have_only_items(cluster, eu, streams, key, tmp_path):
    table, value, token, secret = create_table(eu, StreamSpecification=STREAM), unique(), unique(), unique()
    reader, kept, deleted = StreamReader(eu, streams, table), key | item(v=value), key | item(r=1)
    eu.transact_write_items(TransactItems=[{"Put": {"TableName": table, "Item": kept}}], ClientRequestToken=token)
    eu.put_item(TableName=table, Item=deleted | item(secret=secret))
    eu.delete_item(TableName=table, Key=deleted)
    reader.read_until(lambda: len(reader.records) == 3)

    scan = cluster.run("kv", "scan", "dynamodb", "--level", "strong", "--output", "jsonl").stdout
    # Items can contain other characters at which `splitlines` would split.
    rows = [json.loads(it) for it in scan.rstrip("\n").split("\n")]
    assert [json.loads(it["value"]) for it in rows if it["key"].startswith(table)] == [kept]
    assert token not in scan and secret not in scan

    cluster.run("backup", "create", tmp_path / "backup", "dynamodb")
    backup = b"".join(it.read_bytes() for it in (tmp_path / "backup").iterdir())
    assert [backup.count(it.encode()) for it in (value, token, secret)] == [1, 0, 0]


def test_invalid_iterator(streams):
    with rejected():
        streams.get_records(ShardIterator="damaged")


def test_invalid_shard_filter(streams, reader):
    with rejected():
        streams.describe_stream(StreamArn=reader.arn, ShardFilter={"Type": "unknown", "ShardId": min(reader.iterators)})
