"""Checks the arguments of a public call before anything is sent, and names the call in its errors."""

from __future__ import annotations

import base64
import contextlib
import functools
import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any, TypeVar, cast

from . import _filters
from ._errors import invalid, naming
from ._signatures import Signature
from ._types import token_to_text

F = TypeVar("F", bound=Callable[..., Any])


def operation(options: type | None = None) -> Callable[[F], F]:
    """Marks a public method. `options` is the TypedDict of its further keyword arguments.

    The method's filters, which reject None, are the bounds and the parameters whose default is `OMITTED`.
    """

    def decorate(method: F) -> F:
        signature = Signature(method, options)
        filters = frozenset((*signature.omittable, *_filters.BOUNDS))

        @contextlib.contextmanager
        def checking(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Iterator[None]:
            given = signature.bind(args, kwargs)
            with naming(signature.name, str(given.get("keyspace") or "")):
                _filters.reject_none(given, filters)
                signature.check_types(given)
                yield

        @functools.wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            with checking(args, kwargs):
                return method(*args, **kwargs)

        @functools.wraps(method)
        async def call_async(*args: Any, **kwargs: Any) -> Any:
            with checking(args, kwargs):
                return await method(*args, **kwargs)

        return cast(F, call_async if inspect.iscoroutinefunction(method) else call)

    return decorate


def token_bytes(token: bytes | str | None, name: str) -> bytes:
    """Accepts a page token or a session token, or its text form. None means no token."""
    if not isinstance(token, str):
        return bytes(token or b"")
    if re.fullmatch(r"[A-Za-z0-9_-]*", token) and len(token) % 4 != 1:
        decoded = base64.urlsafe_b64decode(token + "==")
        if token_to_text(decoded) == token:
            return decoded
    raise invalid(f"`{name}` is not the text of a token: pass the whole text, unchanged", name)
