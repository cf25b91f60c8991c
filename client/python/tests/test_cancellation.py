"""Cancellation, timeouts and closing, against fake nodes. Also the streams' reactions to errors."""

import asyncio
import gc
import signal
import sys
import threading

import grpc
import pytest

import hansa
from cluster import PATIENCE, eventually
from hansa.generated import kv_pb2 as pb

CHANGE = {"kind": pb.CHANGE_KIND_PUT, "key": b"a"}


def run(node, scenario):
    async def main():
        async with hansa.AsyncClient(node.url, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
            await asyncio.wait_for(scenario(client), PATIENCE)

    asyncio.run(main())


async def send(fakes, call):
    """Starts a call, and returns its task and its request once that has arrived."""
    task = asyncio.ensure_future(call)
    return task, await asyncio.to_thread(fakes.next)


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def test_cancelled_call_frees_its_slot_and_its_session(fakes):
    node = fakes.add("eu-1", in_flight_max=1)

    async def scenario(client):
        session = client.session()
        task, first = await send(fakes, session.increment("k", "a"))
        await cancel(task)
        task, second = await send(fakes, session.increment("k", "a"))
        # The node has read the cancellation before the request that reuses its slot.
        assert node.cancelled.get_nowait() == first.message.id
        assert second.body.options.request_id.seq == first.body.options.request_id.seq + 1
        first.reply(total=1)
        second.reply(total=2)
        assert (await task).total == 2

    run(node, scenario)


def test_queued_write_that_times_out_was_not_applied(fakes):
    async def scenario(client):
        session = client.session()
        task, request = await send(fakes, session.get("k", "a"))
        for caller, cause in ((session, "earlier call"), (client, "maximum number")):
            with pytest.raises(hansa.UnavailableError, match=cause) as raised:
                await caller.increment("k", "a", timeout=0.05)
            assert (raised.value.reason, raised.value.applied) == ("DEADLINE_EXCEEDED", "no")
        request.reply()
        await task

    run(fakes.add("eu-1", in_flight_max=1), scenario)


def test_large_requests_wait_in_the_client_until_their_bytes_are_free(fakes):
    async def scenario(client):
        value = bytes(1_000_000)
        puts = [asyncio.ensure_future(client.put("k", str(it), value)) for it in range(40)]
        sent = [await asyncio.to_thread(fakes.next) for _ in range(12)]
        task, request = await send(fakes, client.get("k", "a"))
        assert request.message.HasField("get")
        request.reply()
        await task
        assert fakes.inbox.empty()

        with pytest.raises(hansa.UnavailableError) as raised:
            await client.put("k", "late", bytes(20_000), timeout=0.05)
        assert (raised.value.reason, raised.value.applied) == ("DEADLINE_EXCEEDED", "no")

        # Both a reply and a cancellation free the bytes.
        sent[0].reply()
        assert (await asyncio.to_thread(fakes.next)).body.key == b"12"
        await cancel(puts[13])
        await cancel(puts[1])
        assert (await asyncio.to_thread(fakes.next)).body.key == b"14"
        for put in puts:
            put.cancel()
        await asyncio.wait(puts)

    run(fakes.add("eu-1", in_flight_max=13), scenario)


def test_sent_write_that_times_out_may_have_been_applied(fakes, connect):
    fakes.add("eu-1")
    client = connect()

    def outcome():
        with pytest.raises(hansa.HansaError, match="DEADLINE_EXCEEDED") as raised:
            client.increment("k", "a", timeout=0.2)
        # On a busy machine, the time can pass before the write is sent.
        return raised.value.applied == "maybe" and raised.value

    assert eventually(outcome, "a sent write").unfinished.node == "eu-1"


def test_waiting_stream_does_not_block_other_calls(fakes):
    async def scenario(client):
        waiting, _ = await send(fakes, anext(client.changes("k")))
        task, request = await send(fakes, client.get("k", "a"))
        request.reply()
        await task
        await cancel(waiting)

    run(fakes.add("eu-1", in_flight_max=1, waiting_max=1), scenario)


def test_stream_keeps_its_page_after_a_cancellation(fakes):
    node = fakes.add("eu-1")

    async def scenario(client):
        stream = client.changes("k")
        task, request = await send(fakes, anext(stream))
        await cancel(task)
        request.reply(changes=[CHANGE], cursor="one")
        assert (await anext(stream)).cursor == "one"
        task, request = await send(fakes, anext(stream, "ended"))
        assert request.body.cursor == "one"
        await stream.close()
        assert await task == "ended"
        assert await asyncio.to_thread(node.next_cancellation) == request.message.id

    run(node, scenario)


def test_scan_continues_after_a_cancellation(fakes):
    async def scenario(client):
        members = client.members("k", "a")
        task, request = await send(fakes, anext(members))
        request.reply(next_page_token=b"next")
        await asyncio.to_thread(fakes.next)
        await cancel(task)
        task, request = await send(fakes, anext(members))
        assert request.body.page_token == b"next"
        request.reply(elements=[b"x"])
        assert (await task, await anext(members, None)) == (b"x", None)

    run(fakes.add("eu-1"), scenario)


def test_cancelled_pull_releases_its_changes(fakes):
    async def scenario(client):
        task, pull = await send(fakes, client.consumer("k", "c").pull())
        await cancel(task)
        ack = await asyncio.to_thread(fakes.next)
        assert ack.body.cancel_pull == pull.body.pull_id
        pull.reply(deliveries=[{"handle": "h", "change": CHANGE}])
        while not ack.body.released:
            ack.reply()
            ack = await asyncio.to_thread(fakes.next)
        assert ack.body.released == ["h"]
        ack.reply()

    run(fakes.add("eu-1"), scenario)


def test_cancelled_acknowledgment_is_still_sent(fakes):
    async def scenario(client):
        worker = client.consumer("k", "c")
        task, pull = await send(fakes, worker.pull())
        pull.reply(deliveries=[{"handle": "h", "change": CHANGE}])
        task = asyncio.create_task(worker.ack(await task))
        await asyncio.sleep(0)
        await cancel(task)
        ack = await asyncio.to_thread(fakes.next)
        assert ack.body.done == ["h"]
        ack.reply()

    run(fakes.add("eu-1"), scenario)


def test_keyboard_interrupt_cancels_a_blocking_call(fakes, connect, background):
    node = fakes.add("eu-1")
    client = connect()

    def interrupt():
        request = fakes.next()
        # The signal must not arrive just before the main thread starts to wait, where Python would handle it late.
        while not handled.wait(0.05):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        return request

    def handler(*_):
        if not handled.is_set():
            handled.set()
            raise KeyboardInterrupt

    handled = threading.Event()
    signal.signal(signal.SIGUSR1, handler)
    interrupted = background(interrupt)
    with pytest.raises(KeyboardInterrupt):
        client.get("k", "a")
    assert node.next_cancellation() == interrupted.result().message.id


def test_close_ends_calls_in_flight_with_their_outcome(fakes, connect, background):
    fakes.add("eu-1")
    client = connect()
    stream = client.changes("k")
    calls = [background(client.put, "k", "a", "v"), background(client.get, "k", "a"), background(next, stream)]
    for _ in calls:
        fakes.next()
    client.close()
    assert [it.exception().applied for it in calls] == ["maybe", "no", "no"]
    with pytest.raises(hansa.InvalidError, match="closed"):
        client.get("k", "a")


def test_garbage_collection_closes_a_client(fakes):
    client = hansa.Client(fakes.add("eu-1").url, connect_timeout=PATIENCE)
    thread = client._thread._worker().thread
    assert thread in sys._current_frames()
    del client
    gc.collect()
    eventually(lambda: thread not in sys._current_frames(), "the client's thread to end")


@pytest.mark.parametrize("retry", [False, True])
def test_stream_continues_after_a_temporary_error(fakes, connect, background, monkeypatch, retry):
    monkeypatch.setattr("hansa._changes.PAUSE", 0)
    fakes.add("eu-1")
    stream = connect().changes("k", cursor="one", retry=retry)
    page = background(next, stream)
    fakes.next().reject("DEADLINE_EXCEEDED", grpc.StatusCode.DEADLINE_EXCEEDED)
    if not retry:
        assert page.exception().temporary
        page = background(next, stream)
    request = fakes.next()
    assert request.body.cursor == "one"
    request.reply(cursor="two")
    assert page.result().cursor == "two"


def test_stream_continues_in_the_next_event_loop(fakes):
    stream = hansa.AsyncClient(fakes.add("eu-1").url, timeout=PATIENCE, connect_timeout=PATIENCE).changes(
        "k", cursor="one"
    )

    async def resume():
        task, request = await send(fakes, anext(stream))
        assert request.body.cursor == "one"
        request.reply(cursor="two")
        return await task

    asyncio.run(send(fakes, anext(stream)))
    assert asyncio.run(resume()).cursor == "two"


def test_watch_restarts_after_lost_writes(fakes, connect, background):
    fakes.add("eu-1")
    page = background(next, connect().watch("k", cursor="one"))
    fakes.next().reply(cursor="two", lost=[{"region": "us"}])
    request = fakes.next()
    assert request.body.WhichOneof("from") == "rows"
    request.reply(cursor="three")
    assert (page.result().reset, page.result().cursor) == (True, "three")
