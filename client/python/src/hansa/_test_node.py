"""Starts `hansa dev` for an application's tests, or uses a running node."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import tempfile
import threading
from collections.abc import Iterator

from ._errors import invalid

# The longest time for which a node may start, in seconds.
START_WITHIN = 60.0


class Node:
    """The addresses of a node for tests. Only `endpoint` is known for the node in HANSA_TEST_ENDPOINT."""

    def __init__(self, facts: dict[str, str], *, is_shared: bool) -> None:
        self.endpoint = facts["endpoint"]
        """The URL for a `Client`."""
        self._facts = facts
        self._is_shared = is_shared

    @property
    def http(self) -> str:
        """The URL of the HTTP API."""
        return self._fact("http")

    @property
    def console(self) -> str:
        """The URL of the web console."""
        return self._fact("console")

    @property
    def dynamodb(self) -> str:
        """The URL of the DynamoDB API."""
        return self._fact("dynamodb")

    @property
    def region(self) -> str:
        return self._fact("region")

    @property
    def log(self) -> str:
        """The path of the node's log."""
        return self._fact("log")

    def _fact(self, name: str) -> str:
        # With None as its URL, an AWS client would connect to AWS.
        if name not in self._facts:
            raise invalid(f"`{name}` is unknown for the node in HANSA_TEST_ENDPOINT: unset it to start a node")
        return self._facts[name]


@contextlib.contextmanager
def open_node() -> Iterator[Node]:
    if endpoint := os.environ.get("HANSA_TEST_ENDPOINT"):
        yield Node({"endpoint": endpoint}, is_shared=True)
        return
    program = os.environ.get("HANSA_BIN") or "hansa"
    problem = f"cannot run `{program} dev`"
    fix = "put `hansa` 0.5.0 or later on the PATH, or set HANSA_BIN or HANSA_TEST_ENDPOINT"
    command = [program, "dev", "--free-ports", "--parent-pipe", "-o", "jsonl"]
    with tempfile.TemporaryFile() as errors:
        try:
            # The node stops when its input closes, even if this process is killed. In its own process group, it
            # outlives a Ctrl-C until the keyspaces are purged.
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, process_group=0
            )
        except OSError as error:
            raise invalid(f"{problem}: {error.strerror}; {fix}") from None
        with process:
            assert process.stdin is not None
            # A forked child would keep the input open after this process is killed.
            os.register_at_fork(after_in_child=process.stdin.close)
            try:
                if not (facts := _read_facts(process)):
                    errors.seek(0)
                    printed = errors.read().decode(errors="replace").strip()
                    raise invalid(f"{problem}: it reported no endpoint and printed `{printed}`; {fix}")
                yield Node(facts, is_shared=False)
            finally:
                # A child that was forked without Python's fork handlers may keep the input open.
                process.terminate()


def _read_facts(process: subprocess.Popen[bytes]) -> dict[str, str]:
    assert process.stdout is not None
    watchdog = threading.Timer(START_WITHIN, process.kill)
    watchdog.start()
    try:
        facts = json.loads(process.stdout.readline())
    except ValueError:
        return {}
    finally:
        watchdog.cancel()
    return facts if isinstance(facts, dict) and "endpoint" in facts else {}
