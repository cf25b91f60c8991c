"""Routing, retries and transactions at level regional, against fake nodes."""

import asyncio

import pytest
from grpc import StatusCode

import hansa
from cluster import PATIENCE, eventually
from hansa.generated import kv_pb2 as pb


def test_write_is_retried_at_another_node_of_its_region(fakes, connect, background):
    for name in ("us-1", "eu-1", "eu-2"):
        fakes.add(name)
    call = background(connect().cas, "k", "a", "v", if_absent=True, level="regional")
    (first := fakes.next()).break_stream()
    (second := fakes.next()).reject("CONDITION_FAILED", StatusCode.ABORTED)
    assert {first.node.hello.node, second.node.hello.node} == {"eu-1", "eu-2"}
    retry = second.body.options.request_id
    assert (retry.session, retry.first_level) == (first.body.options.request_id.session, pb.LEVEL_REGIONAL)
    assert (call.exception().reason, call.exception().applied) == ("CONDITION_FAILED", "no")


@pytest.mark.parametrize("home", ["eu", None])
@pytest.mark.parametrize(
    "options", [{"level": "regional"}, {"wishes": [hansa.Wish("regional"), hansa.Wish("eventual")]}]
)
def test_read_stays_in_one_region(fakes, connect, background, home, options):
    fakes.add("us-1")
    fakes.add("eu-1")
    call = background(connect(region=home).get, "k", "a", **options)
    (first := fakes.next()).reject("SHUTTING_DOWN")
    (second := fakes.next()).reject("QUORUM_UNREACHABLE")
    assert second.node is first.node and home in (None, first.node.hello.region)
    assert call.exception().reason == "QUORUM_UNREACHABLE"


@pytest.mark.parametrize("home", ["eu", None])
@pytest.mark.parametrize("arguments", [("get", "k", "a"), ("put", "k", "a", "v")])
def test_call_that_is_regional_by_default_stays_in_the_home_region(fakes, connect, background, home, arguments):
    eu, us = fakes.add("eu-1"), fakes.add("us-1")
    client = connect(region=home)

    def start():
        return background(getattr(client, arguments[0]), *arguments[1:])

    def receive(node):
        # Without a configured region, either node can be the nearest.
        while (request := fakes.next()).node is not node:
            request.reject("NOT_HERE")
        return request

    call = start()
    (first := receive(eu)).reply(header={"level": pb.LEVEL_REGIONAL})
    assert call.exception() is None and first.body.options.home_region == (home or "")

    eu.server.stop(None).wait()
    eventually(lambda: any(it.down for it in client.endpoints()), "the failure of the home region")
    call = start()
    (second := receive(us)).reject("NOT_HERE", field="options.home_region")
    assert second.body.options.home_region == "eu"
    assert call.exception().reason == "UNREACHABLE" and fakes.inbox.empty()

    # Other keyspaces still fail over, also after a NOT_HERE with another cause.
    call = start()
    receive(us).reject("NOT_HERE")
    receive(us).reply()
    assert call.exception() is None


def test_region_outlives_connections_and_event_loops(fakes, background):
    node = fakes.add("eu-1")
    client = hansa.AsyncClient(node.url, timeout=PATIENCE, connect_timeout=PATIENCE)
    call = background(asyncio.run, client.get("k", "a", level="regional"))
    fakes.next().reply(header={"level": pb.LEVEL_REGIONAL})
    assert call.result().receipt.level == "regional"
    node.hello.region = "us"
    with pytest.raises(hansa.UnreachableError, match="region `eu`, and level regional does not fail over"):
        asyncio.run(client.get("k", "a", level="regional"))
    asyncio.run(client.close())


def test_handshake_decides_whether_an_endpoint_is_in_the_region(fakes, connect, background):
    node = fakes.add("eu-1")
    call = background(connect().get, "k", "a", level="regional")
    first = fakes.next()
    node.hello.region = "us"
    first.break_stream()
    assert call.exception().reason == "UNREACHABLE" and fakes.inbox.empty()


def test_repeated_commit_keeps_its_level_and_region(fakes, connect, background):
    for node in (fakes.add("us-1"), fakes.add("eu-1")):
        repeat = hansa.Unfinished.parse(f"1-1-1/regional/{node.hello.node}")
        call = background(connect(region=None).transact().delete("k", "a").commit, repeat=repeat)
        (sent := fakes.next()).reply(replayed=True)
        assert (sent.node, sent.body.options.level) == (node, pb.LEVEL_REGIONAL)
        with pytest.raises(hansa.IndeterminateError) as raised:
            call.result().written(0)
        assert raised.value.unfinished == repeat


def test_function_reads_and_commits_at_level_regional(fakes, connect, background):
    fakes.add("eu-1")
    call = background(connect().transaction, lambda tx: tx.put("k", "a", tx.get("k", "a") or "v"), level="regional")
    for reason, applied in (("CONDITION_FAILED", pb.APPLIED_NO), ("DEADLINE_EXCEEDED", pb.APPLIED_MAYBE)):
        (read := fakes.next()).reply()
        (commit := fakes.next()).reject(reason, applied=applied, failed_items=[{"index": 0}])
        assert read.body.options.level == commit.body.options.level == pb.LEVEL_REGIONAL
    assert "read its rows at level regional" in call.exception().message
