# mypy: ignore-errors
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Path(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PATH_UNSPECIFIED: _ClassVar[Path]
    PATH_PROVEN: _ClassVar[Path]
    PATH_HELPED: _ClassVar[Path]
    PATH_DELEGATED: _ClassVar[Path]
    PATH_PREPARED: _ClassVar[Path]
    PATH_COMBINED: _ClassVar[Path]
    PATH_REPEATED: _ClassVar[Path]

class Level(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LEVEL_UNSPECIFIED: _ClassVar[Level]
    LEVEL_EVENTUAL: _ClassVar[Level]
    LEVEL_SESSION: _ClassVar[Level]
    LEVEL_STRONG: _ClassVar[Level]
    LEVEL_BOUNDED: _ClassVar[Level]
    LEVEL_SLA: _ClassVar[Level]
    LEVEL_STABLE: _ClassVar[Level]
    LEVEL_REGIONAL: _ClassVar[Level]

class Applied(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    APPLIED_UNSPECIFIED: _ClassVar[Applied]
    APPLIED_NO: _ClassVar[Applied]
    APPLIED_MAYBE: _ClassVar[Applied]

class RangeSelect(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    RANGE_SELECT_UNSPECIFIED: _ClassVar[RangeSelect]
    RANGE_SELECT_KEYS: _ClassVar[RangeSelect]
    RANGE_SELECT_COUNT: _ClassVar[RangeSelect]
    RANGE_SELECT_PARTITION_KEYS: _ClassVar[RangeSelect]

class ChangeKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CHANGE_KIND_UNSPECIFIED: _ClassVar[ChangeKind]
    CHANGE_KIND_PUT: _ClassVar[ChangeKind]
    CHANGE_KIND_DELETE: _ClassVar[ChangeKind]
    CHANGE_KIND_END: _ClassVar[ChangeKind]
    CHANGE_KIND_ROW: _ClassVar[ChangeKind]
PATH_UNSPECIFIED: Path
PATH_PROVEN: Path
PATH_HELPED: Path
PATH_DELEGATED: Path
PATH_PREPARED: Path
PATH_COMBINED: Path
PATH_REPEATED: Path
LEVEL_UNSPECIFIED: Level
LEVEL_EVENTUAL: Level
LEVEL_SESSION: Level
LEVEL_STRONG: Level
LEVEL_BOUNDED: Level
LEVEL_SLA: Level
LEVEL_STABLE: Level
LEVEL_REGIONAL: Level
APPLIED_UNSPECIFIED: Applied
APPLIED_NO: Applied
APPLIED_MAYBE: Applied
RANGE_SELECT_UNSPECIFIED: RangeSelect
RANGE_SELECT_KEYS: RangeSelect
RANGE_SELECT_COUNT: RangeSelect
RANGE_SELECT_PARTITION_KEYS: RangeSelect
CHANGE_KIND_UNSPECIFIED: ChangeKind
CHANGE_KIND_PUT: ChangeKind
CHANGE_KIND_DELETE: ChangeKind
CHANGE_KIND_END: ChangeKind
CHANGE_KIND_ROW: ChangeKind

class RequestOptions(_message.Message):
    __slots__ = ("level", "session_token", "request_id", "ack_regions", "deadline_ms", "epoch", "max_staleness_ms", "wishes", "traceparent", "unless_etag", "fields", "home_region")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    SESSION_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    ACK_REGIONS_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    WISHES_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    UNLESS_ETAG_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    HOME_REGION_FIELD_NUMBER: _ClassVar[int]
    level: Level
    session_token: bytes
    request_id: RequestId
    ack_regions: int
    deadline_ms: int
    epoch: int
    max_staleness_ms: int
    wishes: _containers.RepeatedCompositeFieldContainer[Wish]
    traceparent: str
    unless_etag: bytes
    fields: _containers.RepeatedScalarFieldContainer[str]
    home_region: str
    def __init__(self, level: _Optional[_Union[Level, str]] = ..., session_token: _Optional[bytes] = ..., request_id: _Optional[_Union[RequestId, _Mapping]] = ..., ack_regions: _Optional[int] = ..., deadline_ms: _Optional[int] = ..., epoch: _Optional[int] = ..., max_staleness_ms: _Optional[int] = ..., wishes: _Optional[_Iterable[_Union[Wish, _Mapping]]] = ..., traceparent: _Optional[str] = ..., unless_etag: _Optional[bytes] = ..., fields: _Optional[_Iterable[str]] = ..., home_region: _Optional[str] = ...) -> None: ...

class Wish(_message.Message):
    __slots__ = ("level", "max_staleness_ms", "within_ms")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MAX_STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    WITHIN_MS_FIELD_NUMBER: _ClassVar[int]
    level: Level
    max_staleness_ms: int
    within_ms: int
    def __init__(self, level: _Optional[_Union[Level, str]] = ..., max_staleness_ms: _Optional[int] = ..., within_ms: _Optional[int] = ...) -> None: ...

class RequestId(_message.Message):
    __slots__ = ("session", "seq", "issued_hlc", "attempt", "first_node", "first_level")
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    ISSUED_HLC_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    FIRST_NODE_FIELD_NUMBER: _ClassVar[int]
    FIRST_LEVEL_FIELD_NUMBER: _ClassVar[int]
    session: int
    seq: int
    issued_hlc: int
    attempt: int
    first_node: str
    first_level: Level
    def __init__(self, session: _Optional[int] = ..., seq: _Optional[int] = ..., issued_hlc: _Optional[int] = ..., attempt: _Optional[int] = ..., first_node: _Optional[str] = ..., first_level: _Optional[_Union[Level, str]] = ...) -> None: ...

class ReplyHeader(_message.Message):
    __slots__ = ("level", "session_token", "receipt", "server_hlc", "epoch", "fence")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    SESSION_TOKEN_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    SERVER_HLC_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    level: Level
    session_token: bytes
    receipt: Receipt
    server_hlc: int
    epoch: int
    fence: int
    def __init__(self, level: _Optional[_Union[Level, str]] = ..., session_token: _Optional[bytes] = ..., receipt: _Optional[_Union[Receipt, _Mapping]] = ..., server_hlc: _Optional[int] = ..., epoch: _Optional[int] = ..., fence: _Optional[int] = ...) -> None: ...

class Receipt(_message.Message):
    __slots__ = ("staleness_ms", "served_by", "served_in", "replicas", "regions", "durable_regions", "wan_round_trips", "absorbed", "merged", "forwarded_to", "path", "wish", "missed_wishes", "projection")
    STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    SERVED_BY_FIELD_NUMBER: _ClassVar[int]
    SERVED_IN_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    DURABLE_REGIONS_FIELD_NUMBER: _ClassVar[int]
    WAN_ROUND_TRIPS_FIELD_NUMBER: _ClassVar[int]
    ABSORBED_FIELD_NUMBER: _ClassVar[int]
    MERGED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    WISH_FIELD_NUMBER: _ClassVar[int]
    MISSED_WISHES_FIELD_NUMBER: _ClassVar[int]
    PROJECTION_FIELD_NUMBER: _ClassVar[int]
    staleness_ms: int
    served_by: str
    served_in: str
    replicas: _containers.RepeatedScalarFieldContainer[str]
    regions: _containers.RepeatedScalarFieldContainer[str]
    durable_regions: _containers.RepeatedScalarFieldContainer[str]
    wan_round_trips: int
    absorbed: bool
    merged: bool
    forwarded_to: str
    path: Path
    wish: int
    missed_wishes: _containers.RepeatedScalarFieldContainer[str]
    projection: Projection
    def __init__(self, staleness_ms: _Optional[int] = ..., served_by: _Optional[str] = ..., served_in: _Optional[str] = ..., replicas: _Optional[_Iterable[str]] = ..., regions: _Optional[_Iterable[str]] = ..., durable_regions: _Optional[_Iterable[str]] = ..., wan_round_trips: _Optional[int] = ..., absorbed: bool = ..., merged: bool = ..., forwarded_to: _Optional[str] = ..., path: _Optional[_Union[Path, str]] = ..., wish: _Optional[int] = ..., missed_wishes: _Optional[_Iterable[str]] = ..., projection: _Optional[_Union[Projection, _Mapping]] = ...) -> None: ...

class Projection(_message.Message):
    __slots__ = ("fields",)
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, fields: _Optional[_Iterable[str]] = ...) -> None: ...

class Field(_message.Message):
    __slots__ = ("register", "counter", "set", "flag")
    REGISTER_FIELD_NUMBER: _ClassVar[int]
    COUNTER_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    FLAG_FIELD_NUMBER: _ClassVar[int]
    register: bytes
    counter: bytes
    set: bytes
    flag: bytes
    def __init__(self, register: _Optional[bytes] = ..., counter: _Optional[bytes] = ..., set: _Optional[bytes] = ..., flag: _Optional[bytes] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "element", "options", "field")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    element: bytes
    options: RequestOptions
    field: Field
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., element: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., field: _Optional[_Union[Field, _Mapping]] = ...) -> None: ...

class GetReply(_message.Message):
    __slots__ = ("header", "found", "value", "total", "siblings", "etag", "expires_at_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    found: bool
    value: bytes
    total: int
    siblings: Siblings
    etag: bytes
    expires_at_ms: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., found: bool = ..., value: _Optional[bytes] = ..., total: _Optional[int] = ..., siblings: _Optional[_Union[Siblings, _Mapping]] = ..., etag: _Optional[bytes] = ..., expires_at_ms: _Optional[int] = ...) -> None: ...

class Siblings(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, values: _Optional[_Iterable[bytes]] = ...) -> None: ...

class PutRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "value", "options", "ttl_ms", "context", "field", "keep_ttl")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    value: bytes
    options: RequestOptions
    ttl_ms: int
    context: bytes
    field: Field
    keep_ttl: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., value: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., ttl_ms: _Optional[int] = ..., context: _Optional[bytes] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., keep_ttl: bool = ...) -> None: ...

class PutReply(_message.Message):
    __slots__ = ("header", "etag")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    etag: bytes
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., etag: _Optional[bytes] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "options", "context", "field")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    options: RequestOptions
    context: bytes
    field: Field
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., context: _Optional[bytes] = ..., field: _Optional[_Union[Field, _Mapping]] = ...) -> None: ...

class DeleteReply(_message.Message):
    __slots__ = ("header", "etag")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    etag: bytes
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., etag: _Optional[bytes] = ...) -> None: ...

class TouchRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "options", "ttl_ms", "field")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    options: RequestOptions
    ttl_ms: int
    field: Field
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., ttl_ms: _Optional[int] = ..., field: _Optional[_Union[Field, _Mapping]] = ...) -> None: ...

class TouchReply(_message.Message):
    __slots__ = ("header", "found", "expires_at_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    found: bool
    expires_at_ms: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., found: bool = ..., expires_at_ms: _Optional[int] = ...) -> None: ...

class ClearRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "field", "page_token", "options")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    field: Field
    page_token: bytes
    options: RequestOptions
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., page_token: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ...) -> None: ...

class ClearReply(_message.Message):
    __slots__ = ("header", "deleted", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    deleted: int
    next_page_token: bytes
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., deleted: _Optional[int] = ..., next_page_token: _Optional[bytes] = ...) -> None: ...

class CompareAndSetRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "expect_absent", "expect_etag", "expect_value", "value", "options", "ttl_ms", "field", "keep_ttl")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    EXPECT_ABSENT_FIELD_NUMBER: _ClassVar[int]
    EXPECT_ETAG_FIELD_NUMBER: _ClassVar[int]
    EXPECT_VALUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    expect_absent: bool
    expect_etag: bytes
    expect_value: bytes
    value: bytes
    options: RequestOptions
    ttl_ms: int
    field: Field
    keep_ttl: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., expect_absent: bool = ..., expect_etag: _Optional[bytes] = ..., expect_value: _Optional[bytes] = ..., value: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., ttl_ms: _Optional[int] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., keep_ttl: bool = ...) -> None: ...

class CompareAndSetReply(_message.Message):
    __slots__ = ("header", "etag")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    etag: bytes
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., etag: _Optional[bytes] = ...) -> None: ...

class UpdateRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "increment", "add", "remove", "turn", "options", "field")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    INCREMENT_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    increment: int
    add: bytes
    remove: bytes
    turn: bool
    options: RequestOptions
    field: Field
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., increment: _Optional[int] = ..., add: _Optional[bytes] = ..., remove: _Optional[bytes] = ..., turn: bool = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., field: _Optional[_Union[Field, _Mapping]] = ...) -> None: ...

class UpdateReply(_message.Message):
    __slots__ = ("header", "etag", "total")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    etag: bytes
    total: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., etag: _Optional[bytes] = ..., total: _Optional[int] = ...) -> None: ...

class AtomicRequest(_message.Message):
    __slots__ = ("keyspace", "key", "changes", "options", "ttl_ms", "conditions", "expect_etag", "keep_ttl")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    CONDITIONS_FIELD_NUMBER: _ClassVar[int]
    EXPECT_ETAG_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    changes: _containers.RepeatedCompositeFieldContainer[AtomicChange]
    options: RequestOptions
    ttl_ms: int
    conditions: _containers.RepeatedCompositeFieldContainer[AtomicCondition]
    expect_etag: bytes
    keep_ttl: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., changes: _Optional[_Iterable[_Union[AtomicChange, _Mapping]]] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., ttl_ms: _Optional[int] = ..., conditions: _Optional[_Iterable[_Union[AtomicCondition, _Mapping]]] = ..., expect_etag: _Optional[bytes] = ..., keep_ttl: bool = ...) -> None: ...

class AtomicCondition(_message.Message):
    __slots__ = ("sort", "absent", "value")
    SORT_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    sort: bytes
    absent: bool
    value: bytes
    def __init__(self, sort: _Optional[bytes] = ..., absent: bool = ..., value: _Optional[bytes] = ...) -> None: ...

class AtomicChange(_message.Message):
    __slots__ = ("sort", "put", "delete", "increment", "add", "remove")
    SORT_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    INCREMENT_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    sort: bytes
    put: bytes
    delete: bool
    increment: int
    add: bytes
    remove: bytes
    def __init__(self, sort: _Optional[bytes] = ..., put: _Optional[bytes] = ..., delete: bool = ..., increment: _Optional[int] = ..., add: _Optional[bytes] = ..., remove: _Optional[bytes] = ...) -> None: ...

class AtomicReply(_message.Message):
    __slots__ = ("header", "etag")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    etag: bytes
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., etag: _Optional[bytes] = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort_prefix", "page_size", "page_token", "options", "whole_sort", "key_prefix", "range", "start_after", "slice", "slices")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_PREFIX_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    WHOLE_SORT_FIELD_NUMBER: _ClassVar[int]
    KEY_PREFIX_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    SLICE_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort_prefix: bytes
    page_size: int
    page_token: bytes
    options: RequestOptions
    whole_sort: bool
    key_prefix: bytes
    range: Range
    start_after: StartAfter
    slice: int
    slices: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort_prefix: _Optional[bytes] = ..., page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., whole_sort: bool = ..., key_prefix: _Optional[bytes] = ..., range: _Optional[_Union[Range, _Mapping]] = ..., start_after: _Optional[_Union[StartAfter, _Mapping]] = ..., slice: _Optional[int] = ..., slices: _Optional[int] = ...) -> None: ...

class StartAfter(_message.Message):
    __slots__ = ("key", "sort", "order")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    sort: bytes
    order: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., order: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Range(_message.Message):
    __slots__ = ("gte", "gt", "lte", "lt", "descending", "limit", "select")
    GTE_FIELD_NUMBER: _ClassVar[int]
    GT_FIELD_NUMBER: _ClassVar[int]
    LTE_FIELD_NUMBER: _ClassVar[int]
    LT_FIELD_NUMBER: _ClassVar[int]
    DESCENDING_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    SELECT_FIELD_NUMBER: _ClassVar[int]
    gte: bytes
    gt: bytes
    lte: bytes
    lt: bytes
    descending: bool
    limit: int
    select: RangeSelect
    def __init__(self, gte: _Optional[bytes] = ..., gt: _Optional[bytes] = ..., lte: _Optional[bytes] = ..., lt: _Optional[bytes] = ..., descending: bool = ..., limit: _Optional[int] = ..., select: _Optional[_Union[RangeSelect, str]] = ...) -> None: ...

class ScanReply(_message.Message):
    __slots__ = ("header", "rows", "next_page_token", "read_permille", "range_applied", "count", "position_applied")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    READ_PERMILLE_FIELD_NUMBER: _ClassVar[int]
    RANGE_APPLIED_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    POSITION_APPLIED_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    rows: _containers.RepeatedCompositeFieldContainer[ScanRow]
    next_page_token: bytes
    read_permille: int
    range_applied: bool
    count: int
    position_applied: bool
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., rows: _Optional[_Iterable[_Union[ScanRow, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., read_permille: _Optional[int] = ..., range_applied: bool = ..., count: _Optional[int] = ..., position_applied: bool = ...) -> None: ...

class QueryIndexRequest(_message.Message):
    __slots__ = ("keyspace", "index", "match", "order", "prefix", "range", "page_size", "page_token", "start_after", "options", "duplicates")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    MATCH_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    DUPLICATES_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    index: str
    match: _containers.RepeatedScalarFieldContainer[bytes]
    order: _containers.RepeatedScalarFieldContainer[bytes]
    prefix: bytes
    range: Range
    page_size: int
    page_token: bytes
    start_after: StartAfter
    options: RequestOptions
    duplicates: bool
    def __init__(self, keyspace: _Optional[str] = ..., index: _Optional[str] = ..., match: _Optional[_Iterable[bytes]] = ..., order: _Optional[_Iterable[bytes]] = ..., prefix: _Optional[bytes] = ..., range: _Optional[_Union[Range, _Mapping]] = ..., page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ..., start_after: _Optional[_Union[StartAfter, _Mapping]] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., duplicates: bool = ...) -> None: ...

class QueryIndexReply(_message.Message):
    __slots__ = ("header", "rows", "next_page_token", "count")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    rows: _containers.RepeatedCompositeFieldContainer[ScanRow]
    next_page_token: bytes
    count: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., rows: _Optional[_Iterable[_Union[ScanRow, _Mapping]]] = ..., next_page_token: _Optional[bytes] = ..., count: _Optional[int] = ...) -> None: ...

class IndexesRequest(_message.Message):
    __slots__ = ("keyspace", "name", "create", "drop", "verify", "page_token", "options", "json_only")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CREATE_FIELD_NUMBER: _ClassVar[int]
    DROP_FIELD_NUMBER: _ClassVar[int]
    VERIFY_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    JSON_ONLY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    name: str
    create: IndexSpec
    drop: bool
    verify: bool
    page_token: bytes
    options: RequestOptions
    json_only: bool
    def __init__(self, keyspace: _Optional[str] = ..., name: _Optional[str] = ..., create: _Optional[_Union[IndexSpec, _Mapping]] = ..., drop: bool = ..., verify: bool = ..., page_token: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., json_only: bool = ...) -> None: ...

class IndexSpec(_message.Message):
    __slots__ = ("match", "order", "key_prefix", "map_field", "order_unencrypted", "unique", "require_json", "require_types")
    MATCH_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    KEY_PREFIX_FIELD_NUMBER: _ClassVar[int]
    MAP_FIELD_FIELD_NUMBER: _ClassVar[int]
    ORDER_UNENCRYPTED_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_JSON_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_TYPES_FIELD_NUMBER: _ClassVar[int]
    match: _containers.RepeatedCompositeFieldContainer[IndexField]
    order: _containers.RepeatedCompositeFieldContainer[IndexField]
    key_prefix: bytes
    map_field: str
    order_unencrypted: bool
    unique: bool
    require_json: bool
    require_types: bool
    def __init__(self, match: _Optional[_Iterable[_Union[IndexField, _Mapping]]] = ..., order: _Optional[_Iterable[_Union[IndexField, _Mapping]]] = ..., key_prefix: _Optional[bytes] = ..., map_field: _Optional[str] = ..., order_unencrypted: bool = ..., unique: bool = ..., require_json: bool = ..., require_types: bool = ...) -> None: ...

class IndexField(_message.Message):
    __slots__ = ("source", "type")
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    source: str
    type: str
    def __init__(self, source: _Optional[str] = ..., type: _Optional[str] = ...) -> None: ...

class IndexesReply(_message.Message):
    __slots__ = ("indexes", "changed", "verification", "next_page_token")
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    VERIFICATION_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    indexes: _containers.RepeatedCompositeFieldContainer[IndexInfo]
    changed: bool
    verification: IndexVerification
    next_page_token: bytes
    def __init__(self, indexes: _Optional[_Iterable[_Union[IndexInfo, _Mapping]]] = ..., changed: bool = ..., verification: _Optional[_Union[IndexVerification, _Mapping]] = ..., next_page_token: _Optional[bytes] = ...) -> None: ...

class IndexInfo(_message.Message):
    __slots__ = ("keyspace", "name", "spec", "ready", "nodes", "checking", "waiting_for", "duplicates", "checked_rows", "unchecked_rows", "awaited")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    CHECKING_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    DUPLICATES_FIELD_NUMBER: _ClassVar[int]
    CHECKED_ROWS_FIELD_NUMBER: _ClassVar[int]
    UNCHECKED_ROWS_FIELD_NUMBER: _ClassVar[int]
    AWAITED_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    name: str
    spec: IndexSpec
    ready: bool
    nodes: _containers.RepeatedCompositeFieldContainer[IndexNode]
    checking: bool
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    duplicates: int
    checked_rows: int
    unchecked_rows: int
    awaited: _containers.RepeatedCompositeFieldContainer[AwaitedNode]
    def __init__(self, keyspace: _Optional[str] = ..., name: _Optional[str] = ..., spec: _Optional[_Union[IndexSpec, _Mapping]] = ..., ready: bool = ..., nodes: _Optional[_Iterable[_Union[IndexNode, _Mapping]]] = ..., checking: bool = ..., waiting_for: _Optional[_Iterable[str]] = ..., duplicates: _Optional[int] = ..., checked_rows: _Optional[int] = ..., unchecked_rows: _Optional[int] = ..., awaited: _Optional[_Iterable[_Union[AwaitedNode, _Mapping]]] = ...) -> None: ...

class AwaitedNode(_message.Message):
    __slots__ = ("node", "region", "reason", "message")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    node: str
    region: str
    reason: str
    message: str
    def __init__(self, node: _Optional[str] = ..., region: _Optional[str] = ..., reason: _Optional[str] = ..., message: _Optional[str] = ...) -> None: ...

class IndexNode(_message.Message):
    __slots__ = ("node", "region", "shards", "complete_shards", "backfilled_rows", "error")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    COMPLETE_SHARDS_FIELD_NUMBER: _ClassVar[int]
    BACKFILLED_ROWS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    node: str
    region: str
    shards: int
    complete_shards: int
    backfilled_rows: int
    error: str
    def __init__(self, node: _Optional[str] = ..., region: _Optional[str] = ..., shards: _Optional[int] = ..., complete_shards: _Optional[int] = ..., backfilled_rows: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class IndexVerification(_message.Message):
    __slots__ = ("node", "region", "rows", "missing", "entries", "stale", "error", "duplicates", "invalid_json", "invalid_json_keys", "invalid_json_sorts", "wrong_type", "wrong_type_keys", "wrong_type_sorts")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    DUPLICATES_FIELD_NUMBER: _ClassVar[int]
    INVALID_JSON_FIELD_NUMBER: _ClassVar[int]
    INVALID_JSON_KEYS_FIELD_NUMBER: _ClassVar[int]
    INVALID_JSON_SORTS_FIELD_NUMBER: _ClassVar[int]
    WRONG_TYPE_FIELD_NUMBER: _ClassVar[int]
    WRONG_TYPE_KEYS_FIELD_NUMBER: _ClassVar[int]
    WRONG_TYPE_SORTS_FIELD_NUMBER: _ClassVar[int]
    node: str
    region: str
    rows: int
    missing: int
    entries: int
    stale: int
    error: str
    duplicates: int
    invalid_json: int
    invalid_json_keys: _containers.RepeatedScalarFieldContainer[bytes]
    invalid_json_sorts: _containers.RepeatedScalarFieldContainer[bytes]
    wrong_type: int
    wrong_type_keys: _containers.RepeatedScalarFieldContainer[bytes]
    wrong_type_sorts: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, node: _Optional[str] = ..., region: _Optional[str] = ..., rows: _Optional[int] = ..., missing: _Optional[int] = ..., entries: _Optional[int] = ..., stale: _Optional[int] = ..., error: _Optional[str] = ..., duplicates: _Optional[int] = ..., invalid_json: _Optional[int] = ..., invalid_json_keys: _Optional[_Iterable[bytes]] = ..., invalid_json_sorts: _Optional[_Iterable[bytes]] = ..., wrong_type: _Optional[int] = ..., wrong_type_keys: _Optional[_Iterable[bytes]] = ..., wrong_type_sorts: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ScanRow(_message.Message):
    __slots__ = ("key", "sort", "element", "value", "total", "siblings", "etag", "expires_at_ms", "field", "withheld")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    sort: bytes
    element: bytes
    value: bytes
    total: int
    siblings: Siblings
    etag: bytes
    expires_at_ms: int
    field: Field
    withheld: bool
    def __init__(self, key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., element: _Optional[bytes] = ..., value: _Optional[bytes] = ..., total: _Optional[int] = ..., siblings: _Optional[_Union[Siblings, _Mapping]] = ..., etag: _Optional[bytes] = ..., expires_at_ms: _Optional[int] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., withheld: bool = ...) -> None: ...

class BatchGetRequest(_message.Message):
    __slots__ = ("keyspace", "keys", "options")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    keys: _containers.RepeatedCompositeFieldContainer[BatchKey]
    options: RequestOptions
    def __init__(self, keyspace: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[BatchKey, _Mapping]]] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ...) -> None: ...

class BatchKey(_message.Message):
    __slots__ = ("key", "sort", "element", "field")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    sort: bytes
    element: bytes
    field: Field
    def __init__(self, key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., element: _Optional[bytes] = ..., field: _Optional[_Union[Field, _Mapping]] = ...) -> None: ...

class BatchGetReply(_message.Message):
    __slots__ = ("header", "rows")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    rows: _containers.RepeatedCompositeFieldContainer[BatchRow]
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., rows: _Optional[_Iterable[_Union[BatchRow, _Mapping]]] = ...) -> None: ...

class BatchRow(_message.Message):
    __slots__ = ("found", "value", "total", "siblings", "etag", "expires_at_ms", "fence")
    FOUND_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    found: bool
    value: bytes
    total: int
    siblings: Siblings
    etag: bytes
    expires_at_ms: int
    fence: int
    def __init__(self, found: bool = ..., value: _Optional[bytes] = ..., total: _Optional[int] = ..., siblings: _Optional[_Union[Siblings, _Mapping]] = ..., etag: _Optional[bytes] = ..., expires_at_ms: _Optional[int] = ..., fence: _Optional[int] = ...) -> None: ...

class BatchWriteRequest(_message.Message):
    __slots__ = ("keyspace", "items", "options")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    items: _containers.RepeatedCompositeFieldContainer[BatchWriteItem]
    options: RequestOptions
    def __init__(self, keyspace: _Optional[str] = ..., items: _Optional[_Iterable[_Union[BatchWriteItem, _Mapping]]] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ...) -> None: ...

class BatchWriteItem(_message.Message):
    __slots__ = ("key", "sort", "field", "put", "delete", "increment", "add", "remove", "turn", "expect_absent", "expect_etag", "expect_value", "ttl_ms", "context", "request_session", "keep_ttl")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    INCREMENT_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    EXPECT_ABSENT_FIELD_NUMBER: _ClassVar[int]
    EXPECT_ETAG_FIELD_NUMBER: _ClassVar[int]
    EXPECT_VALUE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_SESSION_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    sort: bytes
    field: Field
    put: bytes
    delete: bool
    increment: int
    add: bytes
    remove: bytes
    turn: bool
    expect_absent: bool
    expect_etag: bytes
    expect_value: bytes
    ttl_ms: int
    context: bytes
    request_session: int
    keep_ttl: bool
    def __init__(self, key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., put: _Optional[bytes] = ..., delete: bool = ..., increment: _Optional[int] = ..., add: _Optional[bytes] = ..., remove: _Optional[bytes] = ..., turn: bool = ..., expect_absent: bool = ..., expect_etag: _Optional[bytes] = ..., expect_value: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., context: _Optional[bytes] = ..., request_session: _Optional[int] = ..., keep_ttl: bool = ...) -> None: ...

class BatchWriteReply(_message.Message):
    __slots__ = ("header", "results")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    results: _containers.RepeatedCompositeFieldContainer[BatchWriteResult]
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., results: _Optional[_Iterable[_Union[BatchWriteResult, _Mapping]]] = ...) -> None: ...

class BatchWriteResult(_message.Message):
    __slots__ = ("error", "etag", "total", "fence", "request_session")
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_SESSION_FIELD_NUMBER: _ClassVar[int]
    error: Error
    etag: bytes
    total: int
    fence: int
    request_session: int
    def __init__(self, error: _Optional[_Union[Error, _Mapping]] = ..., etag: _Optional[bytes] = ..., total: _Optional[int] = ..., fence: _Optional[int] = ..., request_session: _Optional[int] = ...) -> None: ...

class TransactRequest(_message.Message):
    __slots__ = ("items", "options", "function")
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    FUNCTION_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[TransactItem]
    options: RequestOptions
    function: FunctionRun
    def __init__(self, items: _Optional[_Iterable[_Union[TransactItem, _Mapping]]] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., function: _Optional[_Union[FunctionRun, _Mapping]] = ...) -> None: ...

class FunctionRun(_message.Message):
    __slots__ = ("id", "earlier_runs", "run_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    EARLIER_RUNS_FIELD_NUMBER: _ClassVar[int]
    RUN_MS_FIELD_NUMBER: _ClassVar[int]
    id: int
    earlier_runs: int
    run_ms: int
    def __init__(self, id: _Optional[int] = ..., earlier_runs: _Optional[int] = ..., run_ms: _Optional[int] = ...) -> None: ...

class TransactItem(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "field", "found", "etag", "value", "at_least", "put", "delete", "add", "ttl_ms", "read", "keep_ttl", "if_expires_at_ms")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    IF_EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    field: Field
    found: bool
    etag: bytes
    value: bytes
    at_least: int
    put: bytes
    delete: bool
    add: int
    ttl_ms: int
    read: bool
    keep_ttl: bool
    if_expires_at_ms: int
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., found: bool = ..., etag: _Optional[bytes] = ..., value: _Optional[bytes] = ..., at_least: _Optional[int] = ..., put: _Optional[bytes] = ..., delete: bool = ..., add: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., read: bool = ..., keep_ttl: bool = ..., if_expires_at_ms: _Optional[int] = ...) -> None: ...

class TransactReply(_message.Message):
    __slots__ = ("header", "rows", "replayed", "written", "transaction_id")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    rows: _containers.RepeatedCompositeFieldContainer[BatchRow]
    replayed: bool
    written: _containers.RepeatedCompositeFieldContainer[BatchRow]
    transaction_id: str
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., rows: _Optional[_Iterable[_Union[BatchRow, _Mapping]]] = ..., replayed: bool = ..., written: _Optional[_Iterable[_Union[BatchRow, _Mapping]]] = ..., transaction_id: _Optional[str] = ...) -> None: ...

class FailedItem(_message.Message):
    __slots__ = ("index", "reason", "current")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    index: int
    reason: str
    current: BatchRow
    def __init__(self, index: _Optional[int] = ..., reason: _Optional[str] = ..., current: _Optional[_Union[BatchRow, _Mapping]] = ...) -> None: ...

class FailedItems(_message.Message):
    __slots__ = ("items",)
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[FailedItem]
    def __init__(self, items: _Optional[_Iterable[_Union[FailedItem, _Mapping]]] = ...) -> None: ...

class MembersRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "page_size", "page_token", "options", "field", "range")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    page_size: int
    page_token: bytes
    options: RequestOptions
    field: Field
    range: Range
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., page_size: _Optional[int] = ..., page_token: _Optional[bytes] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., range: _Optional[_Union[Range, _Mapping]] = ...) -> None: ...

class MembersReply(_message.Message):
    __slots__ = ("header", "elements", "next_page_token", "range_applied", "count")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ELEMENTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    RANGE_APPLIED_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    elements: _containers.RepeatedScalarFieldContainer[bytes]
    next_page_token: bytes
    range_applied: bool
    count: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., elements: _Optional[_Iterable[bytes]] = ..., next_page_token: _Optional[bytes] = ..., range_applied: bool = ..., count: _Optional[int] = ...) -> None: ...

class ChangesRequest(_message.Message):
    __slots__ = ("keyspace", "key", "sort_prefix", "key_prefix", "cursor", "time_ms", "rows", "current_only", "ends", "keys_only", "slice", "slices", "wait_ms", "options", "without_parts", "writers_only", "order_by_key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_PREFIX_FIELD_NUMBER: _ClassVar[int]
    KEY_PREFIX_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_ONLY_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    SLICE_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_PARTS_FIELD_NUMBER: _ClassVar[int]
    WRITERS_ONLY_FIELD_NUMBER: _ClassVar[int]
    ORDER_BY_KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort_prefix: bytes
    key_prefix: bytes
    cursor: str
    time_ms: int
    rows: bool
    current_only: bool
    ends: bool
    keys_only: bool
    slice: int
    slices: int
    wait_ms: int
    options: RequestOptions
    without_parts: bool
    writers_only: bool
    order_by_key: bool
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort_prefix: _Optional[bytes] = ..., key_prefix: _Optional[bytes] = ..., cursor: _Optional[str] = ..., time_ms: _Optional[int] = ..., rows: bool = ..., current_only: bool = ..., ends: bool = ..., keys_only: bool = ..., slice: _Optional[int] = ..., slices: _Optional[int] = ..., wait_ms: _Optional[int] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., without_parts: bool = ..., writers_only: bool = ..., order_by_key: bool = ...) -> None: ...

class ChangesReply(_message.Message):
    __slots__ = ("header", "changes", "cursor", "more", "again", "waits_for", "lost")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    AGAIN_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    cursor: str
    more: bool
    again: bool
    waits_for: _containers.RepeatedScalarFieldContainer[str]
    lost: _containers.RepeatedCompositeFieldContainer[Lost]
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., cursor: _Optional[str] = ..., more: bool = ..., again: bool = ..., waits_for: _Optional[_Iterable[str]] = ..., lost: _Optional[_Iterable[_Union[Lost, _Mapping]]] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("kind", "key", "sort", "element", "field", "value", "total", "siblings", "bundle", "etag", "current", "expires_at_ms", "hlc", "region", "withheld", "transaction_id")
    KIND_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    HLC_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    kind: ChangeKind
    key: bytes
    sort: bytes
    element: bytes
    field: Field
    value: bytes
    total: int
    siblings: Siblings
    bundle: Bundle
    etag: bytes
    current: bool
    expires_at_ms: int
    hlc: int
    region: str
    withheld: bool
    transaction_id: str
    def __init__(self, kind: _Optional[_Union[ChangeKind, str]] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., element: _Optional[bytes] = ..., field: _Optional[_Union[Field, _Mapping]] = ..., value: _Optional[bytes] = ..., total: _Optional[int] = ..., siblings: _Optional[_Union[Siblings, _Mapping]] = ..., bundle: _Optional[_Union[Bundle, _Mapping]] = ..., etag: _Optional[bytes] = ..., current: bool = ..., expires_at_ms: _Optional[int] = ..., hlc: _Optional[int] = ..., region: _Optional[str] = ..., withheld: bool = ..., transaction_id: _Optional[str] = ...) -> None: ...

class Bundle(_message.Message):
    __slots__ = ("registers",)
    REGISTERS_FIELD_NUMBER: _ClassVar[int]
    registers: _containers.RepeatedCompositeFieldContainer[BundleRegister]
    def __init__(self, registers: _Optional[_Iterable[_Union[BundleRegister, _Mapping]]] = ...) -> None: ...

class BundleRegister(_message.Message):
    __slots__ = ("sort", "value")
    SORT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    sort: bytes
    value: bytes
    def __init__(self, sort: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class Lost(_message.Message):
    __slots__ = ("region", "from_ms", "to_ms")
    REGION_FIELD_NUMBER: _ClassVar[int]
    FROM_MS_FIELD_NUMBER: _ClassVar[int]
    TO_MS_FIELD_NUMBER: _ClassVar[int]
    region: str
    from_ms: int
    to_ms: int
    def __init__(self, region: _Optional[str] = ..., from_ms: _Optional[int] = ..., to_ms: _Optional[int] = ...) -> None: ...

class PullRequest(_message.Message):
    __slots__ = ("keyspace", "consumer", "max", "wait_ms", "answer_ms", "options", "pull_id", "max_per_key")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    MAX_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    ANSWER_MS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    PULL_ID_FIELD_NUMBER: _ClassVar[int]
    MAX_PER_KEY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    consumer: str
    max: int
    wait_ms: int
    answer_ms: int
    options: RequestOptions
    pull_id: int
    max_per_key: int
    def __init__(self, keyspace: _Optional[str] = ..., consumer: _Optional[str] = ..., max: _Optional[int] = ..., wait_ms: _Optional[int] = ..., answer_ms: _Optional[int] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., pull_id: _Optional[int] = ..., max_per_key: _Optional[int] = ...) -> None: ...

class PullReply(_message.Message):
    __slots__ = ("header", "deliveries", "generation")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    generation: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ..., generation: _Optional[int] = ...) -> None: ...

class Delivery(_message.Message):
    __slots__ = ("handle", "attempt", "change", "alone")
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    ALONE_FIELD_NUMBER: _ClassVar[int]
    handle: str
    attempt: int
    change: Change
    alone: bool
    def __init__(self, handle: _Optional[str] = ..., attempt: _Optional[int] = ..., change: _Optional[_Union[Change, _Mapping]] = ..., alone: bool = ...) -> None: ...

class AckRequest(_message.Message):
    __slots__ = ("keyspace", "consumer", "done", "failed", "options", "released", "cancel_pull", "extensions")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    CANCEL_PULL_FIELD_NUMBER: _ClassVar[int]
    EXTENSIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    consumer: str
    done: _containers.RepeatedScalarFieldContainer[str]
    failed: _containers.RepeatedCompositeFieldContainer[Failed]
    options: RequestOptions
    released: _containers.RepeatedScalarFieldContainer[str]
    cancel_pull: int
    extensions: _containers.RepeatedCompositeFieldContainer[Extension]
    def __init__(self, keyspace: _Optional[str] = ..., consumer: _Optional[str] = ..., done: _Optional[_Iterable[str]] = ..., failed: _Optional[_Iterable[_Union[Failed, _Mapping]]] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ..., released: _Optional[_Iterable[str]] = ..., cancel_pull: _Optional[int] = ..., extensions: _Optional[_Iterable[_Union[Extension, _Mapping]]] = ...) -> None: ...

class Extension(_message.Message):
    __slots__ = ("handle", "answer_ms")
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    ANSWER_MS_FIELD_NUMBER: _ClassVar[int]
    handle: str
    answer_ms: int
    def __init__(self, handle: _Optional[str] = ..., answer_ms: _Optional[int] = ...) -> None: ...

class Failed(_message.Message):
    __slots__ = ("handle", "after_ms", "why")
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    handle: str
    after_ms: int
    why: str
    def __init__(self, handle: _Optional[str] = ..., after_ms: _Optional[int] = ..., why: _Optional[str] = ...) -> None: ...

class AckReply(_message.Message):
    __slots__ = ("header", "lost", "extended")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    EXTENDED_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    lost: _containers.RepeatedScalarFieldContainer[str]
    extended: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., lost: _Optional[_Iterable[str]] = ..., extended: _Optional[int] = ...) -> None: ...

class DeadLetter(_message.Message):
    __slots__ = ("change", "attempts", "why", "is_cut")
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    IS_CUT_FIELD_NUMBER: _ClassVar[int]
    change: Change
    attempts: int
    why: str
    is_cut: bool
    def __init__(self, change: _Optional[_Union[Change, _Mapping]] = ..., attempts: _Optional[int] = ..., why: _Optional[str] = ..., is_cut: bool = ...) -> None: ...

class ConsumersRequest(_message.Message):
    __slots__ = ("name", "create", "rewind", "retry", "delete", "time_ms", "rows", "options")
    NAME_FIELD_NUMBER: _ClassVar[int]
    CREATE_FIELD_NUMBER: _ClassVar[int]
    REWIND_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    name: str
    create: ConsumerSpec
    rewind: bool
    retry: bool
    delete: bool
    time_ms: int
    rows: bool
    options: RequestOptions
    def __init__(self, name: _Optional[str] = ..., create: _Optional[_Union[ConsumerSpec, _Mapping]] = ..., rewind: bool = ..., retry: bool = ..., delete: bool = ..., time_ms: _Optional[int] = ..., rows: bool = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ...) -> None: ...

class ConsumerSpec(_message.Message):
    __slots__ = ("keyspace", "key_prefix", "without_parts", "current_only", "level", "slices", "tries", "dead_letters", "writers_only")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_PREFIX_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_PARTS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_ONLY_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    TRIES_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    WRITERS_ONLY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key_prefix: bytes
    without_parts: bool
    current_only: bool
    level: Level
    slices: int
    tries: int
    dead_letters: str
    writers_only: bool
    def __init__(self, keyspace: _Optional[str] = ..., key_prefix: _Optional[bytes] = ..., without_parts: bool = ..., current_only: bool = ..., level: _Optional[_Union[Level, str]] = ..., slices: _Optional[int] = ..., tries: _Optional[int] = ..., dead_letters: _Optional[str] = ..., writers_only: bool = ...) -> None: ...

class ConsumersReply(_message.Message):
    __slots__ = ("header", "consumers")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    consumers: _containers.RepeatedCompositeFieldContainer[ConsumerStatus]
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., consumers: _Optional[_Iterable[_Union[ConsumerStatus, _Mapping]]] = ...) -> None: ...

class ConsumerStatus(_message.Message):
    __slots__ = ("name", "spec", "slices", "since_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SPEC_FIELD_NUMBER: _ClassVar[int]
    SLICES_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    spec: ConsumerSpec
    slices: _containers.RepeatedCompositeFieldContainer[ConsumerSlice]
    since_ms: int
    def __init__(self, name: _Optional[str] = ..., spec: _Optional[_Union[ConsumerSpec, _Mapping]] = ..., slices: _Optional[_Iterable[_Union[ConsumerSlice, _Mapping]]] = ..., since_ms: _Optional[int] = ...) -> None: ...

class ConsumerSlice(_message.Message):
    __slots__ = ("node", "lag_ms", "failing", "dead", "trouble", "late")
    NODE_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    FAILING_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    TROUBLE_FIELD_NUMBER: _ClassVar[int]
    LATE_FIELD_NUMBER: _ClassVar[int]
    node: str
    lag_ms: int
    failing: int
    dead: int
    trouble: str
    late: int
    def __init__(self, node: _Optional[str] = ..., lag_ms: _Optional[int] = ..., failing: _Optional[int] = ..., dead: _Optional[int] = ..., trouble: _Optional[str] = ..., late: _Optional[int] = ...) -> None: ...

class OverlapRequest(_message.Message):
    __slots__ = ("keyspace", "key", "other_key", "at_least", "options")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    OTHER_KEY_FIELD_NUMBER: _ClassVar[int]
    AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    OPTIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    other_key: bytes
    at_least: int
    options: RequestOptions
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., other_key: _Optional[bytes] = ..., at_least: _Optional[int] = ..., options: _Optional[_Union[RequestOptions, _Mapping]] = ...) -> None: ...

class OverlapReply(_message.Message):
    __slots__ = ("header", "common")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    COMMON_FIELD_NUMBER: _ClassVar[int]
    header: ReplyHeader
    common: int
    def __init__(self, header: _Optional[_Union[ReplyHeader, _Mapping]] = ..., common: _Optional[int] = ...) -> None: ...

class PipeRequest(_message.Message):
    __slots__ = ("id", "get", "put", "delete", "compare_and_set", "update", "scan", "batch_get", "members", "changes", "pull", "ack", "consumers", "overlap", "atomic", "clear", "transact", "query_index", "indexes", "batch_write", "touch", "cancel", "ping")
    ID_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    COMPARE_AND_SET_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    BATCH_GET_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    PULL_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    ATOMIC_FIELD_NUMBER: _ClassVar[int]
    CLEAR_FIELD_NUMBER: _ClassVar[int]
    TRANSACT_FIELD_NUMBER: _ClassVar[int]
    QUERY_INDEX_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    BATCH_WRITE_FIELD_NUMBER: _ClassVar[int]
    TOUCH_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    id: int
    get: GetRequest
    put: PutRequest
    delete: DeleteRequest
    compare_and_set: CompareAndSetRequest
    update: UpdateRequest
    scan: ScanRequest
    batch_get: BatchGetRequest
    members: MembersRequest
    changes: ChangesRequest
    pull: PullRequest
    ack: AckRequest
    consumers: ConsumersRequest
    overlap: OverlapRequest
    atomic: AtomicRequest
    clear: ClearRequest
    transact: TransactRequest
    query_index: QueryIndexRequest
    indexes: IndexesRequest
    batch_write: BatchWriteRequest
    touch: TouchRequest
    cancel: bool
    ping: bool
    def __init__(self, id: _Optional[int] = ..., get: _Optional[_Union[GetRequest, _Mapping]] = ..., put: _Optional[_Union[PutRequest, _Mapping]] = ..., delete: _Optional[_Union[DeleteRequest, _Mapping]] = ..., compare_and_set: _Optional[_Union[CompareAndSetRequest, _Mapping]] = ..., update: _Optional[_Union[UpdateRequest, _Mapping]] = ..., scan: _Optional[_Union[ScanRequest, _Mapping]] = ..., batch_get: _Optional[_Union[BatchGetRequest, _Mapping]] = ..., members: _Optional[_Union[MembersRequest, _Mapping]] = ..., changes: _Optional[_Union[ChangesRequest, _Mapping]] = ..., pull: _Optional[_Union[PullRequest, _Mapping]] = ..., ack: _Optional[_Union[AckRequest, _Mapping]] = ..., consumers: _Optional[_Union[ConsumersRequest, _Mapping]] = ..., overlap: _Optional[_Union[OverlapRequest, _Mapping]] = ..., atomic: _Optional[_Union[AtomicRequest, _Mapping]] = ..., clear: _Optional[_Union[ClearRequest, _Mapping]] = ..., transact: _Optional[_Union[TransactRequest, _Mapping]] = ..., query_index: _Optional[_Union[QueryIndexRequest, _Mapping]] = ..., indexes: _Optional[_Union[IndexesRequest, _Mapping]] = ..., batch_write: _Optional[_Union[BatchWriteRequest, _Mapping]] = ..., touch: _Optional[_Union[TouchRequest, _Mapping]] = ..., cancel: bool = ..., ping: bool = ...) -> None: ...

class PipeReply(_message.Message):
    __slots__ = ("id", "hello", "error", "get", "put", "delete", "compare_and_set", "update", "scan", "batch_get", "members", "changes", "pull", "ack", "consumers", "overlap", "atomic", "clear", "transact", "query_index", "indexes", "batch_write", "touch")
    ID_FIELD_NUMBER: _ClassVar[int]
    HELLO_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    COMPARE_AND_SET_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    BATCH_GET_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    PULL_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    ATOMIC_FIELD_NUMBER: _ClassVar[int]
    CLEAR_FIELD_NUMBER: _ClassVar[int]
    TRANSACT_FIELD_NUMBER: _ClassVar[int]
    QUERY_INDEX_FIELD_NUMBER: _ClassVar[int]
    INDEXES_FIELD_NUMBER: _ClassVar[int]
    BATCH_WRITE_FIELD_NUMBER: _ClassVar[int]
    TOUCH_FIELD_NUMBER: _ClassVar[int]
    id: int
    hello: Hello
    error: Error
    get: GetReply
    put: PutReply
    delete: DeleteReply
    compare_and_set: CompareAndSetReply
    update: UpdateReply
    scan: ScanReply
    batch_get: BatchGetReply
    members: MembersReply
    changes: ChangesReply
    pull: PullReply
    ack: AckReply
    consumers: ConsumersReply
    overlap: OverlapReply
    atomic: AtomicReply
    clear: ClearReply
    transact: TransactReply
    query_index: QueryIndexReply
    indexes: IndexesReply
    batch_write: BatchWriteReply
    touch: TouchReply
    def __init__(self, id: _Optional[int] = ..., hello: _Optional[_Union[Hello, _Mapping]] = ..., error: _Optional[_Union[Error, _Mapping]] = ..., get: _Optional[_Union[GetReply, _Mapping]] = ..., put: _Optional[_Union[PutReply, _Mapping]] = ..., delete: _Optional[_Union[DeleteReply, _Mapping]] = ..., compare_and_set: _Optional[_Union[CompareAndSetReply, _Mapping]] = ..., update: _Optional[_Union[UpdateReply, _Mapping]] = ..., scan: _Optional[_Union[ScanReply, _Mapping]] = ..., batch_get: _Optional[_Union[BatchGetReply, _Mapping]] = ..., members: _Optional[_Union[MembersReply, _Mapping]] = ..., changes: _Optional[_Union[ChangesReply, _Mapping]] = ..., pull: _Optional[_Union[PullReply, _Mapping]] = ..., ack: _Optional[_Union[AckReply, _Mapping]] = ..., consumers: _Optional[_Union[ConsumersReply, _Mapping]] = ..., overlap: _Optional[_Union[OverlapReply, _Mapping]] = ..., atomic: _Optional[_Union[AtomicReply, _Mapping]] = ..., clear: _Optional[_Union[ClearReply, _Mapping]] = ..., transact: _Optional[_Union[TransactReply, _Mapping]] = ..., query_index: _Optional[_Union[QueryIndexReply, _Mapping]] = ..., indexes: _Optional[_Union[IndexesReply, _Mapping]] = ..., batch_write: _Optional[_Union[BatchWriteReply, _Mapping]] = ..., touch: _Optional[_Union[TouchReply, _Mapping]] = ...) -> None: ...

class Hello(_message.Message):
    __slots__ = ("cluster_id", "node", "region", "epoch", "server_hlc", "version", "in_flight_max", "homes", "waiting_max", "supports_cancel", "time_lead_ms", "supports_keep_ttl", "predecessors")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SERVER_HLC_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    IN_FLIGHT_MAX_FIELD_NUMBER: _ClassVar[int]
    HOMES_FIELD_NUMBER: _ClassVar[int]
    WAITING_MAX_FIELD_NUMBER: _ClassVar[int]
    SUPPORTS_CANCEL_FIELD_NUMBER: _ClassVar[int]
    TIME_LEAD_MS_FIELD_NUMBER: _ClassVar[int]
    SUPPORTS_KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    PREDECESSORS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node: str
    region: str
    epoch: int
    server_hlc: int
    version: str
    in_flight_max: int
    homes: _containers.RepeatedCompositeFieldContainer[Home]
    waiting_max: int
    supports_cancel: bool
    time_lead_ms: int
    supports_keep_ttl: bool
    predecessors: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster_id: _Optional[str] = ..., node: _Optional[str] = ..., region: _Optional[str] = ..., epoch: _Optional[int] = ..., server_hlc: _Optional[int] = ..., version: _Optional[str] = ..., in_flight_max: _Optional[int] = ..., homes: _Optional[_Iterable[_Union[Home, _Mapping]]] = ..., waiting_max: _Optional[int] = ..., supports_cancel: bool = ..., time_lead_ms: _Optional[int] = ..., supports_keep_ttl: bool = ..., predecessors: _Optional[_Iterable[str]] = ...) -> None: ...

class Home(_message.Message):
    __slots__ = ("keyspace", "prefix", "regions")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    prefix: bytes
    regions: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, keyspace: _Optional[str] = ..., prefix: _Optional[bytes] = ..., regions: _Optional[_Iterable[str]] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("code", "reason", "applied", "message", "etag", "retry_after_ms", "session_token", "field", "server_hlc", "regions", "current", "failed_items", "restored_to_ms")
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    SESSION_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    SERVER_HLC_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    FAILED_ITEMS_FIELD_NUMBER: _ClassVar[int]
    RESTORED_TO_MS_FIELD_NUMBER: _ClassVar[int]
    code: int
    reason: str
    applied: Applied
    message: str
    etag: bytes
    retry_after_ms: int
    session_token: bytes
    field: str
    server_hlc: int
    regions: _containers.RepeatedScalarFieldContainer[str]
    current: BatchRow
    failed_items: _containers.RepeatedCompositeFieldContainer[FailedItem]
    restored_to_ms: int
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[str] = ..., applied: _Optional[_Union[Applied, str]] = ..., message: _Optional[str] = ..., etag: _Optional[bytes] = ..., retry_after_ms: _Optional[int] = ..., session_token: _Optional[bytes] = ..., field: _Optional[str] = ..., server_hlc: _Optional[int] = ..., regions: _Optional[_Iterable[str]] = ..., current: _Optional[_Union[BatchRow, _Mapping]] = ..., failed_items: _Optional[_Iterable[_Union[FailedItem, _Mapping]]] = ..., restored_to_ms: _Optional[int] = ...) -> None: ...
