"""The definitions of keyspaces, and the calls that list and change them. Any node can repeat these calls."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Literal, TypeAlias, TypeVar

from . import _admin, _wire
from ._clock import monotonic
from ._core import Core
from ._endpoint import Endpoint
from ._errors import HansaError, IndeterminateError, UnreachableError, invalid, unreachable
from ._signatures import check_types
from ._timers import TimeLimit, wait_for_event
from ._types import Duration
from .generated import admin_pb2

T = TypeVar("T")

# The time in seconds that a node gets for a change, which can wait for other changes and for the other nodes.
CHANGE_WITHIN = 30.0
# The pause between two passes over the endpoints, in seconds.
RETRY_PAUSE = 0.25

KeyspaceType: TypeAlias = Literal["register", "counter", "quota", "set", "distinct", "multi", "map", "bundle"]


class _AllRegions(tuple[str, ...]):
    """The type of an omitted `regions`, which differs from an empty list."""


_ALL_REGIONS = _AllRegions()


@dataclass(frozen=True)
class KeyspaceSpec:
    """The definition of a keyspace, with the settings of a topology file.

    An omitted setting has its default in a new keyspace, and is not compared with an existing keyspace. The default
    level is the strongest that the type and the quorum allow, and a keyspace gets up to three replicas.
    """

    name: str
    type: KeyspaceType
    _: KW_ONLY
    ttl: Duration | None = None
    default_level: Literal["eventual", "session", "regional", "strong"] | None = None
    mixing: Literal["strong_wins", "strong_only"] | None = None
    quorum: Literal["global", "region"] | None = None
    regions: Sequence[str] = _ALL_REGIONS
    replicas: int | None = None
    shards: int | None = None

    def __post_init__(self) -> None:
        check_types("KeyspaceSpec", KeyspaceSpec, vars(self))
        if isinstance(self.regions, str):
            raise TypeError("KeyspaceSpec(): `regions` must be a list of names, not a single name")
        if not self.regions and not isinstance(self.regions, _AllRegions):
            raise invalid(
                "`regions` is empty: name at least one region, or omit `regions` to use all regions", "regions"
            )


@dataclass(frozen=True, kw_only=True)
class KeyspaceInfo:
    """The current settings of a keyspace."""

    name: str
    type: str
    ttl: float | None
    """The default time to live in seconds."""
    default_level: str
    mixing: str
    quorum: str
    regions: tuple[str, ...]
    replicas: int
    shards: int


def definition(spec: KeyspaceSpec) -> admin_pb2.KeyspaceDefinition:
    settings = {name: it for name, it in vars(spec).items() if name != "ttl"}
    return admin_pb2.KeyspaceDefinition(**settings, ttl_ms=_wire.ttl_ms(spec.ttl))


def info(message: admin_pb2.KeyspaceInfo) -> KeyspaceInfo:
    return KeyspaceInfo(
        name=message.name,
        type=message.type,
        ttl=message.ttl_ms / 1000 or None,
        default_level=message.default_level,
        mixing=message.mixing,
        quorum="region" if message.regional else "global",
        regions=tuple(message.regions),
        replicas=message.replicas,
        shards=message.shards,
    )


def listed(method: Callable[..., object], argument: str, items: Iterable[T]) -> list[T]:
    """Checks the items of an argument. A string would otherwise be taken for a list of one-letter names."""
    if isinstance(items, str):
        raise TypeError(f"{method.__name__}(): `{argument}` must be a list, not a single name")
    check_types(method.__name__, inspect.unwrap(method), {argument: (items := list(items))})
    return items


async def topology(core: Core) -> admin_pb2.TopologyReply:
    return await _at_any_endpoint(core, lambda endpoint: endpoint.topology(core.timeout))


async def change(core: Core, request: admin_pb2.ChangeKeyspacesRequest) -> None:
    await _at_any_endpoint(core, lambda endpoint: endpoint.admin(_admin.CHANGE_KEYSPACES, request, CHANGE_WITHIN))


async def _at_any_endpoint(core: Core, call: Callable[[Endpoint], Awaitable[T]]) -> T:
    """Tries one endpoint after another. No attempt begins after the client's timeout."""
    runtime, deadline = core.runtime(), monotonic() + core.timeout
    errors: list[HansaError] = []
    while True:
        tried = len(errors)
        for endpoint in runtime.router.order():
            try:
                async with TimeLimit(deadline - monotonic()):
                    await runtime.start()
                    await endpoint.pipe()
                # The handshake may have revealed a region that this client must not use.
                if runtime.router.may_use(endpoint.region):
                    return await call(endpoint)
            except TimeoutError:
                raise _final_error(errors) from None
            except HansaError as error:
                error.endpoint = endpoint.address.url
                errors.append(error)
                is_final = not _is_temporary(error) and error.reason not in ("NOT_SERVED", "WRONG_ENDPOINT")
                if is_final or monotonic() >= deadline:
                    raise _final_error(errors) from error.__cause__
        if not any(map(_is_temporary, errors[tried:])) or monotonic() + RETRY_PAUSE >= deadline:
            raise _final_error(errors)
        await wait_for_event(runtime.shared.closed, RETRY_PAUSE)


def _is_temporary(error: HansaError) -> bool:
    return error.temporary or isinstance(error, IndeterminateError)


def _final_error(errors: list[HansaError]) -> HansaError:
    answers = [it for it in errors if not isinstance(it, UnreachableError)]
    error = (answers or errors or [unreachable("no endpoint that the client may use has answered in time")])[-1]
    if any(it.applied == "maybe" for it in errors):
        advice = "the change may have been applied, so make the same call again"
        message = f"{advice}; the last attempt failed: {error.message} ({error.reason})"
        last, error = error, IndeterminateError("UNKNOWN_OUTCOME", message, "maybe")
        error.endpoint = last.endpoint
    error.attempts = len(errors)
    return error
