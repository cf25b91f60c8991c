"""Gives each test of an application its own keyspaces, and purges only those afterward."""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Protocol

from . import _keyspaces
from ._errors import HansaError, invalid
from ._keyspaces import KeyspaceSpec
from ._sync_client import Client
from ._test_node import Node, open_node

# The time limit of a call in seconds. Tests often run on a busy machine.
TIMEOUT = 30.0
# A node can create 16,384 keyspaces in its life. The rest is left to the last test and to the application.
KEYSPACES_PER_NODE = 15_000
# On a shared node, tests with fixed names take turns through a lock in this keyspace.
LOCKS = KeyspaceSpec("test-locks", "register")


@dataclass(frozen=True)
class Database:
    """A client and empty keyspaces for one test."""

    client: Client
    endpoint: str
    """The node's URL, for an application that creates its own client."""
    prefix: str
    """The prefix of the keyspaces' names. It is empty with `fixed_names`."""

    def keyspace(self, name: str) -> str:
        """Returns the full name of the keyspace that was defined as `name`."""
        return self.prefix + name


class DatabaseFactory(Protocol):
    """The type of the fixture `hansa_database`."""

    def __call__(self, keyspaces: Iterable[KeyspaceSpec] = (), *, fixed_names: bool = False) -> Database: ...


class Databases:
    """The node of one test process. Its own client does the cleanup, because a test may close the one that it gets."""

    def __init__(self, session: ExitStack) -> None:
        self._session = session
        self._has_turn = False
        self._open_node()
        self.first_node: Node = self._node

    def _open_node(self) -> None:
        self._node = self._session.enter_context(open_node())
        self._client = self._session.enter_context(Client(self._node.endpoint, timeout=TIMEOUT))
        self._created = 0

    def replace_exhausted_node(self) -> None:
        if self._created >= KEYSPACES_PER_NODE and not self._node._is_shared:
            self._open_node()

    def create(self, test: ExitStack, keyspaces: list[KeyspaceSpec], fixed_names: bool) -> Database:
        prefix = "" if fixed_names else f"test-{secrets.token_hex(8)}-"
        keyspaces = [replace(it, name=prefix + it.name) for it in keyspaces]
        names = [it.name for it in keyspaces]
        if fixed_names:
            self._claim(test, names)
        # This comes first, so that the keyspaces are also purged after an interrupt or an unknown outcome.
        test.callback(self._purge, names)
        self._created += len(names)
        try:
            self._client.create_keyspaces(keyspaces)
        except HansaError as error:
            if error.applied == "no":
                names.clear()
            raise
        return Database(test.enter_context(Client(self._node.endpoint, timeout=TIMEOUT)), self._node.endpoint, prefix)

    def _purge(self, names: list[str]) -> None:
        if not names:
            return
        # A consumer outlives its keyspace, and would keep its name from the next test.
        try:
            for consumer in self._client.consumers():
                if consumer.keyspace in names:
                    self._client.delete_consumer(consumer.name)
        finally:
            self._client.purge_keyspaces(names)

    def _claim(self, test: ExitStack, names: list[str]) -> None:
        """Makes sure that the names are free, and that no other test uses them until this test ends."""
        client = self._client
        if self._node._is_shared and not self._has_turn:
            client.create_keyspaces([LOCKS])
            test.enter_context(client.lock(LOCKS.name, "fixed-names"))
            self._has_turn = True
            test.callback(setattr, self, "_has_turn", False)
        topology = client._thread.call(lambda: _keyspaces.topology(client._inner._core))
        # The cleanup would purge the data that a dropped keyspace still has.
        existing = {it.name for it in topology.keyspaces} | {it.name for it in topology.dropped}
        if taken := sorted(existing.intersection(names)):
            raise invalid(
                f"these keyspaces already exist at {self._node.endpoint}, and were left unchanged: {', '.join(taken)}. "
                "Create them only through the fixture, or purge them if a killed test has left them"
            )
