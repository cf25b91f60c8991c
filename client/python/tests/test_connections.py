"""Pauses, slow links and the HTTP/2 transport, against fake nodes."""

import asyncio
import contextlib
import socket
import threading
import time
import types

import pytest

import hansa
from cluster import PATIENCE, eventually
from hansa._tasks import SilenceTimer
from hansa.generated import kv_pb2 as pb


@pytest.fixture
def clock(monkeypatch):
    """The clocks of all streams. Increase `paused` or `suspended` to age them. Idle streams send no pings."""
    clock = types.SimpleNamespace(paused=0, suspended=0)
    monkeypatch.setattr("hansa._pipe.monotonic", lambda: time.monotonic() + clock.paused)
    monkeypatch.setattr("hansa._pipe.wall_time", lambda: time.time() + clock.paused + clock.suspended)
    monkeypatch.setattr("hansa._pipe.PING_AFTER", 10 * PATIENCE)
    return clock


@pytest.mark.parametrize("kind", ["paused", "suspended"])
def test_calls_after_a_pause_share_one_ping(fakes, clock, connect, background, kind):
    node = fakes.add("eu-1")
    client = connect()

    async def in_flight():
        return client._inner._core.runtime().calls_in_flight

    node.answers_pings = False
    setattr(clock, kind, 3600)
    calls = [background(client.increment, "k", "a") for _ in range(3)]
    calls.append(background(client.get, "k", "a"))
    ping = node.next_ping()
    eventually(lambda: client._thread.call(in_flight) == len(calls), "all calls")
    assert fakes.inbox.empty()
    ping.outbox.put(pb.PipeReply(id=ping.message.id, hello=node.hello))
    for _ in calls:
        fakes.next().reply()
    assert [it.result().receipt.attempts for it in calls] == [1, 1, 1, 1]
    assert node.pings.empty()


@pytest.mark.parametrize("operation", ["clear", "get"])
def test_call_on_a_closed_stream_stays_at_its_node(fakes, clock, connect, background, operation):
    eu, _ = fakes.add("eu-1"), fakes.add("us-1")
    client = connect()
    eu.answers_pings, clock.paused = False, 3600
    call = background(getattr(client, operation), "k", "a")
    ping = eu.next_ping()
    eu.answers_pings = True
    ping.break_stream()
    request = fakes.next()
    assert request.node is eu and request.outbox is not ping.outbox
    request.reply()
    assert call.result().receipt.served_by == "eu-1"


@pytest.mark.parametrize("has_alternative", [False, True])
@pytest.mark.parametrize("operation", ["increment", "get"])
def test_unconfirmed_call_leaves_a_silent_node_only_for_a_healthy_one(
    fakes, clock, connect, background, has_alternative, operation
):
    nodes = [fakes.add(name) for name in ["eu-1", "us-1"][: 1 + has_alternative]]
    client = connect()
    nodes[0].answers_pings, clock.paused = False, 3600
    call = background(getattr(client, operation), "k", "a", level="eventual")
    ping = nodes[0].next_ping()

    async def become_silent():
        endpoint = client._inner._core.router().endpoints[0]
        endpoint.on_silence()
        endpoint._pipe._wake_requests()

    client._thread.call(become_silent)
    if not has_alternative:
        ping.outbox.put(pb.PipeReply(id=ping.message.id, hello=nodes[0].hello))
    request = fakes.next()
    assert (request.node, request.body.options.request_id.attempt) == (nodes[-1], 0)
    request.reply()
    assert call.result().receipt.attempts == len(nodes)


def test_pause_of_the_process_is_not_silence():
    async def scenario():
        expired = asyncio.Event()
        SilenceTimer(expired.set).start(0.2)
        time.sleep(0.6)  # noqa: ASYNC251 - this is the pause
        resumed = time.monotonic()
        await expired.wait()
        assert time.monotonic() - resumed >= 0.19

    asyncio.run(scenario())


@contextlib.contextmanager
def relay(node, deliver):
    """Yields a URL that leads to the node. `deliver(connection, data)` forwards the node's bytes."""

    def copy(source, forward):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                forward(data)

    def serve():
        host, port = node.address.split(":")
        with listener.accept()[0] as client, socket.create_connection((host, int(port))) as server:
            threading.Thread(target=copy, args=(server, lambda it: deliver(client, it)), daemon=True).start()
            copy(client, server.sendall)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield types.SimpleNamespace(url=f"http://127.0.0.1:{listener.getsockname()[1]}")


def test_slow_reply_keeps_its_connection_and_a_dead_link_does_not(fakes, connect, background, monkeypatch):
    link = types.SimpleNamespace(is_dead=False)

    def trickle(connection, data):
        for start in range(0, 0 if link.is_dead else len(data), 1000):
            connection.sendall(data[start : start + 1000])
            time.sleep(0.01)

    # The reply takes at least 4 s, and all pings wait behind it.
    monkeypatch.setattr("hansa._grpc.KEEPALIVE_TIMEOUT", 2)
    value = bytes(400_000)
    with relay(fakes.add("eu-1"), trickle) as slow:
        client = connect([slow])
        call = background(client.get, "k", "a")
        fakes.next().reply(found=True, value=value)
        assert (call.result().value, call.result().receipt.attempts) == (value, 1)
        link.is_dead = True
        with pytest.raises(hansa.IndeterminateError, match="stopped responding"):
            client.clear("k", "a")


def test_progress_of_an_upload_ends_silence(fakes, connect, monkeypatch):
    monkeypatch.setattr("hansa._pipe.PING_AFTER", 0.05)
    monkeypatch.setattr("hansa._pipe.SILENT_AFTER", 0.1)
    _, eu = fakes.add("us-1"), fakes.add("eu-1")
    client = connect()
    assert (eu.metadata["hansa-progress"], eu.metadata["hansa-attempts"]) == ("1", "numbered")
    eu.answers_pings = False
    eventually(lambda: client.endpoints()[0].node == "us-1", "the silent node to be avoided")

    def is_used_after_progress():
        eu.outboxes[-1].put(pb.PipeReply())
        return client.endpoints()[0].node == "eu-1"

    eventually(is_used_after_progress, "the node to be used again")


def test_messages_larger_than_the_flow_control_windows(fakes, connect, background):
    fakes.add("eu-1")
    client, value = connect(), bytes(range(256)) * 4096
    for _ in range(5):
        calls = [background(client.put, "k", "a", value) for _ in range(4)]
        for _ in calls:
            request = fakes.next()
            assert request.body.value == value
            request.reply(etag=value)
        assert all(it.result().etag == value for it in calls)


def test_stream_finishes_its_calls_but_takes_no_new_ones_after_goaway(fakes, connect, background):
    node = fakes.add("eu-1")
    client = connect()
    call = background(client.clear, "k", "a")
    request = fakes.next()
    node.server.stop(PATIENCE)
    (pipe,) = client._inner._core.router().shared.pipes
    eventually(lambda: pipe.connection.is_going_away, "the GOAWAY frame")
    with pytest.raises(hansa.UnreachableError):
        client.put("k", "b", "v", timeout=0.5)
    request.reply(deleted=2)
    assert call.result().deleted == 2
    eventually(lambda: not pipe.is_open, "the end of the old stream")


def test_host_name_is_resolved(fakes):
    url = fakes.add("eu-1").url.replace("127.0.0.1", "localhost")
    with hansa.Client(url, connect_timeout=PATIENCE) as client:
        assert client.endpoints()[0].node == "eu-1"


def test_server_of_another_protocol_is_named():
    def serve():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection, contextlib.suppress(OSError):
                    connection.recv(1000)
                    connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                    while connection.recv(1000):
                        pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with (
            hansa.Client(url, timeout=PATIENCE, connect_timeout=PATIENCE) as client,
            pytest.raises(hansa.UnreachableError, match="does not use HTTP/2"),
        ):
            client.get("k", "a")
