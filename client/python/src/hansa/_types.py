"""Arguments and results. A string that is passed as a key or value is encoded as UTF-8."""

from __future__ import annotations

import base64
import re
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Generic, Literal, TypeAlias, TypedDict, TypeVar, cast

from ._signatures import check_types, checked

T = TypeVar("T")

Data: TypeAlias = bytes | bytearray | memoryview | str
Duration: TypeAlias = float | timedelta
"""A number is in seconds."""
WriteLevel: TypeAlias = Literal["eventual", "session", "regional", "strong"]
ReadLevel: TypeAlias = Literal["eventual", "session", "regional", "strong", "bounded"]
TransactionLevel: TypeAlias = Literal["regional", "strong"]
StreamLevel: TypeAlias = Literal["eventual", "stable", "strong"]
FieldType: TypeAlias = Literal["register", "counter", "set", "flag"]
Start: TypeAlias = Literal["now", "rows"] | datetime
IndexType: TypeAlias = Literal["string", "bytes", "base64", "number"]
IndexValue: TypeAlias = Data | int | float | Decimal
"""The value of an indexed field, as the rows have it. A number is sent as decimal text, and must be finite."""


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode()
    # `bytes(5)` would be five zero bytes.
    if not isinstance(data, bytes | bytearray | memoryview):
        raise TypeError(f"expected bytes or str, not {type(data).__name__}")
    return bytes(data)


def to_seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def token_to_text(token: bytes) -> str:
    return base64.urlsafe_b64encode(token).decode().rstrip("=")


@dataclass(frozen=True, init=False)
class Field:
    """A field of a map. Fields with the same name but different types are different fields."""

    type: FieldType
    name: bytes

    @checked
    def __init__(self, type: FieldType, name: Data) -> None:
        object.__setattr__(self, "type", type)
        object.__setattr__(self, "name", to_bytes(name))


@dataclass(frozen=True)
class Wish:
    """One entry in a read's ranked list of consistency levels."""

    level: ReadLevel
    _: KW_ONLY
    within: Duration | None = None
    """The time after which the node falls back to the next wish."""
    max_staleness: Duration | None = None
    """Required at level `bounded`."""

    def __post_init__(self) -> None:
        check_types("Wish", Wish, vars(self))


@dataclass(frozen=True)
class IndexField:
    """One field of an index. A row is indexed only if it has all fields, with the right types."""

    source: str
    """A JSON pointer into the value, such as `/status`, or one of the words `value`, `key` and `sort`."""
    type: IndexType

    def __post_init__(self) -> None:
        check_types("IndexField", IndexField, vars(self))


@dataclass(frozen=True)
class StartAfter:
    """The row after which a scan or an index query starts. The row does not have to exist."""

    key: Data
    _: KW_ONLY
    sort: Data = b""
    order: IndexValue | Sequence[IndexValue] = ()
    """For an index query, the row's values of all `order` fields. A listing of a whole index with `match` fields has none."""

    def __post_init__(self) -> None:
        check_types("StartAfter", StartAfter, vars(self))


@dataclass(frozen=True)
class RequestId:
    """The unique ID of a write. Every attempt carries the same ID."""

    session: int
    seq: int
    issued: int

    def __str__(self) -> str:
        return f"{self.session}-{self.seq}-{self.issued}"


@dataclass(frozen=True)
class Unfinished:
    """Identifies a write whose outcome is unknown. Store it with `str`, and restore it with `parse`."""

    id: RequestId
    level: WriteLevel | None
    """The level of the first attempt, or None for the keyspace's default."""
    node: str
    """The node that received the first attempt that may have been applied."""

    def __str__(self) -> str:
        return f"{self.id}/{self.level or 'default'}/{self.node}"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Unfinished) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash(str(self))

    @classmethod
    def parse(cls, text: str) -> Unfinished:
        """Parses `SESSION-SEQ-ISSUED/LEVEL/NODE`. Raises ValueError for any other string."""
        if found := re.fullmatch(r"([0-9]+)-([0-9]+)-([0-9]+)/(default|eventual|session|regional|strong)/(.+)", text):
            session, seq, issued = map(int, found.group(1, 2, 3))
            if 0 < session < 2**64 and 0 < seq < 2**32 and 0 < issued < 2**64:
                level = None if found[4] == "default" else cast(WriteLevel, found[4])
                return cls(RequestId(session, seq, issued), level, found[5])
        raise ValueError("invalid ID of an unfinished write: expected SESSION-SEQ-ISSUED/LEVEL/NODE")


class UnfinishedItem(Unfinished):
    """Identifies one item of a batch, and so is not valid for a batch of several items."""


class ReadOptions(TypedDict, total=False):
    """The keyword arguments that every read accepts."""

    level: ReadLevel | None
    max_staleness: Duration | None
    wishes: Sequence[Wish]
    timeout: Duration | None
    traceparent: str


class RangeOptions(ReadOptions, total=False):
    """The keyword arguments of `query`, `scan`, `members` and `fields`. Bounds compare bytes."""

    gte: Data
    gt: Data
    lte: Data
    lt: Data
    descending: bool
    limit: int | None


class IndexRangeOptions(ReadOptions, total=False):
    """The keyword arguments of `query_index`. Bounds compare values by the type of their field."""

    gte: IndexValue
    gt: IndexValue
    lte: IndexValue
    lt: IndexValue
    descending: bool
    limit: int | None


class ClearOptions(TypedDict, total=False):
    """The keyword arguments of `clear`."""

    level: WriteLevel | None
    ack_regions: int
    timeout: Duration | None
    traceparent: str


class WriteOptions(ClearOptions, total=False):
    """The keyword arguments that every other write accepts."""

    repeat: Unfinished | None


@dataclass(frozen=True, kw_only=True)
class Receipt:
    """Describes how a request was served: the guarantees of the reply and the cost of producing it."""

    level: ReadLevel | StreamLevel | None
    """The level reached. None if the node reports a level that this package does not know."""
    staleness: float | None
    """An upper bound on the age of the result. None if the node has not heard from every region."""
    served_by: str
    served_in: str
    replicas: tuple[str, ...]
    regions: tuple[str, ...]
    durable_regions: tuple[str, ...]
    wan_round_trips: int
    path: str | None
    """The protocol path that decided a strong or regional operation, such as `proven`."""
    absorbed: bool
    merged: bool
    forwarded_to: str | None
    wish: int | None
    """The index of the wish that was met."""
    missed_wishes: tuple[str, ...]
    epoch: int
    attempts: int
    elapsed: float
    request_id: RequestId | None
    projection: tuple[str, ...] | None = None
    """The fields to which `fields` or the caller's grants limited the reply. None if the values are whole.

    Do not write a limited value back to its register. The write would delete the other fields.
    """


@dataclass(frozen=True, kw_only=True)
class Content:
    """The contents of a row. The keyspace's type determines which of `value`, `total` and `siblings` is set."""

    value: bytes | None
    """The value of a register."""
    total: int | None
    """The value of a counter or quota, or the estimate of a distinct count."""
    siblings: tuple[bytes, ...]
    """The concurrent values in a multi keyspace."""
    etag: bytes
    """The row's version. Empty if the row was never written."""
    expires_at: datetime | None


@dataclass(frozen=True, kw_only=True)
class Lookup(Content):
    """A row that was requested by its key."""

    found: bool
    """Whether the row exists. For a flag, whether it is on."""
    fence: int | None
    """For a strong read of a register, the fencing number of the strong write that stored the value."""


@dataclass(frozen=True, kw_only=True)
class Expiry:
    """The expiry of a row, as a transaction's function sees it."""

    kind: Literal["absent", "never", "at", "ttl", "default"]
    """`ttl` and `default` (the keyspace's time to live) describe a buffered write, whose time starts at the commit."""
    at: datetime | None = None
    """For the kind `at`, the time at which the value expires."""
    ttl: float | None = None
    """For the kind `ttl`, the time to live in seconds."""


@dataclass(frozen=True, kw_only=True)
class FailedItem:
    """An item that made a transaction fail."""

    index: int
    """The item's position in the transaction, starting at 0."""
    reason: str
    """`CONDITION_FAILED`, `CONTENDED`, `NOT_UNIQUE`, `WRONG_TYPE` or `OVERFLOW`."""
    current: Lookup | None
    """The row as the transaction found it. None if the node did not return it, which does not mean that it is absent."""


@dataclass(frozen=True, kw_only=True)
class GetResult(Lookup):
    receipt: Receipt
    unchanged: bool
    """Whether the contents were omitted because the row has the version in `unless_etag`."""


@dataclass(frozen=True, kw_only=True)
class BatchResult:
    rows: tuple[Lookup, ...]
    """One row for each requested key, in the same order."""
    receipt: Receipt


@dataclass(frozen=True, kw_only=True)
class ContainsResult:
    """The result of a membership test. It is true if the element is in the set."""

    member: bool
    receipt: Receipt

    def __bool__(self) -> bool:
        return self.member


@dataclass(frozen=True, kw_only=True)
class OverlapResult:
    common: int
    """The number of elements in both sets, rounded down to a multiple of ten."""
    receipt: Receipt


@dataclass(frozen=True, kw_only=True)
class WriteResult:
    etag: bytes
    """The row's version immediately after the write. Under a unique index, a retry can return neither it nor `fence`."""
    total: int | None
    """The value of a counter, quota or distinct count immediately after the write."""
    fence: int | None
    """For a strong write to a register or bundle, a number that is greater than that of every earlier such write."""
    receipt: Receipt


@dataclass(frozen=True, kw_only=True)
class TouchResult:
    """The result of a touch. It is true if the row was found."""

    found: bool
    """False if the row is absent, deleted or expired. Nothing was written then."""
    expires_at: datetime | None
    """None if the value never expires or was not found."""
    receipt: Receipt

    def __bool__(self) -> bool:
        return self.found


@dataclass(frozen=True, kw_only=True)
class ClearResult:
    deleted: int
    """The number of deleted rows. Each element and each field is a row, and a bundle is one row."""
    receipt: Receipt
    """The receipt of the last request."""


@dataclass(frozen=True, kw_only=True)
class Row(Content):
    """A row that a scan or an index query returned."""

    key: bytes
    sort: bytes
    element: bytes | None
    field: Field | None
    withheld: bool = False
    """Whether the value is left out, because the read is limited to some fields and the value is not a JSON object."""


@dataclass(frozen=True, kw_only=True)
class Page(Generic[T]):
    """One page of rows or set elements. It can be empty even if more pages follow."""

    items: tuple[T, ...]
    next_token: bytes
    """The `page_token` for the next page. Empty on the last page."""
    receipt: Receipt

    @property
    def next_token_text(self) -> str:
        """`next_token` as text that is safe in a URL or a cookie. `page_token` accepts both forms."""
        return token_to_text(self.next_token)


@dataclass(frozen=True, kw_only=True)
class Change(Row):
    """One version of a row."""

    kind: Literal["put", "delete", "end", "row"]
    bundle: dict[bytes, bytes] | None
    """All registers of a bundle, by sort key."""
    current: bool
    """Whether this was the row's current version when the stream read it."""
    hlc: int
    """The time of the write on the servers' hybrid logical clock."""
    region: str
    transaction_id: str | None = None
    """The ID of the transaction that made this write, if any."""


@dataclass(frozen=True, kw_only=True)
class Lost:
    """A period during which a region acknowledged writes that have since been lost."""

    region: str
    start: datetime | None
    end: datetime | None


@dataclass(frozen=True, kw_only=True)
class ChangePage:
    """One page of a change stream."""

    changes: tuple[Change, ...]
    cursor: str
    """The position after this page. It is valid at any node."""
    more: bool
    """Whether more changes are available immediately. The initial scan ends at the first page where it is false."""
    again: bool
    """Whether changes may be delivered again."""
    reset: bool
    """Whether `watch` has restarted with the existing rows. Discard your copy before you apply this page."""
    waits_for: tuple[str, ...]
    """At level `stable`, the nodes that the stream is waiting for."""
    lost: tuple[Lost, ...]
    receipt: Receipt


@dataclass(frozen=True, kw_only=True)
class Delivery:
    """One attempt to deliver a change to a worker."""

    change: Change
    attempt: int
    handle: str
    node: str
    """The node that delivered the change. Only this node accepts the acknowledgment."""
    projection: tuple[str, ...] | None = None
    """The fields to which the change was limited, as in `Receipt`."""
    alone: bool = False
    """Whether an earlier delivery timed out. Process no other change meanwhile, so that a crash affects only this one."""


@dataclass(frozen=True)
class Failed:
    """A negative acknowledgment: processing failed, and the change should be delivered again."""

    delivery: Delivery
    why: str = ""
    """Recorded if the change becomes a dead letter."""
    after: Duration | None = None
    """The delay before the next attempt. By default, it starts at 1 s and doubles."""

    def __post_init__(self) -> None:
        check_types("Failed", Failed, vars(self))


@dataclass(frozen=True, kw_only=True)
class ConsumerSlice:
    node: str | None
    lag: float
    failing: int
    dead: int
    trouble: str | None
    late: int = 0
    """The total number of deliveries that were not acknowledged in time."""


@dataclass(frozen=True, kw_only=True)
class ConsumerStatus:
    """The configuration of a named consumer, and its last saved state."""

    name: str
    keyspace: str
    key_prefix: bytes
    without_parts: bool
    current_only: bool
    level: ReadLevel | StreamLevel | None
    tries: int
    dead_letters: str | None
    slices: tuple[ConsumerSlice, ...]
    writers_only: bool = False


@dataclass(frozen=True, kw_only=True)
class IndexNode:
    """The progress of an index on one node."""

    node: str
    region: str
    shards: int
    """The number of the keyspace's shards on the node."""
    complete_shards: int
    """The number of shards whose existing rows are all indexed."""
    backfilled_rows: int
    """The existing rows that the node has read for this index since it started."""
    error: str | None
    """The reason why the node has not answered, such as `UNREACHABLE`. The counts are then 0."""


@dataclass(frozen=True, kw_only=True)
class IndexInfo:
    """The definition of an index, and its progress."""

    keyspace: str
    name: str
    match: tuple[IndexField, ...]
    order: tuple[IndexField, ...]
    key_prefix: bytes
    map_field: str | None
    order_unencrypted: bool
    unique: bool
    require_json: bool = False
    require_types: bool = False
    ready: bool
    """Whether the index is complete on every node that holds the keyspace and has answered.

    A unique index must also have passed its check for duplicates.
    """
    checking: bool
    """Whether a unique index is still checking the existing rows for duplicates."""
    waiting_for: tuple[str, ...]
    """The nodes for which the check waits, because they do not respond or their earlier writes have not arrived."""
    checked_rows: int
    """The rows that the running check has passed."""
    duplicates: int
    """The number of duplicates that the last check found. Change or delete them, and create the index again."""
    nodes: tuple[IndexNode, ...]


@dataclass(frozen=True, kw_only=True)
class IndexVerification:
    """The result of comparing one node's index entries with its rows."""

    node: str
    region: str
    rows: int
    """The checked rows that belong in the index."""
    missing: int
    """The rows that lack their entry. Queries on this node omit them."""
    entries: int
    """The checked entries."""
    stale: int
    """The entries that belong to no row. Queries skip them."""
    error: str | None
    """The reason why the node was not checked completely, such as `UNREACHABLE` or `INDEX_BUILDING`."""
    duplicates: int = 0
    """The rows that have the unique value of another row. One node searches all rows, so add up the nodes."""
    invalid_json: int = 0
    """The rows that the index omits because they are not valid JSON. Add up the nodes."""
    invalid_json_rows: tuple[tuple[bytes, bytes], ...] = ()
    """The partition key and the sort key of up to 10 of those rows that the user may read."""
    wrong_type: int = 0
    """The rows that the index omits because a field has a wrong type or exceeds its size limit. Add up the nodes."""
    wrong_type_rows: tuple[tuple[bytes, bytes], ...] = ()
    """The partition key and the sort key of up to 10 of those rows that the user may read."""


@dataclass(frozen=True, kw_only=True)
class EndpointInfo:
    url: str
    region: str | None
    node: str | None
    round_trip: float | None
    down: bool
    """Whether the last connection attempt failed, or the node stopped responding and its connection broke."""
