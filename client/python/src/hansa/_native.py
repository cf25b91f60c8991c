"""Operating system threads, locks and sockets, whether or not gevent has patched the standard library.

asyncio allows one running loop per operating system thread. In a greenlet, the client's loop would become the running
loop of the whole application. It would also stop whenever another greenlet computes, and continue in a forked process.
An application can patch at any time, so each function checks when it is called.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from typing import Any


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


def start_thread(function: Callable[[], None]) -> None:
    """Starts a thread that does not keep the process alive."""

    def run() -> None:
        try:
            function()
        finally:
            if gevent := _gevent():
                # Patched functions create a hub for their thread. Its file descriptors would outlive the thread.
                gevent.get_hub().destroy(destroy_loop=True)

    original("_thread", "start_new_thread")(run, ())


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
