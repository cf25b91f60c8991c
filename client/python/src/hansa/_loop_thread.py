"""Runs an asyncio client in a background thread, for the blocking client."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import selectors
import weakref
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ._errors import IndeterminateError, closed, invalid
from ._fork import ProcessId, allow_forks, delay_forks, process_id
from ._native import Selector, Signal, new_event_loop, original, start_thread, thread_id
from ._tasks import abandon

T = TypeVar("T")

# The interval in seconds at which a waiting caller checks whether it has been copied into a forked process.
FORK_CHECK_EVERY = 1.0


class LoopThread:
    """An event loop in its own thread. It stops on `stop`, when it is garbage-collected, or when the process exits.

    Each process starts its own thread with its first call.
    """

    def __init__(self, on_stop: Callable[[], Awaitable[None]]) -> None:
        self._on_stop = on_stop
        self.is_running = True
        # A child keeps its parent's worker, because finalizing the worker's tasks would run their cleanup code.
        self._workers: dict[ProcessId, _Worker] = {}
        weakref.finalize(self, _request_stop, self._workers).atexit = False
        _running.add(self)

    def call(self, start: Callable[[], Awaitable[T]]) -> T:
        """Runs `start` on the loop and blocks until its result is ready. A KeyboardInterrupt cancels the work."""
        worker = self._worker()
        if worker.thread == thread_id():
            raise invalid("a blocking call from the client's own thread, such as a log handler, would never return")

        started: list[asyncio.Task[T]] = []
        finished = Signal()

        async def run() -> T:
            return await start()

        def begin() -> None:
            started.append(task := asyncio.create_task(run()))
            task.add_done_callback(lambda _: finished.send())

        def cancel() -> None:
            for task in started:
                abandon(task)

        # Unlike with `run_coroutine_threadsafe`, an interrupt at any point in this block cancels the task.
        try:
            with worker.lock:
                if not self.is_running:
                    raise closed()
                worker.start().call_soon_threadsafe(begin)
            if not worker.wait_for(finished):
                message = "the process was forked during this call, and only the parent process receives its result"
                raise IndeterminateError("UNKNOWN_OUTCOME", message, "maybe")
        except BaseException:
            worker.notify(cancel)
            raise
        return started[0].result()

    def stop(self) -> None:
        worker = self._worker()
        with worker.lock:
            self.is_running = False
        worker.stop()

    def _worker(self) -> _Worker:
        process = process_id()
        return self._workers.get(process) or self._workers.setdefault(process, _Worker(self._on_stop))


class _Worker:
    """The thread of one process."""

    def __init__(self, on_stop: Callable[[], Awaitable[None]]) -> None:
        # Keeps a call from being submitted to a loop that will never run it.
        self.lock = original("_thread", "RLock")()
        self.thread: int | None = None
        self._joiners: list[Signal] = []
        self._process = process_id()
        self._on_stop = on_stop
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stopping = asyncio.Event()

    def start(self) -> asyncio.AbstractEventLoop:
        """Starts the thread unless it is running. The caller holds the lock."""
        if self._loop is None:
            # This wait does not switch greenlets, because they would all own the lock.
            created = original("_queue", "SimpleQueue")()
            start_thread(lambda: self._run(created.put), self._finish)
            if error := created.get():
                raise error
        assert self._loop is not None
        return self._loop

    def wait_for(self, signal: Signal) -> bool:
        """Returns false in a forked process, where a waiting greenlet continues but the thread does not."""
        while not signal.wait(FORK_CHECK_EVERY):
            if self._process != process_id():
                return False
        return True

    def notify(self, callback: Callable[[], None]) -> None:
        """Runs a callback on the loop, if the loop still runs in this process."""
        if self._loop and self._process == process_id():
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(callback)

    def request_stop(self) -> None:
        self.notify(self._stopping.set)

    def stop(self) -> None:
        """Waits for the end of the thread, unless it is the caller."""
        if self._process != process_id():
            return
        self.request_stop()
        with self.lock:
            if self.thread in (None, thread_id()):
                return
            self._joiners.append(ended := Signal())
        self.wait_for(ended)

    def _run(self, report: Callable[[Exception | None], None]) -> None:
        try:
            loop = new_event_loop(_Selector())
        except Exception as error:  # noqa: BLE001 - the caller receives it
            report(error)
            return
        self._loop, self.thread = loop, thread_id()
        _workers.add(self)
        report(None)
        with contextlib.closing(loop):
            loop.run_until_complete(self._main())

    def _finish(self) -> None:
        with self.lock:
            self.thread = None
        _workers.discard(self)
        for joiner in self._joiners:
            joiner.send()

    async def _main(self) -> None:
        await self._stopping.wait()
        await self._on_stop()
        # The remaining calls fail promptly, and their callers need those errors.
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others)


class _Selector(Selector):
    """Allows a fork only while the loop is waiting, so that a child inherits no half-finished work."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        allow_forks(id(self))
        try:
            return super().select(timeout)
        finally:
            delay_forks(id(self))

    def close(self) -> None:
        allow_forks(id(self))
        super().close()


_running: weakref.WeakSet[LoopThread] = weakref.WeakSet()
# These include the workers of clients that were garbage-collected and are still closing.
_workers: set[_Worker] = set()


@atexit.register
def _stop_all() -> None:
    for it in list(_running):
        it.stop()
    for worker in list(_workers):
        worker.stop()


def _request_stop(workers: dict[ProcessId, _Worker]) -> None:
    """Does not wait, because the garbage collector can run this in a thread that the client needs for closing."""
    if worker := workers.get(process_id()):
        worker.request_stop()
