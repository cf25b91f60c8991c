"""The builder of a transaction, and its result."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

from . import _wire
from ._core import Core
from ._errors import Applied, HansaError, IndeterminateError, InvalidError, invalid, naming
from ._retry import Effect, needs_quorum
from ._session_state import SessionState
from ._signatures import checked
from ._types import Data, Duration, Field, Lookup, Receipt, TransactionLevel, Unfinished, to_bytes
from .generated import kv_pb2 as pb

# The largest number of rows in a transaction.
ITEMS_MAX = 100


class Item:
    """One register, or register field of a map, in a transaction. It can have one condition, one change and `read`."""

    @checked
    def __init__(self, keyspace: str, key: Data, *, sort: Data = b"", field: Field | None = None) -> None:
        self._message = pb.TransactItem(
            keyspace=keyspace, key=to_bytes(key), sort=to_bytes(sort), field=_wire.encode_field(field)
        )

    def if_found(self) -> Self:
        """Requires that the row has a value."""
        return self._expect(found=True)

    def if_absent(self) -> Self:
        """Requires that the row does not have a value."""
        return self._expect(found=False)

    @checked
    def if_etag(self, etag: bytes) -> Self:
        """Requires that the row has this version."""
        return self._expect(etag=to_bytes(etag))

    @checked
    def if_value(self, value: Data) -> Self:
        """Requires that the row has this value."""
        return self._expect(value=to_bytes(value))

    @checked
    def if_at_least(self, minimum: int) -> Self:
        """Requires that the value is a decimal integer of at least `minimum`. An absent value counts as 0."""
        return self._expect(at_least=minimum)

    @checked
    def put(self, value: Data) -> Self:
        """Writes the value."""
        return self._change(put=to_bytes(value))

    def delete(self) -> Self:
        """Deletes the value."""
        return self._change(delete=True)

    @checked
    def add(self, by: int) -> Self:
        """Adds `by`, which may be negative, to a decimal integer. An absent value counts as 0.

        The row keeps its expiry, unless the item has a `ttl`.
        """
        return self._change(add=by)

    @checked
    def ttl(self, ttl: Duration | None) -> Self:
        """Sets the time to live of the value that `put` or `add` writes. None is the same as not calling this."""
        self._message.ttl_ms = _wire.ttl_ms(ttl)
        return self

    @checked
    def keep_ttl(self, keep: bool = True) -> Self:
        """Makes `put` or `add` keep the expiry of the value that it replaces. `ttl` applies if the row is absent."""
        self._message.keep_ttl = bool(keep)
        return self

    def read(self) -> Self:
        """Requests the row as it was before the transaction. `Committed.row` returns it."""
        self._message.read = True
        return self

    def _expect(self, **condition: Any) -> Self:
        if self._message.HasField("expect"):
            raise invalid("the item already has a condition: use `transaction` to check more than one")
        self._message.MergeFrom(pb.TransactItem(**condition))
        return self

    def _change(self, **change: Any) -> Self:
        if self._message.HasField("change"):
            raise invalid("the item already has a change: use only one of `put`, `delete` and `add`")
        self._message.MergeFrom(pb.TransactItem(**change))
        return self


@dataclass(frozen=True, kw_only=True)
class Committed:
    """The result of a transaction. Its items are numbered from 0, in the order in which they were added."""

    replayed: bool
    """Whether an earlier attempt committed the transaction. If so, `row` and `written` fail with `REPLAYED`."""
    transaction_id: str | None
    """The ID that change streams report for the writes. None if the transaction has no changes."""
    receipt: Receipt
    _rows: dict[int, Lookup] = field(repr=False)
    _written: dict[int, Lookup] = field(repr=False)
    _level: TransactionLevel = field(default="strong", repr=False)

    def row(self, index: int) -> Lookup:
        """Returns the row of an item with `read`, as it was before the transaction."""
        return self._select(self._rows, index, "`read`")

    def written(self, index: int) -> Lookup:
        """Returns `found`, `etag` and `fence` of the version that an item wrote. For `add`, it also has the value."""
        return self._select(self._written, index, "a change")

    def _select(self, rows: dict[int, Lookup], index: int, needed: str) -> Lookup:
        if index in rows:
            return rows[index]
        # `applied == "no"` would tell the caller that it is safe to send the transaction again.
        applied: Applied = "maybe" if self.replayed or self._written else "no"
        error: HansaError
        if self.replayed:
            message = "a replayed result has no values: read the rows, and do not send the transaction again"
            error = IndeterminateError("REPLAYED", message, applied)
        else:
            message = f"the result has no item {index} with {needed}: correct the index, and keep using this result"
            error = InvalidError("INVALID", message, applied)
        if self.receipt.request_id:
            # A general handler passes this as `repeat`, where None would start a second transaction.
            error.unfinished = Unfinished(self.receipt.request_id, self._level, self.receipt.served_by)
        raise error


class Builder:
    """Collects up to 100 items, each for a different row. Nothing is sent until you call `commit`."""

    def __init__(self) -> None:
        self._items: list[Item] = []

    @checked
    def item(self, item: Item) -> Self:
        """Adds an item."""
        self._items.append(item)
        return self

    @checked
    def items(self, items: Iterable[Item]) -> Self:
        """Adds several items."""
        for item in items:
            self.item(item)
        return self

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
    ) -> Self:
        """Adds an item that writes a value without a condition."""
        return self.item(Item(keyspace, key, sort=sort, field=field).put(value).ttl(ttl).keep_ttl(keep_ttl))

    @checked
    def delete(self, keyspace: str, key: Data, *, sort: Data = b"", field: Field | None = None) -> Self:
        """Adds an item that deletes a value without a condition."""
        return self.item(Item(keyspace, key, sort=sort, field=field).delete())

    @checked
    def add(
        self,
        keyspace: str,
        key: Data,
        by: int,
        *,
        sort: Data = b"",
        field: Field | None = None,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
    ) -> Self:
        """Adds an item that adds to a decimal integer without a condition. Without `ttl`, the row keeps its expiry.

        With both `ttl` and `keep_ttl`, `ttl` applies only if the row is absent.
        """
        return self.item(Item(keyspace, key, sort=sort, field=field).add(by).ttl(ttl).keep_ttl(keep_ttl))

    @checked
    def read(self, keyspace: str, key: Data, *, sort: Data = b"", field: Field | None = None) -> Self:
        """Adds an item that only reads a row."""
        return self.item(Item(keyspace, key, sort=sort, field=field).read())


class AsyncTransact(Builder):
    __doc__ = Builder.__doc__

    def __init__(self, core: Core, session: SessionState | None) -> None:
        super().__init__()
        self._core, self._session = core, session

    @checked
    async def commit(
        self,
        *,
        level: TransactionLevel | None = None,
        repeat: Unfinished | None = None,
        timeout: Duration | None = None,
        traceparent: str = "",
    ) -> Committed:
        """Applies all items or none. If a condition does not hold, raises ConflictError with `failed_items`.

        Each call is a new transaction. After an error with `applied == "maybe"`, pass `repeat=error.unfinished`.

        The default level is strong, or the level of `repeat`. Regional keyspaces require `level="regional"`.
        """
        with naming("transact"):
            items = [it._message for it in self._items]
            if level is None and repeat and repeat.level == "regional":
                level = "regional"
            return await send(self._core, self._session, items, check_level(level), repeat, timeout, traceparent)


def check_level(level: TransactionLevel | None) -> TransactionLevel:
    if level is not None and not needs_quorum(level):
        raise invalid(f"a transaction cannot run at level `{level}`: use strong or regional", "level")
    return level or "strong"


async def send(
    core: Core,
    session: SessionState | None,
    items: Sequence[pb.TransactItem],
    level: TransactionLevel,
    repeat: Unfinished | None,
    timeout: Duration | None,
    traceparent: str,
    *,
    function: pb.FunctionRun | None = None,
    node: str | None = None,
) -> Committed:
    if not 1 <= len(items) <= ITEMS_MAX:
        raise invalid(f"the transaction has {len(items)} items: it must have 1 to {ITEMS_MAX}", "items")
    request = pb.PipeRequest(transact=pb.TransactRequest(items=items, function=function))
    reads = [index for index, it in enumerate(items) if it.read]
    changes = [index for index, it in enumerate(items) if it.HasField("change")]
    if repeat and (not changes or repeat.level != level):
        raise invalid("`repeat` belongs to another call: repeat a transaction with the same items and level", "repeat")
    if changes:
        reply, receipt, _ = await core.write_items(
            request, session, Effect.ONCE, level, repeat=repeat, timeout=timeout, traceparent=traceparent, node=node
        )
    else:
        reply, receipt = await core.read(
            request, session, level=level, timeout=timeout, traceparent=traceparent, node=node
        )
    body = reply.transact

    def select(rows: Sequence[pb.BatchRow], indexes: list[int]) -> dict[int, Lookup]:
        if body.replayed or not indexes:
            return {}
        if len(rows) != len(items):
            raise _wire.bad_reply("maybe" if changes else "no")
        return {index: _wire.lookup(rows[index]) for index in indexes}

    return Committed(
        replayed=body.replayed,
        transaction_id=body.transaction_id or None,
        receipt=receipt,
        _rows=select(body.rows, reads),
        _written=select(body.written, changes),
        _level=level,
    )
