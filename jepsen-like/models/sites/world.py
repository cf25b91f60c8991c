"""One run: applications, the network, the operator and the faults. The run then heals the faults and checks the result."""

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from .checker import Checker, require
from .download import Downloads, Position
from .hub import REPLICAS, Cursor, Hub
from .mutants import Mutant
from .outbox import Attempt, Description, Outbox
from .record import Reply, Uploads
from .states import CATALOG, CLOCK_LAG, CONTACT, DEADLINE, ORDERS, POINTS, TICKS, Row, Write

AMOUNTS = (-2, -1, 1, 2, 3)
FAULTY_STEPS = 300
STEPS_MAX = 3000


class Profile(NamedTuple):
    """The size of a run, and the weight of each event."""

    sites: tuple[str, ...] = ("a",)
    keys: int = 3
    hub_keyspaces: tuple[str, ...] = (ORDERS, ORDERS, POINTS)
    site_keyspaces: tuple[str, ...] = (ORDERS, ORDERS, POINTS)
    crash_rate: float = 0.15  # the share of the download steps that a crash of the site interrupts
    stall_rate: float = 0.02  # the probability that a hub node pauses at a step of an upload
    strong_rate: float = 0.3  # the share of the hub's register writes that are strong
    replicate: float = 10
    upload: float = 35
    download: float = 2
    site_write: float = 15
    hub_write: float = 6
    outage: float = 2
    restart: float = 2
    grant: float = 0
    clone: float = 0
    lose_disk: float = 0
    replace: float = 0


ALL_KEYSPACES = (CATALOG, ORDERS, POINTS)
PROFILES = {
    "uploads": Profile(),
    "duplicates": Profile(
        keys=6,
        hub_keyspaces=(ORDERS,),
        site_keyspaces=(ORDERS,),
        stall_rate=0.1,
        strong_rate=0.8,
        replicate=20,
        outage=0,
    ),
    "grants": Profile(grant=12, outage=0.3, hub_write=3, site_keyspaces=(ORDERS,) * 5 + (POINTS,)),
    "copies": Profile(clone=6, lose_disk=0.5, replace=0.7, grant=1, outage=1, upload=50),
    "downloads": Profile(
        keys=5, hub_keyspaces=(CATALOG, POINTS), site_keyspaces=(POINTS,), download=25, upload=15, hub_write=15
    ),
    "reloads": Profile(
        keys=6, hub_keyspaces=(POINTS,), site_keyspaces=(POINTS,), download=8, upload=20, hub_write=20, site_write=20
    ),
    "failovers": Profile(
        hub_keyspaces=(CATALOG,), crash_rate=0.4, download=40, upload=3, site_write=0, hub_write=20, outage=0.5
    ),
    "mixed": Profile(
        sites=("a", "b"), hub_keyspaces=ALL_KEYSPACES, download=25, hub_write=15, grant=3, clone=1, lose_disk=0.3
    ),
}


@dataclass(eq=False)
class Node:
    """A running site with its data directory."""

    outbox: Outbox
    downloads: Downloads
    written: list[Write] = field(default_factory=list)  # for the checker
    is_online: bool = True


@dataclass(eq=False)
class Call:
    """An upload request in the network or at a hub node. It continues after the site has stopped waiting for it."""

    node: Node
    attempt: Attempt
    handler: Generator[None, None, Reply]
    arrives: int
    resumes: int
    speed: float  # the probability that the handler advances, repeatedly within a step


class World:
    def __init__(self, seed: int, profile: str, mutant: Mutant | None) -> None:
        self.random, self.profile, self.mutant = Random(seed), PROFILES[profile], mutant
        self.checker = Checker()
        self.hub = Hub(self.checker, mutant)
        self.uploads = Uploads(self.hub)
        self.keys = frozenset(range(self.profile.keys))
        self.site_clock_offset = self.random.choice((-300, 300))
        self.has_faults = True
        self.calls: list[Call] = []
        self.nodes: list[Node] = []
        for site in self.profile.sites:
            self.start_empty(site)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def fault(self, probability: float) -> bool:
        return self.has_faults and self.chance(probability)

    def pick_replica(self) -> int:
        return self.random.getrandbits(1)

    def pick_row(self, node: Node, keyspaces: tuple[str, ...]) -> Row:
        keyspace = self.random.choice(keyspaces)
        site = "" if keyspace == POINTS else node.outbox.directory[0]
        return Row(keyspace, site, self.random.randrange(self.profile.keys))

    def copies_of(self, site: str) -> list[Node]:
        return [it for it in self.nodes if it.outbox.directory[0] == site]

    # Applications and the hub's background work.

    def site_write(self, node: Node) -> None:
        if not node.outbox.is_accepted or node.outbox.is_diverged:
            return
        row, now = self.pick_row(node, self.profile.site_keyspaces), self.checker.now
        if row.keyspace == POINTS:
            write = node.downloads.increment(row, self.random.choice(AMOUNTS))
        else:
            write = Write(row, now, now if self.chance(0.8) else 0)
        node.outbox.lanes[row.keyspace].unsent += (write,)
        node.written.append(write)

    def hub_write(self, node: Node) -> None:
        row, replica = self.pick_row(node, self.profile.hub_keyspaces), self.pick_replica()
        is_delete = row.keyspace == ORDERS or self.chance(0.3)
        if row.keyspace != POINTS:
            is_strong = self.chance(self.profile.strong_rate)
            self.hub.write_register(replica, row, 0 if is_delete else self.checker.now, is_strong)
        elif is_delete:
            self.hub.delete_counter(replica, row)
        else:
            self.hub.increment(replica, row, self.random.choice(AMOUNTS))

    def replicate(self, _: Node) -> None:
        self.hub.replicate(self.pick_replica())
        self.hub.collect_tombstones()
        self.uploads.withdrawn[1].update(self.uploads.withdrawn[0])

    # The link.

    def download(self, node: Node) -> None:
        if node.is_online and node.outbox.is_accepted:
            changing = [it for it in (CATALOG, POINTS) if it in self.profile.hub_keyspaces]
            keyspaces = changing if changing and self.has_faults else [CATALOG, POINTS]
            crashes = self.fault(self.profile.crash_rate)
            node.downloads.step(self.random.choice(keyspaces), self.pick_replica(), crashes)
            if crashes:
                self.restart(node)

    def upload(self, node: Node) -> None:
        outbox = node.outbox
        if outbox.attempt and self.fault(0.3):
            outbox.receive(outbox.attempt, Reply.FAILED)
        if outbox.attempt or not node.is_online:
            return
        keyspaces = [it for it in (ORDERS, POINTS) if outbox.has_work(it) and not outbox.is_diverged]
        if not keyspaces or self.chance(0.1):
            if outbox.is_accepted and not outbox.has_work(CONTACT) and self.mutant is Mutant.NO_IDLE_CONTACT:
                return
            keyspaces = [CONTACT]
        attempt = outbox.send_next(self.random.choice(keyspaces), self.describe(outbox.directory[0]))
        if attempt:
            self.checker.note(outbox.directory, "sends", attempt.request.page)
            self.send(node, attempt, delay=self.random.randrange(80) if self.fault(0.1) else 0)
            if self.fault(0.1):
                self.send(node, attempt._replace(), delay=self.random.randrange(80))

    def describe(self, site: str) -> Description:
        time = self.checker.now - self.random.choice((0, CLOCK_LAG))
        if self.mutant is Mutant.SITE_CLOCK:
            time = self.checker.now + self.site_clock_offset
        return Description(time * TICKS, self.keys - self.uploads.withdrawn[self.pick_replica()][site])

    def send(self, node: Node, attempt: Attempt, delay: int) -> None:
        handler = self.uploads.apply_page(attempt.request, self.pick_replica())
        arrives = self.checker.now + delay
        self.calls.append(Call(node, attempt, handler, arrives, arrives, 0.3 if self.fault(0.3) else 0.85))

    def advance(self, call: Call) -> Reply | None:
        if call.arrives + DEADLINE < self.checker.now:
            return Reply.FAILED
        while self.chance(call.speed):
            if self.fault(0.04):
                return Reply.FAILED
            if self.fault(self.profile.stall_rate):
                call.resumes = self.checker.now + self.random.randrange(DEADLINE)
                return None
            try:
                next(call.handler)
            except StopIteration as end:
                reply: Reply = end.value
                return reply
        return None

    def advance_calls(self) -> None:
        for call in [it for it in self.calls if it.resumes <= self.checker.now]:
            if reply := self.advance(call):
                self.calls.remove(call)
                node = call.node
                if node.outbox.attempt is call.attempt and node in self.nodes:
                    is_lost = not node.is_online or self.fault(0.15)
                    node.outbox.receive(call.attempt, Reply.FAILED if is_lost else reply)
                    if node.outbox.is_diverged:
                        self.handle_rejection(node)

    # The operator and the faults.

    def handle_rejection(self, node: Node) -> None:
        """Resets the site for a new directory. Stops any other rejected directory, but not always at once."""
        site, site_id = node.outbox.directory
        if site_id not in self.checker.directories[site]:
            self.uploads.reset(site)
        elif not self.fault(0.5):
            self.lose_disk(node)

    def start_empty(self, site: str) -> None:
        directory = site, self.random.getrandbits(32)
        outbox = Outbox(directory, self.random, self.checker, self.mutant)
        self.nodes.append(Node(outbox, Downloads(directory, self.random, self.hub)))

    def outage(self, node: Node) -> None:
        node.is_online = not node.is_online

    def restart(self, node: Node) -> None:
        node.outbox.restart()
        node.downloads.restart()

    def grant(self, node: Node) -> None:
        site = node.outbox.directory[0]
        self.uploads.withdrawn[0][site] = frozenset(it for it in sorted(self.keys) if self.chance(0.35))
        self.checker.note("withdrawn keys of", site, sorted(self.uploads.withdrawn[0][site]))

    def clone(self, node: Node) -> None:
        """Copies a directory. A copy that starts after the original has lost its disk is a rollback."""
        if len(self.copies_of(node.outbox.directory[0])) < 3:
            self.nodes.append(Node(node.outbox.clone(), node.downloads.clone(), list(node.written), self.chance(0.7)))
            self.checker.note(node.outbox.directory, "is cloned")

    def lose_disk(self, node: Node) -> None:
        self.nodes.remove(node)
        site = node.outbox.directory[0]
        if not self.copies_of(site):
            self.start_empty(site)

    def replace(self, node: Node) -> None:
        """Starts an empty directory while the old directory still runs."""
        site = node.outbox.directory[0]
        if len(self.copies_of(site)) < 3:
            self.uploads.reset(site)
            self.start_empty(site)

    # The run.

    def step(self, event: Callable[[Node], None]) -> None:
        self.checker.now += 1
        self.advance_calls()
        event(self.random.choice(self.nodes))

    def run(self) -> None:
        profile = self.profile
        weights: dict[Callable[[Node], None], float] = {
            self.replicate: profile.replicate,
            self.upload: profile.upload,
            self.download: profile.download,
            self.site_write: profile.site_write,
            self.hub_write: profile.hub_write,
            self.outage: profile.outage,
            self.restart: profile.restart,
            self.grant: profile.grant,
            self.clone: profile.clone,
            self.lose_disk: profile.lose_disk,
            self.replace: profile.replace,
        }
        # Later writes hide a wrong row, so short runs detect other bugs than long runs.
        steps = self.random.randrange(FAULTY_STEPS // 4, FAULTY_STEPS)
        for event in self.random.choices(list(weights), list(weights.values()), k=steps):
            self.step(event)
        self.heal()
        self.check()

    def heal(self) -> None:
        self.has_faults = False
        self.uploads.withdrawn = [{site: frozenset() for site in self.profile.sites} for _ in REPLICAS]
        for node in self.nodes:
            node.is_online = True
        self.settle(self.upload, self.has_uploaded, "the uploads do not finish, or two copies of a site continue")
        for replica in REPLICAS:
            self.hub.replicate(replica)
        self.settle(self.download, self.has_downloaded, "the downloads do not finish")

    def settle(self, event: Callable[[Node], None], is_done: Callable[[], bool], problem: str) -> None:
        while not is_done():
            require(self.checker.now < STEPS_MAX, problem)
            self.step(event)

    def has_uploaded(self) -> bool:
        """Whether each site has one directory, which the hub accepts and which has nothing left to send."""
        if len(self.nodes) > len(self.profile.sites) or any(it.attempt.request.page.rows for it in self.calls):
            return False
        for node in self.nodes:
            outbox = node.outbox
            is_current = self.checker.is_current(outbox.directory) and outbox.is_accepted
            if not is_current or not self.checker.recorded[outbox.directory] <= outbox.lineage:
                return False
            if outbox.has_work(ORDERS) or outbox.has_work(POINTS):
                return False
        return True

    def has_downloaded(self) -> bool:
        end = Position(Cursor(self.hub.times(0), None))
        return all(it == end for node in self.nodes for it in node.downloads.positions.values())

    def check(self) -> None:
        values = {row: it.value for row, it in self.hub.registers[0].items() if it.value}
        counts, counters = self.checker.expected_counts(), [Row(POINTS, "", key) for key in self.keys]
        for row, state in self.hub.counters[0].items():
            require(state.value() == counts[row], "a counter is wrong at the hub")
        for node in self.nodes:
            directory = node.outbox.directory
            self.checker.check_uploads(directory, node.written, values)
            catalog = {row: it for row, it in values.items() if row[:2] == (CATALOG, directory[0])}
            copies = {row: it for row, it in node.downloads.copies.items() if row.keyspace == CATALOG}
            require(copies == catalog, "a site's copy differs from the hub")
            require(all(node.downloads.count(it) == counts[it] for it in counters), "a counter is wrong at a site")
