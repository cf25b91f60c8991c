"""The lock protocol, against a fake node. The conformance suite tests locks on real nodes."""

import asyncio
import re
import time
import types

import grpc
import pytest

import hansa
from cluster import PATIENCE
from hansa.generated import kv_pb2 as pb

# Longer than any test, so that only the test's own clock ends a lease.
LEASE = 3600


@pytest.fixture
def client(fakes, connect):
    fakes.add("eu-1")
    return connect()


@pytest.fixture
def clock(monkeypatch):
    """The clock of all locks. Increase `ahead` to simulate a pause of the process."""
    clock = types.SimpleNamespace(ahead=0)
    monkeypatch.setattr("hansa._lock.monotonic", lambda: time.monotonic() + clock.ahead)
    return clock


@pytest.fixture
def renews_at_once(monkeypatch):
    monkeypatch.setattr("hansa._lock.RENEW_PART", 0)
    monkeypatch.setattr("hansa._lock.RENEW_PAUSE_MAX", 0)


def conflict(request, value=None):
    current = None if value is None else pb.BatchRow(found=True, value=value)
    request.reject("CONDITION_FAILED", grpc.StatusCode.ABORTED, current=current)


def time_out(request):
    request.reject("DEADLINE_EXCEEDED", grpc.StatusCode.DEADLINE_EXCEEDED, pb.APPLIED_MAYBE)


def read(fakes, level, value=None):
    request = fakes.next()
    assert (request.message.WhichOneof("body"), request.body.options.level) == ("get", level)
    request.reply(found=value is not None, value=value)


def first_write(fakes):
    read(fakes, pb.LEVEL_EVENTUAL)
    return fakes.next()


def acquire(fakes, background, lock):
    call = background(lock.acquire)
    request = first_write(fakes)
    request.reply(fence=7)
    assert call.result()
    return request.body


def expect_release(fakes, value):
    request = fakes.next()
    assert (request.body.expect_value, request.body.HasField("value")) == (value, False)
    request.reply()


def test_renewals_extend_the_lease_and_keep_the_fence(fakes, client, background, clock, renews_at_once):
    lock = client.lock("k", "a", lease=LEASE, owner="worker 1")
    first = acquire(fakes, background, lock)
    assert re.fullmatch(rb"hansa-lock/1 [0-9a-f]{32} worker 1", first.value)
    assert (first.expect_absent, first.ttl_ms, first.options.level) == (True, LEASE * 1000, pb.LEVEL_STRONG)
    request = fakes.next()
    clock.ahead = 0.5 * LEASE
    time_out(request)
    request = fakes.next()
    assert (request.body.expect_value, request.body.value, request.body.ttl_ms) == (
        first.value,
        first.value,
        LEASE * 1000,
    )
    request.reply(fence=8)
    request = fakes.next()
    clock.ahead = 1.2 * LEASE
    assert (lock.held, lock.fence, lock.wait_lost(0)) == (True, 7, False)
    conflict(request)
    assert lock.wait_lost(PATIENCE) and not lock.held


def test_late_renewal_does_not_restore_a_lost_lock(fakes, client, background, clock, renews_at_once):
    lock = client.lock("k", "a", lease=LEASE)
    acquire(fakes, background, lock)
    request = fakes.next()
    clock.ahead = 0.5 * LEASE
    request.reply(fence=8)
    # The lease now ends at 0.9. This renewal would extend it to 1.4.
    request = fakes.next()
    clock.ahead = 0.95 * LEASE
    assert not lock.held
    request.reply(fence=9)
    call = background(client.get, "k", "b")
    fakes.next().reply()
    call.result()
    assert not lock.held


@pytest.mark.parametrize("is_late", [False, True])
def test_unconfirmed_attempt_is_recognized_by_its_value(fakes, client, background, clock, is_late):
    lock = client.lock("k", "a", lease=LEASE)
    call = background(lock.acquire)
    first = first_write(fakes)
    if is_late:
        clock.ahead = 0.95 * LEASE
        first.reply(fence=7)
    else:
        time_out(first)
    read(fakes, pb.LEVEL_EVENTUAL, first.body.value)
    conflict(fakes.next(), first.body.value)
    claim = fakes.next()
    assert claim.body.expect_value == first.body.value
    claim.reply(fence=8)
    assert (call.result(), lock.held, lock.fence) == (True, True, 8)


@pytest.mark.parametrize("finds_own", [False, True])
def test_waiter_reads_first_after_an_unknown_outcome(fakes, client, background, finds_own):
    call = background(client.lock("k", "a", lease=LEASE).acquire)
    first = first_write(fakes)
    time_out(first)
    read(fakes, pb.LEVEL_EVENTUAL, b"other")
    read(fakes, pb.LEVEL_EVENTUAL)
    read(fakes, pb.LEVEL_STRONG, b"other")
    read(fakes, pb.LEVEL_EVENTUAL)
    read(fakes, pb.LEVEL_STRONG, first.body.value if finds_own else None)
    second = fakes.next()
    assert (second.body.expect_absent, second.body.value) == (True, first.body.value)
    second.reply(fence=7)
    assert call.result()


def test_context_fails_if_the_lock_stays_held(fakes, client, background):
    call = background(client.lock("k", "a", wait=0).__enter__)
    conflict(first_write(fakes), b"secret")
    assert call.exception().current.value == b"secret"
    assert "secret" not in repr(call.exception())


def test_waiter_writes_nothing_while_the_lock_is_held(fakes, client, background, monkeypatch):
    monkeypatch.setattr("hansa._lock.PAUSE_MIN", 0)
    call = background(client.lock("k", "a", lease=LEASE).acquire)
    for _ in range(3):
        read(fakes, pb.LEVEL_EVENTUAL, b"other")
    fakes.next().reject("LEVEL_NOT_SUPPORTED", grpc.StatusCode.INVALID_ARGUMENT)
    read(fakes, pb.LEVEL_STRONG, b"other")
    read(fakes, pb.LEVEL_EVENTUAL)
    read(fakes, pb.LEVEL_STRONG)
    fakes.next().reply(fence=7)
    assert call.result()


@pytest.mark.parametrize("holder", [None, b"other"])
def test_stale_replica_does_not_decide_the_last_attempt(fakes, client, background, clock, holder):
    call = background(client.lock("k", "a", lease=LEASE, wait=600).__enter__)
    request = fakes.next()
    clock.ahead = 600
    request.reply(found=True, value=b"stale")
    read(fakes, pb.LEVEL_EVENTUAL, b"stale")
    read(fakes, pb.LEVEL_STRONG, holder)
    if holder:
        assert (call.exception().reason, call.exception().current.value) == ("CONDITION_FAILED", holder)
    else:
        fakes.next().reply(fence=7)
        assert call.result().held


@pytest.mark.parametrize("cause", ["lease", "release", "close"])
@pytest.mark.parametrize("failure", [None, KeyError])
def test_block_reports_a_lost_lock_unless_it_failed(fakes, client, background, clock, cause, failure):
    lock = client.lock("k", "nightly", lease=LEASE)
    acquire(fakes, background, lock)
    clock.ahead = LEASE if cause == "lease" else 0
    if cause == "close":
        client.close()
    call = background(lock.__exit__, failure, None, None)
    if cause != "close":
        fakes.next().reply() if cause == "lease" else conflict(fakes.next())
    error = call.exception()
    if failure:
        assert error is None
    else:
        assert (type(error), error.reason, error.applied) == (hansa.ConflictError, "LOCK_LOST", "maybe")
        assert "`lock` of `nightly` in keyspace `k`" in str(error)


def test_block_reports_nothing_after_an_explicit_release(fakes, client, background):
    lock = client.lock("k", "a", lease=LEASE)
    acquire(fakes, background, lock)
    for end in (lock.release, lambda: lock.__exit__(None, None, None)):
        call = background(end)
        conflict(fakes.next())
        call.result()


def test_reply_without_a_fence_is_released(fakes, client, background):
    call = background(client.lock("k", "a").acquire)
    request = first_write(fakes)
    request.reply(etag=b"1")
    assert call.exception().reason == "NOT_SERVED"
    expect_release(fakes, request.body.value)


def test_reply_without_a_version_gets_its_fence_from_a_renewal(fakes, client, background):
    lock = client.lock("k", "a", lease=LEASE, wait=PATIENCE)
    call = background(lock.acquire)
    first = first_write(fakes)
    first.reply()
    conflict(first_write(fakes), first.body.value)
    renewal = fakes.next()
    renewal.reply(fence=8)
    assert call.result() and (renewal.body.expect_value, lock.fence) == (first.body.value, 8)


def test_closing_the_client_ends_the_lock(fakes, client, background):
    lock = client.lock("k", "a", lease=LEASE)
    acquire(fakes, background, lock)
    with pytest.raises(hansa.InvalidError, match="in use"):
        lock.acquire()
    client.close()
    assert not lock.held and lock.wait_lost()


def test_cancelled_attempt_is_released(fakes):
    async def scenario():
        async with hansa.AsyncClient(fakes.add("eu-1").url, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
            task = asyncio.create_task(client.lock("k", "a").acquire())
            request = await asyncio.to_thread(first_write, fakes)
            task.cancel()
            await asyncio.to_thread(expect_release, fakes, request.body.value)

    asyncio.run(scenario())
