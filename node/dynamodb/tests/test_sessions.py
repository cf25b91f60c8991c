"""The headers that select one of Hansa's consistency levels."""

import pytest
from support import item, rejected, unique, values


def client_with(cluster, headers):
    client = cluster.client("us")
    client.meta.events.register("before-call", lambda params, **_: params["headers"].update(headers))
    return client


def header(reply, name):
    return reply["ResponseMetadata"]["HTTPHeaders"][name]


@pytest.mark.parametrize(("consistent", "level"), [(False, "eventual"), (True, "strong")])
def test_response_names_the_level(eu, table, key, consistent, level):
    assert header(eu.get_item(TableName=table, Key=key, ConsistentRead=consistent), "x-hansa-level") == level


def test_session_sees_its_write_in_a_global_index_of_another_region(cluster, eu, table, key):
    headers, group = {"x-hansa-level": "session"}, unique()
    us = client_with(cluster, headers)
    headers["x-hansa-session"] = header(eu.put_item(TableName=table, Item=key | item(g=group)), "x-hansa-session")
    reply = us.query(TableName=table, IndexName="by-g", KeyConditionExpression="g = :g", **values(g=group))
    assert (reply["Items"], header(reply, "x-hansa-level")) == ([key | item(g=group)], "session")


@pytest.mark.parametrize(
    "headers",
    [
        {"x-hansa-level": "unknown"},
        {"x-hansa-level": "session", "x-hansa-session": "damaged"},
        {"x-hansa-level": "bounded", "x-hansa-max-staleness-ms": "soon"},
    ],
)
def test_invalid_header(cluster, table, key, headers):
    with rejected():
        client_with(cluster, headers).get_item(TableName=table, Key=key)
