"""The client side of gRPC over one HTTP/2 connection, on an asyncio transport.

The package does not use grpcio, whose C core aborts or hangs in a process that was forked while it was active, and
blocks gevent. The protocol is specified in https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import itertools
import os
import socket
import ssl
import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import cast
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error
from h2.settings import SettingCodes

from ._clock import monotonic
from ._credentials import Address, Metadata
from ._dial import dial
from ._errors import unreachable
from ._tasks import SilenceTimer

# An HTTP/2 ping is sent after the connection has carried nothing for this many seconds.
KEEPALIVE_AFTER = 1.0
# The connection is closed if it then carries nothing for this many seconds.
KEEPALIVE_TIMEOUT = 2.0
# The largest message that the client accepts, and the size of its flow control windows.
RECEIVE_BYTES_MAX = 16 << 20

_MESSAGE_PREFIX = struct.Struct(">BI")
_FRAME_HEADER_BYTES = 9
_DATA_FRAME, _GOAWAY_FRAME = 0, 7


class Code(enum.IntEnum):
    """The status codes of gRPC."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


@dataclass(frozen=True)
class Status:
    """The end of a stream."""

    code: Code
    message: str
    trailers: dict[str, str] = field(default_factory=dict)


@dataclass(eq=False)
class Stream:
    """One call. Its callbacks run on the event loop, and `on_end` runs last."""

    on_message: Callable[[bytes], None]
    on_end: Callable[[Status], None]
    on_bytes: Callable[[], None] = lambda: None
    """Runs when any part of a message arrives."""
    id: int = 0
    queued: dict[int, bytes] = field(default_factory=dict)
    """The messages whose transmission has not begun, by ticket."""
    sending: bytearray = field(default_factory=bytearray)
    ends_after_queued: bool = False
    received: bytearray = field(default_factory=bytearray)
    headers: dict[str, str] = field(default_factory=dict)


class Connection(asyncio.Protocol):
    def __init__(self, address: Address, tcp: socket.socket) -> None:
        self._loop = asyncio.get_running_loop()
        self.closed: asyncio.Future[None] = self._loop.create_future()
        """Done once the socket is closed."""
        self.is_going_away = False
        """The server or a proxy has sent GOAWAY: open calls continue, but new calls need another connection."""
        self._address = address
        self._tcp = tcp
        self._h2 = H2Connection(H2Configuration(client_side=True, header_encoding="latin-1"))
        self._streams: dict[int, Stream] = {}
        self._tickets = itertools.count()
        self._frames = bytearray()
        self._end: Status | None = None
        self._is_paused = self._will_flush = self._has_pinged = False
        self._heard_at = monotonic()
        self._keepalive = SilenceTimer(self._check_alive)

    @classmethod
    async def open(cls, address: Address, tls: ssl.SSLContext | None) -> Connection:
        """Connects, or raises UnreachableError. The caller limits the time."""
        try:
            tcp = await dial(address.host, address.port)
            _, connection = await asyncio.get_running_loop().create_connection(
                lambda: cls(address, tcp), sock=tcp, ssl=tls, server_hostname=address.host if tls else None
            )
        except OSError as error:
            raise unreachable(f"cannot connect: {_describe(error)}") from None
        return connection

    def start(self, path: str, metadata: Metadata, stream: Stream) -> None:
        """Starts a call, or raises UnreachableError."""
        if self._end or self.is_going_away:
            raise unreachable(self._end.message if self._end else "the server is closing the connection")
        headers = [
            (":method", "POST"),
            (":scheme", "https" if self._address.secure else "http"),
            (":path", path),
            (":authority", self._address.target),
            ("te", "trailers"),
            ("content-type", "application/grpc"),
            ("user-agent", "hansa-python"),
            *metadata,
        ]
        try:
            stream.id = self._h2.get_next_available_stream_id()
            self._h2.send_headers(stream.id, headers)
        except H2Error as error:
            raise unreachable(f"cannot start a call: {error}") from None
        self._streams[stream.id] = stream
        self._flush_soon()

    def send(self, stream: Stream, message: bytes, *, is_last: bool = False) -> int:
        """Queues a message, and returns a ticket for `withdraw`."""
        ticket = next(self._tickets)
        stream.queued[ticket], stream.ends_after_queued = message, is_last
        self._flush_soon()
        return ticket

    def withdraw(self, stream: Stream, ticket: int) -> bool:
        """Removes a message from the queue. Returns false if its transmission has begun."""
        return stream.queued.pop(ticket, None) is not None

    def cancel(self, stream: Stream) -> None:
        """Ends a call without running its `on_end`."""
        if self._streams.pop(stream.id, None):
            # Both sides may have ended the stream already.
            with contextlib.suppress(H2Error):
                self._h2.reset_stream(stream.id, ErrorCodes.CANCEL)
            self._flush_soon()

    def close(self, why: str, code: Code = Code.UNAVAILABLE) -> None:
        if self._end:
            return
        self._end = Status(code, why)
        self._keepalive.cancel()
        self._transport.abort()
        while self._streams:
            self._streams.popitem()[1].on_end(self._end)

    def close_socket(self) -> None:
        """Replaces `close` if the event loop has been closed."""
        self._tcp.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.ENABLE_PUSH: 0, SettingCodes.INITIAL_WINDOW_SIZE: RECEIVE_BYTES_MAX})
        self._h2.increment_flow_control_window(RECEIVE_BYTES_MAX)
        self._flush_soon()

    def keep_alive(self) -> None:
        """Starts the HTTP/2 pings, which detect a connection that a partition or a firewall has cut."""
        if not self._end:
            self._keepalive.start(KEEPALIVE_AFTER)

    def connection_lost(self, error: Exception | None) -> None:
        self.close(f"the connection failed: {_describe(error)}" if error else "the server closed the connection")
        if not self.closed.done():
            self.closed.set_result(None)

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        self._flush_soon()

    def data_received(self, data: bytes) -> None:
        if self._has_pinged:
            self._keepalive.cancel()
            self.keep_alive()
        self._heard_at, self._has_pinged = monotonic(), False
        frames = self._frames
        frames += data
        while len(frames) >= _FRAME_HEADER_BYTES and not self._end:
            length, kind, stream_id = int.from_bytes(frames[:3]), frames[3], int.from_bytes(frames[5:9])
            if length > self._h2.max_inbound_frame_size:
                self.close("the server does not use HTTP/2, or expects TLS", Code.INTERNAL)
                break
            if kind == _DATA_FRAME and (stream := self._streams.get(stream_id)):
                stream.on_bytes()
            size = _FRAME_HEADER_BYTES + length
            if len(frames) < size:
                break
            frame = bytes(frames[:size])
            del frames[:size]
            if kind == _GOAWAY_FRAME:
                # h2 rejects every frame after this one, but a node that shuts down still sends replies and trailers.
                self._go_away(last_stream_id=int.from_bytes(frame[9:13]) & 0x7FFFFFFF)
            else:
                self._receive(frame)
        self._flush_soon()

    def _go_away(self, last_stream_id: int) -> None:
        self.is_going_away = True
        for stream in [it for it in self._streams.values() if it.id > last_stream_id]:
            self._finish(stream, Status(Code.UNAVAILABLE, "the server is closing the connection"))

    def _receive(self, frame: bytes) -> None:
        try:
            happened = self._h2.receive_data(frame)
        except H2Error as error:
            self.close(f"the server sent invalid HTTP/2: {error}", Code.INTERNAL)
            return
        for event in happened:
            stream = self._streams.get(getattr(event, "stream_id", 0))
            if isinstance(event, events.DataReceived):
                self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                if stream:
                    self._receive_messages(stream, event.data)
            elif stream and isinstance(event, events.ResponseReceived | events.TrailersReceived):
                stream.headers.update((str(name), str(value)) for name, value in event.headers)
                if not stream.headers.get("content-type", "").startswith("application/grpc"):
                    self._finish(stream, _status(stream.headers))
            elif stream and isinstance(event, events.StreamEnded):
                self._finish(stream, _status(stream.headers))
            elif stream and isinstance(event, events.StreamReset):
                self._finish(
                    stream, Status(Code.UNAVAILABLE, f"the server reset the stream with code {event.error_code}")
                )

    def _receive_messages(self, stream: Stream, data: bytes) -> None:
        received = stream.received
        received += data
        while len(received) >= _MESSAGE_PREFIX.size and stream.id in self._streams:
            is_compressed, length = _MESSAGE_PREFIX.unpack_from(received)
            if is_compressed or length > RECEIVE_BYTES_MAX:
                self._finish(stream, Status(Code.INTERNAL, "the server sent a message that is compressed or too large"))
                return
            end = _MESSAGE_PREFIX.size + length
            if len(received) < end:
                return
            message = bytes(received[_MESSAGE_PREFIX.size : end])
            del received[:end]
            stream.on_message(message)

    def _finish(self, stream: Stream, status: Status) -> None:
        if stream.id in self._streams:
            self.cancel(stream)
            stream.on_end(status)

    def _flush_soon(self) -> None:
        """The messages of one iteration of the loop share a frame and a system call."""
        if not self._will_flush:
            self._will_flush = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        if self._transport.is_closing() or self._end:
            return
        for stream in list(self._streams.values()):
            while not self._is_paused and not self._transport.is_closing() and self._send_frame(stream):
                self._transport.write(self._h2.data_to_send())
        if data := self._h2.data_to_send():
            self._transport.write(data)

    def _send_frame(self, stream: Stream) -> bool:
        """Returns false if the stream has nothing to send, or if flow control allows nothing."""
        size = min(self._h2.local_flow_control_window(stream.id), self._h2.max_outbound_frame_size, 1 << 16)
        while stream.queued and len(stream.sending) < size:
            message = stream.queued.pop(next(iter(stream.queued)))
            stream.sending += _MESSAGE_PREFIX.pack(0, len(message)) + message
        if size <= 0 or not stream.sending:
            return False
        data = bytes(stream.sending[:size])
        del stream.sending[:size]
        is_last = stream.ends_after_queued and not stream.queued and not stream.sending
        self._h2.send_data(stream.id, data, end_stream=is_last)
        return True

    def _check_alive(self) -> None:
        if self._has_pinged:
            self.close("the node stopped responding")
            return
        delay = self._heard_at + KEEPALIVE_AFTER - monotonic()
        if delay <= 0:
            self._h2.ping(bytes(8))
            self._flush_soon()
            self._has_pinged, delay = True, KEEPALIVE_TIMEOUT
        self._keepalive.start(delay)


def _status(headers: dict[str, str]) -> Status:
    if (number := headers.get("grpc-status")) is not None:
        code = next((it for it in Code if str(it.value) == number), Code.UNKNOWN)
        message = unquote(headers.get("grpc-message", "")) or f"the server ended the stream with status {code.name}"
        return Status(code, message, headers)
    # A proxy can reply instead of the node. gRPC specifies this mapping.
    http = headers.get(":status", "")
    codes = {
        "400": Code.INTERNAL,
        "401": Code.UNAUTHENTICATED,
        "403": Code.PERMISSION_DENIED,
        "404": Code.UNIMPLEMENTED,
    }
    mapped = Code.UNAVAILABLE if http in ("429", "502", "503", "504") else codes.get(http, Code.UNKNOWN)
    return Status(mapped, f"the server replied with HTTP status {http} and no gRPC status")


def _describe(error: Exception) -> str:
    if isinstance(error, ssl.SSLError | socket.gaierror) or not isinstance(error, OSError) or not error.errno:
        return str(error) or "the server closed the connection"
    return os.strerror(error.errno)
