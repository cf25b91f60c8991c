"""Routing, failover and request IDs, against fake nodes."""

import pickle

import grpc
import pytest

import hansa
from cluster import eventually, reserve_port
from hansa._retry import RetryBudget
from hansa._write_health import WriteHealth
from hansa.generated import admin_pb2
from hansa.generated import kv_pb2 as pb


def identity(received):
    sent = received.body.options.request_id
    return sent.session, sent.seq, sent.issued_hlc


@pytest.fixture
def two_regions(fakes, connect):
    us, eu = fakes.add("us-1"), fakes.add("eu-1")
    return connect(), eu, us


@pytest.mark.parametrize(
    ("operation", "level", "expected"),
    [
        ("put", "strong", "us-1"),
        ("put", "eventual", "eu-1"),
        ("increment", "strong", "us-1"),
        ("increment", "eventual", "eu-1"),
        ("increment", None, "eu-1"),
    ],
)
def test_interrupted_write_is_retried_only_where_it_is_recognized(
    fakes, two_regions, background, operation, level, expected
):
    client, eu, _ = two_regions
    call = background(getattr(client, operation), "k", "a", "v" if operation == "put" else 1, level=level)
    first = fakes.next()
    assert first.node is eu
    eu.hello.server_hlc += 1
    first.break_stream()
    second = fakes.next()
    retry = second.body.options.request_id
    assert (second.node.hello.node, identity(second)) == (expected, identity(first))
    assert (retry.attempt, retry.first_node, retry.first_level) == (1, "eu-1", first.body.options.level)
    second.reply()
    assert call.result().receipt.attempts == 2


def test_increment_with_an_unknown_outcome_can_be_repeated(fakes, two_regions, background):
    client, eu, _ = two_regions
    call = background(client.increment, "k", "a", level="eventual")
    first = fakes.next()
    first.reject("DEADLINE_EXCEEDED", grpc.StatusCode.DEADLINE_EXCEEDED, pb.APPLIED_MAYBE)
    error = pickle.loads(pickle.dumps(call.exception()))
    assert (type(error), error.reason, error.applied) == (hansa.IndeterminateError, "DEADLINE_EXCEEDED", "maybe")
    assert (error.call, error.keyspace) == ("increment", "k") and "`increment` in keyspace `k`" in str(error)

    # A write with the same lane would replace the node's record of the interrupted write.
    call = background(client.increment, "k", "a", level="eventual")
    other = fakes.next()
    assert identity(other)[0] != identity(first)[0]
    other.reply()
    call.result()

    call = background(client.increment, "k", "a", repeat=error.unfinished)
    repeated = fakes.next()
    assert (repeated.node, identity(repeated)) == (eu, identity(first))
    assert (repeated.body.options.request_id.attempt, repeated.body.options.level) == (1, pb.LEVEL_EVENTUAL)
    repeated.reply(total=2)
    assert call.result().total == 2


@pytest.mark.parametrize(
    ("reason", "code", "expected"),
    [
        ("SESSION_UNAVAILABLE", grpc.StatusCode.UNAVAILABLE, ("UNKNOWN_OUTCOME", "maybe")),
        ("CONDITION_FAILED", grpc.StatusCode.ABORTED, ("CONDITION_FAILED", "no")),
    ],
)
def test_rejected_retry_keeps_the_outcome_unknown_unless_it_is_the_outcome(
    fakes, two_regions, background, reason, code, expected
):
    call = background(two_regions[0].cas, "k", "a", "v", if_absent=True)
    fakes.next().break_stream()
    fakes.next().reject(reason, code)
    assert (call.exception().reason, call.exception().applied) == expected


@pytest.mark.parametrize("level", ["strong", None])
@pytest.mark.parametrize("operation", ["get", "increment"])
@pytest.mark.parametrize("last", ["OK", "QUORUM_UNREACHABLE", "SHUTTING_DOWN"])
def test_call_without_a_quorum_tries_each_other_region_once(fakes, connect, background, operation, level, last):
    for name in ("eu-1", "eu-2", "us-1", "ap-1", "sa-1"):
        fakes.add(name)
    fakes.nodes[-1].server.stop(None).wait()
    call = background(getattr(connect(), operation), "k", "a", level=level)
    regions = []
    for outcome in ("QUORUM_UNREACHABLE", "QUORUM_UNREACHABLE", last):
        request = fakes.next()
        regions.append(request.node.hello.region)
        request.reply() if outcome == "OK" else request.reject(outcome)
    assert sorted(regions) == ["ap", "eu", "us"]
    if last == "OK":
        assert call.result().receipt.attempts == 3
    else:
        error = call.exception()
        assert (error.reason, error.applied, error.attempts) == ("QUORUM_UNREACHABLE", "no", 3)


@pytest.mark.parametrize(
    ("settings", "options"),
    [({"stay_in_region": True}, {"level": "strong"}), ({}, {"ack_regions": 1}), ({}, {"level": "session"})],
)
def test_call_that_relies_on_its_region_stays_without_a_quorum(fakes, connect, background, settings, options):
    fakes.add("eu-1"), fakes.add("us-1")
    call = background(connect(**settings).put, "k", "a", "v", **options)
    fakes.next().reject("QUORUM_UNREACHABLE")
    assert (call.exception().reason, call.exception().attempts) == ("QUORUM_UNREACHABLE", 1)


@pytest.mark.parametrize("by_trailer", [False, True])
def test_write_that_was_not_applied_fails_over_as_a_first_attempt(fakes, two_regions, background, by_trailer):
    client, _, us = two_regions
    call = background(client.increment, "k", "a", level="eventual")
    if by_trailer:
        fakes.next().break_stream(("hansa-unanswered", "not-applied"))
    else:
        fakes.next().reject("SHUTTING_DOWN")
    second = fakes.next()
    assert (second.node, second.body.options.request_id.attempt) == (us, 0)
    second.reply()
    call.result()


@pytest.mark.parametrize("reason", ["OVERLOADED", "RATE_LIMITED"])
def test_busy_node_is_retried_after_its_hint(fakes, two_regions, background, reason):
    client, eu, _ = two_regions
    call = background(client.get, "k", "a")
    fakes.next().reject(reason, grpc.StatusCode.RESOURCE_EXHAUSTED, retry_after_ms=100)
    second = fakes.next()
    assert second.node is eu
    second.reply()
    assert call.result().receipt.elapsed >= 0.099


@pytest.mark.parametrize(("interval_ms", "successes", "is_exhausted"), [(1, 1, True), (100, 0, False), (1, 10, False)])
def test_retry_budget_is_exhausted_only_while_many_requests_are_rejected(interval_ms, successes, is_exhausted):
    budget = RetryBudget()
    for now_ms in range(0, 10_000, interval_ms):
        budget.rejected(now_ms / 1000)
        for _ in range(successes):
            budget.succeeded()
    assert budget.is_exhausted(10) == is_exhausted
    assert not budget.is_exhausted(12)


def test_retry_budget_outlasts_a_short_burst():
    budget = RetryBudget()
    for _ in range(10_000):
        budget.rejected(0)
    assert not budget.is_exhausted(0.5)


def test_node_with_an_exhausted_retry_budget_is_skipped(fakes, two_regions, background, monkeypatch):
    client, eu, us = two_regions
    exhausted = []
    monkeypatch.setattr(RetryBudget, "rejected", lambda budget, _now: exhausted.append(budget))
    monkeypatch.setattr(RetryBudget, "is_exhausted", lambda budget, _now: budget in exhausted)
    call = background(client.put, "k", "a", "v")
    for node in (eu, us):
        request = fakes.next()
        assert request.node is node
        request.reject("OVERLOADED", grpc.StatusCode.RESOURCE_EXHAUSTED, retry_after_ms=100)
    with pytest.raises(hansa.OverloadedError) as raised:
        call.result()
    assert raised.value.attempts == 2


def test_concurrent_writes_use_separate_lanes_which_are_reused(fakes, two_regions, background):
    rounds = []
    for _ in range(2):
        calls = [background(two_regions[0].increment, "k", "a") for _ in range(3)]
        requests = [fakes.next() for _ in calls]
        rounds.append({identity(it)[:2] for it in requests})
        for request in requests:
            request.reply()
        for call in calls:
            call.result()
    assert len({session for session, _ in rounds[0]}) == 3
    assert rounds[1] == {(session, 2) for session, _ in rounds[0]}


def test_session_adopts_the_token_of_an_error(fakes, two_regions, background):
    session = two_regions[0].session(b"old")
    call = background(session.get, "k", "a")
    request = fakes.next()
    assert request.body.options.session_token == b"old"
    request.reject("SESSION_LOST", grpc.StatusCode.DATA_LOSS, session_token=b"new")
    assert isinstance(call.exception(), hansa.CorruptError)
    assert session.token() == b"new"


def test_slow_read_is_hedged(fakes, two_regions, background, monkeypatch):
    client, eu, us = two_regions
    monkeypatch.setattr("hansa._call.HEDGE_AFTER", 0.01)
    call = background(client.get, "k", "a")
    requests = {it.node: it for it in (fakes.next(), fakes.next())}
    requests[us].reply(found=True)
    assert call.result().receipt.served_by == "us-1"
    assert eu.next_cancellation() == requests[eu].message.id


def test_silent_node_is_avoided_until_it_responds(fakes, connect, monkeypatch):
    monkeypatch.setattr("hansa._pipe.PING_AFTER", 0.05)
    monkeypatch.setattr("hansa._pipe.SILENT_AFTER", 0.1)
    _, eu = fakes.add("us-1"), fakes.add("eu-1")
    client = connect()
    eu.answers_pings = False
    eventually(lambda: client.endpoints()[0].node == "us-1", "the silent node to be avoided")
    eu.answers_pings = True
    for outbox in eu.outboxes:
        outbox.put(pb.PipeReply(id=2**63, hello=eu.hello))
    eventually(lambda: client.endpoints()[0].node == "eu-1", "the node to be used again")


def test_node_that_completes_no_writes_is_avoided_for_writes_only(fakes, two_regions, background, monkeypatch):
    client, eu, us = two_regions
    monkeypatch.setattr("hansa._write_health.STALLED_AFTER", 0)
    monkeypatch.setattr("hansa._write_health.EVIDENCE_MIN", -60)
    monkeypatch.setattr("hansa._write_health.TRIAL_EVERY", 600)
    call = background(client.put, "k", "a", "v")
    fakes.next().reject("DEADLINE_EXCEEDED", grpc.StatusCode.DEADLINE_EXCEEDED, pb.APPLIED_MAYBE)
    assert call.exception().unfinished.node == "eu-1"
    for operation, node in ((lambda: client.put("k", "a", "v"), us), (lambda: client.get("k", "a"), eu)):
        call = background(operation)
        request = fakes.next()
        assert request.node is node
        request.reply()
        call.result()


def test_restricted_keys_never_reach_another_region(fakes, connect, background):
    homes = [pb.Home(keyspace="k", prefix=b"us/", regions=["us"])]
    eu, us = fakes.add("eu-1", homes=homes), fakes.add("us-1", homes=homes)
    call = background(connect().put, "k", "us/a", "v")
    request = fakes.next()
    assert request.node is us
    request.reply()
    call.result()
    with pytest.raises(hansa.DeniedError) as raised:
        connect([eu]).get("k", "us/a")
    assert (raised.value.reason, raised.value.regions) == ("RESIDENCY", ("us",))


def test_client_can_stay_in_its_region(fakes, connect, background):
    fakes.add("us-1")
    eu = fakes.add("eu-1")
    call = background(connect(stay_in_region=True).get, "k", "a")
    for _ in range(3):
        request = fakes.next()
        assert request.node is eu
        request.reject("SHUTTING_DOWN")
    assert call.exception().reason == "SHUTTING_DOWN"


def test_endpoint_in_the_wrong_region_is_not_used(fakes):
    with (
        hansa.Client(f"eu={fakes.add('us-1').url}", timeout=60, connect_timeout=60) as client,
        pytest.raises(hansa.InvalidError, match="WRONG_ENDPOINT"),
    ):
        client.get("k", "a")


def test_answer_of_a_node_takes_precedence_over_an_unreachable_endpoint(fakes):
    node = fakes.add("eu-1")
    with reserve_port() as holder:
        endpoints = [f"us={node.url}", f"127.0.0.1:{holder.getsockname()[1]}"]
        with hansa.Client(endpoints, timeout=60, connect_timeout=60) as client:
            with pytest.raises(hansa.InvalidError, match="WRONG_ENDPOINT") as raised:
                client.get("k", "a")
            assert raised.value.endpoint == node.url


@pytest.mark.parametrize(
    ("milliseconds", "order"),
    [((9, 1, 5, 50), [2, 0, 1, 3]), ((12, 1, 13, 5), [1, 3, 0, 2]), ((9, 1, 30, 5), [0, 1, 3, 2])],
)
def test_first_listed_of_the_equally_near_regions_is_chosen(milliseconds, order):
    client = hansa.AsyncClient([f"{region}=127.0.0.1:{port}" for port, region in enumerate("abac", 1)])
    endpoints = client._core.router().endpoints
    for endpoint, round_trip in zip(endpoints, milliseconds, strict=True):
        endpoint.round_trip = round_trip / 1000
    assert [it.url for it in client.endpoints()] == [endpoints[it].address.url for it in order]


def test_unreachable_cluster_has_applied_nothing():
    with (
        reserve_port() as holder,
        hansa.Client(url := f"http://127.0.0.1:{holder.getsockname()[1]}", timeout=60) as client,
    ):
        with pytest.raises(hansa.UnreachableError, match=url) as raised:
            client.increment("k", "a")
        assert (raised.value.applied, raised.value.unfinished, client.endpoints()[0].down) == ("no", None, True)


def test_discovery_follows_the_topology(fakes, connect, monkeypatch):
    monkeypatch.setattr("hansa._pipe.PING_AFTER", 0.05)
    monkeypatch.setattr("hansa._pipe.SILENT_AFTER", 0.1)
    eu, us, ap = fakes.add("eu-1"), fakes.add("us-1"), fakes.add("ap-1")

    def publish(epoch, *nodes, witness=None):
        regions = [
            {
                "name": it.hello.region,
                "witness": it is witness,
                "nodes": [{"name": it.hello.node, "client_address": it.address}],
            }
            for it in nodes
        ]
        for node in fakes.nodes:
            node.topology, node.hello.epoch = admin_pb2.TopologyReply(epoch=epoch, regions=regions), epoch

    publish(1, eu, us, ap, witness=ap)
    # With this interval, the second fetch depends on the client noticing the new epoch in a ping.
    client = connect([eu], discover=True, discover_every=3600)
    assert {it.node for it in client.endpoints()} == {"eu-1", "us-1"}
    publish(2, ap)
    eventually(lambda: [it.node for it in client.endpoints()] == ["ap-1", "eu-1"], "the new topology")


def test_discovery_finds_all_real_nodes(cluster):
    with hansa.Client(cluster.url("us-east"), discover=True, connect_timeout=60) as client:
        assert {it.url for it in client.endpoints()} == {cluster.url(it) for it in cluster.regions}


def test_count_adds_up_all_pages(fakes, two_regions, background):
    call = background(two_regions[0].members("k", "a").count)
    fakes.next().reply(count=3, next_page_token=b"next")
    request = fakes.next()
    assert request.body.page_token == b"next"
    request.reply(count=4)
    assert call.result() == 7


def test_clear_follows_its_pages_and_reports_a_partial_deletion(fakes, two_regions, background):
    for caller, fails in ((two_regions[0], False), (two_regions[0].session(), True)):
        call = background(caller.clear, "k", "a")
        fakes.next().reply(deleted=3, next_page_token=b"next")
        request = fakes.next()
        assert request.body.page_token == b"next"
        assert not request.body.options.HasField("request_id") and not request.body.HasField("sort")
        if fails:
            request.reject("QUORUM_UNREACHABLE")
            assert (call.exception().reason, call.exception().applied) == ("QUORUM_UNREACHABLE", "maybe")
        else:
            request.reply(deleted=4)
            assert call.result().deleted == 7


def test_interrupted_clear_is_left_to_the_caller(fakes, two_regions, background):
    call = background(two_regions[0].clear, "k", "a", level="strong")
    fakes.next().break_stream()
    assert (call.exception().applied, call.exception().attempts, call.exception().unfinished) == ("maybe", 1, None)


def test_long_wait_keeps_a_write_back_only_while_the_queue_makes_writes_late():
    health = WriteHealth()
    for now, queued, left, is_sent in [
        (0.0, 4.0, 1.0, True),
        (0.0, 0.0, 0.01, False),
        (0.0, 4.0, 1.0, True),
        (0.0, 4.99, 0.01, False),
        (0.9, 1.3, 3.7, False),
        (1.8, 1.2, 3.8, True),
        (1.8, 1.3, 3.7, False),
        (2.9, 1.3, 3.7, True),
    ]:
        assert health.admits(0.002, 5.0, queued, left, now) == is_sent, (now, queued)
