"""Sequences of request IDs, the state of a session, and its export format.

For each row and sequence, a node remembers only the latest write. A sequence (a *lane*) may therefore have only one
write in flight. A session owns one lane, and every other write borrows one from its client.

An exported session is `hansa1.` followed by these big-endian fields in URL-safe base64 without padding:

    session u64 | next seq u32 | issued u64 | token bytes | FNV-1a checksum u32

All SDKs share this format.
"""

from __future__ import annotations

import base64
import re
import secrets
import struct
from dataclasses import dataclass, field

from ._errors import InvalidError
from ._fork import ProcessId, process_id
from ._tasks import Turns
from ._types import token_to_text

TOKEN_BYTES_MAX = 160

_SEQ_MAX = 2**32 - 1
_FIXED = struct.Struct(">QIQ")
_CHECKSUM_BYTES = 4


def _random_session() -> int:
    return secrets.randbits(64) or 1


@dataclass
class Lane:
    session: int = field(default_factory=_random_session)
    next_seq: int = 1
    process: ProcessId = field(default_factory=process_id)

    def restart(self) -> None:
        """Continues under a new ID."""
        self.session, self.next_seq, self.process = _random_session(), 1, process_id()

    def leave_parent(self) -> None:
        """In a forked process, continues under a new ID. A node would take two writes with one ID for duplicates."""
        if self.process != process_id():
            self.restart()

    def skip(self, count: int) -> None:
        """Skips request numbers. When they run out, the lane continues under a new ID."""
        self.next_seq += count
        if self.next_seq > _SEQ_MAX:
            self.restart()

    def take(self) -> tuple[int, int]:
        """Returns the next ID and number. The number is used up, whatever becomes of the write."""
        self.leave_parent()
        taken = self.session, self.next_seq
        self.skip(1)
        return taken


@dataclass
class SessionState:
    lane: Lane = field(default_factory=Lane)
    issued: int = 0
    """The newest server clock value that the session has seen."""
    token: bytes = b""
    turns: Turns = field(default_factory=Turns)

    def export(self, ahead: int) -> str:
        self.lane.leave_parent()
        lane = Lane(self.lane.session, self.lane.next_seq)
        lane.skip(ahead)
        data = _FIXED.pack(lane.session, lane.next_seq, self.issued) + self.token
        return "hansa1." + token_to_text(data + _checksum(data))

    @classmethod
    def parse(cls, text: str) -> SessionState:
        found = re.fullmatch(r"hansa([1-9][0-9]{0,8})\.(.*)", text.strip(), re.DOTALL)
        if not found:
            message = "invalid session export: expected text that starts with `hansa1.`"
            raise InvalidError("SESSION_TOKEN_MALFORMED", message)
        version, encoded = found.groups()
        if version != "1":
            message = f"the session export has format {version}, but this client reads only format 1: upgrade it"
            raise InvalidError("SESSION_TOKEN_NEWER", message)
        is_base64 = re.fullmatch(r"[A-Za-z0-9_-]*", encoded) and len(encoded) % 4 != 1
        decoded = base64.urlsafe_b64decode(encoded + "==") if is_base64 else b""
        data, checksum = decoded[:-_CHECKSUM_BYTES], decoded[-_CHECKSUM_BYTES:]
        if not _FIXED.size <= len(data) <= _FIXED.size + TOKEN_BYTES_MAX or checksum != _checksum(data):
            message = "the session export is damaged or truncated: copy the whole string or start a new session"
            raise InvalidError("SESSION_TOKEN_MALFORMED", message)
        session, next_seq, issued = _FIXED.unpack_from(data)
        return cls(Lane(session, next_seq), issued, data[_FIXED.size :])


def _checksum(data: bytes) -> bytes:
    value = 0x811C9DC5
    for byte in data:
        value = ((value ^ byte) * 0x01000193) & 0xFFFFFFFF
    return value.to_bytes(_CHECKSUM_BYTES, "big")
