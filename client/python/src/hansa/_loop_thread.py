"""Runs an asyncio client in a background thread, for the blocking client."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import queue
import threading
import weakref
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ._errors import closed, invalid
from ._tasks import abandon

T = TypeVar("T")


class LoopThread:
    """An event loop in its own thread. It stops on `stop`, when it is garbage-collected, or when the process exits."""

    def __init__(self, on_stop: Callable[[], Awaitable[None]]) -> None:
        self._loop = asyncio.new_event_loop()
        self._pid = os.getpid()
        # Keeps a call from being submitted to a loop that will never run it.
        self._lock = threading.RLock()
        self._stopping = stopping = asyncio.Event()
        self._thread = threading.Thread(target=_run, args=(self._loop, stopping, on_stop), name="hansa", daemon=True)
        self._thread.start()
        self._stop = weakref.finalize(self, _request_stop, self._loop, stopping, self._pid)
        self._stop.atexit = False
        _running.add(self)

    @property
    def is_running(self) -> bool:
        return self._stop.alive and os.getpid() == self._pid

    def call(self, start: Callable[[], Awaitable[T]]) -> T:
        """Runs `start` on the loop and blocks until its result is ready. A KeyboardInterrupt cancels the work."""
        if os.getpid() != self._pid:
            raise invalid("the client was created before this process was forked: create it after the fork")
        if threading.current_thread() is self._thread:
            raise invalid("a blocking call from the client's own thread, such as a log handler, would never return")

        started: list[asyncio.Task[T]] = []
        finished: queue.SimpleQueue[asyncio.Task[T]] = queue.SimpleQueue()

        async def run() -> T:
            return await start()

        def begin() -> None:
            started.append(task := self._loop.create_task(run()))
            task.add_done_callback(finished.put)

        def cancel() -> None:
            for task in started:
                abandon(task)

        # Unlike with `run_coroutine_threadsafe`, an interrupt at any point in this block cancels the task.
        try:
            with self._lock:
                if not self._stop.alive:
                    raise closed()
                self._loop.call_soon_threadsafe(begin)
            task = finished.get()
        except BaseException:
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(cancel)
            raise
        return task.result()

    def stop(self) -> None:
        if os.getpid() != self._pid:
            return
        with self._lock:
            # Calling the finalizer would do nothing while the process exits.
            if self._stop.detach():
                _request_stop(self._loop, self._stopping, self._pid)
        if threading.current_thread() is not self._thread:
            self._thread.join()


_running: weakref.WeakSet[LoopThread] = weakref.WeakSet()


@atexit.register
def _stop_all() -> None:
    for it in list(_running):
        it.stop()


def _run(loop: asyncio.AbstractEventLoop, stopping: asyncio.Event, on_stop: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        await stopping.wait()
        await on_stop()
        # The remaining calls fail promptly, and their callers need those errors.
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others)

    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


def _request_stop(loop: asyncio.AbstractEventLoop, stopping: asyncio.Event, pid: int) -> None:
    """Does not wait, because the garbage collector can run this in a thread that the client needs for closing."""
    if os.getpid() == pid:
        loop.call_soon_threadsafe(stopping.set)
