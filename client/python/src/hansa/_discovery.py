"""Finds the cluster's other nodes, and follows changes to the topology."""

from __future__ import annotations

import asyncio

from ._endpoint import Endpoint, Role
from ._errors import DeniedError, HansaError, InvalidError
from ._router import HEDGE_AFTER, Router
from ._tasks import jitter, log
from ._timers import sleep, wait_for_any, wait_for_event
from .generated import admin_pb2

# The interval in seconds between fetches while no node returns the newest topology.
RETRY_EVERY = 1.0
# The shortest pause between fetches, however many events request one.
PAUSE_MIN = 0.25


class Discovery:
    def __init__(self, router: Router, interval: float) -> None:
        self._router = router
        self._shared = router.shared
        self._interval = interval
        self._epoch = 0
        self._cluster_moves = 0

    async def start(self) -> None:
        """Fetches the topology, and keeps fetching it in the background. Fails if a node rejects the request."""
        error = await self._fetch()
        if error and _is_permanent(error):
            message = f"cannot fetch the topology for discovery: {error.message}"
            raise type(error)(error.reason, message)._with_field(error.field)
        self._shared.tasks.spawn(self._repeat(error))

    async def _repeat(self, error: HansaError | None) -> None:
        while True:
            retries = not _is_permanent(error) if error else self._epoch < self._shared.newest_epoch
            interval = jitter(min(self._interval, RETRY_EVERY) if retries else self._interval, 0.75, 1.25)
            pause = min(interval, PAUSE_MIN)
            await sleep(pause)
            await wait_for_event(self._shared.rediscover, interval - pause)
            self._shared.rediscover.clear()
            if error := await self._fetch():
                log.debug("discovery failed: %s", error)

    async def _fetch(self) -> HansaError | None:
        """Queries more and more endpoints, until a member of the newest topology has answered."""
        if self._cluster_moves != self._shared.cluster_moves:
            self._epoch, self._cluster_moves = 0, self._shared.cluster_moves
        gone = [it for it in reversed(self._router.endpoints) if it.role is Role.GONE]
        candidates = iter(self._router.order() + gone)
        pending: dict[asyncio.Task[admin_pb2.TopologyReply], Endpoint] = {}
        first_error, has_answer = None, False
        try:
            while True:
                if endpoint := next(candidates, None):
                    pending[self._shared.tasks.spawn(endpoint.topology(self._shared.connect_timeout))] = endpoint
                if not pending:
                    return None if has_answer else first_error
                for task in await wait_for_any(pending, HEDGE_AFTER):
                    source = pending.pop(task)
                    try:
                        topology = task.result()
                        if topology.epoch >= self._epoch:
                            members = self._apply(source, topology)
                            if self._epoch >= self._shared.newest_epoch and source.node in members:
                                return None
                        has_answer = True
                    except HansaError as error:
                        first_error = first_error or error
        finally:
            for task in pending:
                task.cancel()

    def _apply(self, source: Endpoint, topology: admin_pb2.TopologyReply) -> set[str]:
        """Adds endpoints and updates their roles. Returns the names of the nodes that serve clients."""
        router = self._router
        self._epoch = topology.epoch
        scheme = "https" if source.address.secure else "http"
        nodes = [(region.name, node) for region in topology.regions if not region.witness for node in region.nodes]
        names, urls = {node.name for _, node in nodes}, set()
        for region, node in nodes:
            url = f"{scheme}://{node.client_address}"
            urls.add(url)
            # The application may reach a node at another address than the topology lists.
            known = any(
                it.address.url == url or (not it.discovered and it.node == node.name) for it in router.endpoints
            )
            if router.may_use(region) and not known:
                address = self._shared.credentials.address(url)
                router.endpoints.append(Endpoint(self._shared, address, region, discovered=True))
        for it in router.endpoints:
            is_listed = it.address.url in urls if it.discovered else it.node is None or it.node in names
            if topology.HasField("moving"):
                # New nodes may lack their shards until rebalancing ends, and leaving nodes serve until then.
                it.set_role(Role.STANDBY if is_listed and it.role is Role.GONE else it.role)
            elif is_listed:
                it.set_role(Role.ACTIVE)
            else:
                it.set_role(Role.GONE if it.discovered else Role.STANDBY)
        return names


def _is_permanent(error: HansaError) -> bool:
    return isinstance(error, DeniedError | InvalidError)
