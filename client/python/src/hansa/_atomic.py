"""The builder of an atomic write."""

from __future__ import annotations

from typing import Self

from ._signatures import checked
from ._types import Data, to_bytes
from .generated import kv_pb2 as pb


class Atomic:
    """Up to 100 changes to the rows of one partition key. Each change names its row by its sort key.

    Conditions are available only in a bundle keyspace.
    """

    def __init__(self) -> None:
        self._request = pb.AtomicRequest()

    @checked
    def put(self, sort: Data, value: Data) -> Self:
        """Writes a register."""
        self._request.changes.add(sort=to_bytes(sort), put=to_bytes(value))
        return self

    @checked
    def delete(self, sort: Data) -> Self:
        """Deletes a register or counter."""
        self._request.changes.add(sort=to_bytes(sort), delete=True)
        return self

    @checked
    def increment(self, sort: Data, by: int = 1) -> Self:
        """Adds to a counter or quota."""
        self._request.changes.add(sort=to_bytes(sort), increment=by)
        return self

    @checked
    def add(self, sort: Data, element: Data) -> Self:
        """Adds an element to a set."""
        self._request.changes.add(sort=to_bytes(sort), add=to_bytes(element))
        return self

    @checked
    def remove(self, sort: Data, element: Data) -> Self:
        """Removes an element from a set."""
        self._request.changes.add(sort=to_bytes(sort), remove=to_bytes(element))
        return self

    @checked
    def if_absent(self, sort: Data) -> Self:
        """Requires that a register is absent."""
        self._request.conditions.add(sort=to_bytes(sort), absent=True)
        return self

    @checked
    def if_value(self, sort: Data, value: Data) -> Self:
        """Requires that a register holds this value."""
        self._request.conditions.add(sort=to_bytes(sort), value=to_bytes(value))
        return self

    @checked
    def if_etag(self, etag: bytes) -> Self:
        """Requires that the whole bundle has this version."""
        self._request.expect_etag = to_bytes(etag)
        return self
