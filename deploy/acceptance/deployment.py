"""The interface between the lifecycle and a platform."""

import argparse
from abc import abstractmethod
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from .cluster import Cluster

# Every deployment has this register keyspace in all of its regions.
KEYSPACE = "profiles"


@dataclass(frozen=True)
class Release:
    """The programs and the deployment files of one version."""

    version: str
    # The directory `deploy` of this version. A gate changes only copies of its files.
    files: Path
    hansa: Path
    # Only the release under test has this program.
    sink: Path | None


@dataclass(frozen=True)
class Setup:
    """The inputs of one run of a gate."""

    # A unique name, for everything that the gate creates in an engine.
    name: str
    # An empty directory, which is deleted after the run.
    work: Path
    current: Release
    earlier: Release
    options: argparse.Namespace
    # Runs its callbacks when the gate ends, also after a failure or a signal.
    cleanup: ExitStack

    def without_contexts(self) -> dict[str, str]:
        """Returns the environment in which `hansa` on this machine does not see the user's saved clusters."""
        return {"XDG_CONFIG_HOME": str(self.work)}


class Deployment(Cluster):
    """A cluster of three regions on one platform. Each method follows the commands of the manual.

    The constructor prepares the platform, or raises `NotRun`. A method raises `Failed` if a command fails. A method
    that starts a node returns when the platform reports that the node is ready.
    """

    def __init__(self, setup: Setup) -> None:
        self.setup = setup

    @staticmethod
    @abstractmethod
    def add_options(parser: argparse.ArgumentParser) -> None:
        """Declares the platform's options, whose values arrive in `Setup.options`."""

    @abstractmethod
    def install(self, release: Release, cluster_id: str) -> None:
        """Starts an empty cluster with one node in each region, from the files of `release`."""

    @abstractmethod
    def uninstall(self) -> None:
        """Deletes the nodes and their volumes. The backup stays."""

    @abstractmethod
    def upgrade(self) -> None:
        """Moves the cluster to the current release and its files, one node at a time."""

    @abstractmethod
    def stop(self, node: str) -> None:
        """Stops a node, which stays down until `start` or `replace_volume`."""

    @abstractmethod
    def start(self, node: str) -> None:
        """Starts a stopped node."""

    @abstractmethod
    def replace_volume(self, node: str) -> None:
        """Destroys the data of a stopped node, and starts the node on an empty volume."""

    @abstractmethod
    def add_node(self) -> str:
        """Adds a second node to the first region. Returns its name when the data has moved."""

    @abstractmethod
    def remove_node(self, node: str) -> None:
        """Moves the data off the node that `add_node` added, and deletes the node."""

    @abstractmethod
    def back_up(self) -> None:
        """Returns when a backup outside the nodes' volumes has all rows. The load has stopped."""

    @abstractmethod
    def restore(self) -> None:
        """Restores the backup into the empty cluster that `install` has started."""

    @abstractmethod
    def diagnose(self) -> str:
        """Returns the state and the last log lines of the nodes, after a failure."""
