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
    clock = types.SimpleNamespace(ahead=0, monotonic=lambda: time.monotonic() + clock.ahead)
    monkeypatch.setattr("hansa._lock.time", clock)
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


def acquire(fakes, background, lock):
    call = background(lock.acquire)
    request = fakes.next()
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
    first = fakes.next()
    if is_late:
        clock.ahead = 0.95 * LEASE
        first.reply(fence=7)
    else:
        time_out(first)
    conflict(fakes.next(), first.body.value)
    claim = fakes.next()
    assert claim.body.expect_value == first.body.value
    claim.reply(fence=8)
    assert (call.result(), lock.held, lock.fence) == (True, True, 8)


def test_context_fails_if_the_lock_stays_held(fakes, client, background):
    call = background(client.lock("k", "a", wait=0).__enter__)
    conflict(fakes.next(), b"secret")
    assert call.exception().current.value == b"secret"
    assert "secret" not in repr(call.exception())


def test_reply_without_a_fence_is_released(fakes, client, background):
    call = background(client.lock("k", "a").acquire)
    request = fakes.next()
    request.reply()
    assert call.exception().reason == "NOT_SERVED"
    expect_release(fakes, request.body.value)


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
            request = await asyncio.to_thread(fakes.next)
            task.cancel()
            await asyncio.to_thread(expect_release, fakes, request.body.value)

    asyncio.run(scenario())
