"""The reads and writes that a client and a session have in common."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, TypeVar, Unpack, cast

from . import _batch, _filters, _indexes, _wire
from ._arguments import operation, token_bytes
from ._atomic import Atomic
from ._batch import BatchItem, BatchWriteResult
from ._core import Core
from ._errors import HansaError, IndeterminateError, invalid
from ._pages import AsyncItems, AsyncPages
from ._retry import Effect
from ._session_state import SessionState
from ._signatures import OMITTED, check_types, checked
from ._transact import AsyncTransact
from ._transaction import AsyncTransaction, Runs
from ._types import (
    BatchResult,
    ClearOptions,
    ClearResult,
    ContainsResult,
    Data,
    Duration,
    Field,
    GetResult,
    IndexRangeOptions,
    IndexValue,
    OverlapResult,
    Page,
    RangeOptions,
    ReadOptions,
    Row,
    StartAfter,
    TouchResult,
    TransactionLevel,
    WriteLevel,
    WriteOptions,
    WriteResult,
    to_bytes,
)
from .generated import kv_pb2 as pb

T = TypeVar("T")


def _row(keyspace: str, key: Data, sort: Data, field: Field | None) -> dict[str, Any]:
    """Returns the request fields that identify a row."""
    return {"keyspace": keyspace, "key": to_bytes(key), "sort": to_bytes(sort), "field": _wire.encode_field(field)}


def _optional(data: Data | None) -> bytes | None:
    return None if data is None else to_bytes(data)


class AsyncOperations:
    """Reads and writes. A row is identified by `key`, an optional `sort` key and, in a map, a `field`.

    A call without `level` uses the keyspace's level, unless its description or its session says otherwise.

    To leave a filter or a bound out, omit the argument. None is an error, and so is an empty value that would match
    everything.

    `fields` limits a read to these fields of a map, or to these top-level members of a register that holds a JSON
    object. For any other value of a register, a get fails with `NOT_JSON_OBJECT`, and a scan marks the row `withheld`.
    """

    def __init__(self, core: Core, session: SessionState | None) -> None:
        self._core = core
        self._session = session

    @operation(ReadOptions)
    async def get(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        unless_etag: bytes = b"",
        fields: Iterable[str] = OMITTED,
        **options: Unpack[ReadOptions],
    ) -> GetResult:
        """Reads one row. An absent row is not an error.

        If the row still has the version `unless_etag`, the result omits its contents and is marked `unchanged`.
        """
        known = _wire.field_options(fields)
        known.unless_etag = _optional(unless_etag) or b""
        body = pb.GetRequest(**_row(keyspace, key, sort, field), options=known)
        reply, receipt = await self._core.read(pb.PipeRequest(get=body), self._session, **options)
        row = reply.get
        unchanged = bool(unless_etag) and row.found and row.etag == unless_etag and not row.WhichOneof("content")
        fence = row.header.fence or None
        return GetResult(found=row.found, fence=fence, unchanged=unchanged, receipt=receipt, **_wire.content(row))

    @operation(ReadOptions)
    async def batch_get(
        self,
        keyspace: str,
        keys: Iterable[Data | tuple[Data, Data]],
        *,
        fields: Iterable[str] = OMITTED,
        **options: Unpack[ReadOptions],
    ) -> BatchResult:
        """Reads 1 to 100 rows, each given as `key` or `(key, sort)`. The result is not a snapshot."""
        if isinstance(keys, str | bytes):
            raise TypeError("batch_get(): `keys` must be a list of keys, not a single key")
        body = pb.BatchGetRequest(keyspace=keyspace, options=_wire.field_options(fields))
        items = list(keys)
        check_types("batch_get", inspect.unwrap(AsyncOperations.batch_get), {"keys": items})
        for item in items:
            key, sort = item if isinstance(item, tuple) else (item, b"")
            body.keys.add(key=to_bytes(key), sort=to_bytes(sort))
        reply, receipt = await self._core.read(pb.PipeRequest(batch_get=body), self._session, **options)
        if len(reply.batch_get.rows) != len(body.keys):
            raise _wire.bad_reply()
        return BatchResult(rows=tuple(map(_wire.lookup, reply.batch_get.rows)), receipt=receipt)

    @operation(ReadOptions)
    async def contains(
        self,
        keyspace: str,
        key: Data,
        element: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        **options: Unpack[ReadOptions],
    ) -> ContainsResult:
        """Checks whether a set contains an element."""
        body = pb.GetRequest(**_row(keyspace, key, sort, field), element=to_bytes(element))
        reply, receipt = await self._core.read(pb.PipeRequest(get=body), self._session, **options)
        return ContainsResult(member=reply.get.found, receipt=receipt)

    @operation(ReadOptions)
    async def overlap(
        self, keyspace: str, key: Data, other_key: Data, *, at_least: int = 0, **options: Unpack[ReadOptions]
    ) -> OverlapResult:
        """Counts the elements that two sets have in common. Fails with `TOO_FEW` below the allowed minimum."""
        body = pb.OverlapRequest(keyspace=keyspace, key=to_bytes(key), other_key=to_bytes(other_key), at_least=at_least)
        reply, receipt = await self._core.read(pb.PipeRequest(overlap=body), self._session, **options)
        return OverlapResult(common=reply.overlap.common, receipt=receipt)

    @operation(RangeOptions)
    def query(
        self,
        keyspace: str,
        key: Data,
        *,
        sort_prefix: Data = OMITTED,
        start_after: StartAfter | None = None,
        fields: Iterable[str] = OMITTED,
        keys_only: bool = False,
        page_size: int = 100,
        page_token: bytes | str | None = b"",
        **options: Unpack[RangeOptions],
    ) -> AsyncItems[Row]:
        """Iterates over the rows of one partition key in sort key order. A missing or empty key is an error.

        With `keys_only`, the rows have no contents. The timeout applies to each page.
        """
        body = pb.ScanRequest(
            keyspace=keyspace,
            key=_filters.required_key(key),
            sort_prefix=_filters.encode(sort_prefix, "sort_prefix"),
            start_after=_indexes.encode_start(start_after),
            page_size=page_size,
            options=_wire.field_options(fields),
        )
        return self._rows("query", body, keys_only, page_token, options)

    @operation(RangeOptions)
    def scan(
        self,
        keyspace: str,
        key: Data = OMITTED,
        *,
        sort_prefix: Data = OMITTED,
        key_prefix: Data = OMITTED,
        start_after: StartAfter | None = None,
        slice: tuple[int, int] = (0, 1),
        fields: Iterable[str] = OMITTED,
        keys_only: bool = False,
        page_size: int = 100,
        page_token: bytes | str | None = b"",
        **options: Unpack[RangeOptions],
    ) -> AsyncItems[Row]:
        """Iterates over a keyspace shard by shard. With `key`, it does the same as `query`.

        `sort_prefix`, `descending` and the bounds on the sort key require `key`, and `key_prefix` excludes it. With
        `keys_only`, the rows have no contents. The timeout applies to each page.

        `slice=(index, count)` reads one of `count` slices of the shards, so that readers can share the work.
        """
        body = pb.ScanRequest(
            keyspace=keyspace,
            key=_filters.encode(key, "key"),
            sort_prefix=_filters.encode(sort_prefix, "sort_prefix"),
            key_prefix=_filters.encode(key_prefix, "key_prefix"),
            start_after=_indexes.encode_start(start_after),
            page_size=page_size,
            options=_wire.field_options(fields),
        )
        _wire.set_slice(body, slice[0], slice[1])
        return self._rows("scan", body, keys_only, page_token, options)

    @operation(IndexRangeOptions)
    def query_index(
        self,
        keyspace: str,
        index: str,
        match: IndexValue | Sequence[IndexValue] = OMITTED,
        *,
        order: IndexValue | Sequence[IndexValue] = OMITTED,
        prefix: Data = OMITTED,
        duplicates: bool = False,
        start_after: StartAfter | None = None,
        fields: Iterable[str] = OMITTED,
        keys_only: bool = False,
        page_size: int = 100,
        page_token: bytes | str | None = b"",
        **options: Unpack[IndexRangeOptions],
    ) -> AsyncItems[Row]:
        """Iterates over the rows that an index finds, sorted by its `order` fields. The timeout applies to each page.

        Until the existing rows are indexed, a page fails with the temporary error `INDEX_BUILDING`.

        Args:
            match: One value for each `match` field. A single value needs no list. If you omit it, the query lists
                all indexed rows. If the index has `match` fields, that has the order and the cost of a scan.
            order: Values for the leading `order` fields. `prefix` and the bounds apply to the next field.
            duplicates: Returns only the duplicates of a unique index: of the rows with equal `match` fields, all
                except one. It does not allow `limit`, `keys_only` or a count.
        """
        body = pb.QueryIndexRequest(
            keyspace=keyspace,
            index=index,
            match=_indexes.encode_filter(match, "match"),
            order=_indexes.encode_filter(order, "order"),
            prefix=_filters.encode(prefix, "prefix"),
            duplicates=duplicates,
            start_after=_indexes.encode_start(start_after),
            page_size=page_size,
            options=_wire.field_options(fields),
        )
        encoded = {
            name: _indexes.encode_value(it, name) if name in _filters.BOUNDS else it for name, it in options.items()
        }
        return self._rows("query_index", body, keys_only, page_token, cast(RangeOptions, encoded))

    @operation(RangeOptions)
    def fields(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        fields: Iterable[str] = OMITTED,
        keys_only: bool = False,
        page_size: int = 100,
        page_token: bytes | str | None = b"",
        **options: Unpack[RangeOptions],
    ) -> AsyncItems[Row]:
        """Iterates over the fields of one map. A set field has one row for each element. Bounds apply to field names."""
        body = pb.ScanRequest(
            keyspace=keyspace,
            key=_filters.required_key(key),
            sort_prefix=to_bytes(sort),
            whole_sort=True,
            options=_wire.field_options(fields),
            page_size=page_size,
        )
        return self._rows("fields", body, keys_only, page_token, options)

    @operation(RangeOptions)
    def members(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        page_size: int = 100,
        page_token: bytes | str | None = b"",
        **options: Unpack[RangeOptions],
    ) -> AsyncItems[bytes]:
        """Iterates over the elements of a set in byte order. The timeout applies to each page."""
        request = pb.PipeRequest(members=pb.MembersRequest(**_row(keyspace, key, sort, field), page_size=page_size))
        pages = self._pages(
            "members", request, pb.RANGE_SELECT_UNSPECIFIED, options, page_token, lambda reply: reply.elements
        )
        return AsyncItems(pages, lambda: self._count("members", request, options))

    @operation(ReadOptions)
    def partition_keys(
        self,
        keyspace: str,
        *,
        key_prefix: Data = OMITTED,
        limit: int | None = None,
        page_size: int = 100,
        page_token: bytes | str | None = b"",
        **options: Unpack[ReadOptions],
    ) -> AsyncItems[bytes]:
        """Iterates over the partition keys that have at least one row, shard by shard."""
        body = pb.ScanRequest(
            keyspace=keyspace, key_prefix=_filters.encode(key_prefix, "key_prefix"), page_size=page_size
        )
        request, ranged = pb.PipeRequest(scan=body), cast(RangeOptions, {**options, "limit": limit})

        def pages(token: bytes | str | None) -> AsyncPages[bytes]:
            select = pb.RANGE_SELECT_PARTITION_KEYS
            return self._pages(
                "partition_keys", request, select, ranged, token, lambda reply: (it.key for it in reply.rows)
            )

        async def count() -> int:
            # A node can count rows, but not partition keys.
            return sum([len(page.items) async for page in pages(b"")])

        return AsyncItems(pages(page_token), count)

    def _rows(
        self,
        call: str,
        body: pb.ScanRequest | pb.QueryIndexRequest,
        keys_only: bool,
        page_token: bytes | str | None,
        options: RangeOptions,
    ) -> AsyncItems[Row]:
        request = pb.PipeRequest(scan=body) if isinstance(body, pb.ScanRequest) else pb.PipeRequest(query_index=body)

        def rows(reply: pb.ScanReply | pb.QueryIndexReply) -> Iterable[Row]:
            return (_wire.row(it) for it in reply.rows)

        select = pb.RANGE_SELECT_KEYS if keys_only else pb.RANGE_SELECT_UNSPECIFIED
        pages = self._pages(call, request, select, options, page_token, rows)
        return AsyncItems(pages, lambda: self._count(call, request, options))

    async def _count(self, call: str, request: pb.PipeRequest, options: RangeOptions) -> int:
        pages: AsyncPages[int] = self._pages(call, request, pb.RANGE_SELECT_COUNT, options, b"", lambda it: [it.count])
        return sum([page.items[0] async for page in pages])

    def _pages(
        self,
        call: str,
        template: pb.PipeRequest,
        select: pb.RangeSelect,
        options: RangeOptions,
        page_token: bytes | str | None,
        items: Callable[[Any], Iterable[T]],
    ) -> AsyncPages[T]:
        """Returns the pages of a scan, an index query or a set. `items` extracts the items from the body of a reply."""
        wanted, read_options = _wire.split_range(options, select)

        async def fetch(token: bytes) -> Page[T]:
            request = copy.deepcopy(template)
            _wire.body(request).page_token = token
            if wanted is not None:
                _wire.body(request).range.CopyFrom(wanted)
            # The token replaces the start, whose key may belong to another region than this page.
            if token and not request.HasField("members"):
                _wire.body(request).ClearField("start_after")
            reply, receipt = await self._core.read(request, self._session, **read_options)
            body = _wire.body(reply)
            return Page(items=tuple(items(body)), next_token=body.next_page_token, receipt=receipt)

        return AsyncPages(fetch, token_bytes(page_token, "page_token"), call, _wire.body(template).keyspace)

    @operation(WriteOptions)
    async def put(
        self,
        keyspace: str,
        key: Data,
        value: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        context: bytes | None = None,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Writes a register, which expires after `ttl` seconds.

        With `keep_ttl`, the value keeps the expiry of the value that it replaces. `ttl` then applies only if the row
        is absent.

        In a multi keyspace, the value replaces the siblings of the read whose etag is `context`. Without a context,
        it is added as a sibling.
        """
        row = _row(keyspace, key, sort, field)
        body = pb.PutRequest(**row, value=to_bytes(value), ttl_ms=_wire.ttl_ms(ttl), context=_optional(context))
        body.keep_ttl = bool(keep_ttl)
        return await self._write(pb.PipeRequest(put=body), Effect.IDEMPOTENT, options)

    @operation(WriteOptions)
    async def delete(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        context: bytes = OMITTED,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Deletes a register, siblings, or the observed increments of a counter. An absent row is not an error."""
        body = pb.DeleteRequest(**_row(keyspace, key, sort, field), context=_filters.encode_exact(context))
        return await self._write(pb.PipeRequest(delete=body), Effect.IDEMPOTENT, options)

    @operation(WriteOptions)
    async def touch(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        ttl: Duration | None = None,
        **options: Unpack[WriteOptions],
    ) -> TouchResult:
        """Keeps a register alive for at least `ttl` seconds from now, or else for the keyspace's time to live.

        It never restores a deleted row, and never overrides a put or a delete. An absent row is not an error.
        """
        request = pb.PipeRequest(touch=pb.TouchRequest(**_row(keyspace, key, sort, field), ttl_ms=_wire.ttl_ms(ttl)))
        reply, receipt = await self._core.write(request, self._session, Effect.IDEMPOTENT, None, **options)
        return TouchResult(found=reply.touch.found, expires_at=_wire.time(reply.touch.expires_at_ms), receipt=receipt)

    # `repeat` passes this check, so that the method can explain why it does not take one.
    @operation(WriteOptions)
    async def clear(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = OMITTED,
        field: Field = OMITTED,
        **options: Unpack[ClearOptions],
    ) -> ClearResult:
        """Deletes all rows of a partition key. With `sort`, deletes one set or map, and with `field`, one set field.

        The deletion is not atomic, and concurrent additions survive. The timeout applies to each request. After an
        error with `applied == "maybe"`, some rows may be deleted: call `clear` again.
        """
        if "repeat" in options:
            raise invalid("`clear` has no request ID: call it again without `repeat`", "repeat")
        body = pb.ClearRequest(
            keyspace=keyspace,
            key=_filters.required_key(key),
            sort=_filters.encode_exact(sort),
            field=_wire.encode_field(field),
        )
        deleted = 0
        while True:
            request = pb.PipeRequest(clear=body)
            try:
                reply, receipt = await self._core.write(request, self._session, Effect.CLEAR, None, **options)
            except HansaError as error:
                if deleted == 0:
                    raise
                message = f"{deleted} rows were deleted before a request failed, so call `clear` again: {error.message}"
                raise IndeterminateError(error.reason, message, "maybe") from error
            deleted += reply.clear.deleted
            body.page_token = reply.clear.next_page_token
            if not body.page_token:
                return ClearResult(deleted=deleted, receipt=receipt)

    @operation(WriteOptions)
    async def cas(
        self,
        keyspace: str,
        key: Data,
        value: Data | None,
        *,
        if_absent: bool = False,
        if_etag: bytes | None = None,
        if_value: Data | None = None,
        sort: Data = b"",
        field: Field | None = None,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Compare-and-set: writes a register, or deletes it if `value` is None.

        Pass exactly one condition. If it does not hold, the call raises ConflictError with the `current` row.
        The default level is strong. A regional keyspace requires `level="regional"`.
        """
        if [bool(if_absent), if_etag is not None, if_value is not None].count(True) != 1:
            raise invalid("a compare-and-set needs one condition: pass `if_absent`, `if_etag` or `if_value`")
        body = pb.CompareAndSetRequest(
            **_row(keyspace, key, sort, field),
            value=_optional(value),
            expect_etag=_optional(if_etag),
            expect_value=_optional(if_value),
            ttl_ms=_wire.ttl_ms(ttl),
            keep_ttl=bool(keep_ttl),
        )
        if if_absent:
            body.expect_absent = True
        return await self._write(pb.PipeRequest(compare_and_set=body), Effect.ONCE, options, "strong")

    @operation(WriteOptions)
    async def increment(
        self,
        keyspace: str,
        key: Data,
        by: int = 1,
        *,
        sort: Data = b"",
        field: Field | None = None,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Adds `by`, which may be negative, to a counter or quota.

        After an error with `applied == "maybe"`, a new call may count twice. Pass `repeat=error.unfinished` instead.
        """
        body = pb.UpdateRequest(**_row(keyspace, key, sort, field), increment=by)
        return await self._write(pb.PipeRequest(update=body), Effect.ONCE, options)

    @operation(WriteOptions)
    async def add(
        self,
        keyspace: str,
        key: Data,
        element: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Adds an element to a set, or counts it in a distinct keyspace."""
        body = pb.UpdateRequest(**_row(keyspace, key, sort, field), add=to_bytes(element))
        return await self._write(pb.PipeRequest(update=body), Effect.IDEMPOTENT, options)

    @operation(WriteOptions)
    async def remove(
        self,
        keyspace: str,
        key: Data,
        element: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Removes an element from a set. A concurrent add of the same element wins."""
        body = pb.UpdateRequest(**_row(keyspace, key, sort, field), remove=to_bytes(element))
        return await self._write(pb.PipeRequest(update=body), Effect.IDEMPOTENT, options)

    @operation(WriteOptions)
    async def turn(
        self, keyspace: str, key: Data, on: bool, *, field: Field, sort: Data = b"", **options: Unpack[WriteOptions]
    ) -> WriteResult:
        """Turns a flag in a map on or off. If both happen concurrently, the flag stays on."""
        body = pb.UpdateRequest(**_row(keyspace, key, sort, field), turn=on)
        return await self._write(pb.PipeRequest(update=body), Effect.IDEMPOTENT, options)

    @operation(WriteOptions)
    async def atomic(
        self,
        keyspace: str,
        key: Data,
        changes: Atomic,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Changes several rows of one partition key. Either all changes are applied or none.

        A write with conditions runs at level strong, and raises ConflictError if a condition does not hold.
        """
        request = pb.PipeRequest(atomic=changes._request)
        body = request.atomic
        body.keyspace, body.key, body.ttl_ms = keyspace, to_bytes(key), _wire.ttl_ms(ttl)
        body.keep_ttl = bool(keep_ttl)
        if body.conditions or body.HasField("expect_etag"):
            return await self._write(request, Effect.ONCE, options, "strong")
        counts = any(it.HasField("increment") for it in body.changes)
        return await self._write(request, Effect.ONCE if counts else Effect.IDEMPOTENT, options)

    @operation(WriteOptions)
    async def batch_write(
        self,
        keyspace: str,
        items: Iterable[BatchItem],
        *,
        raise_on_failure: bool = True,
        **options: Unpack[WriteOptions],
    ) -> BatchWriteResult:
        """Makes 1 to 1000 independent writes. The batch is not atomic.

        If any item fails, also on its condition, the call raises BatchWriteError with the result of each item. With
        `raise_on_failure=False`, it returns those results instead, and you must check `failures`.

        The items must total less than 4 MiB, and must change different rows unless they are increments. If any item has
        a condition, the default level is strong. The client retries the call, but does not retry failed items.

        With `repeat`, pass the same items in the same order.
        """
        listed = list(items)
        check_types("batch_write", inspect.unwrap(AsyncOperations.batch_write), {"items": listed})
        result = await _batch.send(self._core, self._session, keyspace, listed, options)
        if result.failures and raise_on_failure:
            raise _batch.to_error(result)
        return result

    @checked
    def transact(self) -> AsyncTransact:
        """Returns the builder of a transaction, which reads, checks and writes up to 100 registers, all or nothing."""
        return AsyncTransact(self._core, self._session)

    @checked
    async def transaction(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        level: TransactionLevel | None = None,
        timeout: Duration | None = None,
        traceparent: str = "",
    ) -> T:
        """Runs `function(tx)` as a transaction, and returns its result. If it raises an exception, nothing is written.

        The function runs again if a row that it read has changed, so it must not have other effects. If the timeout
        passes first, the error is `CONTENDED`. After an error with `applied == "maybe"`, its last run may have committed.

        An AsyncClient cancels the function when the timeout passes. A Client cannot interrupt the function, but does not
        commit its writes after the timeout.

        In a session, the function sees the session's writes. If they are in a region that is down, or do not arrive
        within half of the remaining time, it reads without them. Its reads are still checked. The transaction can then
        commit in strong-only keyspaces, and fails with `SESSION_UNAVAILABLE` in others.

        The default level is strong. Regional keyspaces require `level="regional"`, which also applies to the reads.
        """
        runs = Runs(self._core, self._session, level, timeout, traceparent)
        while True:
            try:
                with runs.run() as transaction:
                    pending = function(transaction)
                    if not inspect.isawaitable(pending):
                        raise TypeError("transaction(): an AsyncClient needs an `async def` function")
                    result: T = await runs.wait(pending)
                    if inspect.iscoroutine(result):
                        result.close()
                        raise TypeError("transaction(): `function` returned a coroutine that has not run: await it")
            except Exception:
                if await runs.finish(with_writes=False):
                    raise
            else:
                if await runs.finish(with_writes=True):
                    return result

    async def _write(
        self, request: pb.PipeRequest, effect: Effect, options: WriteOptions, default_level: WriteLevel | None = None
    ) -> WriteResult:
        reply, receipt = await self._core.write(request, self._session, effect, default_level, **options)
        total = reply.update.total if reply.update.HasField("total") else None
        body = _wire.body(reply)
        return WriteResult(etag=body.etag, total=total, fence=body.header.fence or None, receipt=receipt)
