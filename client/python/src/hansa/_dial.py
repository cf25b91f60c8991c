"""Opens a TCP connection to the first address of a host that accepts one."""

from __future__ import annotations

import asyncio

# Host names need this codec. A fork during its import in a background thread would leave the child waiting for it.
import encodings.idna  # noqa: F401
import ipaddress
import socket
from typing import Any

from ._fork import close_in_children, delaying_forks
from ._native import original
from ._tasks import in_thread
from ._timers import wait_for_any

# The next address is also tried if a connection takes longer than this many seconds (RFC 8305).
NEXT_ADDRESS_AFTER = 0.25

_Candidate = tuple[socket.AddressFamily, Any]


async def dial(host: str, port: int) -> socket.socket:
    """Raises OSError if no address accepts a connection. The caller limits the time."""
    candidates = await _resolve(host, port)
    attempts: list[asyncio.Task[socket.socket]] = []
    winner = None
    try:
        while True:
            if candidates:
                attempts.append(asyncio.create_task(_connect(*candidates.pop(0))))
            running = [it for it in attempts if not it.done()]
            if not running:
                return attempts[-1].result()
            timeout = NEXT_ADDRESS_AFTER if candidates else None
            await wait_for_any(running, timeout)
            if winner := next((it for it in attempts if it.done() and not it.exception()), None):
                return winner.result()
    finally:
        for attempt in attempts:
            if attempt is not winner and not attempt.cancel() and not attempt.cancelled() and not attempt.exception():
                attempt.result().close()


async def _resolve(host: str, port: int) -> list[_Candidate]:
    def look_up() -> list[_Candidate]:
        try:
            with delaying_forks():
                found = original("socket", "getaddrinfo")(host, port, type=socket.SOCK_STREAM)
        except UnicodeError:
            raise OSError("the host name is invalid") from None
        return [(family, address) for family, _, _, _, address in found]

    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        # The loop's own resolver runs in a pool of threads, which gevent turns into greenlets.
        return await in_thread(look_up)
    return [(socket.AF_INET if version == 4 else socket.AF_INET6, (host, port))]


async def _connect(family: socket.AddressFamily, address: Any) -> socket.socket:
    connection: socket.socket = original("socket", "socket")(family, socket.SOCK_STREAM)
    try:
        close_in_children(connection)
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(connection, address)
    except BaseException:
        connection.close()
        raise
    return connection
