"""The deadlines of a worker's deliveries, and the warning about missed ones."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from dataclasses import dataclass

from ._clock import monotonic
from ._tasks import log
from ._types import Delivery

# The shortest and the longest acknowledgment timeout that a node accepts, in seconds.
ACK_TIMEOUT_MIN, ACK_TIMEOUT_MAX = 1.0, 600.0
# An application may never acknowledge some deliveries, so only this many deadlines are kept.
DEADLINES_MAX = 10_000
# The shortest time between two warnings of one kind, in seconds.
WARN_EVERY = 10.0


@dataclass
class Deadline:
    at: float
    """The monotonic time at which the node's timeout passes, give or take a round trip."""
    is_chosen: bool = False
    """Whether the application has extended the delivery."""
    automatic: asyncio.Task[None] | None = None
    """The extension by which `run` makes up for the time that the delivery has waited."""


class Throttle:
    """Keeps a repeated warning from flooding the log."""

    def __init__(self) -> None:
        self._last = -math.inf

    def allows(self) -> bool:
        if is_due := monotonic() - self._last >= WARN_EVERY:
            self._last = monotonic()
        return is_due


class Deadlines:
    def __init__(self, consumer: str, timeout: float) -> None:
        self.timeout = timeout
        self._consumer = consumer
        self._open: dict[str, Deadline] = {}
        self._throttle = Throttle()
        self._late = self._lost = 0

    def add(self, deliveries: Sequence[Delivery]) -> None:
        self._open.update((it.handle, Deadline(monotonic() + self.timeout)) for it in deliveries)
        if len(self._open) > DEADLINES_MAX:
            self._open = dict(list(self._open.items())[-DEADLINES_MAX // 2 :])

    def of(self, delivery: Delivery) -> Deadline:
        """A delivery that another worker has pulled has no known deadline."""
        return self._open.get(delivery.handle) or Deadline(math.inf)

    def remove(self, deliveries: Sequence[Delivery]) -> None:
        for delivery in deliveries:
            self._open.pop(delivery.handle, None)

    def report(self, results: Sequence[Delivery], lost: Sequence[Delivery], sent_at: float) -> None:
        """Warns about results that were late or lost. The counts cover the time since the previous warning."""
        lost_handles = {it.handle for it in lost}
        for delivery in results:
            if delivery.handle in lost_handles:
                self._lost += 1
            elif self.of(delivery).at < sent_at:
                self._late += 1
        if (self._late or self._lost) and self._throttle.allows():
            log.warning(
                "consumer `%s`: %d acknowledgments were late but accepted, and %d were lost, so their changes are "
                "delivered again. Unless a node has failed, call `extend`, raise `ack_timeout` (%g s), or pull fewer "
                "changes.",
                self._consumer,
                self._late,
                self._lost,
                self.timeout,
            )
            self._late = self._lost = 0
