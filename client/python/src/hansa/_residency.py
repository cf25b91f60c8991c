"""Keeps the client from sending a request to a region that may not have its rows.

A node there would reject the request, but the key and value would already have left the allowed regions. Each node's
handshake lists the regions that may serve each restricted keyspace or key prefix.
"""

from __future__ import annotations

from collections.abc import Collection

from . import _wire
from ._errors import DeniedError, HansaError
from .generated import kv_pb2 as pb


def violation(hello: pb.Hello, request: pb.PipeRequest) -> HansaError | None:
    """Returns the error if the request may not go to the node that sent this handshake."""
    if not hello.homes or _wire.body_name(request) in ("consumers", "indexes"):
        return None
    if request.HasField("query_index"):
        return _of_index_query(hello, request.query_index)
    if request.HasField("batch_write"):
        return _of_batch_write(hello, request.batch_write)
    for keyspace, key in _rows(hello, request):
        if error := _of_key(hello, keyspace, key):
            return error
    return None


def _of_batch_write(hello: pb.Hello, batch: pb.BatchWriteRequest) -> HansaError | None:
    homes = [regions for it in batch.items if (regions := _home_regions(hello, batch.keyspace, it.key))]
    if all(hello.region in it for it in homes):
        return None
    if common := [region for region in homes[0] if all(region in it for it in homes)]:
        return _served_elsewhere(batch.keyspace, common)
    return _denied("no region may serve all keys of the batch: send a separate batch for each region's keys", ())


def _of_index_query(hello: pb.Hello, query: pb.QueryIndexRequest) -> HansaError | None:
    """The client does not know which fields of an index are the partition key, so it treats every value as one."""
    keyspace, start = query.keyspace, query.start_after
    bounds = query.range.gte, query.range.gt, query.range.lte, query.range.lt
    values = [it for it in (*query.match, *query.order, query.prefix, *bounds, start.key, *start.order) if it]
    if not values:
        # Only the nodes know which parts an index covers, so any region that serves a part may get the query.
        serves_a_part = any(it.keyspace == keyspace and _allows(hello, it.regions) for it in hello.homes)
        return None if serves_a_part else _of_key(hello, keyspace, b"")
    for value in values:
        if not _allows(hello, regions := _home_regions(hello, keyspace, value)):
            problem = f"a value of this query could be a key of `{keyspace}` that must stay in {', '.join(regions)}"
            fix = "connect to a node there, and query the parts of other regions by their own names"
            return _denied(f"{problem}: {fix}", regions)
    return None


def _of_key(hello: pb.Hello, keyspace: str, key: bytes) -> HansaError | None:
    if _allows(hello, regions := _home_regions(hello, keyspace, key)):
        return None
    return _served_elsewhere(keyspace, regions)


def _served_elsewhere(keyspace: str, regions: Collection[str]) -> HansaError:
    message = f"these keys of `{keyspace}` are served only in {', '.join(regions)}: connect to a node there"
    return _denied(message, regions)


def _home_regions(hello: pb.Hello, keyspace: str, key: bytes) -> Collection[str]:
    """Returns the regions that may serve a key, or no regions if the key is not restricted."""
    homes = (it for it in hello.homes if it.keyspace == keyspace and key.startswith(it.prefix))
    return max(homes, key=lambda it: len(it.prefix), default=pb.Home()).regions


def _allows(hello: pb.Hello, regions: Collection[str]) -> bool:
    return not regions or hello.region in regions


def _denied(message: str, regions: Collection[str]) -> HansaError:
    error = DeniedError("RESIDENCY", message)
    error.regions = tuple(regions)
    return error


def _rows(hello: pb.Hello, request: pb.PipeRequest) -> list[tuple[str, bytes]]:
    if request.HasField("transact"):
        return [(it.keyspace, it.key) for it in request.transact.items]
    keyspace = _wire.body(request).keyspace
    return [(keyspace, key) for key in _keys(request, [it for it in hello.homes if it.keyspace == keyspace])]


def _keys(request: pb.PipeRequest, homes: list[pb.Home]) -> list[bytes]:
    """Returns the partition keys or prefixes that the request names."""
    match _wire.body_name(request):
        case "batch_get":
            return [it.key for it in request.batch_get.keys]
        case "changes":
            return [request.changes.key or request.changes.key_prefix]
        case "pull" | "ack":
            return [b""]
        case "overlap":
            return [request.overlap.key, request.overlap.other_key]
        case "scan" if request.scan.HasField("start_after"):
            start, prefix = request.scan.start_after.key, request.scan.key_prefix
            return [it for it in (start, request.scan.key, b"" if start.startswith(prefix) else prefix) if it]
        case "scan" if not request.scan.key:
            prefix = request.scan.key_prefix
            # Only the nodes know which part a later page belongs to.
            spans_parts = any(it.prefix != prefix and it.prefix.startswith(prefix) for it in homes)
            return [] if request.scan.page_token and spans_parts else [prefix]
        case _:
            return [_wire.body(request).key]
