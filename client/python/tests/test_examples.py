"""Runs the documented programs: the quick start, the manual's examples and the shop.

Each runs in its own process. HANSA_OLDEST can name a directory with other versions of the SDK's dependencies for them.
"""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import PATIENCE

ROOT = Path(__file__).parents[3]
DEMO = {"http://127.0.0.1:7101": "us-east", "http://127.0.0.1:7102": "eu-central"}
# A program that stops with one of these errors runs again, because a busy machine can cause them.
TEMPORARY = re.compile(r"\.(Unreachable|Unavailable|Overloaded|Indeterminate)Error: ")

# Calls the functions that the manual only defines. The loops end with an error when the client closes.
MANUAL_END = """
import asyncio, threading

asyncio.run(main())
assert pay(client).total >= 5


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


@pytest.fixture
def run(cluster, tmp_path):
    """Returns a function that runs a program against the test cluster instead of the demo, and returns its output."""
    environment = {name: it for name, it in os.environ.items() if name not in ("HANSA_URL", "PYTHONDONTWRITEBYTECODE")}
    if "HANSA_OLDEST" in environment:
        environment["PYTHONPATH"] = environment["HANSA_OLDEST"]

    def run(program):
        assert set(re.findall(r"https?://[\w.:]+", program)) <= DEMO.keys()
        program = re.sub(r"http://[\w.:]+", lambda it: cluster.url(DEMO[it[0]]), program)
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
    first, *others = blocks("docs/build/python-sdk.md", "python")
    connect = f"client = hansa.Client(endpoints, region='eu-central', stay_in_region=True, timeout={PATIENCE})\n"
    run("\n".join([first, connect, *others, MANUAL_END]))


def test_shop_prints_what_its_readme_shows(cluster, run):
    readme = "examples/shop/README.md"
    for command in blocks(readme, "sh")[0].splitlines():
        if command.startswith("hansa "):
            cluster.run(*shlex.split(command)[1:], "--endpoint", cluster.url("us-east"), "--timeout", "60s")
    assert run((ROOT / "examples/shop/shop.py").read_text()) == blocks(readme, "text")[0]


def test_process_exits_with_an_open_client(run):
    program = f"import hansa\nclient = hansa.Client('http://127.0.0.1:7101', connect_timeout={PATIENCE})\n"
    assert run(program + "print(client.endpoints()[0].node)") == "us-east-1\n"
