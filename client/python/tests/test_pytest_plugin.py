"""Runs the tests of small applications, each in its own pytest process."""

import os
import re
import signal
import socket
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import hansa
from cluster import PATIENCE, eventually, program_environment
from hansa._test_node import open_node

ROOT = Path(__file__).parents[3]
HEADER = """
import pathlib, threading, pytest, hansa
pytest_plugins = ["hansa.pytest_plugin"]
CARTS = [hansa.KeyspaceSpec("carts", "set")]
"""
ISOLATED = """
@pytest.mark.parametrize("fixed_names", [False, True] * 3)
def test_starts_empty(hansa_database, fixed_names):
    database = hansa_database(CARTS, fixed_names=fixed_names)
    client, carts = database.client, database.keyspace("carts")
    assert (carts == "carts") == fixed_names
    assert not client.contains(carts, "ada", "tea")
    client.add(carts, "ada", "tea")
    assert client.contains(carts, "ada", "tea")
    client.create_consumer(carts, database.prefix + "mails")
    client.close()
"""


@pytest.fixture
def start(tmp_path):
    """Starts pytest for a file or for source code."""
    processes = []

    def start(tests, **variables):
        if isinstance(tests, str):
            source, tests = tests, tmp_path / f"test_{len(processes)}.py"
            tests.write_text(HEADER + textwrap.dedent(source))
        environment = program_environment() | {"HANSA_BIN": os.path.abspath(os.environ["HANSA_BINARY"])} | variables
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--basetemp", f"temp-{len(processes)}"]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        processes.append(subprocess.Popen([*command, tests], cwd=tmp_path, env=environment, **options))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()


def finish(process, code=0):
    output = process.communicate(timeout=2 * PATIENCE)[0]
    assert process.returncode == code, output
    return output


@pytest.fixture
def shared(monkeypatch):
    """A running node's endpoint and a client for it."""
    monkeypatch.setenv("HANSA_BIN", os.environ["HANSA_BINARY"])
    monkeypatch.delenv("HANSA_TEST_ENDPOINT", raising=False)
    with open_node() as node, hansa.Client(node.endpoint, timeout=PATIENCE) as client:
        yield node.endpoint, client


def test_each_test_starts_empty_also_after_the_node_is_exhausted(start):
    last = """
import hansa._test_database
hansa._test_database.KEYSPACES_PER_NODE = 4

def test_node_was_replaced(hansa_database, hansa_node):
    assert hansa_database().endpoint != hansa_node.endpoint
"""
    finish(start(ISOLATED + last))


def test_parallel_runs_share_an_endpoint_and_leave_nothing(start, shared):
    endpoint, client = shared
    before = {it.name for it in client.list_keyspaces()}
    for process in [start(ISOLATED, HANSA_TEST_ENDPOINT=endpoint, HANSA_BIN="absent") for _ in range(3)]:
        finish(process)
    assert {it.name for it in client.list_keyspaces()} == before | {"test-locks"}
    assert not client.consumers()


@pytest.mark.parametrize("is_dropped", [False, True])
def test_existing_keyspace_is_not_purged(start, shared, is_dropped):
    endpoint, client = shared
    carts = [hansa.KeyspaceSpec("carts", "set")]
    client.create_keyspaces(carts)
    client.add("carts", "ada", "tea")
    client.drop_keyspaces(["carts"] if is_dropped else [])
    tests = "def test(hansa_database): hansa_database(CARTS, fixed_names=True)"
    assert "were left unchanged: carts" in finish(start(tests, HANSA_TEST_ENDPOINT=endpoint), 1)
    if is_dropped:
        # Only a purge would free the name.
        with pytest.raises(hansa.HansaError, match="CHANGE_REFUSED"):
            client.create_keyspaces(carts)
    else:
        assert client.contains("carts", "ada", "tea")


def test_given_endpoint_has_no_dynamodb_url(start, shared):
    process = start("def test(hansa_node): hansa_node.dynamodb", HANSA_TEST_ENDPOINT=shared[0])
    assert "`dynamodb` is unknown" in finish(process, 1)


def test_node_ends_with_a_killed_run_that_has_forked(start, tmp_path, request):
    process = start(f"""
        import multiprocessing, time

        def test(hansa_node):
            child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[{3 * PATIENCE}])
            child.start()
            pathlib.Path("child").write_text(str(child.pid))
            pathlib.Path("url").write_text(hansa_node.dynamodb)
            threading.Event().wait({PATIENCE})
    """)
    url = eventually(lambda: (tmp_path / "url").exists() and (tmp_path / "url").read_text(), "the node")
    request.addfinalizer(lambda: os.kill(int((tmp_path / "child").read_text()), signal.SIGKILL))

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", int(url.rpartition(":")[2]))) == 0

    assert is_listening()
    process.kill()
    eventually(lambda: not is_listening(), "the end of the node")


@pytest.mark.parametrize(("program", "cause"), [("absent", "No such file"), (sys.executable, "can't open file")])
def test_wrong_program_is_explained(start, program, cause):
    output = finish(start("def test(hansa_node): pass", HANSA_BIN=program), 1)
    assert re.search(f"E .*cannot run .*{cause}.*set HANSA_BIN", output)


def test_unused_plugin_starts_no_node(start):
    finish(start("def test(): pass", HANSA_BIN="absent"))


def test_shop_passes_its_tests(start):
    finish(start(ROOT / "examples/shop/test_shop.py"))


def test_manual_example_passes(start, tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/build/testing.md").read_text(), re.DOTALL)
    uses_fixture = """
import os

def test_aws_clients_use_the_node(dynamodb, hansa_node):
    for service in ("DYNAMODB", "DYNAMODB_STREAMS"):
        assert os.environ[f"AWS_ENDPOINT_URL_{service}"] == hansa_node.dynamodb
"""
    (example := tmp_path / "test_manual.py").write_text("\n".join([*blocks, uses_fixture]))
    finish(start(example))
