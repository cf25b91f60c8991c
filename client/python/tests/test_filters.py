"""A missing value never widens a call, and a call without a level leaves the choice to the node."""

import asyncio
import inspect

import pytest

import hansa
from hansa.generated import kv_pb2 as pb

# For each filter, the values that would cover more rows than any real value.
WIDE = {
    **dict.fromkeys(("key", "key_prefix", "sort_prefix", "prefix", "gte", "gt", "keyspace"), (None, "", b"")),
    **dict.fromkeys(("lte", "lt", "sort", "field", "context"), (None,)),
    **dict.fromkeys(("match", "order", "fields"), (None, [], ())),
}
BOUNDS = ("gte", "gt", "lte", "lt")
# Each call's required arguments and its filters.
CALLS = {
    "get": (["k", "a"], ["fields"]),
    "batch_get": (["k", ["a"]], ["fields"]),
    "query": (["k", "a"], ["sort_prefix", "fields", *BOUNDS]),
    "scan": (["k"], ["key", "key_prefix", "sort_prefix", "fields", *BOUNDS]),
    "query_index": (["k", "i"], ["match", "order", "prefix", "fields", *BOUNDS]),
    "fields": (["k", "a"], ["fields", *BOUNDS]),
    "members": (["k", "a"], BOUNDS),
    "partition_keys": (["k"], ["key_prefix"]),
    "delete": (["k", "a"], ["context"]),
    "clear": (["k", "a"], ["sort", "field"]),
    "changes": (["k"], ["key", "key_prefix", "sort_prefix", "fields"]),
    "watch": (["k"], ["key", "key_prefix", "sort_prefix", "fields"]),
    "consumer": (["k", "c"], ["fields"]),
    "create_consumer": (["k", "c"], ["key_prefix"]),
    "create_index": (["k", "i"], ["key_prefix"]),
    "list_indexes": ([], ["keyspace"]),
}


@pytest.mark.parametrize("name", CALLS)
def test_missing_filter_is_not_sent(fakes, connect, name):
    node = fakes.add("eu-1")
    required, filters = CALLS[name]
    for client in (connect(timeout=1), hansa.AsyncClient(node.url, timeout=1)):
        for argument, value in ((it, value) for it in filters for value in WIDE[it]):
            with pytest.raises(hansa.InvalidError, match=f"omit `{argument}` to") as raised:
                result = getattr(client, name)(*required, **{argument: value})
                if inspect.iscoroutine(result):
                    asyncio.run(result)
            error = raised.value
            assert (error.reason, error.applied, error.call, error.field) == ("INVALID", "no", name, argument)
    assert fakes.inbox.empty()


def test_missing_key_or_condition_is_not_sent(fakes, connect):
    fakes.add("eu-1")
    client = connect(timeout=1)
    for call in (
        lambda: client.scan("k", None),
        lambda: client.clear("k", ""),
        lambda: client.cas("k", "a", "v", if_etag=None),
        lambda: client.cas("k", "a", "v", if_value=None),
        lambda: client.cas("k", "a", "v", if_absent=None),
        lambda: client.overlap("k", "a", "b", at_least=None),
        lambda: client.query_index("k", "i", ["open", None]),
        lambda: client.batch_get("k", [("a", None)]),
        lambda: hansa.Atomic().if_etag(None),
        lambda: hansa.Atomic().if_value("s", None),
        lambda: hansa.Item("k", "a", sort=None),
        lambda: hansa.Item("k", "a").if_etag(None),
        lambda: hansa.Item("k", "a").if_at_least(None),
        lambda: hansa.BatchItem.delete("a").if_value(None),
    ):
        with pytest.raises((hansa.InvalidError, TypeError)):
            call()
    assert fakes.inbox.empty()


def test_empty_value_with_a_narrow_meaning_is_sent(fakes, connect, background):
    fakes.add("eu-1")
    client = connect()
    for call, is_sent in (
        (lambda: client.clear("k", "a", sort=""), lambda it: it.HasField("sort")),
        (lambda: client.delete("k", "a", context=b""), lambda it: it.HasField("context")),
        (lambda: client.cas("k", "a", "v", if_etag=b""), lambda it: it.HasField("expect_etag")),
        (lambda: client.atomic("k", "a", hansa.Atomic().if_etag(b"")), lambda it: it.HasField("expect_etag")),
        (lambda: list(client.query("k", "a", lt="")), lambda it: it.range.HasField("lt")),
        (lambda: list(client.query_index("k", "i", "")), lambda it: it.match == [b""]),
    ):
        result, request = background(call), fakes.next()
        assert is_sent(request.body)
        request.reject("INVALID")
        assert result.exception().attempts == 1


@pytest.mark.parametrize("name", sorted(CALLS.keys() - {"consumer", "create_consumer", "create_index", "list_indexes"}))
def test_call_without_a_level_sends_none(fakes, connect, background, name):
    fakes.add("eu-1")
    method = getattr(connect(), name)
    result, request = background(lambda: next(method(*CALLS[name][0]))), fakes.next()
    assert request.body.options.level == pb.LEVEL_UNSPECIFIED
    request.reject("INVALID")
    assert result.exception().reason == "INVALID"
