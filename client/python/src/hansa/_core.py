"""The state of one client, and the entry point of every call."""

from __future__ import annotations

import asyncio
import copy
import time
from collections.abc import Sequence

from . import _wire
from ._call import Call
from ._discovery import Discovery
from ._errors import HansaError, closed, invalid
from ._retry import Effect
from ._router import Router
from ._session_state import Lane, SessionState
from ._tasks import Tasks, join
from ._types import ReadLevel, Receipt, StreamLevel, Unfinished, Wish, WriteLevel
from .generated import kv_pb2 as pb

# The longest timeout that a node accepts, in seconds.
TIMEOUT_MAX = 60.0
# The time for which `close` waits for acknowledgments and for the release of pulled changes, in seconds.
CLOSE_GRACE = 2.0
# A longer trace context is invalid. The client omits it, because tracing must not fail a call.
TRACEPARENT_MAX = 512


def check_timeout(timeout: float) -> float:
    if not 0 < timeout <= TIMEOUT_MAX:
        raise invalid("the timeout must be greater than 0 and at most 60 s", "timeout")
    return timeout


class Core:
    def __init__(self, router: Router, timeout: float, discover_every: float | None) -> None:
        self.router = router
        self.shared = router.shared
        self.timeout = check_timeout(timeout)
        # Work that must finish even though its caller was cancelled.
        self.cleanup = Tasks()
        self._discover_every = discover_every
        self._idle_lanes: list[Lane] = []
        self._loop: asyncio.AbstractEventLoop | None = None
        self._starting: asyncio.Task[None] | None = None
        self._is_started = False

    def check_usable(self) -> None:
        if self.shared.closed.is_set():
            raise closed()
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise invalid("the client belongs to another event loop: create one client for each loop")

    async def start(self) -> None:
        self.check_usable()
        if self._is_started:
            return
        if self._starting is None or self._starting.done():
            self._starting = self.shared.tasks.spawn(self._start())
        try:
            await join(self._starting)
        except HansaError as error:
            raise copy.copy(error) from error.__cause__

    async def _start(self) -> None:
        # Without this check, wrong credentials would look like an unreachable cluster.
        secure = any(it.address.secure for it in self.router.endpoints)
        try:
            async with asyncio.timeout(self.shared.connect_timeout):
                await self.shared.credentials.load(secure)
        except TimeoutError:
            raise invalid("loading the credentials took longer than `connect_timeout`: increase it", "token") from None
        await self.router.connect()
        if self._discover_every is not None:
            await Discovery(self.router, self._discover_every).start()
        self._is_started = True

    async def close(self) -> None:
        shared = self.shared
        try:
            await self.cleanup.finish(CLOSE_GRACE)
        finally:
            shared.closed.set()
            shared.tasks.cancel()
            for pipe in shared.pipes:
                pipe.close()
        await shared.tasks.finish()
        await self.cleanup.finish()
        if shared.pipes:
            await asyncio.wait([pipe.thread_ended for pipe in shared.pipes])

    async def read(
        self,
        request: pb.PipeRequest,
        session: SessionState | None,
        /,
        *,
        level: ReadLevel | StreamLevel | None = None,
        max_staleness: float | None = None,
        wishes: Sequence[Wish] = (),
        timeout: float | None = None,
        traceparent: str = "",
        node: str | None = None,
    ) -> tuple[pb.PipeReply, Receipt]:
        options: pb.RequestOptions = _wire.body(request).options
        if wishes:
            if level is not None:
                raise invalid("both `level` and `wishes` are set: pass only one of them", "level")
            options.level = pb.LEVEL_SLA
            options.wishes.extend(_wire.encode_wishes(wishes))
        else:
            level = level or ("session" if session else None)
            options.level = _wire.encode_level(level)
        options.max_staleness_ms = _wire.milliseconds(max_staleness, "max_staleness")
        call = Call(self.router, request, Effect.READ, self._timeout(timeout), level, node=node)
        return await self._run(call, session, traceparent)

    async def write(
        self,
        request: pb.PipeRequest,
        session: SessionState | None,
        effect: Effect,
        default_level: WriteLevel | None,
        /,
        *,
        level: WriteLevel | None = None,
        ack_regions: int = 0,
        repeat: Unfinished | None = None,
        timeout: float | None = None,
        traceparent: str = "",
    ) -> tuple[pb.PipeReply, Receipt]:
        if repeat is None:
            level = level or default_level or ("session" if session else None)
        elif level in (None, repeat.level):
            level = repeat.level
        else:
            raise invalid("a repeated write must use the level of its first attempt: remove `level`", "level")
        options: pb.RequestOptions = _wire.body(request).options
        options.level, options.ack_regions = _wire.encode_level(level), ack_regions
        call = Call(self.router, request, effect, self._timeout(timeout), level, repeat)
        if repeat or session or effect is Effect.CLEAR:
            return await self._run(call, session, traceparent)
        lane = self._idle_lanes.pop() if self._idle_lanes else Lane()
        call.sequence = lane.take()
        is_known = False
        try:
            result = await self._run(call, None, traceparent)
            is_known = True
            return result
        except HansaError as error:
            is_known = error.applied == "no"
            raise
        finally:
            # Nodes remember a limited number of lanes, so lanes are reused. After an unknown outcome, the lane's next
            # write to the same row would replace the record that `repeat` needs.
            if is_known or not call.unknown:
                self._idle_lanes.append(lane)

    async def change_consumer(self, request: pb.ConsumersRequest) -> None:
        """Such a request has no level and no request ID, and can be retried anywhere like a strong put."""
        call = Call(self.router, pb.PipeRequest(consumers=request), Effect.IDEMPOTENT, self.timeout, "strong")
        await self._run(call, None, "")

    def _timeout(self, timeout: float | None) -> float:
        return self.timeout if timeout is None else check_timeout(timeout)

    async def _run(self, call: Call, session: SessionState | None, traceparent: str) -> tuple[pb.PipeReply, Receipt]:
        started = time.monotonic()
        call.options.traceparent = traceparent if len(traceparent) <= TRACEPARENT_MAX else ""
        if (size := call.request.ByteSize()) > _wire.MESSAGE_BYTES_MAX:
            raise invalid(f"the request is too large ({size} bytes) and was not sent: a value can have at most 1 MiB")
        try:
            async with asyncio.timeout(call.timeout):
                await self.start()
                reply = await (self._execute_in_session(call, session) if session else call.execute())
        except TimeoutError:
            raise call.final_error(call.timeout_error()) from None
        except HansaError as error:
            raise call.final_error(error) from error.__cause__
        request_id = call.identity.id if call.identity else None
        return reply, _wire.receipt(_wire.header(reply), call.attempts, time.monotonic() - started, request_id)

    async def _execute_in_session(self, call: Call, session: SessionState) -> pb.PipeReply:
        # Calls take turns, because only a server can merge two tokens.
        call.waits_for_session = True
        async with session.lock:
            call.waits_for_session = False
            if call.effect not in (Effect.READ, Effect.CLEAR) and call.repeat is None:
                call.sequence = session.lane.take()
            call.options.session_token, call.issued_min = session.token, session.issued
            try:
                return await call.execute()
            finally:
                session.issued = max(session.issued, self.shared.newest_hlc)
                session.token = call.session_token or session.token
