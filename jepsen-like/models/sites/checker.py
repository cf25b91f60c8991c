"""The properties. The rules report events to the checker, and never read its records.

The checker counts, but allows, the known limits in docs/operate/edge-sites.md:

- A deleted row can return with a repeat of a page that the hub had not finished.
- The rows of a page can be written twice if its grant is withdrawn before the hub has finished it.
"""

from collections import Counter, defaultdict

from .states import CLOCK_LAG, DEADLINE, ORDERS, Actor, Page, Row, Write


class Violation(Exception):
    """A property does not hold."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Violation(problem)


class Checker:
    """Identifies a write and a page by the step that created it, and a directory by its site and ID."""

    def __init__(self) -> None:
        self.now = 0
        self.events: list[tuple[object, ...]] = []
        self.seen: Counter[str] = Counter()
        # Pages.
        self.directories: dict[str, list[int]] = defaultdict(list)  # in the order in which the hub admitted them
        self.recorded: dict[Actor, set[int]] = defaultdict(set)
        self.applied_at: dict[int, int] = {}
        self.newest_merged: dict[Actor, Page] = {}
        self.held_unfinished: set[int] = set()
        # Registers.
        self.versions: dict[int, dict[int, int]] = defaultdict(dict)  # write -> page -> timestamp
        self.last_arrived: dict[tuple[Actor, Row], int] = {}
        self.written_at: dict[Row, dict[Actor, int]] = defaultdict(dict)
        self.deleted: set[Row] = set()
        self.collected: set[int] = set()
        # Counters.
        self.increments: dict[int, tuple[Row, int]] = {}
        self.arrived: set[int] = set()
        self.cancelled: set[int] = set()

    def note(self, *event: object) -> None:
        self.events.append((self.now, *event))

    def is_current(self, directory: Actor) -> bool:
        return self.directories[directory[0]][-1:] == [directory[1]]

    def on_record(self, directory: Actor, page: Page, is_applied: bool) -> None:
        self.note("hub records", page, "as applied" if is_applied else "as claimed")
        admitted = self.directories[directory[0]]
        if not self.is_current(directory):
            require(directory[1] not in admitted, "a replaced directory returned")
            admitted.append(directory[1])
        self.recorded[directory].add(page.built)
        if is_applied:
            self.applied_at.setdefault(page.built, self.now)

    def on_merge(self, directory: Actor, page: Page) -> None:
        other = self.newest_merged.get(directory, page)
        older, newer = (other, page) if other.built < page.built else (page, other)
        require(older.built in newer.lineage, "the hub merged pages of two copies of a directory")
        self.newest_merged[directory] = newer

    def on_register(self, directory: Actor, page: Page, write: Write, hlc: int) -> None:
        versions = self.versions[write.id]
        if not versions:
            require(self.last_arrived.get((directory, write.row), 0) < write.id, "a write overtook an earlier write")
            self.last_arrived[directory, write.row] = write.id
        elif page.built not in versions:
            self.seen["known limit: rows written twice"] += 1
        require(versions.setdefault(page.built, hlc) == hlc, "a repeat created a new version")
        require(self.held_unfinished.issuperset(sorted(versions)[:-1]), "an applied write was sent in another page")
        if write.value in self.collected:
            require(self.now <= self.applied_at.get(page.built, self.now) + DEADLINE, "a deleted row returned")
            self.seen["known limit: deleted rows returned"] += 1
        times = self.written_at[write.row]
        times[directory] = max(times.get(directory, 0), page.built)

    def on_rejection(self, directory: Actor, lineage: frozenset[int]) -> None:
        is_current = self.is_current(directory)
        require(not is_current or not self.recorded[directory] <= lineage, "the hub rejected a healthy site")
        self.seen["rejections of a copy" if is_current else "rejections of another directory"] += 1

    def check_uploads(self, directory: Actor, written: list[Write], at_hub: dict[Row, int]) -> None:
        """Checks that the hub has all writes of a directory that it still accepts."""
        for write in written:
            require(write.id in self.arrived or self.versions[write.id], "an acknowledged write did not arrive")
        for row, write in {it.row: it for it in written if it.row.keyspace == ORDERS}.items():
            others = [time for writer, time in self.written_at[row].items() if writer != directory]
            built = max(self.versions[write.id])
            if max(others, default=0) + CLOCK_LAG < built:
                require(at_hub.get(row, 0) == write.value, f"the hub lacks the site's last write to {row}")

    def expected_counts(self) -> Counter[Row]:
        counts: Counter[Row] = Counter()
        for increment in self.arrived - self.cancelled:
            row, amount = self.increments[increment]
            counts[row] += amount
        return counts
