"""A load that records every acknowledged write, and reads it back."""

import json
from contextlib import AbstractContextManager

from .checks import expect_rows
from .commands import eventually, repeating
from .deployment import KEYSPACE, Deployment

# Both kinds of write must survive the loss of one volume.
LEVELS = (("--level", "strong"), ("--level", "session", "--ack-regions", "1"))
# Leaves most of the CPU to the nodes.
PAUSE_SECONDS = 0.1


class Load:
    """Writes a new key each time. No write may fail, because the client fails over, and at most one node is down."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.acknowledged: dict[str, str] = {}

    def running(self) -> AbstractContextManager[None]:
        return repeating(self.write, PAUSE_SECONDS)

    def write(self) -> None:
        number = len(self.acknowledged)
        key, value = f"key-{number}", f"value-{number}"
        # Each node is the first choice in turn, for each level.
        endpoints = list(self.deployment.endpoints().values())
        turn, level = divmod(number, len(LEVELS))
        first = turn % len(endpoints)
        order = ",".join(endpoints[first:] + endpoints[:first])
        self.deployment.hansa(
            "kv", "put", KEYSPACE, key, value, *LEVELS[level], "--timeout", "60s", "--endpoint", order
        )
        self.acknowledged[key] = value

    def verify(self) -> None:
        """Checks that each region has exactly the acknowledged rows, and that a strong scan returns them too."""
        eventually(self._verify_regions)
        self._compare("--level", "strong")

    def _verify_regions(self) -> None:
        for region in sorted({node["region"] for node in self.deployment.query("status")["nodes"]}):
            self._compare("--level", "eventual", "--region", region, "--stay")

    def _compare(self, *options: str) -> None:
        scan = self.deployment.administer("kv", "scan", KEYSPACE, *options, "--output", "jsonl", "--timeout", "60s")
        rows = ((row["key"], row["value"]) for row in map(json.loads, scan.stdout.splitlines()))
        expect_rows(f"a scan with `{' '.join(options)}`", rows, self.acknowledged)
