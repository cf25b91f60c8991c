"""Recovery from the clock value of a node with a fast clock, against fake nodes."""

import grpc
import pytest

import hansa
from hansa.generated import kv_pb2 as pb

NOW = 1_800_000_000_000 << 16
AHEAD = NOW + (501 << 16)


@pytest.fixture
def client(fakes, connect, monkeypatch):
    """A client whose handshake had a fast clock. No ping repeats that value."""
    monkeypatch.setattr("hansa._pipe.PING_AFTER", 3600)
    fakes.add("eu-1", server_hlc=AHEAD)
    return connect()


def reject(request, server_hlc=NOW, reason="INVALID", applied=pb.APPLIED_NO):
    request.reject(reason, grpc.StatusCode.INVALID_ARGUMENT, applied, server_hlc=server_hlc)


def sent(request):
    return request.body.options.request_id


@pytest.mark.parametrize("in_session", [False, True])
def test_write_is_sent_again_with_a_new_id_and_the_nodes_clock(fakes, client, background, in_session):
    caller = client.session() if in_session else client

    def write(*callers):
        calls = [background(it.increment, "k", "a") for it in callers]
        requests = [fakes.next() for _ in calls]
        for request in requests:
            request.reply()
        for call in calls:
            call.result()
        return [sent(it) for it in requests]

    old = {it.session for it in write(caller, client, client)}
    call = background(caller.increment, "k", "a")
    first = fakes.next()
    reject(first)
    second = fakes.next()
    second.reply()
    assert (sent(first).issued_hlc, sent(second).attempt, call.result().receipt.attempts) == (AHEAD, 0, 2)
    for it in (sent(second), *write(caller, client, client)):
        assert (it.issued_hlc, it.session in old) == (NOW, False)


def test_write_is_sent_again_only_once(fakes, client, background):
    call = background(client.increment, "k", "a")
    reject(fakes.next())
    reject(fakes.next(), NOW - (1000 << 16))
    assert (call.exception().reason, call.exception().applied, call.exception().attempts) == ("INVALID", "no", 2)


@pytest.mark.parametrize(
    "rejection",
    [{"server_hlc": NOW + (1 << 16)}, {"server_hlc": 0}, {"reason": "BELOW_ZERO"}, {"applied": pb.APPLIED_MAYBE}],
)
def test_other_rejections_are_final(fakes, client, background, rejection):
    call = background(client.increment, "k", "a")
    reject(fakes.next(), **rejection)
    assert call.exception().attempts == 1


@pytest.mark.parametrize("is_repeat", [False, True])
def test_write_that_may_have_been_applied_keeps_its_id(fakes, client, background, is_repeat):
    repeat = hansa.Unfinished.parse(f"1-1-{AHEAD}/strong/eu-1") if is_repeat else None
    call = background(client.increment, "k", "a", level="strong", repeat=repeat)
    if not is_repeat:
        fakes.next().break_stream()
    reject(fakes.next())
    assert (call.exception().applied, call.exception().unfinished.id.issued) == ("maybe", AHEAD)
    assert fakes.inbox.empty()
