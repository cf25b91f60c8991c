"""Iterators over results that arrive in pages."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Generic, Self, TypeVar

from ._errors import naming
from ._tasks import Turns
from ._types import Page

T = TypeVar("T")


class AsyncPages(Generic[T]):
    """An iterator over pages. After an error or a cancellation, the next call requests the same page again."""

    def __init__(self, fetch: Callable[[bytes], Awaitable[Page[T]]], token: bytes, call: str, keyspace: str) -> None:
        self._call, self._keyspace = call, keyspace
        self._fetch = fetch
        self._token: bytes | None = token
        self._turns = Turns()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Page[T]:
        async with self._turns.take():
            if self._token is None:
                raise StopAsyncIteration
            with naming(self._call, self._keyspace):
                page = await self._fetch(self._token)
            self._token = page.next_token or None
            return page


class AsyncItems(Generic[T]):
    """An iterator over the items of all pages. It can continue after an error or a cancellation."""

    def __init__(self, pages: AsyncPages[T], count: Callable[[], Awaitable[int]]) -> None:
        self._pages = pages
        self._count = count
        self._items: deque[T] = deque()

    def pages(self) -> AsyncPages[T]:
        """Returns an iterator over the pages that have not been fetched yet, with their receipts and tokens."""
        return self._pages

    async def count(self) -> int:
        """Counts all items of the query, whatever the iterator's position is. The timeout applies to each request."""
        return await self._count()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._items:
            self._items.extend((await anext(self._pages)).items)
        return self._items.popleft()
