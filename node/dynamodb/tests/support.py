"""Builds requests and checks errors. Tables have the partition key `p` and the sort key `r`."""

import contextlib
import uuid

import pytest
from boto3.dynamodb.types import TypeSerializer
from botocore.exceptions import ClientError
from nodes import eventually

STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}


def unique():
    return uuid.uuid4().hex


def item(**attributes):
    return TypeSerializer().serialize(attributes)["M"]


def values(**attributes):
    return {"ExpressionAttributeValues": {f":{name}": it for name, it in item(**attributes).items()}}


def schema(partition, sort=""):
    """Each argument is a list of attribute names, separated by spaces."""
    kinds = {"HASH": partition, "RANGE": sort}
    return [{"AttributeName": it, "KeyType": kind} for kind, names in kinds.items() for it in names.split()]


def definitions(**types):
    return [{"AttributeName": name, "AttributeType": it} for name, it in types.items()]


def index(name, partition, sort="", projection="ALL"):
    return {"IndexName": name, "KeySchema": schema(partition, sort), "Projection": {"ProjectionType": projection}}


def table_request(**settings):
    return {
        "TableName": unique(),
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": schema("p", "r"),
        "AttributeDefinitions": definitions(p="S", r="N"),
    } | settings


def wait_until_active(client, table):
    def is_active():
        description = client.describe_table(TableName=table)["Table"]
        indexes = description.get("GlobalSecondaryIndexes", [])
        return {description["TableStatus"], *(it["IndexStatus"] for it in indexes)} == {"ACTIVE"}

    eventually(is_active, f"the table {table}")


def create_table(client, **settings):
    table = client.create_table(**table_request(**settings))["TableDescription"]["TableName"]
    wait_until_active(client, table)
    return table


def read(client, table, key, **options):
    return client.get_item(TableName=table, Key=key, ConsistentRead=True, **options).get("Item")


def all_items(client, operation, **request):
    return [it for page in client.get_paginator(operation).paginate(**request) for it in page["Items"]]


def outcome(call, **request):
    """Returns the code of the error, or `OK`."""
    try:
        call(**request)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return "OK"


@contextlib.contextmanager
def rejected(code="ValidationException", message=""):
    with pytest.raises(ClientError) as caught:
        yield caught
    error = caught.value.response["Error"]
    assert error["Code"] == code and message in error["Message"], error


class StreamReader:
    """Reads a table's latest stream from its start, in pages of two records."""

    def __init__(self, client, streams, table):
        self.streams = streams
        self.arn = client.describe_table(TableName=table)["Table"]["LatestStreamArn"]
        shards = streams.describe_stream(StreamArn=self.arn)["StreamDescription"]["Shards"]
        self.iterators = {it["ShardId"]: self.iterator(it["ShardId"], "TRIM_HORIZON") for it in shards}
        self.records = []

    def iterator(self, shard, kind, **options):
        reply = self.streams.get_shard_iterator(StreamArn=self.arn, ShardId=shard, ShardIteratorType=kind, **options)
        return reply["ShardIterator"]

    def read_until(self, condition):
        def poll():
            for shard, iterator in self.iterators.items():
                if iterator:
                    page = self.streams.get_records(ShardIterator=iterator, Limit=2)
                    assert len(page["Records"]) <= 2
                    self.records += [it | {"shard": shard} for it in page["Records"]]
                    self.iterators[shard] = page.get("NextShardIterator")
            return condition()

        eventually(poll, "the stream")
