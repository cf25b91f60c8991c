"""Checks the arguments of a public call before anything is sent, and names the call in its errors."""

from __future__ import annotations

import base64
import functools
import inspect
import re
import warnings
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from ._errors import invalid, naming
from ._types import token_to_text

F = TypeVar("F", bound=Callable[..., Any])

_CONDITION = "use `cas` for a conditional write or delete"
_RANGE = "to work on a range of rows, list them with `query`"
# Advice for an option that belongs to another call.
_ADVICE = {
    **dict.fromkeys(("if_absent", "if_etag", "if_value"), _CONDITION),
    **dict.fromkeys(("gte", "gt", "lte", "lt", "sort_prefix", "limit", "descending"), _RANGE),
    "ttl": "only `put`, `cas` and `atomic` take a time to live, and other writes use that of the keyspace",
    "key_prefix": "use `scan` or `partition_keys` to read several partition keys",
    "sort": "use `get` for one row, or `query` with `sort_prefix` for several",
}


@dataclass(frozen=True)
class Operation:
    """The description of a public method. The blocking client applies it in the caller's thread."""

    method: Callable[..., Any]
    parameters: tuple[str, ...]
    keywords: frozenset[str]
    if_none: dict[str, str]

    def wrap(self, function: F) -> F:
        name = self.method.__name__

        @functools.wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            with naming(name, self._check(args, kwargs)):
                return function(*args, **kwargs)

        @functools.wraps(function)
        async def call_async(*args: Any, **kwargs: Any) -> Any:
            with naming(name, self._check(args, kwargs)):
                return await function(*args, **kwargs)

        wrapper = call_async if inspect.iscoroutinefunction(function) else call
        wrapper.__dict__["_operation"] = self
        return cast(F, wrapper)

    def _check(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        """Returns the call's keyspace."""
        name = self.method.__name__
        for keyword in kwargs:
            if keyword not in self.keywords:
                advice = f": {_ADVICE[keyword]}" if keyword in _ADVICE else ""
                raise TypeError(f"{name}() got an unexpected keyword argument '{keyword}', and sent nothing{advice}")
        given = dict(zip(self.parameters, args, strict=False)) | kwargs
        for parameter, effect in self.if_none.items():
            if parameter in given and given[parameter] is None:
                message = f"`{name}` got `{parameter}=None`, so it {effect}. If you intend that, omit `{parameter}`."
                warnings.warn(message, stacklevel=3)
        return str(given.get("keyspace", ""))


def operation(options: type | None = None, *, if_none: dict[str, str] | None = None) -> Callable[[F], F]:
    """Marks a public method.

    Args:
        options: The TypedDict of the method's further keyword arguments.
        if_none: For each argument that narrows the request, the effect of passing None, which causes a warning.
    """

    def decorate(method: F) -> F:
        parameters = inspect.signature(method).parameters.values()
        positional = tuple(it.name for it in parameters if it.kind is it.POSITIONAL_OR_KEYWORD)
        keywords: Iterable[str] = (it.name for it in parameters if it.kind is not it.VAR_KEYWORD)
        further = options.__annotations__ if options else ()
        return Operation(method, positional, frozenset((*keywords, *further)), if_none or {}).wrap(method)

    return decorate


def token_bytes(token: bytes | str, name: str) -> bytes:
    """Accepts a page token or a session token, or its text form."""
    if isinstance(token, bytes | bytearray | memoryview):
        return bytes(token)
    if not isinstance(token, str):
        raise TypeError(
            f"`{name}` must be bytes or str, not {type(token).__name__}: if you have none, pass an empty string"
        )
    if re.fullmatch(r"[A-Za-z0-9_-]*", token) and len(token) % 4 != 1:
        decoded = base64.urlsafe_b64decode(token + "==")
        if token_to_text(decoded) == token:
            return decoded
    raise invalid(f"`{name}` is not the text of a token: pass the whole text, unchanged", name)
