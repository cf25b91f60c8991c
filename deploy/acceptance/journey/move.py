"""docs/operate/move-dynamodb-table.md: moves the table between its old home and Hansa, in either direction."""

from collections.abc import Mapping
from pathlib import Path

from ..commands import Argument, describe, expect, run
from .application import TABLE
from .processes import Processes

# The old table is in `hansa dev`, which accepts any keys.
OLD_KEYS = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy"}


class Move:
    def __init__(self, sink: Path, work: Path, processes: Processes, old_url: str, new_url: str) -> None:
        self.sink, self.processes = sink, processes
        self.state = work / "orders.state"
        # The source and the target.
        self.tables = [f"{old_url}/{TABLE}", f"{new_url}/{TABLE}?env=PROD"]
        self.env = dict(OLD_KEYS)

    def use_keys(self, keys: Mapping[str, str]) -> None:
        self.env |= {f"PROD_{name}": value for name, value in keys.items()}

    def follow(self, *options: str) -> None:
        """Steps 2 and 7."""
        self.processes.start("mirror", *self.mirror(*options), env=self.env)
        self.processes.wait_for_line("mirror", "following the stream")

    def compare(self) -> None:
        """Step 4. The application must be writing, because an idle mirror does not print its lag."""
        self.processes.wait_for_line("mirror", r"following: 1?\d s behind")
        # A busy machine needs more than the default time for the recheck.
        run(self.sink, "compare", *self.tables, "--rate", "5000", "--recheck-for", "60s", env=self.env)

    def stop(self) -> None:
        self.processes.stop("mirror")

    def start_over_after_restore(self) -> None:
        """The mirror must not continue from a restored source without consent."""
        result = run(*self.mirror(), env=self.env, check=False)
        expect(result.returncode != 0 and "the target may have newer items" in result.stderr, describe(result))
        self.state.unlink()
        self.follow("--overwrite")

    def finish(self) -> None:
        """Step 5, which reverses the direction."""
        self.stop()
        run(*self.mirror("--finish"), env=self.env)
        self.tables.reverse()

    def mirror(self, *options: str) -> list[Argument]:
        return [self.sink, "mirror", *self.tables, "--state", self.state, *options]
