"""Arguments that the client rejects before it sends anything."""

import asyncio
import inspect
import types
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import grpc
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
        lambda client: client.put("k", "a", "v", level=""),
        lambda client: client.put("k", "a", "v", ttl=timedelta(0)),
        lambda client: client.query("k", None),
        lambda client: client.query("k", ""),
        lambda client: client.query("k", "a", page_token="AB"),
        lambda client: client.fields("k", ""),
        lambda client: client.changes("k", ""),
        lambda client: client.session("AA=="),
        lambda client: client.scan("k", ""),
        lambda client: client.scan("k", "a", gte="a", gt="b"),
        lambda client: client.members("k", "a", limit=0),
        lambda client: client.clear("k", "a", repeat=hansa.Unfinished.parse("1-1-1/strong/n")),
        lambda client: client.lock("k", "a", lease=0.5),
        lambda client: client.lock("k", "a", wait=-1),
        lambda client: client.lock("k", "a").fence,
        lambda client: client.changes("k", start="yesterday"),
        lambda client: client.consumer("k", "c").pull(wait=31),
        lambda client: client.consumer("k", "c").run(print, concurrency=0),
        lambda client: client.consumer("k", "c").extend([], 601),
    ],
)
def test_invalid_call_is_not_sent(fakes, connect, call):
    fakes.add("eu-1")
    with pytest.raises(hansa.InvalidError) as raised:
        call(connect())
    assert raised.value.call or "fencing" in raised.value.message
    assert fakes.inbox.empty()


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        (lambda client: client.put("k", "a", "v", if_absent=True), "put.*`cas`"),
        (lambda client: client.clear("k", "a", lt="b"), "clear.*`query`"),
        (lambda client: client.add("k", "a", "e", ttl=5), "add.*`put`"),
        (lambda client: client.query("k", "a", key_prefix="a"), "query.*`scan`"),
        (lambda client: client.scan("k", sort="a"), "scan.*`get`"),
        (lambda client: client.scan("k", {"key": "a"}), "bytes or str"),
        (lambda client: client.clear("k", None), "bytes or str"),
        (lambda client: client.query("k", "a", page_token=5), "query.*`page_token`"),
        (lambda client: client.put("k", "a", "v", ttl=datetime.now(UTC)), "^put.*`ttl` must be .*, not datetime"),
        (lambda client: client.put("k", "a", {"a": 1}), "^put.*`value` must be bytes or str, not dict$"),
        (lambda client: client.put("k", "a"), "^put.*`value`"),
        (lambda client: client.put("k", "a", "v", key="b"), "^put.*`key`"),
        (lambda client: client.lock("k", None), "^lock.*`key`.*not None"),
        (lambda client: client.clear("k", "a", "2025"), "^clear.*by name, as in `sort="),
        (lambda client: client.increment("k", "a", 1.5), "^increment.*`by` must be int"),
        (lambda client: client.increment("k", "a", repeat="1-1-1/strong/n"), "^increment.*`repeat`"),
        (lambda client: client.cas("k", "a", "v", if_etag="e"), "^cas.*`if_etag`"),
        (lambda client: client.batch_get("k", "ab"), "^batch_get.*`keys`"),
        (lambda client: client.batch_get("k", iter([("a", 1)])), "^batch_get.*`keys`"),
        (lambda client: client.scan("k", timeout="5"), "^scan.*`timeout`"),
        (lambda client: client.get("k", "a", wishes=["strong"]), "^get.*`wishes`.*not a list of str"),
        (lambda client: client.consumer("k", "c").ack(["h"]), "^ack.*`done`"),
        (lambda _: hansa.Client(None), "^Client.*`endpoints`"),
        (lambda _: hansa.AsyncClient([1]), "^AsyncClient.*`endpoints`"),
        (lambda _: hansa.Atomic().put("s", 5), "^put.*`value`"),
        (lambda _: hansa.Field("set", 5), "^Field.*`name`"),
        (lambda _: hansa.Wish("strong", within="1"), "^Wish.*`within`"),
        (lambda _: hansa.Certs(None), "^Certs.*`directory`"),
    ],
)
def test_misplaced_argument_is_not_sent(fakes, connect, call, advice):
    fakes.add("eu-1")
    with pytest.raises(TypeError, match=advice):
        call(connect())
    assert fakes.inbox.empty()


def test_every_argument_of_the_wrong_type_is_named(fakes, connect):
    fakes.add("eu-1")
    client = connect()
    valid = {"on": True, "field": hansa.Field("flag", "f"), "changes": hansa.Atomic(), "keys": ["a"], "function": id}
    valid |= {"handler": id, "deliveries": [], "timeout": 1}
    accepts_anything = {"options", "if_absent", "keys_only", "retry", "owner"}
    checked = 0
    builders = hansa.Atomic(), hansa.Item("k", "a"), client.transact(), client.transaction(lambda tx: tx)
    for target in (client, client.session(), client.consumer("k", "c"), client.lock("k", "a"), *builders):
        for name in (it for it in dir(target) if not it.startswith("_") and callable(getattr(type(target), it))):
            parameters = inspect.signature(getattr(target, name)).parameters
            required = {
                it.name: 1 if it.name == "by" else valid.get(it.name, "x")
                for it in parameters.values()
                if it.default is it.empty and it.name != "options"
            }
            for parameter in parameters.keys() - accepts_anything:
                with pytest.raises(TypeError, match=rf"^{name}\(\): `{parameter}` must be .*, not SimpleNamespace$"):
                    getattr(target, name)(**required | {parameter: types.SimpleNamespace()})
                checked += 1
    assert checked > 200 and fakes.inbox.empty()


def test_arguments_that_version_0_2_accepted_are_still_sent(fakes, connect, background):
    fakes.add("eu-1")
    client = connect()
    for call in (
        lambda: client.put(b"k", bytearray(b"a"), memoryview(b"v"), ttl=Decimal(5)),
        lambda: client.get("k", "a", unless_etag=None, wishes=None),
        lambda: list(client.scan("k", page_size=None, keys_only="")),
        lambda: next(client.changes("k", slice=[0, 1], ends=None, current_only=1)),
    ):
        result = background(call)
        fakes.next().reply()
        result.result()


def test_none_is_no_token(fakes, connect, background):
    fakes.add("eu-1")
    client = connect()
    session = client.session(None)
    assert session.token() == b""
    for name in ("query", "scan", "fields", "members", "partition_keys"):
        arguments = ["k"] if name == "partition_keys" else ["k", "a"]
        result = background(list, getattr(session, name)(*arguments, page_token=None))
        request = fakes.next()
        assert (request.body.page_token, request.body.options.session_token) == (b"", b"")
        request.reply()
        assert result.result() == []


def test_every_duration_can_be_a_timedelta(fakes, connect, background):
    fakes.add("eu-1")
    minute, second = timedelta(minutes=1), timedelta(seconds=1)
    client = connect(timeout=minute, connect_timeout=minute, discover_every=minute)
    worker = client.consumer("k", "c", ack_timeout=minute)
    failed = hansa.Failed(hansa.Delivery(change=None, attempt=1, handle="h", node="eu-1"), after=minute)
    wish = hansa.Wish("bounded", within=second, max_staleness=minute)
    for call, sent in (
        (lambda: client.put("k", "a", "v", ttl=minute, timeout=minute), lambda it: it.ttl_ms),
        (lambda: client.get("k", "a", max_staleness=minute), lambda it: it.options.max_staleness_ms),
        (lambda: client.get("k", "a", wishes=[wish]), lambda it: 60 * it.options.wishes[0].within_ms),
        (lambda: worker.pull(wait=second), lambda it: it.answer_ms * it.wait_ms / 1000),
        (lambda: worker.ack(failed=[failed]), lambda it: it.failed[0].after_ms),
    ):
        result, request = background(call), fakes.next()
        assert sent(request.body) == 60_000
        request.reply()
        result.result()
    lock = client.lock("k", "a", lease=60 * minute, wait=minute)
    result = background(lock.acquire)
    fakes.next().reply()
    request = fakes.next()
    request.reply(fence=1)
    assert (request.body.ttl_ms, result.result(), lock.wait_lost(timedelta(0))) == (3_600_000, True, False)


def test_error_names_the_argument_instead_of_the_request_field(fakes, connect, background):
    fakes.add("eu-1")
    call = background(connect().lock("k", "a").acquire)
    for _ in range(2):
        fakes.next().reject("INVALID", grpc.StatusCode.INVALID_ARGUMENT, field="ttl_ms")
    assert "`lease`" in str(call.exception()) and "ttl" not in str(call.exception())


def test_endpoints_can_be_one_string(fakes):
    eu, us = fakes.add("eu-1"), fakes.add("us-1")
    client = hansa.AsyncClient(f"eu={eu.url}, {us.url}")
    assert [(it.region, it.url) for it in client.endpoints()] == [("eu", eu.url), (None, us.url)]


def test_endpoint_without_a_scheme_uses_tls_if_there_are_certificates(tmp_path):
    for certs, scheme in ((None, "http"), (hansa.Certs(tmp_path), "https")):
        client = hansa.AsyncClient("eu=127.0.0.1:1,[::1]:2", certs=certs)
        assert [it.url for it in client.endpoints()] == [f"{scheme}://127.0.0.1:1", f"{scheme}://[::1]:2"]


def test_misspelled_region_causes_a_warning(fakes, connect, caplog):
    fakes.add("eu-1")
    connect(region="eu")
    assert not caplog.messages
    connect(region="ue")
    (warning,) = caplog.messages
    assert "home region `ue`" in warning and "are in eu." in warning


def test_number_is_not_a_value(fakes, connect):
    fakes.add("eu-1")
    with pytest.raises(TypeError):
        connect().put("k", "a", 5)


def test_invalid_settings_are_rejected(fakes):
    node = fakes.add("eu-1")
    for endpoints, settings in (
        ([], {}),
        ("127.0.0.1", {}),
        (f"us={node.url}", {"region": "eu"}),
        (node.url, {"stay_in_region": True}),
        (node.url, {"connect_timeout": 0}),
        (node.url, {"token": "a", "token_file": "b"}),
    ):
        with pytest.raises(hansa.InvalidError):
            hansa.Client(endpoints, **settings)


def test_session_belongs_to_one_loop_at_a_time(fakes):
    session = hansa.AsyncClient(fakes.add("eu-1").url).session()
    with asyncio.Runner() as loop:
        loop.run(session.token())
        with pytest.raises(hansa.InvalidError, match="another event loop"):
            asyncio.run(session.export())
    assert asyncio.run(session.token()) == b""


@pytest.mark.parametrize("text", ["", "0-1-1/strong/n", "1-4294967296-1/strong/n", "1-1-1/bounded/n", "1-1-1/strong/"])
def test_malformed_id_of_an_unfinished_write_is_rejected(text):
    with pytest.raises(ValueError):
        hansa.Unfinished.parse(text)


@pytest.mark.parametrize(
    "name", ["Client", "Session", "Consumer", "Changes", "Items", "Lock", "Transact", "Transaction"]
)
def test_blocking_and_asyncio_classes_have_the_same_methods(name):
    def as_blocking(parameter):
        text = str(parameter).replace("[AsyncTransaction], Awaitable[T]", "[Transaction], T")
        return parameter.kind, text.replace("Awaitable[object]", "object")

    def methods(cls):
        names = {it for it in dir(cls) if not it.startswith("_")} - {"connect"}
        functions = {it: getattr(getattr(cls, it), "fget", getattr(cls, it)) for it in names}
        return {
            name: list(map(as_blocking, inspect.signature(it).parameters.values()))[1:]
            for name, it in functions.items()
        }

    assert methods(getattr(hansa, name)) == methods(getattr(hansa, f"Async{name}"))
    assert inspect.signature(hansa.Client) == inspect.signature(hansa.AsyncClient)
