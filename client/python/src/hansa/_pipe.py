"""One `Kv.Pipe` stream to a node: many requests at once, with replies in any order.

The stream uses grpcio's blocking API in a thread, which hands each reply to the event loop. `grpc.aio` shares one
poller among all event loops of a process, whereas here every client can have its own loop. Only `_requests` and
`_receive` run outside the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import queue
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Protocol

import grpc

from . import _wire
from ._credentials import Address, Metadata
from ._errors import from_status, unreachable
from ._tasks import in_thread
from .generated import admin_pb2
from .generated import kv_pb2 as pb

# The node is pinged after it has sent nothing for this many seconds.
PING_AFTER = 1.0
# The node counts as silent if a ping or a connection attempt gets no response for this many seconds.
SILENT_AFTER = 1.0
# The number of requests in flight if the node states no limit.
IN_FLIGHT_DEFAULT = 1024

_CHANNEL_OPTIONS = [
    # HTTP/2 pings close a connection that a partition or a firewall has cut.
    ("grpc.keepalive_time_ms", 1000),
    ("grpc.keepalive_timeout_ms", 2000),
    ("grpc.http2.ping_timeout_ms", 2000),
    ("grpc.http2.max_pings_without_data", 0),
    # Each stream gets a new connection, with current certificates and without gRPC's own backoff and retries.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", 16 << 20),
]


class NotSent(Exception):
    """The stream ended before the request was queued."""


class Broken(Exception):
    """The stream ended before the reply arrived."""


class Observer(Protocol):
    """Receives facts about the node, whether or not a caller is waiting for a reply."""

    def on_message(self, header: pb.ReplyHeader) -> None: ...
    def on_silence(self) -> None: ...
    def on_shutdown(self) -> None: ...
    def on_broken(self, pipe: Pipe, lived: float) -> None: ...


@dataclass
class _OpenRequest:
    reply: asyncio.Future[pb.PipeReply | None]
    """None means that the stream ended."""
    slots: list[asyncio.Semaphore]


class Pipe:
    def __init__(self, address: Address, tls: grpc.ChannelCredentials | None, metadata: Metadata) -> None:
        """Starts to connect. Call `handshake` next, and `close` in any case."""
        self.hello = pb.Hello()
        self.round_trip = 0.0
        self.is_open = True
        self._loop = asyncio.get_running_loop()
        self.thread_ended: asyncio.Future[None] = self._loop.create_future()
        self._metadata = metadata
        self._observer: Observer | None = None
        self._why_closed = ""
        self._is_retired = self._has_pinged = self._is_shutting_down = False
        self._opened_at = self._heard_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._ids = itertools.count(1)
        self._greeting: asyncio.Future[pb.PipeReply | None] = self._loop.create_future()
        self._open = {0: _OpenRequest(self._greeting, [])}
        # The outbox holds the ID of a request, so that a cancellation can still withdraw it from `_unsent`.
        self._outbox: queue.SimpleQueue[int | bytes | None] = queue.SimpleQueue()
        self._unsent: dict[int, bytes] = {}
        target = f"dns:///{address.target}"
        if tls is None:
            self._channel = grpc.insecure_channel(target, _CHANNEL_OPTIONS)
        else:
            self._channel = grpc.secure_channel(target, tls, _CHANNEL_OPTIONS)
        method: Any = self._channel.stream_stream("/hansa.v1.Kv/Pipe", response_deserializer=pb.PipeReply.FromString)
        self._stream = method(self._requests(), metadata=metadata)
        threading.Thread(target=self._receive, name="hansa-pipe", daemon=True).start()

    async def handshake(self) -> None:
        """Waits for the node's `Hello`, and measures the round trip. The caller limits the time."""
        greeting = await self._greeting
        if greeting is None:
            raise unreachable(self._why_closed)
        if not greeting.HasField("hello"):
            raise unreachable("the server did not send a handshake: use the client port of a Hansa node")
        self.hello = greeting.hello
        in_flight = self.hello.in_flight_max or IN_FLIGHT_DEFAULT
        self._slots = asyncio.Semaphore(in_flight)
        self._waiting_slots = asyncio.Semaphore(self.hello.waiting_max or in_flight - in_flight // 4)
        # The time until the handshake includes TCP and TLS, so it would overstate the round trip.
        started = self._loop.time()
        try:
            await self._exchange(pb.PipeRequest(ping=True), [])
        except (NotSent, Broken):
            raise unreachable(self._why_closed) from None
        self.round_trip = self._loop.time() - started

    def monitor(self, observer: Observer) -> None:
        """Starts to ping the node whenever the stream is quiet."""
        self._observer = observer
        self._timer = self._loop.call_later(PING_AFTER, self._check_silence)

    async def call(self, request: pb.PipeRequest, before_send: Callable[[], None]) -> pb.PipeReply:
        """Waits for capacity, runs `before_send`, sends the request and returns the reply.

        `before_send` may change the request or raise an exception. Cancelling the caller cancels the request.
        """
        needed = [self._slots]
        if _wire.body_name(request) in ("changes", "pull"):
            # Reads that wait for changes have their own limit, so that they cannot block other calls.
            needed = [self._waiting_slots] if self.hello.waiting_max else [self._waiting_slots, self._slots]
        with contextlib.ExitStack() as held:
            for slot in needed:
                await slot.acquire()
                held.callback(slot.release)
            if not self.is_open:
                raise NotSent
            before_send()
            held.pop_all()
        return await self._exchange(request, needed)

    async def _exchange(self, request: pb.PipeRequest, slots: list[asyncio.Semaphore]) -> pb.PipeReply:
        if not self.is_open:
            raise NotSent
        request.id = request_id = next(self._ids)
        entry = self._open[request_id] = _OpenRequest(self._loop.create_future(), slots)
        self._unsent[request_id] = request.SerializeToString()
        self._outbox.put(request_id)
        try:
            reply = await entry.reply
        finally:
            self._cancel(request_id)
        if reply is None:
            raise Broken(f"the connection broke before the reply arrived: {self._why_closed}")
        return reply

    def _cancel(self, request_id: int) -> None:
        if request_id not in self._open:
            return
        if self._unsent.pop(request_id, None) is None:
            if not self.hello.supports_cancel:
                # The node counts the request until it replies, so the slot stays taken.
                return
            # The node reads this before any request that reuses the slot.
            self._outbox.put(pb.PipeRequest(id=request_id, cancel=True).SerializeToString())
        self._finish(request_id, None)

    def _finish(self, request_id: int, reply: pb.PipeReply | None) -> None:
        if entry := self._open.pop(request_id, None):
            for slot in entry.slots:
                slot.release()
            if not entry.reply.done():
                entry.reply.set_result(reply)
        if self._is_retired and not self._open:
            self.close()

    async def topology(self, timeout: float) -> admin_pb2.TopologyReply:
        """Fetches the topology over this stream's connection."""

        def fetch() -> admin_pb2.TopologyReply:
            try:
                method: Any = self._channel.unary_unary("/hansa.v1.Admin/Topology")
                return admin_pb2.TopologyReply.FromString(method(b"", timeout=timeout, metadata=self._metadata))
            except ValueError:
                raise unreachable("the connection broke") from None
            except grpc.RpcError as error:
                code = error.code()
                reason = "ACCESS_DENIED" if code == grpc.StatusCode.PERMISSION_DENIED else code.name
                message = f"cannot fetch the topology for discovery: {error.details()}"
                raise from_status(code.value[0], reason, message, "no") from None

        return await in_thread(fetch)

    def retire(self) -> None:
        """Closes the stream once its requests in flight have ended."""
        self._is_retired = True
        if not self._open:
            self.close()

    def close(self, why: str = "the client closed it", unanswered: pb.PipeReply | None = None) -> None:
        """Ends all open requests. The slots that they free wake the calls that wait for capacity."""
        if not self.is_open:
            return
        self.is_open, self._why_closed = False, why
        if self._timer:
            self._timer.cancel()
        self._unsent.clear()
        self._stream.cancel()
        for request_id in list(self._open):
            self._finish(request_id, unanswered if request_id else None)

    def _check_silence(self) -> None:
        assert self._observer is not None
        delay = self._heard_at + PING_AFTER - self._loop.time()
        if delay <= 0:
            if self._has_pinged:
                self._observer.on_silence()
            else:
                # A node that does not know pings replies with an error, which also shows that it is alive.
                self._outbox.put(pb.PipeRequest(id=next(self._ids), ping=True).SerializeToString())
            self._has_pinged, delay = True, SILENT_AFTER
        self._timer = self._loop.call_later(delay, self._check_silence)

    def _deliver(self, reply: pb.PipeReply) -> None:
        self._heard_at, self._has_pinged = self._loop.time(), False
        if self._observer and self.is_open:
            self._observer.on_message(_wire.header(reply))
            if reply.id in self._open:
                was_shutting_down = self._is_shutting_down
                self._is_shutting_down = reply.error.reason == "SHUTTING_DOWN"
                if self._is_shutting_down and not was_shutting_down:
                    self._observer.on_shutdown()
        self._finish(reply.id, reply)

    def _ended(self, code: grpc.StatusCode, details: str, none_applied: bool) -> None:
        self.thread_ended.set_result(None)
        if not self.is_open:
            return
        why = details or f"the server ended the stream with status {code.name}"
        if not self.hello.node and code in (grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.INTERNAL):
            why = f"this address is not the client port of a Hansa node ({why}): use the node's `listen` address"
        unavailable = grpc.StatusCode.UNAVAILABLE.value[0]
        rejection = pb.Error(code=unavailable, reason="SHUTTING_DOWN", applied=pb.APPLIED_NO, message=why)
        self.close(why, pb.PipeReply(error=rejection) if none_applied else None)
        if self._observer:
            self._observer.on_broken(self, self._loop.time() - self._opened_at)

    def _requests(self) -> Iterator[bytes]:
        while (item := self._outbox.get()) is not None:
            if message := self._unsent.pop(item, None) if isinstance(item, int) else item:
                yield message

    def _receive(self) -> None:
        stream = self._stream
        try:
            for reply in stream:
                self._loop.call_soon_threadsafe(self._deliver, reply)
        except grpc.RpcError:
            pass
        except RuntimeError:
            # The event loop was closed before the client.
            stream.cancel()
        none_applied = any(tuple(it) == ("hansa-unanswered", "not-applied") for it in stream.trailing_metadata() or ())
        self._outbox.put(None)
        self._channel.close()
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._ended, stream.code(), stream.details(), none_applied)
