"""Decides whether a failed attempt may be retried, and at which endpoints. A call must never take effect twice."""

from __future__ import annotations

import enum
import math


class Effect(enum.Enum):
    """The effect of running an operation twice."""

    READ = enum.auto()
    IDEMPOTENT = enum.auto()
    """A put, touch, delete, add or remove."""
    ONCE = enum.auto()
    """An increment or a conditional write."""
    CLEAR = enum.auto()
    """The deletion of many rows. It has no request ID, so a second run could also delete newer rows."""


class Target(enum.Enum):
    """The endpoints that the next attempt may use, relative to the first attempt that may have been applied."""

    ANYWHERE = enum.auto()
    SAME_NODE = enum.auto()
    NOWHERE = enum.auto()


class Failure(enum.Enum):
    """The way in which an attempt failed."""

    ENDPOINT = enum.auto()
    """The connection or the node failed. Another endpoint may succeed."""
    OVERLOADED = enum.auto()
    """The same node may succeed in a moment."""
    RATE_LIMITED = enum.auto()
    """The user has to wait. Other nodes must not be used to evade the limit."""
    UNAUTHENTICATED = enum.auto()
    """A new connection may have newer credentials."""
    NO_QUORUM = enum.auto()
    """The region is cut off from the majority. Another region may succeed."""
    PERMANENT = enum.auto()


# SESSION_UNAVAILABLE is permanent, so that the caller can choose another level or region.
_FAILURES = {
    "OVERLOADED": Failure.OVERLOADED,
    "RATE_LIMITED": Failure.RATE_LIMITED,
    "ACCESS_UNKNOWN": Failure.ENDPOINT,
    "AWAITING_READMISSION": Failure.ENDPOINT,
    "BACKLOG_FULL": Failure.ENDPOINT,
    "CLOCK_OUT_OF_BOUNDS": Failure.ENDPOINT,
    "CURSOR_TOO_OLD": Failure.ENDPOINT,
    "DAMAGED": Failure.ENDPOINT,
    "INDEX_BUILDING": Failure.ENDPOINT,
    "KEY_UNREACHABLE": Failure.ENDPOINT,
    "NOT_HERE": Failure.ENDPOINT,
    "RESIDENCY": Failure.ENDPOINT,
    "SHUTTING_DOWN": Failure.ENDPOINT,
    "STORE_FAILED": Failure.ENDPOINT,
}


def classify(reason: str) -> Failure:
    """Classifies a node's error that applied nothing."""
    return _FAILURES.get(reason, Failure.PERMANENT)


def needs_quorum(level: str | None) -> bool:
    return level in ("regional", "strong")


def target_after_unknown(effect: Effect, level: str | None) -> Target:
    """Returns where a write may be retried once it may have been applied.

    At level strong, every node recognizes the duplicate by its request ID. At level regional, every node of the call's
    region does, and the call never leaves that region. Otherwise, only the original node does.
    """
    if effect is Effect.CLEAR:
        return Target.NOWHERE
    return Target.ANYWHERE if needs_quorum(level) else Target.SAME_NODE


class RetryBudget:
    """Stops the retries to an endpoint that keeps returning OVERLOADED, so that they cannot sustain its overload.

    A rejection adds debt, which time and successes repay. All amounts are in seconds.
    """

    REJECTION_COST = 0.05
    SUCCESS_REFUND = 0.005
    DEBT_ALLOWED = 2.0
    # How long the debt may be higher, so that the calls of a short burst keep all their retries.
    BURST_ALLOWED = 1.0

    def __init__(self) -> None:
        self._repaid_at = -math.inf
        self._allowed_at = -math.inf

    def rejected(self, now: float) -> None:
        debt = max(self._repaid_at - now, 0.0)
        if debt <= self.DEBT_ALLOWED:
            self._allowed_at = now
        self._repaid_at = now + min(debt + self.REJECTION_COST, 2 * self.DEBT_ALLOWED)

    def succeeded(self) -> None:
        self._repaid_at -= self.SUCCESS_REFUND

    def is_exhausted(self, now: float) -> bool:
        return self._repaid_at > now + self.DEBT_ALLOWED and now >= self._allowed_at + self.BURST_ALLOWED
