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
    if request.HasField("query_index") and not request.query_index.HasField("start_after"):
        # Only the nodes know which parts an index covers, so any region that serves a part may get the query.
        keyspace = request.query_index.keyspace
        homes = [it for it in hello.homes if it.keyspace == keyspace]
        if all(it.prefix for it in homes) or not all(it.regions for it in homes):
            return None
        return _check(hello, keyspace, dict.fromkeys(region for it in homes for region in it.regions))
    for keyspace, key in _rows(hello, request):
        homes = [it for it in hello.homes if it.keyspace == keyspace]
        home = max((it for it in homes if key.startswith(it.prefix)), key=lambda it: len(it.prefix), default=None)
        if home is not None and (error := _check(hello, keyspace, home.regions)):
            return error
    return None


def _check(hello: pb.Hello, keyspace: str, regions: Collection[str]) -> HansaError | None:
    if not regions or hello.region in regions:
        return None
    message = f"these keys of `{keyspace}` are served only in {', '.join(regions)}: connect to a node there"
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
        case "query_index":
            return [request.query_index.start_after.key]
        case "scan" if request.scan.HasField("start_after"):
            return [it for it in (request.scan.key, request.scan.start_after.key) if it]
        case "scan" if not request.scan.key:
            prefix = request.scan.key_prefix
            # Only the nodes know which part a later page belongs to.
            spans_parts = any(it.prefix != prefix and it.prefix.startswith(prefix) for it in homes)
            return [] if request.scan.page_token and spans_parts else [prefix]
        case _:
            return [_wire.body(request).key]
