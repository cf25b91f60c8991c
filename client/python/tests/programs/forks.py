"""Forks while other threads use the client. Each child uses the objects that it inherited."""

import asyncio
import multiprocessing
import os
import sys
import threading

from common import KEY, connect

import hansa

client, asynchronous, done = connect(), connect(hansa.AsyncClient), threading.Event()
session, lock = client.session(), client.lock("registers", KEY, lease=600)
stream = client.changes("registers", f"{KEY}/stream")
next(stream)
client.put("registers", f"{KEY}/stream", "after the first page")
asyncio.run(asynchronous.increment("counters", KEY, sort="asyncio"))
lanes, written = {session.increment("counters", KEY, sort="hits").receipt.request_id.session}, []


def load(caller):
    while not done.is_set():
        written.append(caller.increment("counters", KEY, sort="hits"))
        lanes.add(written[-1].receipt.request_id.session)


def child():
    assert not lock.held and lock.wait_lost()
    lock.release()
    assert not client.lock("registers", KEY, wait=0).acquire()
    assert session.token()
    for caller in (client, session):
        assert caller.increment("counters", KEY, sort="hits").receipt.request_id.session not in lanes
    assert next(change for page in stream for change in page.changes).value == b"after the first page"
    asyncio.run(asynchronous.increment("counters", KEY, sort="asyncio"))
    client.close()


threads = [threading.Thread(target=load, args=(it,), daemon=True) for it in (client, client, session)]
assert lock.acquire()
for thread in threads:
    thread.start()
children = [multiprocessing.get_context("fork").Process(target=child) for _ in range(6)]
for it in children:
    it.start()
for it in children:
    it.join()
done.set()
for thread in threads:
    thread.join()
assert [it.exitcode for it in children] == [0] * 6

# Unlike those of multiprocessing, this child runs the exit handlers and finalizers.
if (pid := os.fork()) == 0:
    sys.exit()
assert os.waitpid(pid, 0)[1] == 0

assert lock.held and client.get("registers", KEY, level="strong").found
assert client.get("counters", KEY, sort="hits").total == 1 + len(written) + 2 * 6
assert client.get("counters", KEY, sort="asyncio").total == 1 + 6
