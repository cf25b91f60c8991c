"""The site's copy of the hub's rows: `download.rs` and `sweep.rs` in `node/src/service/sites/link`."""

from copy import copy
from random import Random
from typing import NamedTuple

from .checker import require
from .hub import REPLICAS, Cursor, Hub
from .mutants import Mutant
from .states import CATALOG, POINTS, ZERO, Actor, Row, Write, net, plus


class Position(NamedTuple):
    cursor: Cursor | None = None
    reload_began: int = 0  # during a reload, the local time at which it began


class Downloads:
    def __init__(self, directory: Actor, random: Random, hub: Hub) -> None:
        self.directory, self.random, self.hub = directory, random, hub
        self.checker, self.mutant = hub.checker, hub.mutant
        self.clock = 0
        self.copies: dict[Row, int] = {}  # a register's value, or the others' part of a counter
        self.touched: dict[Row, int] = {}
        self.own: dict[Row, Write] = {}  # the site's last increment of each counter
        self.positions = {CATALOG: Position(), POINTS: Position()}
        self.saved = dict(self.positions)
        self.needed: frozenset[Row] = frozenset()  # the rows that a reload must keep, for the checker
        self.replicated = (0, 0)  # the entries that both replicas had when the counters' reload began, for the checker

    def clone(self) -> "Downloads":
        clone = copy(self)
        clone.copies, clone.touched, clone.own = dict(self.copies), dict(self.touched), dict(self.own)
        clone.saved = dict(self.saved)
        clone.restart()
        return clone

    def restart(self) -> None:
        self.positions = dict(self.saved)

    def tick(self) -> int:
        self.clock += 1
        return self.clock

    def save(self, keyspace: str, position: Position) -> int:
        self.positions[keyspace] = self.saved[keyspace] = position
        return self.tick()

    def increment(self, row: Row, amount: int) -> Write:
        now, last = self.checker.now, self.own.get(row, Write(row, 0, 0))
        self.own[row] = Write(row, now, amount, plus(last.totals, amount), last.ids | {now})
        self.touched[row] = self.tick()
        self.checker.increments[now] = row, amount
        return self.own[row]

    def count(self, row: Row) -> int:
        return net(self.own[row].totals if row in self.own else ZERO) + self.copies.get(row, 0)

    def write_copy(self, row: Row, value: int) -> None:
        if self.copies.get(row) != value or self.mutant is not Mutant.SKIPS_EQUAL_COPY:
            self.touched[row] = self.tick()
        if value:
            self.copies[row] = value
        else:
            self.copies.pop(row, None)

    def read_counter(self, row: Row, cursor: Cursor) -> int:
        return self.hub.others(self.random.choice(REPLICAS), row, self.directory, cursor.times)

    def step(self, keyspace: str, replica: int, crashes: bool) -> None:
        """Downloads one page, or finishes a reload. A crash interrupts the writing of the rows."""
        cursor, began = self.positions[keyspace]
        if began and cursor and cursor.place is None:
            self.sweep(keyspace, cursor, began, crashes)
        else:
            self.download(keyspace, replica, crashes)
        require(self.needed - self.checker.deleted <= self.copies.keys(), "a reload removed a live row from the site")

    def download(self, keyspace: str, replica: int, crashes: bool) -> None:
        cursor, began = self.positions[keyspace]
        changes = self.hub.changes(replica, keyspace, self.directory[0], cursor)
        self.checker.note(self.directory, "downloads", keyspace, changes, "and crashes" if crashes else "")
        if changes is None:
            self.checker.seen["reloads"] += 1
            self.save(keyspace, Position())
            return
        if cursor is None:
            began = self.save(keyspace, Position())
            if keyspace == CATALOG:
                self.needed = frozenset(it for it in self.copies if all(it in rows for rows in self.hub.registers))
            else:
                self.replicated = self.hub.times(1)[0], self.hub.times(0)[1]
            if self.mutant is Mutant.CLEAR_FIRST:
                self.copies = {row: it for row, it in self.copies.items() if row.keyspace != keyspace}
        elif changes.start != cursor and self.mutant is not Mutant.UNSAVED_REWIND:
            self.save(keyspace, Position(changes.start, began))
        for row in self.written_before_crash(list(changes.rows), crashes):
            self.write_copy(row, self.read_counter(row, changes.end) if keyspace == POINTS else changes.rows[row])
        if cursor is None and self.mutant is Mutant.BEGINS_LATE:
            began = self.tick()
        if not crashes:
            self.positions[keyspace] = Position(changes.end, began)
            if changes.rows or began:
                self.save(keyspace, self.positions[keyspace])

    def sweep(self, keyspace: str, cursor: Cursor, began: int, crashes: bool) -> None:
        """Deletes the registers that have not changed since the reload began, and requests such counters by name."""
        rows = [it for it in self.copies | self.own if it.keyspace == keyspace and self.may_differ(it, began)]
        for row in self.written_before_crash(rows, crashes):
            is_requested = keyspace == POINTS and self.mutant is not Mutant.OMIT_DELETED_COUNTERS
            if is_requested or self.touched[row] <= began:
                self.write_copy(row, self.read_counter(row, cursor) if is_requested else 0)
        if not crashes:
            self.save(keyspace, Position(cursor))
            if keyspace == POINTS:
                self.check_reloaded_counters()

    def check_reloaded_counters(self) -> None:
        changed = {it.row for log, start in zip(self.hub.logs, self.replicated, strict=True) for it in log[start:]}
        for row, state in self.hub.counters[0].items():
            uploaded = state.totals.get(self.hub.actor(self.directory), ZERO)
            # The hub can have totals from another copy of this directory, for a counter that this copy does not know.
            if row not in changed and (row in self.own or uploaded == ZERO):
                others = state.value() - net(uploaded)
                require(self.copies.get(row, 0) == others, "a reload left a stale counter at the site")

    def may_differ(self, row: Row, began: int) -> bool:
        # The site's own increments also change a counter, so its time does not show that the reload has received it.
        is_written = row in self.own and self.mutant is not Mutant.SWEEPS_BY_TIME_ONLY
        return (self.touched[row] <= began or is_written) and self.mutant is not Mutant.NO_SWEEP

    def written_before_crash(self, rows: list[Row], crashes: bool) -> list[Row]:
        return [it for it in rows if not crashes or self.random.random() < 0.7]
