"""The hub's replicas and change streams (`node/src/service/sites/hub/download.rs`, `consistency/src/changes.rs`)."""

from collections import defaultdict
from typing import NamedTuple

from .checker import Checker
from .mutants import Mutant
from .states import HISTORY, NO_COUNT, POINTS, TICKS, TOMBSTONE_AGE, ZERO, Actor, Count, Register, Row, net, plus

REPLICAS = (0, 1)
LISTED_ROWS = 2

# The number of entries of each replica's log.
Times = tuple[int, int]


class Entry(NamedTuple):
    time: int
    row: Row
    state: Register | Count


class Cursor(NamedTuple):
    times: Times
    place: int | None  # while the existing rows are listed, the first key that is not listed yet


class Changes(NamedTuple):
    rows: dict[Row, int]  # the values of registers; counters are read separately
    start: Cursor  # the request's cursor, moved back if the replica is behind it
    end: Cursor


class Hub:
    def __init__(self, checker: Checker, mutant: Mutant | None) -> None:
        self.checker, self.mutant = checker, mutant
        self.registers: list[dict[Row, Register]] = [{}, {}]
        self.counters: list[dict[Row, Count]] = [{}, {}]
        self.logs: list[list[Entry]] = [[], []]
        self.applied = [[0, 0], [0, 0]]
        self.touched: dict[Row, int] = {}
        self.values: dict[Row, set[int]] = defaultdict(set)  # every value of a register, for the checker

    def times(self, replica: int) -> Times:
        return self.applied[replica][0], self.applied[replica][1]

    def merge(self, replica: int, row: Row, state: Register | Count) -> None:
        if isinstance(state, Count):
            self.counters[replica][row] = self.counters[replica].get(row, NO_COUNT).merge(state)
        elif row not in self.registers[replica] or state > self.registers[replica][row]:
            self.registers[replica][row], self.touched[row] = state, self.checker.now

    def append(self, replica: int, row: Row, state: Register | Count) -> None:
        if isinstance(state, Register):
            self.checker.note("replica", replica, "writes", row, state)
            if state.value:
                self.values[row].add(state.value)
        self.logs[replica].append(Entry(self.checker.now, row, state))
        self.applied[replica][replica] += 1
        self.merge(replica, row, state)

    def replicate(self, replica: int) -> None:
        origin = 1 - replica
        for _, row, state in self.logs[origin][self.applied[replica][origin] :]:
            self.merge(replica, row, state)
        self.applied[replica][origin] = len(self.logs[origin])

    def collect_tombstones(self) -> None:
        if self.applied[0] != self.applied[1]:
            return
        for row, state in list(self.registers[0].items()):
            if not state.value and self.touched[row] + TOMBSTONE_AGE < self.checker.now:
                del self.registers[0][row], self.registers[1][row]
                self.checker.collected |= self.values[row]
                self.checker.seen["collected tombstones"] += 1
                self.checker.note("hub collects the tombstone of", row)

    def read(self, row: Row, replicas: tuple[int, ...] = REPLICAS) -> Register:
        """Reads a register. A strong read sees both replicas."""
        return max(self.registers[it].get(row, Register(0, 0, 0)) for it in replicas)

    def write_register(self, replica: int, row: Row, value: int, is_strong: bool) -> None:
        version = self.read(row).strong_version + 1 if is_strong else self.read(row, (replica,)).strong_version
        self.append(replica, row, Register(version, self.checker.now * TICKS, value))
        self.checker.written_at[row]["hub", 0] = self.checker.now
        if not value:
            self.checker.deleted.add(row)

    def increment(self, replica: int, row: Row, amount: int) -> None:
        now, actor = self.checker.now, ("hub", replica)
        totals = plus(self.counters[replica].get(row, NO_COUNT).totals.get(actor, ZERO), amount)
        self.append(replica, row, Count({actor: totals}, {}, frozenset({now})))
        self.checker.increments[now] = row, amount
        self.checker.arrived.add(now)

    def delete_counter(self, replica: int, row: Row) -> None:
        state = self.counters[replica].get(row, NO_COUNT)
        self.append(replica, row, state._replace(reset=state.totals))
        self.checker.cancelled |= state.ids

    def changes(self, replica: int, keyspace: str, site: str, cursor: Cursor | None) -> Changes | None:
        """Reads the current changes, and then some existing rows. Returns `None` if the cursor is too old."""
        end, registers, counters = self.times(replica), self.registers[replica], self.counters[replica]
        times, place = cursor or Cursor(end, 0)
        start = Cursor((min(times[0], end[0]), min(times[1], end[1])), place)
        source = keyspace, "" if keyspace == POINTS else site
        rows: dict[Row, int] = {}
        for origin in REPLICAS:
            for time, row, state in self.logs[origin][start.times[origin] : end[origin]]:
                if row[:2] != source:
                    continue
                if time + HISTORY < self.checker.now:
                    return None
                if isinstance(state, Count):
                    value, is_current = int(not counters[row].is_deleted()), True
                else:
                    value, is_current = state.value, registers[row] == state if row in registers else not state.value
                # The listing reports the rows that it has not reached, but never reports deletes.
                if is_current and (place is None or row.key < place or not value):
                    rows[row] = value
        if place is not None:
            live = {row: it.value for row, it in registers.items() if it.value}
            live |= {row: 1 for row, it in counters.items() if not it.is_deleted()}
            unlisted = sorted(row for row in live if row[:2] == source and row.key >= place)
            rows |= {row: live[row] for row in unlisted[:LISTED_ROWS]}
            place = unlisted[LISTED_ROWS - 1].key + 1 if len(unlisted) > LISTED_ROWS else None
        return Changes(rows, start, Cursor(end, place))

    def actor(self, directory: Actor) -> Actor:
        return (directory[0], 0) if self.mutant is Mutant.SAME_ACTOR else directory

    def others(self, replica: int, row: Row, directory: Actor, times: Times) -> int:
        """Reads a counter's value without a site's part, after the replica has caught up with `times`."""
        if self.applied[replica][1 - replica] < times[1 - replica] and self.mutant is not Mutant.EVENTUAL_COUNTER_READ:
            self.replicate(replica)
        state = self.counters[replica].get(row, NO_COUNT)
        uploaded = ZERO if self.mutant is Mutant.COPY_TOTAL else state.totals.get(self.actor(directory), ZERO)
        return state.value() - net(uploaded)
