# mypy: ignore-errors
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Standing(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STANDING_UNSPECIFIED: _ClassVar[Standing]
    STANDING_ASKING: _ClassVar[Standing]
    STANDING_VOTING: _ClassVar[Standing]
    STANDING_LOST: _ClassVar[Standing]

class LinkState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LINK_STATE_UNSPECIFIED: _ClassVar[LinkState]
    LINK_STATE_CUT: _ClassVar[LinkState]
    LINK_STATE_HEALED: _ClassVar[LinkState]

class LinkDirection(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LINK_DIRECTION_UNSPECIFIED: _ClassVar[LinkDirection]
    LINK_DIRECTION_INBOUND: _ClassVar[LinkDirection]
    LINK_DIRECTION_OUTBOUND: _ClassVar[LinkDirection]

class Decider(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DECIDER_UNSPECIFIED: _ClassVar[Decider]
    DECIDER_STRONG_VERSION: _ClassVar[Decider]
    DECIDER_CLOCK: _ClassVar[Decider]
    DECIDER_TIE: _ClassVar[Decider]

class RepairStart(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REPAIR_START_UNSPECIFIED: _ClassVar[RepairStart]
    REPAIR_START_MEND: _ClassVar[RepairStart]
    REPAIR_START_COMPARE: _ClassVar[RepairStart]

class UndoOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    UNDO_OUTCOME_UNSPECIFIED: _ClassVar[UndoOutcome]
    UNDO_OUTCOME_PUT_BACK: _ClassVar[UndoOutcome]
    UNDO_OUTCOME_REMOVED: _ClassVar[UndoOutcome]
    UNDO_OUTCOME_UNCHANGED: _ClassVar[UndoOutcome]
    UNDO_OUTCOME_WRITTEN_LATER: _ClassVar[UndoOutcome]
    UNDO_OUTCOME_ERASED: _ClassVar[UndoOutcome]
    UNDO_OUTCOME_IRREVERSIBLE: _ClassVar[UndoOutcome]
    UNDO_OUTCOME_DEFERRED: _ClassVar[UndoOutcome]
STANDING_UNSPECIFIED: Standing
STANDING_ASKING: Standing
STANDING_VOTING: Standing
STANDING_LOST: Standing
LINK_STATE_UNSPECIFIED: LinkState
LINK_STATE_CUT: LinkState
LINK_STATE_HEALED: LinkState
LINK_DIRECTION_UNSPECIFIED: LinkDirection
LINK_DIRECTION_INBOUND: LinkDirection
LINK_DIRECTION_OUTBOUND: LinkDirection
DECIDER_UNSPECIFIED: Decider
DECIDER_STRONG_VERSION: Decider
DECIDER_CLOCK: Decider
DECIDER_TIE: Decider
REPAIR_START_UNSPECIFIED: RepairStart
REPAIR_START_MEND: RepairStart
REPAIR_START_COMPARE: RepairStart
UNDO_OUTCOME_UNSPECIFIED: UndoOutcome
UNDO_OUTCOME_PUT_BACK: UndoOutcome
UNDO_OUTCOME_REMOVED: UndoOutcome
UNDO_OUTCOME_UNCHANGED: UndoOutcome
UNDO_OUTCOME_WRITTEN_LATER: UndoOutcome
UNDO_OUTCOME_ERASED: UndoOutcome
UNDO_OUTCOME_IRREVERSIBLE: UndoOutcome
UNDO_OUTCOME_DEFERRED: UndoOutcome

class ChangeKeyspacesRequest(_message.Message):
    __slots__ = ("create", "drop", "purge", "set_ttl")
    CREATE_FIELD_NUMBER: _ClassVar[int]
    DROP_FIELD_NUMBER: _ClassVar[int]
    PURGE_FIELD_NUMBER: _ClassVar[int]
    SET_TTL_FIELD_NUMBER: _ClassVar[int]
    create: _containers.RepeatedCompositeFieldContainer[KeyspaceDefinition]
    drop: _containers.RepeatedScalarFieldContainer[str]
    purge: _containers.RepeatedScalarFieldContainer[str]
    set_ttl: _containers.RepeatedCompositeFieldContainer[KeyspaceTtl]
    def __init__(self, create: _Optional[_Iterable[_Union[KeyspaceDefinition, _Mapping]]] = ..., drop: _Optional[_Iterable[str]] = ..., purge: _Optional[_Iterable[str]] = ..., set_ttl: _Optional[_Iterable[_Union[KeyspaceTtl, _Mapping]]] = ...) -> None: ...

class KeyspaceDefinition(_message.Message):
    __slots__ = ("name", "type", "ttl_ms", "default_level", "mixing", "quorum", "regions", "replicas", "shards")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    MIXING_FIELD_NUMBER: _ClassVar[int]
    QUORUM_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    ttl_ms: int
    default_level: str
    mixing: str
    quorum: str
    regions: _containers.RepeatedScalarFieldContainer[str]
    replicas: int
    shards: int
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., default_level: _Optional[str] = ..., mixing: _Optional[str] = ..., quorum: _Optional[str] = ..., regions: _Optional[_Iterable[str]] = ..., replicas: _Optional[int] = ..., shards: _Optional[int] = ...) -> None: ...

class KeyspaceTtl(_message.Message):
    __slots__ = ("name", "ttl_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    ttl_ms: int
    def __init__(self, name: _Optional[str] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class ChangeKeyspacesReply(_message.Message):
    __slots__ = ("epoch",)
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    def __init__(self, epoch: _Optional[int] = ...) -> None: ...

class ConfirmTimeRequest(_message.Message):
    __slots__ = ("calendar_time_ms",)
    CALENDAR_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    calendar_time_ms: int
    def __init__(self, calendar_time_ms: _Optional[int] = ...) -> None: ...

class ConfirmTimeReply(_message.Message):
    __slots__ = ("advanced_ms",)
    ADVANCED_MS_FIELD_NUMBER: _ClassVar[int]
    advanced_ms: int
    def __init__(self, advanced_ms: _Optional[int] = ...) -> None: ...

class CompactRequest(_message.Message):
    __slots__ = ("start",)
    START_FIELD_NUMBER: _ClassVar[int]
    start: bool
    def __init__(self, start: bool = ...) -> None: ...

class CompactReply(_message.Message):
    __slots__ = ("node", "running", "before_bytes", "after_bytes", "error")
    NODE_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    BEFORE_BYTES_FIELD_NUMBER: _ClassVar[int]
    AFTER_BYTES_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    node: str
    running: bool
    before_bytes: int
    after_bytes: int
    error: str
    def __init__(self, node: _Optional[str] = ..., running: bool = ..., before_bytes: _Optional[int] = ..., after_bytes: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class HotKeysRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class HotKeysReply(_message.Message):
    __slots__ = ("keys",)
    KEYS_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[HotKey]
    def __init__(self, keys: _Optional[_Iterable[_Union[HotKey, _Mapping]]] = ...) -> None: ...

class HotKey(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "per_second")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    per_second: float
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., per_second: _Optional[float] = ...) -> None: ...

class DrainRequest(_message.Message):
    __slots__ = ("resume",)
    RESUME_FIELD_NUMBER: _ClassVar[int]
    resume: bool
    def __init__(self, resume: bool = ...) -> None: ...

class DrainReply(_message.Message):
    __slots__ = ("open_requests",)
    OPEN_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    open_requests: int
    def __init__(self, open_requests: _Optional[int] = ...) -> None: ...

class SetDefaultLevelRequest(_message.Message):
    __slots__ = ("keyspace", "level", "if_version")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    IF_VERSION_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    level: str
    if_version: int
    def __init__(self, keyspace: _Optional[str] = ..., level: _Optional[str] = ..., if_version: _Optional[int] = ...) -> None: ...

class SetDefaultLevelReply(_message.Message):
    __slots__ = ("version",)
    VERSION_FIELD_NUMBER: _ClassVar[int]
    version: int
    def __init__(self, version: _Optional[int] = ...) -> None: ...

class EvictRegionRequest(_message.Message):
    __slots__ = ("region",)
    REGION_FIELD_NUMBER: _ClassVar[int]
    region: str
    def __init__(self, region: _Optional[str] = ...) -> None: ...

class EvictRegionReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusReply(_message.Message):
    __slots__ = ("cluster_id", "node", "region", "epoch", "version", "uptime_ms", "standing", "levels", "open_requests", "peers", "start", "server_hlc", "writable", "strong_available", "store_sequence", "shards", "entries_applied", "entries_uncommitted", "sessions_waiting", "unsettled", "damage", "disk_trouble", "incarnation", "keyspaces", "shards_refilling", "awaiting", "drained", "trips", "clock_trouble", "certs_trouble", "witness", "configuration_version", "removed", "move_stage", "joining", "leaving", "lost_keyspaces", "node_numbers_trouble", "zone", "healed", "hub_warnings", "hub_failures", "stuck_keyspaces", "time_lead_ms", "calendar_time_ms", "time_jump_adopted_in_ms", "time_trouble", "index_warnings", "table_warnings", "restore_warnings", "waits_to_join", "stored_format", "default_warnings", "link_warnings", "link_notes", "slow_sync_ms")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    STANDING_FIELD_NUMBER: _ClassVar[int]
    LEVELS_FIELD_NUMBER: _ClassVar[int]
    OPEN_REQUESTS_FIELD_NUMBER: _ClassVar[int]
    PEERS_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    SERVER_HLC_FIELD_NUMBER: _ClassVar[int]
    WRITABLE_FIELD_NUMBER: _ClassVar[int]
    STRONG_AVAILABLE_FIELD_NUMBER: _ClassVar[int]
    STORE_SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_APPLIED_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_UNCOMMITTED_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_WAITING_FIELD_NUMBER: _ClassVar[int]
    UNSETTLED_FIELD_NUMBER: _ClassVar[int]
    DAMAGE_FIELD_NUMBER: _ClassVar[int]
    DISK_TROUBLE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    SHARDS_REFILLING_FIELD_NUMBER: _ClassVar[int]
    AWAITING_FIELD_NUMBER: _ClassVar[int]
    DRAINED_FIELD_NUMBER: _ClassVar[int]
    TRIPS_FIELD_NUMBER: _ClassVar[int]
    CLOCK_TROUBLE_FIELD_NUMBER: _ClassVar[int]
    CERTS_TROUBLE_FIELD_NUMBER: _ClassVar[int]
    WITNESS_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_VERSION_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    MOVE_STAGE_FIELD_NUMBER: _ClassVar[int]
    JOINING_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    LOST_KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    NODE_NUMBERS_TROUBLE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    HEALED_FIELD_NUMBER: _ClassVar[int]
    HUB_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    HUB_FAILURES_FIELD_NUMBER: _ClassVar[int]
    STUCK_KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    TIME_LEAD_MS_FIELD_NUMBER: _ClassVar[int]
    CALENDAR_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    TIME_JUMP_ADOPTED_IN_MS_FIELD_NUMBER: _ClassVar[int]
    TIME_TROUBLE_FIELD_NUMBER: _ClassVar[int]
    INDEX_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    TABLE_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    RESTORE_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    WAITS_TO_JOIN_FIELD_NUMBER: _ClassVar[int]
    STORED_FORMAT_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    LINK_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    LINK_NOTES_FIELD_NUMBER: _ClassVar[int]
    SLOW_SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node: str
    region: str
    epoch: int
    version: str
    uptime_ms: int
    standing: Standing
    levels: _containers.RepeatedScalarFieldContainer[str]
    open_requests: int
    peers: _containers.RepeatedCompositeFieldContainer[PeerStatus]
    start: int
    server_hlc: int
    writable: bool
    strong_available: bool
    store_sequence: int
    shards: int
    entries_applied: int
    entries_uncommitted: int
    sessions_waiting: int
    unsettled: int
    damage: str
    disk_trouble: str
    incarnation: int
    keyspaces: _containers.RepeatedCompositeFieldContainer[KeyspaceStatus]
    shards_refilling: int
    awaiting: str
    drained: bool
    trips: _containers.RepeatedCompositeFieldContainer[RegionTrip]
    clock_trouble: str
    certs_trouble: str
    witness: bool
    configuration_version: int
    removed: bool
    move_stage: str
    joining: _containers.RepeatedScalarFieldContainer[str]
    leaving: _containers.RepeatedScalarFieldContainer[str]
    lost_keyspaces: _containers.RepeatedCompositeFieldContainer[LostKeyspace]
    node_numbers_trouble: str
    zone: str
    healed: str
    hub_warnings: _containers.RepeatedScalarFieldContainer[str]
    hub_failures: _containers.RepeatedScalarFieldContainer[str]
    stuck_keyspaces: _containers.RepeatedScalarFieldContainer[str]
    time_lead_ms: int
    calendar_time_ms: int
    time_jump_adopted_in_ms: int
    time_trouble: str
    index_warnings: _containers.RepeatedScalarFieldContainer[str]
    table_warnings: _containers.RepeatedScalarFieldContainer[str]
    restore_warnings: _containers.RepeatedScalarFieldContainer[str]
    waits_to_join: bool
    stored_format: int
    default_warnings: _containers.RepeatedScalarFieldContainer[str]
    link_warnings: _containers.RepeatedScalarFieldContainer[str]
    link_notes: _containers.RepeatedScalarFieldContainer[str]
    slow_sync_ms: int
    def __init__(self, cluster_id: _Optional[str] = ..., node: _Optional[str] = ..., region: _Optional[str] = ..., epoch: _Optional[int] = ..., version: _Optional[str] = ..., uptime_ms: _Optional[int] = ..., standing: _Optional[_Union[Standing, str]] = ..., levels: _Optional[_Iterable[str]] = ..., open_requests: _Optional[int] = ..., peers: _Optional[_Iterable[_Union[PeerStatus, _Mapping]]] = ..., start: _Optional[int] = ..., server_hlc: _Optional[int] = ..., writable: bool = ..., strong_available: bool = ..., store_sequence: _Optional[int] = ..., shards: _Optional[int] = ..., entries_applied: _Optional[int] = ..., entries_uncommitted: _Optional[int] = ..., sessions_waiting: _Optional[int] = ..., unsettled: _Optional[int] = ..., damage: _Optional[str] = ..., disk_trouble: _Optional[str] = ..., incarnation: _Optional[int] = ..., keyspaces: _Optional[_Iterable[_Union[KeyspaceStatus, _Mapping]]] = ..., shards_refilling: _Optional[int] = ..., awaiting: _Optional[str] = ..., drained: bool = ..., trips: _Optional[_Iterable[_Union[RegionTrip, _Mapping]]] = ..., clock_trouble: _Optional[str] = ..., certs_trouble: _Optional[str] = ..., witness: bool = ..., configuration_version: _Optional[int] = ..., removed: bool = ..., move_stage: _Optional[str] = ..., joining: _Optional[_Iterable[str]] = ..., leaving: _Optional[_Iterable[str]] = ..., lost_keyspaces: _Optional[_Iterable[_Union[LostKeyspace, _Mapping]]] = ..., node_numbers_trouble: _Optional[str] = ..., zone: _Optional[str] = ..., healed: _Optional[str] = ..., hub_warnings: _Optional[_Iterable[str]] = ..., hub_failures: _Optional[_Iterable[str]] = ..., stuck_keyspaces: _Optional[_Iterable[str]] = ..., time_lead_ms: _Optional[int] = ..., calendar_time_ms: _Optional[int] = ..., time_jump_adopted_in_ms: _Optional[int] = ..., time_trouble: _Optional[str] = ..., index_warnings: _Optional[_Iterable[str]] = ..., table_warnings: _Optional[_Iterable[str]] = ..., restore_warnings: _Optional[_Iterable[str]] = ..., waits_to_join: bool = ..., stored_format: _Optional[int] = ..., default_warnings: _Optional[_Iterable[str]] = ..., link_warnings: _Optional[_Iterable[str]] = ..., link_notes: _Optional[_Iterable[str]] = ..., slow_sync_ms: _Optional[int] = ...) -> None: ...

class LostKeyspace(_message.Message):
    __slots__ = ("keyspace", "shards", "message")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    shards: int
    message: str
    def __init__(self, keyspace: _Optional[str] = ..., shards: _Optional[int] = ..., message: _Optional[str] = ...) -> None: ...

class RegionTrip(_message.Message):
    __slots__ = ("to", "rtt_us")
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    RTT_US_FIELD_NUMBER: _ClassVar[int]
    to: str
    rtt_us: int
    def __init__(self, to: _Optional[str] = ..., rtt_us: _Optional[int] = ..., **kwargs) -> None: ...

class KeyspaceStatus(_message.Message):
    __slots__ = ("keyspace", "shards", "voting_regions", "regions", "replicas", "quorum")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    VOTING_REGIONS_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    QUORUM_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    shards: int
    voting_regions: _containers.RepeatedScalarFieldContainer[str]
    regions: _containers.RepeatedScalarFieldContainer[str]
    replicas: int
    quorum: KeyspaceQuorum
    def __init__(self, keyspace: _Optional[str] = ..., shards: _Optional[int] = ..., voting_regions: _Optional[_Iterable[str]] = ..., regions: _Optional[_Iterable[str]] = ..., replicas: _Optional[int] = ..., quorum: _Optional[_Union[KeyspaceQuorum, _Mapping]] = ...) -> None: ...

class KeyspaceQuorum(_message.Message):
    __slots__ = ("regions", "regions_up")
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    REGIONS_UP_FIELD_NUMBER: _ClassVar[int]
    regions: int
    regions_up: int
    def __init__(self, regions: _Optional[int] = ..., regions_up: _Optional[int] = ...) -> None: ...

class PeerStatus(_message.Message):
    __slots__ = ("node", "region", "reachable", "votes", "lost", "clock_disputed", "rtt_us", "staleness_ms", "shards_behind", "evicted", "zone")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    VOTES_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    CLOCK_DISPUTED_FIELD_NUMBER: _ClassVar[int]
    RTT_US_FIELD_NUMBER: _ClassVar[int]
    STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_BEHIND_FIELD_NUMBER: _ClassVar[int]
    EVICTED_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    node: str
    region: str
    reachable: bool
    votes: bool
    lost: bool
    clock_disputed: bool
    rtt_us: int
    staleness_ms: int
    shards_behind: int
    evicted: bool
    zone: str
    def __init__(self, node: _Optional[str] = ..., region: _Optional[str] = ..., reachable: bool = ..., votes: bool = ..., lost: bool = ..., clock_disputed: bool = ..., rtt_us: _Optional[int] = ..., staleness_ms: _Optional[int] = ..., shards_behind: _Optional[int] = ..., evicted: bool = ..., zone: _Optional[str] = ...) -> None: ...

class MetricsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MetricsReply(_message.Message):
    __slots__ = ("text",)
    TEXT_FIELD_NUMBER: _ClassVar[int]
    text: str
    def __init__(self, text: _Optional[str] = ...) -> None: ...

class TopologyRequest(_message.Message):
    __slots__ = ("history",)
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    history: bool
    def __init__(self, history: bool = ...) -> None: ...

class TopologyReply(_message.Message):
    __slots__ = ("cluster_id", "epoch", "digest", "regions", "keyspaces", "default_levels_version", "configuration_version", "may_apply", "moving", "dropped", "joining", "absent", "store_bytes", "table_keyspaces", "history")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVELS_VERSION_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_VERSION_FIELD_NUMBER: _ClassVar[int]
    MAY_APPLY_FIELD_NUMBER: _ClassVar[int]
    MOVING_FIELD_NUMBER: _ClassVar[int]
    DROPPED_FIELD_NUMBER: _ClassVar[int]
    JOINING_FIELD_NUMBER: _ClassVar[int]
    ABSENT_FIELD_NUMBER: _ClassVar[int]
    STORE_BYTES_FIELD_NUMBER: _ClassVar[int]
    TABLE_KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    epoch: int
    digest: str
    regions: _containers.RepeatedCompositeFieldContainer[RegionInfo]
    keyspaces: _containers.RepeatedCompositeFieldContainer[KeyspaceInfo]
    default_levels_version: int
    configuration_version: int
    may_apply: bool
    moving: TopologyMove
    dropped: _containers.RepeatedCompositeFieldContainer[DroppedKeyspace]
    joining: _containers.RepeatedCompositeFieldContainer[RegionInfo]
    absent: _containers.RepeatedScalarFieldContainer[str]
    store_bytes: int
    table_keyspaces: _containers.RepeatedScalarFieldContainer[str]
    history: str
    def __init__(self, cluster_id: _Optional[str] = ..., epoch: _Optional[int] = ..., digest: _Optional[str] = ..., regions: _Optional[_Iterable[_Union[RegionInfo, _Mapping]]] = ..., keyspaces: _Optional[_Iterable[_Union[KeyspaceInfo, _Mapping]]] = ..., default_levels_version: _Optional[int] = ..., configuration_version: _Optional[int] = ..., may_apply: bool = ..., moving: _Optional[_Union[TopologyMove, _Mapping]] = ..., dropped: _Optional[_Iterable[_Union[DroppedKeyspace, _Mapping]]] = ..., joining: _Optional[_Iterable[_Union[RegionInfo, _Mapping]]] = ..., absent: _Optional[_Iterable[str]] = ..., store_bytes: _Optional[int] = ..., table_keyspaces: _Optional[_Iterable[str]] = ..., history: _Optional[str] = ...) -> None: ...

class DroppedKeyspace(_message.Message):
    __slots__ = ("name", "kept_until_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEPT_UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    kept_until_ms: int
    def __init__(self, name: _Optional[str] = ..., kept_until_ms: _Optional[int] = ...) -> None: ...

class TopologyMove(_message.Message):
    __slots__ = ("stage", "awaited", "shards_left", "leaving", "given_up", "max_rate", "bytes_copied")
    STAGE_FIELD_NUMBER: _ClassVar[int]
    AWAITED_FIELD_NUMBER: _ClassVar[int]
    SHARDS_LEFT_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    GIVEN_UP_FIELD_NUMBER: _ClassVar[int]
    MAX_RATE_FIELD_NUMBER: _ClassVar[int]
    BYTES_COPIED_FIELD_NUMBER: _ClassVar[int]
    stage: str
    awaited: _containers.RepeatedScalarFieldContainer[str]
    shards_left: int
    leaving: _containers.RepeatedScalarFieldContainer[str]
    given_up: _containers.RepeatedScalarFieldContainer[str]
    max_rate: int
    bytes_copied: int
    def __init__(self, stage: _Optional[str] = ..., awaited: _Optional[_Iterable[str]] = ..., shards_left: _Optional[int] = ..., leaving: _Optional[_Iterable[str]] = ..., given_up: _Optional[_Iterable[str]] = ..., max_rate: _Optional[int] = ..., bytes_copied: _Optional[int] = ...) -> None: ...

class RegionInfo(_message.Message):
    __slots__ = ("name", "nodes", "witness")
    NAME_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    WITNESS_FIELD_NUMBER: _ClassVar[int]
    name: str
    nodes: _containers.RepeatedCompositeFieldContainer[NodeInfo]
    witness: bool
    def __init__(self, name: _Optional[str] = ..., nodes: _Optional[_Iterable[_Union[NodeInfo, _Mapping]]] = ..., witness: bool = ...) -> None: ...

class NodeInfo(_message.Message):
    __slots__ = ("name", "peer_address", "client_address", "zone")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    name: str
    peer_address: str
    client_address: str
    zone: str
    def __init__(self, name: _Optional[str] = ..., peer_address: _Optional[str] = ..., client_address: _Optional[str] = ..., zone: _Optional[str] = ...) -> None: ...

class KeyspaceInfo(_message.Message):
    __slots__ = ("name", "type", "regions", "replicas", "shards", "default_level", "mixing", "ttl_ms", "topology_level", "restricted", "part_of", "prefix", "encrypted_by", "read_only", "regional", "restore", "number", "omits_level", "omits_replicas")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_LEVEL_FIELD_NUMBER: _ClassVar[int]
    MIXING_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    TOPOLOGY_LEVEL_FIELD_NUMBER: _ClassVar[int]
    RESTRICTED_FIELD_NUMBER: _ClassVar[int]
    PART_OF_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    ENCRYPTED_BY_FIELD_NUMBER: _ClassVar[int]
    READ_ONLY_FIELD_NUMBER: _ClassVar[int]
    REGIONAL_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    OMITS_LEVEL_FIELD_NUMBER: _ClassVar[int]
    OMITS_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    name: str
    type: str
    regions: _containers.RepeatedScalarFieldContainer[str]
    replicas: int
    shards: int
    default_level: str
    mixing: str
    ttl_ms: int
    topology_level: str
    restricted: bool
    part_of: str
    prefix: str
    encrypted_by: str
    read_only: _containers.RepeatedScalarFieldContainer[str]
    regional: bool
    restore: KeyspaceRestore
    number: int
    omits_level: bool
    omits_replicas: bool
    def __init__(self, name: _Optional[str] = ..., type: _Optional[str] = ..., regions: _Optional[_Iterable[str]] = ..., replicas: _Optional[int] = ..., shards: _Optional[int] = ..., default_level: _Optional[str] = ..., mixing: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., topology_level: _Optional[str] = ..., restricted: bool = ..., part_of: _Optional[str] = ..., prefix: _Optional[str] = ..., encrypted_by: _Optional[str] = ..., read_only: _Optional[_Iterable[str]] = ..., regional: bool = ..., restore: _Optional[_Union[KeyspaceRestore, _Mapping]] = ..., number: _Optional[int] = ..., omits_level: bool = ..., omits_replicas: bool = ...) -> None: ...

class KeyspaceRestore(_message.Message):
    __slots__ = ("id", "cluster", "keyspace", "to_ms", "finished_ms", "earlier", "is_merge")
    ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    TO_MS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_MS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    IS_MERGE_FIELD_NUMBER: _ClassVar[int]
    id: int
    cluster: str
    keyspace: str
    to_ms: int
    finished_ms: int
    earlier: _containers.RepeatedCompositeFieldContainer[EarlierRestore]
    is_merge: bool
    def __init__(self, id: _Optional[int] = ..., cluster: _Optional[str] = ..., keyspace: _Optional[str] = ..., to_ms: _Optional[int] = ..., finished_ms: _Optional[int] = ..., earlier: _Optional[_Iterable[_Union[EarlierRestore, _Mapping]]] = ..., is_merge: bool = ...) -> None: ...

class EarlierRestore(_message.Message):
    __slots__ = ("cluster", "keyspace", "to_ms", "finished_ms")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    TO_MS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_MS_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    keyspace: str
    to_ms: int
    finished_ms: int
    def __init__(self, cluster: _Optional[str] = ..., keyspace: _Optional[str] = ..., to_ms: _Optional[int] = ..., finished_ms: _Optional[int] = ...) -> None: ...

class RecordRestoreRequest(_message.Message):
    __slots__ = ("keyspace", "restore", "finished", "abandon")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    ABANDON_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    restore: KeyspaceRestore
    finished: bool
    abandon: bool
    def __init__(self, keyspace: _Optional[str] = ..., restore: _Optional[_Union[KeyspaceRestore, _Mapping]] = ..., finished: bool = ..., abandon: bool = ...) -> None: ...

class RecordRestoreReply(_message.Message):
    __slots__ = ("restore",)
    RESTORE_FIELD_NUMBER: _ClassVar[int]
    restore: KeyspaceRestore
    def __init__(self, restore: _Optional[_Union[KeyspaceRestore, _Mapping]] = ...) -> None: ...

class DigestRequest(_message.Message):
    __slots__ = ("keyspace", "shards")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    shards: bool
    def __init__(self, keyspace: _Optional[str] = ..., shards: bool = ...) -> None: ...

class DigestReply(_message.Message):
    __slots__ = ("keyspaces",)
    KEYSPACES_FIELD_NUMBER: _ClassVar[int]
    keyspaces: _containers.RepeatedCompositeFieldContainer[KeyspaceDigest]
    def __init__(self, keyspaces: _Optional[_Iterable[_Union[KeyspaceDigest, _Mapping]]] = ...) -> None: ...

class KeyspaceDigest(_message.Message):
    __slots__ = ("keyspace", "digest", "shards")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    digest: str
    shards: _containers.RepeatedCompositeFieldContainer[ShardDigest]
    def __init__(self, keyspace: _Optional[str] = ..., digest: _Optional[str] = ..., shards: _Optional[_Iterable[_Union[ShardDigest, _Mapping]]] = ...) -> None: ...

class ShardDigest(_message.Message):
    __slots__ = ("index", "digest")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    index: int
    digest: str
    def __init__(self, index: _Optional[int] = ..., digest: _Optional[str] = ...) -> None: ...

class SetLinkRequest(_message.Message):
    __slots__ = ("region", "state", "direction", "peer_region")
    REGION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    DIRECTION_FIELD_NUMBER: _ClassVar[int]
    PEER_REGION_FIELD_NUMBER: _ClassVar[int]
    region: str
    state: LinkState
    direction: LinkDirection
    peer_region: str
    def __init__(self, region: _Optional[str] = ..., state: _Optional[_Union[LinkState, str]] = ..., direction: _Optional[_Union[LinkDirection, str]] = ..., peer_region: _Optional[str] = ...) -> None: ...

class SetLinkReply(_message.Message):
    __slots__ = ("links",)
    LINKS_FIELD_NUMBER: _ClassVar[int]
    links: int
    def __init__(self, links: _Optional[int] = ...) -> None: ...

class ReadShardRequest(_message.Message):
    __slots__ = ("keyspace", "shard", "undecided", "keys")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    UNDECIDED_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    shard: int
    undecided: bool
    keys: bool
    def __init__(self, keyspace: _Optional[str] = ..., shard: _Optional[int] = ..., undecided: bool = ..., keys: bool = ...) -> None: ...

class ShardPage(_message.Message):
    __slots__ = ("page", "check", "rows", "staleness_ms", "last", "undecided")
    PAGE_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    STALENESS_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    UNDECIDED_FIELD_NUMBER: _ClassVar[int]
    page: bytes
    check: int
    rows: int
    staleness_ms: int
    last: bool
    undecided: Undecided
    def __init__(self, page: _Optional[bytes] = ..., check: _Optional[int] = ..., rows: _Optional[int] = ..., staleness_ms: _Optional[int] = ..., last: bool = ..., undecided: _Optional[_Union[Undecided, _Mapping]] = ...) -> None: ...

class Undecided(_message.Message):
    __slots__ = ("row", "ballot")
    ROW_FIELD_NUMBER: _ClassVar[int]
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    row: bytes
    ballot: bytes
    def __init__(self, row: _Optional[bytes] = ..., ballot: _Optional[bytes] = ...) -> None: ...

class ConflictsRequest(_message.Message):
    __slots__ = ("keyspace", "since_ms", "id", "values", "after")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    since_ms: int
    id: int
    values: bool
    after: int
    def __init__(self, keyspace: _Optional[str] = ..., since_ms: _Optional[int] = ..., id: _Optional[int] = ..., values: bool = ..., after: _Optional[int] = ...) -> None: ...

class ConflictsReply(_message.Message):
    __slots__ = ("conflicts", "next")
    CONFLICTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    conflicts: _containers.RepeatedCompositeFieldContainer[Conflict]
    next: int
    def __init__(self, conflicts: _Optional[_Iterable[_Union[Conflict, _Mapping]]] = ..., next: _Optional[int] = ...) -> None: ...

class Conflict(_message.Message):
    __slots__ = ("id", "keyspace", "key", "sort", "found_ms", "winner", "loser", "decider", "value", "value_bytes", "winner_etag", "projected", "withheld")
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    FOUND_MS_FIELD_NUMBER: _ClassVar[int]
    WINNER_FIELD_NUMBER: _ClassVar[int]
    LOSER_FIELD_NUMBER: _ClassVar[int]
    DECIDER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_FIELD_NUMBER: _ClassVar[int]
    WINNER_ETAG_FIELD_NUMBER: _ClassVar[int]
    PROJECTED_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_FIELD_NUMBER: _ClassVar[int]
    id: int
    keyspace: str
    key: bytes
    sort: bytes
    found_ms: int
    winner: ConflictSide
    loser: ConflictSide
    decider: Decider
    value: bytes
    value_bytes: int
    winner_etag: bytes
    projected: bool
    withheld: bool
    def __init__(self, id: _Optional[int] = ..., keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., found_ms: _Optional[int] = ..., winner: _Optional[_Union[ConflictSide, _Mapping]] = ..., loser: _Optional[_Union[ConflictSide, _Mapping]] = ..., decider: _Optional[_Union[Decider, str]] = ..., value: _Optional[bytes] = ..., value_bytes: _Optional[int] = ..., winner_etag: _Optional[bytes] = ..., projected: bool = ..., withheld: bool = ...) -> None: ...

class ConflictSide(_message.Message):
    __slots__ = ("region", "node", "hlc", "strong", "deleted", "expires_at_ms")
    REGION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    HLC_FIELD_NUMBER: _ClassVar[int]
    STRONG_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    region: str
    node: str
    hlc: int
    strong: bool
    deleted: bool
    expires_at_ms: int
    def __init__(self, region: _Optional[str] = ..., node: _Optional[str] = ..., hlc: _Optional[int] = ..., strong: bool = ..., deleted: bool = ..., expires_at_ms: _Optional[int] = ...) -> None: ...

class RepairRequest(_message.Message):
    __slots__ = ("start",)
    START_FIELD_NUMBER: _ClassVar[int]
    start: RepairStart
    def __init__(self, start: _Optional[_Union[RepairStart, str]] = ...) -> None: ...

class RepairReply(_message.Message):
    __slots__ = ("node", "running", "ended_ms", "damaged_rows", "pairs", "last_start")
    NODE_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_ROWS_FIELD_NUMBER: _ClassVar[int]
    PAIRS_FIELD_NUMBER: _ClassVar[int]
    LAST_START_FIELD_NUMBER: _ClassVar[int]
    node: str
    running: bool
    ended_ms: int
    damaged_rows: int
    pairs: _containers.RepeatedCompositeFieldContainer[RepairPair]
    last_start: RepairStart
    def __init__(self, node: _Optional[str] = ..., running: bool = ..., ended_ms: _Optional[int] = ..., damaged_rows: _Optional[int] = ..., pairs: _Optional[_Iterable[_Union[RepairPair, _Mapping]]] = ..., last_start: _Optional[_Union[RepairStart, str]] = ...) -> None: ...

class RepairPair(_message.Message):
    __slots__ = ("peer", "peer_region", "shards", "shards_compared", "rows_differing", "rows", "rows_mended", "bytes")
    PEER_FIELD_NUMBER: _ClassVar[int]
    PEER_REGION_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_COMPARED_FIELD_NUMBER: _ClassVar[int]
    ROWS_DIFFERING_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    ROWS_MENDED_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    peer: str
    peer_region: str
    shards: int
    shards_compared: int
    rows_differing: int
    rows: _containers.RepeatedCompositeFieldContainer[RepairRow]
    rows_mended: int
    bytes: int
    def __init__(self, peer: _Optional[str] = ..., peer_region: _Optional[str] = ..., shards: _Optional[int] = ..., shards_compared: _Optional[int] = ..., rows_differing: _Optional[int] = ..., rows: _Optional[_Iterable[_Union[RepairRow, _Mapping]]] = ..., rows_mended: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...

class RepairRow(_message.Message):
    __slots__ = ("keyspace", "key", "sort", "element")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    key: bytes
    sort: bytes
    element: bytes
    def __init__(self, keyspace: _Optional[str] = ..., key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., element: _Optional[bytes] = ...) -> None: ...

class MergePageRequest(_message.Message):
    __slots__ = ("keyspace", "page", "check", "check_only")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    CHECK_ONLY_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    page: bytes
    check: int
    check_only: bool
    def __init__(self, keyspace: _Optional[str] = ..., page: _Optional[bytes] = ..., check: _Optional[int] = ..., check_only: bool = ...) -> None: ...

class MergePageReply(_message.Message):
    __slots__ = ("rows", "counts")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    rows: int
    counts: RestoreCounts
    def __init__(self, rows: _Optional[int] = ..., counts: _Optional[_Union[RestoreCounts, _Mapping]] = ...) -> None: ...

class RestoreCounts(_message.Message):
    __slots__ = ("visible", "superseded", "superseded_ms", "missing", "expired", "keyless", "unverified", "replaced_tables")
    VISIBLE_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_FIELD_NUMBER: _ClassVar[int]
    SUPERSEDED_MS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    KEYLESS_FIELD_NUMBER: _ClassVar[int]
    UNVERIFIED_FIELD_NUMBER: _ClassVar[int]
    REPLACED_TABLES_FIELD_NUMBER: _ClassVar[int]
    visible: int
    superseded: int
    superseded_ms: int
    missing: int
    expired: int
    keyless: int
    unverified: int
    replaced_tables: int
    def __init__(self, visible: _Optional[int] = ..., superseded: _Optional[int] = ..., superseded_ms: _Optional[int] = ..., missing: _Optional[int] = ..., expired: _Optional[int] = ..., keyless: _Optional[int] = ..., unverified: _Optional[int] = ..., replaced_tables: _Optional[int] = ...) -> None: ...

class ReadLogRequest(_message.Message):
    __slots__ = ("keyspace", "cursor", "by_region", "keep_days", "is_unprotected")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    BY_REGION_FIELD_NUMBER: _ClassVar[int]
    KEEP_DAYS_FIELD_NUMBER: _ClassVar[int]
    IS_UNPROTECTED_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    cursor: str
    by_region: bool
    keep_days: int
    is_unprotected: bool
    def __init__(self, keyspace: _Optional[str] = ..., cursor: _Optional[str] = ..., by_region: bool = ..., keep_days: _Optional[int] = ..., is_unprotected: bool = ...) -> None: ...

class ReadLogReply(_message.Message):
    __slots__ = ("changes", "cursor", "more", "through_ms", "waits_for", "lost", "regions", "earliest_ms", "has_cursor", "last_transaction_ms")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    THROUGH_MS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    REGIONS_FIELD_NUMBER: _ClassVar[int]
    EARLIEST_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_CURSOR_FIELD_NUMBER: _ClassVar[int]
    LAST_TRANSACTION_MS_FIELD_NUMBER: _ClassVar[int]
    changes: ShardPage
    cursor: str
    more: bool
    through_ms: int
    waits_for: _containers.RepeatedScalarFieldContainer[str]
    lost: _containers.RepeatedCompositeFieldContainer[LostWrites]
    regions: _containers.RepeatedCompositeFieldContainer[RegionProgress]
    earliest_ms: int
    has_cursor: bool
    last_transaction_ms: int
    def __init__(self, changes: _Optional[_Union[ShardPage, _Mapping]] = ..., cursor: _Optional[str] = ..., more: bool = ..., through_ms: _Optional[int] = ..., waits_for: _Optional[_Iterable[str]] = ..., lost: _Optional[_Iterable[_Union[LostWrites, _Mapping]]] = ..., regions: _Optional[_Iterable[_Union[RegionProgress, _Mapping]]] = ..., earliest_ms: _Optional[int] = ..., has_cursor: bool = ..., last_transaction_ms: _Optional[int] = ...) -> None: ...

class RegionProgress(_message.Message):
    __slots__ = ("region", "through_ms")
    REGION_FIELD_NUMBER: _ClassVar[int]
    THROUGH_MS_FIELD_NUMBER: _ClassVar[int]
    region: str
    through_ms: int
    def __init__(self, region: _Optional[str] = ..., through_ms: _Optional[int] = ...) -> None: ...

class LostWrites(_message.Message):
    __slots__ = ("region", "from_ms", "to_ms")
    REGION_FIELD_NUMBER: _ClassVar[int]
    FROM_MS_FIELD_NUMBER: _ClassVar[int]
    TO_MS_FIELD_NUMBER: _ClassVar[int]
    region: str
    from_ms: int
    to_ms: int
    def __init__(self, region: _Optional[str] = ..., from_ms: _Optional[int] = ..., to_ms: _Optional[int] = ...) -> None: ...

class RestoreProgressRequest(_message.Message):
    __slots__ = ("keyspace", "previous", "next", "backup_id")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    BACKUP_ID_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    previous: bytes
    next: bytes
    backup_id: int
    def __init__(self, keyspace: _Optional[str] = ..., previous: _Optional[bytes] = ..., next: _Optional[bytes] = ..., backup_id: _Optional[int] = ...) -> None: ...

class RestoreProgressReply(_message.Message):
    __slots__ = ("record", "is_in_use", "table_with_items")
    RECORD_FIELD_NUMBER: _ClassVar[int]
    IS_IN_USE_FIELD_NUMBER: _ClassVar[int]
    TABLE_WITH_ITEMS_FIELD_NUMBER: _ClassVar[int]
    record: bytes
    is_in_use: bool
    table_with_items: str
    def __init__(self, record: _Optional[bytes] = ..., is_in_use: bool = ..., table_with_items: _Optional[str] = ...) -> None: ...

class ArchivedRow(_message.Message):
    __slots__ = ("key", "sort", "element", "state", "window_end_state")
    KEY_FIELD_NUMBER: _ClassVar[int]
    SORT_FIELD_NUMBER: _ClassVar[int]
    ELEMENT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    WINDOW_END_STATE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    sort: bytes
    element: bytes
    state: bytes
    window_end_state: bytes
    def __init__(self, key: _Optional[bytes] = ..., sort: _Optional[bytes] = ..., element: _Optional[bytes] = ..., state: _Optional[bytes] = ..., window_end_state: _Optional[bytes] = ...) -> None: ...

class RestoreRowsRequest(_message.Message):
    __slots__ = ("keyspace", "source_keyspace", "time_ms", "rows")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    source_keyspace: str
    time_ms: int
    rows: _containers.RepeatedCompositeFieldContainer[ArchivedRow]
    def __init__(self, keyspace: _Optional[str] = ..., source_keyspace: _Optional[str] = ..., time_ms: _Optional[int] = ..., rows: _Optional[_Iterable[_Union[ArchivedRow, _Mapping]]] = ...) -> None: ...

class RestoreRowsReply(_message.Message):
    __slots__ = ("restored", "erased", "counts")
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    ERASED_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    restored: int
    erased: int
    counts: RestoreCounts
    def __init__(self, restored: _Optional[int] = ..., erased: _Optional[int] = ..., counts: _Optional[_Union[RestoreCounts, _Mapping]] = ...) -> None: ...

class UndoRowsRequest(_message.Message):
    __slots__ = ("keyspace", "from_ms", "to_ms", "plan_only", "rows")
    KEYSPACE_FIELD_NUMBER: _ClassVar[int]
    FROM_MS_FIELD_NUMBER: _ClassVar[int]
    TO_MS_FIELD_NUMBER: _ClassVar[int]
    PLAN_ONLY_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    keyspace: str
    from_ms: int
    to_ms: int
    plan_only: bool
    rows: _containers.RepeatedCompositeFieldContainer[ArchivedRow]
    def __init__(self, keyspace: _Optional[str] = ..., from_ms: _Optional[int] = ..., to_ms: _Optional[int] = ..., plan_only: bool = ..., rows: _Optional[_Iterable[_Union[ArchivedRow, _Mapping]]] = ...) -> None: ...

class UndoRowsReply(_message.Message):
    __slots__ = ("outcomes",)
    OUTCOMES_FIELD_NUMBER: _ClassVar[int]
    outcomes: _containers.RepeatedScalarFieldContainer[UndoOutcome]
    def __init__(self, outcomes: _Optional[_Iterable[_Union[UndoOutcome, str]]] = ...) -> None: ...
