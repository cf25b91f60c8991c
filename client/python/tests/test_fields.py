"""Reads that are limited to some fields, against a node whose replies the tests control."""

import pytest
from grpc import StatusCode

import hansa

CALLS = {
    "get": lambda client, fields: client.get("k", "a", fields=fields),
    "batch_get": lambda client, fields: client.batch_get("k", ["a"], fields=fields),
    "query": lambda client, fields: list(client.query("k", "a", fields=fields)),
    "scan": lambda client, fields: list(client.scan("k", fields=fields)),
    "query_index": lambda client, fields: list(client.query_index("k", "i", fields=fields)),
    "fields": lambda client, fields: list(client.fields("k", "a", fields=fields)),
    "changes": lambda client, fields: next(client.changes("k", fields=fields)),
    "watch": lambda client, fields: next(client.watch("k", fields=fields)),
    "pull": lambda client, fields: client.consumer("k", "c", fields=fields).pull(),
}


@pytest.mark.parametrize("name", CALLS)
def test_fields_never_widen_a_read(fakes, connect, background, name):
    fakes.add("eu-1")
    client = connect()
    for wrong in (None, [], (), iter([]), "", "town", b"", b"town"):
        with pytest.raises(hansa.InvalidError, match="`fields`"):
            CALLS[name](client, wrong)
    assert fakes.inbox.empty()

    call = background(CALLS[name], client, ["town"])
    request = fakes.next()
    assert request.body.options.fields == ["town"]
    request.reject("UNKNOWN_KEYSPACE", StatusCode.NOT_FOUND)
    assert call.exception().reason == "UNKNOWN_KEYSPACE"


def test_scan_reports_the_projection_and_withheld_rows(fakes, connect, background):
    fakes.add("eu-1")
    call = background(next, connect().scan("k", fields=["town"]).pages())
    fakes.next().reply(projection=["town"], rows=[{"key": b"a", "value": b"{}"}, {"key": b"b", "withheld": True}])
    page = call.result()
    assert page.receipt.projection == ("town",)
    assert [(it.value, it.withheld) for it in page.items] == [(b"{}", False), (None, True)]


def test_watch_restarts_when_its_projection_changes(fakes, connect, background):
    fakes.add("eu-1")
    stream = connect().watch("k")
    first = background(next, stream)
    fakes.next().reply(projection=["town"], cursor="1")
    assert not first.result().reset
    second = background(next, stream)
    fakes.next().reply(cursor="2")
    restart = fakes.next()
    assert restart.body.rows
    restart.reply(cursor="3")
    assert second.result().reset
