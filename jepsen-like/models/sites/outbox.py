"""The site's side of an upload: `upload.rs`, `outbox.rs` and `held.rs` in `node/src/service/sites/link`."""

from copy import copy
from dataclasses import dataclass, replace
from random import Random
from typing import NamedTuple

from .checker import Checker
from .mutants import Mutant
from .record import Reply, Request
from .states import CONTACT, ORDERS, POINTS, SITE_TTL, Actor, Page, Write

PAGE_ROWS = 3

Rows = tuple[Write, ...]


class Description(NamedTuple):
    """The hub's reply to `Sites.Describe`."""

    hlc: int
    granted: frozenset[int]


class Attempt(NamedTuple):
    """A request whose reply the site is waiting for."""

    request: Request
    must_hold: bool
    was_applied: bool  # whether the hub had finished the page before this attempt, for the checker


@dataclass
class Lane:
    """The sequence of pages of one keyspace."""

    unsent: Rows = ()
    pages: tuple[int, ...] = ()  # the IDs of the last acknowledged page, and of every page stored since
    pending: Page | None = None
    held: tuple[Rows, ...] = ()
    insufficient: frozenset[int] | None = None  # in memory: the grants that cover none of the held rows


class Outbox:
    def __init__(self, directory: Actor, random: Random, checker: Checker, mutant: Mutant | None) -> None:
        self.directory, self.random, self.checker, self.mutant = directory, random, checker, mutant
        self.lanes = {keyspace: Lane() for keyspace in (CONTACT, ORDERS, POINTS)}
        self.is_accepted = self.is_diverged = False
        self.next_hlc = 0
        self.attempt: Attempt | None = None
        self.lineage: frozenset[int] = frozenset()  # all stored pages, for the checker

    def clone(self) -> "Outbox":
        clone = copy(self)
        clone.lanes = {keyspace: replace(lane) for keyspace, lane in self.lanes.items()}
        clone.restart()
        return clone

    def restart(self) -> None:
        self.attempt = None
        for lane in self.lanes.values():
            lane.insufficient = None

    def has_work(self, keyspace: str) -> bool:
        lane = self.lanes[keyspace]
        return bool(lane.unsent or lane.pending or lane.held)

    def send_next(self, keyspace: str, hub: Description) -> Attempt | None:
        """Starts to send the lane's pending page, or builds the next page."""
        lane = self.lanes[keyspace]
        may_release = not lane.pending and not (lane.unsent and self.mutant is Mutant.OVERTAKES_HELD)
        if not lane.held:
            lane.insufficient = None
        elif may_release and self.release(keyspace, hub):
            return None
        rows = lane.pending.rows if lane.pending else self.read_unsent(lane)
        if not rows and keyspace != CONTACT:
            return None
        # Without any grant, a page blocks nothing, but it must not overtake a held page.
        must_hold = any(it.row.key not in hub.granted for it in rows) if hub.granted else bool(lane.held)
        if must_hold and not lane.pending:
            self.hold(lane, rows)
            return None
        page = lane.pending or self.store_page(keyspace, rows, hub)
        request = Request(self.directory, page, {name: it.pages for name, it in self.lanes.items()})
        self.attempt = Attempt(request, must_hold, page.built in self.checker.applied_at)
        if must_hold and self.mutant is Mutant.HOLDS_WITHOUT_REPEAT:
            self.receive(self.attempt, Reply.ACCESS_DENIED)
        return self.attempt

    def receive(self, attempt: Attempt, reply: Reply) -> None:
        page, self.attempt = attempt.request.page, None
        lane = self.lanes[page.keyspace]
        self.checker.note(self.directory, "gets", reply.name, "for", page)
        if reply is Reply.OK:
            self.is_accepted, self.is_diverged = True, False
            lane.pages, lane.pending = (page.id,), None
        elif reply is Reply.SITE_DIVERGED:
            self.checker.on_rejection(self.directory, self.lineage)
            self.is_diverged = True
        elif reply is Reply.ACCESS_DENIED and attempt.must_hold:
            if not attempt.was_applied:
                self.checker.held_unfinished.add(page.built)
            if self.mutant is Mutant.FORGETS_HELD_ID:
                lane.pages = lane.pages[:-1]
            self.hold(lane, page.rows)

    def read_unsent(self, lane: Lane) -> Rows:
        rows, lane.unsent = lane.unsent[:PAGE_ROWS], lane.unsent[PAGE_ROWS:]
        if self.mutant is Mutant.SKIP_EXPIRED:
            return tuple(it for it in rows if it.row.keyspace == POINTS or it.id + SITE_TTL > self.checker.now)
        if self.mutant is Mutant.SEND_INCREMENTS:
            return rows
        # The last totals of a counter include its earlier totals.
        last = {it.row: it for it in rows}
        return tuple(it for it in rows if it.row.keyspace == ORDERS or last[it.row] is it)

    def store_page(self, keyspace: str, rows: Rows, hub: Description) -> Page:
        lane, page_id = self.lanes[keyspace], self.random.getrandbits(64)
        if self.mutant is Mutant.NUMBERED_PAGES:
            page_id = max(lane.pages, default=0) + 1
        elif self.mutant is Mutant.CONTENT_IDS:
            page_id = hash(tuple(it.id for it in rows))
        hlc = hub.hlc if self.mutant is Mutant.NO_TIME_FLOOR else max(hub.hlc, self.next_hlc)
        self.next_hlc = hlc + len(rows) if rows else self.next_hlc
        self.lineage |= {self.checker.now}
        lane.pending = Page(page_id, keyspace, hlc, rows, self.checker.now, self.lineage)
        lane.pages += (page_id,)
        return lane.pending

    def hold(self, lane: Lane, rows: Rows) -> None:
        # The writes of a pending page are older than the held writes to the same keys.
        is_first = lane.pending and self.mutant is not Mutant.HOLDS_PENDING_LAST
        lane.held = (rows, *lane.held) if is_first else (*lane.held, rows)
        self.checker.seen["held pending pages" if lane.pending else "held new pages"] += 1
        self.checker.note(self.directory, "holds", rows)
        lane.pending = None
        if self.mutant is not Mutant.KEEPS_INSUFFICIENT:
            lane.insufficient = None

    def release(self, keyspace: str, hub: Description) -> bool:
        """Makes the granted rows of the first held page that has any the pending page. Returns whether it did."""
        lane = self.lanes[keyspace]
        if lane.insufficient == hub.granted:
            return False
        for at, held in enumerate(lane.held):
            if rows := tuple(it for it in held if it.row.key in hub.granted):
                rest = tuple(it for it in held if it.row.key not in hub.granted)
                lane.held = lane.held[:at] + ((rest,) if rest else ()) + lane.held[at + 1 :]
                lane.insufficient = None
                self.store_page(keyspace, rows, hub)
                return True
        lane.insufficient = hub.granted
        return False
