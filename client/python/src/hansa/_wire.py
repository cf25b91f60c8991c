"""Converts between the public types and protobuf messages."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, cast, get_args

from . import _errors, _filters
from ._errors import HansaError, InternalError, invalid
from ._signatures import OMITTED
from ._types import (
    Change,
    ConsumerSlice,
    ConsumerStatus,
    Duration,
    FailedItem,
    Field,
    FieldType,
    Lookup,
    RangeOptions,
    ReadLevel,
    ReadOptions,
    Receipt,
    RequestId,
    Row,
    Start,
    StreamLevel,
    Wish,
    to_bytes,
    to_seconds,
)
from .generated import kv_pb2 as pb

# The largest request that the client sends. A much larger one would end the stream, and with it all other calls.
MESSAGE_BYTES_MAX = 4 << 20

_UNIX_EPOCH = datetime.fromtimestamp(0, UTC)
_LEVELS: dict[ReadLevel | StreamLevel, pb.Level] = {
    "eventual": pb.LEVEL_EVENTUAL,
    "session": pb.LEVEL_SESSION,
    "regional": pb.LEVEL_REGIONAL,
    "strong": pb.LEVEL_STRONG,
    "bounded": pb.LEVEL_BOUNDED,
    "stable": pb.LEVEL_STABLE,
}
_LEVEL_NAMES = {number: name for name, number in _LEVELS.items()}
_PATHS = {number: name.removeprefix("PATH_").lower() for name, number in pb.Path.items() if number}
_CHANGE_KINDS: dict[int, Any] = {
    pb.CHANGE_KIND_PUT: "put",
    pb.CHANGE_KIND_DELETE: "delete",
    pb.CHANGE_KIND_END: "end",
    pb.CHANGE_KIND_ROW: "row",
}


def body_name(message: pb.PipeRequest | pb.PipeReply) -> str:
    return message.WhichOneof("body") or ""


def body(message: pb.PipeRequest | pb.PipeReply) -> Any:
    name = body_name(message)
    return getattr(message, name) if name else None


def milliseconds(duration: Duration | None, name: str, limit: int = 2**32) -> int:
    """Converts a duration. Only None becomes 0, which selects the server's default."""
    if duration is None:
        return 0
    seconds = to_seconds(duration)
    if not 0 <= seconds * 1000 < limit - 1:
        raise invalid(f"`{name}` is negative or too large: pass seconds or a timedelta", name)
    return max(1, round(seconds * 1000))


def ttl_ms(ttl: Duration | None) -> int:
    if ttl is not None and to_seconds(ttl) < 1:
        raise invalid("`ttl` must be at least 1 s", "ttl")
    return milliseconds(ttl, "ttl", 2**64)


def encode_level(level: ReadLevel | StreamLevel | None) -> pb.Level:
    if level is None:
        return pb.LEVEL_UNSPECIFIED
    if level not in _LEVELS:
        raise invalid(f"`{level}` is not a consistency level: use one of {', '.join(_LEVELS)}", "level")
    return _LEVELS[level]


def encode_wishes(wishes: Sequence[Wish]) -> list[pb.Wish]:
    return [
        pb.Wish(
            level=encode_level(wish.level),
            max_staleness_ms=milliseconds(wish.max_staleness, "max_staleness"),
            within_ms=milliseconds(wish.within, "within"),
        )
        for wish in wishes
    ]


def encode_field(field: Field | None) -> pb.Field | None:
    if field is None or field is OMITTED:
        return None
    if field.type not in get_args(FieldType):
        raise invalid(f"`{field.type}` is not a field type: use register, counter, set or flag", "field")
    return pb.Field(**{field.type: field.name})


def field_options(fields: Iterable[str]) -> pb.RequestOptions:
    """Returns the options that limit a read to `fields`."""
    if fields is OMITTED:
        return pb.RequestOptions()
    # A string is an iterable of letters.
    names = None if isinstance(fields, str) else list(fields)
    if names is None or not all(isinstance(it, str) for it in names):
        raise invalid('`fields` must be a list of strings, such as ["town"]', "fields")
    if not names:
        raise _filters.missing("fields")
    return pb.RequestOptions(fields=names)


def split_range(options: RangeOptions, select: pb.RangeSelect) -> tuple[pb.Range | None, ReadOptions]:
    """Separates the range from the other options. An empty range is None."""
    rest: dict[str, Any] = dict(options)
    bounds = {name: to_bytes(rest.pop(name)) for name in _filters.BOUNDS if name in rest}
    # An empty upper bound narrows the range.
    for lower in ("gte", "gt"):
        if bounds.get(lower) == b"":
            raise _filters.missing(lower)
    for inclusive, exclusive in (("gte", "gt"), ("lte", "lt")):
        if inclusive in bounds and exclusive in bounds:
            raise invalid(f"both `{inclusive}` and `{exclusive}` are set: pass only one of them", exclusive)
    limit = rest.pop("limit", None)
    # The protocol would read 0 as no limit.
    if limit is not None and limit < 1:
        raise invalid("`limit` must be at least 1: omit it to read all rows", "limit")
    message = pb.Range(**bounds, descending=rest.pop("descending", False), limit=limit, select=select)
    return message if message.ByteSize() else None, cast(ReadOptions, rest)


def set_slice(request: pb.ScanRequest, index: int, count: int) -> None:
    # The protocol would read a count of 0 as all shards.
    if not 0 <= index < count:
        raise invalid("`slice` is invalid: pass `(index, count)` with an index from 0 to `count - 1`", "slice")
    if count > 1:
        request.slice, request.slices = index, count


def set_start(request: pb.ChangesRequest | pb.ConsumersRequest, start: Start) -> None:
    if isinstance(start, datetime):
        request.time_ms = max(0, math.floor(start.timestamp() * 1000))
    elif start == "rows":
        request.rows = True
    elif start != "now":
        raise invalid('`start` is invalid: pass "now", "rows" or a datetime', "start")


def header(reply: pb.PipeReply) -> pb.ReplyHeader:
    """Returns the header of a reply. For a handshake or an error, returns the same facts as a header."""
    match body_name(reply):
        case "hello":
            return pb.ReplyHeader(server_hlc=reply.hello.server_hlc, epoch=reply.hello.epoch)
        case "error":
            return pb.ReplyHeader(server_hlc=reply.error.server_hlc, session_token=reply.error.session_token)
        case "" | "indexes":
            return pb.ReplyHeader()
        case _:
            found: pb.ReplyHeader = body(reply).header
            return found


def error(message: pb.Error, *, is_read: bool) -> HansaError:
    """Converts a node's error. A write's outcome is unknown unless the node states that nothing was applied."""
    text = message.message
    if message.field not in text:
        text = f"{text} (field `{message.field}`)"
    is_known = is_read or message.applied == pb.APPLIED_NO
    result = _errors.from_status(message.code, message.reason, text, "no" if is_known else "maybe")
    result.field = message.field
    result.etag = message.etag
    result.current = lookup(message.current) if message.HasField("current") else None
    result.failed_items = tuple(
        FailedItem(index=it.index, reason=it.reason, current=lookup(it.current) if it.HasField("current") else None)
        for it in message.failed_items
    )
    result.regions = tuple(message.regions)
    result.restored_to = time(message.restored_to_ms)
    result.retry_after = message.retry_after_ms / 1000 or None
    return result


def bad_reply(applied: _errors.Applied = "no") -> HansaError:
    message = "the server's reply does not match the request: report this bug with the client and server versions"
    return InternalError("BAD_REPLY", message, applied)


def time(unix_ms: int) -> datetime | None:
    return _UNIX_EPOCH + timedelta(milliseconds=unix_ms) if unix_ms else None


def receipt(message: pb.ReplyHeader, attempts: int, elapsed: float, request_id: RequestId | None) -> Receipt:
    served = message.receipt
    return Receipt(
        level=_LEVEL_NAMES.get(message.level),
        staleness=served.staleness_ms / 1000 if served.HasField("staleness_ms") else None,
        served_by=served.served_by,
        served_in=served.served_in,
        replicas=tuple(served.replicas),
        regions=tuple(served.regions),
        durable_regions=tuple(served.durable_regions),
        wan_round_trips=served.wan_round_trips,
        path=_PATHS.get(served.path),
        absorbed=served.absorbed,
        merged=served.merged,
        forwarded_to=served.forwarded_to or None,
        wish=served.wish if served.HasField("wish") else None,
        missed_wishes=tuple(served.missed_wishes),
        epoch=message.epoch,
        attempts=attempts,
        elapsed=elapsed,
        request_id=request_id,
        projection=tuple(served.projection.fields) if served.HasField("projection") else None,
    )


def content(message: pb.GetReply | pb.BatchRow | pb.ScanRow | pb.Change) -> dict[str, Any]:
    """Returns the fields of a `Content`."""
    kind = message.WhichOneof("content")
    return {
        "value": message.value if kind == "value" else None,
        "total": message.total if kind == "total" else None,
        "siblings": tuple(message.siblings.values),
        "etag": message.etag,
        "expires_at": time(message.expires_at_ms),
    }


def _position(message: pb.ScanRow | pb.Change) -> dict[str, Any]:
    field_type: Any = message.field.WhichOneof("of")
    return {
        "key": message.key,
        "sort": message.sort,
        "element": message.element if message.HasField("element") else None,
        "field": Field(field_type, getattr(message.field, field_type)) if field_type else None,
    }


def lookup(message: pb.BatchRow) -> Lookup:
    return Lookup(found=message.found, fence=message.fence or None, **content(message))


def row(message: pb.ScanRow) -> Row:
    return Row(withheld=message.withheld, **_position(message), **content(message))


def change(message: pb.Change) -> Change:
    if message.kind not in _CHANGE_KINDS:
        raise bad_reply()
    return Change(
        kind=_CHANGE_KINDS[message.kind],
        bundle={it.sort: it.value for it in message.bundle.registers} if message.HasField("bundle") else None,
        current=message.current,
        withheld=message.withheld,
        hlc=message.hlc,
        region=message.region,
        transaction_id=message.transaction_id or None,
        **_position(message),
        **content(message),
    )


def consumer_status(message: pb.ConsumerStatus) -> ConsumerStatus:
    spec = message.spec
    slices = tuple(
        ConsumerSlice(
            node=it.node or None,
            lag=it.lag_ms / 1000,
            failing=it.failing,
            dead=it.dead,
            trouble=it.trouble or None,
            late=it.late,
        )
        for it in message.slices
    )
    return ConsumerStatus(
        name=message.name,
        keyspace=spec.keyspace,
        key_prefix=spec.key_prefix,
        without_parts=spec.without_parts,
        current_only=spec.current_only,
        writers_only=spec.writers_only,
        level=_LEVEL_NAMES.get(spec.level),
        tries=spec.tries,
        dead_letters=spec.dead_letters or None,
        slices=slices,
    )
