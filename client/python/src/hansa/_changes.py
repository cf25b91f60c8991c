"""Change streams. A stream is a series of calls, each passing the cursor from the previous reply."""

from __future__ import annotations

import asyncio
from typing import Self

from . import _wire
from ._clock import monotonic
from ._core import TIMEOUT_MAX, Core
from ._errors import HansaError, UnavailableError, naming
from ._probe import Prober
from ._tasks import Place, Turns, log
from ._timers import wait_for_event
from ._types import ChangePage, Lost, Receipt, StreamLevel
from .generated import kv_pb2 as pb

# The time for which one call waits for a change, in milliseconds.
WAIT_MS = 10_000
# The pause after an error, in seconds.
PAUSE = 0.5
# The errors which show a running watch that its keyspace or its cluster may be lost.
LOSS_REASONS = ("DAMAGED", "WRONG_ENDPOINT")
# The errors that can occur until a lost keyspace and the access rules are restored.
RESTORE_REASONS = (*LOSS_REASONS, "CURSOR_INVALID", "UNKNOWN_KEYSPACE", "UNAUTHENTICATED", "ACCESS_DENIED")
# How long a watch retries after these errors, in seconds. They are then final, because a restore may never come.
RESTORE_WAIT = 15 * 60


class AsyncChanges:
    """An iterator over pages of changes. An idle stream yields an empty page with a newer cursor every ten seconds.

    Entering the stream's context fetches the first page, which fixes its starting position. Leaving it closes the
    stream. After a temporary error or a cancellation, you can continue to iterate, and no page is lost. Any other
    error ends the stream.
    """

    def __init__(
        self, core: Core, request: pb.ChangesRequest, level: StreamLevel | None, *, resets: bool, retry: bool
    ) -> None:
        self._core = core
        self._request = request
        self._level = level
        self._resets = resets
        self._retry = retry
        self._was_reset = self._has_failed = self._is_closed = False
        self._has_delivered = False
        # When a watch has first had one of the `LOSS_REASONS` since its last page.
        self._lost_at: float | None = None
        # The next page is fetched in its own task, so that it survives a cancelled caller.
        self._pending: asyncio.Task[ChangePage] | None = None
        self._place: Place | None = None
        self._turns = Turns()
        self._prober = Prober(level)
        self._last_receipt: Receipt | None = None
        self._call = "watch" if resets else "changes"

    async def __aenter__(self) -> Self:
        try:
            with naming(self._call, self._request.keyspace):
                pending = await self._wait_for_page()
                if not pending.cancelled():
                    pending.result()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends the stream and cancels its request."""
        self._is_closed = True
        if self._pending and self._place and not self._place.has_ended:
            self._place.loop.call_soon_threadsafe(self._pending.cancel)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ChangePage:
        with naming(self._call, self._request.keyspace):
            return await self._take_page()

    async def _take_page(self) -> ChangePage:
        async with self._turns.take():
            if self._is_closed:
                raise StopAsyncIteration
            pending = await self._wait_for_page()
            self._pending = None
            if pending.cancelled():
                if not self._is_closed:
                    # Closing the client cancels the task. That is an error, not the end of the changes.
                    self._core.runtime()
                raise StopAsyncIteration
            try:
                return pending.result()
            except HansaError as error:
                self._is_closed |= not error.temporary
                raise

    async def _wait_for_page(self) -> asyncio.Task[ChangePage]:
        pending = self._pending
        if pending and self._place and self._place.has_ended and (not pending.done() or pending.cancelled()):
            # The request ended with its event loop, and did not advance the cursor.
            pending = None
        if pending is None:
            runtime = self._core.runtime()
            pending = self._pending = runtime.shared.tasks.spawn(self._next_page())
            self._place = runtime.place
        if not pending.done():
            await asyncio.wait([pending])
        return pending

    async def _next_page(self) -> ChangePage:
        core, request, prober = self._core, self._request, self._prober
        while True:
            if self._has_failed:
                await wait_for_event(core.runtime().shared.closed, PAUSE)
            call = pb.PipeRequest(changes=request)
            if prober.is_probing:
                call.changes.wait_ms = 0
            timeout = min(call.changes.wait_ms / 1000 + core.timeout, TIMEOUT_MAX)
            try:
                reply, receipt = await core.read(call, None, level=self._level, timeout=timeout, node=prober.node)
            except HansaError as error:
                if prober.discards_error():
                    continue
                self._has_failed = True
                waits = self._awaits_restore(error.reason)
                if self._resets and error.reason == "CURSOR_TOO_OLD":
                    self._reset()
                elif self._retry and (error.temporary or waits):
                    log.warning("the change stream of `%s` failed and will retry: %s", request.keyspace, error)
                elif waits:
                    message = f"{error.message}; the watch waits up to 15 minutes for a repair or restore"
                    raise UnavailableError(error.reason, message) from error
                else:
                    raise
                continue
            self._has_failed = False
            body = reply.changes
            if not prober.accepts(body, receipt):
                continue
            # A copy must not mix values that were limited to different fields.
            has_other_fields = (self._last_receipt or receipt).projection != receipt.projection
            self._last_receipt = receipt
            if self._resets and (body.lost or has_other_fields):
                self._reset()
                continue
            page = ChangePage(
                changes=tuple(map(_wire.change, body.changes)),
                cursor=body.cursor,
                more=body.more,
                again=body.again,
                reset=self._was_reset,
                waits_for=tuple(body.waits_for),
                lost=tuple(
                    Lost(region=it.region, start=_wire.time(it.from_ms), end=_wire.time(it.to_ms)) for it in body.lost
                ),
                receipt=receipt,
            )
            request.cursor, request.wait_ms = body.cursor, 0 if body.more else WAIT_MS
            self._was_reset, self._has_delivered, self._lost_at = False, True, None
            prober.delivered(body, receipt, core.router())
            return page

    def _awaits_restore(self, reason: str) -> bool:
        """Notes a sign of a loss, and returns whether a restore may still end this error."""
        now = monotonic()
        if self._lost_at is None and self._resets and self._has_delivered and reason in LOSS_REASONS:
            self._lost_at = now
        return self._lost_at is not None and now - self._lost_at < RESTORE_WAIT and reason in RESTORE_REASONS

    def _reset(self) -> None:
        self._request.rows, self._request.wait_ms, self._was_reset = True, 0, True
        self._last_receipt = None
