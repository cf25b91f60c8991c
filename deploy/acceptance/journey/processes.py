"""Runs programs in the background, each with a log file."""

import re
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from ..commands import LIMIT_SECONDS, Argument, Failed, environment, eventually, expect


class Processes:
    """Starts processes by name. `cleanup` kills those that still run."""

    def __init__(self, work: Path, cleanup: ExitStack) -> None:
        self.logs, self.cleanup = work / "logs", cleanup
        self.logs.mkdir()
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, *command: Argument, env: Mapping[str, str] | None = None) -> None:
        with (self.logs / name).open("w") as log:
            process = subprocess.Popen(command, env=environment(env), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        self.running[name] = process

    def wait_for_line(self, name: str, pattern: str) -> str:
        """Returns the first line of the process's output that has a match of the regular expression."""

        def find() -> str | None:
            lines = [line for line in (self.logs / name).read_text().splitlines() if re.search(pattern, line)]
            expect(lines or self.running[name].poll() is not None, f"{name} has not printed {pattern!r}")
            return lines[0] if lines else None

        line = eventually(find)
        if line is None:
            raise Failed(f"{name} has exited without printing {pattern!r}")
        return line

    def expect_running(self) -> None:
        for name, process in self.running.items():
            expect(process.poll() is None, f"{name} has exited with code {process.returncode}")

    def stop(self, name: str) -> None:
        self.expect_running()
        process = self.running.pop(name)
        process.terminate()
        try:
            process.wait(LIMIT_SECONDS)
        except subprocess.TimeoutExpired:
            raise Failed(f"{name} has not exited within {LIMIT_SECONDS} s after SIGTERM") from None

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def diagnose(self) -> str:
        tails = (f"{log.name}:\n" + "".join(log.read_text().splitlines(True)[-15:]) for log in self.logs.iterdir())
        return "\n".join(sorted(tails))
