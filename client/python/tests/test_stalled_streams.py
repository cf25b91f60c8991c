"""Change streams whose node answers but has fallen behind."""

import grpc
import pytest

from hansa.generated import kv_pb2 as pb


@pytest.fixture(autouse=True)
def cluster(fakes, monkeypatch):
    monkeypatch.setattr("hansa._probe.PROBE_EVERY", 0)
    fakes.add("eu-1")
    fakes.add("us-1")


def answer(fakes, node, cursor, *, behind, **fields):
    """Answers the next request, which must arrive at this node, and returns it."""
    request = fakes.next()
    assert request.node.hello.node == node
    header = {"receipt": pb.Receipt(served_by=node, staleness_ms=9000 if behind else 7)}
    request.reply(header=header, cursor=cursor, waits_for=["ap-1"] if behind else [], **fields)
    return request.body


@pytest.mark.parametrize("level", ["eventual", "stable"])
def test_stream_leaves_a_node_that_is_behind_and_returns(fakes, connect, background, monkeypatch, level):
    stream = connect().changes("k", level=level)

    def read(node, cursor, behind=False):
        page = background(next, stream)
        request = answer(fakes, node, cursor, behind=behind)
        assert page.result().cursor == cursor
        return request.cursor, request.wait_ms

    read("eu-1", "a", behind=True)
    assert read("us-1", "b") == ("a", 0)
    monkeypatch.setattr("hansa._probe.RETURN_EVERY", 0)
    assert read("us-1", "c") == ("b", 10_000)
    assert read("eu-1", "d") == ("c", 0)
    assert read("eu-1", "e") == ("d", 10_000)


@pytest.mark.parametrize("probe", ["behind", "again", "error"])
def test_stream_discards_a_probe_without_progress(fakes, connect, background, probe):
    stream = connect().changes("k", retry=False)
    page = background(next, stream)
    answer(fakes, "eu-1", "a", behind=True)
    page.result()

    page = background(next, stream)
    if probe == "error":
        fakes.next().reject("CURSOR_INVALID", grpc.StatusCode.INVALID_ARGUMENT)
    else:
        answer(fakes, "us-1", "discarded", behind=True, again=probe == "again", more=probe == "again")
    request = answer(fakes, "eu-1", "b", behind=True)
    assert (request.cursor, request.wait_ms, page.result().cursor) == ("a", 10_000, "b")


def test_stream_that_stays_in_its_region_sends_no_probe(fakes, connect, background):
    stream = connect(stay_in_region=True).changes("k")
    for wait_ms in (0, 10_000):
        page = background(next, stream)
        assert answer(fakes, "eu-1", "a", behind=True).wait_ms == wait_ms
        page.result()
