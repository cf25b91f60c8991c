"""Arguments that the client rejects before it sends anything."""

import asyncio
import inspect

import pytest

import hansa


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.get("k", "a", level="quorum"),
        lambda client: client.get("k", "a", timeout=0),
        lambda client: client.get("k", "a", timeout=61),
        lambda client: client.get("k", "a", level="strong", wishes=[hansa.Wish("eventual")]),
        lambda client: client.get("k", "a", level="bounded", max_staleness=float("nan")),
        lambda client: client.get("k", "a", field=hansa.Field("list", "f")),
        lambda client: client.put("k", "a", "v", ttl=0),
        lambda client: client.put("k", "a", bytes(5 << 20)),
        lambda client: client.put("k", "a", "v", level="eventual", repeat=hansa.Unfinished.parse("1-1-1/strong/n")),
        lambda client: client.cas("k", "a", "v"),
        lambda client: client.cas("k", "a", "v", if_absent=True, if_value=""),
        lambda client: client.scan("k", ""),
        lambda client: client.scan("k", "a", gte="a", gt="b"),
        lambda client: client.members("k", "a", limit=0),
        lambda client: client.clear("k", "a", repeat=hansa.Unfinished.parse("1-1-1/strong/n")),
        lambda client: client.lock("k", "a", lease=0.5),
        lambda client: client.lock("k", "a", wait=-1),
        lambda client: client.lock("k", "a").fence,
        lambda client: client.changes("k", start="yesterday"),
        lambda client: client.consumer("k", "c").pull(wait=31),
    ],
)
def test_invalid_call_is_not_sent(fakes, connect, call):
    fakes.add("eu-1")
    with pytest.raises(hansa.InvalidError):
        call(connect())
    assert fakes.inbox.empty()


def test_number_is_not_a_value(fakes, connect):
    fakes.add("eu-1")
    with pytest.raises(TypeError):
        connect().put("k", "a", 5)


def test_invalid_settings_are_rejected(fakes):
    node = fakes.add("eu-1")
    for endpoints, settings in (
        ([], {}),
        (node.address, {}),
        (f"us={node.url}", {"region": "eu"}),
        (node.url, {"stay_in_region": True}),
        (node.url, {"connect_timeout": 0}),
        (node.url, {"token": "a", "token_file": "b"}),
    ):
        with pytest.raises(hansa.InvalidError):
            hansa.Client(endpoints, **settings)


def test_asyncio_client_belongs_to_one_loop(fakes):
    client = hansa.AsyncClient(fakes.add("eu-1").url, connect_timeout=60)
    with asyncio.Runner() as loop:
        loop.run(client.connect())
        with pytest.raises(hansa.InvalidError, match="another event loop"):
            asyncio.run(client.get("k", "a"))
        loop.run(client.close())


@pytest.mark.parametrize("text", ["", "0-1-1/strong/n", "1-4294967296-1/strong/n", "1-1-1/bounded/n", "1-1-1/strong/"])
def test_malformed_id_of_an_unfinished_write_is_rejected(text):
    with pytest.raises(ValueError):
        hansa.Unfinished.parse(text)


@pytest.mark.parametrize("name", ["Client", "Session", "Consumer", "Changes", "Items", "Lock"])
def test_blocking_and_asyncio_classes_have_the_same_methods(name):
    def methods(cls):
        names = {it for it in dir(cls) if not it.startswith("_")} - {"connect"}
        functions = {it: getattr(getattr(cls, it), "fget", getattr(cls, it)) for it in names}
        return {name: list(inspect.signature(it).parameters.values())[1:] for name, it in functions.items()}

    assert methods(getattr(hansa, name)) == methods(getattr(hansa, f"Async{name}"))
    assert inspect.signature(hansa.Client) == inspect.signature(hansa.AsyncClient)
