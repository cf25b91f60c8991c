"""The options, the clean-up and the exit codes that all gates share."""

import argparse
import os
import signal
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .commands import Failed, NotRun

EXIT_CODES = (
    "Exit codes: 0 the gate passed or could not run, 1 it failed, 2 wrong arguments, 3 it could not run with --require."
)


def program(text: str) -> Path:
    if not (os.path.isfile(text) and os.access(text, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return Path(text).resolve()


def parser(command: str, description: str | None) -> argparse.ArgumentParser:
    result = argparse.ArgumentParser(prog=command, description=description, epilog=EXIT_CODES)
    result.add_argument("--binary", type=program, required=True, help="the `hansa` to test")
    result.add_argument("--sink-binary", type=program, required=True, help="the `hansa-sink` to test")
    result.add_argument("--require", action="store_true", help="exit with code 3 if the gate cannot run")
    return result


def run(name: str, options: argparse.Namespace, steps: Callable[[Path, ExitStack], None]) -> int:
    """Calls `steps` with a temporary directory and a stack for its clean-up, and returns the exit code."""
    # Like an interrupt, SIGTERM must run the clean-up.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with tempfile.TemporaryDirectory(prefix="hansa-gate-") as work, ExitStack() as cleanup:
            steps(Path(work), cleanup)
    except NotRun as reason:
        print(f"not run: the {name} gate: {reason}")
        return 3 if options.require else 0
    except Failed as failure:
        print(f"{name}: FAILED: {failure}")
        return 1
    except KeyboardInterrupt:
        print(f"{name}: FAILED: interrupted")
        return 1
    print(f"{name}: ok")
    return 0


@contextmanager
def diagnosing(diagnose: Callable[[], str]) -> Iterator[None]:
    """Prints the diagnosis and the error if the block fails, because an error of the clean-up would replace it."""
    try:
        yield
    except Exception as failure:
        print(f"{diagnose()}\n{failure}\ncleaning up", flush=True)
        raise
