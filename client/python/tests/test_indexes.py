"""Indexes and the positions of scans, against nodes whose replies the tests control."""

from decimal import Decimal

import grpc
import pytest

import hansa

STATUS = hansa.IndexField("/status", "string")
BOUNDS = ("gte", "gt", "lte", "lt")


def test_values_are_sent_exactly(fakes, connect, background):
    fakes.add("eu-1")
    client = connect()
    for value, text in (
        ("open", b"open"),
        ("", b""),
        (b"\xff\x00", b"\xff\x00"),
        (0, b"0"),
        (10**37 + 1, b"1" + b"0" * 36 + b"1"),
        (-0.1, b"-0.1"),
        (Decimal("0.1000000000000000000000000000000001"), b"0.1000000000000000000000000000000001"),
    ):
        start = hansa.StartAfter("a", order=value)
        call = background(list, client.query_index("k", "i", value, order=[value, value], lt=value, start_after=start))
        request = fakes.next()
        assert request.body.match == request.body.start_after.order == [text]
        assert request.body.order == [text, text]
        assert (request.body.range.WhichOneof("upper"), request.body.range.lt) == ("lt", text)
        request.reply()
        assert call.result() == []


def test_invalid_arguments_are_not_sent(fakes, connect):
    fakes.add("eu-1")
    client = connect()
    for error, values in (
        (TypeError, [True, [False], [None], {"a"}, {"a": 1}, iter(["a"]), [["a"]]]),
        (hansa.InvalidError, [float("nan"), float("inf"), Decimal("-Infinity"), Decimal("sNaN")]),
    ):
        for value in values:
            for name in ("match", "order", "lte"):
                with pytest.raises(error, match=f"`{name}`"):
                    client.query_index("k", "i", **{name: value})
    with pytest.raises(hansa.InvalidError, match="`match`"):
        client.query_index("k", "i", None)
    for fields in ("", "/status:string", ["/status"], STATUS, {STATUS}):
        with pytest.raises(TypeError, match="`match` must be a list of IndexField"):
            client.create_index("k", "i", match=fields)
    for wrong in ({"slice": (0, 0)}, {"slice": (1, 1)}, {"slice": (-1, 2)}, {"start_after": hansa.StartAfter("")}):
        with pytest.raises(hansa.InvalidError):
            client.scan("k", **wrong)
    assert fakes.inbox.empty()


def test_query_leaves_a_building_node_and_advances_its_session(fakes, connect, background):
    eu, us = fakes.add("eu-1"), fakes.add("us-1")
    session = connect().session()
    call = background(list, session.query_index("k", "i", "open", start_after=hansa.StartAfter("a")))
    first = fakes.next()
    first.reject("INDEX_BUILDING")
    second = fakes.next()
    second.reply(session_token=b"seen", rows=[{"key": b"b"}], next_page_token=b"next")
    third = fakes.next()
    third.reply(rows=[{"key": b"c"}])
    assert (first.node, second.node) == (eu, us)
    assert (third.body.page_token, third.body.options.session_token) == (b"next", b"seen")
    assert second.body.HasField("start_after") and not third.body.HasField("start_after")
    assert [it.key for it in call.result()] == [b"b", b"c"]


def test_query_goes_only_to_regions_that_serve_the_keyspace(fakes, connect, background):
    homes = [
        {"keyspace": "whole", "regions": ["us"]},
        {"keyspace": "parts", "regions": ["us"]},
        {"keyspace": "parts", "prefix": b"eu/", "regions": ["eu"]},
        {"keyspace": "open", "prefix": b"us/", "regions": ["us"]},
    ]
    eu, us = fakes.add("eu-1", homes=homes), fakes.add("us-1", homes=homes)
    client = connect()
    for items, node in (
        (client.query_index("whole", "i", "ada"), us),
        (client.query_index("parts", "i"), eu),
        (client.query_index("parts", "i", "ada"), us),
        (client.query_index("open", "i", "ada"), eu),
        (client.query_index("open", "i", ["ada", "us/ada"], start_after=hansa.StartAfter("bob")), us),
        (client.query_index("open", "i", start_after=hansa.StartAfter("bob", order="us/ada")), us),
        *((client.query_index("open", "i", **{it: "us/ada"}), us) for it in ("order", "prefix", *BOUNDS)),
        (client.scan("open", key_prefix="us/ada", start_after=hansa.StartAfter("bob")), us),
        (client.query_index("parts", "i", "ada", start_after=hansa.StartAfter("us/ada")), us),
        (client.scan("parts", start_after=hansa.StartAfter("eu/ada")), eu),
    ):
        call, request = background(list, items), fakes.next()
        request.reply()
        assert (request.node, call.result()) == (node, [])

    # The page belongs to a part whose region must not get the value.
    call = background(list, client.query_index("parts", "i", "ada"))
    fakes.next().reject("RESIDENCY", grpc.StatusCode.PERMISSION_DENIED, regions=["eu"])
    assert "must stay in us" in call.exception().message and fakes.inbox.empty()


def test_not_unique_is_final_and_resolves_an_unknown_outcome(fakes, connect, background):
    fakes.add("eu-1")
    call = background(connect().put, "k", "a", "v")
    fakes.next().break_stream()
    fakes.next().reject("NOT_UNIQUE", grpc.StatusCode.ALREADY_EXISTS)
    error = call.exception()
    assert (type(error), error.applied, error.temporary) == (hansa.NotUniqueError, "no", False)


def test_listing_has_the_state_of_a_unique_index(fakes, connect, background):
    fakes.add("eu-1")
    call = background(connect().list_indexes)
    state = {"checking": True, "waiting_for": ("us-1",), "checked_rows": 7, "duplicates": 2}
    fakes.next().reply(indexes=[{"spec": {"unique": True, "require_types": True}, **state}])
    [index] = call.result()
    assert index.unique and {it: getattr(index, it) for it in state} == state
    assert index.require_types and not index.require_json


def test_create_is_repeated_elsewhere_after_a_broken_connection(fakes, connect, background):
    fakes.add("eu-1")
    us = fakes.add("us-1")
    call = background(connect().create_index, "k", "i", match=[STATUS])
    fakes.next().break_stream()
    request = fakes.next()
    request.reply(changed=True)
    assert call.result() is True and request.node is us
    assert not request.body.options.level and not request.body.options.HasField("request_id")


def test_verify_adds_up_the_pages_of_each_node(fakes, connect, background):
    fakes.add("eu-1")
    call = background(connect().verify_index, "k", "i")
    for token, next_token, page in (
        (b"", b"1", {"node": "eu-1", "rows": 2, "missing": 1}),
        (b"1", b"2", {"node": "eu-1", "rows": 1, "entries": 3, "stale": 1}),
        (b"2", b"", {"node": "us-1", "error": "UNREACHABLE"}),
    ):
        request = fakes.next()
        assert request.body.page_token == token
        request.reply(verification=page, next_page_token=next_token)
    totals = [(it.node, it.rows, it.missing, it.entries, it.stale, it.error) for it in call.result()]
    assert totals == [("eu-1", 3, 1, 3, 1, None), ("us-1", 0, 0, 0, 0, "UNREACHABLE")]


@pytest.mark.parametrize(("cause", "other"), [("invalid_json", "wrong_type"), ("wrong_type", "invalid_json")])
def test_verify_adds_up_duplicates_and_omitted_rows(fakes, connect, background, cause, other):
    fakes.add("eu-1")
    call = background(connect().verify_index, "k", "i")
    for key, token in ((b"a", b"1"), (b"b", b"")):
        page = {"duplicates": 1, cause: 7, f"{cause}_keys": [key] * 6, f"{cause}_sorts": [b"s"] * 6}
        fakes.next().reply(verification=page, next_page_token=token)
    [node] = call.result()
    assert (node.duplicates, getattr(node, cause), getattr(node, other)) == (2, 14, 0)
    assert getattr(node, f"{cause}_rows") == ((b"a", b"s"),) * 6 + ((b"b", b"s"),) * 4
    assert getattr(node, f"{other}_rows") == ()


@pytest.mark.parametrize(("option", "other"), [("require_json", "require_types"), ("require_types", "require_json")])
def test_create_sends_its_requirement(fakes, connect, background, option, other):
    fakes.add("eu-1")
    call = background(connect().create_index, "k", "i", match=[STATUS], unique=True, **{option: True})
    request = fakes.next()
    assert getattr(request.body.create, option) and not getattr(request.body.create, other)
    request.reply(changed=True)
    assert call.result() is True
