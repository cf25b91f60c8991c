"""Operating system threads, locks and event loops, whether or not gevent has patched the standard library.

asyncio allows one running loop per operating system thread. In a greenlet, the client's loop would become the running
loop of the whole application. It would also stop whenever another greenlet computes, and continue in a forked process.
The client's threads also avoid gevent's sockets and polling, which start a hub: a thread that switches greenlets while
the interpreter exits crashes the process.

An application can patch at any time, so each function checks when it is called.
"""

from __future__ import annotations

import asyncio
import importlib
import selectors
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ._clock import monotonic


def _gevent() -> Any:
    """Returns the package `gevent` if it has patched this process, and otherwise None."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_anything_patched", None)
    return sys.modules["gevent"] if is_patched and is_patched() else None


def original(module: str, name: str) -> Any:
    """Returns an item of the standard library as it was before any patch."""
    if gevent := _gevent():
        return gevent.monkey.get_original(module, name)
    return getattr(sys.modules.get(module) or importlib.import_module(module), name)


def thread_id() -> int:
    return int(original("_thread", "get_ident")())


def start_thread(work: Callable[[], None], finish: Callable[[], None]) -> None:
    """Starts a thread that does not keep the process alive. The process may exit safely once `finish` is called."""

    def run() -> None:
        try:
            work()
        finally:
            # The application's token function or log handler may have started a hub, which has file descriptors.
            if (gevent := _gevent()) and (hub := gevent.hub._get_hub()) is not None:
                hub.destroy(destroy_loop=True)
            finish()

    original("_thread", "start_new_thread")(run, ())


# Unlike epoll and kqueue, these keep no state in the kernel that a forked process would share.
if TYPE_CHECKING or hasattr(selectors, "PollSelector"):

    class Selector(selectors.PollSelector):
        def _selector_cls(self) -> Any:
            return original("select", "poll")()

else:
    Selector = selectors.SelectSelector


class Loop(asyncio.SelectorEventLoop):
    """The event loop of a blocking client."""

    def time(self) -> float:
        return monotonic()


class _LoopWithOwnSockets(Loop):
    """Replaces the one method in which asyncio creates sockets for itself."""

    def _make_self_pipe(self) -> None:
        loop: Any = self
        loop._ssock, loop._csock = original("_socket", "socketpair")()
        loop._ssock.setblocking(False)
        loop._csock.setblocking(False)
        loop._internal_fds += 1
        loop._add_reader(loop._ssock.fileno(), loop._read_from_self)


def new_event_loop(selector: Selector) -> asyncio.AbstractEventLoop:
    is_patched = _gevent() and sys.platform != "win32"
    return _LoopWithOwnSockets(selector) if is_patched else Loop(selector)


class Signal:
    """A notification that any thread sends once to the thread or greenlet that created it."""

    def __init__(self) -> None:
        self._event: Any = None
        if gevent := _gevent():
            self._hub, self._event = gevent.get_hub(), importlib.import_module("gevent.event").Event()
        else:
            self._lock = original("_thread", "allocate_lock")()
            self._lock.acquire()

    def send(self) -> None:
        if self._event is None:
            self._lock.release()
        elif loop := self._hub.loop:
            loop.run_callback_threadsafe(self._event.set)

    def wait(self, timeout: float) -> bool:
        """Returns whether the signal arrived in time. Other greenlets run in the meantime."""
        return bool(self._lock.acquire(timeout=timeout) if self._event is None else self._event.wait(timeout))
