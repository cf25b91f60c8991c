"""Workers of named consumers. The cluster stores the position, and redelivers a change until it is acknowledged."""

from __future__ import annotations

import asyncio
import secrets
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from typing import Self

from . import _wire
from ._clock import monotonic
from ._core import TIMEOUT_MAX, Core
from ._deadlines import ACK_TIMEOUT_MAX, ACK_TIMEOUT_MIN, Deadlines
from ._dispatcher import Dispatcher, Event
from ._errors import HansaError, invalid, naming
from ._handlers import run_in_tasks
from ._signatures import checked
from ._tasks import join, log
from ._timers import wait_for_any, wait_for_event
from ._types import Delivery, Duration, Failed, to_seconds
from .generated import kv_pb2 as pb

# The longest time for which a node lets a pull wait, in seconds.
WAIT_MAX = 30.0
# The pause before a pull is repeated after a temporary error, in seconds.
RETRY_PAUSE = 0.2
# The pause between requests to cancel a pull, in seconds. The first request can overtake the pull.
CANCEL_PAUSE = 0.5


class AsyncConsumer:
    """A worker of a named consumer. It keeps using the same node until that node fails.

    `run` calls a handler for each change. Alternatively, iterate over batches of deliveries, and `ack` each delivery.
    """

    def __init__(self, core: Core, keyspace: str, name: str, ack_timeout: Duration, fields: Iterable[str]) -> None:
        self._options = _wire.field_options(fields)
        self._core = core
        self._keyspace = keyspace
        self._name = name
        self._answer_ms = _wire.milliseconds(ack_timeout, "ack_timeout")
        self._deadlines = Deadlines(name, self._answer_ms / 1000)
        self._node: str | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Delivery]:
        while True:
            if deliveries := await self.pull():
                return deliveries

    @checked
    async def run(
        self, handler: Callable[[Delivery], Awaitable[object]], *, concurrency: int = 1, stop: Event | None = None
    ) -> None:
        """Calls `handler` for each change, in up to `concurrency` tasks, and in order for each partition key.

        A change is done when its handler returns, and has failed if the handler raises an exception such as
        `RetryAfter`. Each handler has `ack_timeout` from its start, unless it calls `extend`.

        Temporary errors are logged and retried. The call ends when `stop` is set or a permanent error occurs, after
        the running handlers have finished. Cancelling the call cancels them. Unfinished changes are released.
        """
        with naming("run", self._keyspace):
            dispatcher = Dispatcher(self, concurrency, stop)
        await run_in_tasks(dispatcher, handler)

    @checked
    async def pull(self, limit: int = 100, *, wait: Duration = 10.0) -> list[Delivery]:
        """Returns up to `limit` changes, at most one per partition key. Waits up to `wait` seconds for the first.

        Temporary errors are retried until the wait is over. If the call is cancelled, its changes go back to the node
        and do not use up a try.
        """
        with naming("pull", self._keyspace):
            return await self._pull_or_abandon(limit, to_seconds(wait))

    async def _pull_or_abandon(self, limit: int, wait: float) -> list[Delivery]:
        if not 0 <= wait <= WAIT_MAX:
            raise invalid("`wait` must be between 0 and 30 s", "wait")
        runtime = self._core.runtime()
        pull_id = secrets.randbits(64) or 1
        request = pb.PullRequest(
            keyspace=self._keyspace,
            consumer=self._name,
            max=limit,
            answer_ms=self._answer_ms,
            pull_id=pull_id,
            options=self._options,
        )
        node, abandoned = self._node, asyncio.Event()
        pulling = runtime.shared.tasks.spawn(self._pull(request, wait, node, abandoned))
        try:
            deliveries = await join(pulling)
        except asyncio.CancelledError:
            abandoned.set()
            runtime.cleanup.spawn(self._abandon(pulling, pull_id, node))
            raise
        except HansaError as error:
            self._node = None
            if error.temporary:
                # The node may have sent changes in a reply that never arrived.
                runtime.cleanup.spawn(self._give_back(node, pb.AckRequest(cancel_pull=pull_id)))
            raise
        self._deadlines.add(deliveries)
        return deliveries

    async def _pull(
        self, request: pb.PullRequest, wait: float, node: str | None, abandoned: asyncio.Event
    ) -> list[Delivery]:
        until = monotonic() + wait
        while True:
            request.wait_ms = int(wait * 1000)
            timeout = min(wait + self._core.timeout, TIMEOUT_MAX)
            try:
                reply, receipt = await self._core.read(pb.PipeRequest(pull=request), None, timeout=timeout, node=node)
            except HansaError as error:
                wait = until - monotonic() - RETRY_PAUSE
                if not error.temporary or wait <= 0 or await wait_for_event(abandoned, RETRY_PAUSE):
                    raise
                continue
            self._node = receipt.served_by
            return [
                Delivery(
                    change=_wire.change(it.change),
                    attempt=it.attempt,
                    handle=it.handle,
                    node=receipt.served_by,
                    projection=receipt.projection,
                    alone=it.alone,
                )
                for it in reply.pull.deliveries
            ]

    async def _abandon(self, pulling: asyncio.Task[list[Delivery]], pull_id: int, node: str | None) -> None:
        # The pull continues during the cancellation, because a reply with changes may already be in flight.
        while not pulling.done():
            await self._give_back(node, pb.AckRequest(cancel_pull=pull_id))
            await wait_for_any([pulling], CANCEL_PAUSE)
        if pulling.cancelled() or pulling.exception():
            await self._give_back(node, pb.AckRequest(cancel_pull=pull_id))
        elif deliveries := pulling.result():
            await self._give_back(deliveries[0].node, pb.AckRequest(released=[it.handle for it in deliveries]))

    async def _give_back(self, node: str | None, request: pb.AckRequest) -> None:
        try:
            await self._send(node, request)
        except HansaError as error:
            # The node delivers the changes again after the acknowledgment timeout.
            log.debug("cannot release a pull's changes: %s", error)

    @checked
    async def ack(
        self, done: Iterable[Delivery] = (), *, failed: Iterable[Failed] = (), released: Iterable[Delivery] = ()
    ) -> list[Delivery]:
        """Acknowledges up to 1000 deliveries as done or failed, or releases them without using up a try.

        Returns the deliveries that were lost, because they were delivered again after their timeout or their node has
        failed. Once the call has started, the acknowledgment is sent even if the call is cancelled.
        """
        with naming("ack", self._keyspace):
            return await self._ack(list(done), list(failed), list(released))

    async def _ack(self, done: list[Delivery], failed: list[Failed], released: list[Delivery]) -> list[Delivery]:
        requests: defaultdict[str, pb.AckRequest] = defaultdict(pb.AckRequest)
        for delivery in done:
            requests[delivery.node].done.append(delivery.handle)
        for delivery in released:
            requests[delivery.node].released.append(delivery.handle)
        for it in failed:
            after_ms = None if it.after is None else _wire.milliseconds(it.after, "after")
            requests[it.delivery.node].failed.add(handle=it.delivery.handle, why=it.why, after_ms=after_ms)
        runtime, sent_at = self._core.runtime(), monotonic()
        sending = {node: runtime.cleanup.spawn(self._send(node, request)) for node, request in requests.items()}
        handles = {node: set((await join(task)).lost) for node, task in sending.items()}
        results = [*done, *(it.delivery for it in failed)]
        lost = [it for it in (*results, *released) if it.handle in handles[it.node]]
        self._deadlines.report(results, lost, sent_at)
        self._deadlines.remove([*results, *released])
        return lost

    @checked
    async def extend(self, deliveries: Delivery | Iterable[Delivery], timeout: Duration) -> list[Delivery]:
        """Sets the deadline of up to 1000 deliveries to `timeout` from now, which is between 1 s and 10 minutes.

        Returns the deliveries that were lost, like `ack`.
        """
        with naming("extend", self._keyspace):
            if not ACK_TIMEOUT_MIN <= to_seconds(timeout) <= ACK_TIMEOUT_MAX:
                raise invalid("`timeout` must be between 1 s and 10 minutes", "timeout")
            by_node: defaultdict[str, list[Delivery]] = defaultdict(list)
            for delivery in [deliveries] if isinstance(deliveries, Delivery) else list(deliveries):
                by_node[delivery.node].append(delivery)
                deadline = self._deadlines.of(delivery)
                deadline.is_chosen = True
                if deadline.automatic:
                    # If it arrived later, it would replace this extension.
                    await asyncio.wait([deadline.automatic])
            lost = []
            for node, group in by_node.items():
                lost += await self._extend_at(node, group, to_seconds(timeout))
            return lost

    async def _extend_at(self, node: str, deliveries: list[Delivery], timeout: float) -> list[Delivery]:
        answer_ms, until = _wire.milliseconds(timeout, "timeout"), monotonic() + timeout
        extensions = [pb.Extension(handle=it.handle, answer_ms=answer_ms) for it in deliveries]
        reply = await self._send(node, pb.AckRequest(extensions=extensions))
        lost = set(reply.lost)
        for delivery in deliveries:
            if delivery.handle not in lost:
                self._deadlines.of(delivery).at = until
        return [it for it in deliveries if it.handle in lost]

    async def _send(self, node: str | None, request: pb.AckRequest) -> pb.AckReply:
        request.keyspace, request.consumer = self._keyspace, self._name
        reply, _ = await self._core.read(pb.PipeRequest(ack=request), None, node=node)
        return reply.ack
