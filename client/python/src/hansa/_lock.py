"""A lock with a renewed lease and a fencing number.

A lock is one register with a time to live. Every step is a strong compare-and-set, and all SDKs store the same value,
so they can share a lock. A lease starts on the node after the request was sent. The holder counts it from before the
request was sent, so the lease always ends for the holder first.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import secrets
import time
from collections.abc import Awaitable
from dataclasses import dataclass, field
from typing import Self

from . import _wire
from ._core import TIMEOUT_MAX, Core
from ._errors import ConflictError, HansaError, InvalidError, UnavailableError, invalid
from ._operations import AsyncOperations
from ._tasks import jitter, join, log, wait_for_event
from ._types import Data, WriteResult, to_bytes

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
    has_ended: bool = False
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    renewal: asyncio.Task[None] | None = None

    def is_valid(self) -> bool:
        """May run in any thread. Once it has returned false, a late renewal cannot change the result."""
        if time.monotonic() >= self.valid_until:
            self.has_ended = True
        return not self.has_ended

    def end(self) -> None:
        self.has_ended = True
        self.ended.set()
        if self.renewal:
            self.renewal.cancel()


class AsyncLock:
    """A lock that the client renews in the background. Each thread or task that wants the lock needs its own object.

    Entering its context acquires the lock, and raises ConflictError if it is still held by another owner after `wait`.
    Leaving the context releases it. A holder can lose the lock at any time, so pass `fence` to the protected resource.
    """

    def __init__(self, core: Core, keyspace: str, key: Data, lease: float, owner: str, wait: float | None) -> None:
        if not lease >= 1:
            raise invalid("the lease must be at least 1 s", "lease")
        _wire.milliseconds(lease, "lease", 2**64)
        if wait is not None and not wait >= 0:
            raise invalid("`wait` must not be negative", "wait")
        self._core = core
        self._operations = AsyncOperations(core, None)
        self._keyspace, self._key = keyspace, to_bytes(key)
        self._lease, self._owner = lease, owner
        self._wait = math.inf if wait is None else wait
        self._tenure: _Tenure | None = None
        self._is_acquiring = False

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
            await self._acquire()
        except ConflictError:
            return False
        return True

    async def release(self) -> None:
        """Releases the lock. Does nothing to a lock that another owner holds.

        After an error, the lock becomes free when its lease ends. The release continues if the call is cancelled.
        """
        if tenure := self._tenure:
            tenure.end()
            self._core.check_usable()
            await join(self._core.cleanup.spawn(self._delete(tenure.value)))

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is no longer held. Returns false if it is still held after `timeout` seconds."""
        if self._tenure and self.held:
            await wait_for_event(self._tenure.ended, timeout)
        return not self.held

    async def __aenter__(self) -> Self:
        await self._acquire()
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self.release()
        except HansaError as error:
            # Raising would hide the outcome of the protected work.
            log.warning("cannot release a lock in `%s`, so it ends with its lease: %s", self._keyspace, error)

    async def _acquire(self) -> None:
        self._core.check_usable()
        if self._is_acquiring or self.held:
            raise invalid("this lock object is already in use: call `client.lock` once for each thread or task")
        value = f"hansa-lock/1 {secrets.token_hex(16)} {self._owner}".encode()
        until, pause = time.monotonic() + self._wait, PAUSE_MIN
        # Whether an attempt may have stored `value`, and whether the next attempt expects to find it.
        may_be_stored = expects_own = False
        self._is_acquiring = True
        try:
            while True:
                sent, was_stored, may_be_stored = time.monotonic(), may_be_stored, True
                try:
                    written = await self._store(value, value if expects_own else None)
                except HansaError as failure:
                    error, may_be_stored = failure, was_stored or failure.applied == "maybe"
                else:
                    if self._start_tenure(value, sent, written):
                        may_be_stored = False
                        return
                    message = "the lease ended before the lock was confirmed: use a longer lease"
                    error = UnavailableError("DEADLINE_EXCEEDED", message)
                if isinstance(error, ConflictError):
                    if may_be_stored and not expects_own and (error.current is None or error.current.value == value):
                        expects_own = True
                        continue
                elif error.applied == "no" and not error.temporary:
                    raise error
                expects_own = False
                if (left := until - time.monotonic()) <= 0:
                    raise error
                await wait_for_event(self._core.shared.closed, min(jitter(pause), left))
                pause = min(2 * pause, PAUSE_MAX)
        finally:
            self._is_acquiring = False
            if may_be_stored:
                self._core.cleanup.spawn(self._delete(value))

    def _start_tenure(self, value: bytes, sent: float, written: WriteResult) -> bool:
        """Returns false if the reply arrived too late to rely on its lease."""
        if written.fence is None:
            message = "the reply has no fencing number: use a register keyspace, and upgrade all nodes"
            raise InvalidError("NOT_SERVED", message)
        tenure = _Tenure(value, written.fence, sent + VALID_PART * self._lease)
        if not tenure.is_valid():
            return False
        tenure.renewal = self._core.shared.tasks.spawn(self._renew(tenure, sent + RENEW_PART * self._lease))
        # Closing the client also ends the task.
        tenure.renewal.add_done_callback(lambda _: tenure.end())
        self._tenure = tenure
        return True

    async def _renew(self, tenure: _Tenure, due: float) -> None:
        """Returns when the lock is lost."""
        while True:
            await asyncio.sleep(min(due, tenure.valid_until) - time.monotonic())
            sent = time.monotonic()
            if not tenure.is_valid():
                return
            timeout = min(tenure.valid_until - sent, max(self._lease / 3, 1), TIMEOUT_MAX)
            try:
                await self._store(tenure.value, tenure.value, timeout)
            except ConflictError:
                return
            except HansaError as error:
                log.debug("cannot renew a lock in `%s`: %s", self._keyspace, error)
                due = time.monotonic() + min(self._lease / 10, RENEW_PAUSE_MAX)
                continue
            if not tenure.is_valid():
                return
            tenure.valid_until, due = sent + VALID_PART * self._lease, sent + RENEW_PART * self._lease

    def _store(self, value: bytes, expected: bytes | None, timeout: float | None = None) -> Awaitable[WriteResult]:
        return self._operations.cas(
            self._keyspace,
            self._key,
            value,
            if_absent=expected is None,
            if_value=expected,
            ttl=self._lease,
            timeout=timeout,
        )

    async def _delete(self, value: bytes) -> None:
        with contextlib.suppress(ConflictError):
            await self._operations.cas(self._keyspace, self._key, None, if_value=value)
