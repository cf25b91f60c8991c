"""Makes calls that depend on timers while time is frozen. The arguments are the endpoint, a closed port and the tool."""

import asyncio
import contextlib
import secrets
import sys

import freezegun
import pytest
import time_machine

URL, CLOSED, TOOL = sys.argv[1:]
SETTINGS = {"timeout": 60, "connect_timeout": 60}


def frozen(year):
    if TOOL == "freezegun":
        return freezegun.freeze_time(f"{year}-01-01")
    return time_machine.travel(f"{year}-01-01", tick=False)


with frozen(2001):
    import hansa


def blocking():
    key = secrets.token_hex()
    with hansa.Client(URL, **SETTINGS) as client, contextlib.ExitStack() as stack:
        stack.enter_context(frozen(2050))
        runs = []

        def function(tx):
            tx.get("registers", key)
            runs.append(runs or client.put("registers", key, "other", level="strong"))
            tx.put("registers", key, "mine")

        client.transaction(function)
        assert len(runs) >= 2
        with client.lock("registers", f"{key}/lock", lease=600) as lock:
            stack.enter_context(frozen(2060))
            assert not client.lock("registers", f"{key}/lock", wait=0.2).acquire()
            assert lock.held
        with hansa.Client(CLOSED, timeout=60) as absent, pytest.raises(hansa.UnreachableError):
            absent.get("registers", key)


async def asynchronous():
    key = secrets.token_hex()
    async with hansa.AsyncClient(URL, **SETTINGS) as client, client.lock("registers", key, lease=600) as lock:
        with contextlib.ExitStack() as stack:
            # The event loop's clock jumps while this call's timers are running.
            waiting = asyncio.create_task(client.lock("registers", key, wait=0.2).acquire())
            await asyncio.sleep(0)
            stack.enter_context(frozen(2050))
            assert not await waiting
            assert not await lock.wait_lost(0.1)
            with pytest.raises(hansa.HansaError, match="DEADLINE_EXCEEDED|CONTENDED"):
                await client.transaction(lambda _: asyncio.Event().wait(), timeout=0.1)
            async with hansa.AsyncClient(CLOSED, timeout=60) as absent:
                with pytest.raises(hansa.UnreachableError):
                    await absent.get("registers", key)
            # The loop's clock jumps back while this timer is running.
            losing = asyncio.create_task(lock.wait_lost(0.1))
            await asyncio.sleep(0)
        assert not await losing


blocking()
asyncio.run(asynchronous())
