"""Runs an asyncio client in a background thread, for the blocking client."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import selectors
import weakref
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from ._errors import IndeterminateError, closed, invalid
from ._fork import ProcessId, allow_forks, delay_forks, process_id
from ._native import Signal, original, start_thread, thread_id
from ._tasks import abandon

T = TypeVar("T")

# The interval in seconds at which a waiting caller checks whether it has been copied into a forked process.
FORK_CHECK_EVERY = 1.0

# Unlike epoll and kqueue, these keep no state in the kernel that a forked process would share.
if TYPE_CHECKING or hasattr(selectors, "PollSelector"):
    _BaseSelector = selectors.PollSelector
else:
    _BaseSelector = selectors.SelectSelector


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
            if worker.thread is None:
                return
            worker.request_stop()
            if worker.thread == thread_id():
                return
            worker.joiners.append(ended := Signal())
        worker.wait_for(ended)

    def _worker(self) -> _Worker:
        process = process_id()
        return self._workers.get(process) or self._workers.setdefault(process, _Worker(self._on_stop))


class _Worker:
    """The thread of one process."""

    def __init__(self, on_stop: Callable[[], Awaitable[None]]) -> None:
        # Keeps a call from being submitted to a loop that will never run it.
        self.lock = original("_thread", "RLock")()
        self.thread: int | None = None
        self.joiners: list[Signal] = []
        self._process = process_id()
        self._on_stop = on_stop
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stopping = asyncio.Event()

    def start(self) -> asyncio.AbstractEventLoop:
        """Starts the thread unless it is running. The caller holds the lock."""
        if self._loop is None:
            # This wait does not switch greenlets, because they would all own the lock.
            created = original("_queue", "SimpleQueue")()
            start_thread(lambda: self._run(created.put))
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

    def _run(self, report: Callable[[Exception | None], None]) -> None:
        try:
            # Under gevent, the loop's own sockets belong to the thread that creates them.
            loop = asyncio.SelectorEventLoop(_Selector())
        except Exception as error:  # noqa: BLE001 - the caller receives it
            report(error)
            return
        self._loop, self.thread = loop, thread_id()
        report(None)
        try:
            with contextlib.closing(loop):
                loop.run_until_complete(self._main())
        finally:
            with self.lock:
                self.thread = None
            for joiner in self.joiners:
                joiner.send()

    async def _main(self) -> None:
        await self._stopping.wait()
        await self._on_stop()
        # The remaining calls fail promptly, and their callers need those errors.
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others)


class _Selector(_BaseSelector):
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


@atexit.register
def _stop_all() -> None:
    for it in list(_running):
        it.stop()


def _request_stop(workers: dict[ProcessId, _Worker]) -> None:
    """Does not wait, because the garbage collector can run this in a thread that the client needs for closing."""
    if worker := workers.get(process_id()):
        worker.request_stop()
