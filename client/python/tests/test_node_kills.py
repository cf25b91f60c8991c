"""Every acknowledged strong increment counts exactly once, although nodes are killed while requests are in flight."""

import asyncio
import contextlib
import functools
import operator
from concurrent.futures import ThreadPoolExecutor

import hansa
from cluster import PATIENCE, Cluster, patiently, topology

REGIONS = ("eu", "us", "ap")
WORKERS_PER_CLIENT = 3
INCREMENTS_PER_PHASE = 3


class Load:
    def __init__(self):
        self.totals = []
        self.counts = [0] * (2 * WORKERS_PER_CLIENT)
        self.stopping = False
        self.progress = asyncio.Condition()

    async def work(self, worker, increment):
        while not self.stopping:
            unfinished, timeout = None, 1
            while True:
                try:
                    written = await increment("counters", "hits", level="strong", repeat=unfinished, timeout=timeout)
                    break
                except hansa.HansaError as error:
                    print(error)
                    assert error.temporary or error.unfinished, error
                    if error.unfinished:
                        # An application may store the ID as text and repeat the write after a restart.
                        unfinished = hansa.Unfinished.parse(str(error.unfinished))
                    timeout = min(2 * timeout, 8)
                    await asyncio.sleep(0.05)
            async with self.progress:
                self.totals.append(written.total)
                self.counts[worker] += 1
                self.progress.notify_all()

    async def advance(self):
        """Waits until every worker has made progress. While a node is down, its workers must fail over to do so."""
        goals = [count + INCREMENTS_PER_PHASE for count in self.counts]
        async with asyncio.timeout(PATIENCE), self.progress:
            await self.progress.wait_for(lambda: all(map(operator.ge, self.counts, goals)))


async def increment_during_kills(cluster):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(WORKERS_PER_CLIENT + 1))
    load, urls = Load(), [cluster.url(it) for it in REGIONS]
    async with contextlib.AsyncExitStack() as stack:
        blocking = stack.enter_context(hansa.Client(urls, region="eu"))
        asynchronous = await stack.enter_async_context(hansa.AsyncClient(urls, region="us"))
        workers = await stack.enter_async_context(asyncio.TaskGroup())
        increments = [asynchronous.increment, functools.partial(asyncio.to_thread, blocking.increment)]
        for worker, increment in enumerate(increments * WORKERS_PER_CLIENT):
            workers.create_task(load.work(worker, increment))
        for region in ("eu", "us"):
            await load.advance()
            cluster.kill(region)
            await load.advance()
            cluster.start(region)
            await asyncio.to_thread(cluster.wait_until_ready, region)
        await load.advance()
        load.stopping = True
    return load.totals


def test_acknowledged_increments_count_exactly_once(tmp_path):
    template = topology(REGIONS, {"registers": "register", "counters": "counter"})
    with Cluster(tmp_path, template, engine="fjall") as cluster:
        totals = asyncio.run(asyncio.wait_for(increment_during_kills(cluster), 3 * PATIENCE))
        # A lost increment would repeat a total, and a duplicate would skip one.
        assert sorted(totals) == list(range(1, len(totals) + 1))
        for region in REGIONS:
            with hansa.Client(cluster.url(region), timeout=PATIENCE) as client:
                assert patiently(lambda: client.get("counters", "hits", level="strong")).total == len(totals)
