"""The Python SDK for Hansa, a geo-distributed key-value database.

    with hansa.Client("http://127.0.0.1:7101") as client:
        client.put("profiles", "ada", "Lyon")
        print(client.get("profiles", "ada").value)

`Client` blocks, and `AsyncClient` has the same methods for asyncio. Every error is a `HansaError`.

To read the source, start with `_operations`, which builds the requests. `_core` runs each request as a `_call`, which
selects an `_endpoint` through the `_router` and sends the request on a `_pipe`, which is a `_grpc` stream. A client has
one `_runtime` with these parts for each process and event loop. `_sync_client` wraps all of this.
"""

import pkgutil as _pkgutil

from ._async_client import AsyncClient, AsyncSession
from ._atomic import Atomic
from ._batch import BATCH_ITEMS_MAX, BatchItem, BatchItemResult, BatchWriteError, BatchWriteResult
from ._changes import AsyncChanges
from ._consumer import AsyncConsumer
from ._credentials import Certs
from ._errors import (
    Applied,
    ConflictError,
    CorruptError,
    DeniedError,
    HansaError,
    IndeterminateError,
    InternalError,
    InvalidError,
    NotUniqueError,
    OverloadedError,
    UnavailableError,
    UnreachableError,
)
from ._handlers import RetryAfter
from ._keyspaces import KeyspaceInfo, KeyspaceSpec, KeyspaceType
from ._lock import AsyncLock
from ._operations import AsyncOperations
from ._pages import AsyncItems, AsyncPages
from ._sync_client import Changes, Client, Consumer, Items, Lock, Operations, Pages, Session, Transact, Transaction
from ._transact import AsyncTransact, Committed, Item
from ._transaction import AsyncTransaction
from ._types import (
    BatchResult,
    Change,
    ChangePage,
    ClearOptions,
    ClearResult,
    ConsumerSlice,
    ConsumerStatus,
    ContainsResult,
    Content,
    Data,
    Delivery,
    Duration,
    EndpointInfo,
    Expiry,
    Failed,
    FailedItem,
    Field,
    FieldType,
    GetResult,
    IndexField,
    IndexInfo,
    IndexNode,
    IndexRangeOptions,
    IndexType,
    IndexValue,
    IndexVerification,
    Lookup,
    Lost,
    OverlapResult,
    Page,
    RangeOptions,
    ReadLevel,
    ReadOptions,
    Receipt,
    RequestId,
    Row,
    Start,
    StartAfter,
    StreamLevel,
    TouchResult,
    TransactionLevel,
    Unfinished,
    Wish,
    WriteLevel,
    WriteOptions,
    WriteResult,
)

__version__ = "0.6.0"

# protoc writes an application's own stubs to `hansa/v1`, which this package would otherwise hide.
__path__ = _pkgutil.extend_path(__path__, __name__)

__all__ = [
    "BATCH_ITEMS_MAX",
    "Applied",
    "AsyncChanges",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncItems",
    "AsyncLock",
    "AsyncOperations",
    "AsyncPages",
    "AsyncSession",
    "AsyncTransact",
    "AsyncTransaction",
    "Atomic",
    "BatchItem",
    "BatchItemResult",
    "BatchResult",
    "BatchWriteError",
    "BatchWriteResult",
    "Certs",
    "Change",
    "ChangePage",
    "Changes",
    "ClearOptions",
    "ClearResult",
    "Client",
    "Committed",
    "ConflictError",
    "Consumer",
    "ConsumerSlice",
    "ConsumerStatus",
    "ContainsResult",
    "Content",
    "CorruptError",
    "Data",
    "Delivery",
    "DeniedError",
    "Duration",
    "EndpointInfo",
    "Expiry",
    "Failed",
    "FailedItem",
    "Field",
    "FieldType",
    "GetResult",
    "HansaError",
    "IndeterminateError",
    "IndexField",
    "IndexInfo",
    "IndexNode",
    "IndexRangeOptions",
    "IndexType",
    "IndexValue",
    "IndexVerification",
    "InternalError",
    "InvalidError",
    "Item",
    "Items",
    "KeyspaceInfo",
    "KeyspaceSpec",
    "KeyspaceType",
    "Lock",
    "Lookup",
    "Lost",
    "NotUniqueError",
    "Operations",
    "OverlapResult",
    "OverloadedError",
    "Page",
    "Pages",
    "RangeOptions",
    "ReadLevel",
    "ReadOptions",
    "Receipt",
    "RequestId",
    "RetryAfter",
    "Row",
    "Session",
    "Start",
    "StartAfter",
    "StreamLevel",
    "TouchResult",
    "Transact",
    "Transaction",
    "TransactionLevel",
    "UnavailableError",
    "Unfinished",
    "UnreachableError",
    "Wish",
    "WriteLevel",
    "WriteOptions",
    "WriteResult",
]
