"""Runs the handlers of `run` in tasks or threads, and turns what they return or raise into results."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable

from ._dispatcher import Dispatcher, Job
from ._loop_thread import LoopThread
from ._signatures import checked
from ._tasks import log
from ._types import Delivery, Duration, Failed, to_seconds

# A node records this many bytes of a failure's reason.
WHY_BYTES_MAX = 1024
# The longest delay before the next try, in seconds.
DELAY_MAX = 300.0
# The worker continues after a handler raises one of these. Any other exception, such as SystemExit, also ends it.
# A handler gets a CancelledError of its own if it awaits a task that was cancelled.
SURVIVABLE = (Exception, asyncio.CancelledError)


class RetryAfter(Exception):
    """A handler raises this to fail its delivery, and to name the delay before the next try.

    A delay of more than 5 minutes is shortened to that. `why` is recorded if the change becomes a dead letter.
    """

    @checked
    def __init__(self, delay: Duration, why: str = "") -> None:
        if not to_seconds(delay) >= 0:
            raise ValueError("RetryAfter(): `delay` must not be negative")
        super().__init__(delay, why)
        self.delay = delay
        self.why = why

    def __str__(self) -> str:
        return str(self.why) or "the handler requested another try"


def _failure(dispatcher: Dispatcher, delivery: Delivery, error: BaseException) -> Failed:
    if isinstance(error, RetryAfter):
        why, after, trace = str(error), min(to_seconds(error.delay), DELAY_MAX), None
    else:
        why, after, trace = f"{type(error).__name__}: {error}", None, error
    log.warning("consumer `%s`: attempt %d failed: %s", dispatcher.name, delivery.attempt, why, exc_info=trace)
    return Failed(delivery, why.encode(errors="replace")[:WHY_BYTES_MAX].decode(errors="ignore"), after)


async def run_in_tasks(dispatcher: Dispatcher, handler: Callable[[Delivery], Awaitable[object]]) -> None:
    # A handler can cancel its own task, so only the caller's task shows that `run` was cancelled.
    caller = asyncio.current_task()
    assert caller is not None
    earlier_cancellations = caller.cancelling()

    async def handle(job: Job) -> None:
        try:
            if not inspect.isawaitable(work := handler(job.delivery)):
                dispatcher.fail(TypeError("run(): `handler` must be async: for a plain function, use Client"))
                return
            await work
            job.outcome = "done"
        except BaseException as error:
            if not isinstance(error, KeyboardInterrupt) and caller.cancelling() <= earlier_cancellations:
                job.outcome = _failure(dispatcher, job.delivery, error)
            if not isinstance(error, SURVIVABLE):
                raise
        finally:
            job.has_ended = True

    async def serve() -> None:
        try:
            while job := await dispatcher.next():
                await handle(job)
        except BaseException as error:  # noqa: BLE001 - the caller of `run` receives it
            dispatcher.fail(error)

    tasks = [asyncio.create_task(serve()) for _ in range(dispatcher.concurrency)]
    try:
        await asyncio.wait(tasks)
    finally:
        dispatcher.is_stopping = True
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await dispatcher.close()
    if dispatcher.error:
        raise dispatcher.error


def run_in_threads(dispatcher: Dispatcher, handler: Callable[[Delivery], object], loop: LoopThread) -> None:
    def handle(job: Job) -> None:
        try:
            if has_not_run(handler(job.delivery)):
                message = "run(): `handler` must not be async or a generator: for `async def`, use AsyncClient"
                dispatcher.fail(TypeError(message))
                return
            job.outcome = "done"
        except BaseException as error:
            # A SystemExit may come from a signal handler, but a release would let a job end every worker forever.
            if not isinstance(error, KeyboardInterrupt):
                job.outcome = _failure(dispatcher, job.delivery, error)
            if not isinstance(error, SURVIVABLE):
                raise
        finally:
            job.has_ended = True

    def serve() -> None:
        try:
            while job := loop.call(dispatcher.next):
                handle(job)
        except BaseException as error:  # noqa: BLE001 - the caller of `run` receives it
            dispatcher.fail(error)

    is_inline = dispatcher.concurrency == 1
    try:
        if is_inline:
            serve()
        else:
            for _ in range(dispatcher.concurrency):
                # Under gevent, this is a greenlet. After a second interrupt, it must not keep the process alive.
                threading.Thread(target=serve, name=f"hansa-{dispatcher.name}", daemon=True).start()
            loop.call(dispatcher.join)
    finally:
        dispatcher.is_stopping = True
        if loop.is_running:
            loop.call(dispatcher.close if is_inline else dispatcher.join)
    if dispatcher.error:
        raise dispatcher.error


def has_not_run(result: object) -> bool:
    """Whether a function has only returned an object that would run its body later."""
    if inspect.iscoroutine(result):
        result.close()
    return inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)
