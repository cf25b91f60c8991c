"""Compares the reports of `hansa` and `hansa-sink`, and the stored data, with the expected state."""

import json
from collections.abc import Iterable, Mapping

from .cluster import Cluster
from .commands import Result, describe, expect


def expect_check(cluster: Cluster, down: str | None = None, warning: str | None = None) -> None:
    """`hansa check` must warn about the node that is down, or with this text. Without either, it must find nothing."""
    result = cluster.administer("check", "--format", "json", check=False)
    nodes, mention = len(cluster.endpoints()), down or warning
    running = nodes - (down is not None)
    expected = f"a warning with {mention!r}" if mention else "no finding"
    problem = f"expected {running} of {nodes} nodes and {expected}, but {describe(result)}"
    # The exit code of a warning is 1.
    expect(result.returncode == (mention is not None) and result.stdout, problem)
    report = json.loads(result.stdout)
    expect((report["nodes"], report["nodes_up"]) == (nodes, running), problem)
    expect(mention is None or any(mention in finding["message"] for finding in report["findings"]), problem)


def expect_voting(cluster: Cluster, version: str) -> None:
    found = sorted((node["node"], node["version"], node["standing"]) for node in cluster.query("status")["nodes"])
    expected = [(node, version, "voting") for node in sorted(cluster.endpoints())]
    expect(found == expected, f"`hansa status` reports {found}, but expected {expected}")


def expect_restorable(listing: Result, until_ms: float = 0) -> None:
    """The output of `hansa-sink backup list --json` must cover every keyspace up to this Unix time."""
    periods = [keyspace["restorable"] for keyspace in json.loads(listing.stdout)["keyspaces"]]
    is_covered = periods and all(it and it[-1]["to_ms"] >= until_ms for it in periods)
    expect(is_covered, f"the backup is incomplete: {describe(listing)}")


def expect_rows(source: str, rows: Iterable[tuple[str, object]], record: Mapping[str, object]) -> None:
    found = set(rows)
    missing, extra = record.items() - found, found - record.items()
    expect(
        not missing and not extra,
        f"{source} lacks {len(missing)} acknowledged rows {sorted(missing)[:5]}, "
        f"and has {len(extra)} other rows {sorted(extra)[:5]}",
    )
