"""The connections, tasks and request IDs that a client has in one process and event loop."""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import AsyncGenerator

from ._clock import monotonic
from ._discovery import Discovery
from ._errors import HansaError, invalid
from ._router import Router
from ._tasks import Place, Tasks, join
from ._timers import TimeLimit, sleep

# The time for which closing waits for acknowledgments and for the release of locks and pulled changes, in seconds.
CLOSE_GRACE = 2.0


class Runtime:
    """It closes with its client or with its event loop, whichever ends first."""

    def __init__(self, router: Router, discover_every: float | None) -> None:
        self.place = Place.current()
        self.router = router
        self.shared = router.shared
        # Work that must finish even though its caller was cancelled.
        self.cleanup = Tasks()
        self.calls_in_flight = 0
        self._discover_every = discover_every
        self._starting: asyncio.Task[None] | None = None
        self._closing: asyncio.Task[None] | None = None
        self._guard: AsyncGenerator[None, None] | None = None
        self._is_started = False

    async def start(self) -> None:
        if self._is_started:
            return
        if self._guard is None:
            self._guard = self._close_with_loop()
            await anext(self._guard)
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
            async with TimeLimit(self.shared.connect_timeout):
                await self.shared.credentials.load(secure)
        except TimeoutError:
            raise invalid("loading the credentials took longer than `connect_timeout`: increase it", "token") from None
        await self.router.connect()
        if self._discover_every is not None:
            await Discovery(self.router, self._discover_every).start()
        self.router.check_home()
        self._is_started = True

    async def _close_with_loop(self) -> AsyncGenerator[None, None]:
        """An event loop has no callback for its end, but `asyncio.run` closes all generators after the last task."""
        try:
            yield
        finally:
            if self._guard and self.place.is_current:
                self._guard = None
                # Other generators are being closed at the same time, and may still make calls.
                until = monotonic() + CLOSE_GRACE
                await asyncio.sleep(0)
                while self.calls_in_flight and monotonic() < until:
                    await sleep(0.01)
                await self._close()

    async def close(self) -> None:
        await self._close()
        guard, self._guard = self._guard, None
        if guard:
            await guard.aclose()

    def close_soon(self) -> None:
        """Starts to close without waiting. It may run in any thread, loop or process."""

        def start_closing() -> None:
            self._closing = asyncio.create_task(self.close())

        if self.place.is_inherited or self.shared.closed.is_set():
            return
        with contextlib.suppress(RuntimeError):
            self.place.loop.call_soon_threadsafe(start_closing)
        if self.place.loop.is_closed():
            for pipe in self.shared.pipes:
                pipe.connection.close_socket()

    async def _close(self) -> None:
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
            await asyncio.wait([pipe.connection.closed for pipe in shared.pipes])
