"""Runs the documented programs against `hansa demo`: the quick start, the manual's examples and the shop.

Each runs in its own process. Only the port numbers differ from the documents.
"""

import os
import random
import re
import shutil
import signal
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from cluster import PATIENCE, eventually, program_environment

ROOT = Path(__file__).parents[3]
SHOP_README = "examples/shop/README.md"
# A program that stops with one of these errors runs again, because a busy machine can cause them.
TEMPORARY = re.compile(r"\.(Unreachable|Unavailable|Overloaded|Indeterminate)Error: ")

# Calls the functions that the manual only defines. The loops end with an error when the client closes.
MANUAL_END = """
import threading, wsgiref.util

wsgiref.util.setup_testing_defaults(request := {})
assert int(b"".join(app(request, lambda *_: None))) >= 1
assert pay(client).total >= 5
assert len(views(None)) >= len(views("2026"))
cookie = count_visit(None)
assert all(map(count_visit, [cookie, cookie[:-4], cookie[4:], "AAAA", "A" * 400, "not a token", "é"]))


def until_closed(loop, *arguments):
    try:
        loop(client, *arguments)
    except hansa.HansaError:
        if not mailed.is_set():
            raise


mailed = threading.Event()
loops = [(follow, None), (work, lambda change: mailed.set())]
threads = [threading.Thread(target=until_closed, args=it, daemon=True) for it in loops]
for thread in threads:
    thread.start()
while not mailed.wait(0.05) and all(it.is_alive() for it in threads):
    client.put("profiles", "manual", "changed")
assert mailed.is_set()
client.close()
for thread in threads:
    thread.join()
"""


def blocks(path, language):
    found = re.findall(rf"```{language}\n(.*?)```", (ROOT / path).read_text(), re.DOTALL)
    assert found
    return found


@pytest.fixture(scope="module")
def demo(tmp_path_factory):
    """Starts the demo, and returns its lowest port."""
    directory = tmp_path_factory.mktemp("demo")
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "TMPDIR": str(directory)}
    # The demo needs fixed offsets of up to about 900 from one port. This test owns the ports 22200 to 23999,
    # which are below the range that the system assigns.
    for base in random.sample(range(22200, 22800, 10), 10):
        with open(directory / "log", "w") as log:
            command = [os.environ["HANSA_BINARY"], "demo", "--engine", "memory", "--port-base", str(base)]
            process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        def has_settled(process=process):
            return process.poll() is not None or "regions are up" in (directory / "log").read_text()

        try:
            eventually(has_settled, "the demo")
            if process.poll() is None:
                yield base
                return
        finally:
            process.send_signal(signal.SIGINT)
            process.wait()
        assert "in use" in (directory / "log").read_text(), (directory / "log").read_text()
    pytest.fail("the demo found no free ports")


@pytest.fixture
def run(demo, tmp_path):
    """Returns a function that runs a program and returns its output."""
    environment = program_environment()
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "hansa").symlink_to(Path(os.environ["HANSA_BINARY"]).resolve())
    environment |= {"PATH": os.pathsep.join([str(programs), environment["PATH"]]), "HOME": str(tmp_path)}

    def run(program):
        assert all(re.fullmatch(r"http://127\.0\.0\.1:710[0-3]", it) for it in re.findall(r"https?://[\w.:]+", program))
        program = re.sub(r"(?<=127\.0\.0\.1:)710([0-3])", lambda it: str(demo + int(it[1])), program)
        for _ in range(3):
            done = subprocess.run(
                [sys.executable, "-c", program],
                cwd=tmp_path,
                env=environment,
                capture_output=True,
                text=True,
                timeout=2 * PATIENCE,
                check=False,
            )
            if not TEMPORARY.search(done.stderr):
                break
        assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr
        return done.stdout

    return run


def test_quick_start_prints_what_the_readme_shows(run):
    readme = "client/python/README.md"
    assert run(blocks(readme, "python")[0]) == blocks(readme, "text")[0]


def test_manual_examples_run(run):
    run("\n".join([*blocks("docs/build/python-sdk.md", "python"), MANUAL_END]))


def test_transaction_examples_run(run):
    setup = "import hansa\nhansa.Client('http://127.0.0.1:7101', timeout=30).transact()"
    setup += ".put('profiles', 'carl', '100').delete('profiles', 'dora').commit()"
    output = run("\n".join([setup, *blocks("docs/build/transactions.md", "python")]))
    left, count, expiry = output.splitlines()
    assert left in ("left: b'70'", "left: not reported")
    assert count == "3"
    remaining = datetime.fromisoformat(expiry) - datetime.now(UTC)
    assert timedelta(minutes=5) < remaining < timedelta(minutes=11)


def test_shop_prints_what_its_readme_shows(run):
    assert run((ROOT / "examples/shop/shop.py").read_text()) == blocks(SHOP_README, "text")[0]


def test_shop_keeps_a_cart_while_a_region_is_lost(run, tmp_path):
    shutil.copy(ROOT / "examples/shop/shop.py", tmp_path)
    assert run((ROOT / "examples/shop/lost_region.py").read_text()) == blocks(SHOP_README, "text")[1]


def test_process_exits_with_an_open_client(run):
    program = f"import hansa\nclient = hansa.Client('http://127.0.0.1:7101', connect_timeout={PATIENCE})\n"
    assert run(program + "print(client.endpoints()[0].node)") == "us-east-1\n"
