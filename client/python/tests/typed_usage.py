"""Checked by mypy and never run. Strict mode fails if an ignored error does not occur."""

import asyncio
import threading
from datetime import timedelta
from typing import assert_type

import hansa


def blocking(client: hansa.Client) -> None:
    assert_type(client.get("k", "a", level="strong").value, bytes | None)
    assert_type(client.session().increment("k", b"a", 2, timeout=1), hansa.WriteResult)
    assert_type(next(client.scan("k")), hansa.Row)
    assert_type(next(client.members("k", "a").pages()), hansa.Page[bytes])
    assert_type(client.scan("k", "a", gte="b", descending=True).count(), int)
    assert_type(next(client.query("k", "a", timeout=timedelta(seconds=1)).pages()).next_token_text, str)
    client.query("k", None)  # type: ignore[arg-type]
    client.scan("k", None)  # type: ignore[arg-type]
    client.query("k", "a", lt=None)  # type: ignore[arg-type]
    client.clear("k", "a", sort=None)  # type: ignore[arg-type]
    assert_type(next(client.query_index("k", "i", ["open", 1], gte=2.5, limit=1)), hansa.Row)
    client.query_index("k", "i", None)  # type: ignore[arg-type]
    assert_type(client.create_index("k", "i", match=[hansa.IndexField("/status", "string")]), bool)
    assert_type(client.clear("k", "a").deleted, int)
    with client.lock("k", "a") as lock:
        assert_type(lock.fence, int)
    assert_type(client.endpoints(), list[hansa.EndpointInfo])
    assert_type(client.consumer("k", "c").pull(), list[hansa.Delivery])
    worker = client.consumer("k", "c")
    worker.run(lambda it: worker.extend(it, 60), concurrency=2, stop=threading.Event())
    with client.watch("k") as stream:
        assert_type(next(stream), hansa.ChangePage)
    client.put("k", "a", "v", level="bounded")  # type: ignore[arg-type]
    assert_type(client.transact().item(hansa.Item("k", "a").add(1)).read("k", "b").commit().row(1), hansa.Lookup)
    assert_type(client.session().transaction(lambda tx: tx.get("k", "a")), bytes | None)
    client.transaction(lambda tx: tx.put("k", "a", 1))  # type: ignore[arg-type]
    assert_type(client.batch_write("k", [hansa.BatchItem.delete("a").if_value("v")]).failures[0], hansa.HansaError)
    client.batch_write("k", [hansa.Item("k", "a")])  # type: ignore[list-item]
    client.put("k", "a", 1)  # type: ignore[arg-type]
    client.get("k", "a", ack_regions=1)  # type: ignore[call-arg]


async def asynchronous(client: hansa.AsyncClient) -> None:
    assert_type(await client.get("k", "a"), hansa.GetResult)
    assert_type([it async for it in client.members("k", "a")], list[bytes])
    assert_type(await client.transact().delete("k", "a").commit(), hansa.Committed)
    assert_type(await client.transaction(lambda tx: tx.get("k", "a")), bytes | None)
    await client.consumer("k", "c").run(lambda it: client.get("k", it.change.key), stop=asyncio.Event())
    await client.consumer("k", "c").run(print)  # type: ignore[arg-type]
    await client.put("k", "a", "v", level="bounded")  # type: ignore[arg-type]
