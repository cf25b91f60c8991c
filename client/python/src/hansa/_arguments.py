"""Checks the arguments of a public call before anything is sent, and names the call in its errors."""

from __future__ import annotations

import base64
import functools
import inspect
import re
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from ._errors import invalid, naming
from ._signatures import Signature
from ._types import token_to_text

F = TypeVar("F", bound=Callable[..., Any])


@dataclass(frozen=True)
class Operation:
    """The description of a public method. The blocking client applies it in the caller's thread."""

    method: Callable[..., Any]
    signature: Signature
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
        name, given = self.signature.name, self.signature.bind(args, kwargs)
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
        return Operation(method, Signature(method, options), if_none or {}).wrap(method)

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
