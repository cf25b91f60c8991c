"""Short runs in which uploads race with the collection of one tombstone. The runs of `world.py` rarely get there."""

from collections.abc import Generator
from random import Random

from .checker import Checker, require
from .hub import REPLICAS, Hub
from .mutants import Mutant
from .record import Reply, Request, Uploads
from .states import ORDERS, TICKS, TOMBSTONE_AGE, Actor, Page, Row, Write

ROW, OTHER_ROW = Row(ORDERS, "a", 0), Row(ORDERS, "a", 1)
DELETED_AT = 10

Handler = Generator[None, None, Reply]


class RaceChecker(Checker):
    """Omits the order of arrival, because a race abandons pages without sending their rows again."""

    def on_register(self, directory: Actor, page: Page, write: Write, hlc: int) -> None:
        pass


class Race:
    """All requests of a race are within their deadline. The site's last write must win."""

    def __init__(self, seed: int, mutant: Mutant | None) -> None:
        self.random, self.checker = Random(seed), RaceChecker()
        self.hub = Hub(self.checker, mutant)
        self.uploads = Uploads(self.hub)
        self.directory: Actor = ("a", 1)
        self.pages: tuple[int, ...] = ()
        self.stalled: list[Handler] = []

    def build(self, row: Row, time: int) -> Request:
        self.pages += (time,)
        page = Page(time, ORDERS, time * TICKS, (Write(row, time, time),), time, frozenset(self.pages))
        return Request(self.directory, page, {ORDERS: self.pages})

    def start(self, request: Request) -> Handler:
        return self.uploads.apply_page(request, self.random.choice(REPLICAS))

    def replicate(self) -> None:
        for replica in REPLICAS:
            self.hub.replicate(replica)

    def collect(self) -> None:
        self.replicate()
        self.hub.collect_tombstones()

    def advance(self, handler: Handler, steps: int = 100) -> Reply | None:
        for _ in range(steps):
            try:
                next(handler)
            except StopIteration as end:
                reply: Reply = end.value
                return reply
        return None

    def overlap(self, request: Request) -> None:
        """Interleaves repeats of a page, and leaves some of them unfinished."""
        handlers = [self.start(request) for _ in range(3)]
        # A request has read the rows after three steps, and has claimed the page after four.
        for handler in handlers:
            self.advance(handler, self.random.choice((2, 3, 3, 4, 4, 4)))
            if self.random.random() < 0.3:
                self.collect()
        if self.random.random() < 0.7:
            self.advance(self.random.choice(handlers))
        self.stalled += handlers

    def finish(self, request: Request) -> None:
        require(any(self.advance(self.start(request)) is Reply.OK for _ in range(3)), "a page does not finish")

    def run(self) -> None:
        self.checker.now = DELETED_AT
        self.hub.write_register(0, ROW, 0, is_strong=True)
        self.replicate()
        now = self.checker.now = DELETED_AT + TOMBSTONE_AGE + 1
        first = self.build(ROW, DELETED_AT + self.random.choice((-1, 1)))
        self.overlap(first)
        ending = self.random.choice(("applied", "applied", "held", "reset"))
        if ending == "applied":
            self.finish(first)
        elif ending == "held":
            self.finish(self.build(OTHER_ROW, now))
        else:
            self.finish(self.build(OTHER_ROW, now))
            self.uploads.reset("a")
            self.directory, self.pages = ("a", 2), ()
        self.advance(self.random.choice(self.stalled), self.random.randrange(2))
        self.collect()
        last = self.build(ROW, now + 1)
        self.finish(last)
        for handler in self.stalled:
            self.advance(handler)
        self.replicate()
        require(self.hub.read(ROW).value == last.page.rows[0].value, "a delayed merge replaced a newer write")
