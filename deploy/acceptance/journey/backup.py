"""docs/operate/backup.md: a continuous backup, and its restore into a new cluster."""

import time
from pathlib import Path

from ..checks import expect_restorable
from ..commands import eventually, run
from .nodes import Nodes
from .processes import Processes

# `--at latest` leaves out the end of a backup if a transaction ran then, and each write to a table with a stream is one.
LATEST_MARGIN_MS = 5000


class Backup:
    def __init__(self, sink: Path, work: Path, processes: Processes, nodes: Nodes) -> None:
        self.sink, self.work, self.processes, self.nodes = sink, work, processes, nodes
        self.location = ""

    def start(self, name: str) -> None:
        self.location = (self.work / name).as_uri()
        endpoints = ", ".join(f'{region} = "{url}"' for region, url in self.nodes.urls().items())
        settings = self.work / "sinks.toml"
        settings.write_text(
            f'format = 1\nendpoints = {{ {endpoints} }}\nregion = "us-east"\n'
            f'certs = "{self.nodes.certs}"\nuser = "backup"\n\n[[backup]]\nname = "main"\nto = "{self.location}"\n'
        )
        self.processes.start("backup", self.sink, "run", settings)

    def stop(self) -> Path:
        """Stops the backup when it has all earlier writes, and returns the topology file for a new cluster."""
        until_ms = time.time() * 1000 + LATEST_MARGIN_MS
        eventually(lambda: expect_restorable(run(self.sink, "backup", "list", self.location, "--json"), until_ms))
        run(self.sink, "backup", "verify", self.location)
        topology = self.work / "restored.toml"
        topology.write_text(run(self.sink, "backup", "topology", self.location).stdout)
        self.processes.stop("backup")
        return topology

    def restore(self) -> None:
        target = ["--endpoints", self.nodes.all_endpoints(), "--certs", str(self.nodes.certs), "--user", "root"]
        run(self.sink, "restore-cluster", self.location, "--at", "latest", "--temp-dir", self.work, *target)
