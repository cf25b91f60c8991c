"""Executes one call: selects an endpoint, sends an attempt, and retries where `_retry` allows it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import cast

from . import _residency, _retry, _wire
from ._clock import monotonic
from ._endpoint import Endpoint
from ._errors import (
    HansaError,
    IndeterminateError,
    InvalidError,
    UnavailableError,
    UnreachableError,
    closed,
    unreachable,
)
from ._pipe import Broken, NotSent, Pipe, Unconfirmed
from ._retry import Effect, Failure, Target
from ._router import HEDGE_AFTER, Router
from ._session_state import Lane
from ._tasks import abandon, jitter, log
from ._timers import Timer, wait_for_any, wait_for_event
from ._types import ReadLevel, RequestId, StreamLevel, Unfinished, UnfinishedItem, WriteLevel
from ._write_health import STALLED_AFTER, WriteClass, WriteHealth
from .generated import kv_pb2 as pb

# A call fails after this many pauses, except that a write with an unknown outcome tries until its deadline.
PAUSES_MAX = 2
# The first and the longest pause, in seconds.
PAUSE_MIN, PAUSE_MAX = 0.05, 0.5
# The node's deadline precedes the caller's by a round trip plus this time, so that the node's reason arrives in time.
ANSWER_MARGIN = 0.01
# The largest difference between the clocks of two healthy nodes, in milliseconds.
CLOCKS_APART_MAX_MS = 500

# The bits of a hybrid logical clock value below its milliseconds.
_HLC_COUNTER_BITS = 16
# Other reads wait for changes, are expensive, or concern a single node.
_HEDGED = ("get", "batch_get", "scan", "members", "query_index")
# A stalled node can still return other errors. The empty reason stands for success.
_WRITE_OUTCOMES = ("", "CONDITION_FAILED", "NOT_UNIQUE", "CONTENDED", "QUORUM_UNREACHABLE", "SESSION_UNAVAILABLE")
_CHECK_THE_DATA = "the write may have been applied, so repeat it with its request ID or check the data"
_UNSUPPORTED = "this node's version does not support the request: upgrade the node"
# The advice after an unknown outcome, for requests that have no request ID.
_CALL_AGAIN = {
    "clear": "some rows may have been deleted, so call `clear` again",
    "indexes": "the index may have been created or dropped, so make the same call again",
}


class AttemptFailed(Exception):
    def __init__(self, failure: Failure, error: HansaError) -> None:
        self.failure = failure
        self.error = error


@dataclass(frozen=True)
class FirstAttempt:
    """The destination of the first attempt that may have been applied."""

    endpoint: Endpoint
    node: str


@dataclass(eq=False)
class Call:
    router: Router
    request: pb.PipeRequest
    effect: Effect
    timeout: float
    level: ReadLevel | StreamLevel | None
    repeat: Unfinished | None = None
    node: str | None = None
    """The node to try first, instead of the nearest one."""

    issued_min: int = 0
    """The newest server clock value of the session."""
    session_token: bytes = b""
    """The newest session token that a reply or an error contained."""
    attempts: int = 0
    unknown: bool = False
    """Whether an attempt may have been applied."""
    identity: Unfinished | None = None
    """The request ID as sent. It is fixed once an attempt may have been applied."""
    waits_for_session: bool = False
    item_errors: dict[int, HansaError] = field(default_factory=dict)
    """For a batch write, the errors of its failed items by position."""

    _lane: Lane | None = None
    _sequence: tuple[int, int] | None = None
    """The lane ID and number of a new write."""
    _has_reset_clock: bool = False
    _next_issued: int = 0
    """The clock value for the attempt after a clock reset. The fast node may have sent more values since."""
    _waits_for_slot: bool = False
    _was_sent: bool = False
    _has_reauthenticated: bool = False
    _pauses: int = 0
    _target: Target = Target.ANYWHERE
    _first: FirstAttempt | None = None
    _has_reconnected: bool = False
    _next: Endpoint | None = None
    _no_quorum: HansaError | None = None
    """Set while the call looks for a region that has a quorum."""
    _cut_off: set[str] = field(default_factory=set)
    _residency: HansaError | None = None
    _tried: set[Endpoint] = field(default_factory=set)
    _failures: dict[Endpoint, HansaError] = field(default_factory=dict)
    """The latest error of each endpoint that could not serve the call."""

    def __post_init__(self) -> None:
        self.deadline = monotonic() + self.timeout
        self.options: pb.RequestOptions = _wire.body(self.request).options
        self._name = _wire.body_name(self.request)
        self._is_regional = pb.LEVEL_REGIONAL in (self.options.level, *(it.level for it in self.options.wishes))
        self._advice = _CALL_AGAIN.get(self._name, _CHECK_THE_DATA)
        self._write_class = None if self.effect is Effect.READ else WriteClass.of(self.level, self.options.ack_regions)
        self.identity, self.unknown = self.repeat, self.repeat is not None

    def take_number(self, lane: Lane) -> None:
        self._lane, self._sequence = lane, lane.take()

    async def execute(self) -> pb.PipeReply:
        """Makes attempts until one succeeds or no further one is allowed. The caller limits the time."""
        if self.repeat and self._is_regional:
            await self.router.pin_region_of(self.repeat.node)
        elif self.repeat and self.repeat.level != "strong":
            await self.router.find_node(self.repeat.node)
        too_old = None
        while True:
            endpoint = await self._choose()
            self.attempts += 1
            try:
                return await (self._read(endpoint) if self.effect is Effect.READ else self._write(endpoint))
            except AttemptFailed as failed:
                failure, error = failed.failure, failed.error
            error.endpoint = endpoint.address.url
            log.debug("attempt %d at %s failed: %s", self.attempts, error.endpoint, error.reason)
            if error.field == "options.home_region" and not self._is_regional:
                # The keyspace's default level is regional, so the call continues like a call that names that level.
                self._is_regional = True
                continue
            # An error about the request, such as RESIDENCY, would hide that the endpoints that can serve it are down.
            if error.temporary or error.reason in ("WRONG_ENDPOINT", "NOT_SERVED"):
                self._failures[endpoint] = error
            if error.reason == "CURSOR_TOO_OLD":
                too_old = error
            if await self._prepare_retry(endpoint, failure, error):
                continue
            is_answer = failure in (Failure.PERMANENT, Failure.RATE_LIMITED) and not isinstance(error, UnavailableError)
            if self._no_quorum and not is_answer and error.applied == "no":
                error = self._no_quorum
            elif isinstance(error, UnreachableError):
                error = self._most_informative(endpoint)
            # Otherwise an endpoint that is down would hide an expired cursor indefinitely.
            raise too_old or error

    def _most_informative(self, last: Endpoint) -> HansaError:
        """The error if the last attempt did not reach a node. The answer of another endpoint takes precedence."""
        if answer := next((it for it in self._failures.values() if not isinstance(it, UnreachableError)), None):
            return answer
        error = unreachable("; ".join(it.message for it in self._failures.values()))
        error.endpoint = last.address.url
        return error

    def final_error(self, error: HansaError) -> HansaError:
        """Turns the last attempt's error into the error of the whole call."""
        # A quorum stores a failed condition under its request ID, so it is the outcome of every attempt.
        # A transaction also stores that a value was not a usable integer.
        is_stored = error.reason == "CONDITION_FAILED" or (
            error.reason in ("WRONG_TYPE", "OVERFLOW") and bool(error.failed_items)
        )
        has_quorum = self.effect is Effect.ONCE and _retry.needs_quorum(self.level)
        # Only a strong write gets NOT_UNIQUE, even if the request names no level.
        is_outcome = (has_quorum and is_stored) or error.reason == "NOT_UNIQUE"
        if self.unknown and error.applied == "no" and not is_outcome:
            error = self._after_unknown(error)
        error.attempts = self.attempts
        error.unfinished = self.identity if error.applied == "maybe" else None
        return error

    def _after_unknown(self, last: HansaError) -> HansaError:
        message = f"{self._advice}; the last attempt failed: {last.message} ({last.reason})"
        error = IndeterminateError("UNKNOWN_OUTCOME", message, "maybe")
        error.etag, error.retry_after, error.endpoint = last.etag, last.retry_after, last.endpoint
        return error

    def timeout_error(self) -> HansaError:
        if self.unknown:
            message = f"the timeout passed before the outcome was known: {self._advice}"
            return IndeterminateError("DEADLINE_EXCEEDED", message, "maybe")
        if self._no_quorum:
            return self._no_quorum
        if self._was_sent and self._name in ("transact", "indexes"):
            why = "before a reply arrived: increase the timeout"
        elif self._was_sent:
            why = "before a reply arrived: increase the timeout or choose another consistency level"
        elif self.waits_for_session:
            why = "while an earlier call of the session was running: increase the timeout or use a separate session"
        elif self._waits_for_slot:
            why = (
                "while the node was silent or had its maximum number of requests in flight: try again, with fewer calls"
            )
        else:
            messages = [it.message for it in self._failures.values()]
            return unreachable("; ".join(["no endpoint answered before the timeout", *messages]))
        return UnavailableError("DEADLINE_EXCEEDED", f"the timeout passed {why}")

    def _time_left(self) -> float:
        return self.deadline - monotonic()

    async def _choose(self) -> Endpoint:
        """Returns the best endpoint that this round has not tried. After a pause, a new round begins."""
        while True:
            if self.router.shared.closed.is_set():
                raise closed()
            allowed = self._allowed()
            chosen, self._next = self._next, None
            if chosen and chosen in allowed:
                return chosen
            if not allowed:
                raise self._no_quorum or self._residency or unreachable(self._describe_no_endpoint())
            if endpoint := next((it for it in allowed if it not in self._tried), None):
                self._tried.add(endpoint)
                return endpoint
            self._tried.clear()
            await self._pause(None)

    def _describe_no_endpoint(self) -> str:
        if self._is_regional and (home := self.router.regional_home.region):
            return f"no endpoint is in region `{home}`, and level regional does not fail over: add an endpoint there"
        if self._first:
            return f"cannot retry: node `{self._first.node}` is no longer an endpoint"
        return "no endpoint is in the home region, and the client is restricted to it: add an endpoint there"

    def _allowed(self) -> list[Endpoint]:
        order = [it for it in self.router.order(self._write_class) if self._may_hold_the_keys(it)]
        if self._is_regional and (home := self.router.regional_home.region):
            # `_connect` checks an endpoint whose region is not known yet.
            order = [it for it in order if it.region in (None, home)]
        if first := self._first:
            order = [it for it in order if it is first.endpoint or self._target is not Target.SAME_NODE]
        elif self.repeat and not _retry.needs_quorum(self.repeat.level):
            order = [it for it in order if it.node == self.repeat.node] or order
        if self._no_quorum:
            return [it for it in order if it.is_healthy and it.region not in self._cut_off]
        if self.node is not None:
            # Only the node that delivered a change accepts its acknowledgment, even if that node is silent.
            order.sort(key=lambda it: it.node != self.node or it.down or (it.silent and self._name != "ack"))
        return order

    def _has_healthy_alternative(self) -> bool:
        return any(it.is_healthy and it not in self._tried for it in self._allowed())

    def _may_hold_the_keys(self, endpoint: Endpoint) -> bool:
        return self._residency is None or endpoint.region is None or endpoint.region in self._residency.regions

    async def _prepare_retry(self, endpoint: Endpoint, failure: Failure, error: HansaError) -> bool:
        """Returns whether to make another attempt, after waiting as long as the failure requires."""
        if self.unknown:
            self._target = _retry.target_after_unknown(self.effect, self.level)
        if failure is Failure.PERMANENT or self._target is Target.NOWHERE:
            return False
        if failure is Failure.UNAUTHENTICATED:
            self._tried.discard(endpoint)
            is_first, self._has_reauthenticated = not self._has_reauthenticated, True
            return is_first
        if self._no_quorum:
            return failure is not Failure.RATE_LIMITED and (
                self._next in self._allowed() or self._has_healthy_alternative()
            )
        if self._next:
            return True
        if failure is Failure.RATE_LIMITED:
            # The random part keeps the waiting calls from all returning at once.
            wait = (error.retry_after or 0) + jitter(min(PAUSE_MIN * self.attempts, PAUSE_MAX), 0)
            if wait + (endpoint.round_trip or 0) + ANSWER_MARGIN >= self._time_left():
                return False
            self._tried.discard(endpoint)
            await wait_for_event(self.router.shared.closed, wait)
            return True
        if error.regions:
            self._residency = error
            # If this endpoint is in an allowed region, the user is not.
            if self._may_hold_the_keys(endpoint) or not any(map(self._may_hold_the_keys, self.router.order())):
                return False
        if failure is Failure.OVERLOADED and not self.unknown:
            self._record_overload(endpoint)
        may_pause = self._pauses < PAUSES_MAX
        if not self.unknown and not may_pause and self._tried.issuperset(self._allowed()):
            return False
        if failure is Failure.OVERLOADED and may_pause and 1.5 * (error.retry_after or 0) < self._time_left():
            self._tried.discard(endpoint)
            await self._pause(error.retry_after)
        return True

    def _record_overload(self, endpoint: Endpoint) -> None:
        """Charges a rejection to the retry budget, and makes the call skip the endpoints whose budget is exhausted."""
        now = monotonic()
        endpoint.retries.rejected(now)
        if endpoint.retries.is_exhausted(now):
            self._pauses = max(self._pauses, PAUSES_MAX)
        self._tried.update(it for it in self.router.endpoints if it.retries.is_exhausted(now))

    async def _pause(self, hint: float | None) -> None:
        pause = jitter(min(PAUSE_MIN * 4 ** min(self._pauses, 8), PAUSE_MAX))
        self._pauses += 1
        await wait_for_event(self.router.shared.closed, jitter(hint, 1, 1.5) if hint else pause)

    async def _connect(self, endpoint: Endpoint) -> Pipe:
        """Returns the endpoint's stream, if its handshake shows that the request may go there."""
        try:
            pipe = await endpoint.pipe()
        except HansaError as error:
            raise AttemptFailed(Failure.ENDPOINT, error) from None
        hello, first = pipe.hello, self._first
        if not self.router.may_use(hello.region):
            message = f"this endpoint is in region `{hello.region}`, but the client is restricted to its home region"
            raise AttemptFailed(Failure.ENDPOINT, unreachable(message))
        if violation := _residency.violation(hello, self.request):
            # A region must also satisfy the previous RESIDENCY error of the call.
            is_hopeless = set(violation.regions).isdisjoint((self._residency or violation).regions)
            raise AttemptFailed(Failure.PERMANENT if is_hopeless else Failure.ENDPOINT, violation)
        if first and self._target is Target.SAME_NODE and first.node != hello.node:
            raise AttemptFailed(Failure.PERMANENT, unreachable("a different node has taken over this address"))
        if self._no_quorum and hello.region in self._cut_off:
            raise AttemptFailed(Failure.ENDPOINT, unreachable(f"region `{hello.region}` has no quorum"))
        if self._is_regional and (home := self.router.regional_home.pin(hello.region)) != hello.region:
            message = f"{endpoint.address.url} is outside region `{home}`, and level regional does not fail over"
            raise AttemptFailed(Failure.ENDPOINT, unreachable(message))
        self._waits_for_slot = True
        return pipe

    def _set_attempt_options(self, endpoint: Endpoint) -> None:
        if self.options.level == pb.LEVEL_UNSPECIFIED:
            self.options.home_region = self.router.regional_home.region or ""
        left = self._time_left()
        seconds = max(left - (endpoint.round_trip or 0) - ANSWER_MARGIN, left / 2)
        self.options.deadline_ms = max(1, int(seconds * 1000))

    def _accept(self, endpoint: Endpoint, pipe: Pipe, reply: pb.PipeReply) -> pb.PipeReply:
        """Returns a successful reply, and raises AttemptFailed for any other."""
        is_read = self.effect is Effect.READ
        header = _wire.header(reply)
        self.session_token = header.session_token or self.session_token
        if header.level == pb.LEVEL_REGIONAL:
            self.router.regional_home.pin(pipe.hello.region)
        if _wire.body_name(reply) == self._name:
            endpoint.retries.succeeded()
            return reply
        if not reply.HasField("error"):
            raise AttemptFailed(Failure.PERMANENT, _wire.bad_reply("no" if is_read else "maybe"))
        error = _wire.error(reply.error, is_read=is_read)
        if error.applied == "maybe":
            failure = Failure.PERMANENT
        elif error.field == "body":
            # A node finds no body in a request that is newer than itself.
            error = InvalidError("NOT_SERVED", _UNSUPPORTED)
            failure = Failure.ENDPOINT
        elif self._name == "transact" and error.reason == "RESIDENCY" and not error.regions:
            # No region may combine these keyspaces.
            failure = Failure.PERMANENT
        elif self._name == "changes" and error.reason == "QUORUM_UNREACHABLE":
            # A cursor is valid in every region, and a stream in a cut-off region would never advance.
            failure = Failure.ENDPOINT
        elif error.reason == "QUORUM_UNREACHABLE" and self._may_change_region():
            error.endpoint, self._no_quorum = endpoint.address.url, error
            self._cut_off.add(pipe.hello.region)
            failure = Failure.NO_QUORUM
        elif error.reason == "UNAUTHENTICATED" and endpoint.reauthenticate(pipe):
            failure = Failure.UNAUTHENTICATED
        elif error.reason == "INVALID" and self._reset_clock(reply.error.server_hlc):
            failure, self._next = Failure.ENDPOINT, endpoint
        else:
            failure = _retry.classify(error.reason)
        raise AttemptFailed(failure, error)

    def _reset_clock(self, server_hlc: int) -> bool:
        """If a rejected request ID came from a fast clock, adopts the node's clock, takes a new ID and returns true."""
        if self.unknown or self._has_reset_clock or not (self._lane and self.identity and server_hlc):
            return False
        if (self.identity.id.issued >> _HLC_COUNTER_BITS) - (server_hlc >> _HLC_COUNTER_BITS) <= CLOCKS_APART_MAX_MS:
            return False
        self.router.shared.reset_clock(server_hlc)
        self._has_reset_clock, self._next_issued, self.issued_min = True, server_hlc, 0
        self._lane.restart()
        self.take_number(self._lane)
        return True

    def _may_change_region(self) -> bool:
        """With `ack_regions` or a weaker level, the caller relies on this region. A worker stays with its node."""
        is_strong = self.options.level in (pb.LEVEL_STRONG, pb.LEVEL_UNSPECIFIED)
        return is_strong and not self.options.ack_regions and self._name not in ("pull", "ack")

    async def _read(self, endpoint: Endpoint) -> pb.PipeReply:
        """Reads at one endpoint, and also at a second one if the first is slow."""
        if self._name not in _HEDGED or len(self.router.endpoints) == 1:
            return await self._read_at(endpoint)
        # Above level eventual, the node may have to contact the most distant region.
        involved = [endpoint] if self.options.level == pb.LEVEL_EVENTUAL else self.router.order()
        delay = HEDGE_AFTER + max((it.round_trip or 0 for it in involved), default=0)
        first = asyncio.create_task(self._read_at(endpoint))
        reads = [first]
        try:
            while len(reads) == 1:
                await wait_for_any(reads, delay)
                if first.done():
                    return first.result()
                other = next((it for it in self._allowed() if it not in self._tried), None)
                if other and (endpoint.silent or self.router.hedges.take()):
                    self._tried.add(other)
                    self.attempts += 1
                    reads.append(asyncio.create_task(self._read_at(other)))
            await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)
            earlier, later = reads if first.done() else reversed(reads)
            if earlier.exception():
                return await later
            if earlier is not first:
                endpoint.silent = True
            return earlier.result()
        finally:
            for read in reads:
                abandon(read)

    async def _read_at(self, endpoint: Endpoint) -> pb.PipeReply:
        pipe = await self._connect(endpoint)

        def before_send() -> None:
            self._set_attempt_options(endpoint)
            self._was_sent = True

        try:
            reply = await self._send(endpoint, pipe, before_send)
        except Broken as why:
            raise AttemptFailed(Failure.ENDPOINT, UnavailableError("CONNECTION_BROKEN", str(why))) from None
        self._accept(endpoint, pipe, reply)
        self.router.hedges.answered()
        return reply

    async def _send(self, endpoint: Endpoint, pipe: Pipe, before_send: Callable[[], None]) -> pb.PipeReply:
        def gives_up() -> bool:
            # No other node accepts an acknowledgment.
            return endpoint.silent and self._name != "ack" and self._has_healthy_alternative()

        try:
            return await pipe.call(self.request, before_send, gives_up)
        except NotSent:
            why = "the connection broke"
            # A healthy node closes the connection of a client that was paused.
            if not self._has_reconnected:
                self._has_reconnected, self._next = True, endpoint
        except Unconfirmed:
            why = "the node does not respond"
        self._waits_for_slot = False
        raise AttemptFailed(Failure.ENDPOINT, unreachable(f"{endpoint.address.url}: {why}"))

    async def _write(self, endpoint: Endpoint) -> pb.PipeReply:
        assert self._write_class is not None
        pipe = await self._connect(endpoint)
        # A healthy node can take seconds for these requests, which says nothing about other writes.
        is_long = self._name in ("batch_write", "clear", "indexes")
        health = WriteHealth() if is_long else endpoint.writes[self._write_class]
        round_trip = endpoint.round_trip or 0
        unknown_before = self.unknown
        queued_at, sent_at = monotonic(), 0.0
        stall_timer: Timer | None = None

        def record_miss() -> None:
            health.missed(sent_at, monotonic(), round_trip)

        def before_send() -> None:
            nonlocal sent_at, stall_timer
            # A write that is sent just before its deadline usually ends with an unknown outcome. A retry after an
            # unknown outcome is always sent, because it can only make the outcome clearer.
            now, left = monotonic(), self._time_left()
            if not self.unknown and not health.admits(round_trip, self.timeout, now - queued_at, left, now):
                message = (
                    f"the write was not sent, because it had queued for {(now - queued_at) * 1000:.0f} ms and would "
                    "probably miss its deadline: queue fewer calls, or increase the timeout"
                )
                raise AttemptFailed(Failure.PERMANENT, UnavailableError("DEADLINE_EXCEEDED", message))
            self._set_attempt_options(endpoint)
            self._set_request_id(pipe.hello.node)
            self.unknown = self._was_sent = True
            sent_at = monotonic()
            health.sent(sent_at)
            stall_timer = Timer(STALLED_AFTER, record_miss)

        reply = None
        try:
            reply = await self._send(endpoint, pipe, before_send)
        except Broken as why:
            # Resolving the outcome is worth pauses and further rounds.
            self._no_quorum = None
            self._first = self._first or FirstAttempt(endpoint, pipe.hello.node)
            error = IndeterminateError("CONNECTION_BROKEN", f"{why}; {self._advice}", "maybe")
            raise AttemptFailed(Failure.ENDPOINT, error) from None
        finally:
            if stall_timer:
                stall_timer.cancel()
                if reply is None or reply.error.reason == "DEADLINE_EXCEEDED":
                    record_miss()

        if reply.error.reason in _WRITE_OUTCOMES:
            health.completed(monotonic())
        if reply.error.applied == pb.APPLIED_NO:
            self.unknown = unknown_before
        else:
            health.record_duration(monotonic() - sent_at)
        if reply.error.reason == "UNKNOWN_OUTCOME" and not reply.error.server_hlc:
            # The client's clock value may be older than the node's records. A new handshake fetches a newer one.
            endpoint.retire(pipe)
        self._accept(endpoint, pipe, reply)
        if self._name == "batch_write":
            self._record_item_errors(endpoint, reply.batch_write, is_retry=unknown_before)
        return reply

    def _record_item_errors(self, endpoint: Endpoint, reply: pb.BatchWriteReply, *, is_retry: bool) -> None:
        if len(reply.results) != len(self.request.batch_write.items):
            raise AttemptFailed(Failure.PERMANENT, _wire.bad_reply("maybe"))
        for index, result in enumerate(reply.results):
            if not result.HasField("error"):
                continue
            error = _wire.error(result.error, is_read=False)
            # Only these reasons are the outcome of every attempt. A quorum always decides them.
            if is_retry and error.applied == "no" and error.reason not in ("CONDITION_FAILED", "NOT_UNIQUE"):
                error = self._after_unknown(error)
            error.endpoint, error.attempts = endpoint.address.url, self.attempts
            if error.applied == "maybe" and self.identity:
                item_id = replace(self.identity.id, session=result.request_session)
                error.unfinished = UnfinishedItem(item_id, self.identity.level, self.identity.node)
            self.item_errors[index] = error

    def _set_request_id(self, node: str) -> None:
        if self.unknown and self.identity:
            attempt = self.attempts if self.repeat else self.attempts - 1
            first_node, first_level = self.identity.node, _wire.encode_level(self.identity.level)
        elif self._sequence:
            # An attempt that applied nothing does not count. It gets a new clock value, because a node that has
            # restarted since would take the old one as a sign that it may have forgotten the request.
            issued = self._next_issued or max(self.issued_min, self.router.shared.newest_hlc)
            request_id, self._next_issued = RequestId(*self._sequence, issued), 0
            self.identity = Unfinished(request_id, cast(WriteLevel | None, self.level), node)
            attempt, first_node, first_level = 0, "", pb.LEVEL_UNSPECIFIED
        else:
            return
        self.options.request_id.CopyFrom(
            pb.RequestId(
                session=self.identity.id.session,
                seq=self.identity.id.seq,
                issued_hlc=self.identity.id.issued,
                attempt=attempt,
                first_node=first_node,
                first_level=first_level,
            )
        )
