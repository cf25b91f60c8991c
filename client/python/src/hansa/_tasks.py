"""Helpers for asyncio tasks and for threads that report to an event loop."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import random
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, TypeVar

from ._clock import monotonic
from ._errors import HansaError, closed, invalid
from ._fork import ProcessId, process_id
from ._native import start_thread
from ._timers import TimeLimit, Timer

T = TypeVar("T")

log = logging.getLogger("hansa")

# A timer that is late by more than this many seconds shows that the process or its event loop was paused.
PAUSED_AFTER = 0.25


@dataclass(frozen=True)
class Place:
    """The process and event loop to which a task, future or lock belongs."""

    process: ProcessId
    loop: asyncio.AbstractEventLoop

    @classmethod
    def current(cls) -> Place:
        return cls(process_id(), asyncio.get_running_loop())

    @property
    def is_current(self) -> bool:
        try:
            return self == Place.current()
        except RuntimeError:
            return False

    @property
    def is_inherited(self) -> bool:
        return self.process != process_id()

    @property
    def has_ended(self) -> bool:
        return self.is_inherited or self.loop.is_closed()

    def require(self) -> None:
        if not self.is_current:
            raise invalid("this object belongs to another event loop: create one for each loop")


class Turns:
    """A mutex that moves to another event loop when its loop has ended or its process was forked."""

    def __init__(self) -> None:
        self._place: Place | None = None
        self._lock = asyncio.Lock()

    def take(self) -> asyncio.Lock:
        if self._place is None or self._place.has_ended:
            self._place, self._lock = Place.current(), asyncio.Lock()
        self._place.require()
        return self._lock


class SilenceTimer:
    """A timer for the silence of a node. After a pause of this process, it first gives the node time to be heard."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._handle: Timer | None = None

    def start(self, delay: float) -> None:
        self._handle = Timer(delay, functools.partial(self._expire, monotonic() + delay, delay))

    def cancel(self) -> None:
        if self._handle:
            self._handle.cancel()

    def _expire(self, due: float, delay: float) -> None:
        if monotonic() - due > PAUSED_AFTER:
            # The wait is repeated only once, so that a loop that is always late still detects a dead node.
            self._handle = Timer(delay, self._callback)
        else:
            self._callback()


class Tasks:
    """Keeps background tasks alive, because an event loop holds only weak references to them."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()

    def spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a task. It may fail with a HansaError that no caller collects."""
        task = asyncio.create_task(work)
        self._running.add(task)
        task.add_done_callback(self._finished)
        return task

    def _finished(self, task: asyncio.Task[Any]) -> None:
        self._running.discard(task)
        if not task.cancelled() and (error := task.exception()) and not isinstance(error, HansaError):
            log.error("a background task failed", exc_info=error)

    async def finish(self, timeout: float | None = None) -> None:
        """Waits for all tasks, including those that start in the meantime."""
        with contextlib.suppress(TimeoutError):
            async with TimeLimit(timeout):
                while self._running:
                    await asyncio.wait(self._running)

    def cancel(self) -> None:
        for task in self._running:
            task.cancel()


def abandon(task: asyncio.Task[Any]) -> None:
    """Cancels a task, and discards its exception if it has already failed."""
    task.cancel()
    task.add_done_callback(lambda it: it.cancelled() or it.exception())


async def join(task: asyncio.Task[T]) -> T:
    """Returns the result of a background task. Cancelling the caller does not cancel the task."""
    await asyncio.wait([task])
    if task.cancelled():
        raise closed()
    return task.result()


async def in_thread(function: Callable[[], T]) -> T:
    """Runs a blocking function. Unlike with `asyncio.to_thread`, one that hangs cannot keep the process alive."""
    loop = asyncio.get_running_loop()
    result: asyncio.Future[T] = loop.create_future()

    def deliver(setter: Callable[[Any], None], value: object) -> None:
        if not result.cancelled():
            setter(value)

    outcome: list[Any] = []

    def run() -> None:
        try:
            outcome.extend((result.set_result, function()))
        except Exception as error:  # noqa: BLE001 - the caller receives it
            outcome.extend((result.set_exception, error))

    def finish() -> None:
        # The loop may have been closed in the meantime.
        with contextlib.suppress(RuntimeError):
            if outcome:
                loop.call_soon_threadsafe(deliver, *outcome)

    start_thread(run, finish)
    return await result


# A private generator neither depends on nor disturbs the application's `random.seed`.
_random = random.SystemRandom()


def jitter(seconds: float, low: float = 0.5, high: float = 1.0) -> float:
    """Varies a pause, so that many clients do not act at the same moment."""
    return seconds * _random.uniform(low, high)
