"""The items of a batch write, and its result."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

from . import _filters, _wire
from ._arguments import operation
from ._core import Core
from ._errors import Applied, HansaError, invalid, name_call
from ._retry import Effect
from ._session_state import SessionState
from ._signatures import OMITTED, checked
from ._types import Data, Duration, Field, Receipt, UnfinishedItem, WriteLevel, WriteOptions, to_bytes
from .generated import kv_pb2 as pb

BATCH_ITEMS_MAX = 1000
"""The largest number of items in one `batch_write`."""


class BatchItem:
    """One write of a `batch_write`. It has the effect and the limits of the client's method with the same name.

    A put or a delete can have one condition, as in `BatchItem.put(key, value).if_absent()`.
    """

    _message: pb.BatchWriteItem

    def __init__(self, *_: object, **__: object) -> None:
        raise TypeError("BatchItem() needs a change: use a method such as `BatchItem.put(key, value)`")

    @classmethod
    def _new(cls, key: Data, sort: Data, field: Field | None, context: bytes | None = None, **change: Any) -> Self:
        item = cls.__new__(cls)
        item._message = pb.BatchWriteItem(
            key=to_bytes(key),
            sort=to_bytes(sort),
            field=_wire.encode_field(field),
            context=None if context is None else to_bytes(context),
            **change,
        )
        return item

    @classmethod
    @checked
    def put(
        cls,
        key: Data,
        value: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        context: bytes | None = None,
    ) -> Self:
        """Writes a register. In a multi keyspace, replaces the siblings of the read whose etag is `context`."""
        ttl_ms = _wire.ttl_ms(ttl)
        return cls._new(key, sort, field, context, put=to_bytes(value), ttl_ms=ttl_ms, keep_ttl=bool(keep_ttl))

    @classmethod
    @operation()
    def delete(cls, key: Data, *, sort: Data = b"", field: Field | None = None, context: bytes = OMITTED) -> Self:
        """Deletes a register, siblings, or the observed increments of a counter."""
        return cls._new(key, sort, field, _filters.encode_exact(context), delete=True)

    @classmethod
    @checked
    def increment(cls, key: Data, by: int = 1, *, sort: Data = b"", field: Field | None = None) -> Self:
        """Adds `by`, which may be negative, to a counter or quota."""
        if not -(2**63) <= by < 2**63:
            raise invalid("`by` must fit into a signed 64-bit integer", "by")
        return cls._new(key, sort, field, increment=by)

    @classmethod
    @checked
    def add(cls, key: Data, element: Data, *, sort: Data = b"", field: Field | None = None) -> Self:
        """Adds an element to a set, or counts it in a distinct keyspace."""
        return cls._new(key, sort, field, add=to_bytes(element))

    @classmethod
    @checked
    def remove(cls, key: Data, element: Data, *, sort: Data = b"", field: Field | None = None) -> Self:
        """Removes an element from a set."""
        return cls._new(key, sort, field, remove=to_bytes(element))

    @classmethod
    @checked
    def turn(cls, key: Data, on: bool, *, field: Field, sort: Data = b"") -> Self:
        """Turns a flag in a map on or off."""
        return cls._new(key, sort, field, turn=on)

    def if_absent(self) -> Self:
        """Requires that the row does not have a value."""
        return self._expect(expect_absent=True)

    @checked
    def if_etag(self, etag: bytes) -> Self:
        """Requires that the row has this version."""
        return self._expect(expect_etag=to_bytes(etag))

    @checked
    def if_value(self, value: Data) -> Self:
        """Requires that the row has this value."""
        return self._expect(expect_value=to_bytes(value))

    def _expect(self, **condition: Any) -> Self:
        if self._message.HasField("expect"):
            raise invalid("the item already has a condition: keep only one")
        self._message.MergeFrom(pb.BatchWriteItem(**condition))
        return self


@dataclass(frozen=True, kw_only=True)
class BatchItemResult:
    """The result of an applied item. Its fields have the same meaning as in a `WriteResult`."""

    etag: bytes
    total: int | None
    fence: int | None


@dataclass(frozen=True, kw_only=True)
class BatchWriteResult:
    """The outcomes of a batch. It can have failed items only after `raise_on_failure=False`."""

    results: tuple[BatchItemResult | HansaError, ...]
    """One result or error for each item, in order."""
    failures: dict[int, HansaError]
    """The errors in `results`, by the position of their items.

    After `applied == "no"`, the item can be sent again in a new batch. After `applied == "maybe"`, repeat it as a
    single write with `repeat=error.unfinished`.
    """
    receipt: Receipt
    """The combined receipt of the applied items: their weakest level, and the regions that have stored all of them."""


class BatchWriteError(HansaError):
    """Some or all items of a batch have failed. `results`, `failures` and `receipt` are as in a `BatchWriteResult`.

    `reason` is that of the first failed item. `applied` is `no` only if no item was or may have been applied.
    Otherwise, do not send the whole batch again: retry the items in `failures`.
    """

    results: tuple[BatchItemResult | HansaError, ...]
    failures: dict[int, HansaError]
    receipt: Receipt

    @property
    def temporary(self) -> bool:
        """Whether nothing was applied and every item may succeed later."""
        return self.applied == "no" and all(it.temporary for it in self.failures.values())


def to_error(result: BatchWriteResult) -> BatchWriteError:
    failures, count = result.failures, len(result.results)
    position, first = min(failures.items())
    unknown = sum(it.applied == "maybe" for it in failures.values())
    applied: Applied = "maybe" if unknown or len(failures) < count else "no"
    message = (
        f"{len(failures)} of {count} items failed ({count - len(failures)} applied, {unknown} unknown), "
        f"so handle each item in the error's `failures`; the first is item {position}: {first.message}"
    )
    error = BatchWriteError(first.reason, message, applied)
    error.results, error.failures, error.receipt = result.results, failures, result.receipt
    error.endpoint, error.attempts = first.endpoint, first.attempts
    error.retry_after = max(it.retry_after or 0 for it in failures.values()) or None
    return error


async def send(
    core: Core, session: SessionState | None, keyspace: str, items: Sequence[BatchItem], options: WriteOptions
) -> BatchWriteResult:
    if not 1 <= len(items) <= BATCH_ITEMS_MAX:
        message = f"the batch has {len(items)} items, but must have 1 to {BATCH_ITEMS_MAX}; split larger batches"
        raise invalid(message, "items")
    if len(items) > 1 and isinstance(options.get("repeat"), UnfinishedItem):
        raise invalid("`repeat` is the ID of one item, so other items could apply twice: send it alone", "repeat")
    request = pb.PipeRequest(batch_write=pb.BatchWriteRequest(keyspace=keyspace))
    request.batch_write.items.extend(it._message for it in items)
    level: WriteLevel | None = "strong" if any(it._message.HasField("expect") for it in items) else None
    reply, receipt, failures = await core.write_items(request, session, Effect.ONCE, level, **options)
    for error in failures.values():
        name_call(error, "batch_write", keyspace)
    results = tuple(failures.get(index) or _applied(it) for index, it in enumerate(reply.batch_write.results))
    return BatchWriteResult(results=results, failures=failures, receipt=receipt)


def _applied(result: pb.BatchWriteResult) -> BatchItemResult:
    total = result.total if result.HasField("total") else None
    return BatchItemResult(etag=result.etag, total=total, fence=result.fence or None)
