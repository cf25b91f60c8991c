"""Tracks how long writes take at one endpoint, and whether they complete at all."""

from __future__ import annotations

import enum
import math

# Writes are stalled once they have had no outcome for this many seconds.
STALLED_AFTER = 1.0
# A stalled endpoint gets one write at this interval, which shows whether it has recovered.
TRIAL_EVERY = 5.0
# A write that is abandoned sooner than one round trip plus this time shows nothing about the node.
EVIDENCE_MIN = 0.02
# Added to every estimate, for scheduling delays.
MARGIN = 0.02
# An estimate exceeds the peak by half, but by no more than this. More would reject writes during a bulk load.
HEADROOM_MAX = 0.25
# The queue for slots counts as overloaded for this many seconds after it has made a write too late.
OVERLOAD_LASTS = 1.0


class WriteClass(enum.Enum):
    """Writes that take a similar time. A node that cannot reach other regions still completes local writes."""

    LOCAL = enum.auto()
    REMOTE = enum.auto()
    KEYSPACE_DEFAULT = enum.auto()

    @staticmethod
    def of(level: str | None, ack_regions: int) -> WriteClass:
        if level == "strong" or ack_regions:
            return WriteClass.REMOTE
        return WriteClass.KEYSPACE_DEFAULT if level is None else WriteClass.LOCAL


class WriteHealth:
    """The state of one class of writes at one endpoint."""

    def __init__(self) -> None:
        self._peak = 0.0
        self._overloaded_until = -math.inf
        self._completed_at = -math.inf
        self._missed_since = math.inf
        self._next_trial: float | None = None

    def record_duration(self, seconds: float) -> None:
        """A slower write raises the peak at once. Each faster write lowers it by at most one eighth."""
        self._peak = max(seconds, self._peak * 7 / 8)

    def admits(self, round_trip: float, timeout: float, queued: float, left: float, now: float) -> bool:
        """Decides whether a write is sent that has waited `queued` seconds for its slot.

        In a lasting overload, the waiting writes would fill their whole timeout, and delay later writes for as long.
        """
        is_late = left < self._time_needed(round_trip, timeout)
        is_excess = (is_late or now < self._overloaded_until) and queued > timeout / 4
        if is_excess:
            self._overloaded_until = now + OVERLOAD_LASTS
        return not is_late and not is_excess

    def _time_needed(self, round_trip: float, timeout: float) -> float:
        """Returns the time that must be left for a write to be sent.

        It is at most half of the timeout. Otherwise one slow period could block all writes, and no new sample would
        correct the estimate.
        """
        peak = max(self._peak, round_trip)
        return min(peak + min(peak / 2, HEADROOM_MAX) + MARGIN, timeout / 2)

    def is_stalled(self, now: float) -> bool:
        return self._next_trial is not None and now < self._next_trial

    def sent(self, now: float) -> None:
        """If writes are stalled, this write is the trial."""
        if self._next_trial is not None:
            self._next_trial = now + TRIAL_EVERY

    def completed(self, now: float) -> None:
        self._completed_at, self._missed_since, self._next_trial = now, math.inf, None

    def missed(self, sent_at: float, now: float, round_trip: float) -> None:
        """Records that a write has had no outcome from `sent_at` until `now`."""
        if now < sent_at + round_trip + EVIDENCE_MIN:
            return
        self._missed_since = min(self._missed_since, max(self._completed_at, sent_at))
        if now - self._missed_since >= STALLED_AFTER and self._next_trial is None:
            self._next_trial = now + TRIAL_EVERY
