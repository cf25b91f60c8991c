#!/usr/bin/env python3
"""Measures the peak memory of a point-in-time restore for several amounts of data.

For each size, the program loads a cluster of one node, and backs it up to a folder. Most rows are in the full backup, and the
rest are written afterward, so the restore has to sort them. It then deletes that cluster, and restores into a new one.

It prints a row of a Markdown table for each size. Linux only; use optimized builds.
"""

import argparse
import json
import math
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

GB = 10**9
MIB = 1 << 20
KEYSPACE = "data"

# Changes are written in portions of this size, and each is archived before the next, so the change history can be short.
PORTION_BYTES = 256 * MIB
HISTORY = "1GiB"

# Disk space for each node's logs, change history and journal.
OVERHEAD_BYTES = 3 * GB


class Failure(Exception):
    pass


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--hansa", type=Path, default="target/release/hansa", help="the database's binary")
    add("--sink", type=Path, default="target/release/hansa-sink", help="the binary of hansa-sink")
    add("--gigabytes", type=float, nargs="+", default=[1, 10], help="the sizes to restore")
    add("--row-bytes", type=int, default=65536, help="the size of a value")
    add("--random-percent", type=int, default=25, help="the part of each value that is random; the rest is zeros")
    add("--changes-percent", type=int, default=20, help="the rows that are written after the full backup")
    add("--cache", default="256MiB", help="the `cache` setting of the nodes")
    add("--dir", type=Path, default=tempfile.gettempdir(), help="a folder on disk for the temporary data")
    add("--minutes", type=float, default=20, help="the time after which the whole run is stopped")
    options = parser.parse_args()
    if not 1 <= options.row_bytes <= MIB:
        parser.error(f"--row-bytes must be from 1 to {MIB}")
    if min(options.gigabytes) * GB < options.row_bytes or options.minutes <= 0:
        parser.error("each size must hold at least one row, and --minutes must be positive")
    if not (0 <= options.random_percent <= 100 and 0 <= options.changes_percent <= 100):
        parser.error("a percentage must be from 0 to 100")
    options.hansa, options.sink, options.dir = (it.resolve() for it in (options.hansa, options.sink, options.dir))
    for binary in (options.hansa, options.sink):
        if not os.access(binary, os.X_OK):
            parser.error(f"{binary} is not a program: build it, or set --hansa and --sink")
    return options


def check_disk(options: argparse.Namespace) -> None:
    """Checks for space for the archive, the sorted changes twice, and one store during a compaction."""
    data = max(options.gigabytes) * GB * (1 + 100 / options.row_bytes)
    needed = data * (1 + 2 * options.changes_percent / 100 + 1.5) + OVERHEAD_BYTES
    free = shutil.disk_usage(options.dir).free
    if free < needed:
        raise Failure(
            f"{options.dir} has {free / GB:.0f} GB free, but the run needs {needed / GB:.0f} GB: "
            "set --dir to a larger disk, or lower --gigabytes"
        )


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def peak_mib(process: subprocess.Popen[bytes]) -> int:
    """The peak resident memory of a running process, or 0 if it has just ended."""
    for line in Path(f"/proc/{process.pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) // 1024
    return 0


class Run:
    """The measurement of one size, in its own folder."""

    def __init__(self, options: argparse.Namespace, folder: Path, rows: int) -> None:
        self.options, self.folder, self.rows = options, folder, rows
        self.archive = folder / "archive"
        self.servers: list[subprocess.Popen[bytes]] = []

    @contextmanager
    def process(self, *arguments: object, stdin: int = subprocess.DEVNULL) -> Iterator[subprocess.Popen[bytes]]:
        with (self.folder / "log").open("ab") as log:
            command = [str(it) for it in arguments]
            process = subprocess.Popen(command, cwd=self.folder, env={}, stdin=stdin, stdout=log, stderr=log)
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    @contextmanager
    def server(self, *arguments: object) -> Iterator[subprocess.Popen[bytes]]:
        """A process that must not end by itself."""
        with self.process(*arguments) as process:
            self.servers.append(process)
            yield process
            self.servers.remove(process)

    def output(self, *arguments: object) -> bytes | None:
        """The output of a command, if it succeeds."""
        done = subprocess.run([str(it) for it in arguments], env={}, capture_output=True, check=False)
        return done.stdout if done.returncode == 0 else None

    def wait_until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            if any(it.poll() is not None for it in self.servers):
                raise Failure("a node or the backup process has stopped")
            time.sleep(0.25)

    @contextmanager
    def node(self, name: str) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
        """A new cluster of one node, and its URL. Its data is deleted afterward."""
        clients, peers = (f"127.0.0.1:{free_port()}" for _ in range(2))
        (self.folder / f"{name}.toml").write_text(
            f"cluster_id = '{name}'\nepoch = 1\n"
            f"keyspaces = [{{ name = '{KEYSPACE}', type = 'register' }}]\n"
            "[[regions]]\nname = 'here'\n"
            f"nodes = [{{ name = 'node', client_address = '{clients}', peer_address = '{peers}' }}]\n"
        )
        flags = (
            f"serve --node node --data-dir {name} --topology {name}.toml --listen {clients} --peer-listen {peers} "
            f"--metrics-listen off --cache {self.options.cache} --history-bytes {HISTORY} --log-level warn"
        )
        hansa, url = self.options.hansa, f"http://{clients}"
        with self.server(hansa, *flags.split()) as process:
            self.wait_until(lambda: self.output(hansa, "check", "--endpoint", url) is not None)
            yield process, url
        shutil.rmtree(self.folder / name)

    def value(self, row: int) -> bytes:
        size = self.options.row_bytes
        length = size * self.options.random_percent // 100
        return random.Random(row).randbytes(length // 2 + 1).hex().encode()[:length].ljust(size, b"0")

    def load(self, url: str, rows: range) -> None:
        line = b'{"keyspace":"' + KEYSPACE.encode() + b'","key":"%d","op":"put","value":"%b"}\n'
        flags = f"kv import - --endpoint {url} --timeout 60s"
        with self.process(self.options.hansa, *flags.split(), stdin=subprocess.PIPE) as process:
            assert process.stdin is not None
            with process.stdin:
                process.stdin.writelines(line % (row, self.value(row)) for row in rows)
            if process.wait() != 0:
                raise Failure("the import failed")

    def await_archive(self) -> None:
        """Waits until everything that has been written can be restored."""
        now_ms = time.time() * 1000

        def has_reached_now() -> bool:
            output = self.output(self.options.sink, "backup", "list", self.archive, "--json")
            keyspaces = json.loads(output)["keyspaces"] if output else []
            return any(span["to_ms"] >= now_ms for it in keyspaces for span in it["restorable"])

        self.wait_until(has_reached_now)

    def back_up(self) -> int:
        """Creates the archive, and returns the peak memory of the backup process."""
        in_full = self.rows * (100 - self.options.changes_percent) // 100
        portion = math.ceil(PORTION_BYTES / (self.options.row_bytes + 100))
        self.archive.mkdir()
        with self.node("source") as (_, url):
            self.load(url, range(in_full))
            (self.folder / "sink.toml").write_text(
                f"format = 1\nendpoints = {{ here = '{url}' }}\n"
                f"[[backup]]\nname = 'main'\nto = '{self.archive.as_uri()}'\nevery = '1s'\n"
            )
            with self.server(self.options.sink, "run", "sink.toml") as backup:
                self.await_archive()
                for first in range(in_full, self.rows, portion):
                    self.load(url, range(first, min(first + portion, self.rows)))
                    self.await_archive()
                return peak_mib(backup)

    def restore(self) -> tuple[int, int, float]:
        """Returns the peak memory of the restore and of the node, and the seconds that the restore took."""
        with self.node("target") as (node, url):
            flags = f"{KEYSPACE} --at latest --temp-dir . --endpoints {url}"
            began, restore_mib = time.monotonic(), 0
            with self.process(self.options.sink, "restore", self.archive, *flags.split()) as restore:
                # The kernel keeps the peak, so only the last 20 ms are not covered.
                while restore.poll() is None:
                    restore_mib = max(restore_mib, peak_mib(restore))
                    time.sleep(0.02)
                if restore.returncode != 0:
                    raise Failure("the restore failed")
            result = restore_mib, peak_mib(node), time.monotonic() - began
            # A scan would take as long as the restore.
            for row in [*range(0, self.rows, math.ceil(self.rows / 50)), self.rows - 1]:
                if self.output(self.options.hansa, "kv", "get", KEYSPACE, row, "--endpoint", url) != self.value(row):
                    raise Failure(f"row {row} was not restored")
            return result


def measure(options: argparse.Namespace, gigabytes: float) -> str:
    with tempfile.TemporaryDirectory(prefix="restore-memory-", dir=options.dir) as folder:
        run = Run(options, Path(folder), int(gigabytes * GB) // options.row_bytes)
        try:
            backup_mib = run.back_up()
            restore_mib, node_mib, seconds = run.restore()
        except (Failure, OSError) as error:
            log = (run.folder / "log").read_text(errors="replace").splitlines()
            raise Failure("\n".join([f"{error}. The log ends with:", *log[-20:]])) from error
    return (
        f"| {gigabytes:g} GB | {run.rows:,} | {restore_mib} MiB | {node_mib} MiB | {seconds:.0f} s | {backup_mib} MiB |"
    )


def stop(number: int, _frame: object) -> None:
    raise Failure("the time limit has passed; raise --minutes" if number == signal.SIGALRM else "the run was stopped")


def main() -> None:
    options = parse_arguments()
    for number in (signal.SIGALRM, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)
    signal.alarm(math.ceil(options.minutes * 60))
    try:
        check_disk(options)
        print("| Restored | Rows | Peak of the restore | Peak of the node | Restore time | Peak of the backup |")
        print("| --: | --: | --: | --: | --: | --: |", flush=True)
        for gigabytes in options.gigabytes:
            print(measure(options, gigabytes), flush=True)
    except (Failure, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
