"""Runs programs and waits for states, always with a time limit."""

import os
import shlex
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
Argument = str | Path
Result = subprocess.CompletedProcess[str]

# The limit for one command or one wait. It is generous, because it only ends a gate that hangs.
LIMIT_SECONDS = 300
# The value of `--wait` for `hansa`. It is shorter, so that the command can report what it was waiting for.
WAIT = "4m"


class Failed(Exception):
    """The deployment did not behave as the manual says."""


class NotRun(Exception):
    """This machine lacks something that the gate needs. The message says what to provide."""


def environment(additions: Mapping[str, str] | None) -> dict[str, str]:
    """A command does not inherit the `HANSA_` variables, which could select one of the user's own clusters."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HANSA_")}
    return {**inherited, **(additions or {})}


def run(*command: Argument, check: bool = True, stdin: str = "", env: Mapping[str, str] | None = None) -> Result:
    """Runs a command, and captures its output. With `check`, an exit code other than 0 raises `Failed`."""
    words = [str(word) for word in command]
    try:
        result = subprocess.run(
            words,
            check=False,
            input=stdin,
            env=environment(env),
            capture_output=True,
            text=True,
            timeout=LIMIT_SECONDS,
        )
    except subprocess.TimeoutExpired:
        raise Failed(f"`{shlex.join(words)}` did not finish within {LIMIT_SECONDS} s") from None
    if check and result.returncode != 0:
        raise Failed(describe(result))
    return result


def version_of(program: Path) -> str:
    return run(program, "--version").stdout.split()[1]


def describe(result: Result) -> str:
    output = (result.stdout + result.stderr).strip()
    return f"`{shlex.join(result.args)}` exited with code {result.returncode}:\n{output[-4000:]}"


def eventually(attempt: Callable[[], T], seconds: float = LIMIT_SECONDS) -> T:
    """Repeats `attempt` until it does not raise `Failed`, and returns its result."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except Failed as failure:
            if time.monotonic() > deadline:
                raise Failed(f"after {seconds} s: {failure}") from None
        time.sleep(1)


@contextmanager
def repeating(action: Callable[[], None], pause_seconds: float) -> Iterator[None]:
    """Calls `action` before the block, repeatedly in the background during it, and after it."""
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.wait(pause_seconds):
            action()

    action()
    with ThreadPoolExecutor(1) as pool:
        repeater = pool.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
        repeater.result()
    action()


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failed(problem)


def need_programs(*names: str) -> None:
    missing = [name for name in names if shutil.which(name) is None]
    if missing:
        raise NotRun(f"install these programs: {', '.join(missing)}")


def need_ports(host: str, *ports: int) -> None:
    for port in ports:
        try:
            socket.create_server((host, port)).close()
        except OSError as error:
            raise NotRun(f"the cluster needs the address {host}:{port}: {error.strerror}") from None
