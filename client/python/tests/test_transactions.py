"""Retries, reruns and mistakes in transactions, against fake nodes. The conformance suite uses real ones."""

import asyncio
import pickle
import threading
import time

import pytest
from grpc import StatusCode

import hansa
from cluster import PATIENCE
from hansa.generated import kv_pb2 as pb


@pytest.fixture
def client(fakes, connect):
    fakes.add("eu-1")
    fakes.add("us-1")
    return connect()


def row(value):
    return {"found": True, "value": value, "etag": b"etag " + value}


def identity(received):
    return received.body.options.request_id.session, received.body.options.request_id.seq


def conflict(received, *failed):
    received.reject("CONDITION_FAILED", StatusCode.ABORTED, failed_items=failed)


def test_interrupted_commit_moves_to_another_region_and_its_replay_has_no_rows(fakes, client, background):
    builder = client.transact().add("k", "a", 1).read("k", "b")
    call = background(builder.commit)
    (first := fakes.next()).break_stream()
    (second := fakes.next()).reject("DEADLINE_EXCEEDED", applied=pb.APPLIED_MAYBE)
    call = background(builder.commit, repeat=call.exception().unfinished)
    (third := fakes.next()).reply(replayed=True, transaction_id="t")
    assert second.node is not first.node and identity(first) == identity(second) == identity(third) != (0, 0)
    done = call.result()
    assert (done.replayed, done.transaction_id) == (True, "t")
    for access in (lambda: done.written(0), lambda: done.row(1)):
        with pytest.raises(hansa.IndeterminateError, match=r"REPLAYED.*applied: maybe") as raised:
            access()
        call = background(builder.commit, repeat=raised.value.unfinished)
        (again := fakes.next()).reply(replayed=True)
        assert identity(again) == identity(first) and call.result().replayed


def test_read_only_transaction_has_no_request_id_and_returns_only_requested_rows(fakes, client, background):
    call = background(client.transact().item(hansa.Item("k", "a").if_found()).read("k", "b").commit)
    (sent := fakes.next()).reply(rows=[{}, {}])
    assert not sent.body.options.HasField("request_id") and not call.result().row(1).found
    with pytest.raises(hansa.InvalidError, match="the result has no item 0 with `read`: correct the index"):
        call.result().row(0)


@pytest.mark.parametrize(
    ("reason", "applied"), [("CONDITION_FAILED", "no"), ("OVERFLOW", "no"), ("CONTENDED", "maybe")]
)
def test_only_a_recorded_failure_resolves_an_unknown_outcome(fakes, client, background, reason, applied):
    call = background(client.transact().add("k", "a", 1).commit)
    fakes.next().break_stream()
    fakes.next().reject(reason, StatusCode.ABORTED, failed_items=[{"reason": reason}])
    error = pickle.loads(pickle.dumps(call.exception()))
    assert error.applied == applied
    assert applied == "maybe" or error.failed_items == (hansa.FailedItem(index=0, reason=reason, current=None),)


def test_locked_row_is_not_a_failed_condition(fakes, client, background):
    call = background(client.cas, "k", "a", "v", if_absent=True)
    fakes.next().reject("CONTENDED", StatusCode.UNAVAILABLE)
    assert type(call.exception()) is hansa.UnavailableError and call.exception().temporary


def test_residency_of_every_item_decides_the_region(fakes, connect, background):
    for name in ("eu-1", "us-1"):
        fakes.add(name, homes=[pb.Home(keyspace="r", prefix=b"us/", regions=["us"])])
    call = background(connect().transact().delete("k", "a").delete("r", "us/1").commit)
    (sent := fakes.next()).reply(written=[{}, {}])
    assert sent.node.hello.node == call.result().receipt.served_by == "us-1"


def test_keyspaces_with_different_regions_are_not_tried_elsewhere(fakes, client, background):
    call = background(client.transact().delete("k", "a").delete("r", "a").commit)
    fakes.next().reject("RESIDENCY", StatusCode.PERMISSION_DENIED)
    assert (call.exception().reason, call.exception().attempts) == ("RESIDENCY", 1)


def test_request_that_the_node_does_not_know_is_not_served(fakes, connect, background):
    fakes.add("eu-1")
    call = background(connect().transact().delete("k", "a").commit)
    for _ in range(3):
        fakes.next().reject("INVALID", StatusCode.INVALID_ARGUMENT, field="body")
    assert (call.exception().reason, call.exception().applied) == ("NOT_SERVED", "no")


def test_rerun_uses_the_values_of_the_error_and_a_new_request_id(fakes, client, background):
    def function(tx):
        tx.put("k", "a", b"".join(tx.get("k", it) for it in "abca"))
        return threading.get_ident()

    call = background(lambda: client.transaction(function) == threading.get_ident())
    for value in (b"1", b"2", b"3"):
        (read := fakes.next()).reply(**row(value))
        assert read.body.options.level == pb.LEVEL_EVENTUAL
    conflict(first := fakes.next(), {"index": 0, "current": row(b"4")}, {"index": 2})
    (read := fakes.next()).reply(**row(b"5"))
    assert (read.body.key, read.body.options.level) == (b"c", pb.LEVEL_STRONG)
    (second := fakes.next()).reply(written=[{}] * 3)
    assert [(it.etag, it.put) for it in second.body.items] == [(b"etag 4", b"4254"), (b"etag 2", b""), (b"etag 5", b"")]
    assert identity(first) != identity(second) and call.result()


def test_unknown_outcome_does_not_rerun_the_function(fakes, client, background):
    runs = []
    call = background(client.transaction, lambda tx: runs.append(tx.put("k", "a", "v")))
    fakes.next().reject("UNKNOWN_OUTCOME", applied=pb.APPLIED_MAYBE)
    error = call.exception()
    assert (type(error), error.call, error.unfinished, len(runs)) == (hansa.IndeterminateError, "transaction", None, 1)


@pytest.mark.parametrize("step", ["commit", "retry", "read"])
def test_errors_of_a_function_do_not_recommend_a_request_id_or_another_level(fakes, client, background, step):
    call = background(client.transaction, lambda tx: tx.get("k", "a") if step == "read" else tx.put("k", "a", "v"))
    if step == "retry":
        fakes.next().break_stream()
    applied = pb.APPLIED_MAYBE if step == "commit" else pb.APPLIED_NO
    fakes.next().reject("DEADLINE_EXCEEDED", applied=applied, message="use the same request ID, or level eventual")
    text = f"{call.exception()} {call.exception()!r}"
    assert ("a read of the function" if step == "read" else "may have committed: read its rows") in text
    assert "request ID" not in text and "eventual" not in text


def test_blocking_function_that_outlasts_the_timeout_commits_nothing(fakes, client):
    def slow(tx):
        tx.put("k", "a", "v")
        time.sleep(0.02)

    with pytest.raises(hansa.UnavailableError, match=r"DEADLINE_EXCEEDED.*applied: no"):
        client.transaction(slow, timeout=0.01)
    assert fakes.inbox.empty()


def test_async_function_ends_at_the_timeout_or_when_cancelled(fakes):
    started = asyncio.Event()

    async def hanging(tx):
        tx.put("k", "a", "v")
        started.set()
        await asyncio.Future()

    async def stubborn(tx):
        with pytest.raises(asyncio.CancelledError):
            await hanging(tx)

    async def failing(tx):
        raise TimeoutError("of the application")

    async def main():
        async with hansa.AsyncClient(fakes.add("eu-1").url, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
            call = asyncio.create_task(client.transaction(hanging))
            await started.wait()
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call
            for function in (hanging, stubborn):
                with pytest.raises(hansa.UnavailableError, match=r"DEADLINE_EXCEEDED.*was waiting.*applied: no"):
                    await asyncio.wait_for(client.transaction(function, timeout=0.02), PATIENCE)
            with pytest.raises(TimeoutError, match="of the application"):
                await client.transaction(failing)

    asyncio.run(main())
    assert fakes.inbox.empty()


def test_function_stops_waiting_for_its_session_after_one_fallback(fakes, client, background):
    call = background(client.session().transaction, lambda tx: [tx.get("k", it) for it in "abc"])
    for met in (0, 1):
        (read := fakes.next()).reply(wish=met)
        session, eventual = read.body.options.wishes
        assert (session.level, eventual.level) == (pb.LEVEL_SESSION, pb.LEVEL_EVENTUAL)
        assert 0 < session.within_ms <= PATIENCE * 1000 / 2
    (read := fakes.next()).reply()
    assert read.body.options.level == pb.LEVEL_EVENTUAL
    fakes.next().reject("SESSION_UNAVAILABLE")
    assert (call.exception().reason, call.exception().applied) == ("SESSION_UNAVAILABLE", "no")


def test_timeout_after_a_conflict_is_contention(fakes, client, background):
    call = background(client.transaction, lambda tx: tx.get("k", "a"))
    fakes.next().reply()
    conflict(fakes.next(), {"current": row(b"1")})
    fakes.next().reject("DEADLINE_EXCEEDED")
    assert (call.exception().reason, call.exception().temporary) == ("CONTENDED", True)


def test_exception_from_unvalidated_reads_does_not_reach_the_caller(fakes, client, background):
    call = background(client.transaction, lambda tx: int(tx.get("k", "a")))
    fakes.next().reject("ACCESS_DENIED", StatusCode.PERMISSION_DENIED)
    (read := fakes.next()).reply()
    assert read.body.options.level == pb.LEVEL_STRONG
    fakes.next().reject("DEADLINE_EXCEEDED")
    assert call.exception().reason == "DEADLINE_EXCEEDED"


@pytest.mark.parametrize(
    ("mistake", "kind", "text"),
    [
        (lambda tx: [tx.put("k", str(it), "v") for it in range(150)], hansa.InvalidError, "at most 100 rows"),
        (lambda tx: tx.put("k", "b", "v", ttl=0), hansa.InvalidError, "`ttl`"),
        (lambda tx: tx.put("k", "b", None), TypeError, "`value`"),
        (lambda tx: tx.delete("k", None), TypeError, "`key`"),
        (lambda tx: tx.get("k", None), TypeError, "`key`"),
    ],
)
def test_caught_error_of_the_handle_fails_the_transaction(fakes, client, mistake, kind, text):
    def function(tx):
        tx.put("k", "a", "v")
        with pytest.raises(kind):
            mistake(tx)

    with pytest.raises(kind, match=text):
        client.transaction(function)
    assert fakes.inbox.empty()


@pytest.mark.parametrize("is_stale", [False, True])
def test_caught_error_of_a_read_counts_only_if_the_other_reads_are_current(fakes, client, background, is_stale):
    def function(tx):
        tx.put("k", "c", "v")
        if tx.get("k", "a") is None:
            with pytest.raises(hansa.HansaError):
                tx.get("mars", "b")

    call = background(client.transaction, function)
    fakes.next().reply()
    fakes.next().reject("UNKNOWN_KEYSPACE", StatusCode.NOT_FOUND)
    check = fakes.next()
    assert [(it.key, it.HasField("change")) for it in check.body.items] == [(b"a", False)]
    if is_stale:
        conflict(check, {"current": row(b"1")})
        (commit := fakes.next()).reply(written=[{}, {}])
        assert commit.body.items[0].put == b"v" and call.result() is None
    else:
        check.reply()
        assert (call.exception().reason, call.exception().keyspace) == ("UNKNOWN_KEYSPACE", "mars")


def test_rejected_write_of_a_task_that_was_not_awaited_fails_the_transaction(fakes):
    tasks = []

    async def late(tx):
        tx.put("k", "b", "v")

    async def function(tx):
        tx.put("k", "a", "v")
        tasks.append(asyncio.create_task(late(tx)))

    async def main():
        async with hansa.AsyncClient(fakes.add("eu-1").url, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
            with pytest.raises(hansa.InvalidError, match="has ended") as raised:
                await client.transaction(function)
            assert tasks[0].exception() is raised.value

    asyncio.run(main())
    assert fakes.inbox.empty()


@pytest.mark.parametrize(
    ("details", "keyspace", "field"),
    [
        ({"field": "items[1].key"}, "stock", "key"),
        ({"field": "items[1]"}, "stock", ""),
        ({"failed_items": [pb.FailedItem(index=1)]}, "stock", ""),
        ({"field": "items[10]"}, "", "items[10]"),
        ({}, "", ""),
    ],
)
def test_error_of_a_function_names_the_keyspace_of_its_item(fakes, client, background, details, keyspace, field):
    message = f"{details.get('field', 'items[1]')}: the key `items[0]` is wrong"
    call = background(client.transaction, lambda tx: (tx.delete("k", "a"), tx.delete("stock", "a")))
    fakes.next().reject("WRONG_TYPE", StatusCode.INVALID_ARGUMENT, message=message, **details)
    error = call.exception()
    added = "; items[1] is a row in keyspace `stock`" if keyspace else ""
    assert (error.keyspace, error.field, error.message) == (keyspace, field, message + added)


def test_mistakes_fail_before_anything_is_sent(fakes, client):
    async def asynchronous(tx):
        tx.put("k", "a", "v")

    def generator(tx):
        yield tx.put("k", "a", "v")

    item, ended = hansa.Item("k", "a"), client.transaction(lambda tx: tx)
    for mistake in (
        lambda: item.if_etag(None),
        lambda: item.if_value(None),
        lambda: item.if_at_least(None),
        lambda: item.if_absent(False),
        lambda: item.put(None),
        lambda: item.add(1.5),
        lambda: client.transact([item]),
        lambda: client.transact().put("k", "a", "v", if_absent=True),
        lambda: client.transaction(asynchronous),
        lambda: client.transaction(generator),
        lambda: client.transaction(print, timeuot=1),
        lambda: client.transaction(lambda tx: tx.put("k", "a", "v", tll=5)),
    ):
        with pytest.raises(TypeError):
            mistake()
    for mistake in (
        lambda: client.transact().delete("k", "a").commit(level="eventual"),
        lambda: client.transaction(print, level="session"),
        lambda: ended.get("k", "a"),
        lambda: ended.put("k", "a", "v"),
        lambda: client.transact().items([item] * 1000).commit(),
        lambda: client.transaction(lambda tx: [tx.delete("k", str(it)) for it in range(101)]),
    ):
        with pytest.raises(hansa.InvalidError):
            mistake()
    assert fakes.inbox.empty()


def test_async_function_must_finish_its_reads(fakes):
    reads = []

    async def hasty(tx):
        tx.put("k", "a", "v")
        reads.append(asyncio.create_task(tx.get("k", "b")))
        await asyncio.to_thread(fakes.next)

    async def forgetful(tx):
        tx.put("k", "c", "v")
        return hasty(tx)

    async def main():
        async with hansa.AsyncClient(fakes.add("eu-1").url, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
            with pytest.raises(TypeError, match="async def"):
                await client.transaction(lambda tx: tx.put("k", "a", "v"))
            with pytest.raises(TypeError, match="await it"):
                await client.transaction(forgetful)
            with pytest.raises(hansa.InvalidError, match="in flight"):
                await client.transaction(hasty)
            reads[0].cancel()

    asyncio.run(main())
    assert fakes.inbox.empty()


def test_function_reports_its_runs_and_stays_with_the_node_of_a_conflict(fakes, client, background, monkeypatch):
    # A pause would outlast the timeout.
    monkeypatch.setattr("hansa._transaction.jitter", lambda *_: 10 * PATIENCE)

    def slow(tx):
        if tx.get("k", "a") is None:
            time.sleep(0.1)
        tx.put("k", "a", "v")

    call = background(client.transaction, slow)
    fakes.next().reply()
    (nearest := fakes.next()).reject("NOT_HERE")
    # Without failed items, the next run must read the row again.
    conflict(first := fakes.next())
    (read := fakes.next()).reply(**row(b"1"))
    (second := fakes.next()).reply(written=[{}])
    call.result()
    assert nearest.node is not first.node and first.node is read.node is second.node
    assert (read.body.options.level, second.body.items[0].etag) == (pb.LEVEL_STRONG, b"etag 1")

    call = background(client.transaction, lambda tx: int(tx.get("k", "a")))
    fakes.next().reply()
    (check := fakes.next()).reply()
    assert isinstance(call.exception(), TypeError)
    runs = [it.body.function for it in (first, second, check)]
    assert [it.earlier_runs for it in runs] == [0, 1, 0] and runs[0].run_ms >= 100
    assert runs[0].id == runs[1].id != runs[2].id != 0
