"""The option `keep_ttl` and a function's view of expiries, against fake nodes."""

from datetime import UTC, datetime

import hansa
from hansa import Expiry

WRITES = {
    "put": lambda client: client.put("k", "a", "v", keep_ttl=True),
    "cas": lambda client: client.cas("k", "a", "v", if_value="old", keep_ttl=True),
    "atomic": lambda client: client.atomic("k", "a", hansa.Atomic().put("s", "v"), keep_ttl=True),
    "batch": lambda client: client.batch_write("k", [hansa.BatchItem.put("a", "v", keep_ttl=True)]),
    "item": lambda client: client.transact().item(hansa.Item("k", "a").add(1).keep_ttl()).commit(),
    "builder put": lambda client: client.transact().put("k", "a", "v", keep_ttl=True).commit(),
    "builder add": lambda client: client.transact().add("k", "a", 1, keep_ttl=True).commit(),
    "function": lambda client: client.transaction(lambda tx: tx.put("k", "a", "v", keep_ttl=True)),
}


def test_every_write_sends_keep_ttl(fakes, connect, background):
    fakes.add("eu-1")
    client = connect()
    for name, write in WRITES.items():
        call = background(write, client)
        (request := fakes.next()).reject("UNKNOWN_KEYSPACE")
        assert getattr(request.body, "items", [request.body])[0].keep_ttl, name
        assert call.exception().reason == "UNKNOWN_KEYSPACE"


def test_function_reads_the_expiry_after_its_own_writes(fakes, connect, background):
    fakes.add("eu-1")

    def function(tx):
        tx.put("k", "a", "1", ttl=5, keep_ttl=True)
        seen = [tx.expiry("k", "a")]
        tx.put("k", "b", "1", ttl=60)
        tx.put("k", "b", "2", keep_ttl=True)
        tx.delete("k", "c")
        seen += [tx.expiry("k", "b"), tx.expiry("k", "c")]
        tx.put("k", "c", "1", keep_ttl=True)
        return [*seen, tx.expiry("k", "c")]

    call = background(connect().transaction, function)
    fakes.next().reply(found=True, value=b"0", etag=b"e", expires_at_ms=7000)
    (commit := fakes.next()).reply(written=[{}, {}, {}])
    assert call.result() == [
        Expiry(kind="at", at=datetime.fromtimestamp(7, UTC)),
        Expiry(kind="ttl", ttl=60),
        Expiry(kind="absent"),
        Expiry(kind="default"),
    ]
    sent = [(it.etag, it.if_expires_at_ms, it.keep_ttl, it.ttl_ms) for it in commit.body.items]
    assert sent == [(b"e", 7000, True, 5000), (b"", 0, False, 60_000), (b"", 0, False, 0)]


def test_touch_sends_its_ttl_and_returns_the_expiry(fakes, connect, background):
    fakes.add("eu-1")
    client = connect()
    call = background(client.touch, "k", "a", sort="s", ttl=90)
    request = fakes.next()
    assert (request.message.touch.key, request.body.sort, request.body.ttl_ms) == (b"a", b"s", 90_000)
    request.reply(found=True, expires_at_ms=5000)
    assert call.result() and call.result().expires_at.timestamp() == 5
    call = background(client.touch, "k", "a")
    fakes.next().reply()
    assert not call.result() and call.result().expires_at is None
