"""Uses asyncio clients whose event loops end first."""

import asyncio
import gc
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from common import KEY, connect, open_files

import hansa

before = open_files()


async def view():
    await connect(hansa.AsyncClient).increment("counters", KEY)


for _ in range(5):
    asyncio.run(view())
assert open_files() == before

# One client serves loops that follow each other, and loops that run at the same time.
client = connect(hansa.AsyncClient)
session, lock = client.session(), client.lock("registers", KEY, lease=600)
for _ in range(2):
    asyncio.run(session.increment("counters", KEY))
with ThreadPoolExecutor(4) as pool:
    list(pool.map(lambda _: asyncio.run(client.increment("counters", KEY)), range(8)))
assert asyncio.run(client.get("counters", KEY)).total == 15
assert asyncio.run(lock.acquire()) and not lock.held
asyncio.run(lock.release())
assert open_files() == before


async def end_while_holding():
    async def hold():
        async with lock:
            is_held.set()
            await asyncio.Event().wait()

    is_held = asyncio.Event()
    holder = asyncio.create_task(hold())
    await is_held.wait()
    return holder


asyncio.run(end_while_holding())
assert not asyncio.run(client.get("registers", KEY, level="strong")).found


async def drop_a_client():
    files = open_files()
    await view()
    gc.collect()
    while open_files() > files:
        await asyncio.sleep(0.02)


asyncio.run(drop_a_client())

with asyncio.Runner() as stopped:
    stopped.run(client.connect())
    asyncio.run(client.close())
assert open_files() == before
while len(sys._current_frames()) > 1:
    time.sleep(0.02)
