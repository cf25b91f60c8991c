"""Moves a change stream away from a node that answers but has fallen behind, for example because it reaches no peer.

A probe requests the next page from another node, without a wait. The stream discards the reply unless it shows
progress, so a stall of the whole cluster moves nothing.
"""

from __future__ import annotations

from ._clock import monotonic
from ._router import Router
from ._types import Receipt, StreamLevel
from .generated import kv_pb2 as pb

# An eventual page is behind if its staleness exceeds this many seconds. Nodes use the same time for `waits_for`.
BEHIND_AFTER = 3
# The shortest interval between probes in seconds, which bounds their cost while every node is behind.
PROBE_EVERY = 5
# A stream that has moved probes the nearest endpoint after this many seconds. A probe can delay a page.
RETURN_EVERY = 60


class Prober:
    """Selects the node for each call of one stream."""

    def __init__(self, level: StreamLevel | None) -> None:
        self.is_probing = False
        self._level = level
        self._moved_to: str | None = None
        self._target: str | None = None
        self._probed_at = monotonic()
        self._probed: set[str] = set()

    @property
    def node(self) -> str | None:
        """The node that the next call tries first, instead of the nearest one."""
        return self._target if self.is_probing else self._moved_to

    def discards_error(self) -> bool:
        """Ends a call that has failed."""
        was_probing, self.is_probing = self.is_probing, False
        return was_probing

    def accepts(self, page: pb.ChangesReply, receipt: Receipt) -> bool:
        """Ends a call. Returns false if the stream must discard the page."""
        if not self.is_probing:
            return True
        self.is_probing = False
        if self._is_behind(page, receipt) and (page.again or not _has_data(page)):
            return False
        self._moved_to = None if self._target is None else receipt.served_by
        self._probed.clear()
        return True

    def delivered(self, page: pb.ChangesReply, receipt: Receipt, router: Router) -> None:
        """Decides whether the call after this page is a probe."""
        now = monotonic()
        if self._moved_to is not None and now - self._probed_at >= RETURN_EVERY:
            self._target, self.is_probing = None, True
        elif now - self._probed_at >= PROBE_EVERY and self._is_behind(page, receipt) and not _has_data(page):
            self._target = self._next_node(receipt.served_by, router)
            self.is_probing = self._target is not None
        if self.is_probing:
            self._probed_at = now

    def _next_node(self, current: str, router: Router) -> str | None:
        """Returns the other healthy nodes in turn, nearest first."""
        others = [it.node for it in router.order() if it.is_healthy and it.node and it.node != current]
        if self._probed.issuperset(others):
            self._probed.clear()
        node = next((it for it in others if it not in self._probed), None)
        if node is not None:
            self._probed.add(node)
        return node

    def _is_behind(self, page: pb.ChangesReply, receipt: Receipt) -> bool:
        """A strong page is never behind, because a node without a quorum rejects the stream."""
        if self._level == "stable":
            return bool(page.waits_for)
        return self._level != "strong" and (receipt.staleness is None or receipt.staleness > BEHIND_AFTER)


def _has_data(page: pb.ChangesReply) -> bool:
    return page.more or bool(page.changes)
