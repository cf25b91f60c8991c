"""One `Kv.Pipe` stream to a node: many requests at once, with replies in any order.

A node closes a connection whose client has been paused for long. A write that is sent before the client notices would
have an unknown outcome. A read would move to another node. A request therefore needs a *confirmed* stream: the node has
answered a recent request or ping.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from google.protobuf.message import DecodeError

from . import _wire
from ._clock import monotonic, wall_time
from ._credentials import Metadata
from ._errors import unreachable
from ._grpc import Code, Connection, Status, Stream
from ._tasks import SilenceTimer
from .generated import kv_pb2 as pb

# The node is pinged after it has sent nothing for this many seconds.
PING_AFTER = 1.0
# The node counts as silent if a ping or a connection attempt gets no response for this many seconds.
SILENT_AFTER = 1.0
# A request is large if its encoding has more bytes than this.
SMALL_REQUEST_BYTES_MAX = 16 << 10
# The maximum size of the large requests in flight. The node reads a stream in order, so a request that waited there for
# memory would delay all later requests.
LARGE_IN_FLIGHT_BYTES_MAX = 12 << 20
# A stream stays confirmed for this many seconds, plus its round trip.
CONFIRMED_FOR = 3.0

# Makes the node send empty replies while it receives a large request, behind which the pings wait.
_PROGRESS = ("hansa-progress", "1")
# Promises that every retry has an attempt number, so the node need not record the failure of a first attempt.
_ATTEMPTS = ("hansa-attempts", "numbered")


class NotSent(Exception):
    """The stream ended before the request was queued."""


class Unconfirmed(Exception):
    """The caller gave up on a silent node before the request was queued."""


class Broken(Exception):
    """The stream ended before the reply arrived."""


class Observer(Protocol):
    """Receives facts about the node, whether or not a caller is waiting for a reply."""

    def on_bytes(self) -> None: ...
    def on_message(self, header: pb.ReplyHeader) -> None: ...
    def on_silence(self) -> None: ...
    def on_shutdown(self) -> None: ...
    def on_broken(self, pipe: Pipe, lived: float) -> None: ...


@dataclass(frozen=True, order=True)
class _Moment:
    """Includes the wall clock, because the monotonic clock stops while the machine is suspended."""

    monotonic: float
    wall: float

    @classmethod
    def now(cls) -> _Moment:
        return cls(monotonic(), wall_time())

    def age(self) -> float:
        return max(monotonic() - self.monotonic, wall_time() - self.wall)


@dataclass
class _Budget:
    free: int
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    freed: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass
class _Bytes:
    """A large request's part of a budget. Requests get their parts in order."""

    budget: _Budget
    size: int

    async def acquire(self) -> None:
        async with self.budget.turn:
            while self.budget.free < self.size:
                self.budget.freed.clear()
                await self.budget.freed.wait()
            self.budget.free -= self.size

    def release(self) -> None:
        self.budget.free += self.size
        self.budget.freed.set()


@dataclass
class _OpenRequest:
    reply: asyncio.Future[pb.PipeReply | None]
    """None means that the stream ended."""
    slots: list[asyncio.Semaphore | _Bytes]
    ticket: int = -1
    sent: _Moment = field(default_factory=_Moment.now)


class Pipe:
    def __init__(self, connection: Connection, metadata: Metadata) -> None:
        """Call `handshake` next, and `close` in any case."""
        self.connection = connection
        self.hello = pb.Hello()
        self.round_trip = 0.0
        self.is_open = True
        self._loop = asyncio.get_running_loop()
        self.metadata = metadata
        self._observer: Observer | None = None
        self._why_closed = ""
        self._is_retired = self._has_pinged = self._is_shutting_down = False
        self._opened_at = self._heard_at = monotonic()
        self._timer = SilenceTimer(self._check_silence)
        self._ids = itertools.count(1)
        self._greeting: asyncio.Future[pb.PipeReply | None] = self._loop.create_future()
        self._open = {0: _OpenRequest(self._greeting, [])}
        self._large_bytes = _Budget(LARGE_IN_FLIGHT_BYTES_MAX)
        self._pings: dict[int, _Moment] = {}
        self._confirmed = self._pinged = _Moment.now()
        # Wakes the requests that wait for a confirmation.
        self._changed = asyncio.Event()
        self._stream = Stream(self._deliver, self._ended, self._hear)

    async def handshake(self) -> None:
        """Waits for the node's `Hello`, and measures the round trip. The caller limits the time."""
        self.connection.start("/hansa.v1.Kv/Pipe", (*self.metadata, _PROGRESS, _ATTEMPTS), self._stream)
        greeting = await self._greeting
        if greeting is None:
            raise unreachable(self._why_closed)
        if not greeting.HasField("hello"):
            raise unreachable("the server did not send a handshake: use the client port of a Hansa node")
        self.hello = greeting.hello
        self._slots = asyncio.Semaphore(self.hello.in_flight_max)
        self._waiting_slots = asyncio.Semaphore(self.hello.waiting_max)
        # The time until the handshake includes TCP and TLS, so it would overstate the round trip.
        started = monotonic()
        try:
            await self._exchange(pb.PipeRequest(ping=True), [])
        except (NotSent, Broken):
            raise unreachable(self._why_closed) from None
        self.round_trip = monotonic() - started

    def monitor(self, observer: Observer) -> None:
        """Starts to ping the node whenever the stream is quiet."""
        self._observer = observer
        self._timer.start(PING_AFTER)
        self.connection.keep_alive()

    async def call(
        self, request: pb.PipeRequest, before_send: Callable[[], None], gives_up: Callable[[], bool]
    ) -> pb.PipeReply:
        """Waits for capacity, runs `before_send`, sends the request and returns the reply.

        `before_send` may change the request or raise an exception. Cancelling the caller cancels the request.
        The request also waits for a confirmed stream, unless `gives_up` returns true.
        """
        needed: list[asyncio.Semaphore | _Bytes] = [self._slots]
        if _wire.body_name(request) in ("changes", "pull"):
            # Reads that wait for changes have their own limit, so that they cannot block other calls.
            needed = [self._waiting_slots]
        if (size := request.ByteSize()) > SMALL_REQUEST_BYTES_MAX:
            # The bytes come first, so that a request does not hold a slot while it waits for them.
            needed.insert(0, _Bytes(self._large_bytes, size))
        with contextlib.ExitStack() as held:
            for slot in needed:
                await slot.acquire()
                held.callback(slot.release)
            await self._confirm(gives_up)
            if not self.is_open:
                raise NotSent
            before_send()
            held.pop_all()
        return await self._exchange(request, needed)

    async def _confirm(self, gives_up: Callable[[], bool]) -> None:
        limit = CONFIRMED_FOR + self.round_trip
        if not self.is_open or self._confirmed.age() <= limit:
            return
        if self._pinged.age() > limit:
            self._ping()
        # On a slow link, the reply can take longer than the limit. It still confirms the stream for this request.
        pinged = self._pinged
        while self.is_open and self._confirmed < pinged and self._confirmed.age() > limit:
            if gives_up():
                raise Unconfirmed
            await self._changed.wait()

    def _wake_requests(self) -> None:
        self._changed.set()
        self._changed.clear()

    def _ping(self) -> None:
        request_id = next(self._ids)
        self._pings[request_id] = self._pinged = _Moment.now()
        self._send(pb.PipeRequest(id=request_id, ping=True))

    def _send(self, request: pb.PipeRequest) -> int:
        return self.connection.send(self._stream, request.SerializeToString())

    async def _exchange(self, request: pb.PipeRequest, slots: list[asyncio.Semaphore | _Bytes]) -> pb.PipeReply:
        if not self.is_open:
            raise NotSent
        request.id = request_id = next(self._ids)
        entry = self._open[request_id] = _OpenRequest(self._loop.create_future(), slots, self._send(request))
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
        if not self.connection.withdraw(self._stream, self._open[request_id].ticket):
            # The node reads this before any request that reuses the slot.
            self._send(pb.PipeRequest(id=request_id, cancel=True))
        self._finish(request_id, None)

    def _finish(self, request_id: int, reply: pb.PipeReply | None) -> None:
        if entry := self._open.pop(request_id, None):
            for slot in entry.slots:
                slot.release()
            if not entry.reply.done():
                entry.reply.set_result(reply)
        if self._is_retired and not self._open:
            self.close()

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
        self._timer.cancel()
        self.connection.close(why)
        self._wake_requests()
        for request_id in list(self._open):
            self._finish(request_id, unanswered if request_id else None)

    def _check_silence(self) -> None:
        assert self._observer is not None
        delay = self._heard_at + PING_AFTER - monotonic()
        if delay <= 0:
            if self._has_pinged:
                self._observer.on_silence()
                self._wake_requests()
            else:
                self._ping()
            self._has_pinged, delay = True, SILENT_AFTER
        self._timer.start(delay)

    def _hear(self) -> None:
        self._heard_at, self._has_pinged = monotonic(), False
        if self._observer:
            self._observer.on_bytes()

    def _deliver(self, message: bytes) -> None:
        try:
            reply = pb.PipeReply.FromString(message)
        except DecodeError:
            self._ended(Status(Code.INTERNAL, "the server sent an invalid message"))
            return
        entry = self._open.get(reply.id)
        if sent := entry.sent if entry else self._pings.pop(reply.id, None):
            self._confirmed = max(self._confirmed, sent)
            self._wake_requests()
        if self._observer:
            self._observer.on_message(_wire.header(reply))
            if entry:
                was_shutting_down = self._is_shutting_down
                self._is_shutting_down = reply.error.reason == "SHUTTING_DOWN"
                if self._is_shutting_down and not was_shutting_down:
                    self._observer.on_shutdown()
        self._finish(reply.id, reply)

    def _ended(self, status: Status) -> None:
        if not self.is_open:
            return
        why = status.message
        if not self.hello.node and status.code in (Code.UNIMPLEMENTED, Code.INTERNAL):
            why = f"this address is not the client port of a Hansa node ({why}): use the node's `listen` address"
        rejection = pb.Error(code=Code.UNAVAILABLE, reason="SHUTTING_DOWN", applied=pb.APPLIED_NO, message=why)
        none_applied = status.trailers.get("hansa-unanswered") == "not-applied"
        self.close(why, pb.PipeReply(error=rejection) if none_applied else None)
        if self._observer:
            self._observer.on_broken(self, monotonic() - self._opened_at)
