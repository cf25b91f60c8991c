"""Uses the client under gevent. The argument names the step before which the standard library is patched."""

import sys
import warnings

import gevent
from gevent import monkey


def step(name):
    if name == sys.argv[1]:
        warnings.simplefilter("ignore", monkey.MonkeyPatchWarning)
        monkey.patch_all()


step("import")
import asyncio
import threading

from common import KEY, connect, open_files

step("connect")
client = connect()
client.increment("counters", KEY)
step("call")

gevent.joinall([gevent.spawn(client.increment, "counters", KEY) for _ in range(50)], raise_error=True)
assert client.get("counters", KEY).total == 51

# A waiting call lets other greenlets run, and a timeout of gevent interrupts it.
with client.lock("registers", KEY, lease=600):
    with gevent.Timeout(0.1, False):
        client.lock("registers", KEY).acquire()
        raise AssertionError("the lock has two holders")
    waiter = gevent.spawn(client.lock("registers", KEY, lease=600).acquire)
    gevent.sleep(0.05)
assert waiter.get()

# Handlers that wait for each other run in greenlets of this thread.
client.create_consumer("registers", KEY, key_prefix=f"{KEY}/", slices=1)
for concurrency in (1, 3):
    stop, all_started, hubs = threading.Event(), threading.Barrier(concurrency), []

    def handle(_, stop=stop, all_started=all_started, hubs=hubs):
        all_started.wait(60)
        hubs.append(gevent.get_hub())
        stop.set()

    for number in range(concurrency):
        client.put("registers", f"{KEY}/{number}", "job")
    client.consumer("registers", KEY).run(handle, concurrency=concurrency, stop=stop)
    assert hubs == [gevent.get_hub()] * concurrency

# Django rejects queries in a thread that has a running event loop.
assert asyncio._get_running_loop() is None


async def hub_of_this_thread():
    return gevent.hub._get_hub()


# A thread that switches greenlets while the interpreter exits crashes the process.
assert client._thread.call(hub_of_this_thread) is None

before = open_files()
for _ in range(5):
    with connect() as other:
        assert other.get("counters", KEY).total == 51
while open_files() > before:
    gevent.sleep(0.02)
