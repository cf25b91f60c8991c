"""Clients and watches that keep running while their keyspace or cluster is restored."""

import grpc

import hansa
from cluster import eventually
from hansa.generated import kv_pb2 as pb


def test_client_moves_only_to_a_cluster_that_was_restored_from_its_own(fakes, connect, background):
    node = fakes.add("eu-1")
    client = connect()
    node.hello.cluster_id = "new"
    node.outboxes[0].put(())
    eventually(lambda: client.endpoints()[0].down, "the rejection of an unrelated cluster")
    assert background(client.get, "k", "a").exception().reason == "WRONG_ENDPOINT"

    node.hello.predecessors.append("fake")
    eventually(lambda: not client.endpoints()[0].down, "the move to the restored cluster")
    call = background(client.get, "k", "a")
    fakes.next().reply()
    call.result()


def test_watch_waits_for_the_restore_of_a_lost_keyspace_and_then_restarts(fakes, connect, background):
    fakes.add("eu-1")
    stream = connect().watch("k", retry=False)
    page = background(next, stream)
    fakes.next().reply(cursor="one")
    assert not page.result().reset

    for reason in ("WRONG_ENDPOINT", "UNKNOWN_KEYSPACE", "CURSOR_INVALID"):
        page = background(next, stream)
        fakes.next().reject(reason, grpc.StatusCode.INVALID_ARGUMENT)
        assert isinstance(page.exception(), hansa.UnavailableError)
        assert page.exception().reason == reason

    page = background(next, stream)
    while (request := fakes.next()).body.WhichOneof("from") == "cursor":
        request.reject("CURSOR_TOO_OLD", grpc.StatusCode.OUT_OF_RANGE)
    request.reply(cursor="two")
    assert page.result().reset


def test_watch_ends_without_a_sign_of_a_loss_or_if_no_restore_comes(fakes, connect, background, monkeypatch):
    fakes.add("eu-1")
    client = connect()
    for is_lost in (False, True):
        stream = client.watch("k", retry=True)
        page = background(next, stream)
        fakes.next().reply(cursor="one")
        page.result()

        page = background(next, stream)
        request = fakes.next()
        if is_lost:
            request.reject("WRONG_ENDPOINT", grpc.StatusCode.INVALID_ARGUMENT)
            request = fakes.next()
            monkeypatch.setattr(hansa._changes, "RESTORE_WAIT", 0)
        request.reject("CURSOR_INVALID", grpc.StatusCode.INVALID_ARGUMENT)
        assert isinstance(page.exception(), hansa.InvalidError)
        assert page.exception().reason == "CURSOR_INVALID"


def test_error_has_the_time_of_a_restore():
    error = hansa._wire.error(pb.Error(code=11, reason="CURSOR_TOO_OLD", restored_to_ms=5000), is_read=True)
    assert error.restored_to.timestamp() == 5
