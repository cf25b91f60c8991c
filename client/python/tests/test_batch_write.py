"""Batch writes: their effects on a real node, and their failures on fake nodes."""

import asyncio
import pickle
from dataclasses import replace

import grpc
import pytest

import hansa
from cluster import PATIENCE, Cluster, topology
from hansa import BatchItem
from hansa.generated import kv_pb2 as pb


def increments(count):
    return [BatchItem.increment(str(it)) for it in range(count)]


def failed(reason, session, applied=pb.APPLIED_NO):
    error = pb.Error(code=grpc.StatusCode.UNAVAILABLE.value[0], reason=reason, applied=applied)
    return pb.BatchWriteResult(error=error, request_session=session)


def identity(request):
    it = request.body.options.request_id
    return hansa.RequestId(it.session, it.seq, it.issued_hlc)


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    keyspaces = {f"{it}s": it for it in ("register", "counter", "map", "multi")}
    with Cluster(tmp_path_factory.mktemp("batches"), topology(["eu"], keyspaces)) as running:
        yield running.url("eu")


@pytest.fixture
def session(url):
    with hansa.Client(url, timeout=30, connect_timeout=PATIENCE) as client:
        yield client.session()


def test_items_succeed_or_fail_separately(session):
    etags = {it: session.put("registers", "a", "old", sort=it, level="strong").etag for it in "123"}
    items = [
        BatchItem.put("a", "new", sort="1", ttl=3600).if_etag(etags["1"]),
        BatchItem.put("a", "new", sort="2").if_absent(),
        BatchItem.delete("a", sort="3").if_value("old"),
        BatchItem.put("", "new"),
    ]
    with pytest.raises(hansa.BatchWriteError, match=r"2 of 4 items failed \(2 applied, 0 unknown\).*item 1") as raised:
        session.batch_write("registers", items)
    done = raised.value
    assert (done.reason, done.applied, done.call, done.keyspace) == (
        "CONDITION_FAILED",
        "maybe",
        "batch_write",
        "registers",
    )
    assert {index: it.reason for index, it in done.failures.items()} == {1: "CONDITION_FAILED", 3: "INVALID"}
    assert isinstance(done.results[1], hansa.ConflictError) and done.results[1].etag == etags["2"]
    assert done.failures[3].field == "items[3].key"
    assert done.receipt.level == "strong" and done.results[0].fence and done.results[0].total is None
    rows = [(it.value, it.etag, bool(it.expires_at)) for it in session.query("registers", "a")]
    assert rows == [(b"new", done.results[0].etag, True), (b"old", etags["2"], False)]
    with pytest.raises(hansa.InvalidError, match="same row"):
        session.batch_write("registers", [BatchItem.put("b", "v"), BatchItem.delete("b")])


def test_items_change_fields_and_siblings(session):
    tags, flag = hansa.Field("set", "tags"), hansa.Field("flag", "active")
    session.add("maps", "a", "old", field=tags)
    items = [
        BatchItem.add("a", "new", field=tags),
        BatchItem.remove("a", "old", field=tags),
        BatchItem.turn("a", True, field=flag),
        BatchItem.turn("b", False, field=flag),
    ]
    assert not session.batch_write("maps", items).failures
    assert list(session.members("maps", "a", field=tags)) == [b"new"]
    assert [session.get("maps", it, field=flag).found for it in "ab"] == [True, False]
    session.put("multis", "a", "old")
    session.batch_write("multis", [BatchItem.put("a", "new", context=session.get("multis", "a").etag)])
    assert session.get("multis", "a").siblings == (b"new",)


def test_repeated_full_batch_counts_once_with_asyncio(url):
    async def main():
        async with hansa.AsyncClient(url, timeout=30, connect_timeout=PATIENCE) as client:
            items = increments(hansa.BATCH_ITEMS_MAX)
            done = await client.batch_write("counters", iter(items), level="eventual")
            unfinished = hansa.Unfinished(done.receipt.request_id, "eventual", done.receipt.served_by)
            again = await client.batch_write("counters", items, repeat=unfinished)
            assert [it.total for it in done.results + again.results] == [1] * 2000
            assert (await client.batch_write("counters", items[:1])).results[0].total == 2

    asyncio.run(main())


@pytest.mark.parametrize(
    ("second", "applied", "temporary"),
    [
        ({}, "maybe", False),
        (failed("CONTENDED", 7, pb.APPLIED_MAYBE), "maybe", False),
        (failed("CONTENDED", 7), "no", True),
        ({"error": {"code": 10, "reason": "CONDITION_FAILED", "applied": pb.APPLIED_NO}}, "no", False),
    ],
)
def test_error_states_whether_any_item_was_applied(fakes, connect, background, second, applied, temporary):
    call = background(connect([fakes.add("eu-1")]).batch_write, "k", increments(2))
    fakes.next().reply(results=[failed("OVERLOADED", 6), second])
    # Task queues and process pools pickle exceptions.
    error = pickle.loads(pickle.dumps(call.exception()))
    assert isinstance(error, hansa.BatchWriteError) and len(error.results) == 2
    assert (error.reason, error.applied, error.temporary, error.unfinished) == ("OVERLOADED", applied, temporary, None)


def test_unknown_item_has_its_own_request_id_and_retires_the_lane(fakes, connect, background):
    client = connect([fakes.add("eu-1")])
    ids, errors = [], []
    for applied in (pb.APPLIED_NO, pb.APPLIED_MAYBE, pb.APPLIED_NO):
        call = background(client.batch_write, "k", increments(2), raise_on_failure=False)
        (request := fakes.next()).reply(results=[{"total": 0}, failed("CONTENDED", 77, applied)])
        assert call.result().results[0].total == 0
        ids.append(identity(request))
        errors.append(call.result().failures[1])
    assert ids[0].session == ids[1].session != ids[2].session
    assert (errors[0].temporary, errors[0].unfinished, errors[0].call) == (True, None, "batch_write")
    assert errors[1].unfinished == hansa.Unfinished(replace(ids[1], session=77), None, "eu-1")
    with pytest.raises(hansa.InvalidError, match="the ID of one item"):
        client.batch_write("k", increments(2), repeat=errors[1].unfinished)


def test_only_a_recorded_failure_resolves_an_item_after_a_lost_reply(fakes, connect, background):
    call = background(connect([fakes.add("eu-1")]).batch_write, "k", increments(3))
    (first := fakes.next()).break_stream()
    reasons = "OVERLOADED", "CONDITION_FAILED", "NOT_UNIQUE"
    (second := fakes.next()).reply(results=[failed(it, 7) for it in reasons])
    assert (identity(second), second.body.items) == (identity(first), first.body.items)
    outcomes = [(it.reason, it.applied) for it in call.exception().results]
    assert outcomes == [("UNKNOWN_OUTCOME", "maybe"), ("CONDITION_FAILED", "no"), ("NOT_UNIQUE", "no")]


def test_batch_uses_one_number_of_a_session_and_rejects_a_short_reply(fakes, connect, background):
    session = connect([fakes.add("eu-1")]).session()
    call = background(session.batch_write, "k", increments(2))
    fakes.next().reply(session_token=b"seen", results=[{}, {}])
    assert not call.result().failures
    call = background(session.batch_write, "k", increments(2))
    (request := fakes.next()).reply(results=[{}])
    options, error = request.body.options, call.exception()
    assert (options.level, options.session_token, options.request_id.seq) == (pb.LEVEL_SESSION, b"seen", 2)
    assert (error.reason, error.applied, error.unfinished.id) == ("BAD_REPLY", "maybe", identity(request))


def test_batch_goes_only_to_a_region_that_may_have_all_keys(fakes, connect, background):
    regions = {b"0": ["eu", "us"], b"1": ["us"], b"2": ["eu"]}
    homes = [pb.Home(keyspace="k", prefix=prefix, regions=it) for prefix, it in regions.items()]
    client = connect([fakes.add(it, homes=homes) for it in ("eu-1", "us-1")])
    call = background(client.batch_write, "k", increments(2))
    fakes.next().reply(results=[{}, {}])
    assert call.result().receipt.served_by == "us-1"
    with pytest.raises(hansa.DeniedError, match="separate batch"):
        client.batch_write("k", increments(3))
    assert fakes.inbox.empty()


def test_mistakes_send_nothing(fakes, connect):
    client = connect([fakes.add("eu-1")])
    for kind, text, mistake in [
        (hansa.InvalidError, "has 0 items", lambda: client.batch_write("k", [])),
        (hansa.InvalidError, "has 1001 items", lambda: client.batch_write("k", increments(1001))),
        (hansa.InvalidError, "too large", lambda: client.batch_write("k", [BatchItem.put("a", bytes(1 << 20))] * 4)),
        (hansa.InvalidError, "already has a condition", lambda: BatchItem.delete("a").if_absent().if_value("v")),
        (hansa.InvalidError, "all siblings", lambda: BatchItem.delete("a", context=None)),
        (TypeError, "list of BatchItem", lambda: client.batch_write("k", {"a": "v"})),
        (TypeError, "'ttl'", lambda: client.batch_write("k", increments(1), ttl=5)),
        (TypeError, "`if_` methods", lambda: BatchItem.put("a", "v", if_absent=True)),
        (TypeError, "`etag` must be bytes", lambda: BatchItem.put("a", "v").if_etag(None)),
        (TypeError, "needs a change", lambda: BatchItem("a")),
    ]:
        with pytest.raises(kind, match=text):
            mistake()
    assert fakes.inbox.empty()
