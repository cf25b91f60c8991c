"""A lock with a renewed lease and a fencing number.

A lock is one register with a time to live. Every write is a strong compare-and-set, and all SDKs store the same value,
so they can share a lock. A lease starts on the node after the request was sent. The holder counts it from before the
request was sent, so the lease always ends for the holder first. Waiters only read while the lock is held, because
their writes would compete with the renewals.
"""

from __future__ import annotations

import asyncio
import math
import secrets
from dataclasses import dataclass, field
from typing import Self

from . import _wire
from ._clock import monotonic
from ._core import TIMEOUT_MAX, Core
from ._errors import ConflictError, HansaError, IndeterminateError, InvalidError, UnavailableError, invalid, naming
from ._fork import ProcessId, process_id
from ._retry import Effect
from ._signatures import checked
from ._tasks import Place, jitter, join, log
from ._timers import sleep, wait_for_event
from ._types import Duration, Lookup, ReadLevel, to_seconds
from .generated import kv_pb2 as pb

# The part of a lease on which the holder relies. The rest allows for differences between clocks.
VALID_PART = 0.9
# The part of a lease after which the holder renews it.
RENEW_PART = 1 / 3
# The first and the longest pause between attempts to acquire a lock, in seconds.
PAUSE_MIN, PAUSE_MAX = 0.05, 1.0
# The longest pause after a failed renewal, in seconds.
RENEW_PAUSE_MAX = 0.25


@dataclass
class _Tenure:
    """The period from one successful acquisition until the release or loss of the lock."""

    value: bytes
    fence: int
    valid_until: float
    place: Place = field(default_factory=Place.current)
    has_ended: bool = False
    is_released: bool = False
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    renewal: asyncio.Task[None] | None = None

    def is_valid(self) -> bool:
        """May run in any thread. Once it has returned false, a late renewal cannot change the result."""
        if monotonic() >= self.valid_until or self.place.has_ended:
            self.has_ended = True
        return not self.has_ended

    def end(self) -> None:
        self.has_ended = True
        if self.place.has_ended:
            return
        self.ended.set()
        if self.renewal:
            self.renewal.cancel()


class AsyncLock:
    """A lock that the client renews in the background. Each thread or task that wants the lock needs its own object.

    Entering its context acquires the lock, and raises ConflictError if it is still held by another owner after `wait`.
    Leaving the context releases it, and raises ConflictError with reason `LOCK_LOST` if it was lost in the meantime.
    A holder can lose the lock at any time, so pass `fence` to the protected resource. A forked process does not hold
    the locks of its parent.
    """

    def __init__(
        self, core: Core, keyspace: str, key: bytes, lease: Duration, owner: str, wait: Duration | None
    ) -> None:
        lease, wait = to_seconds(lease), math.inf if wait is None else to_seconds(wait)
        if not lease >= 1:
            raise invalid("`lease` must be at least 1 s", "lease")
        _wire.milliseconds(lease, "lease", 2**64)
        if not wait >= 0:
            raise invalid("`wait` must not be negative", "wait")
        self._core = core
        self._keyspace, self._key = keyspace, key
        self._lease, self._owner = lease, owner
        self._wait = wait
        self._tenure: _Tenure | None = None
        self._acquiring_in: ProcessId | None = None

    @property
    def fence(self) -> int:
        """The fencing number. It is greater than the number of every earlier holder, and renewals do not change it."""
        if self._tenure is None:
            raise invalid("the lock has no fencing number because it was not acquired: call `acquire` first")
        return self._tenure.fence

    @property
    def held(self) -> bool:
        """Whether the lock was acquired and has been neither released nor lost."""
        return self._tenure is not None and self._tenure.is_valid()

    async def acquire(self) -> bool:
        """Acquires the lock. Returns false if it is still held by another owner after `wait`.

        Temporary errors and unknown outcomes are retried until the wait is over.
        """
        try:
            await self.__aenter__()
        except ConflictError:
            return False
        return True

    async def release(self) -> None:
        """Releases the lock. Does nothing to a lock that another owner holds.

        After an error, the lock becomes free when its lease ends. The release continues if the call is cancelled.
        """
        with naming("release", self._keyspace, self._key):
            await self._release()

    @checked
    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is no longer held. Returns false if it is still held after `timeout` seconds."""
        if self._tenure and self.held:
            self._tenure.place.require()
            await wait_for_event(self._tenure.ended, None if timeout is None else to_seconds(timeout))
        return not self.held

    async def __aenter__(self) -> Self:
        with naming("lock", self._keyspace, self._key):
            await self._acquire()
        return self

    async def __aexit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        is_expected, is_kept = self._is_expected(), self.held
        try:
            is_kept &= await self._release()
        except HansaError as error:
            # Raising would hide the outcome of the protected work.
            log.warning("cannot release a lock in `%s`, so it ends with its lease: %s", self._keyspace, error)
        if is_expected and not is_kept and kind is None:
            self._report_loss()

    def _is_expected(self) -> bool:
        """Whether this process has acquired the lock and has not released it."""
        return self._tenure is not None and not self._tenure.is_released and not self._tenure.place.is_inherited

    def _report_loss(self) -> None:
        message = (
            "the lock was lost before the block ended, so another holder may have run at the same time: "
            "check the protected work, and use a longer `lease` if the process was paused"
        )
        with naming("lock", self._keyspace, self._key):
            raise ConflictError("LOCK_LOST", message, "maybe")

    async def _release(self) -> bool:
        """Returns whether the register still had the holder's value."""
        tenure = self._tenure
        if tenure is None or tenure.place.is_inherited:
            return False
        if not tenure.place.has_ended:
            tenure.place.require()
        tenure.is_released = True
        tenure.end()
        return await join(self._core.runtime().cleanup.spawn(self._delete(tenure.value)))

    async def _acquire(self) -> None:
        runtime = self._core.runtime()
        if self._acquiring_in == process_id() or self.held:
            raise invalid("this lock object is already in use: call `client.lock` once for each thread or task")
        value = f"hansa-lock/1 {secrets.token_hex(16)} {self._owner}".encode()
        until, pause = monotonic() + self._wait, PAUSE_MIN
        # Whether an attempt may have stored `value`, and whether the next attempt expects to find it.
        may_be_stored = expects_own = was_taken = False
        self._acquiring_in = process_id()
        try:
            while True:
                is_last = monotonic() >= until
                looks_taken = not expects_own and await self._looks_taken(value)
                # The local replica can be out of date, so it does not decide the last attempt.
                if is_last or not looks_taken:
                    try:
                        if not expects_own and (looks_taken or was_taken):
                            await self._require_free(value)
                        sent, was_stored, may_be_stored = monotonic(), may_be_stored, True
                        try:
                            written = await self._store(value, value if expects_own else None)
                        except HansaError as error:
                            may_be_stored = was_stored or error.applied == "maybe"
                            raise
                        self._start_tenure(value, sent, written)
                    except HansaError as error:
                        if isinstance(error, ConflictError):
                            is_own = error.current is None or error.current.value == value
                            if may_be_stored and not expects_own and is_own:
                                expects_own = True
                                continue
                            was_taken = True
                        elif error.applied == "no" and not error.temporary:
                            raise
                        if monotonic() >= until:
                            raise
                    else:
                        may_be_stored = False
                        return
                expects_own, was_taken = False, was_taken or looks_taken
                await wait_for_event(runtime.shared.closed, max(0, min(jitter(pause), until - monotonic())))
                pause = min(2 * pause, PAUSE_MAX)
        finally:
            self._acquiring_in = None
            if may_be_stored and runtime.place.is_current:
                runtime.cleanup.spawn(self._delete(value))

    async def _looks_taken(self, own: bytes) -> bool:
        try:
            row = await self._read("eventual")
        except HansaError as error:
            # This read only saves work. The requests that follow report any problem.
            log.debug("cannot read a lock in `%s`: %s", self._keyspace, error)
            return False
        return row.found and row.value != own

    async def _require_free(self, own: bytes) -> None:
        """Fails as a compare-and-set would if another owner holds the lock."""
        row = await self._read("strong")
        if row.found and row.value != own:
            error = ConflictError("CONDITION_FAILED", "another owner holds the lock: try again, or increase `wait`")
            error.etag, error.current = row.etag, row
            raise error

    def _start_tenure(self, value: bytes, sent: float, written: pb.CompareAndSetReply) -> None:
        fence = written.header.fence
        # Under a unique index, a retried write has no version. The next attempt gets one by renewing.
        if not fence and not written.etag:
            message = "the reply with the fencing number was lost, so the lock is being released: try again"
            raise IndeterminateError("UNKNOWN_OUTCOME", message, "maybe")
        if not fence:
            message = "the reply has no fencing number: use a register keyspace"
            raise InvalidError("NOT_SERVED", message)
        tenure = _Tenure(value, fence, sent + VALID_PART * self._lease)
        if not tenure.is_valid():
            message = "the lease ended before the lock was confirmed: use a longer `lease`"
            raise UnavailableError("DEADLINE_EXCEEDED", message)
        tenure.renewal = self._core.runtime().shared.tasks.spawn(self._renew(tenure, sent + RENEW_PART * self._lease))
        # Closing the client also ends the task.
        tenure.renewal.add_done_callback(lambda _: tenure.end())
        self._tenure = tenure

    async def _renew(self, tenure: _Tenure, due: float) -> None:
        """Returns when the lock is lost."""
        while True:
            await sleep(min(due, tenure.valid_until) - monotonic())
            sent = monotonic()
            if not tenure.is_valid():
                return
            timeout = min(tenure.valid_until - sent, max(self._lease / 3, 1), TIMEOUT_MAX)
            try:
                await self._store(tenure.value, tenure.value, timeout)
            except ConflictError:
                return
            except HansaError as error:
                log.debug("cannot renew a lock in `%s`: %s", self._keyspace, error)
                due = monotonic() + min(self._lease / 10, RENEW_PAUSE_MAX)
                continue
            if not tenure.is_valid():
                return
            tenure.valid_until, due = sent + VALID_PART * self._lease, sent + RENEW_PART * self._lease

    async def _read(self, level: ReadLevel) -> Lookup:
        request = pb.PipeRequest(get=pb.GetRequest(keyspace=self._keyspace, key=self._key))
        row = (await self._core.read(request, None, level=level))[0].get
        return Lookup(found=row.found, fence=row.header.fence or None, **_wire.content(row))

    async def _store(
        self, value: bytes | None, expected: bytes | None, timeout: float | None = None
    ) -> pb.CompareAndSetReply:
        """Writes or deletes the register if it has the expected value."""
        body = pb.CompareAndSetRequest(
            keyspace=self._keyspace,
            key=self._key,
            value=value,
            expect_value=expected,
            ttl_ms=0 if value is None else _wire.ttl_ms(self._lease),
        )
        if expected is None:
            body.expect_absent = True
        request = pb.PipeRequest(compare_and_set=body)
        reply, _ = await self._core.write(request, None, Effect.ONCE, "strong", timeout=timeout)
        return reply.compare_and_set

    async def _delete(self, value: bytes) -> bool:
        try:
            await self._store(None, value)
        except ConflictError:
            return False
        return True
