"""The reads and writes that a client and a session have in common."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Unpack

from . import _wire
from ._atomic import Atomic
from ._core import Core
from ._errors import invalid
from ._pages import AsyncItems, AsyncPages
from ._retry import Effect
from ._session_state import SessionState
from ._types import (
    BatchResult,
    ContainsResult,
    Data,
    Field,
    GetResult,
    OverlapResult,
    Page,
    ReadOptions,
    Row,
    WriteLevel,
    WriteOptions,
    WriteResult,
    to_bytes,
)
from .generated import kv_pb2 as pb


def _row(keyspace: str, key: Data, sort: Data, field: Field | None) -> dict[str, Any]:
    """Returns the request fields that identify a row."""
    return {"keyspace": keyspace, "key": to_bytes(key), "sort": to_bytes(sort), "field": _wire.encode_field(field)}


def _optional(data: Data | None) -> bytes | None:
    return None if data is None else to_bytes(data)


def partition_key(key: Data | None) -> bytes:
    """Encodes an optional filter. The protocol would read an empty key as a request for the whole keyspace."""
    encoded = _optional(key)
    if encoded == b"":
        raise invalid("the partition key is empty: pass a key of 1 to 4096 bytes", "key")
    return encoded or b""


class AsyncOperations:
    """Reads and writes. A row is identified by `key`, an optional `sort` key and, in a map, a `field`."""

    def __init__(self, core: Core, session: SessionState | None) -> None:
        self._core = core
        self._session = session

    async def get(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        unless_etag: bytes = b"",
        **options: Unpack[ReadOptions],
    ) -> GetResult:
        """Reads one row. An absent row is not an error.

        If the row still has the version `unless_etag`, the result omits its contents and is marked `unchanged`.
        """
        body = pb.GetRequest(**_row(keyspace, key, sort, field), options=pb.RequestOptions(unless_etag=unless_etag))
        reply, receipt = await self._core.read(pb.PipeRequest(get=body), self._session, **options)
        row = reply.get
        unchanged = bool(unless_etag) and row.found and row.etag == unless_etag and not row.WhichOneof("content")
        return GetResult(found=row.found, unchanged=unchanged, receipt=receipt, **_wire.content(row))

    async def batch_get(
        self, keyspace: str, keys: Iterable[Data | tuple[Data, Data]], **options: Unpack[ReadOptions]
    ) -> BatchResult:
        """Reads 1 to 100 rows, each given as `key` or `(key, sort)`. The result is not a snapshot."""
        if isinstance(keys, str | bytes):
            raise TypeError("expected a list of keys, not a single key")
        body = pb.BatchGetRequest(keyspace=keyspace)
        for item in keys:
            key, sort = item if isinstance(item, tuple) else (item, b"")
            body.keys.add(key=to_bytes(key), sort=to_bytes(sort))
        reply, receipt = await self._core.read(pb.PipeRequest(batch_get=body), self._session, **options)
        if len(reply.batch_get.rows) != len(body.keys):
            raise _wire.bad_reply()
        return BatchResult(rows=tuple(map(_wire.lookup, reply.batch_get.rows)), receipt=receipt)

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

    async def overlap(
        self, keyspace: str, key: Data, other_key: Data, *, at_least: int = 0, **options: Unpack[ReadOptions]
    ) -> OverlapResult:
        """Counts the elements that two sets have in common. Fails with `TOO_FEW` below the allowed minimum."""
        body = pb.OverlapRequest(keyspace=keyspace, key=to_bytes(key), other_key=to_bytes(other_key), at_least=at_least)
        reply, receipt = await self._core.read(pb.PipeRequest(overlap=body), self._session, **options)
        return OverlapResult(common=reply.overlap.common, receipt=receipt)

    def scan(
        self,
        keyspace: str,
        key: Data | None = None,
        *,
        sort_prefix: Data = b"",
        key_prefix: Data = b"",
        page_size: int = 100,
        page_token: bytes = b"",
        **options: Unpack[ReadOptions],
    ) -> AsyncItems[Row]:
        """Iterates over the rows of one partition key in sort key order, or over a keyspace shard by shard.

        `sort_prefix` requires `key`, and `key_prefix` excludes it. The timeout applies to each page.
        """
        body = pb.ScanRequest(
            keyspace=keyspace,
            key=partition_key(key),
            sort_prefix=to_bytes(sort_prefix),
            key_prefix=to_bytes(key_prefix),
            page_size=page_size,
        )
        return self._scan(body, page_token, options)

    def fields(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        page_size: int = 100,
        page_token: bytes = b"",
        **options: Unpack[ReadOptions],
    ) -> AsyncItems[Row]:
        """Iterates over the fields of one map. A set field has one row for each element."""
        body = pb.ScanRequest(
            keyspace=keyspace, key=to_bytes(key), sort_prefix=to_bytes(sort), whole_sort=True, page_size=page_size
        )
        return self._scan(body, page_token, options)

    def _scan(self, body: pb.ScanRequest, page_token: bytes, options: ReadOptions) -> AsyncItems[Row]:
        async def fetch(token: bytes) -> Page[Row]:
            body.page_token = token
            reply, receipt = await self._core.read(pb.PipeRequest(scan=body), self._session, **options)
            # Nodes of version 0.1.0 ignore the key prefix.
            rows = tuple(_wire.row(it) for it in reply.scan.rows if it.key.startswith(body.key_prefix))
            return Page(items=rows, next_token=reply.scan.next_page_token, receipt=receipt)

        return AsyncItems(AsyncPages(fetch, page_token))

    def members(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        page_size: int = 100,
        page_token: bytes = b"",
        **options: Unpack[ReadOptions],
    ) -> AsyncItems[bytes]:
        """Iterates over the elements of a set in byte order. The timeout applies to each page."""
        body = pb.MembersRequest(**_row(keyspace, key, sort, field), page_size=page_size)

        async def fetch(token: bytes) -> Page[bytes]:
            body.page_token = token
            reply, receipt = await self._core.read(pb.PipeRequest(members=body), self._session, **options)
            return Page(items=tuple(reply.members.elements), next_token=reply.members.next_page_token, receipt=receipt)

        return AsyncItems(AsyncPages(fetch, page_token))

    async def put(
        self,
        keyspace: str,
        key: Data,
        value: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        ttl: float | None = None,
        context: bytes | None = None,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Writes a register, which expires after `ttl` seconds.

        In a multi keyspace, the value replaces the siblings of the read whose etag is `context`. Without a context,
        it is added as a sibling.
        """
        row = _row(keyspace, key, sort, field)
        body = pb.PutRequest(**row, value=to_bytes(value), ttl_ms=_wire.ttl_ms(ttl), context=context)
        return await self._write(pb.PipeRequest(put=body), Effect.IDEMPOTENT, options)

    async def delete(
        self,
        keyspace: str,
        key: Data,
        *,
        sort: Data = b"",
        field: Field | None = None,
        context: bytes | None = None,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Deletes a register, siblings, or the observed increments of a counter. An absent row is not an error."""
        body = pb.DeleteRequest(**_row(keyspace, key, sort, field), context=context)
        return await self._write(pb.PipeRequest(delete=body), Effect.IDEMPOTENT, options)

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
        ttl: float | None = None,
        **options: Unpack[WriteOptions],
    ) -> WriteResult:
        """Compare-and-set at level strong: writes a register, or deletes it if `value` is None.

        Pass exactly one condition. If it does not hold, the call raises ConflictError.
        """
        if [bool(if_absent), if_etag is not None, if_value is not None].count(True) != 1:
            raise invalid("a compare-and-set needs one condition: pass `if_absent`, `if_etag` or `if_value`")
        body = pb.CompareAndSetRequest(
            **_row(keyspace, key, sort, field),
            value=_optional(value),
            expect_etag=if_etag,
            expect_value=_optional(if_value),
            ttl_ms=_wire.ttl_ms(ttl),
        )
        if if_absent:
            body.expect_absent = True
        return await self._write(pb.PipeRequest(compare_and_set=body), Effect.ONCE, options, "strong")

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

    async def turn(
        self, keyspace: str, key: Data, on: bool, *, field: Field, sort: Data = b"", **options: Unpack[WriteOptions]
    ) -> WriteResult:
        """Turns a flag in a map on or off. If both happen concurrently, the flag stays on."""
        body = pb.UpdateRequest(**_row(keyspace, key, sort, field), turn=on)
        return await self._write(pb.PipeRequest(update=body), Effect.IDEMPOTENT, options)

    async def atomic(
        self, keyspace: str, key: Data, changes: Atomic, *, ttl: float | None = None, **options: Unpack[WriteOptions]
    ) -> WriteResult:
        """Changes several rows of one partition key. Either all changes are applied or none.

        A write with conditions runs at level strong, and raises ConflictError if a condition does not hold.
        """
        request = pb.PipeRequest(atomic=changes._request)
        body = request.atomic
        body.keyspace, body.key, body.ttl_ms = keyspace, to_bytes(key), _wire.ttl_ms(ttl)
        if body.conditions or body.HasField("expect_etag"):
            return await self._write(request, Effect.ONCE, options, "strong")
        counts = any(it.HasField("increment") for it in body.changes)
        return await self._write(request, Effect.ONCE if counts else Effect.IDEMPOTENT, options)

    async def _write(
        self, request: pb.PipeRequest, effect: Effect, options: WriteOptions, default_level: WriteLevel | None = None
    ) -> WriteResult:
        reply, receipt = await self._core.write(request, self._session, effect, default_level, **options)
        total = reply.update.total if reply.update.HasField("total") else None
        return WriteResult(etag=_wire.body(reply).etag, total=total, receipt=receipt)
