"""Runs an application's function as a transaction. `client/conformance/protocols.md` has the rules.

A *run* is one call of the function. Each client calls the function itself, so that it stays in the caller's thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import secrets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from . import _wire
from ._clock import monotonic
from ._core import Core, check_timeout
from ._errors import HansaError, UnavailableError, invalid, naming
from ._session_state import SessionState
from ._signatures import checked
from ._tasks import jitter
from ._timers import TimeLimit, wait_for_event
from ._transact import ITEMS_MAX, Item, check_level, send
from ._types import Data, Duration, Expiry, Field, Lookup, ReadLevel, TransactionLevel, Wish, to_bytes
from .generated import kv_pb2 as pb

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

# The first and the last limit of the pause between two runs, in seconds. Pauses are short, because the node reserves
# the rows for a function that has failed often.
PAUSE_MIN, PAUSE_MAX = 0.005, 0.05
# After a failed run of at least this many seconds, the node reserves the rows, so the next run starts without a pause.
SLOW_RUN = 0.1

_UNKNOWN = "the transaction may have committed: read its rows at level {} before you run the function again"
_READ_FAILED = {
    "regional": "a read of the function did not complete: try again, or increase the timeout",
    "strong": "a read of the function did not complete: try again, increase the timeout or use another region",
}
# The messages of these errors can recommend another level, which a function cannot choose.
_LEVEL_UNAVAILABLE = ("DEADLINE_EXCEEDED", "QUORUM_UNREACHABLE", "SESSION_UNAVAILABLE")

# The keyspace, partition key, sort key and field.
_RowKey = tuple[str, bytes, bytes, Field | None]


@dataclass
class _Access:
    read: Lookup | None = None
    # Whether the function has seen the expiry of `read`, which a touch then invalidates.
    has_read_expiry: bool = False
    write: pb.TransactItem | None = None


def _item(row: _RowKey) -> Item:
    keyspace, key, sort, field = row
    return Item(keyspace, key, sort=sort, field=field)


def _failing_the_run(method: F) -> F:
    """Records the error of a handle's method, so that the run does not commit even if the function catches it."""

    @functools.wraps(method)
    def call(self: AsyncTransaction, /, *args: Any, **kwargs: Any) -> Any:
        with self._recording():
            return method(self, *args, **kwargs)

    @functools.wraps(method)
    async def call_async(self: AsyncTransaction, /, *args: Any, **kwargs: Any) -> Any:
        with self._recording():
            return await method(self, *args, **kwargs)

    return cast(F, call_async if inspect.iscoroutinefunction(method) else call)


@contextlib.contextmanager
def _naming_keyspaces(rows: list[_RowKey]) -> Iterator[None]:
    """Names the keyspace of the item in `field`, or else of the first failed item. A function does not number rows."""
    try:
        yield
    except HansaError as error:
        keyspaces = {f"items[{index}]": row[0] for index, row in enumerate(rows)}
        item, _, field = error.field.partition(".")
        if item in keyspaces:
            error.field = field
        elif error.failed_items:
            item = f"items[{error.failed_items[0].index}]"
        # The message for an unknown outcome does not mention items.
        if item in keyspaces and error.applied == "no":
            error.message += f"; {item} is a row in keyspace `{keyspaces[item]}`"
        with naming("transaction", keyspaces.get(item, "")):
            raise


class AsyncTransaction:
    """The reads and writes of one run of a transaction's function. It cannot be used after that run.

    If a method raises an exception, the run writes nothing, even if the function catches the exception.
    """

    def __init__(self, runs: Runs) -> None:
        self._runs = runs
        self._started = monotonic()
        self._rows: dict[_RowKey, _Access] = {}
        self._reads_in_flight = 0
        self._has_ended = False
        self._failure: Exception | None = None

    @_failing_the_run
    @checked
    async def get(self, keyspace: str, key: Data, *, sort: Data = b"", field: Field | None = None) -> bytes | None:
        """Returns a register's value, or None if it is absent. Reads are repeatable, and see this run's writes."""
        row = keyspace, to_bytes(key), to_bytes(sort), field
        access = self._access(row)
        if access.write is not None:
            return None if access.write.delete else access.write.put
        return (await self._read_stored(row, access)).value

    @_failing_the_run
    @checked
    async def expiry(self, keyspace: str, key: Data, *, sort: Data = b"", field: Field | None = None) -> Expiry:
        """Returns a register's expiry. Like `get`, it is repeatable and sees this run's writes."""
        row = keyspace, to_bytes(key), to_bytes(sort), field
        access = self._access(row)
        write = access.write
        if write is None or write.keep_ttl:
            stored = await self._read_stored(row, access)
            if stored.found:
                access.has_read_expiry = True
                return Expiry(kind="at" if stored.expires_at else "never", at=stored.expires_at)
        if write is None or write.delete:
            return Expiry(kind="absent")
        return Expiry(kind="ttl", ttl=write.ttl_ms / 1000) if write.ttl_ms else Expiry(kind="default")

    @_failing_the_run
    @checked
    def put(
        self,
        keyspace: str,
        key: Data,
        value: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Writes a register when the transaction commits.

        With `keep_ttl`, the value keeps the expiry of the value that it replaces. `ttl` then applies only if the row
        is absent.
        """
        write = pb.TransactItem(put=to_bytes(value), ttl_ms=_wire.ttl_ms(ttl), keep_ttl=bool(keep_ttl))
        access = self._access((keyspace, to_bytes(key), to_bytes(sort), field))
        # The node sees only the last write to a row, so the expiry that an earlier write has set is kept here.
        if keep_ttl and (earlier := access.write) is not None:
            write.keep_ttl = earlier.keep_ttl
            if not earlier.delete:
                write.ttl_ms = earlier.ttl_ms
        access.write = write

    @_failing_the_run
    @checked
    def delete(self, keyspace: str, key: Data, *, sort: Data = b"", field: Field | None = None) -> None:
        """Deletes a register when the transaction commits."""
        self._access((keyspace, to_bytes(key), to_bytes(sort), field)).write = pb.TransactItem(delete=True)

    async def _read_stored(self, row: _RowKey, access: _Access) -> Lookup:
        """Returns the row as it is without this run's writes."""
        if access.read is None:
            self._reads_in_flight += 1
            try:
                found = await self._runs.read(row)
            finally:
                self._reads_in_flight -= 1
            self._check_running()
            # Concurrent reads of one row must agree.
            access.read = access.read or found
        return access.read

    @contextlib.contextmanager
    def _recording(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if self._failure is None:
                self._failure = error
            raise

    def _check_running(self) -> None:
        if self._has_ended:
            raise invalid("the transaction's function has ended: make all reads and writes before it returns")

    def _access(self, row: _RowKey) -> _Access:
        with naming("transaction", row[0]):
            self._check_running()
            if row not in self._rows and len(self._rows) >= ITEMS_MAX:
                raise invalid(f"a transaction can use at most {ITEMS_MAX} rows: split it", "items")
        return self._rows.setdefault(row, _Access())

    def _items(self, *, with_writes: bool) -> dict[_RowKey, pb.TransactItem]:
        items = {}
        for row, access in self._rows.items():
            read, write = access.read, access.write if with_writes else None
            if read is None and write is None:
                continue
            item = _item(row)
            if read is not None:
                item = item.if_etag(read.etag) if read.found else item.if_absent()
                if access.has_read_expiry and read.expires_at:
                    item._message.if_expires_at_ms = round(read.expires_at.timestamp() * 1000)
            if write is not None:
                item._message.MergeFrom(write)
            items[row] = item._message
        return items


class Runs:
    """The state that all runs of one function share. Call the function within `run` until `finish` returns true."""

    def __init__(
        self,
        core: Core,
        session: SessionState | None,
        level: TransactionLevel | None,
        timeout: Duration | None,
        traceparent: str,
    ) -> None:
        self._core, self._session, self._traceparent = core, session, traceparent
        with naming("transaction"):
            self._level = check_level(level)
            self._timeout = core.timeout if timeout is None else check_timeout(timeout)
        self._deadline = monotonic() + self._timeout
        self._id = secrets.randbits(64)
        self._conflicts = 0
        # The node that rejected the previous run, and may have reserved the rows for this run.
        self._node: str | None = None
        self._has_expired = False
        # Whether a read has fallen back from level session to eventual.
        self._has_fallen_back = False
        self._session_read_lock = asyncio.Lock()
        # The rows of the previous run. None marks a row that has changed to an unknown value.
        self._known: dict[_RowKey, Lookup | None] = {}
        self._current = AsyncTransaction(self)

    @contextlib.contextmanager
    def run(self) -> Iterator[AsyncTransaction]:
        self._current = transaction = AsyncTransaction(self)
        try:
            yield transaction
        finally:
            transaction._has_ended = True
        if transaction._reads_in_flight:
            with naming("transaction"):
                raise invalid("the function returned while a read was in flight: wait for every `get`")

    async def wait(self, pending: Awaitable[T]) -> T:
        """Awaits an async function, and cancels it at the deadline. `finish` then fails, whatever the function did."""
        limit = TimeLimit(self._deadline - monotonic())
        try:
            async with limit:
                return await pending
        finally:
            self._has_expired = limit.expired()

    async def read(self, row: _RowKey) -> Lookup:
        with self._reporting(row[0]):
            if row in self._known:
                return self._known[row] or await self._get(row, self._level)
            if self._level == "regional":
                return await self._get(row, "regional")
            try:
                return await (self._get_in_session(row) if self._session else self._get(row, "eventual"))
            except HansaError as error:
                if error.reason != "ACCESS_DENIED":
                    raise
            # A grant can be limited to level strong.
            return await self._get(row, "strong")

    async def finish(self, *, with_writes: bool) -> bool:
        """Commits the last run, or only validates its reads. Returns false if the function must run again."""
        # A task that the function did not await may be about to write. Its rejected write must stop the commit.
        await asyncio.sleep(0)
        caught = self._current._failure if with_writes else None
        is_current = await self._commit(self._current._items(with_writes=with_writes and caught is None))
        if is_current and caught is not None:
            raise caught
        return is_current

    async def _commit(self, items: dict[_RowKey, pb.TransactItem]) -> bool:
        started = monotonic()
        run_time = started - self._current._started
        with _naming_keyspaces([*items]), self._reporting():
            if self._has_expired:
                problem = "the timeout passed while the function or one of its reads was waiting"
                raise UnavailableError("DEADLINE_EXCEEDED", f"{problem}: try again, or increase the timeout")
            try:
                if items:
                    await send(
                        self._core,
                        self._session,
                        [*items.values()],
                        self._level,
                        None,
                        self._time_left(),
                        self._traceparent,
                        function=pb.FunctionRun(id=self._id, earlier_runs=self._conflicts, run_ms=int(run_time * 1000)),
                        node=self._node,
                    )
                return True
            except HansaError as error:
                if error.reason != "CONDITION_FAILED" or error.applied != "no":
                    raise
                failed = {it.index: it.current for it in error.failed_items}
                endpoints = self._core.router().endpoints
                self._node = next((it.node for it in endpoints if it.address.url == error.endpoint), None)
            # If the error does not list any items, every read may be stale.
            self._known = {
                row: failed.get(index, self._current._rows[row].read) if failed else None
                for index, (row, item) in enumerate(items.items())
                if item.HasField("expect")
            }
            pause = jitter(min(PAUSE_MIN * 2 ** min(self._conflicts, 8), PAUSE_MAX), 0) if run_time < SLOW_RUN else 0
            self._conflicts += 1
            # A commit that starts just before the deadline usually ends with an unknown outcome.
            if pause + min(2 * (monotonic() - started), self._timeout / 4) >= self._time_left():
                raise self._contended()
            await wait_for_event(self._core.runtime().shared.closed, pause)
            return False

    async def _get_in_session(self, row: _RowKey) -> Lookup:
        """Reads at level session if possible, or else at eventual.

        A commit in a strong-only keyspace does not need the session's writes, so the reads must leave time for it.
        """
        # The lock is held during the read, so that only one of several concurrent reads waits.
        async with self._session_read_lock:
            if self._has_fallen_back:
                return await self._get(row, "eventual")
            return await self._get(row, None, [Wish("session", within=self._time_left() / 2), Wish("eventual")])

    async def _get(self, row: _RowKey, level: ReadLevel | None, wishes: Sequence[Wish] = ()) -> Lookup:
        keyspace, key, sort, field = row
        body = pb.GetRequest(keyspace=keyspace, key=key, sort=sort, field=_wire.encode_field(field))
        timeout = self._time_left()
        try:
            reply, receipt = await self._core.read(
                pb.PipeRequest(get=body),
                self._session,
                level=level,
                wishes=wishes,
                timeout=timeout,
                traceparent=self._traceparent,
                node=self._node,
            )
        except HansaError as error:
            if error.reason in _LEVEL_UNAVAILABLE:
                error.message = _READ_FAILED[self._level]
            raise
        self._has_fallen_back |= receipt.wish == 1
        return Lookup(found=reply.get.found, fence=None, **_wire.content(reply.get))

    def _time_left(self) -> float:
        left = self._deadline - monotonic()
        if left <= 0:
            raise UnavailableError("DEADLINE_EXCEEDED", "the timeout passed before the commit: increase it")
        return min(left, self._timeout)

    def _contended(self) -> HansaError:
        problem = f"other writes changed the rows that the function read (runs: {self._conflicts})"
        return UnavailableError("CONTENDED", f"{problem}: try again, or increase the timeout")

    @contextlib.contextmanager
    def _reporting(self, keyspace: str = "") -> Iterator[None]:
        with naming("transaction", keyspace):
            try:
                yield
            except HansaError as error:
                if self._conflicts and error.reason == "DEADLINE_EXCEEDED" and error.applied == "no":
                    raise self._contended() from error
                if error.applied == "maybe":
                    # The caller does not have the items, so it cannot repeat the request.
                    error.unfinished = None
                    error.message = _UNKNOWN.format(self._level)
                raise
