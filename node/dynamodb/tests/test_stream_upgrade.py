"""A stream from stored format 4, which switches to pages after the upgrade."""

import json
import time

import pytest
from nodes import Cluster, eventually
from support import STREAM, StreamReader, create_table, item, items_by_key, values

CATALOG = "dynamodb-catalog"
KEYS = [item(p=f"item-{it}", r=0) for it in range(4)]


def sequence_number(record):
    return int(record["dynamodb"]["SequenceNumber"])


@pytest.mark.slow
def test_readers_continue_from_parent_shards_to_their_children(tmp_path):
    def add_to_all():
        for key in KEYS:
            eu.update_item(TableName=table, Key=key, UpdateExpression="ADD n :n", **values(n=1))

    with Cluster(tmp_path) as cluster:
        eu, streams = cluster.client(), cluster.client("us", "dynamodbstreams")
        table = create_table(eu, StreamSpecification=STREAM)
        # A definition of stored format 4 lacks this field.
        stored = json.loads(cluster.run("kv", "get", CATALOG, "table", table, "--level", "strong").stdout)
        del stored["streams"][0]["paged_from_ms"]
        cluster.run("kv", "put", CATALOG, "table", json.dumps(stored), "--sort", table, "--level", "strong")
        # Any change makes the nodes load the definition again.
        eu.update_table(TableName=table, DeletionProtectionEnabled=True)
        eventually(
            lambda: StreamReader(eu, streams, table).shards()[0]["ShardId"].endswith("-00000000"), "logged shards"
        )
        reader = StreamReader(eu, streams, table, limit=1000)
        parents = set(reader.iterators)
        for _ in range(2):
            add_to_all()
        reader.read_until(lambda: len(reader.records) == 2 * len(KEYS))
        checkpoint = reader.records[0]
        assert {it["ShardId"] for it in reader.shards()} == parents

        def write_until_parents_end():
            add_to_all()
            # The switch takes half a minute, and a few writes per second are enough.
            time.sleep(0.5)
            return not any(reader.iterators.values())

        reader.read_until(write_until_parents_end)
        shards = {it["ShardId"]: it for it in reader.shards()}
        children = {name: it["ParentShardId"] for name, it in shards.items() if name not in parents}
        assert sorted(children.values()) == sorted(parents)
        reader.iterators = {it: reader.iterator(it, "TRIM_HORIZON") for it in children}
        items = items_by_key(eu, table)
        reader.read_until(lambda: reader.mirror() == items)
        assert len(reader.records) == sum(int(it["n"]["N"]) for it in items.values())
        assert reader.records[-1]["shard"] in children

        for child, parent in children.items():
            old, new = ([sequence_number(it) for it in reader.records if it["shard"] == at] for at in (parent, child))
            end = int(shards[parent]["SequenceNumberRange"]["EndingSequenceNumber"])
            start = int(shards[child]["SequenceNumberRange"]["StartingSequenceNumber"])
            assert old + new == sorted(set(old + new)) and max(old, default=0) <= end < start <= min(new, default=start)

        shard, resumed = checkpoint["shard"], StreamReader(eu, streams, table, limit=1000)
        number = checkpoint["dynamodb"]["SequenceNumber"]
        resumed.iterators = {shard: resumed.iterator(shard, "AT_SEQUENCE_NUMBER", SequenceNumber=number)}
        resumed.read_until(lambda: not resumed.iterators[shard])
        assert resumed.records == [it for it in reader.records if it["shard"] == shard]
