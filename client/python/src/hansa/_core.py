"""The state of one client, and the entry point of every call."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from typing import Unpack

from . import _wire
from ._call import Call
from ._clock import monotonic
from ._errors import HansaError, closed, invalid
from ._retry import Effect
from ._router import Router
from ._runtime import Runtime
from ._session_state import Lane, SessionState
from ._tasks import Place
from ._timers import TimeLimit
from ._types import Duration, ReadLevel, Receipt, StreamLevel, Unfinished, Wish, WriteLevel, WriteOptions, to_seconds
from .generated import kv_pb2 as pb

# The longest timeout that a node accepts, in seconds.
TIMEOUT_MAX = 60.0
# A longer trace context is invalid. The client omits it, because tracing must not fail a call.
TRACEPARENT_MAX = 512


def check_timeout(timeout: Duration) -> float:
    seconds = to_seconds(timeout)
    if not 0 < seconds <= TIMEOUT_MAX:
        raise invalid("`timeout` must be greater than 0 and at most 60 s", "timeout")
    return seconds


def _close_soon(runtimes: dict[Place, Runtime]) -> None:
    for runtime in list(runtimes.values()):
        runtime.close_soon()


class Core:
    def __init__(self, new_router: Callable[[], Router], timeout: Duration, discover_every: float | None) -> None:
        # Creating a router checks the endpoints.
        self._newest_router = new_router()
        self.timeout = check_timeout(timeout)
        self._new_router = new_router
        self._discover_every = discover_every
        # A child keeps its parent's runtimes, because finalizing their tasks would run their cleanup code.
        self._runtimes: dict[Place, Runtime] = {}
        self._is_closed = False
        weakref.finalize(self, _close_soon, self._runtimes).atexit = False

    def runtime(self) -> Runtime:
        """Returns the runtime of this process and event loop. Raises an error if the client is closed."""
        runtime = self._runtimes.get(Place.current())
        if runtime is None and not self._is_closed:
            for place in list(self._runtimes):
                if place.loop.is_closed() and not place.is_inherited and (ended := self._runtimes.pop(place, None)):
                    ended.close_soon()
            runtime = self._runtimes[Place.current()] = Runtime(self._new_router(), self._discover_every)
            self._newest_router = runtime.router
        if runtime is None or runtime.shared.closed.is_set():
            raise closed()
        return runtime

    def router(self) -> Router:
        """Returns the router of this event loop if there is one, and otherwise the newest."""
        return next((it.router for it in list(self._runtimes.values()) if it.place.is_current), self._newest_router)

    async def close(self) -> None:
        self._is_closed = True
        for runtime in list(self._runtimes.values()):
            if not runtime.place.is_current:
                runtime.close_soon()
        if current := self._runtimes.get(Place.current()):
            await current.close()

    async def read(
        self,
        request: pb.PipeRequest,
        session: SessionState | None,
        /,
        *,
        level: ReadLevel | StreamLevel | None = None,
        max_staleness: Duration | None = None,
        wishes: Sequence[Wish] = (),
        timeout: Duration | None = None,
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
            level = "session" if level is None and session else level
            options.level = _wire.encode_level(level)
        options.max_staleness_ms = _wire.milliseconds(max_staleness, "max_staleness")
        runtime = self.runtime()
        call = Call(runtime.router, request, Effect.READ, self._timeout(timeout), level, node=node)
        return await self._run(runtime, call, session, traceparent)

    async def write(
        self,
        request: pb.PipeRequest,
        session: SessionState | None,
        effect: Effect,
        default_level: WriteLevel | None,
        /,
        **options: Unpack[WriteOptions],
    ) -> tuple[pb.PipeReply, Receipt]:
        reply, receipt, _ = await self.write_items(request, session, effect, default_level, **options)
        return reply, receipt

    async def write_items(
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
        timeout: Duration | None = None,
        traceparent: str = "",
        node: str | None = None,
    ) -> tuple[pb.PipeReply, Receipt, dict[int, HansaError]]:
        """Like `write`, but also returns the errors of a batch's failed items."""
        if repeat is None:
            level = (default_level or ("session" if session else None)) if level is None else level
        elif level in (None, repeat.level):
            level = repeat.level
        else:
            raise invalid("a repeated write must use the level of its first attempt: remove `level`", "level")
        options: pb.RequestOptions = _wire.body(request).options
        options.level, options.ack_regions = _wire.encode_level(level), ack_regions
        runtime = self.runtime()
        call = Call(runtime.router, request, effect, self._timeout(timeout), level, repeat, node)
        if repeat or session or effect is Effect.CLEAR:
            reply, receipt = await self._run(runtime, call, session, traceparent)
            return reply, receipt, call.item_errors
        # A clock reset replaces the list, which also discards the lanes that are in use.
        idle_lanes = runtime.shared.idle_lanes
        lane = idle_lanes.pop() if idle_lanes else Lane()
        call.take_number(lane)
        is_known = False
        try:
            reply, receipt = await self._run(runtime, call, None, traceparent)
            is_known = all(it.applied == "no" for it in call.item_errors.values())
            return reply, receipt, call.item_errors
        except HansaError as error:
            is_known = error.applied == "no"
            raise
        finally:
            # Nodes remember a limited number of lanes, so lanes are reused. After an unknown outcome, the lane's next
            # write to the same row would replace the record that `repeat` needs.
            if is_known or not call.unknown:
                idle_lanes.append(lane)

    async def change_consumer(self, request: pb.ConsumersRequest) -> None:
        await self._manage(pb.PipeRequest(consumers=request), None)

    async def change_index(self, request: pb.IndexesRequest, timeout: Duration | None) -> bool:
        """Returns whether the last attempt changed anything."""
        return (await self._manage(pb.PipeRequest(indexes=request), timeout)).indexes.changed

    async def _manage(self, request: pb.PipeRequest, timeout: Duration | None) -> pb.PipeReply:
        """Such a request has no level and no request ID, and can be retried anywhere like a strong put."""
        runtime = self.runtime()
        call = Call(runtime.router, request, Effect.IDEMPOTENT, self._timeout(timeout), "strong")
        reply, _ = await self._run(runtime, call, None, "")
        return reply

    def _timeout(self, timeout: Duration | None) -> float:
        return self.timeout if timeout is None else check_timeout(timeout)

    async def _run(
        self, runtime: Runtime, call: Call, session: SessionState | None, traceparent: str
    ) -> tuple[pb.PipeReply, Receipt]:
        started = monotonic()
        call.options.traceparent = traceparent if len(traceparent) <= TRACEPARENT_MAX else ""
        if (size := call.request.ByteSize()) > _wire.MESSAGE_BYTES_MAX:
            limits = "a value can have at most 1 MiB, and a request 4 MiB"
            raise invalid(f"the request is too large ({size} bytes) and was not sent: {limits}")
        runtime.calls_in_flight += 1
        try:
            async with TimeLimit(call.timeout):
                await runtime.start()
                reply = await (self._execute_in_session(call, session) if session else call.execute())
        except TimeoutError:
            raise call.final_error(call.timeout_error()) from None
        except HansaError as error:
            raise call.final_error(error) from error.__cause__
        finally:
            runtime.calls_in_flight -= 1
        request_id = call.identity.id if call.identity else None
        return reply, _wire.receipt(_wire.header(reply), call.attempts, monotonic() - started, request_id)

    async def _execute_in_session(self, call: Call, session: SessionState) -> pb.PipeReply:
        # Calls take turns, because only a server can merge two tokens.
        call.waits_for_session = True
        async with session.turns.take():
            call.waits_for_session = False
            if call.effect not in (Effect.READ, Effect.CLEAR) and call.repeat is None:
                call.take_number(session.lane)
            call.options.session_token, call.issued_min = session.token, session.issued
            try:
                return await call.execute()
            finally:
                session.issued = max(call.issued_min, call.router.shared.newest_hlc)
                session.token = call.session_token or session.token
