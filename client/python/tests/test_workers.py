"""Tests `run`, `extend` and the lateness warning against fake nodes. The conformance suite uses real nodes."""

import asyncio
import contextlib
import queue
import signal
import sys
import threading

import grpc
import pytest

import hansa
from cluster import PATIENCE, eventually
from hansa.generated import kv_pb2 as pb


def delivery(handle, key=None, **fields):
    return {
        "handle": handle,
        "attempt": 1,
        "change": {"key": (key or handle).encode(), "kind": pb.CHANGE_KIND_PUT},
    } | fields


class Node:
    """Sorts a fake node's requests. It answers the cancellation of a pull, and leaves the rest to the test."""

    def __init__(self, fakes):
        self.fake = fakes.add("eu-1")
        self.fake.inbox = self
        self.pulls, self.acks = queue.SimpleQueue(), queue.SimpleQueue()
        self.last_pull = None

    def put(self, request):
        if request.message.HasField("pull"):
            self.last_pull = request
            self.pulls.put(request)
        elif request.body.cancel_pull:
            request.reply()
            if self.last_pull:
                self.last_pull.reply()
        else:
            self.acks.put(request)

    def pull(self):
        return self.pulls.get(timeout=PATIENCE)

    def ack(self):
        return self.acks.get(timeout=PATIENCE)

    def accept(self, count):
        """Accepts acknowledgments for `count` handles, and returns their sum."""
        total = pb.AckRequest()
        while len(total.done) + len(total.failed) + len(total.released) < count:
            total.MergeFrom((ack := self.ack()).body)
            ack.reply()
        return total


class Handlers:
    """Each call waits until the test finishes it."""

    def __init__(self):
        self.calls = queue.SimpleQueue()
        self.stop = threading.Event()

    def __call__(self, delivery):
        self.calls.put((delivery, finish := threading.Event()))
        assert finish.wait(PATIENCE)

    def started(self, handle):
        delivery, finish = self.calls.get(timeout=PATIENCE)
        assert delivery.handle == handle
        return finish.set


@pytest.fixture
def node(fakes):
    return Node(fakes)


@pytest.fixture
def handlers():
    return Handlers()


@pytest.fixture
def running(node, connect, background, handlers):
    @contextlib.contextmanager
    def running(handler=handlers, concurrency=1, ack_timeout=600):
        worker = connect().consumer("k", "c", ack_timeout=ack_timeout)
        run = background(worker.run, handler, concurrency=concurrency, stop=handlers.stop)
        try:
            yield worker
        finally:
            handlers.stop.set()
        run.result(PATIENCE)

    return running


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr("hansa._dispatcher.UNSTARTED_MAX", PATIENCE)


def test_pulls_grow_when_handlers_are_fast_and_results_collect(node, running, patient, monkeypatch):
    monkeypatch.setattr("hansa._dispatcher.AHEAD_SECONDS", PATIENCE)
    handled = []
    with running(handled.append):
        pull = node.pull()
        assert pull.body.max == 1
        pull.reply(deliveries=[delivery("a")])
        first = node.ack()
        pull = node.pull()
        assert 3 < pull.body.max <= 101
        pull.reply(deliveries=[delivery(it) for it in "bcd"])
        eventually(lambda: len(handled) == 4, "all handlers")
        first.reply()
        second = node.ack()
        assert second.body.done[:2] == ["b", "c"]
        second.reply()
        node.accept(3 - len(second.body.done))


def test_failures_carry_their_text_and_delay(node, running, patient, caplog):
    errors = {"a": OSError("é" * 2000), "b": hansa.RetryAfter(7, "busy"), "c": hansa.RetryAfter(9999)}

    def handler(delivery):
        raise errors[delivery.handle]

    with running(handler):
        node.pull().reply(deliveries=[delivery(it) for it in errors])
        a, b, c = node.accept(3).failed
    assert a.why.startswith("OSError: é") and len(a.why.encode()) <= 1024 and not a.HasField("after_ms")
    assert (b.why, b.after_ms, c.after_ms) == ("busy", 7000, 300_000)
    assert "consumer `c`: attempt 1 failed: busy" in caplog.text


def test_second_delivery_of_a_key_waits_for_the_first(node, running, handlers, patient):
    with running(concurrency=3):
        node.pull().reply(deliveries=[delivery("a1", "a")])
        finish_a1 = handlers.started("a1")
        node.pull().reply(deliveries=[delivery("a2", "a", alone=True)])
        # A stuck key does not hold back the others.
        node.pull().reply(deliveries=[delivery("b")])
        handlers.started("b")()
        finish_a1()
        node.accept(2)
        handlers.started("a2")()
        node.accept(1)


def test_lone_delivery_waits_for_earlier_results_and_blocks_pulls(node, running, handlers, patient):
    with running(concurrency=3):
        node.pull().reply(deliveries=[delivery("a")])
        finish = handlers.started("a")
        node.pull().reply(deliveries=[delivery("b", alone=True)])
        finish()
        ack = node.ack()
        assert handlers.calls.empty()
        ack.reply()
        handlers.started("b")()
        ack = node.ack()
        assert node.pulls.empty()
        ack.reply()
        node.pull()


def test_overdue_handler_does_not_hold_back_a_lone_delivery(node, running, handlers):
    with running(concurrency=2, ack_timeout=1):
        node.pull().reply(deliveries=[delivery("a")])
        finish_a = handlers.started("a")
        while handlers.calls.empty():
            node.pull().reply(deliveries=[delivery("b", alone=True)])
            eventually(lambda: not (handlers.calls.empty() and node.acks.empty()), "a start or a release")
            if handlers.calls.empty():
                assert node.accept(1).released == ["b"]
        handlers.started("b")()
        finish_a()
        assert sorted(node.accept(2).done) == ["a", "b"]


def test_change_that_cannot_start_is_released(node, running, handlers):
    with running(ack_timeout=2):
        node.pull().reply(deliveries=[delivery("a"), delivery("b")])
        finish = handlers.started("a")
        assert node.accept(1).released == ["b"]
        finish()
        assert node.accept(1).done == ["a"]


@pytest.mark.parametrize("alone", [False, True])
def test_retry_fails_while_its_earlier_attempt_hangs(node, running, handlers, alone):
    with running(concurrency=2, ack_timeout=1):
        node.pull().reply(deliveries=[delivery("a1", "a")])
        finish = handlers.started("a1")
        node.pull().reply(deliveries=[delivery("a2", "a", attempt=2, alone=alone)])
        (failed,) = node.accept(1).failed
        assert (failed.handle, failed.why) == ("a2", "an earlier attempt of the change is still running")
        node.pull().reply(deliveries=[delivery("next", "a")])
        assert node.accept(1).released == ["next"]
        finish()
        node.accept(1)


def test_hung_handler_causes_one_warning(node, running, handlers, caplog, monkeypatch):
    monkeypatch.setattr("hansa._deadlines.WARN_EVERY", PATIENCE)
    with running(concurrency=2, ack_timeout=1):
        node.pull().reply(deliveries=[delivery("a1", "a")])
        finish = handlers.started("a1")
        eventually(lambda: caplog.messages, "a warning")
        # The release takes several ticks, each of which could warn again.
        node.pull().reply(deliveries=[delivery("a2", "a")])
        node.accept(1)
        (warning,) = caplog.messages
        assert warning.startswith("consumer `c`: 1 handlers are still running after their deadline")
        finish()
        node.accept(1)


def test_change_that_has_waited_is_extended(node, running, handlers, monkeypatch):
    monkeypatch.setattr("hansa._dispatcher.WAIT_IGNORED", 0)
    with running(ack_timeout=3):
        node.pull().reply(deliveries=[delivery("a"), delivery("b")])
        handlers.started("a")()
        finish = handlers.started("b")
        node.accept(1)
        (extension,) = (request := node.ack()).body.extensions
        assert extension.handle == "b" and 1000 <= extension.answer_ms < 3000
        request.reply(extended=1)
        finish()
        assert node.accept(1).done == ["b"]


def test_temporary_errors_are_retried_and_a_permanent_error_is_raised(node, connect, background, caplog):
    run = background(connect().consumer("k", "c").run, id)
    node.pull().reject("QUORUM_UNREACHABLE")
    node.pull().reply(deliveries=[delivery("a")])
    node.ack().reject("QUORUM_UNREACHABLE")
    assert node.accept(1).done == ["a"]
    node.pull().reject("UNKNOWN_CONSUMER", grpc.StatusCode.NOT_FOUND)
    with pytest.raises(hansa.InvalidError, match="UNKNOWN_CONSUMER"):
        run.result(PATIENCE)
    assert "consumer `c` keeps trying" in caplog.text


@pytest.mark.parametrize("concurrency", [1, 2])
def test_closing_the_client_ends_the_run(node, connect, background, concurrency):
    client = connect()
    run = background(client.consumer("k", "c").run, id, concurrency=concurrency)
    node.pull()
    client.close()
    with pytest.raises(hansa.HansaError):
        run.result(PATIENCE)


@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.parametrize("is_async", [False, True])
def test_exit_fails_the_change_and_ends_the_run(node, connect, background, concurrency, is_async):
    async def handler(_):
        sys.exit(3)

    async def main():
        async with hansa.AsyncClient(node.fake.url, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
            await client.consumer("k", "c").run(handler, concurrency=concurrency)

    def serve():
        node.pull().reply(deliveries=[delivery("a")])
        return node.accept(1)

    served = background(serve)
    with pytest.raises(SystemExit, match="3"):
        if is_async:
            asyncio.run(main())
        else:
            connect().consumer("k", "c").run(lambda _: sys.exit(3), concurrency=concurrency)
    assert [(it.handle, it.why) for it in served.result().failed] == [("a", "SystemExit: 3")]


@pytest.mark.parametrize("is_async", [False, True])
def test_handler_that_cancels_itself_fails_and_the_run_continues(
    node, connect, background, handlers, patient, is_async
):
    async def handler(delivery):
        if delivery.handle == "a":
            asyncio.current_task().cancel()
            await asyncio.sleep(0)
        raise OSError

    async def main():
        async with hansa.AsyncClient(node.fake.url, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
            await client.consumer("k", "c").run(handler, stop=handlers.stop)

    if is_async:
        run = background(asyncio.run, main())
    else:
        run = background(connect().consumer("k", "c").run, lambda it: asyncio.run(handler(it)), stop=handlers.stop)
    node.pull().reply(deliveries=[delivery(it) for it in "ab"])
    total = node.accept(2)
    handlers.stop.set()
    run.result(PATIENCE)
    assert [it.why for it in total.failed] == ["CancelledError: ", "OSError: "]


@pytest.fixture
def interruptible():
    """A background job of a shell inherits an ignored SIGINT, and Python then installs no handler for it."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


@pytest.mark.usefixtures("interruptible")
def test_interrupt_releases_the_change_of_the_callers_thread(node, connect, background, patient):
    def handler(delivery):
        assert threading.current_thread() is threading.main_thread()
        if delivery.handle == "b":
            signal.raise_signal(signal.SIGINT)

    def serve():
        node.pull().reply(deliveries=[delivery(it) for it in "abc"])
        return node.accept(3)

    served = background(serve)
    with pytest.raises(KeyboardInterrupt):
        connect().consumer("k", "c").run(handler)
    assert (served.result().done, sorted(served.result().released)) == (["a"], ["b", "c"])


@pytest.mark.usefixtures("interruptible")
def test_interrupt_lets_other_threads_finish(node, connect, background, handlers, patient):
    def serve():
        node.pull().reply(deliveries=[delivery(it) for it in "abc"])
        calls = [handlers.calls.get(timeout=PATIENCE) for _ in range(2)]
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        released = node.accept(1).released
        for _, finish in calls:
            finish.set()
        return released, sorted(node.accept(2).done)

    served = background(serve)
    with pytest.raises(KeyboardInterrupt):
        connect().consumer("k", "c").run(handlers, concurrency=2)
    assert served.result() == (["c"], ["a", "b"])


@pytest.mark.parametrize("cause", ["cancel", "end of the loop"])
def test_cancellation_releases_running_and_unstarted_changes(node, background, patient, cause):
    client = hansa.AsyncClient(node.fake.url, timeout=PATIENCE, connect_timeout=PATIENCE)
    is_stuck = asyncio.Event()

    async def handler(delivery):
        if delivery.handle == "a":
            raise asyncio.CancelledError
        if delivery.handle == "c":
            is_stuck.set()
            await asyncio.Event().wait()

    async def main():
        run = asyncio.create_task(client.consumer("k", "c").run(handler))
        await is_stuck.wait()
        if cause == "cancel":
            run.cancel()
            await asyncio.wait([run])
        return run

    def serve():
        node.pull().reply(deliveries=[delivery(it) for it in "abcd"])
        total = pb.AckRequest()
        while len(set(total.released)) < 2:
            total.MergeFrom(node.accept(1))
        return total

    served = background(serve)
    assert asyncio.run(main()).cancelled()
    total = served.result()
    assert ({it.handle for it in total.failed}, {*total.done}, {*total.released}) == ({"a"}, {"b"}, {"c", "d"})


def test_async_handler_of_a_blocking_client_is_rejected(node, connect, background):
    async def handler(_):
        pass

    run = background(connect().consumer("k", "c").run, handler)
    node.pull().reply(deliveries=[delivery("a")])
    assert node.accept(1).released == ["a"]
    with pytest.raises(TypeError, match="use AsyncClient"):
        run.result(PATIENCE)


def test_extend_returns_lost_deliveries(node, connect, background):
    worker = connect().consumer("k", "c")
    pulling = background(worker.pull)
    node.pull().reply(deliveries=[delivery("a"), delivery("b")])
    a, b = pulling.result()
    extending = background(worker.extend, [a, b], 90)
    request = node.ack()
    assert [(it.handle, it.answer_ms) for it in request.body.extensions] == [("a", 90000), ("b", 90000)]
    request.reply(extended=1, lost=["b"])
    assert extending.result() == [b]


def test_late_and_lost_acknowledgments_cause_one_warning(node, connect, background, caplog):
    worker = connect().consumer("k", "c", ack_timeout=0.001)
    for _ in range(2):
        pulling = background(worker.pull)
        node.pull().reply(deliveries=[delivery(it) for it in "abc"])
        deliveries = pulling.result()
        threading.Event().wait(0.002)
        acking = background(worker.ack, deliveries)
        node.ack().reply(lost=["c"])
        assert acking.result() == deliveries[2:]
    (warning,) = caplog.messages
    assert warning.startswith("consumer `c`: 2 acknowledgments were late but accepted, and 1 were lost")
