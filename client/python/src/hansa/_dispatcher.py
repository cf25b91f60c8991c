"""The loop behind `run`. It pulls changes, gives them to free handlers and sends their results.

A change is a `Job`, which moves from `_waiting` to `_running` to `_unsent`. One task calls `_step` after each event
and at least once per tick. Only the client's event loop changes these lists. A handler's thread sets only the plain
attributes of its job and of the dispatcher, so an interrupt cannot lose a result. `_handlers` runs the handlers.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, Protocol, runtime_checkable

from ._clock import monotonic
from ._deadlines import ACK_TIMEOUT_MIN, Deadline, Throttle
from ._errors import HansaError, closed, invalid
from ._runtime import CLOSE_GRACE, Runtime
from ._tasks import log
from ._timers import sleep, wait_for_event
from ._types import Delivery, Failed

if TYPE_CHECKING:
    from ._consumer import AsyncConsumer

# The most deliveries in one pull or acknowledgment. It also limits the concurrency.
BATCH_MAX = 1000
# The worker pulls ahead for this many seconds of work, but at most this many changes.
AHEAD_SECONDS, AHEAD_MAX = 1.0, 100
# The longest time for which a change waits for a handler before it is released, in seconds.
UNSTARTED_MAX = 3.0
# The interval at which deadlines and the stop event are checked, in seconds.
TICK = 0.1
# A shorter wait for a handler is not worth an extension, in seconds.
WAIT_IGNORED = 0.02
# The pause after a temporary error, in seconds.
ERROR_PAUSE = 0.2


@runtime_checkable
class Event(Protocol):
    """An event of `threading`, `asyncio`, `multiprocessing` or gevent."""

    def is_set(self) -> bool: ...


@dataclass(eq=False)
class Job:
    delivery: Delivery
    deadline: Deadline
    received: float
    started: float = math.inf
    outcome: Literal["done", "released"] | Failed = "released"
    has_ended: bool = False


class Dispatcher:
    def __init__(self, consumer: AsyncConsumer, concurrency: int, stop: Event | None) -> None:
        if not 1 <= concurrency <= BATCH_MAX:
            raise invalid(f"`concurrency` must be between 1 and {BATCH_MAX}", "concurrency")
        self.name = consumer._name
        self.concurrency = concurrency
        self.is_stopping = False
        self.error: BaseException | None = None
        self._consumer = consumer
        self._stop = stop
        self._timeout = consumer._deadlines.timeout
        self._patience = min(self._timeout / 2, UNSTARTED_MAX)
        self._waiting: list[Job] = []
        self._running: list[Job] = []
        self._unsent: list[Job] = []
        """A job stays here until the node has answered."""
        self._idle: deque[asyncio.Future[Job | None]] = deque()
        self._job_seconds = math.inf
        """A moving average of the handlers' times."""
        self._changed = asyncio.Event()
        self._warnings = Throttle()
        self._overdue_warnings = Throttle()
        self._main: asyncio.Task[None] | None = None
        self._pulling: asyncio.Task[None] | None = None
        self._sending: asyncio.Task[None] | None = None

    async def next(self) -> Job | None:
        """Waits for a job, or returns None at a stop. The caller must set the job's `has_ended`."""
        if self.is_stopping:
            self._changed.set()
            return None
        self._start()
        turn: asyncio.Future[Job | None] = asyncio.get_running_loop().create_future()
        self._idle.append(turn)
        try:
            return await turn
        except asyncio.CancelledError:
            if not turn.cancelled() and (job := turn.result()):
                job.has_ended = True
            raise

    def fail(self, error: BaseException) -> None:
        """Stops the loop, so that `run` raises the first error. Any thread can call it."""
        self.error, self.is_stopping = self.error or error, True

    async def join(self) -> None:
        """Waits until the loop has stopped, all handlers have ended and their results are sent."""
        await asyncio.wait([self._start()])

    async def close(self) -> None:
        """Stops the loop after the last handler has ended. An interrupted handler may not have seen its job."""
        self.is_stopping = True
        for job in self._running:
            job.has_ended = True
        if self._main:
            await self.join()

    def _start(self) -> asyncio.Task[None]:
        self._changed.set()
        if self._main is None:
            runtime = self._consumer._core.runtime()
            self._main = runtime.shared.tasks.spawn(self._run(runtime))
            self._main.add_done_callback(lambda main: self._end(runtime, main))
        return self._main

    def _end(self, runtime: Runtime, main: asyncio.Task[None]) -> None:
        if error := closed() if main.cancelled() else main.exception():
            self.fail(error)
        # The end of an event loop cancels all tasks, but still waits for acknowledgments that start afterward.
        self._step(runtime, monotonic())

    async def _run(self, runtime: Runtime) -> None:
        while True:
            self._changed.clear()
            self._step(runtime, monotonic())
            if self.is_stopping and not (self._running or self._unsent or self._pulling):
                break
            await wait_for_event(self._changed, TICK)
        # A cancelled pull releases its changes in the background.
        await runtime.cleanup.finish(CLOSE_GRACE)

    def _step(self, runtime: Runtime, now: float) -> None:
        if self._stop is not None and self._stop.is_set():
            self.is_stopping = True
        self._collect(now)
        self._warn_if_overdue(now)
        if self._unsent and not self._sending:
            self._sending = runtime.cleanup.spawn(self._send_results())
        for job in self._running:
            if self._needs_extension(job, now):
                job.deadline.automatic = runtime.shared.tasks.spawn(self._make_up_for_wait(job))
        if self.is_stopping:
            self._dismiss_handlers()
            if self._pulling:
                self._pulling.cancel()
            return
        self._start_jobs(now)
        if not self._pulling and (limit := self._pull_size(now)) > 0:
            self._pulling = runtime.shared.tasks.spawn(self._pull(limit))
            self._pulling.add_done_callback(self._pulled)

    def _collect(self, now: float) -> None:
        """Queues the results of ended jobs, and the releases of jobs that will not start soon."""
        for job in [it for it in self._running if it.has_ended]:
            self._running.remove(job)
            self._unsent.append(job)
            seconds = max(now - job.started, 1e-6)
            self._job_seconds = seconds if self._job_seconds == math.inf else 0.8 * self._job_seconds + 0.2 * seconds
        while self._waiting and (self.is_stopping or now - self._waiting[0].received >= self._patience):
            job = self._waiting.pop(0)
            is_blocked = any(it.delivery.change.key == job.delivery.change.key for it in self._running)
            if job.delivery.attempt > 1 and is_blocked and not self.is_stopping:
                # A release does not use up a try, so a change whose handler hangs would never become a dead letter.
                job.outcome = Failed(job.delivery, "an earlier attempt of the change is still running")
            self._unsent.append(job)

    def _warn_if_overdue(self, now: float) -> None:
        if (overdue := len(self._running) - len(self._active(now))) and self._overdue_warnings.allows():
            log.warning(
                "consumer `%s`: %d handlers are still running after their deadline, so their changes can be delivered "
                "again. Unless they hang, call `extend` or raise `ack_timeout` (%g s).",
                self.name,
                overdue,
                self._timeout,
            )

    def _dismiss_handlers(self) -> None:
        while self._idle:
            if not (turn := self._idle.popleft()).done():
                turn.set_result(None)

    def _active(self, now: float) -> list[Job]:
        """The running jobs that have not outlived their deadline."""
        return [
            it
            for it in self._running
            if now < (it.deadline.at if it.deadline.is_chosen else it.started + self._timeout)
        ]

    def _ready(self) -> list[Job]:
        """The oldest waiting job of each key that no handler is working on."""
        keys, ready = {it.delivery.change.key for it in self._running}, []
        for job in self._waiting:
            if job.delivery.change.key not in keys:
                keys.add(job.delivery.change.key)
                ready.append(job)
        return ready

    def _is_reserved(self, now: float) -> bool:
        """Whether a crash would count against a delivery that must run alone."""
        return any(it.delivery.alone for it in (*self._active(now), *self._unsent))

    def _start_jobs(self, now: float) -> None:
        if not self._idle or self._is_reserved(now):
            return
        for job in self._ready():
            while self._idle and self._idle[0].cancelled():
                self._idle.popleft()
            if not self._idle or (job.delivery.alone and (self._active(now) or self._unsent)):
                return
            job.started = now
            self._waiting.remove(job)
            self._running.append(job)
            self._idle.popleft().set_result(job)
            if job.delivery.alone:
                return

    def _pull_size(self, now: float) -> int:
        ready = self._ready()
        # A pull that overtook a release would fetch new work ahead of the released change, which might never start.
        is_releasing = any(it.outcome == "released" for it in self._unsent)
        if is_releasing or self._is_reserved(now) or any(it.delivery.alone for it in ready):
            return 0
        seconds = min(AHEAD_SECONDS, self._patience / 2)
        quick_handlers = self.concurrency - sum(now - it.started > seconds for it in self._running)
        ahead = min(int(quick_handlers * seconds / self._job_seconds), AHEAD_MAX)
        if len(ready) > ahead // 2:
            return 0
        return min(self.concurrency - len(self._running) + ahead - len(ready), BATCH_MAX)

    async def _pull(self, limit: int) -> None:
        try:
            deliveries = await self._consumer.pull(limit)
        except HansaError as error:
            await self._pause_or_fail(error)
        else:
            self._waiting += [Job(it, self._consumer._deadlines.of(it), monotonic()) for it in deliveries]

    def _pulled(self, pulling: asyncio.Task[None]) -> None:
        if not pulling.cancelled() and (error := pulling.exception()):
            self.fail(error)
        self._pulling = None
        self._changed.set()

    async def _send_results(self) -> None:
        try:
            while self._unsent:
                node = self._unsent[0].delivery.node
                jobs = [it for it in self._unsent if it.delivery.node == node][:BATCH_MAX]
                if await self._acknowledge(jobs):
                    sent = set(jobs)
                    self._unsent = [it for it in self._unsent if it not in sent]
                    self._changed.set()
        finally:
            self._sending = None

    async def _acknowledge(self, jobs: list[Job]) -> bool:
        """Returns false if the results should be sent again."""
        is_last_attempt = self.is_stopping
        try:
            await self._consumer.ack(
                [it.delivery for it in jobs if it.outcome == "done"],
                failed=[it.outcome for it in jobs if isinstance(it.outcome, Failed)],
                released=[it.delivery for it in jobs if it.outcome == "released"],
            )
        except HansaError as error:
            if not is_last_attempt:
                await self._pause_or_fail(error)
                return False
            message = "consumer `%s` stops without acknowledging %d changes, which are delivered again: %s"
            log.warning(message, self.name, len(jobs), error)
        return True

    def _needs_extension(self, job: Job, now: float) -> bool:
        has_waited = job.started - job.received > WAIT_IGNORED
        is_extended = job.deadline.is_chosen or job.deadline.automatic is not None
        return has_waited and not is_extended and job.deadline.at - now < min(self._timeout / 3, UNSTARTED_MAX)

    async def _make_up_for_wait(self, job: Job) -> None:
        """Gives the handler its whole timeout."""
        while not (job.has_ended or job.deadline.is_chosen) and (left := self._time_left(job)) > 0:
            try:
                await self._consumer._extend_at(job.delivery.node, [job.delivery], max(left, ACK_TIMEOUT_MIN))
                return
            except HansaError as error:
                if not error.temporary:
                    return
                await self._pause_or_fail(error)

    def _time_left(self, job: Job) -> float:
        return job.started + self._timeout - monotonic()

    async def _pause_or_fail(self, error: HansaError) -> None:
        if not error.temporary:
            self.fail(error)
        elif self._warnings.allows():
            log.warning("consumer `%s` keeps trying after a temporary error: %s", self.name, error)
        await sleep(ERROR_PAUSE)
