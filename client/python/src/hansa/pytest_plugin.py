"""pytest fixtures with a real database. To use them, set `pytest_plugins = ["hansa.pytest_plugin"]` in `conftest.py`.

The package does not register the plugin, so it costs other test runs nothing. See `docs/build/testing.md`.

PYTEST_DONT_REWRITE: a test may import the types before pytest loads the plugin.
"""

# pytest is not a dependency of this package.
# mypy: disable-error-code="import-not-found, untyped-decorator"

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator

import pytest

from ._keyspaces import KeyspaceSpec
from ._test_database import Database, DatabaseFactory, Databases
from ._test_node import Node

__all__ = ["Database", "DatabaseFactory", "Node", "hansa_database", "hansa_node"]


@pytest.fixture(scope="session")
def _hansa_databases() -> Iterator[Databases]:
    with contextlib.ExitStack() as session:
        yield Databases(session)


@pytest.fixture(scope="session")
def hansa_node(_hansa_databases: Databases) -> Node:
    """The node of this test process: a new `hansa dev`, or the node that HANSA_TEST_ENDPOINT names."""
    return _hansa_databases.first_node


@pytest.fixture
def hansa_database(_hansa_databases: Databases) -> Iterator[DatabaseFactory]:
    """A function that returns a client and empty keyspaces, which are purged after the test.

    Their names get a random prefix, unless `fixed_names` is true.
    """
    _hansa_databases.replace_exhausted_node()
    with contextlib.ExitStack() as test:

        def create(keyspaces: Iterable[KeyspaceSpec] = (), *, fixed_names: bool = False) -> Database:
            return _hansa_databases.create(test, list(keyspaces), fixed_names)

        yield create
