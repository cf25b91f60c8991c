"""The blocking client. Each method runs the asyncio method of the same name in a `LoopThread`.

Only `transaction` and `run` have their own loops, because the application's function must not run in that thread.
"""

from __future__ import annotations

import functools
import os
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from ._async_client import AsyncClient, AsyncSession
from ._changes import AsyncChanges
from ._consumer import AsyncConsumer
from ._credentials import Certs
from ._dispatcher import Dispatcher, Event
from ._errors import HansaError, naming
from ._handlers import has_not_run, run_in_threads
from ._lock import AsyncLock
from ._loop_thread import LoopThread
from ._operations import AsyncOperations
from ._pages import AsyncItems
from ._signatures import checked
from ._transact import AsyncTransact, Builder
from ._transaction import AsyncTransaction, Runs
from ._types import ChangePage, Delivery, Duration, EndpointInfo, Page, TransactionLevel

P = ParamSpec("P")
T = TypeVar("T")


class _Wrapper:
    def __init__(self, thread: LoopThread, inner: Any) -> None:
        self._thread = thread
        self._inner = inner


def _blocking(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[_Wrapper, P], T]:
    """Turns a coroutine method into a blocking method with the same signature and documentation."""

    @functools.wraps(method)
    def call(self: _Wrapper, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._thread.call(lambda: method(self._inner, *args, **kwargs))

    return call


def _wrapping(
    method: Callable[Concatenate[Any, P], Any], wrapper: Callable[[LoopThread, Any], T]
) -> Callable[Concatenate[_Wrapper, P], T]:
    """Adapts a method that only constructs an object, so that it returns the object's blocking wrapper."""

    @functools.wraps(method)
    def call(self: _Wrapper, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return wrapper(self._thread, method(self._inner, *args, **kwargs))

    return call


def _iterating(method: Callable[Concatenate[Any, P], AsyncItems[T]]) -> Callable[Concatenate[_Wrapper, P], Items[T]]:
    return _wrapping(method, Items[T])


class _Iterator(_Wrapper, Generic[T]):
    _inner: AsyncIterator[T]

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        item = self._thread.call(lambda: anext(self._inner, None))
        if item is None:
            raise StopIteration
        return item


class Pages(_Iterator[Page[T]]):
    """An iterator over pages. After an error, the next call requests the same page again."""


class Items(Generic[T]):
    """An iterator over the items of all pages. It can continue after an error."""

    def __init__(self, thread: LoopThread, inner: AsyncItems[T]) -> None:
        self._thread, self._inner = thread, inner
        self._pages: Pages[T] = Pages(thread, inner.pages())
        self._items: deque[T] = deque()

    def pages(self) -> Pages[T]:
        """Returns an iterator over the pages that have not been fetched yet, with their receipts and tokens."""
        return self._pages

    def count(self) -> int:
        """Counts all items of the query, whatever the iterator's position is. The timeout applies to each request."""
        return self._thread.call(self._inner.count)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        while not self._items:
            self._items.extend(next(self._pages).items)
        return self._items.popleft()


class Changes(_Iterator[ChangePage]):
    __doc__ = AsyncChanges.__doc__
    _inner: AsyncChanges

    def __enter__(self) -> Self:
        self._thread.call(self._inner.__aenter__)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the stream. A thread that is waiting for the next page leaves its loop."""
        if self._thread.is_running:
            self._thread.call(self._inner.close)


class Consumer(_Iterator[list[Delivery]]):
    __doc__ = AsyncConsumer.__doc__
    _inner: AsyncConsumer

    pull = _blocking(AsyncConsumer.pull)
    ack = _blocking(AsyncConsumer.ack)
    extend = _blocking(AsyncConsumer.extend)

    @checked
    def run(self, handler: Callable[[Delivery], object], *, concurrency: int = 1, stop: Event | None = None) -> None:
        """Like `AsyncConsumer.run`. With a `concurrency` of 1, `handler` runs in the caller's thread.

        A KeyboardInterrupt interrupts a handler in the caller's thread, and releases its change. Handlers in other
        threads finish first, unless there is a second interrupt.
        """
        with naming("run", self._inner._keyspace):
            dispatcher = Dispatcher(self._inner, concurrency, stop)
        run_in_threads(dispatcher, handler, self._thread)


class Lock(_Wrapper):
    __doc__ = AsyncLock.__doc__
    _inner: AsyncLock

    @property
    def fence(self) -> int:
        """The fencing number. It is greater than the number of every earlier holder, and renewals do not change it."""
        return self._inner.fence

    @property
    def held(self) -> bool:
        """Whether the lock was acquired and has been neither released nor lost."""
        return self._thread.is_running and self._inner.held

    def acquire(self) -> bool:
        """Acquires the lock. Returns false if it is still held by another owner after `wait`.

        Temporary errors and unknown outcomes are retried until the wait is over.
        """
        return self._acquire_with(self._inner.acquire)

    release = _blocking(AsyncLock.release)

    @checked
    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is no longer held. Returns false if it is still held after `timeout` seconds."""
        return not self.held or self._thread.call(lambda: self._inner.wait_lost(timeout))

    def __enter__(self) -> Self:
        self._acquire_with(self._inner.__aenter__)
        return self

    def __exit__(self, kind: type[BaseException] | None = None, *_: object) -> None:
        if self._thread.is_running:
            self._thread.call(lambda: self._inner.__aexit__(kind))
        elif kind is None and self._inner._is_expected():
            self._inner._report_loss()

    def _acquire_with(self, acquire: Callable[[], Awaitable[T]]) -> T:
        try:
            return self._thread.call(acquire)
        except HansaError:
            raise
        except BaseException as error:
            # An interrupt can arrive after the lock was acquired. The client would then renew it indefinitely.
            self.__exit__(type(error))
            raise


class Transact(_Wrapper, Builder):
    __doc__ = Builder.__doc__

    def __init__(self, thread: LoopThread, inner: AsyncTransact) -> None:
        super().__init__(thread, inner)
        self._items = inner._items

    commit = _blocking(AsyncTransact.commit)


class Transaction(_Wrapper):
    __doc__ = AsyncTransaction.__doc__

    get = _blocking(AsyncTransaction.get)
    expiry = _blocking(AsyncTransaction.expiry)
    put = _wrapping(AsyncTransaction.put, lambda *_: None)
    delete = _wrapping(AsyncTransaction.delete, lambda *_: None)


def _check_has_run(result: object) -> None:
    """Rejects the result of a function whose body has not run yet, because its writes would be missing."""
    if has_not_run(result):
        raise TypeError("transaction(): `function` must not be async or a generator: for `async def`, use AsyncClient")


class Operations(_Wrapper):
    __doc__ = AsyncOperations.__doc__

    get = _blocking(AsyncOperations.get)
    batch_get = _blocking(AsyncOperations.batch_get)
    contains = _blocking(AsyncOperations.contains)
    overlap = _blocking(AsyncOperations.overlap)
    query = _iterating(AsyncOperations.query)
    scan = _iterating(AsyncOperations.scan)
    query_index = _iterating(AsyncOperations.query_index)
    fields = _iterating(AsyncOperations.fields)
    members = _iterating(AsyncOperations.members)
    partition_keys = _iterating(AsyncOperations.partition_keys)
    put = _blocking(AsyncOperations.put)
    delete = _blocking(AsyncOperations.delete)
    touch = _blocking(AsyncOperations.touch)
    clear = _blocking(AsyncOperations.clear)
    cas = _blocking(AsyncOperations.cas)
    increment = _blocking(AsyncOperations.increment)
    add = _blocking(AsyncOperations.add)
    remove = _blocking(AsyncOperations.remove)
    turn = _blocking(AsyncOperations.turn)
    atomic = _blocking(AsyncOperations.atomic)
    batch_write = _blocking(AsyncOperations.batch_write)
    transact = _wrapping(AsyncOperations.transact, Transact)

    @checked
    def transaction(
        self,
        function: Callable[[Transaction], T],
        *,
        level: TransactionLevel | None = None,
        timeout: Duration | None = None,
        traceparent: str = "",
    ) -> T:
        runs = Runs(self._inner._core, self._inner._session, level, timeout, traceparent)
        while True:
            try:
                with runs.run() as transaction:
                    result = function(Transaction(self._thread, transaction))
                    _check_has_run(result)
            except Exception:
                if self._thread.call(lambda: runs.finish(with_writes=False)):
                    raise
            else:
                if self._thread.call(lambda: runs.finish(with_writes=True)):
                    return result

    transaction.__doc__ = AsyncOperations.transaction.__doc__


class Session(Operations):
    __doc__ = AsyncSession.__doc__

    token = _blocking(AsyncSession.token)
    token_text = _blocking(AsyncSession.token_text)
    export = _blocking(AsyncSession.export)


@functools.wraps(AsyncClient.endpoints)
async def _endpoints(client: AsyncClient) -> list[EndpointInfo]:
    # In a forked process, this can be the first call.
    await client.connect()
    return client.endpoints()


class Client(Operations):
    """The blocking client for one cluster. Share it among all threads, and close it at the end.

    The constructor connects, and a forked process connects again with its first call.
    See `AsyncClient` for its arguments.
    """

    @checked
    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        region: str | None = None,
        stay_in_region: bool = False,
        discover: bool = False,
        discover_every: Duration = 10.0,
        timeout: Duration = 5.0,
        connect_timeout: Duration = 2.0,
        certs: Certs | None = None,
        token: str | Callable[[], str] | None = None,
        token_file: str | os.PathLike[str] | None = None,
    ) -> None:
        inner = AsyncClient(
            endpoints,
            region=region,
            stay_in_region=stay_in_region,
            discover=discover,
            discover_every=discover_every,
            timeout=timeout,
            connect_timeout=connect_timeout,
            certs=certs,
            token=token,
            token_file=token_file,
        )
        super().__init__(LoopThread(inner.close), inner)
        try:
            self._thread.call(inner.connect)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Closes all connections. Calls in flight fail, and report whether they may have been applied."""
        self._thread.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    endpoints = _blocking(_endpoints)
    session = _wrapping(AsyncClient.session, Session)
    resume = _wrapping(AsyncClient.resume, Session)
    lock = _wrapping(AsyncClient.lock, Lock)
    changes = _wrapping(AsyncClient.changes, Changes)
    watch = _wrapping(AsyncClient.watch, Changes)
    consumer = _wrapping(AsyncClient.consumer, Consumer)
    create_consumer = _blocking(AsyncClient.create_consumer)
    rewind_consumer = _blocking(AsyncClient.rewind_consumer)
    retry_consumer = _blocking(AsyncClient.retry_consumer)
    delete_consumer = _blocking(AsyncClient.delete_consumer)
    consumers = _blocking(AsyncClient.consumers)
    create_keyspaces = _blocking(AsyncClient.create_keyspaces)
    list_keyspaces = _blocking(AsyncClient.list_keyspaces)
    set_keyspace_ttl = _blocking(AsyncClient.set_keyspace_ttl)
    drop_keyspaces = _blocking(AsyncClient.drop_keyspaces)
    purge_keyspaces = _blocking(AsyncClient.purge_keyspaces)
    create_index = _blocking(AsyncClient.create_index)
    list_indexes = _blocking(AsyncClient.list_indexes)
    verify_index = _blocking(AsyncClient.verify_index)
    drop_index = _blocking(AsyncClient.drop_index)
