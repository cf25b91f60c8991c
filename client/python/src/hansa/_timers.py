"""Timers that follow the real time. The SDK uses them in place of the timers of asyncio.

The timers of an application's event loop stop while a test freezes `time.monotonic`, and jump when the freeze begins.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import threading
import time
from collections.abc import Callable, Collection
from types import TracebackType
from typing import Any, TypeVar

from ._clock import monotonic
from ._native import Loop, original, start_thread

F = TypeVar("F", bound=asyncio.Future[Any])


class Timer:
    """Runs a callback on the current event loop after `delay` seconds. With None, it never does."""

    def __init__(self, delay: float | None, callback: Callable[[], object]) -> None:
        self._loop = asyncio.get_running_loop()
        self._callback = callback
        self._stop: Callable[[], None] | None = None
        if delay is not None:
            self._due = monotonic() + delay
            self._wait(delay)

    def cancel(self) -> None:
        if stop := self._stop:
            self._stop = None
            stop()

    def _wait(self, delay: float) -> None:
        if isinstance(self._loop, Loop) or inspect.isbuiltin(time.monotonic):
            self._stop = self._loop.call_later(delay, self._wake).cancel
            return
        cancelled = original("_thread", "allocate_lock")()
        cancelled.acquire()
        self._stop = cancelled.release

        def finish() -> None:
            # The loop may have been closed in the meantime.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._wake)

        start_thread(lambda: cancelled.acquire(timeout=min(max(delay, 0), threading.TIMEOUT_MAX)), finish)

    def _wake(self) -> None:
        if self._stop is None:
            return
        if (left := self._due - monotonic()) > 0:
            self._wait(left)
        else:
            self._stop = None
            self._callback()


class TimeLimit:
    """Like `asyncio.timeout`: it cancels its block after `delay` seconds, and raises TimeoutError."""

    def __init__(self, delay: float | None) -> None:
        self._delay = delay
        self._timeout = asyncio.timeout(None)

    def expired(self) -> bool:
        return self._timeout.expired()

    async def __aenter__(self) -> None:
        await self._timeout.__aenter__()
        self._timer = Timer(self._delay, lambda: self._timeout.reschedule(-math.inf))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._timer.cancel()
        await self._timeout.__aexit__(kind, error, trace)


async def wait_for_any(futures: Collection[F], timeout: float | None) -> set[F]:
    """Waits until one of the futures is done or the timeout passes. Returns those that are done, and cancels none."""
    alarm: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    timer = Timer(timeout, lambda: alarm.set_result(None))
    watched: list[asyncio.Future[Any]] = [alarm, *futures]
    try:
        await asyncio.wait(watched, return_when=asyncio.FIRST_COMPLETED)
    finally:
        timer.cancel()
    return {it for it in futures if it.done()}


async def wait_for_event(event: asyncio.Event, timeout: float | None) -> bool:
    """Returns whether the event was set before the timeout."""
    with contextlib.suppress(TimeoutError):
        async with TimeLimit(timeout):
            await event.wait()
    return event.is_set()


async def sleep(seconds: float) -> None:
    await wait_for_any([], seconds)
