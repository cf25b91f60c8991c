"""The hub's side of an upload (`node/src/service/sites/hub/upload.rs`, `node/src/service/sites/hub/record.rs`)."""

from collections import defaultdict
from collections.abc import Generator
from enum import Enum, auto
from typing import NamedTuple

from .hub import REPLICAS, Hub
from .mutants import Mutant
from .states import NO_COUNT, ORDERS, TICKS, ZERO, Actor, Count, Page, Register, Row, Write, plus

ATTEMPTS_MAX = 4


class Reply(Enum):
    OK = auto()
    SITE_DIVERGED = auto()
    ACCESS_DENIED = auto()
    FAILED = auto()  # a timeout, a crash or any other error after which the site repeats the page


class Request(NamedTuple):
    directory: Actor
    page: Page
    positions: dict[str, tuple[int, ...]]  # by keyspace, the page IDs that the hub may have recorded


class LastPage(NamedTuple):
    id: int
    is_applied: bool


class Record(NamedTuple):
    """The strong register of one site."""

    etag: int
    site_id: int | None
    replaced: tuple[int, ...]
    is_reset: bool
    last: dict[str, LastPage]
    pins: dict[Row, int]  # the strong versions of deleted rows with which a request may still merge
    pin_claims: int  # the number of claims of pages with pinned rows


class Uploads:
    def __init__(self, hub: Hub) -> None:
        self.hub, self.checker, self.mutant = hub, hub.checker, hub.mutant
        self.records: dict[str, Record] = defaultdict(lambda: Record(0, None, (), False, {}, {}, 0))
        # For each replica and site, the keys whose upload grant is withdrawn. New access rules reach replica 0 first.
        self.withdrawn: list[dict[str, frozenset[int]]] = [defaultdict(frozenset) for _ in REPLICAS]

    def reset(self, site: str) -> None:
        record = self.records[site]
        if record.site_id is not None and not record.is_reset:
            self.records[site] = record._replace(etag=record.etag + 1, is_reset=True)

    def continued_by(self, record: Record, request: Request) -> Record | None:
        """Returns the record that the caller's directory continues, or `None` if the directory has diverged."""
        site_id = request.directory[1]
        if record.site_id == site_id:
            for keyspace, last in record.last.items():
                is_checked = keyspace == request.page.keyspace or self.mutant is not Mutant.CHECKS_ONE_LANE
                if is_checked and last.id not in request.positions.get(keyspace, ()):
                    return None
            return record
        if site_id in record.replaced and self.mutant is not Mutant.FORGETS_REPLACED:
            return None
        if record.site_id is None:
            return record._replace(site_id=site_id)
        if record.is_reset:
            pins = {} if self.mutant is Mutant.RESET_UNPINS else record.pins
            replaced = record.site_id, *record.replaced
            return Record(record.etag, site_id, replaced, False, {}, pins, record.pin_claims)
        return None

    def record_page(
        self, read: Record, request: Request, versions: dict[Row, int], is_applied: bool
    ) -> Generator[None, None, Record | Reply]:
        """Records the page as claimed or applied, with a compare-and-set on the record that was read.

        A claim pins `versions`. Both steps fail if another request has claimed pinned rows since `read`.
        """
        site, page, expected = request.directory[0], request.page, read.pin_claims
        rows = {it.row for it in page.rows}
        unchecked = Mutant.FINISHES_AFTER_OTHER_CLAIM if is_applied else Mutant.CLAIMS_AFTER_OTHER_CLAIM
        for _ in range(ATTEMPTS_MAX):
            record = self.continued_by(read, request)
            if record is None:
                return Reply.SITE_DIVERGED
            before, pins, pin_claims = record.last.get(page.keyspace), record.pins, record.pin_claims
            is_claimed = before == LastPage(page.id, False)
            if before == LastPage(page.id, True):
                return read
            if pin_claims != expected and self.mutant is not unchecked:
                return Reply.FAILED
            if is_applied:
                pins = {row: it for row, it in pins.items() if row not in rows}
                if self.mutant is Mutant.UNPINS_ALL_ROWS:
                    pins = {}
            else:
                if not is_claimed and self.mutant is Mutant.NEXT_PAGE_UNPINS:
                    pins = {}
                pins = pins | {row: max(it, pins.get(row, 0)) for row, it in versions.items()}
                if rows & pins.keys() and not (pins == record.pins and self.mutant is Mutant.REUSES_PINS):
                    pin_claims += 1
                elif is_claimed:
                    return read
            yield
            etag = self.records[site].etag
            if etag == read.etag or self.mutant is Mutant.BLIND_RECORD_WRITE:
                last = record.last | {page.keyspace: LastPage(page.id, is_applied)}
                self.records[site] = record._replace(etag=etag + 1, last=last, pins=pins, pin_claims=pin_claims)
                self.checker.on_record(request.directory, page, is_applied)
                return self.records[site]
            self.checker.seen["conflicts on a record"] += 1
            read = self.records[site]
        return Reply.FAILED

    def apply_page(self, request: Request, replica: int) -> Generator[None, None, Reply]:
        """Handles one request. At each `yield`, other events can happen, or the node can crash."""
        site, page = request.directory[0], request.page
        read = self.records[site]
        record = self.continued_by(read, request)
        if record is None:
            return Reply.SITE_DIVERGED
        yield
        is_denied = any(it.row.key in self.withdrawn[replica][site] for it in page.rows)
        if is_denied and self.mutant is Mutant.GRANT_BEFORE_REPEAT:
            return Reply.ACCESS_DENIED
        last = record.last.get(page.keyspace)
        if last and last.id == page.id and (last.is_applied or self.mutant is Mutant.CLAIM_IS_APPLIED):
            self.checker.seen["repeats of an applied page"] += 1
            if self.mutant is not Mutant.APPLIES_REPEATS:
                return Reply.OK
        if is_denied:
            return Reply.ACCESS_DENIED
        if page.rows:
            yield
            replicas = (replica,) if self.mutant is Mutant.EVENTUAL_VERSION else REPLICAS
            found = {it.row: self.hub.read(it.row, replicas) for it in page.rows if page.keyspace == ORDERS}
            self.checker.note("replica", replica, "reads the strong versions for", page)
            if self.mutant is not Mutant.NO_CLAIM:
                pins = {row: it.strong_version for row, it in found.items() if it.strong_version and not it.value}
                if self.mutant is Mutant.NO_PINS:
                    pins = {}
                claimed = yield from self.record_page(read, request, pins, is_applied=False)
                if isinstance(claimed, Reply):
                    return claimed
                read = claimed
                is_applied = read.last[page.keyspace].is_applied
                if is_applied and self.mutant not in (Mutant.MERGES_UNPINNED, Mutant.APPLIES_REPEATS):
                    return Reply.OK
            versions = {row: max(it.strong_version, read.pins.get(row, 0)) for row, it in found.items()}
            yield from self.merge_rows(request, replica, found, versions)
        finished = yield from self.record_page(read, request, {}, is_applied=True)
        return finished if isinstance(finished, Reply) else Reply.OK

    def merge_rows(
        self, request: Request, replica: int, found: dict[Row, Register], versions: dict[Row, int]
    ) -> Generator[None, None, None]:
        directory, page, _ = request
        for index, write in enumerate(page.rows):
            yield
            self.checker.on_merge(directory, page)
            if page.built in self.checker.applied_at:
                self.checker.seen["rows merged by a late duplicate"] += 1
            if page.keyspace == ORDERS:
                hlc = (self.checker.now * TICKS if self.mutant is Mutant.ARRIVAL_STAMPS else page.hlc) + index
                old = found[write.row]
                version = old.strong_version if self.mutant is Mutant.IGNORES_PINS else versions[write.row]
                # A write that loses does not renew the tombstone, so the hub can collect it at any time.
                loses = not old.value and (version, hlc) <= (old.strong_version, old.hlc)
                if loses and self.mutant is not Mutant.OLD_WRITE_TAKES_VERSION:
                    version = 0
                if self.mutant is Mutant.NO_STRONG_VERSION:
                    version = 0
                self.checker.on_register(directory, page, write, hlc)
                self.hub.append(replica, write.row, Register(version, hlc, write.value))
            else:
                self.merge_counter(self.hub.actor(directory), write, replica)

    def merge_counter(self, actor: Actor, write: Write, replica: int) -> None:
        totals = write.totals
        if self.mutant is Mutant.SEND_INCREMENTS:
            self.hub.replicate(replica)
            totals = plus(self.hub.counters[replica].get(write.row, NO_COUNT).totals.get(actor, ZERO), write.value)
        self.hub.append(replica, write.row, Count({actor: totals}, {}, write.ids))
        self.checker.arrived |= write.ids
