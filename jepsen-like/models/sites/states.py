"""Rows, pages and time limits. All times are steps of the model."""

from dataclasses import dataclass
from typing import NamedTuple

# As in Hansa, the hub stops applying a page before a tombstone written meanwhile can be collected.
DEADLINE = 25
TOMBSTONE_AGE = 30
HISTORY = 50
SITE_TTL = 60
# The most by which the time in a hub node's description lags.
CLOCK_LAG = 8
# The number of timestamps in one step.
TICKS = 100

CATALOG, ORDERS, POINTS = "catalog", "orders", "points"
# The lane of the pages without rows.
CONTACT = ""

# The totals of increments and of decrements.
Totals = tuple[int, int]
# A writer of counters: a site and the ID of its directory, or "hub" and a replica.
Actor = tuple[str, int]
ZERO: Totals = (0, 0)


class Row(NamedTuple):
    keyspace: str
    site: str  # empty for a counter, which all sites share
    key: int  # also the prefix of an upload grant

    def __repr__(self) -> str:
        return f"{self.keyspace}/{self.site}{self.key}"


class Register(NamedTuple):
    """A version of a register. The greater tuple wins."""

    strong_version: int
    hlc: int
    value: int  # unique for each write, or 0 for a delete


class Count(NamedTuple):
    """The state of a counter at the hub."""

    totals: dict[Actor, Totals]
    reset: dict[Actor, Totals]  # the totals that deletes have observed
    ids: frozenset[int]  # the included increments, for the checker

    def merge(self, other: "Count") -> "Count":
        return Count(join(self.totals, other.totals), join(self.reset, other.reset), self.ids | other.ids)

    def value(self) -> int:
        return sum(map(net, self.totals.values())) - sum(map(net, self.reset.values()))

    def is_deleted(self) -> bool:
        return self.totals == self.reset


NO_COUNT = Count({}, {}, frozenset())


class Write(NamedTuple):
    """An entry of a site's log."""

    row: Row
    id: int  # the step of the write
    value: int  # a register's value, or the amount of an increment
    totals: Totals = ZERO
    ids: frozenset[int] = frozenset()  # the increments in `totals`, for the checker

    def __repr__(self) -> str:
        return f"#{self.id}:{self.row}={self.value}"


@dataclass(frozen=True, eq=False)
class Page:
    id: int
    keyspace: str
    hlc: int
    rows: tuple[Write, ...]
    # For the checker: the step that built the page, which is unique, and the same for all pages of its directory so far.
    built: int
    lineage: frozenset[int]

    def __repr__(self) -> str:
        return f"page {self.built} {list(self.rows)}"


def net(totals: Totals) -> int:
    return totals[0] - totals[1]


def plus(totals: Totals, amount: int) -> Totals:
    return totals[0] + max(amount, 0), totals[1] + max(-amount, 0)


def join(first: dict[Actor, Totals], second: dict[Actor, Totals]) -> dict[Actor, Totals]:
    joined = dict(first)
    for actor, (increments, decrements) in second.items():
        old = joined.get(actor, ZERO)
        joined[actor] = max(old[0], increments), max(old[1], decrements)
    return joined
