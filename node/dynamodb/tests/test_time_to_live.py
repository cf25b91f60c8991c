"""The background deletion of expired items, and of the items of deleted tables."""

import time

import pytest
from nodes import Cluster, eventually
from support import STREAM, StreamReader, all_items, create_table, item


def test_only_expired_items_are_deleted_and_the_stream_names_the_service(eu, streams):
    table = create_table(eu, StreamSpecification=STREAM)
    past = int(time.time()) - 60
    # DynamoDB ignores a time that is not a number, or that is more than five years ago.
    kept = [item(p="a", r=number, expires=it) for number, it in enumerate([past + 86400, str(past), 1])]
    expired = item(p="a", r=9, expires=past)
    for it in [*kept, expired]:
        eu.put_item(TableName=table, Item=it)
    eu.update_time_to_live(TableName=table, TimeToLiveSpecification={"Enabled": True, "AttributeName": "expires"})
    description = eu.describe_time_to_live(TableName=table)["TimeToLiveDescription"]
    assert description == {"TimeToLiveStatus": "ENABLED", "AttributeName": "expires"}

    reader = StreamReader(eu, streams, table)
    reader.read_until(lambda: any(it["eventName"] == "REMOVE" for it in reader.records))
    assert reader.records[-1]["dynamodb"]["OldImage"] == expired
    assert reader.records[-1]["userIdentity"] == {"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}
    assert all_items(eu, "scan", TableName=table, ConsistentRead=True) == kept


# Nodes inspect a small table every 4 seconds, and compare their copies of the definitions every 20 seconds.
@pytest.mark.parametrize("quiet_seconds", [9, pytest.param(25, marks=pytest.mark.slow)])
def test_idle_tables_cause_no_writes_between_regions_and_their_items_still_expire(tmp_path, quiet_seconds):
    with Cluster(tmp_path, serves_http=True) as cluster:
        eu, expiry = cluster.client(), {"Enabled": True, "AttributeName": "expires"}
        tables, kept = [create_table(eu) for _ in range(3)], item(p="a", r=0, expires=int(time.time()) + 86400)
        for table in tables:
            eu.put_item(TableName=table, Item=kept)
            eu.update_time_to_live(TableName=table, TimeToLiveSpecification=expiry)
        eventually(lambda: all(eu.describe_table(TableName=it)["Table"]["ItemCount"] for it in tables), "the counts")

        def write_messages():
            return sum(
                sum(cluster.series(region, "hansa_peer_messages_total", direction="sent", kind=kind))
                for region in cluster.regions
                for kind in ("delegate", "accept", "append")
            )

        changed_at = {}

        def is_quiet():
            time.sleep(0.5)
            return time.monotonic() - changed_at.setdefault(write_messages(), time.monotonic()) >= quiet_seconds

        assert write_messages() > 0
        eventually(is_quiet, "the end of the writes")

        eu.put_item(TableName=tables[0], Item=item(p="b", r=0, expires=int(time.time()) + 2))
        eventually(lambda: all_items(eu, "scan", TableName=tables[0], ConsistentRead=True) == [kept], "the expiry")


def test_expiry_and_the_removal_of_a_table_cover_all_pages(cluster, eu):
    table, now = create_table(eu), int(time.time())
    items = [item(p=str(it), r=0, expires=now + (86400 if it % 5 == 0 else -60)) for it in range(1500)]
    for first in range(0, len(items), 25):
        writes = {table: [{"PutRequest": {"Item": it}} for it in items[first : first + 25]]}
        while writes:
            writes = eu.batch_write_item(RequestItems=writes)["UnprocessedItems"]
    eu.update_time_to_live(TableName=table, TimeToLiveSpecification={"Enabled": True, "AttributeName": "expires"})

    def remaining():
        return {it["p"]["S"] for it in all_items(eu, "scan", TableName=table, ConsistentRead=True)}

    eventually(lambda: remaining() == {it["p"]["S"] for it in items[::5]}, "the expiry")

    def has_rows():
        return table in cluster.run("kv", "scan", "dynamodb", "--key-prefix", f"{table}/").stdout

    assert has_rows()
    eu.delete_table(TableName=table)
    eventually(lambda: not has_rows(), "the removal of the rows")
