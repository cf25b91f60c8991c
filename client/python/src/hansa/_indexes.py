"""Converts the arguments and results of the index calls."""

from __future__ import annotations

import operator
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Any, SupportsIndex

from . import _filters
from ._errors import invalid
from ._signatures import OMITTED
from ._types import IndexField, IndexInfo, IndexNode, IndexValue, IndexVerification, StartAfter, to_bytes
from .generated import kv_pb2 as pb

_SAMPLES_MAX = 10


def encode_value(value: object, name: str) -> bytes:
    """Encodes a number as decimal text. A float gets the digits that `json.dumps` writes."""
    if isinstance(value, str | bytes | bytearray | memoryview):
        return to_bytes(value)
    if isinstance(value, float):
        number = Decimal(float.__repr__(value))
    elif isinstance(value, Decimal):
        number = value
    elif isinstance(value, SupportsIndex) and not isinstance(value, bool):
        number = Decimal(operator.index(value))
    else:
        raise TypeError(f"a value in `{name}` must be bytes, str, int, float or Decimal, not {type(value).__name__}")
    if not number.is_finite():
        raise invalid(f"a value in `{name}` is NaN or infinite: pass a finite number", name)
    return str(number).encode()


def encode_values(values: IndexValue | Sequence[IndexValue], name: str) -> list[bytes]:
    """Encodes a list of values. Anything else, including a string, is one value."""
    if isinstance(values, str | bytes | bytearray | memoryview) or not isinstance(values, Sequence):
        return [encode_value(values, name)]
    return [encode_value(it, name) for it in values]


def encode_filter(values: IndexValue | Sequence[IndexValue], name: str) -> list[bytes]:
    """Encodes the values that a query requires. An empty string is a value, but an empty list would match all rows."""
    if values is OMITTED:
        return []
    if not (encoded := encode_values(values, name)):
        raise _filters.missing(name)
    return encoded


def encode_start(start: StartAfter | None) -> pb.StartAfter | None:
    if start is None:
        return None
    if not (key := to_bytes(start.key)):
        raise invalid("the key of `start_after` is empty: pass the partition key of a row", "start_after")
    return pb.StartAfter(key=key, sort=to_bytes(start.sort), order=encode_values(start.order, "start_after.order"))


def encode_fields(fields: Sequence[IndexField], name: str) -> list[pb.IndexField]:
    # A set has no order, and the order of the fields is part of the definition.
    if not isinstance(fields, list | tuple):
        raise TypeError(f"create_index(): `{name}` must be a list of IndexField, not {type(fields).__name__}")
    return [pb.IndexField(source=it.source, type=it.type) for it in fields]


def info(message: pb.IndexInfo) -> IndexInfo:
    def fields(messages: Iterable[Any]) -> tuple[IndexField, ...]:
        return tuple(IndexField(it.source, it.type) for it in messages)

    spec = message.spec
    nodes = tuple(
        IndexNode(
            node=it.node,
            region=it.region,
            shards=it.shards,
            complete_shards=it.complete_shards,
            backfilled_rows=it.backfilled_rows,
            error=it.error or None,
        )
        for it in message.nodes
    )
    return IndexInfo(
        keyspace=message.keyspace,
        name=message.name,
        match=fields(spec.match),
        order=fields(spec.order),
        key_prefix=spec.key_prefix,
        map_field=spec.map_field if spec.HasField("map_field") else None,
        order_unencrypted=spec.order_unencrypted,
        unique=spec.unique,
        require_json=spec.require_json,
        require_types=spec.require_types,
        ready=message.ready,
        checking=message.checking,
        waiting_for=tuple(message.waiting_for),
        checked_rows=message.checked_rows,
        duplicates=message.duplicates,
        nodes=nodes,
    )


def add_page(total: IndexVerification | None, page: pb.IndexVerification) -> IndexVerification:
    """Adds one page of a node's verification to its earlier pages."""

    def samples(cause: str) -> tuple[tuple[bytes, bytes], ...]:
        found = zip(getattr(page, f"{cause}_keys"), getattr(page, f"{cause}_sorts"), strict=False)
        return (*getattr(total, f"{cause}_rows", ()), *found)[:_SAMPLES_MAX]

    names = ("rows", "missing", "entries", "stale", "duplicates", "invalid_json", "wrong_type")
    return IndexVerification(
        node=page.node,
        region=page.region,
        error=(total.error if total else None) or page.error or None,
        invalid_json_rows=samples("invalid_json"),
        wrong_type_rows=samples("wrong_type"),
        **{it: getattr(page, it) + getattr(total, it, 0) for it in names},
    )
