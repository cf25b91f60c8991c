"""The endpoints of a client, and the order in which a call tries them."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from ._clock import monotonic
from ._endpoint import Endpoint, Role, SharedState
from ._errors import HansaError, invalid
from ._tasks import log
from ._timers import wait_for_any
from ._write_health import WriteClass

# A read that has no reply after this many seconds, plus its round trip, is also sent to a second endpoint.
HEDGE_AFTER = 0.2
# Assumed for an endpoint that has not been measured: a distant region.
ROUND_TRIP_UNKNOWN = 0.2
# Round trips that differ by at most this many seconds count as equal. It exceeds the usual noise of a handshake.
EQUALLY_NEAR = 0.01


class HedgeBudget:
    """Allows one hedged read for every ten answered reads, so that hedging cannot double the load on slow nodes."""

    READS_PER_HEDGE = 10
    READS_MAX = 10 * READS_PER_HEDGE

    def __init__(self) -> None:
        self._reads = self.READS_MAX

    def answered(self) -> None:
        self._reads = min(self._reads + 1, self.READS_MAX)

    def take(self) -> bool:
        if self._reads < self.READS_PER_HEDGE:
            return False
        self._reads -= self.READS_PER_HEDGE
        return True


class RegionalHome:
    """The region of all of a client's requests at level regional. The routers of all its event loops share it."""

    def __init__(self, home: str | None) -> None:
        # `setdefault` is atomic. A lock could stay locked in a forked process.
        self._state = {} if home is None else {"region": home}

    @property
    def region(self) -> str | None:
        return self._state.get("region")

    def pin(self, region: str) -> str:
        """Sets the region unless it is already set. Returns the region that applies."""
        return self._state.setdefault("region", region)


class Router:
    def __init__(
        self,
        shared: SharedState,
        endpoints: Iterable[str],
        home: str | None,
        stays_home: bool,
        regional_home: RegionalHome,
    ) -> None:
        self.shared = shared
        self.regional_home = regional_home
        self.hedges = HedgeBudget()
        self.endpoints: list[Endpoint] = []
        self._home = home
        self._stays_home = stays_home
        for text in endpoints:
            region, _, url = text.strip().rpartition("=")
            self.endpoints.append(Endpoint(shared, shared.credentials.address(url), region or None))
        if not self.endpoints:
            raise invalid("the client has no endpoints: pass at least one", "endpoints")
        if stays_home and home is None:
            raise invalid("cannot stay in the home region because none is set: pass `region`", "region")
        if home is not None and all(it.region not in (None, home) for it in self.endpoints):
            message = f"no endpoint is in the home region `{home}`: add an endpoint there or choose another region"
            raise invalid(message, "region")

    def may_use(self, region: str | None) -> bool:
        """An endpoint whose region is not known yet may be in the home region."""
        return not self._stays_home or region in (None, self._home)

    def order(self, write: WriteClass | None = None) -> list[Endpoint]:
        """Returns the endpoints that calls may use, best first.

        A failed endpoint comes last but is not excluded, because a wrong guess about its health must not fail a call.
        """
        now = monotonic()

        def rank(it: Endpoint, more: float = 0) -> tuple[bool, bool, bool, float]:
            failed = not it.is_healthy or (write is not None and it.writes[write].is_stalled(now))
            round_trip = ROUND_TRIP_UNKNOWN if it.round_trip is None else it.round_trip
            return failed, it.role is Role.STANDBY, not self._is_home(it), round_trip + more

        usable = [it for it in self.endpoints if it.role is not Role.GONE and self.may_use(it.region)]
        if len(usable) < 2:
            return usable
        # Noise would otherwise send each new client to another region, where it misses the previous client's writes.
        ranked = sorted(usable, key=rank)
        limit = rank(ranked[0], EQUALLY_NEAR)
        nearest = [it for it in usable if rank(it) <= limit]
        return sorted(ranked, key=lambda it: it.region != nearest[0].region or it not in nearest)

    def check_home(self) -> None:
        """Warns about a home region without endpoints. This is not an error, because its nodes may only be down."""
        regions = sorted({it.region for it in self.endpoints if it.region})
        if self._home is not None and regions and self._home not in regions:
            log.warning(
                "no endpoint in the home region `%s` has answered; the other endpoints are in %s. Check the spelling "
                "of the region, and that its nodes are running",
                self._home,
                ", ".join(regions),
            )

    async def connect(self) -> None:
        """Connects to all endpoints. Waits for one in the home region, or briefly after the first handshake."""
        await self._connect_until(self._is_home, HEDGE_AFTER)

    async def find_node(self, node: str) -> None:
        """Waits until an endpoint is known to lead to this node, or none does."""
        if all(it.node != node for it in self.order()):
            await self._connect_until(lambda it: it.node == node, None)

    async def pin_region_of(self, node: str) -> None:
        """If regional requests do not have a region yet, selects the region of this node."""
        if self.regional_home.region is None:
            await self.find_node(node)
            if region := next((it.region for it in self.endpoints if it.node == node), None):
                self.regional_home.pin(region)

    def _is_home(self, endpoint: Endpoint) -> bool:
        return self._home is not None and endpoint.region == self._home

    async def _connect_until(self, is_wanted: Callable[[Endpoint], bool], patience: float | None) -> None:
        async def connect(endpoint: Endpoint) -> Endpoint | None:
            try:
                await endpoint.pipe()
            except HansaError:
                return None
            return endpoint

        pending = {self.shared.tasks.spawn(connect(it)) for it in self.order()}
        until: float | None = None
        while pending and (until is None or monotonic() < until):
            timeout = None if until is None else until - monotonic()
            done = await wait_for_any(pending, timeout)
            pending -= done
            connected = [endpoint for task in done if not task.cancelled() and (endpoint := task.result())]
            if any(map(is_wanted, connected)):
                return
            if connected and until is None and patience is not None:
                until = monotonic() + patience
