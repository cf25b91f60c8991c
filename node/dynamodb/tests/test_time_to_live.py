"""The background deletion of expired items."""

import time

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
