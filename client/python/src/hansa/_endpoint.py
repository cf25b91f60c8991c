"""One endpoint: its address, its health and its stream.

Connecting and health tracking run in background tasks. A call only waits for their results, so a short timeout or a
cancellation cannot hide a failure.
"""

from __future__ import annotations

import asyncio
import copy
import enum
import math
import re

from google.protobuf.message import Message

from . import _admin
from ._clock import monotonic, wall_time
from ._credentials import Address, Credentials
from ._errors import HansaError, InvalidError, closed, unreachable
from ._grpc import Connection
from ._pipe import SILENT_AFTER, Pipe
from ._retry import RetryBudget
from ._session_state import Lane
from ._tasks import SilenceTimer, Tasks, jitter, join, log
from ._timers import TimeLimit, sleep
from ._write_health import WriteClass, WriteHealth
from .generated import admin_pb2
from .generated import kv_pb2 as pb

# The first and the longest pause between attempts to reconnect in the background, in seconds.
PROBE_PAUSE_MIN, PROBE_PAUSE_MAX = 0.05, 1.0
# The shortest interval between reconnections for rejected credentials. Without it, each call would make a handshake.
REAUTHENTICATE_EVERY = 1.0
# Nodes reject request IDs with an old clock value. After this many seconds without one, a new handshake fetches one.
CLOCK_OLD_AFTER = 300.0
# The oldest supported node. An older node would ignore some options of a request.
VERSION_MIN = (0, 5)


class Role(enum.Enum):
    """The use that calls make of an endpoint. Only discovery changes it."""

    ACTIVE = enum.auto()
    STANDBY = enum.auto()
    """Its node may not have its data yet, or has left. Tried after the healthy active endpoints."""
    GONE = enum.auto()
    """A discovered endpoint that is not in the topology. It gets no calls."""


class SharedState:
    """The settings and observations that all endpoints of a client share."""

    def __init__(self, credentials: Credentials, connect_timeout: float) -> None:
        self.credentials = credentials
        self.connect_timeout = connect_timeout
        self.tasks = Tasks()
        self.pipes: set[Pipe] = set()
        self.closed = asyncio.Event()
        self.rediscover = asyncio.Event()
        self.cluster_id: str | None = None
        # How often the client has moved to a restored cluster, whose topology epochs start again.
        self.cluster_moves = 0
        self.newest_hlc = 0
        self.newest_epoch = 0
        self.idle_lanes: list[Lane] = []
        # Wall-clock time, because the monotonic clock stops while the machine is suspended.
        self._hlc_seen_at = wall_time()

    def observe(self, server_hlc: int, epoch: int) -> None:
        if server_hlc:
            self.newest_hlc, self._hlc_seen_at = max(self.newest_hlc, server_hlc), wall_time()
        if 0 < self.newest_epoch < epoch:
            self.rediscover.set()
        self.newest_epoch = max(self.newest_epoch, epoch)

    def reset_clock(self, server_hlc: int) -> None:
        """Replaces a clock value that came from a node with a fast clock, and discards the lanes that may have used it."""
        self.newest_hlc, self.idle_lanes = server_hlc, []

    def move_if_restored(self, hello: pb.Hello) -> None:
        """Moves to a cluster that was restored from the current one, unless a pipe to the current one is still open."""
        if self.cluster_id not in hello.predecessors:
            return
        if not any(it.is_open and it.hello.cluster_id == self.cluster_id for it in self.pipes):
            log.warning("continuing with cluster `%s`, which was restored from `%s`", hello.cluster_id, self.cluster_id)
            self.cluster_id, self.newest_epoch = hello.cluster_id, hello.epoch
            self.cluster_moves += 1
            self.reset_clock(hello.server_hlc)
            self.rediscover.set()

    @property
    def clock_is_old(self) -> bool:
        return wall_time() - self._hlc_seen_at >= CLOCK_OLD_AFTER


class Endpoint:
    def __init__(self, shared: SharedState, address: Address, region: str | None, *, discovered: bool = False) -> None:
        self.address = address
        self.discovered = discovered
        self.role = Role.GONE if discovered else Role.ACTIVE
        self.region = region
        self.node: str | None = None
        self.round_trip: float | None = None
        # The last connection attempt failed, or the connection broke while the node was silent.
        self.down = False
        # The node missed a ping, a handshake or a hedged read, and has sent nothing since.
        self.silent = False
        self.writes = {it: WriteHealth() for it in WriteClass}
        self.retries = RetryBudget()
        self._shared = shared
        self._configured_region = region
        self._pipe: Pipe | None = None
        self._attempt: asyncio.Task[Pipe] | None = None
        self._is_probed = False
        self._reauthenticated_at = -math.inf

    @property
    def is_healthy(self) -> bool:
        return not self.down and not self.silent

    async def pipe(self) -> Pipe:
        """Returns the endpoint's stream, and connects first if there is none that takes new calls."""
        if self._shared.closed.is_set():
            raise closed()
        pipe = self._pipe
        if pipe and pipe.is_open and not pipe.connection.is_going_away and not self._shared.clock_is_old:
            return pipe
        try:
            return await join(self.connect())
        except HansaError as error:
            # All waiting calls share the attempt, and each adds its own details to the error.
            raise copy.copy(error) from None

    def connect(self) -> asyncio.Task[Pipe]:
        """Starts a connection attempt, unless one is in progress."""
        if self._attempt is None or self._attempt.done():
            self._attempt = self._shared.tasks.spawn(self._open())
        return self._attempt

    async def topology(self, timeout: float) -> admin_pb2.TopologyReply:
        return await self.admin(_admin.TOPOLOGY, admin_pb2.TopologyRequest(), timeout)

    async def admin(self, method: _admin.Method[_admin.M], request: Message, timeout: float) -> _admin.M:
        pipe = await self.pipe()
        try:
            return await _admin.call(pipe.connection, pipe.metadata, method, request, timeout)
        except HansaError as error:
            if error.reason != "UNAUTHENTICATED" or not self.reauthenticate(pipe):
                raise
        pipe = await self.pipe()
        return await _admin.call(pipe.connection, pipe.metadata, method, request, timeout)

    def set_role(self, role: Role) -> None:
        """Calls in flight continue, whatever the new role is."""
        before, self.role = self.role, role
        if role is Role.GONE:
            self._replace_pipe(None)
        elif before is Role.GONE:
            # The handshake measures the round trip, which decides the endpoint's rank.
            self.connect()

    def retire(self, pipe: Pipe) -> None:
        """Replaces the stream with a new one. Calls in flight on it continue."""
        if pipe is self._pipe:
            self._replace_pipe(None)
            self._start_probe(PROBE_PAUSE_MIN)

    def reauthenticate(self, pipe: Pipe) -> bool:
        """Handles `UNAUTHENTICATED`. Returns whether the next call gets a connection with reloaded credentials."""
        if not self._shared.credentials.renewable:
            return False
        if pipe is self._pipe:
            if monotonic() - self._reauthenticated_at < REAUTHENTICATE_EVERY:
                return False
            self._reauthenticated_at = monotonic()
            self.retire(pipe)
        return True

    def on_bytes(self) -> None:
        self.silent = False

    def on_message(self, header: pb.ReplyHeader) -> None:
        self._shared.observe(header.server_hlc, header.epoch)

    def on_silence(self) -> None:
        if not self.silent:
            self.silent = True
            self._shared.rediscover.set()

    def on_shutdown(self) -> None:
        self._shared.rediscover.set()

    def on_broken(self, pipe: Pipe, lived: float) -> None:
        if pipe is not self._pipe:
            return
        # A responsive node may close a stream for harmless reasons, so it keeps its rank unless reconnecting fails.
        self.down |= self.silent
        self._shared.rediscover.set()
        # A node that closes every new stream must not cause a busy loop.
        self._start_probe(PROBE_PAUSE_MAX if lived < PROBE_PAUSE_MAX else PROBE_PAUSE_MIN)

    def _replace_pipe(self, pipe: Pipe | None) -> None:
        if self._pipe:
            self._pipe.retire()
        self._pipe = pipe

    async def _open(self) -> Pipe:
        silence = SilenceTimer(self.on_silence)
        silence.start(SILENT_AFTER)
        try:
            pipe = await self._dial()
        except HansaError:
            self._replace_pipe(None)
            if not self.down:
                self._shared.rediscover.set()
            self.down = True
            self._start_probe(PROBE_PAUSE_MIN)
            raise
        finally:
            silence.cancel()
        self._replace_pipe(pipe)
        pipe.monitor(self)
        self._shared.observe(pipe.hello.server_hlc, pipe.hello.epoch)
        self.region, self.node = pipe.hello.region, pipe.hello.node
        # Smoothed by one eighth, as in TCP (RFC 6298).
        self.round_trip = pipe.round_trip if self.round_trip is None else (self.round_trip * 7 + pipe.round_trip) / 8
        self.down = self.silent = False
        # The node may have restarted, which ends a stall.
        for health in self.writes.values():
            health.completed(monotonic())
        return pipe

    async def _dial(self) -> Pipe:
        shared, url = self._shared, self.address.url
        pipe = None
        try:
            try:
                async with TimeLimit(shared.connect_timeout):
                    tls, metadata = await shared.credentials.load(self.address.secure)
                    pipe = opened = Pipe(await Connection.open(self.address, tls), metadata)
                    shared.pipes.add(opened)
                    opened.connection.closed.add_done_callback(lambda _: shared.pipes.discard(opened))
                    await pipe.handshake()
            except TimeoutError:
                raise unreachable(f"{url}: no handshake from a node within the connect timeout") from None
            except HansaError as error:
                raise unreachable(f"{url}: {error.message}") from None
            if not pipe.is_open:
                raise unreachable(f"{url}: the connection broke after the handshake")
            self._check_version(pipe.hello.version)
            self._check_identity(pipe.hello)
        except BaseException:
            if pipe:
                pipe.close()
            raise
        return pipe

    def _check_version(self, version: str) -> None:
        numbers = re.match(r"([0-9]+)\.([0-9]+)", version)
        if not numbers or (int(numbers[1]), int(numbers[2])) < VERSION_MIN:
            problem = f"runs Hansa `{version}`, but this client needs version 0.5.0 or later: upgrade the node"
            raise InvalidError("NOT_SERVED", f"{self.address.url} {problem}")._with_field("endpoints")

    def _check_identity(self, hello: pb.Hello) -> None:
        shared = self._shared
        shared.cluster_id = shared.cluster_id or hello.cluster_id
        # An endpoint that has never answered for the current cluster may belong to a test copy.
        if self.node is not None:
            shared.move_if_restored(hello)
        if hello.cluster_id != shared.cluster_id:
            problem = (
                f"belongs to cluster `{hello.cluster_id}`, but another endpoint belongs to `{shared.cluster_id}`: "
                "use endpoints of one cluster only, or wait until the new cluster is restored"
            )
        elif self._configured_region not in (None, hello.region):
            problem = (
                f"is in region `{hello.region}` but was configured as `{self._configured_region}`: "
                "correct the endpoint's region"
            )
        else:
            return
        raise InvalidError("WRONG_ENDPOINT", f"{self.address.url} {problem}")._with_field("endpoints")

    def _start_probe(self, pause: float) -> None:
        if not self._is_probed and not self._shared.closed.is_set():
            self._is_probed = True
            self._shared.tasks.spawn(self._probe(pause))

    async def _probe(self, pause: float) -> None:
        """Reconnects until the endpoint has a stream or leaves the topology."""
        while True:
            await sleep(jitter(pause))
            if self.role is Role.GONE or (self._pipe and self._pipe.is_open):
                self._is_probed = False
                return
            self.connect()
            pause = min(pause * 2, PROBE_PAUSE_MAX)
