"""Helpers for asyncio tasks and for threads that report to an event loop."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import logging
import random
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from ._errors import HansaError, closed

T = TypeVar("T")

log = logging.getLogger("hansa")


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
            async with asyncio.timeout(timeout):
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


async def wait_for_event(event: asyncio.Event, timeout: float | None) -> bool:
    """Returns whether the event was set before the timeout."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
    return event.is_set()


async def in_thread(function: Callable[[], T]) -> T:
    """Runs a blocking function. Unlike with `asyncio.to_thread`, one that hangs cannot keep the process alive."""
    result: concurrent.futures.Future[T] = concurrent.futures.Future()

    def run() -> None:
        if result.set_running_or_notify_cancel():
            try:
                result.set_result(function())
            except Exception as error:  # noqa: BLE001 - the caller receives it
                result.set_exception(error)

    threading.Thread(target=run, name="hansa-worker", daemon=True).start()
    return await asyncio.wrap_future(result)


# A private generator neither depends on nor disturbs the application's `random.seed`.
_random = random.SystemRandom()


def jitter(seconds: float, low: float = 0.5, high: float = 1.0) -> float:
    """Varies a pause, so that many clients do not act at the same moment."""
    return seconds * _random.uniform(low, high)
