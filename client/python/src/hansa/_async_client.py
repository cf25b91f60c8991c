"""The asyncio client and its sessions."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from typing import Self

from . import _filters, _indexes, _keyspaces, _wire
from ._arguments import operation, token_bytes
from ._changes import AsyncChanges
from ._consumer import AsyncConsumer
from ._core import Core
from ._credentials import Certs, Credentials
from ._endpoint import SharedState
from ._errors import invalid, naming
from ._keyspaces import KeyspaceInfo, KeyspaceSpec
from ._lock import AsyncLock
from ._operations import AsyncOperations
from ._router import RegionalHome, Router
from ._session_state import TOKEN_BYTES_MAX, SessionState
from ._signatures import OMITTED, checked
from ._types import (
    ConsumerStatus,
    Data,
    Duration,
    EndpointInfo,
    IndexField,
    IndexInfo,
    IndexVerification,
    Start,
    StreamLevel,
    to_bytes,
    to_seconds,
    token_to_text,
)
from .generated import admin_pb2
from .generated import kv_pb2 as pb


class AsyncSession(AsyncOperations):
    """A sequence of calls that reads its own writes, and never sees older data than before, in any region.

    Calls use level `session` by default, and run one at a time. The guarantees do not cover a write that was cancelled
    or whose outcome is unknown. In a forked process, the object is a separate session that starts from the same token.
    """

    def __init__(self, core: Core, state: SessionState) -> None:
        super().__init__(core, state)
        self._state = state

    async def token(self) -> bytes:
        """Returns the record of what the session has seen. Pass it to `session` to start a separate session."""
        async with self._state.turns.take():
            return self._state.token

    async def token_text(self) -> str:
        """Returns `token` as text that is safe in a URL or a cookie. `session` accepts both forms."""
        return token_to_text(await self.token())

    @operation()
    async def export(self, *, ahead: int = 0) -> str:
        """Returns a string with which any SDK can `resume` the session. Never continue a session in two places.

        The exported session skips the next `ahead` request IDs. If your process could crash before the next export,
        store the string first and then make at most that many writes.
        """
        if ahead < 0:
            raise invalid("`ahead` must not be negative", "ahead")
        async with self._state.turns.take():
            return self._state.export(ahead)


class AsyncClient(AsyncOperations):
    """The asyncio client for one cluster. Share it among all tasks, and close it at the end.

    It has separate connections in each process and event loop. A duration is a timedelta or a number of seconds.

    Args:
        endpoints: Addresses of nodes, each as `URL` or `REGION=URL`. A single string may list several, with commas.
            A plain `host:port` uses `https` if `certs` is set, and otherwise `http`.
        region: The home region, whose endpoints the client tries first. Requests at level regional go only there.
            Without a home region, they all go to the region of the first such request.
        stay_in_region: Never sends a request to another region.
        discover: Also uses the cluster's other nodes. With access control, this needs the `status` permission.
        discover_every: The interval at which discovery fetches the topology.
        timeout: The default time limit of a call, including all retries. At most 60 s.
        connect_timeout: The time limit of one connection attempt.
        certs: The certificates for `https` endpoints.
        token: A bearer token, or a function that returns one. It runs in a thread for each connection attempt.
        token_file: A file that contains a bearer token. It is read for each connection attempt.
    """

    @checked
    def __init__(
        self,
        endpoints: str | Iterable[str],
        *,
        region: str | None = None,
        stay_in_region: bool = False,
        discover: bool = False,
        discover_every: Duration = 10.0,
        timeout: Duration = 5.0,
        connect_timeout: Duration = 2.0,
        certs: Certs | None = None,
        token: str | Callable[[], str] | None = None,
        token_file: str | os.PathLike[str] | None = None,
    ) -> None:
        connect_seconds, discover_seconds = to_seconds(connect_timeout), to_seconds(discover_every)
        for name, seconds in (("connect_timeout", connect_seconds), ("discover_every", discover_seconds)):
            if not seconds > 0:
                raise invalid(f"`{name}` must be greater than 0", name)
        credentials = Credentials(certs, token, token_file)
        urls = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        regional_home = RegionalHome(region)

        def new_router() -> Router:
            return Router(SharedState(credentials, connect_seconds), urls, region, stay_in_region, regional_home)

        super().__init__(Core(new_router, timeout, discover_seconds if discover else None), None)

    async def connect(self) -> None:
        """Loads the credentials and connects. `async with` and the first call do this automatically.

        An unreachable endpoint is not an error here: the client keeps trying it in the background.
        """
        await self._core.runtime().start()

    async def close(self) -> None:
        """Closes all connections. Calls in flight fail, and report whether they may have been applied."""
        await self._core.close()

    async def __aenter__(self) -> Self:
        try:
            await self.connect()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def endpoints(self) -> list[EndpointInfo]:
        """Returns the state of each endpoint, in the order in which a read would try them."""
        return [
            EndpointInfo(url=it.address.url, region=it.region, node=it.node, round_trip=it.round_trip, down=it.down)
            for it in self._core.router().order()
        ]

    @operation()
    def session(self, token: bytes | str | None = b"") -> AsyncSession:
        """Starts a new session. With another session's token, it sees everything that that session has seen."""
        token = token_bytes(token, "token")
        if len(token) > TOKEN_BYTES_MAX:
            raise invalid("invalid session token: a token has at most 160 bytes", "token")
        return AsyncSession(self._core, SessionState(token=token))

    @operation()
    def resume(self, exported: str) -> AsyncSession:
        """Continues an exported session."""
        return AsyncSession(self._core, SessionState.parse(exported))

    @checked
    def lock(
        self, keyspace: str, key: Data, *, lease: Duration = 10.0, owner: str = "", wait: Duration | None = None
    ) -> AsyncLock:
        """Returns a lock that is stored in a register keyspace. It is not acquired yet.

        Args:
            lease: The time after which the lock becomes free if its holder stops renewing it. At least 1 s.
            owner: Text that is stored with the lock, to identify the holder to people.
            wait: The time for which acquiring keeps trying. 0 tries once, and None has no limit.
        """
        encoded = to_bytes(key)
        with naming("lock", keyspace, encoded):
            return AsyncLock(self._core, keyspace, encoded, lease, owner, wait)

    @operation()
    def changes(
        self,
        keyspace: str,
        key: Data = OMITTED,
        *,
        sort_prefix: Data = OMITTED,
        key_prefix: Data = OMITTED,
        start: Start = "now",
        cursor: str | None = None,
        level: StreamLevel | None = None,
        current_only: bool = False,
        fields: Iterable[str] = OMITTED,
        keys_only: bool = False,
        ends: bool = False,
        without_parts: bool = False,
        writers_only: bool = False,
        order_by_key: bool = False,
        slice: tuple[int, int] = (0, 1),
        retry: bool = False,
    ) -> AsyncChanges:
        """Returns a stream of the changes to a keyspace, or to one partition key.

        Args:
            start: Starts `"now"`, with the existing `"rows"`, or at a time.
            cursor: Resumes after the page that had this cursor. It takes precedence over `start`.
            level: The level of the stream. By default, it reports the writes of every level as they reach the node.
            current_only: Omits changes that lost to a concurrent write or have been overwritten.
            fields: Limits the changes to these fields. A value that is not a JSON object is `withheld`.
            keys_only: Omits the values.
            ends: Also reports a change when a value's time to live expires.
            without_parts: Excludes the key prefixes that are stored in other regions.
            writers_only: At level `stable`, waits only for a majority of the replicas in each region that writes.
            order_by_key: Orders only the changes of each key, so that a failed node does not hold back the others.
            slice: `(index, count)` reads one of `count` slices of the shards, so that readers can share the work.
            retry: Logs temporary errors and retries indefinitely, instead of raising them.
        """
        request = pb.ChangesRequest(
            keyspace=keyspace,
            key=_filters.encode(key, "key"),
            sort_prefix=_filters.encode(sort_prefix, "sort_prefix"),
            key_prefix=_filters.encode(key_prefix, "key_prefix"),
            current_only=current_only,
            keys_only=bool(keys_only),
            ends=ends,
            without_parts=without_parts,
            writers_only=writers_only,
            order_by_key=order_by_key,
            slice=slice[0],
            slices=slice[1],
            options=_wire.field_options(fields),
        )
        _wire.set_start(request, start)
        if cursor is not None:
            request.cursor = cursor
        return AsyncChanges(self._core, request, level, resets=False, retry=retry)

    @operation()
    def watch(
        self,
        keyspace: str,
        key: Data = OMITTED,
        *,
        sort_prefix: Data = OMITTED,
        key_prefix: Data = OMITTED,
        cursor: str | None = None,
        level: StreamLevel | None = None,
        fields: Iterable[str] = OMITTED,
        keys_only: bool = False,
        without_parts: bool = False,
        writers_only: bool = False,
        order_by_key: bool = False,
        slice: tuple[int, int] = (0, 1),
        retry: bool = False,
    ) -> AsyncChanges:
        """Returns a stream for maintaining a copy: the existing rows, then every current change and expiration.

        If the cursor leaves the retained history, writes are lost or new grants change the projection, the stream
        restarts with the existing rows, and the next page has `reset` set. A strong stream needs `key` and reports no
        expirations. See `changes` for the arguments.
        """
        stream = self.changes(
            keyspace,
            key,
            sort_prefix=sort_prefix,
            key_prefix=key_prefix,
            start="rows",
            cursor=cursor,
            level=level,
            current_only=True,
            fields=fields,
            keys_only=keys_only,
            ends=level != "strong",
            without_parts=without_parts,
            writers_only=writers_only,
            order_by_key=order_by_key,
            slice=slice,
        )
        return AsyncChanges(self._core, stream._request, level, resets=True, retry=retry)

    @operation()
    def consumer(
        self, keyspace: str, name: str, *, ack_timeout: Duration = 30.0, fields: Iterable[str] = OMITTED
    ) -> AsyncConsumer:
        """Returns a worker for an existing consumer. A change that it does not acknowledge in time has failed.

        `fields` has the same effect as in `changes`. The consumer does not store it, so give every worker the same list.
        """
        return AsyncConsumer(self._core, keyspace, name, ack_timeout, fields)

    @operation()
    async def create_consumer(
        self,
        keyspace: str,
        name: str,
        *,
        start: Start = "now",
        key_prefix: Data = OMITTED,
        level: StreamLevel | None = None,
        current_only: bool = False,
        without_parts: bool = False,
        writers_only: bool = False,
        slices: int | None = None,
        tries: int | None = None,
        dead_letters: str | None = None,
    ) -> None:
        """Creates a named consumer. Does nothing if it already exists with the same configuration.

        Up to `slices` nodes share its work (default: 8). After `tries` failed attempts (default: 12), a change moves
        to the register keyspace `dead_letters`. Without that keyspace, it is retried indefinitely.
        """
        spec = pb.ConsumerSpec(
            keyspace=keyspace,
            key_prefix=_filters.encode(key_prefix, "key_prefix"),
            level=_wire.encode_level(level),
            current_only=current_only,
            without_parts=without_parts,
            writers_only=writers_only,
            slices=slices,
            tries=tries,
            dead_letters=dead_letters,
        )
        request = pb.ConsumersRequest(name=name, create=spec)
        _wire.set_start(request, start)
        await self._core.change_consumer(request)

    @operation()
    async def rewind_consumer(self, name: str, start: Start) -> None:
        """Moves a consumer to `"now"`, to the existing `"rows"`, or to a time."""
        request = pb.ConsumersRequest(name=name, rewind=True)
        _wire.set_start(request, start)
        await self._core.change_consumer(request)

    @operation()
    async def retry_consumer(self, name: str) -> None:
        """Redelivers a consumer's dead letters."""
        await self._core.change_consumer(pb.ConsumersRequest(name=name, retry=True))

    @operation()
    async def delete_consumer(self, name: str) -> None:
        """Deletes a consumer. Its dead letters are kept."""
        await self._core.change_consumer(pb.ConsumersRequest(name=name, delete=True))

    @operation()
    async def consumers(self) -> list[ConsumerStatus]:
        """Lists all consumers by name, as known to the nearest region."""
        reply, _ = await self._core.read(pb.PipeRequest(consumers=pb.ConsumersRequest()), None)
        return [_wire.consumer_status(it) for it in reply.consumers.consumers]

    @operation()
    async def create_keyspaces(self, keyspaces: Iterable[KeyspaceSpec]) -> None:
        """Creates the keyspaces that do not exist yet, all or none. Many instances can call this at the same time.

        A keyspace that exists with other settings causes `CHANGE_REFUSED`. So does a dropped keyspace whose data is
        still kept: purge it first, or restore it with `hansa keyspace undrop`.

        Like the other changes of keyspaces, the call is retried until the client's timeout, and its last attempt can
        take 30 s. You can repeat it after any error.
        """
        create = map(_keyspaces.definition, _keyspaces.listed(AsyncClient.create_keyspaces, "keyspaces", keyspaces))
        await _keyspaces.change(self._core, admin_pb2.ChangeKeyspacesRequest(create=list(create)))

    @operation()
    async def list_keyspaces(self) -> list[KeyspaceInfo]:
        """Lists the keyspaces that the nearest node knows."""
        return [_keyspaces.info(it) for it in (await _keyspaces.topology(self._core)).keyspaces]

    @operation()
    async def set_keyspace_ttl(self, name: str, ttl: Duration | None) -> None:
        """Sets the default time to live for new writes. None removes it, which only a register keyspace allows."""
        setting = admin_pb2.KeyspaceTtl(name=name, ttl_ms=_wire.ttl_ms(ttl))
        await _keyspaces.change(self._core, admin_pb2.ChangeKeyspacesRequest(set_ttl=[setting]))

    @operation()
    async def drop_keyspaces(self, names: Iterable[str]) -> None:
        """Drops keyspaces, and ignores names that do not exist. `hansa keyspace undrop` can undo this for 24 hours."""
        names = _keyspaces.listed(AsyncClient.drop_keyspaces, "names", names)
        await _keyspaces.change(self._core, admin_pb2.ChangeKeyspacesRequest(drop=names))

    @operation()
    async def purge_keyspaces(self, names: Iterable[str]) -> None:
        """Deletes keyspaces, dropped or not, with their data at once. Ignores names that do not exist."""
        names = _keyspaces.listed(AsyncClient.purge_keyspaces, "names", names)
        await _keyspaces.change(self._core, admin_pb2.ChangeKeyspacesRequest(purge=names))

    @operation()
    async def create_index(
        self,
        keyspace: str,
        name: str,
        *,
        match: Sequence[IndexField] = (),
        order: Sequence[IndexField] = (),
        key_prefix: Data = OMITTED,
        map_field: str | None = None,
        unique: bool = False,
        require_json: bool = False,
        require_types: bool = False,
        order_unencrypted: bool = False,
        timeout: Duration | None = None,
    ) -> bool:
        """Creates an index, and returns before the existing rows are indexed. `list_indexes` reports the progress.

        Returns false if the index already exists with this definition, perhaps from an earlier attempt of this call.
        If its definition differs, the error is `INDEX_EXISTS`. If a unique index has found duplicates, the call
        repeats its check and returns true.

        Args:
            match: Up to 4 fields that a query compares for equality.
            order: Up to 4 fields by which the results are sorted.
            key_prefix: Limits the index to partition keys with this prefix.
            map_field: In a map keyspace, the name of the indexed register field.
            unique: Makes a write raise NotUniqueError if another row has the same `match` fields. It needs a
                `strong_only` register keyspace. Uniqueness is guaranteed once the index is ready. A write that the
                index cannot check raises InvalidError: its value is not valid JSON, such as the `NaN` that `json.dumps`
                writes, or a field has another type or exceeds its size limit. A field may be absent or `null`.
            require_json: States the default of a unique index, and needs `unique`.
            require_types: Like `require_json`.
            order_unencrypted: With encryption at rest, confirms that `order` fields from values, and hashes of unique
                values, are stored unencrypted.
        """
        spec = pb.IndexSpec(
            match=_indexes.encode_fields(match, "match"),
            order=_indexes.encode_fields(order, "order"),
            key_prefix=_filters.encode(key_prefix, "key_prefix"),
            map_field=map_field,
            unique=unique,
            require_json=require_json,
            require_types=require_types,
            order_unencrypted=order_unencrypted,
        )
        return await self._core.change_index(pb.IndexesRequest(keyspace=keyspace, name=name, create=spec), timeout)

    @operation()
    async def list_indexes(self, keyspace: str = OMITTED, *, timeout: Duration | None = None) -> list[IndexInfo]:
        """Lists the indexes of a keyspace, or of all keyspaces, with their progress on each node."""
        request = pb.PipeRequest(indexes=pb.IndexesRequest(keyspace=_filters.encode(keyspace, "keyspace").decode()))
        reply, _ = await self._core.read(request, None, timeout=timeout)
        return [_indexes.info(it) for it in reply.indexes.indexes]

    @operation()
    async def verify_index(
        self, keyspace: str, name: str, *, timeout: Duration | None = None
    ) -> list[IndexVerification]:
        """Compares an index's entries with the rows, and returns the result of each node.

        Every node reads all rows under the index's key prefix. One node also searches for invalid JSON, fields of a
        wrong type and duplicates. If a ready unique index has duplicates, its check starts again. The timeout applies
        to each request.
        """
        body = pb.IndexesRequest(keyspace=keyspace, name=name, verify=True)
        nodes: dict[str, IndexVerification] = {}
        while True:
            reply, _ = await self._core.read(pb.PipeRequest(indexes=body), None, timeout=timeout)
            if reply.indexes.HasField("verification"):
                page = reply.indexes.verification
                nodes[page.node] = _indexes.add_page(nodes.get(page.node), page)
            body.page_token = reply.indexes.next_page_token
            if not body.page_token:
                return list(nodes.values())

    @operation()
    async def drop_index(self, keyspace: str, name: str, *, timeout: Duration | None = None) -> bool:
        """Drops an index. Returns false if it does not exist, perhaps after an earlier attempt of this call."""
        return await self._core.change_index(pb.IndexesRequest(keyspace=keyspace, name=name, drop=True), timeout)
