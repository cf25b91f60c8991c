"""The arguments that narrow a call. Only omitting one covers everything, so a missing value is an error.

The protocol reads an empty filter as no filter. Such a value must therefore never be sent.
"""

from __future__ import annotations

from collections.abc import Mapping

from ._errors import InvalidError, invalid
from ._signatures import OMITTED
from ._types import Data, to_bytes

BOUNDS = ("gte", "gt", "lte", "lt")

# The effect of omitting each filter.
_WITHOUT = {
    **dict.fromkeys(("key", "key_prefix"), "cover every partition key"),
    **dict.fromkeys(("sort", "sort_prefix"), "cover every sort key"),
    **dict.fromkeys(("field", "fields"), "cover every field"),
    **dict.fromkeys(("order", "prefix"), "cover every value of that field"),
    **dict.fromkeys(BOUNDS, "leave that end of the range open"),
    "context": "delete all siblings",
    "keyspace": "cover every keyspace",
    "match": "list every indexed row",
}


def missing(name: str, state: str = "empty") -> InvalidError:
    return invalid(f"`{name}` is {state}: pass a value, or omit `{name}` to {_WITHOUT[name]}", name)


def reject_none(given: Mapping[str, object], filters: frozenset[str]) -> None:
    for name, value in given.items():
        if value is None and name in filters:
            raise missing(name, "None")


def encode(value: Data, name: str) -> bytes:
    """Encodes a filter whose empty value would match everything."""
    if value is OMITTED:
        return b""
    if not (encoded := to_bytes(value)):
        raise missing(name)
    return encoded


def encode_exact(value: Data) -> bytes | None:
    """Encodes a filter whose empty value is narrow, such as the sort key of the row without one."""
    return None if value is OMITTED else to_bytes(value)


def required_key(key: Data | None) -> bytes:
    if key is None or not (encoded := to_bytes(key)):
        raise invalid("`key` is missing or empty: pass a partition key of 1 to 4096 bytes", "key")
    return encoded
