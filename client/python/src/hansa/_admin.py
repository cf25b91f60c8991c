"""The unary calls of the `Admin` service, which use an endpoint's connection but not its stream."""

from __future__ import annotations

import asyncio
import base64
import contextlib
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from . import _wire
from ._credentials import Metadata
from ._errors import Applied, HansaError, InvalidError, from_status
from ._grpc import Code, Connection, Status, Stream
from ._timers import wait_for_any
from .generated import admin_pb2

M = TypeVar("M", bound=Message)

# With these codes, a server or a proxy has rejected the call before it ran.
_REJECTIONS = (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)


@dataclass(frozen=True)
class Method(Generic[M]):
    name: str
    reply: type[M]
    unknown: Applied
    """Whether a call was applied if its outcome is unknown."""


TOPOLOGY = Method("Topology", admin_pb2.TopologyReply, "no")
CHANGE_KEYSPACES = Method("ChangeKeyspaces", admin_pb2.ChangeKeyspacesReply, "maybe")


async def call(connection: Connection, metadata: Metadata, method: Method[M], request: Message, timeout: float) -> M:
    replies: list[bytes] = []
    ended: asyncio.Future[Status] = asyncio.get_running_loop().create_future()
    stream = Stream(replies.append, ended.set_result)
    connection.start(f"/hansa.v1.Admin/{method.name}", metadata, stream)
    try:
        connection.send(stream, request.SerializeToString(), is_last=True)
        await wait_for_any([ended], timeout)
    finally:
        connection.cancel(stream)
    status = ended.result() if ended.done() else Status(Code.DEADLINE_EXCEEDED, f"no reply within {timeout:g} s")
    if status.code != Code.OK:
        raise _error(status, method)
    try:
        return method.reply.FromString(replies[0])
    except (IndexError, DecodeError):
        raise _wire.bad_reply(method.unknown) from None


def _error(status: Status, method: Method[M]) -> HansaError:
    reason, facts = _error_info(status)
    if reason in ("", "NOT_SERVED") and status.code is Code.UNIMPLEMENTED:
        return InvalidError("NOT_SERVED", status.message or "this address does not serve the call")
    reason = reason or ("ACCESS_DENIED" if status.code is Code.PERMISSION_DENIED else status.code.name)
    applied = "no" if facts.get("applied") == "NO" or status.code in _REJECTIONS else method.unknown
    return from_status(status.code, reason, status.message, applied)._with_field(facts.get("field", ""))


def _error_info(status: Status) -> tuple[str, dict[str, str]]:
    """Returns the reason and the metadata of the `google.rpc.ErrorInfo` in a status. They are empty without one."""
    with contextlib.suppress(DecodeError, ValueError):
        details = base64.b64decode(status.trailers.get("grpc-status-details-bin", "") + "==")
        for detail in _fields(details, 3):
            if _text(detail, 1).endswith("/google.rpc.ErrorInfo"):
                info = b"".join(_fields(detail, 2))
                return _text(info, 1), {_text(it, 1): _text(it, 2) for it in _fields(info, 3)}
    return "", {}


def _fields(message: bytes, number: int) -> list[bytes]:
    """Reads a field by its number, which saves a dependency on the package with Google's error messages."""
    fields: Any = UnknownFieldSet(Empty.FromString(message))
    return [it.data for it in fields if it.field_number == number and isinstance(it.data, bytes)]


def _text(message: bytes, number: int) -> str:
    return b"".join(_fields(message, number)).decode()
