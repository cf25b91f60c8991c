#!/usr/bin/env python3
"""A Hansa client that knows the service only by server reflection: no .proto files, no generated code.

    pip install grpcio grpcio-reflection
    deploy/client.py 127.0.0.1:7101 127.0.0.1:7102
    deploy/client.py --certs certs eu-1:7101 us-1:7101        where the cluster has certificates: see `hansa certs`
    HANSA_TOKEN=... deploy/client.py --certs certs ...        with a token, for which ca.crt is enough

It asks the first endpoint what `hansa.v1.Kv` looks like, then puts and gets at every level, compares and sets,
increments a counter at most once although it asks twice, moves a session from the first endpoint to the
second with its token, and follows changes. Every step checks what came back. Ends with 0 when all of it held, with 1 when something
did not, with 2 when it could not begin.

The keyspaces are those of deploy/compose/topology.toml and of `hansa demo`: profiles (register) and stock
(counter).
"""

from __future__ import annotations

import argparse
import itertools
import os
import queue
import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

try:
    import grpc
    from google.protobuf import descriptor_pool, message_factory
    from google.protobuf.descriptor import Descriptor
    from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
        ProtoReflectionDescriptorDatabase,
    )
except ImportError as error:
    print(f"client: {error.name} is missing: pip install grpcio grpcio-reflection", file=sys.stderr)
    sys.exit(2)

SERVICE = "hansa.v1.Kv"
LEVELS = ("eventual", "session", "strong")
# Seconds a call may take. The server is told the same by gRPC itself.
TIMEOUT = 10
# Without the first a call fails long after a broken connection; the second keeps the socket in one process.
CHANNEL_OPTIONS = [("grpc.keepalive_time_ms", 10_000), ("grpc.use_local_subchannel_pool", 1)]
# What reflection describes, no checker of types knows.
Message = Any


def credentials(certs: Path, user: str) -> grpc.ChannelCredentials:
    """Whom this client believes, and who it says it is: files of a folder that `hansa certs` made, or a token."""
    authority, key, certificate = (certs / name for name in ("ca.crt", f"{user}.key", f"{user}.crt"))
    if token := os.environ.get("HANSA_TOKEN", "").strip():
        believed = grpc.ssl_channel_credentials(authority.read_bytes())
        return grpc.composite_channel_credentials(believed, grpc.access_token_call_credentials(token))
    return grpc.ssl_channel_credentials(authority.read_bytes(), key.read_bytes(), certificate.read_bytes())


def connect(address: str, shown: grpc.ChannelCredentials | None) -> grpc.Channel:
    """A connection to a node: with TLS if there is something to show. The node's certificate has to name the host."""
    if shown is None:
        return grpc.insecure_channel(address, options=CHANNEL_OPTIONS)
    return grpc.secure_channel(address, shown, options=CHANNEL_OPTIONS)


def encode(message: Message) -> bytes:
    """A message as it is sent."""
    return bytes(message.SerializeToString())


class Service:
    """What reflection tells of the service, and messages made from it."""

    def __init__(self, channel: grpc.Channel) -> None:
        pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
        self.methods = pool.FindServiceByName(SERVICE).methods_by_name
        self.levels = pool.FindEnumTypeByName("hansa.v1.Level")
        self.paths = pool.FindEnumTypeByName("hansa.v1.Path")

    def message(self, descriptor: Descriptor) -> Message:
        """The class of a message."""
        return message_factory.GetMessageClass(descriptor)

    def level(self, name: str) -> int:
        """A level's number."""
        return self.levels.values_by_name["LEVEL_" + name.upper()].number

    def level_name(self, number: int) -> str:
        """A level's name."""
        return self.levels.values_by_number[number].name.removeprefix("LEVEL_").lower()

    def path_name(self, number: int) -> str:
        """How a strong operation was decided."""
        return self.paths.values_by_number[number].name.removeprefix("PATH_").lower()


class Endpoint:
    """One node, and calls to it by name."""

    def __init__(self, service: Service, address: str, shown: grpc.ChannelCredentials | None) -> None:
        self.service = service
        self.address = address
        self.channel = connect(address, shown)

    def call(self, name: str, **fields: Any) -> Message:
        """A unary call: fields of the request in, reply out. Raises grpc.RpcError when refused."""
        method = self.service.methods[name]
        request = self.service.message(method.input_type)(**fields)
        reply = self.service.message(method.output_type)
        unary = self.channel.unary_unary(
            f"/{SERVICE}/{name}",
            request_serializer=encode,
            response_deserializer=reply.FromString,
        )
        return unary(request, timeout=TIMEOUT)

    def pipe(self) -> Pipe:
        """A Pipe: many requests over one stream."""
        return Pipe(self)


class Pipe:
    """One stream that carries requests of all kinds. This one waits for each reply before it goes on."""

    def __init__(self, endpoint: Endpoint) -> None:
        method = endpoint.service.methods["Pipe"]
        self.request = endpoint.service.message(method.input_type)
        self.outbox: queue.SimpleQueue[Message] = queue.SimpleQueue()
        self.last_id = 0
        stream = endpoint.channel.stream_stream(
            f"/{SERVICE}/Pipe",
            request_serializer=encode,
            response_deserializer=endpoint.service.message(method.output_type).FromString,
        )
        # `None` ends the sending side.
        self.replies = stream(iter(self.outbox.get, None), timeout=TIMEOUT)
        self.hello = next(self.replies).hello

    def ask(self, **body: Any) -> Message:
        """One request; its reply, which may be an error."""
        self.last_id += 1
        self.outbox.put(self.request(id=self.last_id, **body))
        reply = next(self.replies)
        check(reply.id == self.last_id, f"reply {reply.id} to request {self.last_id}")
        return reply

    def close(self) -> None:
        """Ends the stream and waits for its end."""
        self.outbox.put(None)
        check(not list(self.replies), "replies nobody asked for")


class Failed(Exception):
    """Something did not hold."""


def check(holds: bool, what: str) -> None:
    """Fails the run when something does not hold."""
    if not holds:
        raise Failed(what)


def say(service: Service, what: str, header: Message) -> None:
    """Prints what happened and the receipt: what the reply is worth and what it cost."""
    receipt = header.receipt
    parts = [f"level {service.level_name(header.level)}", f"by {receipt.served_by} in {receipt.served_in}"]
    if receipt.HasField("staleness_ms"):
        parts.append(f"at most {receipt.staleness_ms} ms stale")
    if receipt.durable_regions:
        parts.append("durable in " + "+".join(receipt.durable_regions))
    parts.append(f"{receipt.wan_round_trips} WAN round trips")
    if receipt.path:
        parts.append(service.path_name(receipt.path))
    parts += [word for word in ("absorbed", "merged") if getattr(receipt, word)]
    if receipt.forwarded_to:
        parts.append(f"forwarded to {receipt.forwarded_to}")
    print(f"{what}\n    {', '.join(parts)}")


def every_level(service: Service, first: Endpoint, run: str) -> None:
    """A put and a get at each level; each with the level in the request and in the reply."""
    for name in LEVELS:
        key, value = f"{run}/{name}".encode(), f"written at {name}".encode()
        token, level = b"", service.level(name)
        put = first.call(
            "Put", keyspace="profiles", key=key, value=value, options={"level": level, "session_token": token}
        )
        say(service, f"{name}: put", put.header)
        token = put.header.session_token
        got = first.call("Get", keyspace="profiles", key=key, options={"level": level, "session_token": token})
        say(service, f"{name}: get", got.header)
        check(got.found and got.value == value, f"{name} get gave {got.value!r}")
        check(got.header.level == level and put.header.level == level, f"{name} was served at another level")
    absent = first.call("Get", keyspace="profiles", key=b"nobody/" + run.encode())
    check(not absent.found and not absent.HasField("value"), "an absent key was found")


def compare_and_set(service: Service, first: Endpoint, run: str) -> None:
    """Of two that expect absence one wins; the loser learns the version, and sets on it. Over a Pipe."""
    pipe = first.pipe()
    print(f"pipe: {pipe.hello.node} in {pipe.hello.region}, cluster {pipe.hello.cluster_id}")
    where = {"keyspace": "profiles", "key": f"{run}/cas".encode()}
    won = pipe.ask(compare_and_set={**where, "expect_absent": True, "value": b"first"})
    check(won.WhichOneof("body") == "compare_and_set", f"the first was refused: {won.error.reason}")
    say(service, "cas if absent: won", won.compare_and_set.header)
    lost = pipe.ask(compare_and_set={**where, "expect_absent": True, "value": b"second"})
    check(lost.error.reason == "CONDITION_FAILED", f"the second was answered {lost.WhichOneof('body')}")
    check(lost.error.code == grpc.StatusCode.ABORTED.value[0], f"code {lost.error.code}")
    check(lost.error.etag == won.compare_and_set.etag, "the loser was told another version")
    print(f"cas if absent: refused, {lost.error.reason}, version {lost.error.etag.hex()}")
    won = pipe.ask(compare_and_set={**where, "expect_etag": lost.error.etag, "value": b"second"})
    check(won.WhichOneof("body") == "compare_and_set", f"refused on its own version: {won.error.reason}")
    say(service, "cas on that version: won", won.compare_and_set.header)
    got = pipe.ask(get={**where, "options": {"level": service.level("strong")}}).get
    check(got.value == b"second", f"strong get gave {got.value!r}")
    pipe.close()


def refused(first: Endpoint, run: str) -> None:
    """The same refusal as a unary call says it: a status code, and words without keys and values."""
    try:
        where = {"keyspace": "profiles", "key": f"{run}/cas".encode()}
        first.call("CompareAndSet", **where, expect_absent=True, value=b"third")
    except grpc.RpcError as error:
        check(error.code() == grpc.StatusCode.ABORTED, f"refused with {error.code()}")
        print(f"cas as a unary call: refused, {error.code().name}")
        return
    raise Failed("a condition that does not hold was let through")


def count_once(service: Service, first: Endpoint, second: Endpoint, run: str) -> None:
    """Increments everywhere add up, and one asked for twice under one request id counts once."""
    where = {"keyspace": "stock", "key": f"{run}/once".encode()}
    strong = service.level("strong")
    start = first.call("Get", **where, options={"level": strong})
    check(not start.found, "a fresh counter was found")
    name = {"session": random.getrandbits(64) | 1, "seq": 1, "issued_hlc": start.header.server_hlc}
    added = first.call("Update", **where, increment=5, options={"level": strong, "request_id": name})
    say(service, f"increment by 5: {added.total}", added.header)
    again = {**name, "attempt": 1, "first_node": added.header.receipt.served_by, "first_level": strong}
    repeated = second.call("Update", **where, increment=5, options={"level": strong, "request_id": again})
    say(service, f"the same request again, elsewhere: {repeated.total}", repeated.header)
    check(added.total == 5 and repeated.total == 5, f"totals {added.total} and {repeated.total}")
    options = {"level": service.level("eventual")}
    name = {**name, "seq": 2, "issued_hlc": added.header.server_hlc}
    for endpoint in (first, first, second):
        # Sent again as it was, here and elsewhere: once, or nobody can tell.
        try:
            endpoint.call("Update", **where, increment=2, options={**options, "request_id": name})
        except grpc.RpcError as error:
            check(endpoint is second and error.code() == grpc.StatusCode.UNKNOWN, f"refused: {error.details()}")
    second.call("Update", **where, increment=-1, options=options)
    # Eventual: it is on its way for a while, and nothing is lost or counted twice.
    until, total = time.monotonic() + TIMEOUT, None
    while total != 6 and time.monotonic() < until:
        total = first.call("Get", **where, options=options).total
    check(total == 6, f"5 + 2 - 1 gave {total}")
    print(f"increments of both endpoints at eventual: {total}")


def move_a_session(service: Service, first: Endpoint, second: Endpoint, run: str) -> None:
    """A session writes here and reads there: its token says what it has seen, and nothing older is shown."""
    where, level = {"keyspace": "profiles", "key": f"{run}/session".encode()}, service.level("session")
    token = b""
    for turn in range(10):
        here, there = (first, second) if turn % 2 == 0 else (second, first)
        value = f"turn {turn}".encode()
        put = here.call("Put", **where, value=value, options={"level": level, "session_token": token})
        # A reply's token has everything of the request's: it takes its place.
        token = put.header.session_token
        got = there.call("Get", **where, options={"level": level, "session_token": token})
        check(got.value == value, f"turn {turn}: the session saw {got.value!r} at {there.address}")
        token = got.header.session_token
    say(service, f"session: 10 writes, each read at the other endpoint; token of {len(token)} bytes", got.header)
    check(0 < len(token) <= 160, f"a token of {len(token)} bytes")


def changes(endpoints: list[Endpoint], **request: Any) -> Iterator[Message]:
    """Replies with changes, for ever: each call goes on from the cursor before, at the next endpoint if one fails."""
    failures = 0
    while True:
        try:
            reply = endpoints[failures % len(endpoints)].call("Changes", **request)
        except grpc.RpcError as error:
            if error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                raise
            failures += 1
            time.sleep(0.2)
            continue
        request = {name: value for name, value in request.items() if name not in ("rows", "time_ms")}
        request.update(cursor=reply.cursor, wait_ms=TIMEOUT * 500)
        yield reply


def follow(first: Endpoint, second: Endpoint, run: str) -> None:
    """A cursor of one endpoint goes on at the other: three writes come in their order."""
    where = {"keyspace": "profiles", "key": f"{run}/followed".encode()}
    cursor, written = next(changes([first], **where)).cursor, [b"one", b"two", b"three"]
    for value in written:
        first.call("Put", **where, value=value, options={"level": first.service.level("eventual")})
    told: list[bytes] = []
    for reply in itertools.islice(changes([second, first], **where, cursor=cursor), 8):
        told += [change.value for change in reply.changes]
        if len(told) >= len(written):
            break
    check(told == written, f"the changes were {told!r}")
    print("changes: three writes at one endpoint, told in order by the other")


def main() -> int:
    """Runs every part against two endpoints of one cluster."""
    parser = argparse.ArgumentParser(description="Every level of a Hansa cluster, by server reflection only.")
    parser.add_argument("first", metavar="HOST:PORT", help="a node's client address")
    parser.add_argument("second", metavar="HOST:PORT", help="another's, or the same")
    parser.add_argument("--certs", metavar="DIR", type=Path, help="folder that `hansa certs` made: speaks TLS")
    parser.add_argument("--user", metavar="NAME", default="root", help="whose certificate of it to show [root]")
    arguments = parser.parse_args()
    try:
        shown = credentials(arguments.certs, arguments.user) if arguments.certs else None
    except OSError as error:
        print(f"client: {error.filename}: {error.strerror}", file=sys.stderr)
        return 2
    # Keys of their own, so that it can be run again.
    run = f"client-py/{random.getrandbits(64):016x}"
    try:
        service = Service(connect(arguments.first, shown))
        print(f"{SERVICE} has {', '.join(service.methods)}")
        first, second = (Endpoint(service, address, shown) for address in (arguments.first, arguments.second))
        every_level(service, first, run)
        compare_and_set(service, first, run)
        refused(first, run)
        count_once(service, first, second, run)
        move_a_session(service, first, second, run)
        follow(first, second, run)
    except Failed as failed:
        print(f"client: FAILED: {failed}", file=sys.stderr)
        return 1
    except grpc.RpcError as error:
        print(f"client: FAILED: {error.code().name}: {error.details()}", file=sys.stderr)
        return 1
    print("client: ok")
    return 0


if __name__ == "__main__":
    sys.exit(main())
