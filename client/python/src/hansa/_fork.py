"""Keeps a forked process apart from its parent.

A child inherits the memory and sockets of every client, but none of their threads. State that only one process may use
records its `process_id`, and is replaced when that changes. This also works in servers that fork without running
Python's fork handlers.
"""

from __future__ import annotations

import contextlib
import os
import socket
import weakref
from collections.abc import Iterator

from ._clock import monotonic
from ._native import original

# The longest time for which a fork waits for the client's threads, in seconds.
FORK_DELAY_MAX = 1.0

ProcessId = tuple[int, int]

_forks = 0
_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
# The holders of a `delay_forks`. A forking thread holds the gate, so that no holder is added.
_busy: set[object] = set()
_gate = original("_thread", "RLock")()


def process_id() -> ProcessId:
    """Includes the number of forks, because a descendant can get the PID of a process that has exited."""
    return os.getpid(), _forks


def close_in_children(connection: socket.socket) -> None:
    """Without this, a child would keep the connection open after its parent has closed it."""
    _sockets.add(connection)


def delay_forks(holder: object) -> None:
    """Delays forks until `allow_forks`. A child would never release a lock that OpenSSL or the resolver holds."""
    with _gate:
        _busy.add(holder)


def allow_forks(holder: object) -> None:
    _busy.discard(holder)


@contextlib.contextmanager
def delaying_forks() -> Iterator[None]:
    delay_forks(holder := object())
    try:
        yield
    finally:
        allow_forks(holder)


def _before_fork() -> None:
    _gate.acquire()
    until = monotonic() + FORK_DELAY_MAX
    while _busy and monotonic() < until:
        original("time", "sleep")(0.0005)


def _in_child() -> None:
    global _forks, _gate
    _forks, _gate = _forks + 1, original("_thread", "RLock")()
    _busy.clear()
    if descriptors := [it.fileno() for it in _sockets if it.fileno() >= 0]:
        # The socket objects still own these numbers, so the numbers must stay in use.
        with open(os.devnull, "rb") as nothing:
            for descriptor in descriptors:
                os.dup2(nothing.fileno(), descriptor, inheritable=False)
    _sockets.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=lambda: _gate.release(), after_in_child=_in_child)
